//! Batches, which a stream stores as their producers sent them. Every reader that does not pass a batch on as it is gets
//! its messages from [`messages`].

use std::fmt;

use warren_kafka::batch::Batch;
use warren_message::{Format, Malformed, Message};

use crate::{kafka, keys, stream};

/// The maximum number of messages in a small batch.
const MAX_SMALL: u64 = 8_192;

/// A message of a batch, with the distance of its offset from the batch's first.
pub type Single = (u32, Message);

/// The messages of a batch, in order. The iterator ends after its first error: the rest of the batch is malformed, exceeds
/// a limit for decompression, or has an unknown format.
pub struct Messages {
    skipped: u32,
    rest: Box<dyn Iterator<Item = Result<Single, Malformed>> + Send + Sync>,
}

impl fmt::Debug for Messages {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Messages").finish_non_exhaustive()
    }
}

impl Iterator for Messages {
    type Item = Result<Single, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        self.rest.find(|single| !single.as_ref().is_ok_and(|(delta, _)| *delta < self.skipped))
    }
}

/// The single messages of a batch, without those that its reader [skips](Message::skip_to). Creating and advancing the
/// iterator takes long if the batch [is large](is_large).
#[must_use]
pub fn messages(batch: &Message) -> Messages {
    let rest: Result<Box<dyn Iterator<Item = _> + Send + Sync>, _> = match batch.envelope.format() {
        Format::KAFKA_BATCH => kafka::split(batch).map(|all| Box::new(all.into_iter().map(Ok)) as _),
        Format::STREAM_BATCH => stream::Entries::of(batch).map(|entries| Box::new(entries) as _),
        _ => Err(Malformed("unknown format of a batch")),
    };
    let rest = rest.unwrap_or_else(|error| Box::new(std::iter::once(Err(error))));
    Messages { skipped: batch.envelope.skipped(), rest }
}

/// Whether the message is a batch that takes long to unpack, in total or for its stored size. Finding out costs no more
/// than decompressing a small batch.
#[must_use]
pub fn is_large(message: &Message) -> bool {
    match message.envelope.format() {
        _ if !message.envelope.is_batch() => false,
        _ if message.span() > MAX_SMALL => true,
        Format::KAFKA_BATCH => Batch::parse(message.body.clone()).is_ok_and(|batch| batch.is_large()),
        _ => stream::is_large(message),
    }
}

/// See [`warren_message::Codec::last_record`]. A shard must not unpack a large batch, so the result for one is always its
/// last offset.
pub(crate) fn last_record(message: &Message) -> u32 {
    let span = message.span() as u32;
    let has_gaps = match message.envelope.format() {
        Format::KAFKA_BATCH => Batch::parse(message.body.clone()).is_ok_and(|it| it.count().cast_unsigned() != span),
        Format::STREAM_BATCH => stream::is_sparse(message),
        _ => false,
    };
    let mut last = span - 1;
    if has_gaps && !is_large(message) {
        // The reader reports a batch that cannot be read.
        let _ = keys::keys(message, &mut |delta, _, _| last = delta);
    }
    last
}
