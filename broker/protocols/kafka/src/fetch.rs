//! Fetch. Stored batches are served without being copied or decoded; messages of other protocols are converted.
//!
//! Fetch sessions are declined, so every request names all of its partitions. Leader epochs in requests are not checked,
//! because any node serves any partition and only committed records are visible.

use std::collections::HashSet;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::{Instant, timeout_at};
use warren_broker::heavy;
use warren_catalog::Verb;
use warren_client_layer::streams::{Fetch, Fetched, Isolation, Offset, Start, Stream, StreamError};
use warren_convert::kafka::Served;
use warren_kafka::ErrorCode;
use warren_kafka::messages::fetch::{AbortedTransaction, PartitionData, Request, Response, TopicResponse};
use warren_message::Format;

use crate::dispatch::Boxed;
use crate::error::Failure;
use crate::exchange;
use crate::session::Call;

/// The maximum size of a response's records in bytes, unless its first batch is larger.
const MAX_BYTES: usize = 16 << 20;
/// How long a partition may take to answer before the others are returned without it.
const SLOW_PARTITION: Duration = Duration::from_secs(5);

/// The isolation that a request's `isolation_level` asks for.
pub(crate) fn isolation(level: i8) -> Isolation {
    if level == 1 { Isolation::Committed } else { Isolation::Uncommitted }
}

/// One partition of a request.
struct Cursor {
    /// `None` after an error.
    stream: Option<Stream>,
    /// The offset of the next read.
    next: u64,
    max_bytes: usize,
    served: Served,
    /// Whether the partition has reached a size limit.
    is_full: bool,
    data: PartitionData,
}

/// A request in progress.
struct Fetching {
    cursors: Vec<Cursor>,
    isolation: Isolation,
    size: usize,
    max_bytes: usize,
    scratch: BytesMut,
}

type Read = (usize, Boxed<Result<Fetched, StreamError>>);

pub(crate) async fn fetch(Call { session, .. }: Call, mut request: Request) -> Response {
    let mut seen = HashSet::new();
    for wanted in &mut request.topics {
        let topic = Arc::new((wanted.topic.clone(), wanted.topic_id));
        wanted.partitions.retain(|partition| seen.insert((Arc::clone(&topic), partition.partition)));
    }
    drop(seen);
    // Epoch 0 asks for a session, and -1 for none.
    if request.session_epoch > 0 {
        return Response { error_code: ErrorCode::FETCH_SESSION_ID_NOT_FOUND, ..Response::default() };
    }
    let bytes = |limit: i32| limit.max(0) as usize;
    let deadline = Instant::now() + Duration::from_millis(request.max_wait_ms.max(0) as u64);
    let mut fetching = Fetching {
        cursors: Vec::new(),
        isolation: isolation(request.isolation_level),
        size: 0,
        max_bytes: bytes(request.max_bytes).clamp(1, MAX_BYTES),
        scratch: BytesMut::new(),
    };
    for wanted in &request.topics {
        let topic = session.topic_by_name_or_id(&wanted.topic, wanted.topic_id).await.map_err(|failure| {
            match exchange::find(&session, &wanted.topic, wanted.topic_id) {
                Some(_) => Failure { code: ErrorCode::INVALID_TOPIC_EXCEPTION, ..failure },
                None => failure,
            }
        });
        for partition in &wanted.partitions {
            // A negative offset is out of range, like one beyond the end.
            let next = u64::try_from(partition.fetch_offset).unwrap_or(i64::MAX as u64);
            let stream = session.open(&topic, partition.partition, Verb::Read).await;
            let (partition_index, error_code) = (partition.partition, Failure::fields(&stream).0);
            fetching.cursors.push(Cursor {
                stream: stream.ok(),
                next,
                max_bytes: bytes(partition.partition_max_bytes).max(1),
                served: Served::new(next),
                is_full: false,
                data: PartitionData { partition_index, error_code, ..Default::default() },
            });
        }
    }
    fetching.read_available().await;
    while fetching.size < bytes(request.min_bytes) && fetching.may_wait() && Instant::now() < deadline {
        fetching.wait_for_more(deadline).await;
    }
    let mut partitions = fetching.cursors.into_iter().map(Cursor::finish);
    let responses = request.topics.into_iter().map(|wanted| TopicResponse {
        partitions: partitions.by_ref().take(wanted.partitions.len()).collect(),
        topic: wanted.topic,
        topic_id: wanted.topic_id,
    });
    Response { responses: responses.collect(), ..Response::default() }
}

impl Fetching {
    fn start(&self, index: usize, max_bytes: usize, wait: Duration) -> Option<Read> {
        let cursor = &self.cursors[index];
        let (max_bytes, wait_ms) = (max_bytes as u32, wait.as_millis() as u32);
        let fetch =
            Fetch { max_bytes, wait_ms, isolation: self.isolation, ..Fetch::new(Start::Offset(Offset(cursor.next))) };
        Some((index, Box::pin(cursor.stream.as_ref()?.fetch(fetch))))
    }

    /// Reads every partition once, in the order of the request. Partitions are read concurrently only as far as their
    /// limits fit into the response, so that the memory for a request does not grow with their number.
    async fn read_available(&mut self) {
        let mut unread = (0..self.cursors.len()).peekable();
        while unread.peek().is_some() {
            let room = self.max_bytes.saturating_sub(self.size);
            let (mut reads, mut reserved) = (Vec::new(), 0);
            // Once the response is full, the remaining partitions report only their bounds.
            while let Some(index) = unread.next_if(|_| reserved < room || room == 0) {
                let max_bytes = self.cursors[index].max_bytes.min(room - reserved);
                reserved += max_bytes;
                reads.extend(self.start(index, max_bytes, Duration::ZERO));
            }
            let deadline = Instant::now() + SLOW_PARTITION;
            for (index, read) in reads {
                self.accept(index, timeout_at(deadline, read).await.unwrap_or(Err(StreamError::Unavailable)));
            }
        }
    }

    /// Errors are reported without delay, and a full response cannot grow.
    fn may_wait(&self) -> bool {
        let cursors = || self.cursors.iter();
        self.size < self.max_bytes && cursors().all(|it| it.stream.is_some()) && cursors().any(|it| !it.is_full)
    }

    /// Waits until at least one partition has more records. Dropping the other reads cancels them at their leaders.
    async fn wait_for_more(&mut self, deadline: Instant) {
        let wait = deadline.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
        let share = ((self.max_bytes - self.size) / self.cursors.len()).max(1);
        let open = self.cursors.iter().enumerate().filter(|(_, cursor)| !cursor.is_full);
        let start = |(index, cursor): (usize, &Cursor)| {
            self.start(index, share.min(cursor.max_bytes - cursor.served.size()), wait)
        };
        let mut reads: Vec<_> = open.filter_map(start).collect();
        let any = std::future::poll_fn(|cx| {
            let mut poll = Poll::Pending;
            for (index, read) in &mut reads {
                if let Poll::Ready(result) = read.as_mut().poll(cx) {
                    self.accept(*index, result);
                    poll = Poll::Ready(());
                }
            }
            poll
        });
        // The deadline ends the caller's loop as well.
        let _ = timeout_at(deadline, any).await;
    }

    fn accept(&mut self, index: usize, result: Result<Fetched, StreamError>) {
        let cursor = &mut self.cursors[index];
        let fetched = match result {
            Ok(fetched) => fetched,
            Err(error) => return cursor.fail(error),
        };
        cursor.data.high_watermark = fetched.bounds.end.0.cast_signed();
        cursor.data.last_stable_offset = fetched.bounds.stable.0.cast_signed();
        cursor.data.log_start_offset = fetched.bounds.first.0.cast_signed();
        if self.isolation == Isolation::Committed {
            let aborted = fetched.aborted.iter().map(|(producer, first)| AbortedTransaction {
                producer_id: producer.cast_signed(),
                first_offset: first.0.cast_signed(),
            });
            cursor.data.aborted_transactions.get_or_insert_default().extend(aborted);
        }
        if self.size >= self.max_bytes {
            return;
        }
        self.scratch.reserve(Served::SCRATCH_PER_BATCH * fetched.messages.len());
        for stored in fetched.messages {
            let (before, weight) = (cursor.served.size(), stored.message.body.len());
            // The first batch may exceed its partition's limit, and in an empty response the total limit as well.
            let exceeds = |size: usize, limit| size > 0 && size + weight > limit;
            if exceeds(before, cursor.max_bytes) || exceeds(self.size, self.max_bytes) {
                cursor.is_full = true;
                return;
            }
            let timestamp = stored.timestamp().cast_signed();
            let (offset, mut message) = (stored.offset.0, stored.message);
            if message.envelope.format() == Format::STREAM_BATCH {
                // A large batch is converted in parts, and this fetch may continue one.
                message.skip_to(offset, cursor.next);
            }
            let mut push = |message| cursor.served.push(offset, timestamp, message, &mut self.scratch);
            let pushed = match message.envelope.format() {
                Format::STREAM_BATCH => heavy::unpack(&message, || push(message.clone())),
                _ => push(message),
            };
            self.size += cursor.served.size() - before;
            match (pushed, &cursor.stream) {
                (Ok(Some(_)), _) => {
                    cursor.is_full = true;
                    return;
                }
                (Err(error), Some(stream)) => stream.report_skipped(stored.offset, "a Kafka fetch", error),
                _ => {}
            }
        }
        cursor.is_full |= cursor.served.size() >= cursor.max_bytes;
        cursor.next = cursor.next.max(fetched.next.0);
    }
}

impl Cursor {
    /// Records that were read before the error are still returned. The next request will find the error again.
    fn fail(&mut self, error: StreamError) {
        self.stream = None;
        if self.served.size() == 0 {
            self.data.error_code = match error {
                // Clients refresh their metadata and retry after this error.
                StreamError::Unavailable | StreamError::Unsupported => ErrorCode::NOT_LEADER_OR_FOLLOWER,
                other => Failure::from(other).code,
            };
        }
    }

    fn finish(mut self) -> PartitionData {
        if self.data.error_code == ErrorCode::NONE {
            self.data.records = Some(self.served.finish(self.next));
        }
        if let Some(aborted) = &mut self.data.aborted_transactions {
            aborted.sort_by_key(|transaction| transaction.first_offset);
            aborted.dedup();
        }
        self.data
    }
}
