//! The archiver of each node (§7). Unlike the real one, it never awaits a result: its uploads overlap, overtake each
//! other and outlive their leader, so safety depends on the replicas' checks alone.

use bytes::Bytes;
use warren_history::violation;
use warren_types::{Index, Process};

use super::{Event, Exit, Kind, MILLI, Node, Proposal, Replica, Scheduled, Verdict, World};
use crate::archive::{Change, LocalLimit, WriterId};
use crate::record::{self, Entry};

/// The longest time that a request takes, in milliseconds.
const SLOWEST: u64 = 600;

impl World {
    pub(super) fn start_archivers(&mut self) {
        for node in 0..self.nodes.len() {
            self.apply_archive_policy(node);
            self.later(0, 50, Scheduled::Archive(node));
        }
    }

    pub(super) fn apply_archive_policy(&mut self, node: usize) {
        let (Some(archiving), Some(replica)) = (self.history.archiving, &mut self.nodes[node].replica) else { return };
        replica.set_archiving(self.is_archiving);
        if archiving.thins_marks {
            replica.state.log.thin_marks(|| self.rng.permille(900));
        }
    }

    pub(super) fn archive(&mut self, node: usize) -> Verdict {
        self.later(20, 80, Scheduled::Archive(node));
        if !self.nodes[node].cut_from_catalog {
            self.apply_archive_policy(node);
        }
        let clock = self.clock(node);
        let Node { replica: Some(replica), disk, process, .. } = &self.nodes[node] else { return Ok(()) };
        // The check reads the whole backlog, so it is sampled.
        if self.rng.permille(100) {
            self.stats.bucket_reads += self.bucket.check_readable(replica, disk, &self.oracle)?;
        }
        if !replica.may_archive() || self.bucket.is_down || !self.is_archiving {
            return Ok(());
        }
        let by = *process;
        let mut requests = Vec::new();
        if replica.has_unarchived_changes() {
            let unarchived = replica.unarchived();
            // As if the preceding object were still in flight.
            let skipped = if self.faults && self.rng.permille(100) { self.rng.between(1, 3) } else { 0 };
            let first = Index(unarchived.start.0 + skipped);
            let limit = self.rng.between(1, 30).min(unarchived.end.0.saturating_sub(first.0));
            let entries = disk.read(first, limit);
            if let Some(nth) = replica.first_damaged(first, &entries) {
                return self.step(node, Event::Damaged(record::index_after(first, &entries[..nth])));
            }
            let entries = entries.iter().flat_map(|entry| record::split(entry, first));
            let entries: Vec<_> = entries.take(limit as usize).collect();
            if let Some(Entry { position: last, time, .. }) = entries.last().map(|it| Entry::decode(it).unwrap()) {
                let writer = WriterId { cluster: 1, nonce: replica.known_epoch().0 };
                let bytes = entries.iter().map(|entry| entry.len() as u64).sum();
                requests.push((Change::Uploaded { writer, first, last, time, bytes }, entries));
            }
            if self.rng.permille(200) {
                requests.extend(
                    replica.archive_checkpoint(clock).map(|(it, bytes)| (Change::Checkpointed(it), vec![bytes])),
                );
            }
        }
        if self.local_limit().is_some_and(|limit| replica.can_offload(limit)) {
            requests.push((Change::Offload, Vec::new()));
        }
        // The restore window is what protects the objects of a log that an unclean election may revive.
        if self.faults && !self.history.is_lossy() && self.rng.permille(150) {
            let nth = self.rng.below(self.bucket.checkpoints.len() as u64) as usize;
            requests.extend(self.bucket.checkpoints.get(nth).map(|(it, _)| (Change::Expire(*it), Vec::new())));
        }
        if let Some(archive) = replica.archive().filter(|archive| archive.swept < archive.expired) {
            requests.push((Change::Swept(archive.expired), Vec::new()));
        }
        for (change, data) in requests {
            let slowest = if self.faults && self.rng.permille(150) { SLOWEST } else { 15 };
            self.later(1, slowest, Scheduled::Bucket { by, change, data });
        }
        Ok(())
    }

    fn local_limit(&self) -> Option<LocalLimit> {
        self.history.archiving?.local_bytes.map(LocalLimit::of)
    }

    /// Completes a request to the bucket, and proposes its change unless the reply is lost.
    pub(super) fn complete_request(&mut self, by: Process, change: &Change, mut data: Vec<Bytes>) -> Verdict {
        self.log(|| format!("{} completes {change:?}", by.node));
        self.stats.requests += 1;
        match *change {
            Change::Uploaded { writer, first, .. } => self.bucket.put(writer, first, data),
            Change::Checkpointed(checkpoint) => self.bucket.checkpoints.push((checkpoint, data.remove(0))),
            Change::Swept(through) => self.stats.deleted += self.bucket.delete(through),
            Change::Offload | Change::Expire(_) | Change::Rewind => {}
        }
        let node = by.node.0 as usize;
        if self.bucket.is_down || self.lost() || self.nodes[node].process != by {
            return Ok(());
        }
        let clock = self.clock(node);
        let local_limit = self.local_limit();
        let mut out = Vec::new();
        let Some(replica) = &mut self.nodes[node].replica else { return Ok(()) };
        self.stats.deposed_requests += u64::from(!replica.is_leading());
        replica.change_archive(clock, change, local_limit, &mut out);
        self.perform(node, out)
    }

    /// Ends the outage during which the cluster has recovered. The archive must catch up, an idle queue must cause no
    /// work, and a purge must release the log.
    pub(super) fn finish_archive(&mut self) -> Verdict {
        self.bucket.is_down = false;
        self.is_archiving = true;
        self.await_archive(|_| true)?;
        self.run_until(self.now + SLOWEST * MILLI, |_| false)?;
        self.await_archive(|_| true)?;
        self.bucket.check_entries(&self.oracle, self.history.archives_everything())?;
        self.stats.replays += self.bucket.check_replays(&self.oracle)?;
        if let Some(archive) = self.oracle.queue_state.archive() {
            self.stats.gaps += u64::from(archive.base() > archive.expired);
        }

        let ranges: Vec<_> = self.oracle.queue_state.live().iter().collect();
        let assignment = self.catalog.now().clone();
        if let Some(leader) = assignment.leader.filter(|_| !ranges.is_empty()) {
            self.receive(leader, assignment.epoch, Proposal::SettleRanges { ranges, exit: Exit::Purged })?;
        }
        self.await_archive(|replica| replica.archive().is_none_or(|archive| replica.base().index >= archive.end))?;
        self.run_until(self.now + 200 * MILLI, |_| false)?;
        let before = (self.stats.requests, self.stats.checkpoints);
        self.run_until(self.now + 200 * MILLI, |_| false)?;
        match before == (self.stats.requests, self.stats.checkpoints) {
            true => Ok(()),
            false => Err(violation!(NoRecovery, "an idle queue causes requests or checkpoints")),
        }
    }

    /// Runs until nothing is left to upload, offload or delete, and all replicas meet the condition.
    fn await_archive(&mut self, condition: fn(&Replica) -> bool) -> Verdict {
        let local_limit = self.local_limit();
        let is_done = |replica: &Replica| {
            let can_offload = local_limit.is_some_and(|limit| replica.can_offload(limit));
            !(replica.is_leading() && (replica.has_unarchived_changes() || can_offload))
                && replica.archive().is_none_or(|it| it.offloaded <= replica.local_base() && it.swept == it.expired)
                && condition(replica)
        };
        let done =
            |world: &Self| world.nodes.iter().flat_map(|node| &node.replica).all(is_done) && world.has_converged();
        match self.run_until(self.now + 15_000 * MILLI, done)? {
            true => Ok(()),
            false => {
                Err(violation!(NoRecovery, "{:?}, {}", self.oracle.queue_state.archive(), self.why_not_converged()))
            }
        }
    }
}
