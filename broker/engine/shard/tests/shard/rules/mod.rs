//! The rules of a queue on a leader with one replica: expiry, dead letters, length limits and priorities.

mod backlog;
mod bursts;
mod clocks;
mod consumers;
mod copies;
mod deliveries;
mod groups;
mod messages;
mod offloaded;
mod publishes;
mod scheduled;
mod selectors;
mod transfers;

use bytes::Bytes;
use warren_amqp::{FieldTable, PropertiesBuilder, Value};
use warren_convert::view::mark;
use warren_message::Message;
use warren_queue::{DeadLetter, DedupCache, ExchangeDedup, Kind, Overflow, Reason, Rules};
use warren_queue_messages::{ConsumerKey, ConsumerSpec, Share};
use warren_ranges::RangeSet;
use warren_replication::exit::Exit;
use warren_replication::message::SettleReason;
use warren_replication::record;
use warren_replication::step::Write;
use warren_shard::message_index::IndexBuilder;
use warren_shard::step::{
    CatalogRequest, Deferral, Effects, Input, Local, Obstacle, Progress, QueueStatus, ReadRequest, ToChannel,
    TraceEvent, Transfers,
};
use warren_shard::{Settings, Shard};
use warren_types::{Clock, Epoch, Moment, Offset, QueueId, Session};

use crate::{ME, QUEUE, queue_info};

/// A message that was handed to the mover.
struct Moved {
    reason: Reason,
    offset: Offset,
    body: String,
    /// The wall clock's time, in milliseconds.
    at: u64,
}

/// A node that leads a queue with some rules, and a disk that always syncs immediately.
struct Node {
    shard: Shard,
    rules: Rules,
    epoch: u64,
    version: u64,
    now: Moment,
    /// How far the wall clock is ahead, in milliseconds.
    clock_error: u64,
    log: Vec<Bytes>,
    ticket: u64,
    reads: Vec<ReadRequest>,
    /// The unanswered reads of the bucket.
    bucket_reads: Vec<ReadRequest>,
    /// The number of reads so far.
    log_reads: usize,
    /// The bytes that they returned, and the buffers that held them.
    read_bytes: usize,
    buffers: Vec<Bytes>,
    turns: usize,
    published: u64,
    /// The exchange to which it publishes.
    exchange: Bytes,
    numbers: u64,
    replies: Vec<ToChannel>,
    moved: Vec<Moved>,
    /// Whether the mover answers immediately.
    mover: bool,
    /// The mover defers messages with this body.
    obstacle: Option<(&'static str, Obstacle)>,
    status: Option<QueueStatus>,
    requests: Vec<CatalogRequest>,
    traces: Vec<TraceEvent>,
}

impl Node {
    fn new(rules: Rules) -> Self {
        // The clock does not advance during a turn.
        Self::with_gather_delay(rules, 0)
    }

    fn with_gather_delay(rules: Rules, gather_delay: u64) -> Self {
        let mut settings = Settings { transfer_messages: 4, read_bytes: 64, scan_steps: 1 << 17, ..crate::settings() };
        settings.replica.gather_delay = gather_delay;
        Self::with_settings(rules, settings)
    }

    fn with_settings(rules: Rules, settings: Settings) -> Self {
        let mut node = Self {
            shard: Shard::new(ME, settings),
            rules,
            epoch: 0,
            version: 0,
            now: Moment(1_000_000),
            clock_error: 0,
            log: Vec::new(),
            ticket: 0,
            reads: Vec::new(),
            bucket_reads: Vec::new(),
            log_reads: 0,
            read_bytes: 0,
            buffers: Vec::new(),
            turns: 0,
            published: 0,
            exchange: Bytes::new(),
            numbers: 0,
            replies: Vec::new(),
            moved: Vec::new(),
            mover: true,
            obstacle: None,
            status: None,
            requests: Vec::new(),
            traces: Vec::new(),
        };
        let lease = Input::Lease(node.now.plus_micros(3_600_000_000));
        node.turn([lease, Input::Registered(ME.node, ME.boot), Input::Live([ME].into())]);
        node.elect();
        node
    }

    fn dead_lettering(rules: Rules) -> Self {
        let dead_letter =
            Some(DeadLetter { exchange: Bytes::from_static(b"dlx"), routing_key: None, at_least_once: false });
        Self::new(Rules { dead_letter, ..rules })
    }

    /// The catalog elects this node again.
    fn elect(&mut self) {
        self.epoch += 1;
        self.catalog();
    }

    fn catalog(&mut self) {
        self.assign();
        self.run_until_idle();
    }

    /// Applies the catalog's entry, without waiting for the disk.
    fn assign(&mut self) {
        self.version += 1;
        self.turn([Input::Queue(queue_info(ME, self.epoch, self.version, &self.rules))]);
    }

    fn turn(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let mut effects = Effects::default();
        self.shard.turn(Clock { now: self.now, wall: self.wall() }, inputs, &mut effects);
        self.ticket = self.ticket.max(effects.ticket);
        for (_, write) in effects.writes {
            if let Some(Write::Append { entries, .. }) = write {
                self.log.extend(entries);
            }
        }
        self.traces.extend(effects.traces.into_iter().map(|(_, trace)| trace.event));
        self.log_reads += effects.reads.len();
        self.turns += 1;
        self.bucket_reads.extend(effects.reads.extract_if(.., |read| read.run.is_some()));
        self.reads.append(&mut effects.reads);
        self.requests.extend(effects.requests.drain(..).map(|(_, request)| request));
        self.replies.extend(effects.replies.into_iter().map(|(_, _, reply)| reply));
        self.status = effects.statuses.pop().and_then(|(_, mut statuses)| statuses.pop());
        for (_, transfers) in effects.transfers {
            let Transfers::Move(epoch, mut transfers) = transfers else { continue };
            assert_eq!(epoch, Epoch(self.epoch));
            let mut deferrals = Vec::new();
            if let Some((body, obstacle)) = self.obstacle {
                let deferral = |offset| Deferral { offset, obstacles: vec![obstacle], progress: Progress::default() };
                deferrals.extend(transfers.extract_if(.., |t| t.message.body == body).map(|t| deferral(t.offset)));
            }
            let offsets = transfers.iter().map(|transfer| transfer.offset).collect();
            let at = self.wall();
            self.moved.extend(transfers.iter().map(|t| Moved {
                reason: t.reason,
                offset: t.offset,
                body: body_text(&t.message),
                at,
            }));
            if self.mover {
                self.turn([Input::Transferred(QUEUE, epoch, offsets, None), Input::Deferred(QUEUE, epoch, deferrals)]);
            }
        }
    }

    fn wall(&self) -> u64 {
        self.now.0 / 1_000 + self.clock_error
    }

    fn run_until_idle(&mut self) {
        let mut synced = 0;
        while synced < self.ticket || !self.reads.is_empty() {
            synced = self.ticket;
            self.answer();
        }
    }

    /// Completes the writes and reads so far, in one turn.
    fn answer(&mut self) {
        let mut inputs = vec![Input::Persisted(self.ticket)];
        for ReadRequest { request, first, max_bytes, index, .. } in self.reads.split_off(0) {
            let mut bytes = 0;
            let entries = self.log[first.0 as usize - 1..].iter().take_while(|entry| {
                let fits = bytes == 0 || bytes + entry.len() <= max_bytes;
                bytes += entry.len();
                fits
            });
            let mut entries: Vec<Bytes> = entries.map(|entry| Bytes::copy_from_slice(entry)).collect();
            if let Some(index) = index {
                let mut builder = IndexBuilder::new(&index, &crate::codec::TestCodec);
                entries.iter().for_each(|entry| builder.push(entry).unwrap());
                entries = vec![builder.finish()];
            }
            self.read_bytes += entries.iter().map(Bytes::len).sum::<usize>();
            self.buffers.retain(|buffer| !buffer.is_unique());
            self.buffers.extend(entries.iter().cloned());
            inputs.push(Input::Read { request, entries });
        }
        self.turn(inputs);
    }

    /// Attaches a consumer without a prefetch limit.
    fn consume(&mut self) -> ConsumerKey {
        self.consume_with(|_| {})
    }

    fn consume_with(&mut self, change: impl FnOnce(&mut ConsumerSpec)) -> ConsumerKey {
        let key = self.key();
        let mut spec = ConsumerSpec::new(key);
        change(&mut spec);
        self.request(Local::Consume { spec: Box::new(spec), cancel_on_failover: false });
        key
    }

    fn request(&mut self, local: Local) -> Vec<ToChannel> {
        self.replies.clear();
        self.turn([Input::Local(QUEUE, local)]);
        self.run_until_idle();
        std::mem::take(&mut self.replies)
    }

    fn publish(&mut self, body: &'static str, properties: &Bytes) -> Vec<ToChannel> {
        self.published += 1;
        let session = Session::new(ME, 1, 1, 0);
        let properties = properties.clone();
        let exchange = self.exchange.clone();
        let message = Message { exchange, body: Bytes::from_static(body.as_bytes()), properties, ..Message::default() };
        self.request(Local::Publish { session, messages: vec![(self.published, message)] })
    }

    fn publish_all(&mut self, bodies: &[&'static str]) {
        for body in bodies {
            self.publish(body, &plain());
        }
    }

    fn key(&mut self) -> ConsumerKey {
        self.numbers += 1;
        ConsumerKey { process: ME, connection: 1, channel: 1, number: self.numbers }
    }

    fn get(&mut self) -> Option<(Offset, String)> {
        let key = self.key();
        let replies = self.request(Local::Get(key));
        replies.into_iter().find_map(|event| match event {
            ToChannel::Got { found, .. } => Some(found.map(|found| (found.0, body_text(&found.2)))),
            _ => None,
        })?
    }

    fn body(&mut self) -> String {
        self.get().map_or_else(|| "-".to_owned(), |(_, body)| body)
    }

    fn ready(&mut self) -> u64 {
        let replies = self.request(Local::Count { connection: 1, channel: 1, request: 0 });
        replies
            .into_iter()
            .find_map(|e| if let ToChannel::Counted { ready, .. } = e { Some(ready) } else { None })
            .unwrap()
    }

    /// Lets time pass, with ticks.
    fn pass(&mut self, millis: u64) {
        let until = self.now.plus_micros(millis * 1_000);
        while self.now < until {
            self.now = until.min(self.now.plus_micros(50_000));
            self.turn([Input::Tick]);
            self.run_until_idle();
        }
    }

    fn moved(&mut self) -> Vec<(Reason, String)> {
        std::mem::take(&mut self.moved).into_iter().map(|moved| (moved.reason, moved.body)).collect()
    }

    fn status(&mut self) -> QueueStatus {
        self.turn([Input::Status { request: 1, queues: vec![QUEUE] }]);
        self.status.take().unwrap()
    }

    /// The counters of discarded messages that are not 0.
    fn discarded(&mut self) -> Vec<(Exit, u64)> {
        self.status().totals.exits.taken().filter(|(exit, _)| exit.is_discard()).collect()
    }

    fn live(&self) -> u64 {
        self.shard.replica(QUEUE).unwrap().queue_state().live().len()
    }
}

fn body_text(message: &Message) -> String {
    String::from_utf8_lossy(&message.body).into_owned()
}

fn plain() -> Bytes {
    PropertiesBuilder::default().encode()
}

fn expiring(millis: &'static str) -> Bytes {
    PropertiesBuilder { expiration: Some(Bytes::from_static(millis.as_bytes())), ..Default::default() }.encode()
}

fn keyed(value: &'static str) -> Bytes {
    let headers = FieldTable::from([("x-deduplication-header", Value::from(value))]);
    PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode()
}

fn priority(priority: u8) -> Bytes {
    PropertiesBuilder { priority: Some(priority), ..Default::default() }.encode()
}

fn delayed(millis: i64) -> Bytes {
    let headers = FieldTable::from([("x-delay", Value::I64(millis))]);
    PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode()
}

/// The properties of a message that requests a notification, optionally also if it is still queued after a time.
fn watched(check_after: Option<i64>) -> Bytes {
    let check = check_after.map(|after| ("x-check-after", Value::I64(after)));
    let headers = [("x-notify", Value::from("heard"))].into_iter().chain(check);
    let headers = headers.map(|(name, value)| (Bytes::from_static(name.as_bytes()), value)).collect();
    mark::set(&PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode())
}

fn moves(reason: Reason, bodies: &[&str]) -> Vec<(Reason, String)> {
    bodies.iter().map(|body| (reason, (*body).to_owned())).collect()
}

fn refused(replies: &[ToChannel]) -> bool {
    let mut refused = false;
    let mut confirmed = false;
    for event in replies {
        refused |= matches!(event, ToChannel::Refused(..));
        confirmed |= matches!(event, ToChannel::Confirmed(..));
    }
    assert!(refused != confirmed, "{replies:?}");
    refused
}
