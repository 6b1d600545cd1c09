//! Fetches the messages of a stream, once or continuously.

use std::pin::Pin;
use std::time::Duration;

use warren_broker::monitoring::counters::Counters;
use warren_catalog::Capability;
use warren_shard::step::{Local, ToChannel};

use super::{Bounds, Fetch, Fetched, Isolation, Start, Stream, StreamError, Verb};

/// How long each fetch of a [`Reader`] waits, in milliseconds. A revoked permission is noticed within this time.
const READER_WAIT: u32 = 10_000;
/// How often the reader of a paused stream looks for the end of the pause.
const PAUSE_POLL: Duration = Duration::from_millis(250);

type Fetching = Pin<Box<dyn Future<Output = Result<Fetched, StreamError>> + Send + Sync>>;

/// Reads a stream in order. It fetches only when asked, so a protocol applies its credit by not asking.
pub struct Reader {
    stream: Stream,
    fetch: Fetch,
    /// Whether `fetch.from` is an offset that the stream has confirmed.
    is_placed: bool,
    fetching: Option<Fetching>,
}

impl Stream {
    /// Fetches stored messages and batches, as slices of the log. The first batch may begin before the requested
    /// offset, and [skips](warren_message::Message::skip_to) its deleted messages. Dropping the future cancels the fetch.
    ///
    /// # Errors
    /// [`StreamError::OutOfRange`] if [`Start::Offset`] is outside the stream's bounds.
    pub fn fetch(&self, fetch: Fetch) -> impl Future<Output = Result<Fetched, StreamError>> + use<> {
        let from = fetch.from;
        let wait = Duration::from_millis(fetch.wait_ms.into());
        let make = |connection, channel, request| Local::Fetch { connection, channel, request, fetch };
        let stream = self.clone();
        let request = self.check(Verb::Read).map(|()| self.port().ask(self.0.id, wait, make));
        async move {
            let mut fetched = match request?.answer().await {
                Some(ToChannel::Fetched { fetched, .. }) => *fetched,
                Some(_) => return Err(stream.not_found()),
                None => return Err(StreamError::Unavailable),
            };
            match from {
                // A deposed leader reports an outdated end, and clients answer this error by resetting their position.
                Start::Offset(offset) if offset > fetched.bounds.end => {
                    let bounds = stream.bounds().await?;
                    return if offset > bounds.end {
                        Err(StreamError::OutOfRange(bounds))
                    } else {
                        Ok(Fetched { bounds, ..fetched })
                    };
                }
                Start::Offset(offset) if offset < fetched.bounds.first && fetched.next == offset => {
                    return Err(StreamError::OutOfRange(fetched.bounds));
                }
                _ => {}
            }
            // The permission may have been revoked while the fetch waited, or since a backend's last answer.
            if !fetched.messages.is_empty() && (!wait.is_zero() || stream.0.streams.expire_answers()) {
                stream.authorize_for(Verb::Read).await?;
            }
            if let Some(stored) = fetched.messages.first_mut() {
                stored.message.skip_to(stored.offset.0, fetched.bounds.first.0);
            }
            let delivered = fetched.messages.iter().map(|stored| stored.message.span()).sum();
            stream.0.streams.count(Counters { delivered, delivered_no_ack: delivered, ..Counters::default() });
            Ok(fetched)
        }
    }

    /// Waits until the stream's bounds differ from the `known` ones, or at most for `wait`. No messages are transferred,
    /// so a client can watch many streams with little memory. Dropping the future cancels the wait.
    ///
    /// Until all nodes are upgraded, it notices only new messages for a reader with this isolation.
    ///
    /// # Errors
    /// The stream was deleted or is unavailable, or the user may not read it.
    pub fn changed(
        &self,
        known: Bounds,
        isolation: Isolation,
        wait: Duration,
    ) -> impl Future<Output = Result<(), StreamError>> + use<> {
        let from = if self.supports(Capability::StreamWatches) {
            Start::Change(known.version())
        } else {
            Start::Offset(known.limit(isolation))
        };
        let fetch = Fetch { max_bytes: 1, wait_ms: wait.as_millis() as u32, isolation, ..Fetch::new(from) };
        let make = |connection, channel, request| Local::Fetch { connection, channel, request, fetch };
        let stream = self.clone();
        let request = self.check(Verb::Read).map(|()| self.port().ask(self.0.id, wait, make));
        async move {
            match request?.answer().await {
                Some(ToChannel::Fetched { .. }) => Ok(()),
                Some(_) => Err(stream.not_found()),
                None => Err(StreamError::Unavailable),
            }
        }
    }

    /// A reader whose start is determined now. An offset outside the bounds starts at the nearer end. The fetch's wait
    /// is ignored.
    #[must_use]
    pub fn reader(&self, fetch: Fetch) -> Reader {
        let fetch = Fetch { wait_ms: READER_WAIT, max_bytes: fetch.max_bytes.max(1), ..fetch };
        let mut reader = Reader { stream: self.clone(), fetch, is_placed: false, fetching: None };
        reader.fetching = Some(reader.start());
        reader
    }
}

impl Reader {
    fn start(&self) -> Fetching {
        let max_bytes = if self.is_placed { self.fetch.max_bytes } else { 0 };
        Box::pin(self.stream.fetch(Fetch { max_bytes, ..self.fetch.clone() }))
    }

    /// Waits for the next messages, however long the stream is empty, unavailable or paused. Messages that retention
    /// removes meanwhile are skipped. Cancel safe.
    ///
    /// # Errors
    /// The stream was deleted, or the user may no longer read it.
    pub async fn next(&mut self) -> Result<Fetched, StreamError> {
        loop {
            while self.is_placed && self.stream.is_paused() {
                self.fetching = None;
                tokio::time::sleep(PAUSE_POLL).await;
            }
            let fetching = self.fetching.take().unwrap_or_else(|| self.start());
            let result = self.fetching.insert(fetching).await;
            self.fetching = None;
            let (next, fetched) = match (result, self.fetch.from) {
                // The pause has begun while the fetch waited.
                (Ok(fetched), _) if !fetched.messages.is_empty() && self.stream.is_paused() => continue,
                (Ok(fetched), _) => (fetched.next, Some(fetched)),
                (Err(StreamError::OutOfRange(it)), Start::Offset(offset)) => (offset.clamp(it.first, it.stable), None),
                (Err(StreamError::Unavailable), _) => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
                (Err(error), _) => return Err(error),
            };
            self.fetch.from = Start::Offset(next);
            self.is_placed = true;
            if let Some(fetched) = fetched.filter(|fetched| !fetched.messages.is_empty()) {
                return Ok(fetched);
            }
        }
    }
}
