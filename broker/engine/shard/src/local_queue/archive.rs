//! Reports the state of a queue's archive, and proposes the archiver's changes (§7).

use warren_queue::Kind;
use warren_replication::archive::{Change, LocalLimit};
use warren_replication::replica::Replica;
use warren_types::{Epoch, Offset};

use super::{LocalQueue, Turn};
use crate::message_index::IndexRequest;
use crate::step::{ArchiveProgress, ArchiveStatus};

impl LocalQueue {
    /// Reads the replica without waking it, if this process leads the queue in this epoch.
    pub(crate) fn peek_led<R>(&self, epoch: Epoch, read: impl FnOnce(&Replica) -> R) -> Option<R> {
        let is_current = self.is_leading() && self.assignment.as_ref()?.epoch == epoch;
        Some(self.copy().filter(|_| is_current)?.replica.peek(read))
    }

    /// Whether the turn that is ending may have changed [`Self::archive_progress`].
    pub(crate) fn may_have_changed_archive(&mut self) -> bool {
        let has_archive = || self.copy().is_some_and(|copy| copy.replica.archive().is_some());
        let has_progress = self.is_leading() && (self.rules.archive.is_some() || has_archive());
        std::mem::replace(&mut self.has_archive_progress, has_progress) || has_progress
    }

    pub(crate) fn archive_progress(&self) -> Option<ArchiveProgress> {
        let epoch = self.assignment.as_ref().filter(|_| self.has_archive_progress)?.epoch;
        self.peek_led(epoch, |replica| ArchiveProgress {
            epoch,
            is_archiving: self.rules.archive.is_some(),
            pauses: replica.archive_pauses(),
            is_stream: matches!(self.rules.kind, Kind::Stream(_)),
            may_archive: replica.may_archive(),
            archive: replica.archive().cloned(),
            unarchived: replica.unarchived(),
            unarchived_bytes: replica.unarchived_bytes(),
            replayable_from: replica.replayable_from(),
            has_unarchived_changes: replica.has_unarchived_changes(),
            can_offload: self.local_limit(replica).is_some_and(|limit| replica.can_offload(limit)),
        })
    }

    pub(crate) fn archive_index(&self) -> Option<IndexRequest> {
        let is_indexed = self.rules.kind == Kind::Queue && self.rules.archive?.is_indexed;
        is_indexed.then(|| IndexRequest::of(&self.rules))
    }

    /// `None` if all entries stay local.
    fn local_limit(&self, replica: &Replica) -> Option<LocalLimit> {
        let bytes = self.rules.local_bytes()?;
        let state = replica.queue_state();
        let pinned = self.peek_leader(|leader| {
            leader.first_pinned(state).into_iter().chain(leader.first_unknown_special(state)).min()
        });
        Some(LocalLimit { bytes, pinned: pinned.flatten() })
    }

    fn is_pinned(&self, replica: &Replica) -> bool {
        let Some(bytes) = self.rules.local_bytes() else { return false };
        let pinned = self.peek_leader(|leader| leader.first_pinned(replica.queue_state())).flatten();
        replica.can_offload(LocalLimit::of(bytes)) && !replica.can_offload(LocalLimit { bytes, pinned })
    }

    pub(crate) fn archive_status(&self) -> Option<ArchiveStatus> {
        let replica = &self.copy()?.replica;
        let is_archiving = self.rules.archive.is_some();
        let offloaded = replica.offloaded();
        (is_archiving || !offloaded.is_empty()).then(|| {
            let local_bytes = replica.bytes_from(offloaded.end);
            let oldest = replica.queue_state().live().first().map(|first| replica.locate(Offset(first)));
            let awaits_upload = is_archiving && replica.has_unarchived_changes();
            ArchiveStatus {
                unarchived_bytes: if awaits_upload { replica.unarchived_bytes() } else { 0 },
                offloaded_bytes: oldest.map_or(0, |oldest| replica.bytes_from(oldest).saturating_sub(local_bytes)),
                local_bytes,
                is_pinned: self.is_pinned(replica),
            }
        })
    }

    pub(crate) fn change_archive(&mut self, epoch: Epoch, change: &Change, turn: &mut Turn<'_>) {
        let limit = self.copy().and_then(|copy| self.local_limit(&copy.replica));
        if self.leads(epoch)
            && let Some(copy) = &mut self.copy
        {
            copy.replica.change_archive(turn.cluster.clock(), change, limit, turn.actions);
        }
    }
}
