//! A queue's message counters (§6.10). Each entry of storage format 3 carries the leader's counters if they
//! have changed, so they are committed together with the records that they count.

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::codec::{Malformed, Reader, Writer};
use crate::exit::{Exit, Exits};

/// Counters since the queue was declared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Counters {
    /// The number of offsets assigned to messages.
    pub stored: u64,
    /// Accepted publishes, including those with a known deduplication key. A resent publish counts once.
    pub published: u64,
    /// The messages that have left the queue, or were not stored again.
    pub exits: Exits,
    /// The counters of the queue engine, which the core only stores.
    pub engine: EngineCounters,
}

/// See [`Counters::engine`].
pub type EngineCounters = [u64; 5];

#[derive(Clone, Copy)]
enum Slot {
    Engine(usize),
    Exit(Exit),
}

/// The list of counters in storage format 3, which has room for 16. Releases up to 0.4.0 write only the first 12.
const SLOTS: [Slot; 16] = [
    Slot::Engine(0),
    Slot::Exit(Exit::Acknowledged),
    Slot::Engine(1),
    Slot::Engine(2),
    Slot::Engine(3),
    Slot::Engine(4),
    Slot::Exit(Exit::Rejected),
    Slot::Exit(Exit::Expired),
    Slot::Exit(Exit::MaxLength),
    Slot::Exit(Exit::DeliveryLimit),
    Slot::Exit(Exit::Unroutable),
    Slot::Exit(Exit::Cycle),
    Slot::Exit(Exit::Moved),
    Slot::Exit(Exit::Purged),
    Slot::Exit(Exit::Obsolete),
    Slot::Exit(Exit::Repeated),
];

impl Counters {
    fn slot(&mut self, slot: Slot) -> &mut u64 {
        match slot {
            Slot::Engine(nth) => &mut self.engine[nth],
            Slot::Exit(exit) => &mut self.exits[exit],
        }
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let mut all = *self;
        let list = SLOTS.map(|slot| *all.slot(slot));
        let used = list.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        let head = [self.stored, self.published, self.exits[Exit::Duplicate], used as u64];
        head.iter().chain(&list[..used]).for_each(|number| out.put_varint(*number));
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut counters = Self { stored: from.varint()?, published: from.varint()?, ..Self::default() };
        counters.exits[Exit::Duplicate] = from.varint()?;
        for slot in SLOTS.get(..from.count(1)?).ok_or(Malformed("too many counters"))? {
            *counters.slot(*slot) = from.varint()?;
        }
        Ok(counters)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn counters_keep_the_places_that_earlier_releases_use() {
        let exits = Exit::ALL.into_iter().zip(21..).collect();
        let counters = Counters { stored: 1, published: 2, exits, engine: [11, 12, 13, 14, 15] };
        let mut bytes = BytesMut::new();
        counters.encode(&mut bytes);
        assert_eq!(bytes[..], [1, 2, 31, 16, 11, 21, 12, 13, 14, 15, 28, 25, 26, 27, 29, 30, 22, 23, 24, 32]);
        assert_eq!(Counters::decode(&mut Reader::new(&bytes)).unwrap(), counters);
    }
}
