//! Unpacks a stored batch for a consumer that receives single messages.

use std::time::UNIX_EPOCH;

use warren_broker::delivery::parked::Parked;
use warren_broker::process::heavy;
use warren_broker::storage::spool::Spool;
use warren_convert::{CODEC, batch, select};
use warren_memory::Reservation;
use warren_message::{Malformed, Message};
use warren_selector::Selector;

use super::{Offset, StreamFilter};

/// The approximate size of one part of a batch after decompression, in bytes.
const PART_BYTES: usize = 4 << 20;

/// The messages that a consumer wants. A leader sends a batch if it may contain one of them.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The wanted filter values.
    pub filter: Option<Box<StreamFilter>>,
    /// The condition on a message's properties.
    pub selector: Option<Selector>,
}

impl Selection {
    fn matches(&self, message: &Message, now: u64) -> bool {
        let value = || CODEC.envelope_of(message).annotations.filter_value;
        self.filter.as_ref().is_none_or(|filter| filter.accepts(value().as_ref()))
            && self.selector.as_ref().is_none_or(|selector| select::matches(selector, message, now))
    }
}

/// A batch that is unpacked in parts, which bounds the memory for each consumer.
#[derive(Debug)]
pub struct Unpacker {
    /// The batch with its first offset, until its last part has been returned. It skips the messages of earlier parts.
    batch: Parked<(Offset, Message)>,
    /// `None` before the first part, and if memory was short.
    rest: Option<batch::Messages>,
    /// The size of the unpacked batch, as estimated from the last part.
    unpacked_bytes: usize,
    /// Accounts for `rest` between turns.
    charge: Option<Reservation>,
}

impl Unpacker {
    /// Prepares to unpack the batch that begins at this offset.
    #[must_use]
    pub fn new(first: Offset, batch: Message) -> Self {
        Self { batch: vec![(first, batch)].into(), rest: None, unpacked_bytes: 0, charge: None }
    }

    /// Whether the last part has been returned.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.batch.is_empty()
    }

    /// Keeps the batch within the memory budget while its consumer takes no messages. Without room, the next part
    /// unpacks the batch again.
    pub fn limit(&mut self, spool: &Spool) {
        if self.rest.is_some() && self.charge.is_none() {
            if spool.can_spare(self.unpacked_bytes) {
                self.charge = Some(spool.pool().charge(self.unpacked_bytes));
            } else {
                self.rest = None;
            }
        }
        self.batch.limit(|| spool);
    }

    /// The next selected messages with their offsets. Only the last part can be empty. `skipped` is called if the rest of
    /// the batch is unreadable. The caller must hold no lock.
    pub fn next_part(
        &mut self,
        selection: &Selection,
        skipped: impl FnOnce(Offset, Malformed),
    ) -> Vec<(Offset, Message)> {
        let now = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
        let Some((first, mut batch)) = self.batch.pop_front() else { return Vec::new() };
        let mut part = Vec::new();
        let mut bytes = 0;
        let mut count = 0;
        let end: Result<u64, Malformed> = heavy::unpack(&batch, || {
            for single in self.rest.get_or_insert_with(|| batch::messages(&batch)) {
                let (delta, message) = single?;
                bytes += size_of::<Message>() + message.weight();
                count += 1;
                if selection.matches(&message, now) {
                    part.push((Offset(first.0 + u64::from(delta)), message));
                }
                if bytes >= PART_BYTES && !part.is_empty() {
                    self.unpacked_bytes = (bytes / count).saturating_mul(batch.span() as usize);
                    return Ok(u64::from(delta) + 1);
                }
            }
            Ok(batch.span())
        });
        match end {
            Ok(end) if end < batch.span() => {
                batch.skip_to(first.0, first.0 + end);
                self.batch.push_back((first, batch));
            }
            Ok(_) => {}
            Err(error) => skipped(first, error),
        }
        part
    }
}
