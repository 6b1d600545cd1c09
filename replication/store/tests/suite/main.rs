//! One test suite for both stores. It checks the guarantees of the trait on the RocksDB database and on the in-memory
//! store, and compares the two on random histories with restarts.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proptest::prelude::*;
use warren_replication::step::Write;
use warren_store::{LogStore, MemoryStore, Options, StoreError, StoredQueue, open};
use warren_types::{Boot, Epoch, Index, QueueId};

mod damage;
mod directory;
mod faults;
mod group_commit;
mod mounts;
mod opening;
mod page_cache;
mod segments;
mod space;

type Batch = Vec<(QueueId, Option<Write>)>;

/// A store that can be restarted.
trait Machine {
    fn store(&self) -> &dyn LogStore;
    fn restart(&mut self);
}

/// A database whose segments are so small that the tests fill several.
fn start(dir: &std::path::Path) -> Arc<warren_store::Database> {
    let store = start_in_format_3(dir);
    store.allow_format_4();
    store
}

fn start_in_format_3(dir: &std::path::Path) -> Arc<warren_store::Database> {
    let store = open(dir, &Options { segment_bytes: 128 << 10, ..Options::new("a") }).unwrap();
    store.allow_format_3();
    store
}

/// Waits until a condition holds.
fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "timeout: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// An entry with this text. Depending on `size`, it belongs in RocksDB or in a segment.
fn sized(text: &str, size: u64) -> Bytes {
    text.repeat([1, 1_500, 1, 6_000, 9_000][size as usize % 5]).into()
}

struct Rocks {
    dir: tempfile::TempDir,
    store: Option<Arc<warren_store::Database>>,
}

impl Rocks {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Some(start(dir.path()));
        Self { dir, store }
    }
}

impl Machine for Rocks {
    fn store(&self) -> &dyn LogStore {
        &**self.store.as_ref().unwrap()
    }

    fn restart(&mut self) {
        self.store = None;
        self.store = Some(start(self.dir.path()));
    }
}

struct Memory(MemoryStore);

impl Machine for Memory {
    fn store(&self) -> &dyn LogStore {
        &self.0
    }

    fn restart(&mut self) {
        self.0.crash(0).unwrap();
    }
}

fn machines() -> Vec<Box<dyn Machine>> {
    vec![Box::new(Rocks::new()), Box::new(Memory(MemoryStore::new()))]
}

const Q: QueueId = QueueId(7);

fn entry(index: u64) -> Bytes {
    Bytes::from(format!("entry {index}"))
}

fn append(first: u64, count: u64) -> (QueueId, Option<Write>) {
    let entries = (first..first + count).map(entry).collect();
    (Q, Some(Write::Append { first: Index(first), entries }))
}

fn truncate(from: u64) -> (QueueId, Option<Write>) {
    (Q, Some(Write::Truncate { from: Index(from), aside: false }))
}

fn checkpoint(text: &'static str, release: u64) -> (QueueId, Option<Write>) {
    (Q, Some(Write::Checkpoint { checkpoint: Bytes::from(text), release: Index(release) }))
}

fn install(text: &'static str) -> (QueueId, Option<Write>) {
    (Q, Some(Write::Install { checkpoint: Bytes::from(text), aside: None }))
}

fn all(store: &dyn LogStore, queue: QueueId) -> Vec<(u64, Bytes)> {
    let mut found = Vec::new();
    store
        .entries(queue, Index(0), &mut |index, entry| {
            found.push((index.0, entry));
            Ok(())
        })
        .unwrap();
    found
}

fn indices(store: &dyn LogStore) -> Vec<u64> {
    all(store, Q).into_iter().map(|(index, _)| index).collect()
}

#[test]
fn appended_entries_are_read_back_without_gaps_and_within_the_limit() {
    for machine in machines() {
        let store = machine.store();
        store.commit(&[append(1, 10)]).unwrap();
        store.commit(&[append(11, 5)]).unwrap();
        assert_eq!(all(store, Q), (1..16).map(|i| (i, entry(i))).collect::<Vec<_>>());
        assert_eq!(store.read(Q, Index(3), usize::MAX).unwrap().len(), 13);
        assert_eq!(store.read(Q, Index(3), 0).unwrap(), [entry(3)], "at least one");
        assert_eq!(store.read(Q, Index(3), 8).unwrap(), [entry(3), entry(4)], "about max_bytes");
        assert!(store.read(Q, Index(16), 100).unwrap().is_empty());
        assert!(store.read(QueueId(8), Index(1), 100).unwrap().is_empty());
    }
}

#[test]
fn a_log_may_begin_anywhere_once_and_only_continues_afterwards() {
    for mut machine in machines() {
        machine.store().commit(&[append(100, 3)]).unwrap();
        machine.restart();
        for wrong in [append(102, 1), append(104, 1), append(1, 1)] {
            let error = machine.store().commit(&[wrong]).unwrap_err();
            assert!(matches!(error, StoreError::Gap { queue: Q, expected: Index(103), .. }), "{error}");
        }
        machine.store().commit(&[append(103, 1)]).unwrap();
        assert_eq!(indices(machine.store()), [100, 101, 102, 103]);
    }
}

#[test]
fn a_batch_with_a_bad_write_leaves_nothing_behind() {
    for mut machine in machines() {
        machine.store().commit(&[append(1, 2)]).unwrap();
        machine.store().commit(&[append(3, 2), append(9, 1)]).unwrap_err();
        machine.restart();
        assert_eq!(indices(machine.store()), [1, 2]);
    }
}

#[test]
fn truncation_and_new_entries_in_one_batch_leave_the_new_entries() {
    for mut machine in machines() {
        machine.store().commit(&[append(1, 10)]).unwrap();
        let other = Write::Append { first: Index(6), entries: vec![Bytes::from_static(b"other")] };
        machine.store().commit(&[truncate(6), (Q, Some(other))]).unwrap();
        for _ in 0..2 {
            let found = all(machine.store(), Q);
            assert_eq!(found.len(), 6);
            assert_eq!(found[5], (6, Bytes::from_static(b"other")));
            machine.restart();
        }
        machine.store().commit(&[truncate(1)]).unwrap();
        machine.restart();
        assert!(indices(machine.store()).is_empty());
        machine.store().commit(&[append(1, 1)]).unwrap();
        machine.restart();
        assert_eq!(indices(machine.store()), [1]);
    }
}

#[test]
fn a_checkpoint_releases_a_prefix() {
    for mut machine in machines() {
        machine.store().commit(&[append(1, 10), (Q, Some(Write::Epoch(Epoch(4))))]).unwrap();
        machine.store().commit(&[checkpoint("one", 0)]).unwrap();
        assert_eq!(indices(machine.store()).len(), 10);
        machine.store().commit(&[checkpoint("two", 7)]).unwrap();
        for _ in 0..2 {
            assert_eq!(indices(machine.store()), [8, 9, 10]);
            assert!(machine.store().read(Q, Index(7), 100).unwrap().is_empty(), "released");
            let expected = StoredQueue {
                queue: Q,
                epoch: Epoch(4),
                checkpoint: Some(Bytes::from_static(b"two")),
                log: (Index(8), Index(11)),
                received: None,
                unsynced: false,
            };
            assert_eq!(machine.store().recover().unwrap(), [expected]);
            machine.restart();
        }
        machine.store().commit(&[checkpoint("three", 10)]).unwrap();
        machine.restart();
        assert!(indices(machine.store()).is_empty());
        machine.store().commit(&[append(11, 1)]).unwrap();
        assert_eq!(indices(machine.store()), [11]);
    }
}

fn merged(first: u64, last: u64) -> Bytes {
    Bytes::from(format!("entries {first} to {last}"))
}

fn merge(first: u64, last: u64) -> (QueueId, Option<Write>) {
    (Q, Some(Write::Merge { first: Index(first), last: Index(last), entry: merged(first, last) }))
}

#[test]
fn a_merged_entry_is_read_from_each_of_its_indexes() {
    const FAR: u64 = 1 << 40;
    for mut machine in machines() {
        machine.store().commit(&[append(1, 1_000)]).unwrap();
        machine.store().commit(&[merge(2, 5), merge(7, 10)]).unwrap();
        machine.store().commit(&[merge(7, 999), merge(1_001, FAR)]).unwrap();
        for _ in 0..2 {
            let store = machine.store();
            assert_eq!(indices(store), [1, 5, 6, 999, 1_000, FAR]);
            assert_eq!(store.recover().unwrap()[0].log, (Index(1), Index(FAR + 1)));
            for first in 2..=5 {
                assert_eq!(store.read(Q, Index(first), 20).unwrap(), [merged(2, 5), entry(6)]);
            }
            assert_eq!(
                store.read(Q, Index(8), usize::MAX).unwrap(),
                [merged(7, 999), entry(1_000), merged(1_001, FAR)]
            );
            machine.restart();
        }
        machine.store().commit(&[append(FAR + 1, 1), checkpoint("within", 500)]).unwrap();
        machine.restart();
        assert_eq!(indices(machine.store()), [999, 1_000, FAR, FAR + 1]);
        assert!(machine.store().read(Q, Index(500), 1).unwrap().is_empty());
        let error = machine.store().commit(&[merge(400, 600)]).unwrap_err();
        assert!(matches!(error, StoreError::Gap { queue: Q, .. }), "{error}");
    }
}

#[test]
fn merged_entries_do_not_outlive_their_log() {
    for ending in [truncate(4), install("other"), (Q, None)] {
        for mut machine in machines() {
            machine.store().commit(&[append(1, 3)]).unwrap();
            machine.store().commit(&[merge(4, 100), ending.clone(), append(4, 2)]).unwrap();
            machine.restart();
            assert_eq!(machine.store().recover().unwrap()[0].log.1, Index(6));
        }
    }
}

/// Key compaction may merge entries that it has read before another pass merged them.
#[test]
fn overlapping_merged_entries_leave_no_index_out() {
    for machine in machines() {
        let store = machine.store();
        store.commit(&[append(1, 30)]).unwrap();
        for write in [merge(5, 20), merge(8, 10), merge(15, 25)] {
            store.commit(&[write]).unwrap();
        }
        assert_eq!(indices(store), [1, 2, 3, 4, 20, 25, 26, 27, 28, 29, 30]);
    }
}

/// Whether a read from each index up to `last` returns an entry that stands for it.
fn covers_all(store: &dyn LogStore, last: u64) -> bool {
    (1..=last).all(|index| {
        let found = store.read(Q, Index(index), 1).unwrap().remove(0);
        found == entry(index) || (1..=index).any(|first| (index..=last).any(|last| found == merged(first, last)))
    })
}

/// A pass may extend a run before the store has committed its earlier part, and the next pass may extend it backwards.
#[test]
fn merges_in_one_commit_take_each_other_into_account() {
    for machine in machines() {
        let store = machine.store();
        store.commit(&[append(1, 40)]).unwrap();
        store.commit(&[merge(10, 20), merge(10, 30)]).unwrap();
        store.commit(&[merge(5, 20), merge(10, 35)]).unwrap();
        assert!(covers_all(store, 40));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn any_merges_in_any_commits_leave_no_index_out(
        commits in prop::collection::vec(prop::collection::vec((1..=12u64, 1..=12u64), 1..5), 1..6),
    ) {
        let rocks = Rocks::new();
        let model = MemoryStore::new();
        for store in [rocks.store(), &model] {
            store.commit(&[append(1, 12)]).unwrap();
            for commit in &commits {
                let batch: Batch = commit.iter().map(|(one, other)| merge(*one.min(other), *one.max(other))).collect();
                store.commit(&batch).unwrap();
                prop_assert!(covers_all(store, 12));
            }
        }
        prop_assert_eq!(all(rocks.store(), Q), all(&model, Q));
    }
}

#[test]
fn a_rewrite_replaces_only_existing_entries() {
    for mut machine in machines() {
        machine.store().commit(&[append(1, 10), checkpoint("one", 2)]).unwrap();
        let small = |index: u64| (Index(index), Bytes::from(format!("small {index}")));
        let rewrite = |indices: &[u64], over| {
            let entries = indices.iter().copied().map(small).collect();
            (Q, Some(Write::Rewrite { entries, over }))
        };
        machine.store().commit(&[rewrite(&[3, 5], None)]).unwrap();
        machine.store().commit(&[rewrite(&[10], Some((Index(3), Index(10)))), append(11, 1)]).unwrap();
        for _ in 0..2 {
            let found = all(machine.store(), Q);
            assert_eq!(found.iter().map(|(index, _)| *index).collect::<Vec<_>>(), (3..=11).collect::<Vec<_>>());
            for (index, bytes) in found {
                let is_rewritten = [3, 5, 10].contains(&index);
                assert_eq!(bytes, if is_rewritten { small(index).1 } else { entry(index) });
            }
            assert_eq!(machine.store().recover().unwrap()[0].log, (Index(3), Index(12)));
            machine.restart();
        }
        // A rewrite neither restores released entries nor adds new ones.
        for index in [2, 12] {
            let error = machine.store().commit(&[rewrite(&[index], None)]).unwrap_err();
            assert!(matches!(error, StoreError::Gap { queue: Q, .. }), "{error}");
        }
        machine.store().commit(&[checkpoint("two", 5), rewrite(&[6], None)]).unwrap();
        assert_eq!(indices(machine.store()), [6, 7, 8, 9, 10, 11]);
    }
}

#[test]
fn an_installed_checkpoint_replaces_the_copy() {
    for mut machine in machines() {
        machine.store().commit(&[append(1, 10), checkpoint("old", 2)]).unwrap();
        machine.store().commit(&[install("new")]).unwrap();
        machine.restart();
        assert!(indices(machine.store()).is_empty());
        assert_eq!(machine.store().recover().unwrap()[0].checkpoint, Some(Bytes::from_static(b"new")));
        machine.store().commit(&[append(500, 2)]).unwrap();
        machine.restart();
        assert_eq!(indices(machine.store()), [500, 501]);
        // An index that the old log held must not reappear with the old bytes.
        machine.store().commit(&[install("newer"), append(5, 1)]).unwrap();
        machine.restart();
        assert_eq!(indices(machine.store()), [5]);
    }
}

#[test]
fn dropping_a_queue_deletes_only_its_own_data() {
    for mut machine in machines() {
        let neighbours = [QueueId(6), QueueId(8), QueueId(u64::MAX)];
        for queue in neighbours {
            let write = Write::Append { first: Index(1), entries: vec![entry(1)] };
            machine.store().commit(&[(queue, Some(write))]).unwrap();
        }
        machine.store().commit(&[append(1, 10), checkpoint("x", 3), (Q, Some(Write::Epoch(Epoch(1))))]).unwrap();
        machine.store().commit(&[append(11, 1), (Q, None)]).unwrap();
        for _ in 0..2 {
            assert!(indices(machine.store()).is_empty());
            let queues: Vec<QueueId> =
                machine.store().recover().unwrap().into_iter().map(|stored| stored.queue).collect();
            assert_eq!(queues, neighbours);
            for queue in neighbours {
                assert_eq!(all(machine.store(), queue), [(1, entry(1))]);
            }
            machine.restart();
        }
    }
}

#[test]
fn writes_are_readable_immediately_and_durable_after_a_sync() {
    for mut machine in machines() {
        machine.store().write(&[append(1, 2)]).unwrap();
        assert_eq!(indices(machine.store()), [1, 2]);
        machine.store().write(&[append(3, 1)]).unwrap();
        machine.store().sync().unwrap();
        machine.restart();
        assert_eq!(indices(machine.store()), [1, 2, 3]);
    }
}

#[test]
fn the_received_marker_persists_until_it_is_cleared() {
    for mut machine in machines() {
        let received = |by: Option<u64>| (Q, Some(Write::Received(by.map(Boot))));
        for (batch, expected) in [
            (vec![append(1, 1), received(Some(3))], Some(Boot(3))),
            (vec![received(Some(4)), append(2, 1)], Some(Boot(4))),
            (vec![received(None)], None),
            (vec![received(Some(5)), (Q, None), append(1, 1)], None),
        ] {
            machine.store().commit(&batch).unwrap();
            machine.restart();
            assert_eq!(machine.store().recover().unwrap()[0].received, expected);
        }
    }
}

#[test]
fn an_error_of_the_visitor_ends_the_scan() {
    for machine in machines() {
        machine.store().commit(&[append(1, 3)]).unwrap();
        let mut seen = 0;
        let error = machine.store().entries(Q, Index(0), &mut |index, _| {
            seen += 1;
            Err(StoreError::Damaged { queue: Q, index, reason: "checksum".into() })
        });
        assert!(matches!(error, Err(StoreError::Damaged { index: Index(1), .. })));
        assert_eq!(seen, 1);
    }
}

#[test]
fn a_crash_keeps_a_prefix_of_the_unsynced_writes() {
    let store = MemoryStore::new();
    store.commit(&[append(1, 1)]).unwrap();
    for index in 2..6 {
        store.write(&[append(index, 1)]).unwrap();
    }
    assert_eq!(indices(&store), [1, 2, 3, 4, 5], "readers see unsynced writes");
    store.crash(2).unwrap();
    assert_eq!(indices(&store), [1, 2, 3]);
    store.write(&[append(4, 1)]).unwrap();
    store.sync().unwrap();
    store.crash(0).unwrap();
    assert_eq!(indices(&store), [1, 2, 3, 4]);
}

/// A step of a random history, on two queues.
#[derive(Clone, Debug)]
enum Step {
    Append(u8),
    Truncate(u8),
    Checkpoint(u8),
    Install(u64),
    Rewrite(u8, u8),
    Merge(u8, u8),
    Epoch(u64),
    Drop,
    Restart,
}

fn step() -> impl Strategy<Value = (u64, Step)> {
    let step = prop_oneof![
        8 => (1..20u8).prop_map(Step::Append),
        2 => any::<u8>().prop_map(Step::Truncate),
        3 => any::<u8>().prop_map(Step::Checkpoint),
        1 => (1..1000u64).prop_map(Step::Install),
        2 => (any::<u8>(), 1..9u8).prop_map(|(share, count)| Step::Rewrite(share, count)),
        3 => (any::<u8>(), 1..9u8).prop_map(|(share, count)| Step::Merge(share, count)),
        1 => (1..1000u64).prop_map(Step::Epoch),
        1 => Just(Step::Drop),
        1 => Just(Step::Restart),
    ];
    (1..3u64, step)
}

/// Turns a step into a valid write, according to the model's log.
fn batch_of(model: &dyn LogStore, queue: QueueId, step: &Step, number: u64) -> Batch {
    let stored = model.recover().unwrap().into_iter().find(|stored| stored.queue == queue);
    let (first, next) = stored.map_or((0, 0), |stored| (stored.log.0.0, stored.log.1.0));
    let part = |share: u8| first + (next - first) * u64::from(share) / 255;
    let text = Bytes::from(format!("checkpoint {number}"));
    // The first and last index of each entry from this share of the log on.
    let entries_from = |share: u8| {
        let lasts = all(model, queue).into_iter().map(|(last, _)| last);
        let spans = lasts.scan(first, |start, last| Some((std::mem::replace(start, last + 1), last)));
        spans.filter(move |(_, last)| *last >= part(share))
    };
    let write = match step {
        Step::Append(count) => {
            let entries = (0..*count).map(|i| sized(&format!("{number}/{i}"), number + u64::from(i))).collect();
            Write::Append { first: Index(next.max(1)), entries }
        }
        // An empty log cannot be truncated or rewritten.
        Step::Truncate(_) | Step::Rewrite(..) | Step::Merge(..) if first == next => return Vec::new(),
        Step::Truncate(share) => {
            let from = entries_from(*share).next().map_or(next, |(start, _)| start);
            Write::Truncate { from: Index(from), aside: false }
        }
        Step::Merge(share, count) => {
            let spans: Vec<_> = entries_from(*share).take(usize::from(*count)).collect();
            // Beyond the last entry, the merged entry is appended.
            let first = spans.first().map_or(next, |(start, _)| *start);
            let last = spans.last().map_or(next + u64::from(*count), |(_, last)| *last);
            Write::Merge { first: Index(first), last: Index(last), entry: merged(first, last) }
        }
        Step::Checkpoint(share) => {
            Write::Checkpoint { checkpoint: text, release: Index(part(*share).saturating_sub(1)) }
        }
        Step::Install(base) => {
            let install = (queue, Some(Write::Install { checkpoint: text, aside: None }));
            let write = Write::Append { first: Index(*base), entries: vec![entry(*base)] };
            return vec![install, (queue, Some(write))];
        }
        Step::Rewrite(share, count) => {
            let part = part(*share)..next.min(part(*share) + u64::from(*count));
            let over = (!part.is_empty()).then(|| (Index(part.start), Index(part.end - 1)));
            let single = |index: &u64| !model.read(queue, Index(*index), 1).unwrap()[0].starts_with(b"entries ");
            let entries =
                part.filter(single).map(|index| (Index(index), sized(&format!("{number}."), number + index))).collect();
            Write::Rewrite { entries, over }
        }
        Step::Epoch(epoch) => Write::Epoch(Epoch(*epoch)),
        Step::Drop | Step::Restart => return vec![(queue, None)],
    };
    vec![(queue, Some(write))]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn both_stores_agree_on_any_history(steps in prop::collection::vec(step(), 1..40)) {
        let mut rocks = Rocks::new();
        let model = MemoryStore::new();
        for (number, (queue, step)) in (0..).zip(&steps) {
            let queue = QueueId(*queue);
            if matches!(step, Step::Restart) {
                rocks.restart();
            } else {
                let batch = batch_of(&model, queue, step, number);
                model.commit(&batch).unwrap();
                rocks.store().commit(&batch).unwrap();
            }
            prop_assert_eq!(rocks.store().recover().unwrap(), model.recover().unwrap());
            prop_assert_eq!(all(rocks.store(), queue), all(&model, queue));
        }
    }
}
