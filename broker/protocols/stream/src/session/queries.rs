//! Stored offsets, publishers' sequence numbers, and statistics. All of them are answered by the stream's leader.

use std::sync::Arc;

use tracing::warn;
use warren_catalog::Verb;
use warren_client_layer::streams::{Author, Fetch, Fetched, Start, Stream, StreamError};
use warren_stream::{Code, Key, OffsetSpec, Output};
use warren_types::Offset;

use super::subscriptions::start;
use super::{MAX_REFERENCE, Reply, Session};
use crate::fault::{self, End};

impl Session {
    /// Opens a stream, asks it a question, and encodes the answer or responds with the error.
    fn query<T: Send + 'static, Answer: Future<Output = Result<T, StreamError>> + Send>(
        &mut self,
        reply: Reply,
        (name, verb): (String, Verb),
        ask: impl FnOnce(Stream) -> Answer + Send + 'static,
        respond: impl FnOnce(&mut Output, T) + Send + 'static,
    ) {
        let streams = self.streams.clone();
        let answer = async move { ask(streams.open(&name, verb).await?).await };
        self.wait(answer, move |session, answer| match answer {
            Ok(answer) => respond(&mut session.wire.out, answer),
            Err(error) => session.fail_query(reply, &error),
        });
    }

    /// The Java client takes any error for "nothing is stored". Its consumer would then skip or repeat messages, and its
    /// producer would reuse publishing IDs, whose messages are dropped. A closed connection fails the request instead.
    fn fail_query(&mut self, reply: Reply, error: &StreamError) {
        let code = self.verified(fault::of_stream(error));
        let is_temporary = code == Code::StreamNotAvailable && *error != StreamError::Unsupported;
        if is_temporary && matches!(reply.key, Key::QueryOffset | Key::QueryPublisherSequence) {
            self.end = Some(End::Forced(format!("cannot read a stored offset or sequence number: {error}")));
        } else {
            self.respond(reply, code);
        }
    }

    pub(super) fn query_sequence(&mut self, reply: Reply, reference: String, stream: String) {
        let ask = move |stream: Stream| stream.producer(reference.into());
        self.query(reply, (stream, Verb::Read), ask, move |out, producer| {
            out.number(reply.key, reply.correlation, producer.and_then(|it| it.last_sequence).unwrap_or(0));
        });
    }

    /// A stream stores the next offset to read, for all protocols. This protocol names the last offset that was read.
    pub(super) fn query_offset(&mut self, reply: Reply, reference: String, stream: String) {
        if self.work.last_stores.is_repeating(&reference) {
            // The query would overtake the write.
            let stored = self.work.finish_stores();
            return self.wait(stored, move |session, ()| session.query_offset(reply, reference, stream));
        }
        let ask = move |stream: Stream| stream.position(reference.into());
        self.query(reply, (stream, Verb::Read), ask, move |out, position| {
            match position.and_then(|position| position.offset.0.checked_sub(1)) {
                Some(offset) => out.number(reply.key, reply.correlation, offset),
                None => out.response(reply.key, reply.correlation, Code::NoOffset),
            }
        });
    }

    /// The protocol has no response for this, so failures are only logged.
    pub(super) fn store_offset(&mut self, reference: String, name: String, offset: u64) {
        let subscribed = self.work.subscriptions.values().find(|subscription| subscription.stream_name() == name);
        let subscribed = subscribed.map(|it| it.stream().clone()).filter(|stream| !stream.needs_authorization());
        if let Some((stream, author)) = subscribed.zip(self.streams.known_author(Verb::Read, &reference)) {
            return self.store_in(&stream, (reference, author), offset);
        }
        let streams = self.streams.clone();
        let open = async move {
            let stream = streams.open(&name, Verb::Read).await?;
            let author = streams.author(Verb::Read, &reference).await;
            Ok::<_, StreamError>((stream, (reference, author)))
        };
        self.wait(open, move |session, opened| match opened {
            Ok((stream, by)) => session.store_in(&stream, by, offset),
            Err(error) if session.connection.context.may_log() => warn!(%error, "cannot store an offset"),
            Err(_) => {}
        });
    }

    fn store_in(&mut self, stream: &Stream, (reference, author): (String, Author), offset: u64) {
        if !(1..=MAX_REFERENCE).contains(&reference.len()) {
            if self.connection.context.may_log() {
                warn!(stream = stream.name(), "cannot store an offset: expected a name of 1 to {MAX_REFERENCE} bytes");
            }
            return;
        }
        let stored = self.work.last_stores.store(stream, (reference.into(), author), Offset(offset.saturating_add(1)));
        let limiter = Arc::clone(self.connection.context.log_limiter());
        self.work.stores.push_back(Box::pin(async move {
            if let Err(error) = stored.await
                && limiter.admit()
            {
                warn!(%error, "cannot store an offset");
            }
        }));
    }

    pub(super) fn resolve_offset(&mut self, reply: Reply, stream: String, offset: OffsetSpec) {
        let ask = move |stream: Stream| async move {
            match stream.fetch(Fetch { max_bytes: 0, ..Fetch::new(start(offset)) }).await {
                Ok(fetched) => Ok(fetched.next),
                Err(StreamError::OutOfRange(bounds)) if matches!(offset, OffsetSpec::Offset(it) if it < bounds.first.0) => {
                    Ok(bounds.first)
                }
                Err(StreamError::OutOfRange(bounds)) => Ok(bounds.stable),
                Err(error) => Err(error),
            }
        };
        self.query(reply, (stream, Verb::Read), ask, move |out, offset| {
            out.number(reply.key, reply.correlation, offset.0)
        });
    }

    /// Chunks are cut at delivery, so the ID of the last chunk is reported as the offset of the last visible message.
    pub(super) fn stream_stats(&mut self, reply: Reply, stream: String) {
        let ask = |stream: Stream| async move {
            // A deposed leader would answer a fetch, but not this request.
            stream.look_up_bounds().await?;
            stream.fetch(Fetch { max_bytes: 0, ..Fetch::new(Start::Last) }).await
        };
        self.query(reply, (stream, Verb::Read), ask, move |out, Fetched { next, bounds, .. }| {
            let is_empty = next >= bounds.stable;
            let [first, last] = if is_empty { [-1; 2] } else { [bounds.first.0, next.0].map(u64::cast_signed) };
            let names = ["committed_chunk_id", "last_chunk_id", "committed_offset"];
            let stats = [[("first_chunk_id", first)].as_slice(), &names.map(|name| (name, last))].concat();
            out.stats(reply.correlation, &stats);
        });
    }
}
