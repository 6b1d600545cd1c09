//! A node whose queues are simple models of a log, with a clock that follows Tokio's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;
use warren_message::Message;
use warren_replication::archive::{Archive, ArchivedCheckpoint, Change, Run};
use warren_replication::record::{self, Edit, Entry, Layout, Record};
use warren_shard::message_index::IndexBuilder;
use warren_shard::step::ArchiveProgress;
use warren_types::{Boot, Epoch, Incarnation, Index, NodeId, Offset, Position, Process, QueueId, Session, WallTime};

use crate::host::{ClusterNode, Host, Topology};

#[derive(Clone, Default)]
pub(super) struct Log {
    pub(super) epoch: Epoch,
    pub(super) is_off: bool,
    pauses: u32,
    /// The last released entry.
    pub(super) base: Index,
    pub(super) entries: Vec<Bytes>,
    /// The time and index of each entry that a restore needs.
    pub(super) changes: Vec<(WallTime, Index)>,
    pub(super) first_live: Option<Index>,
    pub(super) archive: Option<Archive>,
}

impl Log {
    fn last(&self) -> Index {
        Index(self.entries.len() as u64)
    }

    fn append(&mut self, now: WallTime) -> Index {
        let position = Position { epoch: self.epoch, index: self.last().next() };
        self.entries.push(Entry::encode(Layout::Block, position, Offset(0), now.as_millis(), &[], &[]));
        position.index
    }

    pub(super) fn publish(&mut self, now: WallTime) {
        let index = self.append(now);
        self.changes.push((now, index));
        self.first_live.get_or_insert(index);
        self.archive.iter_mut().for_each(|archive| archive.changed = index);
    }

    pub(super) fn purge(&mut self, now: WallTime) {
        self.publish(now);
        self.first_live = None;
        if self.is_off {
            self.base = self.last();
        }
    }

    /// Turns archiving off, publishes a record that key compaction then removes, and turns archiving on again.
    pub(super) fn compact_during_pause(&mut self, now: WallTime) {
        self.pauses += 1;
        self.publish(now);
        let position = Position { epoch: self.epoch, index: self.last() };
        let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
        let publish = Record::Publish { session: Session::new(process, 1, 1, 0), floor: 1, runs: vec![(1, 1)] };
        let entry =
            Entry::encode(Layout::Block, position, Offset(0), now.as_millis(), &[publish], &[Message::default()]);
        *self.entries.last_mut().unwrap() = record::edit(&entry, |_, _| Edit::Remove).unwrap().unwrap();
    }

    pub(super) fn fail_over(&mut self, now: WallTime) {
        self.epoch = self.epoch.next();
        self.append(now);
    }

    fn progress(&self) -> ArchiveProgress {
        let done = self.archive.as_ref().map_or(self.base, |archive| archive.end.max(self.base));
        ArchiveProgress {
            epoch: self.epoch,
            is_archiving: !self.is_off,
            pauses: self.pauses,
            is_stream: true,
            may_archive: true,
            archive: self.archive.clone(),
            unarchived: done.next()..self.last().next(),
            unarchived_bytes: self.entries[done.0 as usize..].iter().map(|entry| entry.len() as u64).sum(),
            replayable_from: Index(0),
            has_unarchived_changes: self.archive.as_ref().map_or(!self.changes.is_empty(), |it| it.changed > it.end),
            can_offload: false,
        }
    }

    fn apply(&mut self, change: &Change, now: WallTime) {
        let start = self.progress().unarchived.start;
        let note = self.append(now);
        let archive = self.archive.get_or_insert_default();
        if archive.version == 0 {
            archive.changed = note;
        }
        archive.version += 1;
        match *change {
            Change::Uploaded { writer, first, last, time, .. } => {
                assert!(archive.end < first && first <= start);
                match archive.runs.last_mut() {
                    Some(run) if run.writer == writer && run.last.next() == first => run.last = last.index,
                    _ => archive.runs.push(Run { writer, first, last: last.index }),
                }
                archive.end = last.index;
                archive.time = time;
            }
            Change::Checkpointed(checkpoint) => archive.checkpoint = Some(checkpoint),
            Change::Expire(checkpoint) => {
                archive.expired = checkpoint.needed.before().min(archive.end);
                archive.runs.retain(|run| run.last > archive.expired);
                archive.runs.iter_mut().for_each(|run| run.first = run.first.max(archive.expired.next()));
            }
            Change::Swept(through) => archive.swept = through,
            Change::Offload => {}
            Change::Rewind => {
                archive.end = archive.offloaded.max(archive.expired);
                archive.runs.retain(|run| run.first <= archive.end);
                archive.runs.iter_mut().for_each(|run| run.last = run.last.min(archive.end));
                archive.checkpoint = None;
                archive.changed = note.before();
            }
        }
    }
}

pub(super) struct State {
    pub(super) logs: BTreeMap<QueueId, Log>,
    pub(super) changed: BTreeSet<QueueId>,
    pub(super) next_queue: QueueId,
    pub(super) nodes: u64,
    pub(super) has_lease: bool,
    /// The probability that a proposal is lost, and that a request fails before or after its effect.
    pub(super) fault_rate: f64,
    random: StdRng,
}

#[derive(Clone)]
pub(super) struct FakeNode {
    pub(super) state: Arc<Mutex<State>>,
    started: Instant,
    /// How far the clock has been set back.
    pub(super) setback: Arc<Mutex<Duration>>,
}

impl FakeNode {
    pub(super) fn new(seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed);
        let state = State {
            logs: BTreeMap::new(),
            changed: BTreeSet::new(),
            next_queue: QueueId::default(),
            nodes: 1,
            has_lease: true,
            fault_rate: 0.0,
            random,
        };
        Self { state: Arc::new(Mutex::new(state)), started: Instant::now(), setback: Arc::default() }
    }

    pub(super) fn injects_fault(&self) -> bool {
        let state = &mut *self.state.lock();
        state.random.random_bool(state.fault_rate)
    }

    /// Changes a queue, which is declared if necessary.
    pub(super) fn change(&self, queue: QueueId, change: impl FnOnce(&mut Log, WallTime)) {
        let mut state = self.state.lock();
        state.next_queue = state.next_queue.max(queue.base().next());
        state.changed.insert(queue);
        change(state.logs.entry(queue).or_default(), self.now());
    }

    fn led<T>(&self, queue: QueueId, epoch: Epoch, read: impl FnOnce(&Log) -> T) -> Option<T> {
        self.state.lock().logs.get(&queue).filter(|log| log.epoch == epoch).map(read)
    }
}

impl Host for FakeNode {
    async fn changes(&self) -> Vec<(QueueId, Option<ArchiveProgress>)> {
        let mut state = self.state.lock();
        std::mem::take(&mut state.changed).into_iter().map(|id| (id, state.logs.get(&id).map(Log::progress))).collect()
    }

    async fn progress(&self, queue: QueueId) -> Option<ArchiveProgress> {
        self.state.lock().logs.get(&queue).map(Log::progress)
    }

    async fn entries(&self, queue: QueueId, epoch: Epoch, first: Index, _: usize) -> Option<Vec<Bytes>> {
        self.led(queue, epoch, |log| log.entries[first.before().0 as usize..].iter().take(7).cloned().collect())
    }

    async fn message_index(&self, _: QueueId) -> Option<IndexBuilder> {
        None
    }

    async fn checkpoint(&self, queue: QueueId, epoch: Epoch) -> Option<(ArchivedCheckpoint, Bytes)> {
        self.led(queue, epoch, |log| {
            let at = record::position(log.entries.last().unwrap()).unwrap();
            let needed = log.first_live.unwrap_or(at.index.next());
            (ArchivedCheckpoint { at, time: self.now().as_millis(), needed }, "state".into())
        })
    }

    fn propose(&self, queue: QueueId, epoch: Epoch, change: Change) {
        if self.led(queue, epoch, |_| ()).is_some() && !self.injects_fault() {
            self.change(queue, |log, now| log.apply(&change, now));
        }
    }

    fn now(&self) -> WallTime {
        WallTime::from_millis(1_700_000_000_000).plus(self.started.elapsed()).minus(*self.setback.lock())
    }

    fn has_lease(&self) -> bool {
        self.state.lock().has_lease
    }

    fn process(&self) -> Process {
        Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) }
    }

    fn nodes(&self) -> Vec<ClusterNode> {
        let node = |id| ClusterNode {
            process: Process { node: NodeId(id), ..self.process() },
            name: format!("node{id}"),
            is_alive: true,
            is_witness: false,
        };
        (1..=self.state.lock().nodes).map(node).collect()
    }

    fn supports_handshakes(&self) -> bool {
        true
    }

    async fn catch_up(&self) -> bool {
        self.has_lease()
    }

    fn topology(&self) -> Topology {
        let state = self.state.lock();
        Topology { next_queue: state.next_queue, queues: state.logs.len() }
    }

    fn was_deleted(&self, queue: QueueId) -> bool {
        let state = self.state.lock();
        queue.base() < state.next_queue && !state.logs.contains_key(&queue.base())
    }

    fn any_archived_queue(&self) -> Option<QueueId> {
        self.state.lock().logs.keys().next().copied()
    }

    fn describe(&self, queue: QueueId) -> String {
        format!("queue {queue}")
    }
}
