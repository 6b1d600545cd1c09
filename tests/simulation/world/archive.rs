//! A faulty bucket, and each node's archiver (§7). An archiver relies on its shard's reports of changes, and its
//! requests may complete after its leadership or its process has ended.

use std::collections::BTreeMap;

use bytes::Bytes;
use warren_history::violation;
use warren_replication::archive::{ArchivedCheckpoint, Change, Run, WriterId};
use warren_replication::record::{self, Entry};
use warren_replication::step::Write;
use warren_shard::message_index::IndexBuilder;
use warren_shard::step::{ArchiveProgress, Input, ReadRequest};
use warren_types::{Clock, Epoch, Index, QueueId};

use super::{Event, MS, Node, World};
use crate::clients;
use crate::violation::{Kind, Violation};

#[derive(Debug, Default)]
pub(super) struct Bucket {
    entries: BTreeMap<(QueueId, WriterId, Index), Bytes>,
    checkpoints: BTreeMap<QueueId, Vec<ArchivedCheckpoint>>,
    pub(super) down_until: u64,
    /// The next entry that is read is missing or damaged for this long.
    pub(super) next_loss: Option<u64>,
    /// Until when each of those entries is unreadable.
    lost: BTreeMap<(QueueId, Index), u64>,
    /// Whether the cluster has recovered from its last fault. Until then, the bucket is down.
    has_recovered: bool,
}

/// Counts that show that a run has used the bucket.
#[derive(Debug, Default)]
pub(crate) struct ArchiveCounts {
    pub(crate) uploads: u64,
    pub(crate) queue_reads: u64,
    pub(crate) index_reads: u64,
    pub(crate) failed_index_reads: u64,
    pub(crate) stream_reads: u64,
    pub(crate) failed_reads: u64,
    /// Expired entries that were deleted.
    pub(crate) deleted: u64,
    /// Rebuilds that have left out offloaded entries.
    pub(crate) installs: u64,
}

/// A request to the bucket, and the change that its success allows.
#[derive(Debug)]
pub(super) struct Request {
    queue: QueueId,
    epoch: Epoch,
    change: Change,
    entries: Vec<Bytes>,
}

impl World {
    fn is_bucket_down(&self) -> bool {
        self.now < self.bucket.down_until || self.calm && !self.bucket.has_recovered
    }

    fn bucket_delay(&mut self) -> u64 {
        let slowest = if !self.calm && self.rng.percent(5) { 800 } else { 10 };
        self.rng.between(MS, slowest * MS)
    }

    pub(super) fn run_archiver(&mut self, node: usize) {
        let Some(interval) = self.history.archive_interval else { return };
        self.at(interval * MS, node, Event::Archiver);
        let Some(up) = self.nodes[node].up.as_mut().filter(|up| up.leaving.is_none()) else { return };
        let changed = up.shard.take_archive_changes();
        up.archives.extend(changed.into_iter().map(|queue| (queue, up.shard.archive_progress(queue))));
        for (queue, progress) in up.archives.clone() {
            let Some(progress) = progress.filter(|it| it.may_archive && !self.is_bucket_down()) else { continue };
            for (change, entries) in self.due_changes(node, queue, &progress) {
                let delay = self.bucket_delay();
                let epoch = progress.epoch;
                self.at(delay, node, Event::Bucket(Box::new(Request { queue, epoch, change, entries })));
            }
        }
    }

    fn due_changes(&mut self, node: usize, queue: QueueId, progress: &ArchiveProgress) -> Vec<(Change, Vec<Bytes>)> {
        let Node { up, disk, .. } = &self.nodes[node];
        let Some(replica) = up.as_ref().and_then(|up| up.shard.replica(queue)) else { return Vec::new() };
        let mut changes = Vec::new();
        let mut upload = None;
        if progress.is_archiving && progress.has_unarchived_changes {
            let first = progress.unarchived.start;
            let mut entries = disk.read(queue, first, self.rng.one_of([1_000, 50_000]));
            entries.truncate(replica.first_damaged(first, &entries).unwrap_or(usize::MAX));
            let entries = entries.iter().flat_map(|entry| record::split(entry, first));
            let entries: Vec<_> = entries.take(progress.unarchived.end.0.saturating_sub(first.0) as usize).collect();
            if let Some(Entry { position: last, time, .. }) = entries.last().map(|it| Entry::decode(it).unwrap()) {
                let writer = WriterId { cluster: 1, nonce: progress.epoch.0 };
                let bytes = entries.iter().map(|entry| entry.len() as u64).sum();
                upload = Some((Change::Uploaded { writer, first, last, time, bytes }, entries));
            }
            if self.rng.percent(15) {
                changes.extend(replica.archive_checkpoint(Clock::default()).map(|(it, _)| Change::Checkpointed(it)));
            }
        }
        changes.extend(progress.can_offload.then_some(Change::Offload));
        // The restore window is what protects the objects of a log that an unclean election may revive.
        if !self.calm && !self.is_lossy && self.rng.percent(15) {
            changes.extend(self.rng.pick(self.bucket.checkpoints.entry(queue).or_default()).map(Change::Expire));
        }
        changes.extend(progress.archive.iter().filter(|it| it.swept < it.expired).map(|it| Change::Swept(it.expired)));
        changes.into_iter().map(|change| (change, Vec::new())).chain(upload).collect()
    }

    /// Carries out a request, and proposes its change unless the reply is lost.
    pub(super) fn complete_request(&mut self, node: usize, Request { queue, epoch, change, entries }: Request) {
        let bucket = &mut self.bucket;
        let counts = &mut self.counts.archive;
        match change {
            Change::Uploaded { writer, first, .. } => {
                bucket.entries.extend((first.0..).map(|index| (queue, writer, Index(index))).zip(entries));
                counts.uploads += 1;
            }
            Change::Checkpointed(checkpoint) => bucket.checkpoints.entry(queue).or_default().push(checkpoint),
            Change::Swept(through) => {
                let before = bucket.entries.len();
                bucket.entries.retain(|(of, _, index), _| *of != queue || *index > through);
                counts.deleted += (before - bucket.entries.len()) as u64;
            }
            Change::Offload | Change::Expire(_) | Change::Rewind => {}
        }
        if !self.is_bucket_down() && (self.calm || self.rng.percent(90)) {
            self.mail(node, Input::Archive(queue, epoch, change));
        }
    }

    /// Answers a read of offloaded entries. A failure is an answer without entries.
    pub(super) fn read_bucket(&mut self, node: usize, read: &ReadRequest, run: Run) {
        let &ReadRequest { request, queue, first, max_bytes, .. } = read;
        if read.mirror.is_some() || !(run.first..=run.last).contains(&first) {
            self.oracle.fail(|| violation!(Invariant, "the bucket cannot serve {read:?}"));
        }
        self.bucket.lost.extend(self.bucket.next_loss.take().map(|micros| ((queue, first), self.now + micros)));
        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in (first.0..=run.last.0).map(Index).take(self.rng.one_of([1, 5, 100])) {
            let Some(entry) = self.bucket.entries.get(&(queue, run.writer, index)) else { break };
            let is_lost = self.bucket.lost.get(&(queue, index)).is_some_and(|until| self.now < *until);
            if is_lost || self.is_bucket_down() || bytes >= max_bytes.max(1) {
                break;
            }
            bytes += entry.len();
            entries.push(entry.clone());
        }
        match self.catalog.is_stream(queue) {
            _ if entries.is_empty() => self.counts.archive.failed_reads += 1,
            true => self.counts.archive.stream_reads += 1,
            false => self.counts.archive.queue_reads += 1,
        }
        match &read.index {
            Some(_) if entries.is_empty() => self.counts.archive.failed_index_reads += 1,
            Some(request) => {
                self.counts.archive.index_reads += 1;
                let index_of = |object: &[Bytes]| {
                    let mut builder = IndexBuilder::new(request, warren_convert::CODEC);
                    object.iter().for_each(|entry| builder.push(entry).unwrap());
                    builder.finish()
                };
                entries = entries.chunks(3).map(index_of).collect();
            }
            None => {}
        }
        let delay = self.bucket_delay() + if entries.is_empty() { 100 * MS } else { 0 };
        self.at(delay, node, Event::BucketRead { request, entries });
    }

    pub(super) fn count_installs(&mut self, node: usize, writes: &[(QueueId, Option<Write>)]) {
        let Some(up) = &self.nodes[node].up else { return };
        let installs = writes.iter().filter(|(_, write)| matches!(write, Some(Write::Install { .. })));
        let replicas = installs.filter_map(|(queue, _)| up.shard.replica(*queue));
        self.counts.archive.installs += replicas.filter(|replica| !replica.offloaded().is_empty()).count() as u64;
    }

    /// Whether the cluster has regained its redundancy and answered all publishes without the bucket, and the archives
    /// have caught up afterwards.
    pub(super) fn is_archived(&mut self) -> Result<(), Violation> {
        if self.history.archive_interval.is_none() {
            return Ok(());
        }
        let mut publishers =
            self.clients.iter().flatten().filter(|it| matches!(it.kind, clients::Kind::Publisher { .. }));
        if let Some(publisher) = publishers.find(|it| !it.is_done()) {
            return Err(violation!(ClientWaits, "{publisher:?} waits without the bucket"));
        }
        if let Some(short) =
            self.catalog.queues.values().find(|it| it.isr.len() + it.trailing.len() < it.replicas.len())
        {
            return Err(violation!(NoRecovery, "{short:?} stays short without the bucket"));
        }
        self.bucket.has_recovered = true;
        for up in self.nodes.iter().flat_map(|node| &node.up) {
            let mut archives = self.catalog.queues.keys().filter_map(|queue| up.shard.archive_progress(*queue));
            if let Some(late) = archives.find(|it| it.is_archiving && it.has_unarchived_changes || it.can_offload) {
                return Err(violation!(NoRecovery, "{late:?} does not catch up; reported are {:?}", up.archives));
            }
        }
        Ok(())
    }
}
