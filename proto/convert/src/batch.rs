//! Batches, which a stream stores as their producers sent them.

use warren_kafka::batch::Batch;
use warren_message::{Format, Malformed, Message};

/// The maximum number of messages in a small batch.
const MAX_SMALL: u64 = 8_192;

/// The single messages of a batch, each with the distance of its offset from the batch's first.
///
/// # Errors
/// The batch is malformed, exceeds the limit for decompression, or has an unknown format.
pub fn split(message: &Message) -> Result<Vec<(u32, Message)>, Malformed> {
    match message.envelope.format() {
        Format::KAFKA_BATCH => crate::kafka::split(message),
        Format::STREAM_BATCH => crate::stream::split(message),
        _ => Err(Malformed("unknown format of a batch")),
    }
}

/// Whether the message is a batch that takes long to [`split`], in total or for its stored size. Finding out costs no more
/// than decompressing a small batch.
#[must_use]
pub fn is_large(message: &Message) -> bool {
    match message.envelope.format() {
        _ if !message.envelope.is_batch() => false,
        _ if message.span() > MAX_SMALL => true,
        Format::KAFKA_BATCH => Batch::parse(message.body.clone()).is_ok_and(|batch| batch.is_large()),
        _ => crate::stream::is_large(message),
    }
}
