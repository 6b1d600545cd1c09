//! Compaction: old entries are rewritten without the bodies of settled messages (§3).

use proptest::prelude::*;

use super::*;
use crate::keys::Key;
use crate::queue_state::QueueState;
use crate::sim::QUEUE;
use crate::sim::disk::Disk;

fn long(sequence: u64) -> (u64, Message) {
    let (sequence, message) = message(sequence);
    (sequence, Message { body: message.body.repeat(20).into(), ..message })
}

/// A leader with its own disk, which compacts its log early and often.
struct Node {
    harness: Harness,
    disk: Disk,
    /// The entries as they were appended.
    log: Vec<Bytes>,
    rewritten: usize,
    published: u64,
}

fn settings() -> Settings {
    Settings { checkpoint_entries: 4, compaction_bytes: 600, batch_bytes: 300, gather_delay: 0, ..unbatched() }
}

impl Node {
    fn new() -> Self {
        Self::with(settings())
    }

    fn with(settings: Settings) -> Self {
        let mut harness = Harness::empty();
        harness.replica = Replica::new(process(A), Recovery::empty(QUEUE), settings);
        let mut node = Self { harness, disk: Disk::default(), log: Vec::new(), rewritten: 0, published: 0 };
        let actions = node.harness.step(assigned(1, 1, process(A), &[A], 1));
        node.perform(actions);
        node
    }

    /// Carries out the writes, and returns the reads unanswered.
    fn write(&mut self, actions: Vec<Action>) -> Vec<Action> {
        let mut reads = Vec::new();
        for action in actions {
            match action {
                Action::Write(write) => {
                    match &write {
                        Write::Append { entries, .. } => self.log.extend(entries.iter().cloned()),
                        Write::Rewrite { entries, .. } => self.rewritten += entries.len(),
                        _ => {}
                    }
                    self.disk.write(write);
                }
                read @ Action::Read { .. } => reads.push(read),
                _ => {}
            }
        }
        reads
    }

    fn perform(&mut self, actions: Vec<Action>) {
        let reads = self.write(actions);
        if !self.disk.is_idle() {
            self.disk.sync(u64::MAX);
            let actions = self.harness.persist();
            self.perform(actions);
        }
        for read in reads {
            let Action::Read { reader, first, .. } = read else { continue };
            let entries = self.disk.read(first, 3);
            let actions = self.harness.step(Event::LogRead { reader, first, entries });
            self.perform(actions);
        }
    }

    fn propose(&mut self, proposal: Proposal) {
        let actions = self.harness.propose(proposal);
        self.perform(actions);
    }

    fn publish(&mut self) {
        self.published += 1;
        let sequence = self.published;
        let messages = vec![long(sequence)];
        self.propose(Proposal::Publish {
            session: session(),
            floor: sequence,
            prev: sequence - 1,
            messages,
            terms: None,
        });
    }

    fn settle(&mut self, offsets: std::ops::Range<u64>) {
        self.propose(Proposal::Settle { offsets: offsets.map(Offset).collect(), exit: Exit::Acknowledged });
    }

    /// Everything reaches the disk, and time passes.
    fn tick(&mut self) {
        let actions = self.harness.persist();
        self.perform(actions);
        let actions = self.harness.pass(20_000);
        self.perform(actions);
    }

    fn gone(&self) -> Vec<u64> {
        self.disk.gone().collect()
    }
}

/// The epoch's first entry. The log begins after it once it is released.
const BASE: Position = Position { epoch: Epoch(1), index: Index(1) };

fn twenty() -> Node {
    let mut node = Node::new();
    (0..20).for_each(|_| node.publish());
    node
}

/// A queue with 19 settled messages, whose first message is still live.
fn kept_by_one() -> Node {
    let mut node = twenty();
    node.settle(1..20);
    node
}

/// Like `kept_by_one`, advanced to the first read of the compaction.
fn about_to_read() -> (Node, Action) {
    let mut node = twenty();
    let actions =
        node.harness.propose(Proposal::Settle { offsets: (1..20).map(Offset).collect(), exit: Exit::Acknowledged });
    node.write(actions);
    node.disk.sync(u64::MAX);
    // The settle is committed, and the checkpoint that includes it is being written.
    let actions = node.harness.persist();
    node.write(actions);
    let actions = node.harness.pass(20_000);
    assert_eq!(node.write(actions), []);
    node.disk.sync(u64::MAX);
    let actions = node.harness.persist();
    node.write(actions);
    let actions = node.harness.pass(20_000);
    let mut reads = node.write(actions);
    assert_eq!(reads.len(), 1, "{reads:?}");
    (node, reads.remove(0))
}

#[test]
fn settled_messages_are_removed_from_a_log_that_an_older_message_pins() {
    let mut node = kept_by_one();
    assert_eq!(node.harness.replica.base(), BASE);
    (0..20).for_each(|_| node.tick());
    assert_eq!(node.gone(), (1..20).collect::<Vec<_>>());
    assert_eq!(node.disk.wrong, None);
    let more = node.harness.pass(20_000);
    assert!(!more.iter().any(|action| matches!(action, Action::Read { .. })));
    let rewritten = node.rewritten;
    // The pass is over. A few more messages do not cause another one.
    node.publish();
    (0..20).for_each(|_| node.tick());
    assert_eq!(node.rewritten, rewritten);
    // The last live message is settled, so the log is released without waiting for more entries.
    node.settle(0..21);
    assert!(node.harness.replica.queue_state().live().is_empty());
}

/// A message that would be live after a restart keeps its body.
#[test]
fn compaction_waits_until_its_checkpoint_is_durable() {
    let (mut node, read) = about_to_read();
    assert!(matches!(read, Action::Read { reader: NodeId(A), .. }), "{read:?}");
    // There is only one read at a time.
    assert_eq!(node.harness.pass(20_000).iter().filter(|action| matches!(action, Action::Read { .. })).count(), 0);
}

/// A quiet replica gets no ticks, so it may be quiet only when there is nothing left to compact.
#[test]
fn messages_settled_during_a_pass_are_compacted_without_more_traffic() {
    let mut node = twenty();
    node.settle(1..16);
    let read = loop {
        let actions = node.harness.pass(20_000);
        if let Some(read) = node.write(actions).pop() {
            break read;
        }
        node.disk.sync(u64::MAX);
        let actions = node.harness.persist();
        node.write(actions);
    };
    for offset in 16..20 {
        let settle = Proposal::Settle { offsets: vec![Offset(offset)], exit: Exit::Acknowledged };
        let actions = node.harness.propose(settle);
        node.write(actions);
        node.disk.sync(u64::MAX);
        let actions = node.harness.persist();
        node.write(actions);
    }
    node.perform(vec![read]);
    assert!(node.harness.replica.is_compacting() && !node.harness.replica.is_quiet());
    let gone = node.gone().len();
    (0..50).for_each(|_| node.tick());
    assert!(!node.harness.replica.is_compacting() && node.gone().len() > gone, "{:?}", node.gone());
}

/// A late read does no harm after the log was compacted or replaced.
#[test]
fn a_late_or_foreign_read_is_not_stored() {
    let mut node = kept_by_one();
    (0..20).for_each(|_| node.tick());
    let whole = node.log.clone();
    for entries in [whole.clone(), vec![entry(7, 1, 0, &[1])], Vec::new()] {
        let late = Event::LogRead { reader: NodeId(A), first: Index(1), entries };
        assert_eq!(node.harness.step(late), []);
    }
}

/// §5.4: a leader also resigns if it finds a damaged entry while compacting.
#[test]
fn damage_found_during_compaction_makes_a_leader_resign() {
    let (mut node, read) = about_to_read();
    let Action::Read { reader, first, .. } = read else { panic!("{read:?}") };
    let mut bytes = node.disk.read(first, 1)[0].to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let actions = node.harness.step(Event::LogRead { reader, first, entries: vec![bytes.into()] });
    assert!(actions.contains(&Action::Resign), "{actions:?}");
}

/// §5.2: a compacted entry is still the same entry, and gives a mirror the same state.
#[test]
fn a_mirror_that_receives_compacted_entries_reaches_the_same_state() {
    let mut node = kept_by_one();
    (0..20).for_each(|_| node.tick());
    let stored = [&node.log[..1], &node.disk.read(Index(2), u64::MAX)].concat();
    let end = record::position(stored.last().unwrap()).unwrap();
    let mirrors = [&node.log, &stored].map(|entries| {
        let mut mirror = Harness::empty();
        mirror.append(1, at(0, 0), 0, entries.clone());
        mirror.persist();
        // The originals do not conflict with the compacted entries, nor the other way round.
        let again = if *entries == stored { &node.log } else { &stored };
        let actions = mirror.append(1, at(0, 0), end.index.0, again.clone());
        assert!(!actions.iter().any(|action| matches!(action, Action::Write(Write::Truncate { .. }))));
        mirror.replica.queue_state().clone()
    });
    assert_eq!(mirrors[0], mirrors[1]);
    assert_eq!(mirrors[0], *node.harness.replica.queue_state());
}

/// A random operation on the queue, with its parameters.
fn step() -> impl Strategy<Value = (u8, u64, u64)> {
    (0u8..12, 1u64..60, 0u64..16)
}

fn proposal(node: &mut Node, (what, at, count): (u8, u64, u64)) -> Proposal {
    let offsets = (at..=at + count).map(Offset).collect::<Vec<_>>();
    let site = Bytes::from_static(b"paris");
    let counts = |offset: &Offset| (*offset, node.harness.replica.queue_state().count(*offset) + 1);
    match what {
        0..4 => {
            node.published += 1;
            let sequence = node.published;
            let keys = vec![vec![(Key::from(at), 1_000)]];
            let terms = Terms {
                room: (count == 0).then(crate::room::Room::default),
                keep: at % 2 == 0,
                keys: if at % 7 == 0 { keys } else { Vec::new() },
                max_keys: 3,
                ..Terms::default()
            };
            let messages = vec![long(sequence)];
            let floor = sequence.saturating_sub(at).max(1);
            Proposal::Publish { session: session(), floor, prev: sequence - 1, messages, terms: Some(Box::new(terms)) }
        }
        4..8 => Proposal::Settle { offsets, exit: Exit::Acknowledged },
        8 => Proposal::Return { offsets: offsets.iter().map(counts).collect() },
        9 => Proposal::Reserve { site, offsets },
        10 => Proposal::Reclaim { offsets },
        _ => Proposal::Watermark(Offset(at)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// From the base on, the stored log gives the same derived state at every index as the log that
    /// was written. Every live message has its body.
    #[test]
    fn a_compacted_log_replays_to_the_same_state(steps in proptest::collection::vec(step(), 10..150)) {
        let mut node = Node::new();
        // This message keeps the log from being released.
        node.publish();
        for step in steps {
            let proposal = proposal(&mut node, step);
            node.propose(proposal);
            node.tick();
        }
        prop_assert_eq!(node.disk.wrong.as_ref(), None);
        prop_assert_eq!(node.harness.replica.base(), BASE);
        let mut written = QueueState::default();
        written.apply(&Entry::decode(&node.log[0]).unwrap(), None);
        let mut stored = written.clone();
        let found = node.disk.read(Index(2), u64::MAX);
        prop_assert_eq!(found.len() + 1, node.log.len());
        for (original, found) in node.log.iter().skip(1).zip(&found) {
            written.apply(&Entry::decode(original).unwrap(), None);
            stored.apply(&Entry::decode(found).unwrap(), None);
            prop_assert_eq!(&written, &stored);
        }
        let live = node.harness.replica.queue_state().live();
        prop_assert!(node.gone().into_iter().all(|offset| !live.contains(offset)));
        // A new process finds the same state.
        let recovery = node.disk.recover(QUEUE, true).unwrap();
        let again = Replica::new(process(A), recovery, settings());
        prop_assert_eq!(again.last(), node.harness.replica.last());
    }
}

#[test]
fn random_histories_are_compacted() {
    let mut node = Node::new();
    node.publish();
    for nth in 0..240 {
        let proposal = proposal(&mut node, (nth as u8 % 12, nth / 6 + 1, nth % 12 * 2));
        node.propose(proposal);
        node.tick();
    }
    let queue_state = node.harness.replica.queue_state();
    assert!(node.rewritten > 5, "{} {:?} {:?}", node.rewritten, queue_state.live(), queue_state.next_offset());
}

/// A checkpoint is a write, whose completion must not start the next one.
#[test]
fn an_idle_replica_writes_no_checkpoints_even_with_a_limit_of_zero() {
    let mut node = Node::with(Settings { checkpoint_bytes: 0, ..settings() });
    let messages = vec![long(1)];
    let actions =
        node.harness.propose(Proposal::Publish { session: session(), floor: 1, prev: 0, messages, terms: None });
    node.write(actions);
    for _ in 0..10 {
        node.disk.sync(u64::MAX);
        let actions = node.harness.persist();
        node.write(actions);
    }
    assert!(node.disk.is_idle());
}

/// The stored entries from the base on.
fn stored(node: &Node) -> Vec<Bytes> {
    node.disk.read(node.harness.replica.local_base().next(), u64::MAX)
}

fn merging() -> Node {
    let mut node = Node::with(Settings { merge_entries: 2, ..settings() });
    node.harness.replica.allow_merging(true);
    let before = node.harness.replica.assignment().unwrap();
    let alone = Assignment { version: Version(2), replicas: [NodeId(A)].into(), ..Assignment::clone(before) };
    let actions = node.harness.step(Event::Assigned(Arc::new(alone)));
    node.perform(actions);
    node
}

#[test]
fn the_log_behind_a_live_message_does_not_grow_with_the_settled_ones() {
    let mut node = merging();
    node.publish();
    for offset in 1..500 {
        node.publish();
        node.settle(offset..offset + 1);
        node.tick();
    }
    (0..20).for_each(|_| node.tick());
    assert!(stored(&node).len() < 20, "{} entries are stored", stored(&node).len());
    assert_eq!(record::messages(&stored(&node)[0]).unwrap(), [(Offset(0), long(1).1)]);
    assert_eq!(node.disk.wrong, None);
}

#[test]
fn the_log_does_not_grow_with_the_returns_of_one_message() {
    let mut node = merging();
    node.publish();
    for count in 1..=500 {
        node.propose(Proposal::Return { offsets: vec![(Offset(0), count)] });
        node.tick();
    }
    assert!(stored(&node).len() < 20, "{} entries are stored", stored(&node).len());
    let restarted = node.disk.recover(QUEUE, true).unwrap().state_at_end().unwrap();
    assert_eq!(restarted.count(Offset(0)), 500);
}

#[test]
fn entries_from_a_time_without_merging_are_merged_afterwards() {
    let mut node = merging();
    node.publish();
    for _ in 0..2 {
        node.harness.replica.allow_merging(false);
        for _ in 0..100 {
            node.publish();
            node.settle(node.published - 1..node.published);
            node.tick();
        }
        (0..100).for_each(|_| node.tick());
        assert!(stored(&node).len() >= 200);
        node.harness.replica.allow_merging(true);
        (0..100).for_each(|_| node.tick());
        assert!(stored(&node).len() < 20, "{} entries are stored", stored(&node).len());
        assert!(node.harness.replica.is_quiet());
    }
    assert_eq!(node.disk.wrong, None);
}

/// §3 †: a restarted leader must know that its log cannot be replayed from the base.
#[test]
pub(crate) fn a_checkpoint_records_merged_entries_before_they_are_written() {
    let mut node = merging();
    node.publish();
    for count in 1..=50 {
        node.propose(Proposal::Return { offsets: vec![(Offset(0), count)] });
        node.tick();
        let merged = stored(&node).into_iter().filter(|entry| record::is_merged(entry));
        let last_merged = merged.map(|entry| record::position(&entry).unwrap().index).max();
        assert!(last_merged.unwrap_or_default() <= node.disk.recover(QUEUE, false).unwrap().log.merged_limit);
    }
    assert!(stored(&node).iter().any(|entry| record::is_merged(entry)));
}
