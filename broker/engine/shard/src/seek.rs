//! Finds one message in a queue's log by reading sequentially until its entry is reached.

use serde::{Deserialize, Serialize};
use warren_replication::replica::Replica;
use warren_types::{Index, Offset};

/// The next read of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadTarget {
    /// The entry that holds this offset.
    Offset(u64),
    /// The entries from this index on, as the offset was not in those before.
    Index(Index, u64),
}

impl ReadTarget {
    /// An entry at or before the one that holds the offset, and the offset.
    pub(crate) const fn parts(self) -> (Index, u64) {
        match self {
            Self::Offset(offset) => (Index(0), offset),
            Self::Index(index, offset) => (index, offset),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Seek {
    /// The number of the pending read, and the offset that it looks for.
    reading: Option<(u64, u64)>,
    next: Option<(Index, u64)>,
    /// The first entry of the last read, and the offset that it looked for, if the bucket has not served it.
    interrupted: Option<(Index, u64)>,
}

impl Seek {
    /// Whether a read is pending.
    pub(crate) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// Where to continue if the last read did not reach the message. Returned only once.
    pub(crate) fn next(&mut self) -> Option<ReadTarget> {
        self.next.take().map(|(index, offset)| ReadTarget::Index(index, offset))
    }

    /// The read from entry `first` on has returned nothing, because that entry is offloaded.
    pub(crate) fn interrupt(&mut self, request: u64, first: Index) {
        self.interrupted = self.reading.filter(|(asked, _)| *asked == request).map(|(_, want)| (first, want));
    }

    /// The entry at which the read of a target begins. An interrupted search resumes, because with a slow bucket it
    /// might never get from the last mark to its message in one attempt.
    pub(crate) fn first_entry(&mut self, wanted: ReadTarget, replica: &Replica) -> Index {
        let (known, offset) = wanted.parts();
        let resumed = self.interrupted.take().filter(|(_, want)| *want <= offset).map_or(known, |(index, _)| index);
        // The offset may be far ahead, and the entry may have been released since.
        known.max(resumed).max(replica.locate(Offset(offset)))
    }

    /// The read was started under this number.
    pub(crate) fn asked(&mut self, request: u64, wanted: ReadTarget) {
        let (ReadTarget::Offset(want) | ReadTarget::Index(_, want)) = wanted;
        self.reading = Some((request, want));
    }

    /// The answer to a read has arrived. Returns the offset that it looked for, unless it is an outdated read.
    pub(crate) fn answered(&mut self, request: u64) -> Option<u64> {
        self.reading.take_if(|(asked, _)| *asked == request).map(|(_, want)| want)
    }

    /// The entries that were read end before the wanted message, with entry `last`.
    pub(crate) fn fell_short(&mut self, last: Option<Index>, want: u64) {
        self.next = last.map(|index| (index.next(), want));
    }
}
