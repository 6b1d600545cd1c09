//! Unpacks a stored batch for a consumer that receives single messages.

use std::time::UNIX_EPOCH;

use warren_broker::process::heavy;
use warren_convert::{CODEC, batch, select};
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
    first: Offset,
    batch: Message,
    /// `None` before the first part.
    rest: Option<batch::Messages>,
    is_done: bool,
}

impl Unpacker {
    /// Prepares to unpack the batch that begins at this offset.
    #[must_use]
    pub fn new(first: Offset, batch: Message) -> Self {
        Self { first, batch, rest: None, is_done: false }
    }

    /// Whether the last part has been returned.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// The next selected messages with their offsets. Only the last part can be empty. `skipped` is called if the rest of
    /// the batch is unreadable. The caller must hold no lock.
    pub fn next_part(
        &mut self,
        selection: &Selection,
        skipped: impl FnOnce(Offset, Malformed),
    ) -> Vec<(Offset, Message)> {
        let now = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
        let (mut part, mut bytes) = (Vec::new(), 0);
        let has_more: Result<bool, Malformed> = heavy::unpack(&self.batch, || {
            for single in self.rest.get_or_insert_with(|| batch::messages(&self.batch)) {
                let (delta, message) = single?;
                bytes += message.weight();
                if selection.matches(&message, now) {
                    part.push((Offset(self.first.0 + u64::from(delta)), message));
                }
                if bytes >= PART_BYTES && !part.is_empty() {
                    return Ok(u64::from(delta) + 1 < self.batch.span());
                }
            }
            Ok(false)
        });
        self.is_done = !has_more.map_err(|error| skipped(self.first, error)).unwrap_or(false);
        part
    }
}
