//! Turns the messages of a stream into the record batches of a fetch response.

use bytes::BytesMut;
use warren_kafka::Records;
use warren_kafka::batch::{Batch, Builder};
use warren_kafka::compression::Compression;
use warren_message::{Format, Malformed, Message};

use super::record;
use crate::{amqp091, batch};

/// The largest offset delta of a batch.
const MAX_DELTA: u64 = i32::MAX as u64;
/// The bytes after which the conversion of one stored batch ends. The next fetch must decompress the batch again.
const MAX_CONVERTED: usize = 16 << 20;

/// The batches of one partition in a response. A stored batch is not copied. Consecutive messages of other formats are
/// converted into one batch.
#[derive(Debug)]
pub struct Served {
    from: u64,
    records: Records,
    size: usize,
    /// The batch for converted messages, with its base offset.
    open: Option<(u64, Builder)>,
}

impl Served {
    /// The bytes that [`Self::push`] takes from its `scratch` for a stored batch.
    pub const SCRATCH_PER_BATCH: usize = 16;

    /// Begins the response to a fetch from this offset.
    #[must_use]
    pub fn new(from: u64) -> Self {
        Self { from, records: Records::default(), size: 0, open: None }
    }

    /// The size so far, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size + self.open.as_ref().map_or(0, |(_, builder)| builder.size())
    }

    /// Adds the next message of the stream. `timestamp` is for messages of other formats, in milliseconds since 1970.
    ///
    /// If only a part of a large batch is added, the result is the offset of the rest, and nothing more may be added.
    ///
    /// # Errors
    /// The message is a batch that cannot be read. Its rest is left out, because it would block the consumer.
    pub fn push(
        &mut self,
        offset: u64,
        timestamp: i64,
        message: Message,
        scratch: &mut BytesMut,
    ) -> Result<Option<u64>, Malformed> {
        if message.envelope.format() == Format::KAFKA_BATCH {
            let batch = Batch::parse(message.body).map_err(super::malformed)?;
            self.close();
            self.size += batch.as_bytes().len();
            self.records.0.extend(batch.at_offset(offset.cast_signed(), scratch));
        } else if message.envelope.is_batch() {
            let full = self.size() + MAX_CONVERTED;
            for single in batch::messages(&message) {
                let (delta, single) = single?;
                if self.size() >= full {
                    return Ok(Some(offset + u64::from(delta)));
                }
                self.convert(offset + u64::from(delta), timestamp, single);
            }
        } else {
            self.convert(offset, timestamp, message);
        }
        Ok(None)
    }

    fn convert(&mut self, offset: u64, timestamp: i64, message: Message) {
        if self.open.as_ref().is_some_and(|(base, _)| offset - base > MAX_DELTA) {
            self.close();
        }
        let (base, builder) = self.open.get_or_insert_with(|| (offset, Builder::new(offset.cast_signed())));
        record::push(builder, (offset - *base) as u32, timestamp, &amqp091::converted(message));
    }

    fn close(&mut self) {
        if let Some((_, builder)) = self.open.take() {
            self.size += builder.size();
            self.records.0.push(builder.finish(Compression::None).as_bytes().clone());
        }
    }

    /// Completes the response, for which the stream was read up to `next`. If those offsets had no records, an empty batch
    /// moves the consumer past them.
    #[must_use]
    pub fn finish(mut self, next: u64) -> Records {
        if self.size() == 0 && next > self.from {
            let mut empty = Builder::new(self.from.cast_signed());
            empty.extend_to((next - 1 - self.from).min(MAX_DELTA) as u32);
            self.open = Some((self.from, empty));
        }
        self.close();
        self.records
    }
}
