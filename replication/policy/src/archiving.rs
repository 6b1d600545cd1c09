//! The policy keys `archive` and `local-bytes`.

use serde::{Deserialize, Serialize};

use super::definition::Setting;

/// The settings of a policy whose queues are archived in the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Archiving {
    /// How many bytes of archived entries stay on each replica's disk; `None` if all do.
    pub local_bytes: Option<u64>,
}

impl Archiving {
    /// Validates the values as they are written. An error names the key and its problem.
    pub(super) fn new(archive: bool, local_bytes: Option<u64>) -> Result<Option<Self>, (&'static str, &'static str)> {
        match local_bytes {
            Some(_) if !archive => Err(("local-bytes", "requires archive = true")),
            Some(bytes) if i64::try_from(bytes).is_err() => Err(("local-bytes", "is too large")),
            _ => Ok(archive.then_some(Self { local_bytes })),
        }
    }

    /// The keys that are set, with their values.
    pub fn listed(self) -> impl Iterator<Item = (&'static str, Setting)> {
        let local_bytes = self.local_bytes.map(|bytes| ("local-bytes", Setting::Number(bytes.cast_signed())));
        [("archive", Setting::Flag(true))].into_iter().chain(local_bytes)
    }
}
