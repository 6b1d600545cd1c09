//! A stream with one replica, led by the only node: start positions, flow control, and reading a log that is far larger
//! than memory.

mod batches;
mod clocks;
mod copies;
mod imports;
mod offloaded;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use warren_convert::view::origin;
use warren_message::Message;
use warren_queue::{FORMAT_6, KeyCompaction, Kind, Rules, StreamRules};
use warren_queue_messages::{ConsumerKey, ConsumerSpec, Fetch, Fetched, NamedAnswer, ReadFrom, Reading, Start};
use warren_replication::record;
use warren_replication::step::Write;
use warren_selector::{Dialect, Selector};
use warren_shard::step::{Effects, Input, Local, QueueStatus, ReadRequest, ToChannel};
use warren_shard::{Settings, Shard};
use warren_types::{Clock, Index, Moment, Offset, Session, SessionKind};

use crate::{ME, QUEUE, queue_info};

const SECOND: u64 = 1_000_000;

fn key(number: u64) -> ConsumerKey {
    ConsumerKey { process: ME, connection: 1, channel: 1, number }
}

/// The node: its shard, a disk that syncs within a turn, and what each reader has read.
struct Node {
    shard: Shard,
    rules: Arc<Rules>,
    now: Moment,
    /// How far the wall clock is ahead, in milliseconds.
    clock_error: i64,
    /// The entries that are not released yet, by index.
    log: BTreeMap<u64, Bytes>,
    published: u64,
    read: BTreeMap<u64, Vec<u64>>,
    reads: usize,
    /// The unanswered reads of the bucket.
    bucket_reads: Vec<ReadRequest>,
    fetched: Vec<Fetched>,
    answers: Vec<NamedAnswer>,
    /// Readers that neither write nor acknowledge.
    idle: BTreeSet<u64>,
}

impl Node {
    fn new(rules: Rules, settings: Settings) -> Self {
        let mut node = Self {
            shard: Shard::new(ME, settings),
            rules: Arc::new(Rules { kind: Kind::Stream(rules.stream()), ..rules }),
            now: Moment(1_000 * SECOND),
            clock_error: 0,
            log: BTreeMap::new(),
            published: 0,
            read: BTreeMap::new(),
            reads: 0,
            bucket_reads: Vec::new(),
            fetched: Vec::new(),
            answers: Vec::new(),
            idle: BTreeSet::new(),
        };
        let lease = Input::Lease(Moment(u64::MAX));
        let epoch = node.elected(1);
        node.turns(vec![lease, Input::Registered(ME.node, ME.boot), Input::Live([ME].into()), epoch]);
        node
    }

    fn wall(&self) -> u64 {
        (self.now.0 / 1_000).saturating_add_signed(self.clock_error)
    }

    fn elected(&self, epoch: u64) -> Input {
        Input::Queue(queue_info(ME, epoch, epoch, &self.rules))
    }

    /// Runs turns until nothing more happens. Readers write and acknowledge immediately.
    fn turns(&mut self, mut inputs: Vec<Input>) {
        while !inputs.is_empty() {
            self.now = self.now.plus_micros(1_000);
            let mut effects = Effects::default();
            let clock = Clock { now: self.now, wall: self.wall() };
            self.shard.turn(clock, std::mem::take(&mut inputs), &mut effects);
            let written = !effects.writes.is_empty();
            for (_, write) in effects.writes {
                match write {
                    Some(Write::Append { first, entries }) => self.log.extend((first.0..).zip(entries)),
                    Some(Write::Checkpoint { release, .. }) => self.log = self.log.split_off(&(release.0 + 1)),
                    Some(Write::Rewrite { entries, .. }) => {
                        self.log.extend(entries.into_iter().map(|(at, it)| (at.0, it)))
                    }
                    Some(Write::Merge { first, last, entry }) => {
                        self.log.extract_if(first.0..last.0, |_, _| true).for_each(drop);
                        self.log.insert(last.0, entry);
                    }
                    _ => {}
                }
            }
            if written {
                inputs.push(Input::Persisted(effects.ticket));
            }
            self.bucket_reads.extend(effects.reads.extract_if(.., |read| read.run.is_some()));
            for ReadRequest { request, first, max_bytes, .. } in effects.reads {
                self.reads += 1;
                inputs.push(Input::Read { request, entries: self.entries(first.0, max_bytes) });
            }
            for (_, _, reply) in effects.replies {
                if let ToChannel::Fetched { fetched, .. } = &reply {
                    self.fetched.push((**fetched).clone());
                }
                if let ToChannel::Named { answer, .. } = &reply {
                    self.answers.push(answer.clone());
                }
                let ToChannel::Read { consumer, messages, .. } = reply else { continue };
                let all = self.read.entry(consumer).or_default();
                for (offset, message) in &messages {
                    assert_eq!(message.body, body(offset.0), "the message is the one of its offset");
                    assert!(all.last().is_none_or(|last| *last < offset.0), "{consumer}: {offset} after {all:?}");
                    all.push(offset.0);
                }
                if !self.idle.contains(&consumer) {
                    let count = messages.len() as u32;
                    inputs.push(Input::Local(QUEUE, Local::Written(key(consumer), count)));
                    inputs.push(Input::Local(QUEUE, Local::Acknowledged(key(consumer), count)));
                }
            }
        }
    }

    /// Reads like the store: consecutive entries, including the one that exceeds `max_bytes`.
    fn entries(&self, first: u64, max_bytes: usize) -> Vec<Bytes> {
        let mut bytes = 0;
        let mut expected = first;
        let mut entries = Vec::new();
        for (index, entry) in self.log.range(first..) {
            let is_next = *index == expected || record::covers(entry, Index(expected));
            if !is_next || bytes >= max_bytes {
                break;
            }
            bytes += entry.len();
            expected = index + 1;
            entries.push(entry.clone());
        }
        entries
    }

    /// Publishes one entry with this many messages.
    fn publish(&mut self, count: u64) {
        let session = Session::new(ME, 1, 1, 0);
        let messages = (self.published..self.published + count)
            .map(|offset| (offset + 1, Message { body: body(offset), ..Message::default() }))
            .collect();
        self.published += count;
        self.turns(vec![Input::Local(QUEUE, Local::Publish { session, messages })]);
    }

    fn consume(&mut self, number: u64, from: ReadFrom, prefetch: u32) {
        let spec = ConsumerSpec {
            prefetch,
            reading: Some(Reading { from, unacked: 0, filter: None, subscriber: None }),
            ..ConsumerSpec::new(key(number))
        };
        self.turns(vec![Input::Local(QUEUE, Local::Consume { spec: Box::new(spec), cancel_on_failover: false })]);
    }

    /// The answer to a fetch, if it needs no wait.
    fn fetch(&mut self, fetch: Fetch) -> Option<Fetched> {
        self.turns(vec![Input::Local(QUEUE, Local::Fetch { connection: 1, channel: 1, request: 1, fetch })]);
        self.fetched.pop()
    }

    /// The offsets of all messages, as fetches of `max_bytes` return them.
    fn fetch_all(&mut self, max_bytes: u32) -> Vec<u64> {
        let mut offsets = Vec::new();
        let mut from = Start::First;
        while let Some(fetched) =
            self.fetch(Fetch { max_bytes, ..Fetch::new(from) }).filter(|it| !it.messages.is_empty())
        {
            offsets.extend(fetched.messages.iter().map(|stored| stored.offset.0));
            from = Start::Offset(fetched.next);
        }
        offsets
    }

    fn read(&self, number: u64) -> Vec<u64> {
        self.read.get(&number).cloned().unwrap_or_default()
    }

    /// Lets time pass, with ticks.
    fn wait(&mut self, micros: u64) {
        let until = self.now.plus_micros(micros);
        while self.now < until {
            self.now = self.now.plus_micros(100_000);
            self.turns(vec![Input::Tick]);
        }
    }

    fn status(&mut self) -> QueueStatus {
        let mut effects = Effects::default();
        let clock = Clock { now: self.now, wall: self.wall() };
        let queues = self.shard.queues();
        self.shard.turn(clock, [Input::Status { request: 0, queues }], &mut effects);
        effects.statuses[0].1[0].clone()
    }
}

fn body(offset: u64) -> Bytes {
    Bytes::from(format!("message {offset:050}"))
}

/// Memory for only a few entries, so that the sparse map of a log soon has gaps.
fn small() -> Settings {
    Settings { queue_cache: 8 << 10, shard_cache: 8 << 10, read_bytes: 2 << 10, ..crate::settings() }
}

#[test]
fn an_expensive_filter_takes_many_turns() {
    let mut node = Node::new(Rules::default(), Settings { scan_steps: 1 << 17, ..crate::settings() });
    node.publish(200);
    // About 20,000 steps, so the allowance of a turn covers only a few messages.
    let expensive = format!("'{}' NOT LIKE '%{}b'", "a".repeat(300), "a".repeat(100));
    let spec = ConsumerSpec {
        selector: Selector::parse(Dialect::Sql, &expensive).ok(),
        reading: Some(Reading { from: ReadFrom::First, unacked: 0, filter: None, subscriber: None }),
        ..ConsumerSpec::new(key(1))
    };
    let start = node.now;
    node.turns(vec![Input::Local(QUEUE, Local::Consume { spec: Box::new(spec), cancel_on_failover: false })]);
    assert_eq!(node.read(1), Vec::from_iter(0..200));
    let turns = node.now.micros_since(start) / 1_000;
    assert!(turns >= 200 / 8, "{turns} turns");
}

#[test]
fn readers_start_at_the_requested_position() {
    let mut node = Node::new(Rules::default(), crate::settings());
    node.publish(3);
    node.wait(10 * SECOND);
    let between = node.now.0 / 1_000 - 5_000;
    node.publish(3);
    let cases = [
        (1, ReadFrom::First, 0..8),
        (2, ReadFrom::Last, 5..8),
        (3, ReadFrom::Next, 6..8),
        (4, ReadFrom::Offset(Offset(4)), 4..8),
        (5, ReadFrom::Offset(Offset(7)), 7..8),
        (6, ReadFrom::Time(0), 0..8),
        (7, ReadFrom::Time(between), 3..8),
        (8, ReadFrom::Time(u64::MAX), 6..8),
    ];
    for (number, from, _) in &cases {
        node.consume(*number, *from, 100);
    }
    assert_eq!((node.status().consumers, node.status().ready), (8, 6));
    node.publish(2);
    for (number, from, expected) in cases {
        assert_eq!(node.read(number), expected.collect::<Vec<_>>(), "{from:?}");
    }
    assert_eq!((node.status().ready, node.status().unacked), (8, 0), "nothing leaves a stream by being read");
}

#[test]
fn only_acknowledgements_renew_the_prefetch() {
    let mut node = Node::new(Rules::default(), crate::settings());
    node.idle.insert(1);
    node.publish(10);
    node.consume(1, ReadFrom::First, 3);
    let written = |count| Input::Local(QUEUE, Local::Written(key(1), count));
    let acked = |count| Input::Local(QUEUE, Local::Acknowledged(key(1), count));
    node.turns(vec![written(3)]);
    assert_eq!((node.read(1), node.status().unacked), (vec![0, 1, 2], 3));
    node.turns(vec![acked(2)]);
    assert_eq!(node.read(1), [0, 1, 2, 3, 4]);
    node.turns(vec![Input::Local(QUEUE, Local::Cancel(key(1))), acked(3)]);
    assert_eq!((node.read(1).len(), node.status().consumers), (5, 0));
}

/// §6.8: an entry node reports the positions of its readers to the next leader, including those that have not read
/// anything yet.
#[test]
fn readers_resume_after_a_failover_without_gaps_or_duplicates() {
    let mut node = Node::new(Rules::default(), small());
    node.publish(5);
    node.idle.insert(2);
    node.consume(1, ReadFrom::First, 10);
    node.consume(2, ReadFrom::First, 3);
    node.consume(3, ReadFrom::Next, 10);
    node.turns(vec![Input::Local(QUEUE, Local::Acknowledged(key(2), 1))]);
    assert_eq!(node.read(2), [0, 1, 2, 3]);
    let epoch = node.elected(2);
    let session = Session::new(ME, 1, 1, 0);
    let message = Message { body: body(5), ..Message::default() };
    node.published += 1;
    let publish = Local::Publish { session, messages: vec![(6, message)] };
    node.turns(vec![epoch, Input::Local(QUEUE, publish)]);
    node.publish(2);
    assert_eq!(node.read(1), (0..8).collect::<Vec<_>>());
    assert_eq!(node.read(3), [5, 6, 7]);
    assert_eq!(node.read(2), [0, 1, 2, 3], "it still has three that it has not acknowledged");
    node.turns(vec![Input::Local(QUEUE, Local::Acknowledged(key(2), 2))]);
    assert_eq!(node.read(2), [0, 1, 2, 3, 4, 5]);
}

/// A claim that was waiting for the inherited log does not include a consumer that comes in the
/// turn in which that log is committed.
#[test]
fn a_consumer_that_attaches_during_a_takeover_is_served() {
    let mut node = Node::new(Rules::default(), crate::settings());
    node.publish(2);
    let mut effects = Effects::default();
    let clock = |now: Moment| Clock { now, wall: now.0 / 1_000 };
    node.now = node.now.plus_micros(1_000);
    let epoch = node.elected(2);
    node.shard.turn(clock(node.now), [epoch], &mut effects);
    for (_, write) in effects.writes.drain(..) {
        if let Some(Write::Append { first, entries }) = write {
            node.log.extend((first.0..).zip(entries));
        }
    }
    let spec = ConsumerSpec {
        prefetch: 10,
        reading: Some(Reading { from: ReadFrom::First, unacked: 0, filter: None, subscriber: None }),
        ..ConsumerSpec::new(key(1))
    };
    node.turns(vec![
        Input::Persisted(effects.ticket),
        Input::Local(QUEUE, Local::Consume { spec: Box::new(spec), cancel_on_failover: false }),
    ]);
    assert_eq!((node.read(1), node.status().consumers), (vec![0, 1], 1));
}

/// Thousands of entries, and memory for a few: every reader gets everything from its position on,
/// whatever others read, and finding a position takes few reads.
#[test]
fn many_readers_read_a_long_log_from_any_offset() {
    let mut node = Node::new(Rules::default(), small());
    let mut times = Vec::new();
    for _ in 0..6_000 {
        node.publish(2);
        times.push(node.now.0 / 1_000);
    }
    for (number, offset) in [(1, 0), (2, 7_001), (3, 11_990)] {
        node.idle.insert(number);
        let before = node.reads;
        node.consume(number, ReadFrom::Offset(Offset(offset)), 1);
        assert_eq!(node.read(number), [offset]);
        assert!(node.reads - before < 10, "{} reads to find {offset}", node.reads - before);
    }
    node.idle.clear();
    let time = times[4_321];
    node.consume(4, ReadFrom::Time(time), 50);
    // It begins with the first message of that time or later.
    let first = node.read(4)[0];
    let at = |offset: u64| {
        let found = node.log.values().find(|entry| record::offsets(entry).unwrap().contains(&offset));
        record::time(found.unwrap()).unwrap()
    };
    assert!(at(first) >= time && at(first - 1) < time);
    for number in 1..=3 {
        node.turns(vec![
            Input::Local(QUEUE, Local::Written(key(number), 1)),
            Input::Local(QUEUE, Local::Acknowledged(key(number), 1)),
        ]);
    }
    node.publish(1);
    for (number, offset) in [(1, 0), (2, 7_001), (3, 11_990), (4, first)] {
        assert_eq!(node.read(number), (offset..12_001).collect::<Vec<_>>());
    }
}

#[test]
fn size_retention_removes_the_oldest_messages_and_readers_skip_them() {
    let rules = Rules { max_bytes: Some(10_000), ..Rules::default() };
    let replica = warren_replication::Settings { checkpoint_entries: 64, ..Default::default() };
    let mut node = Node::new(rules, Settings { replica, ..small() });
    node.idle.insert(1);
    node.publish(1);
    node.consume(1, ReadFrom::First, 1);
    for _ in 0..1_000 {
        node.publish(1);
    }
    node.wait(2 * SECOND);
    // The log is released with the next checkpoint.
    for _ in 0..100 {
        node.publish(1);
    }
    node.wait(2 * SECOND);
    let status = node.status();
    assert!(status.bytes <= 10_000 && status.bytes > 9_000, "{status:?}");
    assert!(node.log.len() < 300, "{} entries are kept", node.log.len());
    let first = 1_101 - status.ready;
    node.consume(2, ReadFrom::First, 10);
    node.consume(3, ReadFrom::Offset(Offset(5)), 10);
    for number in [2, 3] {
        assert_eq!(node.read(number), (first..1_101).collect::<Vec<_>>());
    }
    // A reader whose next message was removed continues with the oldest one left.
    node.idle.clear();
    node.turns(vec![
        Input::Local(QUEUE, Local::Written(key(1), 1)),
        Input::Local(QUEUE, Local::Acknowledged(key(1), 1)),
    ]);
    assert_eq!(node.read(1), std::iter::once(0).chain(first..1_101).collect::<Vec<_>>());
}

#[test]
fn only_a_new_message_displaces_messages_of_a_full_stream() {
    let filled = |max_bytes| {
        let mut node = Node::new(Rules { max_bytes, ..Rules::default() }, small());
        (0..3).for_each(|_| node.publish(10));
        node
    };
    let mut node = filled(Some(filled(None).status().bytes));
    for epoch in 2..20 {
        node.wait(2 * SECOND);
        node.turns(vec![node.elected(epoch)]);
    }
    node.wait(2 * SECOND);
    assert_eq!(node.status().ready, 30);
    node.publish(1);
    node.wait(2 * SECOND);
    assert!(node.status().ready < 30);
}

#[test]
fn refusals_that_commit_with_a_move_displace_nothing() {
    let mut node = Node::new(Rules { max_bytes: Some(4_000), ..Rules::default() }, small());
    (0..3).for_each(|_| node.publish(10));
    let moved = |connection, size| {
        let session = Session { kind: SessionKind::Move, ..Session::new(ME, connection, 1, 0) };
        let message = Message { body: vec![0; size].into(), ..Message::default() };
        Input::Local(QUEUE, Local::Publish { session, messages: vec![(1, message)] })
    };
    let refused = (3..300).map(|connection| moved(connection, 5_000));
    node.turns(std::iter::once(moved(2, 10)).chain(refused).collect());
    for epoch in 2..4 {
        node.wait(2 * SECOND);
        assert_eq!(node.status().ready, 31);
        node.turns(vec![node.elected(epoch)]);
    }
    node.publish(1);
    node.wait(2 * SECOND);
    assert!(node.status().ready < 31, "the refusals have filled the log");
}

#[test]
fn a_burst_is_trimmed_to_the_size_limit_before_the_next_periodic_check() {
    let mut node = Node::new(Rules { max_bytes: Some(100_000), ..Rules::default() }, small());
    for _ in 0..100 {
        node.publish(500);
    }
    let status = node.status();
    assert!((1_000..10_000).contains(&status.ready), "{status:?}");
}

#[test]
fn age_retention_removes_only_expired_messages() {
    let rules = Rules { kind: Kind::stream(Some(60_000)), ..Rules::default() };
    let mut node = Node::new(rules, crate::settings());
    for _ in 0..100 {
        node.publish(1);
        node.wait(SECOND);
        let ready = node.status().ready;
        assert!(ready >= node.published.min(60), "{ready} of {}", node.published);
        assert!(ready <= 63, "{ready}");
    }
    node.wait(200 * SECOND);
    assert_eq!(node.status().ready, 1, "the newest entry stays");
}

/// Clients store their positions, so a restored stream must have its messages at their original offsets, even if the
/// restore is interrupted and repeated.
#[test]
fn a_restored_stream_has_its_old_offsets() {
    let mut node = Node::new(Rules::default(), crate::settings());
    let home = warren_message::RemoteQueue { cluster: 8, name: 9, queue: 3 };
    assert_eq!(node.shard.brought(QUEUE, &home), Some(vec![]));
    for (run, end) in [(1, 503), (2, 506)] {
        let session = Session { kind: SessionKind::Restore, ..Session::new(ME, run, 1, 0) };
        let messages = (500..end).zip(1..).map(|(offset, sequence)| {
            let properties = origin::write(&home, &Bytes::from_static(&[0, 0]), offset, 0);
            (sequence, Message { properties, body: body(offset), ..Message::default() })
        });
        let messages = messages.collect();
        node.turns(vec![Input::Local(QUEUE, Local::Publish { session, messages })]);
    }
    assert_eq!(node.shard.brought(QUEUE, &home), Some(vec![0..1, 501..507]));
    node.consume(1, ReadFrom::Offset(Offset(499)), 10);
    node.published = 506;
    node.publish(1);
    assert_eq!(node.read(1), (500..507).collect::<Vec<_>>());
}

#[test]
fn a_fetch_at_the_end_waits_for_a_message_or_for_its_deadline() {
    let mut node = Node::new(Rules::default(), crate::settings());
    let waiting = Fetch { wait_ms: 1_000, ..Fetch::new(Start::Next) };
    assert_eq!(node.fetch(waiting.clone()), None);
    node.publish(2);
    assert_eq!((node.fetched.pop().map(|fetched| fetched.messages.len()), node.reads), (Some(2), 0));
    assert_eq!(node.fetch(waiting), None);
    node.wait(SECOND / 2);
    assert_eq!(node.fetched, []);
    node.wait(SECOND);
    assert_eq!(node.fetched.pop().map(|fetched| (fetched.messages.len(), fetched.next)), Some((0, Offset(2))));
}

#[test]
fn sequential_fetches_read_each_part_of_the_log_once() {
    let mut node = Node::new(Rules::default(), Settings { shard_cache: 1 << 20, ..small() });
    (0..3_000).for_each(|_| node.publish(1));
    assert_eq!(node.fetch_all(2 << 10), (0..3_000).collect::<Vec<_>>());
    let pages = node.log.values().map(Bytes::len).sum::<usize>() / (2 << 10);
    assert!(node.reads <= pages + 10, "{} reads for {pages} pages", node.reads);
}

#[test]
fn fetches_progress_and_keep_no_page_beyond_the_shards_cache() {
    let mut node = Node::new(Rules::default(), Settings { shard_cache: 0, ..small() });
    (0..100).for_each(|_| node.publish(3));
    assert_eq!(node.fetch_all(1_000), (0..300).collect::<Vec<_>>());
    node.fetch(Fetch::new(Start::First));
    let reads = node.reads;
    node.fetch(Fetch::new(Start::First));
    assert!(node.reads > reads);
}

/// A stream whose keys are the last digit of each offset.
fn compacted(min_lag: u64) -> Node {
    let compaction = Some(KeyCompaction { min_lag, ..KeyCompaction::default() });
    Node::new(
        Rules { kind: Kind::Stream(StreamRules { compaction, ..StreamRules::default() }), ..Rules::default() },
        Settings { cleaner_delay: SECOND, ..small() },
    )
}

#[test]
fn compaction_keeps_the_newest_record_of_each_key_at_its_offset_and_shrinks_the_log() {
    let mut node = compacted(0);
    (0..10).for_each(|_| node.publish(100));
    let size = |node: &Node| node.log.values().map(Bytes::len).sum::<usize>();
    let before = size(&node);
    node.wait(3 * SECOND);
    assert!(size(&node) < before / 20, "{} of {before} bytes remain", size(&node));
    assert_eq!(node.fetch_all(100), (990..1_000).collect::<Vec<_>>());
    node.consume(1, ReadFrom::Offset(Offset(5)), 3);
    assert_eq!(node.read(1), (990..1_000).collect::<Vec<_>>());
    let reads = node.reads;
    node.wait(60 * SECOND);
    assert_eq!(node.reads, reads, "a clean log is not read again");
}

#[test]
fn records_within_the_compaction_lag_are_kept_and_supersede_nothing() {
    let mut node = compacted(20_000);
    node.publish(20);
    node.wait(10 * SECOND);
    node.publish(5);
    node.wait(15 * SECOND);
    assert_eq!(node.fetch_all(1_000), (10..25).collect::<Vec<_>>());
    node.wait(10 * SECOND);
    assert_eq!(node.fetch_all(1_000), (15..25).collect::<Vec<_>>());
}

#[test]
fn the_entries_behind_a_permanent_key_are_merged() {
    let mut node = compacted(0);
    node.change_rules(Rules { cluster_version: FORMAT_6, ..Rules::clone(&node.rules) });
    let permanent = Message { body: Bytes::from_static(b"permanent"), ..Message::default() };
    node.turns(vec![Input::Local(
        QUEUE,
        Local::Publish { session: Session::new(ME, 1, 1, 0), messages: vec![(1, permanent)] },
    )]);
    node.published = 1;
    for round in 1..=3 {
        (0..500).for_each(|_| node.publish(1));
        node.wait(3 * SECOND);
        assert!(node.log.len() < 20, "{} entries remain in round {round}", node.log.len());
        assert!(node.status().bytes < 3_000, "{:?}", node.status());
        let newest = node.published - 10..node.published;
        assert_eq!(node.fetch_all(100), std::iter::once(0).chain(newest.clone()).collect::<Vec<_>>());
        node.consume(round, ReadFrom::Offset(Offset(250)), 3);
        assert_eq!(node.read(round), newest.collect::<Vec<_>>());
        node.turns(vec![Input::Local(QUEUE, Local::Cancel(key(round)))]);
    }
}
