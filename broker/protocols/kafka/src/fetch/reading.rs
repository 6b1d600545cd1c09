//! Reads the active partitions for one request. Stored batches are served without being copied or decoded; messages of
//! other protocols are converted.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::{Instant, timeout_at};
use warren_broker::process::heavy;
use warren_client_layer::streams::{Bounds, Fetch, Fetched, Isolation, Offset, Start, StreamError};
use warren_convert::kafka::Served;
use warren_kafka::messages::fetch::{AbortedTransaction, PartitionData, Request, TopicResponse};
use warren_kafka::{ErrorCode, Uuid};
use warren_memory::{Pool, Reservation};
use warren_message::Format;

use super::cursors::{Cursor, Cursors, SLOW_PARTITION};
use super::sessions::is_full;

/// The maximum size of a response's records in bytes, unless its first batch is larger.
const MAX_BYTES: usize = 16 << 20;

/// Whether a request waits if there are no records.
pub(super) fn may_wait(request: &Request) -> bool {
    request.max_wait_ms > 0 && request.min_bytes > 0
}

/// One partition's part of the response.
struct Part {
    /// The offset of the next read.
    next: u64,
    served: Served,
    aborted: Vec<(u64, Offset)>,
    /// Whether the partition has reached a size limit.
    is_full: bool,
    /// Whether an operator has paused the partition, so that it reports only its bounds.
    is_paused: bool,
}

/// A request in progress.
pub(super) struct Reading<'a> {
    cursors: &'a mut Cursors,
    /// One for each active partition, in the same order.
    parts: Vec<Part>,
    /// Whether the response has the partitions without news too.
    reports_all: bool,
    /// Whether this request or a later one may use a watch.
    needs_watches: bool,
    deadline: Instant,
    size: usize,
    /// The charge for `size`.
    charge: Reservation,
    min_bytes: usize,
    max_bytes: usize,
    scratch: BytesMut,
}

impl<'a> Reading<'a> {
    /// `is_kept` is set if the cursors outlive the request.
    pub(super) fn new(cursors: &'a mut Cursors, request: &Request, is_kept: bool, memory: &Pool) -> Self {
        let bytes = |limit: i32| limit.max(0) as usize;
        Self {
            cursors,
            parts: Vec::new(),
            reports_all: is_full(request),
            needs_watches: is_kept || may_wait(request),
            deadline: Instant::now() + Duration::from_millis(request.max_wait_ms.max(0) as u64),
            size: 0,
            charge: memory.charge(0),
            min_bytes: bytes(request.min_bytes),
            max_bytes: bytes(request.max_bytes).clamp(1, MAX_BYTES),
            scratch: BytesMut::new(),
        }
    }

    /// Reads until the response is large enough, or the request's wait has ended.
    pub(super) async fn run(mut self) -> Vec<TopicResponse> {
        self.read_available().await;
        while self.size < self.min_bytes && self.may_grow() && Instant::now() < self.deadline {
            let has_unread = (0..self.parts.len()).any(|index| self.unread(index).is_some());
            if !has_unread && timeout_at(self.deadline, self.cursors.changed()).await.is_err() {
                break;
            }
            self.read_available().await;
        }
        self.finish()
    }

    /// Errors are reported without delay, and a full response cannot grow.
    fn may_grow(&self) -> bool {
        let Cursors { all, active, .. } = &*self.cursors;
        let has_error = active.iter().filter_map(|key| all.get(key)).any(|cursor| cursor.stream.is_none());
        self.size < self.max_bytes && !has_error && self.parts.iter().filter(|part| part.is_full).count() < all.len()
    }

    /// The cursor of an active partition, if a read may add to its part.
    fn unread(&self, index: usize) -> Option<&Cursor> {
        let part = &self.parts[index];
        let cursor = self.cursors.all.get(&self.cursors.active[index])?;
        (cursor.stream.is_some()
            && !part.is_full
            && !part.is_paused
            && !cursor.is_idle(part.next, self.cursors.isolation))
        .then_some(cursor)
    }

    /// Reads every active partition once, unless it is idle. Partitions are read concurrently only as far as their limits
    /// fit into the response, so that the memory for a request does not grow with their number.
    async fn read_available(&mut self) {
        for key in &self.cursors.active[self.parts.len()..] {
            let next = self.cursors.all.get(key).map_or(0, |cursor| cursor.offset);
            self.parts.push(Part {
                next,
                served: Served::new(next),
                aborted: Vec::new(),
                is_full: false,
                is_paused: false,
            });
        }
        let mut indexes = (0..self.parts.len()).peekable();
        while indexes.peek().is_some() {
            let room = self.max_bytes.saturating_sub(self.size);
            let mut reads = Vec::new();
            let mut reserved = 0;
            // Once the response is full, the remaining partitions report only their bounds.
            while let Some(index) = indexes.next_if(|_| reserved < room || room == 0) {
                let Some(Cursor { stream: Some(stream), max_bytes, .. }) = self.unread(index) else { continue };
                let Part { next, served, .. } = &self.parts[index];
                let is_paused = stream.is_paused();
                let max_bytes =
                    if is_paused { 0 } else { max_bytes.saturating_sub(served.size()).min(room - reserved) };
                reserved += max_bytes;
                let from = Start::Offset(Offset(*next));
                let isolation = self.cursors.isolation;
                reads.push((index, stream.fetch(Fetch { max_bytes: max_bytes as u32, isolation, ..Fetch::new(from) })));
                self.parts[index].is_paused = is_paused;
            }
            let deadline = Instant::now() + SLOW_PARTITION;
            for (index, read) in reads {
                let result = timeout_at(deadline, read).await.unwrap_or(Err(StreamError::Unavailable));
                self.accept(index, result);
                if self.needs_watches {
                    self.cursors.watch(index, self.parts[index].next);
                }
                if self.end_if_memory_is_short() && room > 0 {
                    // The other reads are withdrawn, and repeated for the bounds only.
                    indexes = (index + 1..self.parts.len()).peekable();
                    break;
                }
            }
        }
    }

    /// Charges the records to the memory budget, and declares the response full if that has no room. Only a complete
    /// response can move to the spool.
    fn end_if_memory_is_short(&mut self) -> bool {
        self.charge.resize(self.size);
        let is_short = self.size > 0 && !self.charge.pool().has_room();
        if is_short {
            self.max_bytes = self.max_bytes.min(self.size);
        }
        is_short
    }

    fn accept(&mut self, index: usize, result: Result<Fetched, StreamError>) {
        let Some(cursor) = self.cursors.all.get_mut(&self.cursors.active[index]) else { return };
        let (part, fetched) = match result {
            Ok(fetched) => (&mut self.parts[index], fetched),
            Err(error) => return cursor.fail(error),
        };
        cursor.bounds = fetched.bounds;
        part.aborted.extend(fetched.aborted);
        if self.size >= self.max_bytes || part.is_paused {
            return;
        }
        self.scratch.reserve(Served::SCRATCH_PER_BATCH * fetched.messages.len());
        for stored in fetched.messages {
            let before = part.served.size();
            let weight = stored.message.body.len();
            // The first batch may exceed its partition's limit, and in an empty response the total limit as well.
            let exceeds = |size: usize, limit| size > 0 && size + weight > limit;
            if exceeds(before, cursor.max_bytes) || exceeds(self.size, self.max_bytes) {
                part.is_full = true;
                return;
            }
            let timestamp = stored.timestamp().cast_signed();
            let offset = stored.offset.0;
            let mut message = stored.message;
            if message.envelope.format() == Format::STREAM_BATCH {
                // A large batch is converted in parts, and this fetch may continue one.
                message.skip_to(offset, part.next);
            }
            let mut push = |message| part.served.push(offset, timestamp, message, &mut self.scratch);
            let pushed = match message.envelope.format() {
                Format::STREAM_BATCH => heavy::unpack(&message, || push(message.clone())),
                _ => push(message),
            };
            self.size += part.served.size() - before;
            match (pushed, &cursor.stream) {
                (Ok(Some(_)), _) => {
                    part.is_full = true;
                    return;
                }
                (Err(error), Some(stream)) => stream.report_skipped(stored.offset, "a Kafka fetch", error),
                _ => {}
            }
        }
        part.is_full |= part.served.size() >= cursor.max_bytes;
        part.next = part.next.max(fetched.next.0);
    }

    fn finish(self) -> Vec<TopicResponse> {
        let mut topics = Vec::<(Arc<(String, Uuid)>, Vec<_>)>::new();
        let mut has_records = Vec::with_capacity(self.parts.len());
        for (key, part) in self.cursors.active.iter().zip(self.parts) {
            has_records.push(part.served.size() > 0);
            let Some(cursor) = self.cursors.all.get_mut(key) else { continue };
            let (data, is_news) = part.finish(key.partition, cursor, self.cursors.isolation);
            match topics.last_mut() {
                _ if !is_news && !self.reports_all => {}
                Some((topic, partitions)) if *topic == key.topic => partitions.push(data),
                _ => topics.push((Arc::clone(&key.topic), vec![data])),
            }
        }
        self.cursors.finish(&has_records);
        let response = |(topic, partitions)| {
            let (topic, topic_id) = Arc::unwrap_or_clone(topic);
            TopicResponse { topic, topic_id, partitions }
        };
        topics.into_iter().map(response).collect()
    }
}

impl Part {
    /// The partition's response, and whether it has records, an error or new bounds. Records that were read before an
    /// error are still returned. The next request will find the error again.
    fn finish(mut self, partition_index: i32, cursor: &mut Cursor, isolation: Isolation) -> (PartitionData, bool) {
        if cursor.error != ErrorCode::NONE && self.served.size() == 0 {
            cursor.reported = None;
            return (PartitionData { partition_index, error_code: cursor.error, ..Default::default() }, true);
        }
        let records = self.served.finish(self.next);
        let Bounds { first, stable, end, .. } = cursor.bounds;
        let version = cursor.bounds.version();
        let is_news = cursor.reported.replace(version) != Some(version) || records.size() > 0;
        self.aborted.sort_by_key(|(_, first)| *first);
        self.aborted.dedup();
        let aborted = self.aborted.iter().map(|(producer, first)| AbortedTransaction {
            producer_id: producer.cast_signed(),
            first_offset: first.0.cast_signed(),
        });
        let data = PartitionData {
            partition_index,
            high_watermark: end.0.cast_signed(),
            last_stable_offset: stable.0.cast_signed(),
            log_start_offset: first.0.cast_signed(),
            aborted_transactions: (isolation == Isolation::Committed).then(|| aborted.collect()),
            records: Some(records),
            ..Default::default()
        };
        (data, is_news)
    }
}
