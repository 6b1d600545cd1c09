//! Kafka's record batches. A batch is stored whole, and its records are converted to and from the AMQP 0-9-1 form, through
//! which all other protocols reach them.

mod record;
mod serve;

use bytes::Bytes;
use warren_kafka::batch::{Batch, BatchError};
use warren_message::{Envelope, Format, Malformed, Message, Part, Producer, Transactional};

pub use record::to_amqp;
pub use serve::Served;

/// The message that stores a valid batch in a stream. `max_timestamp` is in milliseconds since 1970. If it is
/// negative, the batch ages from the time of its append.
#[must_use]
pub fn message(batch: &Batch, max_timestamp: i64, stream: &str) -> Message {
    let mut envelope = Envelope {
        format: Format::KAFKA_BATCH,
        batch: Some(batch.last_offset_delta().cast_unsigned() + 1),
        max_timestamp: u64::try_from(max_timestamp).ok(),
        ..Envelope::default()
    };
    if let Ok(producer) = u64::try_from(batch.producer_id()) {
        let epoch = batch.producer_epoch() as u64;
        let sequence = batch.base_sequence() as u64;
        envelope.annotations.sender.producer = Some(Producer::numbered(producer, epoch, sequence));
        envelope.transaction = batch.is_transactional().then_some(Transactional { producer, epoch, part: Part::Data });
    }
    let routing_key = Bytes::copy_from_slice(stream.as_bytes());
    Message { routing_key, envelope: envelope.encode(), body: batch.as_bytes().clone(), ..Message::default() }
}

fn malformed(error: BatchError) -> Malformed {
    match error {
        BatchError::Corrupt(problem) | BatchError::Invalid(problem) => Malformed(problem),
        BatchError::Decompress(_) => Malformed("a record batch cannot be decompressed"),
    }
}

/// The stored batch; `None` for a transaction marker, whose record is not data.
fn data(message: &Message) -> Result<Option<Batch>, Malformed> {
    Ok(Some(Batch::parse(message.body.clone()).map_err(malformed)?).filter(|batch| !batch.is_control()))
}

/// See [`crate::batch::messages`].
pub(crate) fn split(message: &Message) -> Result<Vec<(u32, Message)>, Malformed> {
    let Some(batch) = data(message)? else { return Ok(Vec::new()) };
    let records = batch.records().map_err(malformed)?;
    let convert = |record| {
        let (properties, body) = to_amqp(&records, &record);
        (record.offset_delta, Message::bare(message.exchange.clone(), message.routing_key.clone(), properties, body))
    };
    records.iter().map(|record| record.map(convert).map_err(malformed)).collect()
}

/// Calls `visit` with each record's offset delta and key, and with whether it is a tombstone.
///
/// # Errors
/// The stored batch cannot be read.
pub fn keys(message: &Message, mut visit: impl FnMut(u32, Option<&[u8]>, bool)) -> Result<(), Malformed> {
    let Some(batch) = data(message)? else { return Ok(()) };
    for record in batch.records().map_err(malformed)?.iter() {
        let record = record.map_err(malformed)?;
        visit(record.offset_delta, record.key, record.value.is_none());
    }
    Ok(())
}

/// The body of a stored batch with only the records whose offset deltas `keep` accepts.
///
/// # Errors
/// The stored batch cannot be read, or no record would remain.
pub fn retain(message: &Message, keep: &dyn Fn(u32) -> bool) -> Result<Bytes, Malformed> {
    let Some(batch) = data(message)? else { return Ok(message.body.clone()) };
    let kept = batch.retain(|record| keep(record.offset_delta)).map_err(malformed)?;
    Ok(kept.ok_or(Malformed("no record of the batch is retained"))?.as_bytes().clone())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
