//! Appends that copy a log of another system into a stream, at the original offsets.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_types::Offset;

/// The next part of a log that a stream copies. It takes effect only if the stream ends at `expected` and has nothing but
/// parts of the same `source`, so a repeated or concurrent import cannot duplicate or displace a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Import {
    /// Identifies the original log. The stream records it as the name of a producer.
    pub source: Bytes,
    /// The end of the stream before this part.
    pub expected: Offset,
    /// The start of the original log. The stream removes its messages before this offset.
    pub first: Offset,
    /// The end of the stream after this part. Offsets without a message stay empty, as after key compaction.
    pub end: Offset,
    /// The messages with their offsets, in ascending order.
    pub messages: Vec<(Offset, Message)>,
}

impl Import {
    /// The maximum number of offsets that one import assigns. Empty offsets cost memory while their entry is committed.
    pub const MAX_OFFSETS: u64 = 1 << 22;

    /// The first offset that it assigns. Offsets before the start of the original log are skipped, except for the last
    /// one, because a stream records a skip only together with a later offset.
    #[must_use]
    pub fn from(&self) -> Offset {
        let oldest = self.messages.first().map_or(self.end, |(offset, _)| *offset);
        Offset(self.first.0.saturating_sub(1)).min(oldest).max(self.expected)
    }

    /// Checks that the offsets are consistent.
    ///
    /// # Errors
    /// A description of the defect.
    pub fn validate(&self) -> Result<(), &'static str> {
        // A log must be able to continue after its end.
        if self.end.0 >= u64::MAX / 4 || self.expected > self.end || self.first > self.end {
            return Err("the end offset is too large, or lies before the expected or the start offset");
        }
        let fits = |next: u64, (offset, message): &(Offset, Message)| {
            Some(offset.0.saturating_add(message.span())).filter(|end| offset.0 >= next && *end <= self.end.0)
        };
        if self.messages.iter().try_fold(self.expected.0, fits).is_none() {
            return Err("the batches overlap, or lie outside the range from the expected to the end offset");
        }
        if self.end.0 - self.from().0 > Self::MAX_OFFSETS {
            return Err("the range has too many offsets");
        }
        Ok(())
    }
}
