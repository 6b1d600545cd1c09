//! Collects the changes that individual commands made, for the callers that proposed them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use warren_catalog::{Change, Command};

use crate::core::Core;

/// A command as encoded in the log.
type Encoded = Vec<u8>;

/// The commands that callers on this node wait for.
#[derive(Default)]
pub(crate) struct Watched(Mutex<BTreeMap<Encoded, Entry>>);

#[derive(Default)]
struct Entry {
    watchers: usize,
    /// The command's changes, until a watcher takes them.
    changes: Vec<Change>,
}

impl Watched {
    /// Records the changes of an applied command, if it is watched.
    pub(crate) fn note(&self, command: &Command, changes: &[Change]) {
        let mut watched = self.0.lock();
        if watched.is_empty() || changes.is_empty() {
            return;
        }
        // This cannot fail, since the command was encoded to be proposed.
        let encoded = postcard::to_stdvec(command).unwrap_or_default();
        if let Some(entry) = watched.get_mut(&encoded) {
            entry.changes.extend_from_slice(changes);
        }
    }
}

/// Watches a command. It must exist before the command is proposed.
pub(crate) struct Watch {
    core: Arc<Core>,
    command: Encoded,
}

impl Watch {
    /// # Errors
    /// If the command cannot be encoded.
    pub(crate) fn of(core: &Arc<Core>, command: &Command) -> Result<Self, postcard::Error> {
        let command = postcard::to_stdvec(command)?;
        core.catalog.watched.0.lock().entry(command.clone()).or_default().watchers += 1;
        Ok(Self { core: Arc::clone(core), command })
    }

    /// Takes the changes that the command made on this node. If several callers proposed the same command, only the
    /// first receives them.
    pub(crate) fn changes(&self) -> Vec<Change> {
        let mut watched = self.core.catalog.watched.0.lock();
        watched.get_mut(&self.command).map(|entry| std::mem::take(&mut entry.changes)).unwrap_or_default()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut watched = self.core.catalog.watched.0.lock();
        if let Some(entry) = watched.get_mut(&self.command) {
            entry.watchers -= 1;
            if entry.watchers == 0 {
                watched.remove(&self.command);
            }
        }
    }
}
