//! A replica's part in archiving (§7): what the leader's node should upload, and which changes it may commit.

use std::ops::Range;

use bytes::Bytes;
use warren_types::{Clock, Index, Offset, mutate};

use super::Replica;
use crate::archive::{Archive, ArchivedCheckpoint, Change, LocalLimit, Run};
use crate::checkpoint;
use crate::notes::Note;
use crate::step::{Action, Proposal};

/// This many entries are uploaded even if no restore needs them, because replicas release only archived entries.
const MAX_IDLE_ENTRIES: u64 = 4096;

impl Replica {
    /// Sets whether the queue is archived. The replica then keeps all entries and bodies until they are in the bucket.
    pub fn set_archiving(&mut self, is_archiving: bool) {
        let limit = self.state.archive_limit();
        if self.state.is_archiving && !is_archiving {
            self.state.archive_pauses = self.state.archive_pauses.wrapping_add(1);
        }
        self.state.is_archiving = is_archiving;
        self.state.note_archive_limit(limit);
    }

    /// How often archiving was turned off in this process. While the number stays the same, compaction changes no entry
    /// that the archive lacks.
    #[must_use]
    pub fn archive_pauses(&self) -> u32 {
        self.state.archive_pauses
    }

    /// The committed state of the archive; `None` before the first upload.
    #[must_use]
    pub fn archive(&self) -> Option<&Archive> {
        self.queue_state().archive()
    }

    /// The entry before the first one that the store holds.
    #[must_use]
    pub fn local_base(&self) -> Index {
        self.state.log.local_base()
    }

    /// The entries that readers must fetch from the bucket. No entry before its start can be read or is needed.
    #[must_use]
    pub fn offloaded(&self) -> Range<Index> {
        let base = self.base().index;
        let local = self.local_base();
        let archive = self.archive().filter(|_| local > base);
        archive.map_or(base, |archive| archive.base().clamp(base, local)).next()..local.next()
    }

    /// The committed entries that the archive lacks. They are in the store.
    #[must_use]
    pub fn unarchived(&self) -> Range<Index> {
        self.archive().map_or(Index(0), |archive| archive.end).max(self.base().index).next()..self.commit().next()
    }

    /// The entry that a checkpoint must include so that a restore can replay the unarchived entries after it. Entries may have
    /// been merged while archiving was off (§3).
    #[must_use]
    pub fn replayable_from(&self) -> Index {
        let merged = self.state.log.merged_limit;
        if merged >= self.unarchived().start { merged } else { Index(0) }
    }

    /// The approximate size of [`Self::unarchived`] in bytes.
    #[must_use]
    pub fn unarchived_bytes(&self) -> u64 {
        self.bytes_from(self.unarchived().start)
    }

    /// The approximate size in bytes of the committed entries from this one on.
    #[must_use]
    pub fn bytes_from(&self, first: Index) -> u64 {
        self.state.log.bytes_from(first, self.commit())
    }

    /// Whether a restore from the archive would miss something that is committed, or many other entries have
    /// accumulated.
    #[must_use]
    pub fn has_unarchived_changes(&self) -> bool {
        let state = self.queue_state();
        match state.archive() {
            _ if self.commit().0.saturating_sub(self.unarchived().start.0) >= MAX_IDLE_ENTRIES => true,
            Some(archive) => archive.changed > archive.end,
            None => state.next_offset() > Offset(0) || state.notes().is_some_and(|it| it.positions().iter().len() > 0),
        }
    }

    /// Whether [`Change::Offload`] would have an effect under this limit on local bytes.
    #[must_use]
    pub fn can_offload(&self, limit: LocalLimit) -> bool {
        self.archive().is_some_and(|archive| self.offload_point(archive, limit).is_some())
    }

    fn offload_point(&self, archive: &Archive, limit: LocalLimit) -> Option<Index> {
        let end = limit.pinned.map_or(Index(u64::MAX), |offset| self.locate(offset));
        archive.offload_point(limit.bytes, self.base().index.next()..end)
    }

    /// Whether this process leads, and has committed everything that earlier leaders have recorded about the archive.
    #[must_use]
    pub fn may_archive(&self) -> bool {
        self.is_leading() && self.queue_state().applied().epoch == self.state.known
    }

    /// Encodes the committed state for the bucket. `None` unless [`Self::may_archive`].
    #[must_use]
    pub fn archive_checkpoint(&self, clock: Clock) -> Option<(ArchivedCheckpoint, Bytes)> {
        let state = self.queue_state();
        let log = &self.state.log;
        let needed = state.live().first().map_or(self.commit().next(), |first| self.locate(Offset(first)));
        // Replicas locate offsets differently, and the next leader must not need what this one lets expire.
        let needed = self.archive().and_then(|it| it.checkpoint).map_or(needed, |last| needed.max(last.needed));
        // An earlier leader may have left out settled entries that this replica still has.
        let needed = self.archive().map_or(needed, |archive| needed.max(archive.base().next()));
        let taken = ArchivedCheckpoint { at: state.applied(), time: log.next_time(clock.wall), needed };
        self.may_archive().then(|| (taken, checkpoint::encode(self.state.queue, log, state)))
    }

    /// Proposes a change of the archive, and offloads the archived entries beyond `limit`. A change that does not
    /// fit the committed archive is ignored, and so is one that follows an uncommitted change. The caller therefore
    /// acts only on what [`Self::archive`] shows.
    pub fn change_archive(&mut self, clock: Clock, change: &Change, limit: Option<LocalLimit>, out: &mut Vec<Action>) {
        let Some(mut archive) = self.changed_archive(change).filter(|_| self.may_archive()) else { return };
        let offloaded = limit.and_then(|limit| self.offload_point(&archive, limit));
        archive.offloaded = archive.offloaded.max(offloaded.unwrap_or_default());
        archive.forget_local(archive.offloaded.max(self.base().index));
        archive.version += 1;
        self.propose(clock, Proposal::Note(Note::Archive(Box::new(archive))), out);
    }

    fn changed_archive(&self, change: &Change) -> Option<Archive> {
        let mut archive = self.archive().cloned().unwrap_or_default();
        let is_committed = |position| self.holds(position) && position.index <= self.commit();
        match *change {
            Change::Uploaded { writer, first, last, time, bytes } => {
                // §7.2 †: only released entries, which hold no live messages, may be left out.
                let is_gapless = first <= self.unarchived().start;
                mutate!(ArchiveWithGap: let is_gapless = true);
                let continues = archive.end < first && is_gapless && first <= last.index;
                if !continues || !is_committed(last) {
                    return None;
                }
                archive.extend(Run { writer, first, last: last.index }, time, bytes);
            }
            Change::Checkpointed(checkpoint) => {
                let is_newest = archive.checkpoint.is_none_or(|last| last.at.index <= checkpoint.at.index);
                if !is_newest || !is_committed(checkpoint.at) {
                    return None;
                }
                archive.checkpoint = Some(checkpoint);
            }
            Change::Offload => {}
            Change::Expire(ArchivedCheckpoint { at, needed, .. }) => {
                // The checkpoint comes from the bucket, so the log must vouch for it.
                if !is_committed(at) || needed > archive.checkpoint?.needed {
                    return None;
                }
                archive.expire(needed.before().min(archive.end));
            }
            Change::Swept(through) => archive.swept = archive.swept.max(through.min(archive.expired)),
            Change::Rewind => archive.rewind(self.commit()),
        }
        Some(archive)
    }
}
