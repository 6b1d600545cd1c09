//! A queue's message counters (§6.10). Each entry of storage format 3 carries the leader's counters if they
//! have changed, so they are committed together with the records that they count.

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::codec::{Malformed, Reader, Writer};

/// Counters since the queue was declared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Counters {
    /// The number of offsets assigned to messages.
    pub stored: u64,
    /// Accepted publishes, including `duplicates`. A resent publish counts once.
    pub published: u64,
    /// Publishes whose deduplication key was known.
    pub duplicates: u64,
    /// The counters of the queue engine, which the core only stores.
    pub engine: EngineCounters,
}

/// See [`Counters::engine`].
pub type EngineCounters = [u64; 16];

impl Counters {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let used = self.engine.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        for number in [self.stored, self.published, self.duplicates, used as u64].iter().chain(&self.engine[..used]) {
            out.put_varint(*number);
        }
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (stored, published, duplicates) = (from.varint()?, from.varint()?, from.varint()?);
        let mut engine = EngineCounters::default();
        for count in engine.get_mut(..from.count(1)?).ok_or(Malformed("too many counters"))? {
            *count = from.varint()?;
        }
        Ok(Self { stored, published, duplicates, engine })
    }
}
