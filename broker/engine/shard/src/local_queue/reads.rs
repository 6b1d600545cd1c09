//! Starts reads of the store and of the bucket, and routes their results.
//!
//! A read of an offloaded entry may return nothing: the bucket is slow or has failed, or the entry was offloaded while
//! the store was being read. No reader advances on such an answer, and each asks again if it still needs the entry (§7.4).

use std::collections::VecDeque;

use warren_replication::record;
use warren_replication::replica::Replica;
use warren_replication::step::Event;
use warren_types::{Index, NodeId, QueueId};

use super::{LocalQueue, LocalReplica, Turn};
use crate::cleaner::{CleanerSlot, Features};
use crate::formats;
use crate::leader::{LeaderSide, Log};
use crate::message_index::IndexRequest;
use crate::step::{AlarmKind, IncidentKind, Job, ReadRequest};

/// The part of a queue that needs a read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reader {
    /// A mirror that is behind, or this node's own replica.
    Replica(NodeId),
    /// The metadata that the queue's rules need.
    Intake,
    /// The same from the message indexes in the bucket.
    MessageIndex,
    /// Consumers, links and the mover.
    Bodies,
    /// Selectors and browsers.
    Scan,
    /// Readers of a stream.
    Readers,
    /// The sizes of inherited messages, or the timestamp of the next one.
    Statistics,
    /// Key compaction.
    Cleaner,
}

/// A pending read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRead {
    pub(crate) queue: QueueId,
    /// The `life` of the copy that is read.
    pub(crate) life: u32,
    reader: Reader,
    first: Index,
    /// The last entry that was committed and on disk. Later ones may be replaced before the answer arrives.
    settled: Index,
    is_from_bucket: bool,
}

/// The pending reads.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    next: u64,
    waiting: rustc_hash::FxHashMap<u64, PendingRead>,
    /// The running background read, for compaction or statistics, and those that wait for it. The shard runs one at a
    /// time, to save memory.
    background: Option<u64>,
    queued_background: VecDeque<ReadRequest>,
    cleaner: CleanerSlot,
}

impl Reads {
    pub(crate) fn answered(&mut self, request: u64) -> Option<PendingRead> {
        self.waiting.remove(&request)
    }

    /// Returns a background read if it may start now, and queues it otherwise.
    pub(super) fn start_background(&mut self, read: ReadRequest) -> Option<ReadRequest> {
        // The bucket must not delay the local reads of other queues. The driver bounds its reads.
        if read.run.is_some() {
            return Some(read);
        }
        if self.background.is_some() {
            self.queued_background.push_back(read);
            return None;
        }
        self.background = Some(read.request);
        Some(read)
    }

    /// The next background read, if the answered one was the running one.
    pub(crate) fn next_background(&mut self, answered: u64) -> Option<ReadRequest> {
        self.background.take_if(|request| *request == answered)?;
        let next = self.queued_background.pop_front();
        self.background = next.as_ref().map(|read| read.request);
        next
    }

    /// Registers a read of about `max_bytes` bytes from entry `first` on.
    pub(super) fn start(
        &mut self,
        queue: QueueId,
        life: u32,
        replica: &Replica,
        reader: Reader,
        first: Index,
        max_bytes: usize,
    ) -> ReadRequest {
        self.next += 1;
        let settled = replica.commit().min(replica.durable());
        // Replication and compaction concern only the store.
        let is_from_bucket = match reader {
            Reader::Replica(_) | Reader::Cleaner => false,
            Reader::MessageIndex => true,
            _ => replica.offloaded().contains(&first),
        };
        let run = replica.archive().filter(|_| is_from_bucket).and_then(|archive| archive.run_of(first));
        self.waiting.insert(self.next, PendingRead { queue, life, reader, first, settled, is_from_bucket });
        ReadRequest { request: self.next, queue, first, max_bytes, mirror: None, run, index: None, outlet: None }
    }
}

impl LocalQueue {
    /// Handles the result of a read. Only the replica receives damaged entries (§5.4). If this node leads the queue, it
    /// resigns.
    pub(crate) fn read(
        &mut self,
        request: u64,
        pending: PendingRead,
        mut entries: Vec<bytes::Bytes>,
        turn: &mut Turn<'_>,
    ) {
        let PendingRead { reader, first, settled, is_from_bucket, .. } = pending;
        if let Reader::MessageIndex = reader {
            if let (Some(LeaderSide::Queue(leader)), Some(copy)) = (&mut self.leading, &self.copy) {
                leader.read_indexes(request, first, &entries, &copy.replica, turn.cluster.now);
            }
            return;
        }
        let mut damaged = self.copy.as_ref().and_then(|copy| copy.replica.first_damaged(first, &entries));
        let index = record::index_after(first, &entries[..damaged.unwrap_or(0)]);
        let was_replaced = |nth: &mut usize| index > settled && record::verify(&entries[*nth], index).is_ok();
        if let Some(nth) = damaged.take_if(was_replaced) {
            entries.truncate(nth);
        }
        if let Reader::Replica(reader) = reader {
            return self.step(Event::LogRead { reader, first, entries }, turn);
        }
        if let Some(nth) = damaged {
            entries.truncate(nth);
            if !is_from_bucket && self.copy().is_some_and(|copy| index > copy.replica.local_base()) {
                self.step(Event::Damaged(index), turn);
            }
        }
        // The readers below stop at an entry that they cannot decode, or skip it. With a valid checksum it was written
        // that way, so no other replica can repair it.
        let undecodable = |(nth, entry)| record::rows(entry, |_, _| ()).err().map(|error| (nth, error));
        if let Some((nth, error)) = entries.iter().enumerate().find_map(undecodable) {
            let index = record::index_after(first, &entries[..nth]);
            let text = format!("entry {index} has a valid checksum, but cannot be decoded: {error}");
            turn.effects.alarms.push((self.queue, AlarmKind::Incident(IncidentKind::ViolatedInvariant), text));
        }
        // The cleaner rewrites entries, which must keep the layout that they have on the other replicas.
        if !matches!(reader, Reader::Cleaner) {
            formats::from_log(&mut entries, turn.cluster.settings.codec);
        }
        match reader {
            Reader::Replica(_) | Reader::MessageIndex => {}
            Reader::Cleaner => {
                if let Some(LocalReplica { replica, cleaner: Some(cleaner), life, .. }) = self.copy.as_deref_mut() {
                    let mut log = Log { clock: turn.cluster.clock(), replica, actions: turn.actions };
                    if let Some(work) = cleaner.on_read(request, &entries, &mut log, &turn.cluster.settings) {
                        let request =
                            turn.reads.start(self.queue, *life, log.replica, Reader::Cleaner, first, 0).request;
                        cleaner.asked(request);
                        turn.effects.jobs.push(Job { request, work });
                    }
                    self.run_actions(turn);
                }
            }
            Reader::Intake | Reader::Bodies | Reader::Scan | Reader::Statistics => {
                if let (Some(LeaderSide::Queue(leader)), Some(copy)) = (&mut self.leading, &self.copy) {
                    let is_interrupted = entries.is_empty() && copy.replica.offloaded().contains(&first);
                    if let Some(seek) = leader.seek(reader).filter(|_| is_interrupted) {
                        seek.interrupt(request, first);
                    }
                    leader.read(reader, request, &entries, &copy.replica, turn.budget, &turn.cluster.settings);
                }
            }
            Reader::Readers => {
                if let (Some(LeaderSide::Stream(stream)), Some(copy)) = (&mut self.leading, &self.copy) {
                    stream.on_read(request, &entries, &copy.replica, turn.budget, &turn.cluster.settings);
                }
            }
        }
    }

    /// Continues the key compaction of this node's copy.
    pub(super) fn clean(&mut self, turn: &mut Turn<'_>) {
        let Some(copy) = self.copy.as_deref_mut() else { return };
        let Some(rules) = self.rules.stream().compaction else {
            copy.cleaner = None;
            return;
        };
        let cleaner = copy.cleaner.get_or_insert_default();
        let settings = &turn.cluster.settings;
        let has_finished = cleaner.take_finished(&copy.replica);
        if has_finished && let Some(LeaderSide::Stream(stream)) = &mut self.leading {
            stream.compacted(turn.budget);
        }
        cleaner.features = Features::of(&self.rules);
        if let Some(first) =
            cleaner.next_read(turn.cluster.clock(), (rules, settings), &copy.replica, &mut turn.reads.cleaner)
        {
            let read =
                turn.reads.start(self.queue, copy.life, &copy.replica, Reader::Cleaner, first, settings.read_bytes);
            cleaner.asked(read.request);
            turn.effects.reads.extend(turn.reads.start_background(read));
        }
    }

    pub(super) fn read_ahead(&mut self, turn: &mut Turn<'_>) {
        if let (Some(LeaderSide::Stream(stream)), Some(copy)) = (&mut self.leading, &self.copy) {
            let queue = self.queue;
            let reads = &mut *turn.reads;
            let pending = &mut turn.effects.reads;
            stream.read_log(&copy.replica, |first, max_bytes, outlet| {
                let read = reads.start(queue, copy.life, &copy.replica, Reader::Readers, first, max_bytes);
                let request = read.request;
                pending.push(ReadRequest { outlet, ..read });
                request
            });
        }
        let (Some(LeaderSide::Queue(leader)), Some(copy)) = (&mut self.leading, &self.copy) else { return };
        leader.unblock_requests();
        for reader in [Reader::Intake, Reader::Bodies, Reader::Scan, Reader::Statistics] {
            let Some((wanted, max_bytes)) = leader.wanted(reader, &copy.replica, turn.budget, turn.cluster) else {
                continue;
            };
            let outlet = matches!(reader, Reader::Bodies | Reader::Scan).then(|| leader.outlet(turn.cluster));
            let wanted = leader.avoid_bucket(wanted, &copy.replica);
            let indexed = leader.indexed_entries(reader, &copy.replica);
            let Some(seek) = leader.seek(reader) else { continue };
            let first = seek.first_entry(wanted, &copy.replica);
            let index = indexed.contains(&first).then(|| IndexRequest::of(&self.rules));
            let reader = if index.is_some() { Reader::MessageIndex } else { reader };
            let is_statistics = matches!(reader, Reader::Statistics);
            let read = turn.reads.start(self.queue, copy.life, &copy.replica, reader, first, max_bytes);
            let read = ReadRequest { index, outlet, ..read };
            seek.asked(read.request, wanted);
            if matches!(reader, Reader::MessageIndex) {
                leader.asked_bucket();
            }
            // After a failover of many queues, their statistics must not delay their deliveries.
            turn.effects.reads.extend(if is_statistics { turn.reads.start_background(read) } else { Some(read) });
        }
    }
}
