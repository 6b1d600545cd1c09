//! Decides when a queue needs work, and up to which time it is restorable.

use std::time::Duration;

use warren_replication::archive::{Archive, ArchivedCheckpoint, WriterId};
use warren_shard::step::ArchiveProgress;
use warren_types::{Epoch, Index, MAX_CLOCK_SKEW, WallTime};

use crate::Settings;

/// The uploaded bytes after which a checkpoint is due, which bounds the replay of a restore.
const CHECKPOINT_BYTES: u64 = 1 << 30;
/// The due time of work that must not wait.
pub(crate) const IMMEDIATELY: WallTime = WallTime::EPOCH;
/// The restorable time of a queue that is not known to be restorable.
const UNKNOWN: WallTime = WallTime::EPOCH;

/// Everything that was confirmed at `time` precedes the entry `end`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Goal {
    pub(crate) time: WallTime,
    pub(crate) end: Index,
}

/// The state of one epoch that jobs change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leadership {
    pub(crate) epoch: Epoch,
    pub(crate) writer: WriterId,
    /// Whether the inherited runs were compared with the bucket, which permits changes of the archive.
    pub(crate) is_bucket_checked: bool,
    /// Whether at least their end was compared. Until then, the queue is not known to be restorable.
    pub(crate) is_end_checked: bool,
    /// Set if the writer has begun its uploads at the start of the local log: [`ArchiveProgress::pauses`] at that time.
    /// Until the next pause, it may upload the compacted entries of a stream (§7.2).
    pub(crate) whole_log_since: Option<u32>,
    /// [`Archive::uploaded_bytes`] at this writer's last checkpoint.
    pub(crate) checkpointed_bytes: Option<u64>,
    /// The oldest goal that was not reached yet, and the newest one. The former is reached even under overload.
    pub(crate) goals: [Option<Goal>; 2],
    /// When objects may have expired.
    pub(crate) sweep_at: Option<WallTime>,
}

impl Leadership {
    /// The newest checkpoint, if all entries that it needs are archived or can still be uploaded. After
    /// `warren recover` there is none until the queue has objects under the new cluster ID.
    pub(crate) fn viable_checkpoint(&self, progress: &ArchiveProgress) -> Option<ArchivedCheckpoint> {
        let archive = progress.archive.as_ref()?;
        let is_own = self.checkpointed_bytes.is_some()
            || archive.runs.last().is_none_or(|run| run.writer.cluster == self.writer.cluster);
        let is_replayable = |it: &ArchivedCheckpoint| it.at.index >= progress.replayable_from;
        archive
            .checkpoint
            .filter(is_replayable)
            .filter(|it| is_own && archive.covers(it.needed..progress.unarchived.start))
    }

    /// Whether an upload of entries must be preceded by a checkpoint.
    pub(crate) fn needs_checkpoint(&self, progress: &ArchiveProgress) -> bool {
        match (self.checkpointed_bytes, self.viable_checkpoint(progress), &progress.archive) {
            (Some(bytes), Some(last), Some(archive)) => {
                last.at.index <= archive.end && archive.uploaded_bytes.saturating_sub(bytes) >= CHECKPOINT_BYTES
            }
            _ => true,
        }
    }
}

/// When the next periodic checkpoint is due. Checkpoints continue after archiving was turned off, until they show that
/// the whole archive can expire.
pub(crate) fn checkpoint_due(progress: &ArchiveProgress, now: WallTime, settings: &Settings) -> Option<WallTime> {
    let archive = progress.archive.as_ref()?;
    let last = archive.checkpoint.filter(|last| archive.changed > last.at.index)?;
    let required_end = if progress.is_archiving { last.at.index } else { last.needed };
    if archive.end < required_end {
        return None;
    }
    let taken_at = checkpoint_time(&last);
    // A time in the future is the result of a clock error.
    if taken_at > now.plus(Duration::from_millis(MAX_CLOCK_SKEW)) {
        return Some(IMMEDIATELY);
    }
    Some(taken_at.plus(settings.period()))
}

/// When a checkpoint was taken.
pub(crate) fn checkpoint_time(checkpoint: &ArchivedCheckpoint) -> WallTime {
    WallTime::from_millis(checkpoint.time)
}

/// Whether an upload is due because of its size.
pub(crate) fn fills_object(progress: &ArchiveProgress, settings: &Settings) -> bool {
    progress.is_archiving && progress.has_unarchived_changes && progress.unarchived_bytes >= settings.object_size
}

/// The last entry that expires with a checkpoint.
pub(crate) fn expires_through(checkpoint: &ArchivedCheckpoint, archive: &Archive) -> Index {
    checkpoint.needed.before().min(archive.end)
}

/// The archiver's state for one queue in one epoch.
#[derive(Clone, Debug)]
pub(crate) struct Tracker {
    pub(crate) leadership: Leadership,
    /// The size of the entries that await an upload; `None` if archiving is off.
    pub(crate) unarchived_bytes: Option<u64>,
    /// The time up to which the queue is restorable; `None` if the archive lacks nothing.
    pub(crate) current_at: Option<WallTime>,
    /// When an upload job is due.
    pub(crate) due: Option<WallTime>,
    /// Whether the bucket has a checkpoint, and all entries from those that it needs to the archive's end.
    has_base: bool,
}

impl Tracker {
    pub(crate) fn new(epoch: Epoch, writer: WriterId) -> Self {
        let leadership = Leadership {
            epoch,
            writer,
            is_bucket_checked: false,
            is_end_checked: false,
            whole_log_since: None,
            checkpointed_bytes: None,
            goals: [None; 2],
            sweep_at: None,
        };
        Self { leadership, unarchived_bytes: None, current_at: None, due: None, has_base: false }
    }

    /// Applies the queue's latest progress. The previous progress was still accurate at `polled_at`.
    pub(crate) fn observe(
        &mut self,
        progress: &ArchiveProgress,
        polled_at: WallTime,
        now: WallTime,
        settings: &Settings,
    ) {
        let restorable_until = self.restorable_until(progress, polled_at);
        // A time in the future comes from another clock, and proves nothing about the present.
        self.current_at = restorable_until.map(|time| if time > now { UNKNOWN } else { time });
        let bytes = if self.current_at.is_some() { progress.unarchived_bytes } else { 0 };
        self.unarchived_bytes = progress.is_archiving.then_some(bytes);
        self.due = None;
        if !progress.may_archive {
            return;
        }
        let size_due = (fills_object(progress, settings) || progress.can_offload).then_some(IMMEDIATELY);
        let times = [size_due, self.flush_due(settings), checkpoint_due(progress, now, settings)];
        self.due = times.into_iter().flatten().min();
        // The log shows whether anything is left to delete, so an idle queue needs no listing after a failover.
        if let Some(archive) = &progress.archive
            && let Some(last) = archive.checkpoint.filter(|last| archive.swept < expires_through(last, archive))
        {
            self.leadership.sweep_at.get_or_insert(checkpoint_time(&last).plus(settings.retention()));
        }
    }

    /// When entries must be uploaded even if they do not fill an object.
    pub(crate) fn flush_due(&self, settings: &Settings) -> Option<WallTime> {
        self.current_at.map(|time| if self.has_base { time.plus(settings.interval) } else { IMMEDIATELY })
    }

    fn restorable_until(&mut self, progress: &ArchiveProgress, polled_at: WallTime) -> Option<WallTime> {
        self.leadership.is_end_checked |= progress.may_archive && progress.archive.is_none();
        if progress.is_archiving && !self.leadership.is_end_checked {
            return Some(UNKNOWN);
        }
        let end = progress.archive.as_ref().map_or(Index(0), |archive| archive.end);
        let checkpoint = self.leadership.viable_checkpoint(progress).filter(|_| progress.is_archiving);
        let is_covered = checkpoint.is_some_and(|it| it.at.index <= end);
        self.has_base = is_covered || self.has_base && checkpoint.is_some();
        let is_complete = !progress.has_unarchived_changes && (is_covered || progress.archive.is_none());
        if !progress.is_archiving || progress.may_archive && is_complete {
            self.leadership.goals = [None; 2];
            return None;
        }
        let was_archiving = self.unarchived_bytes.is_some();
        let mut time = if was_archiving { self.current_at.unwrap_or(polled_at) } else { UNKNOWN };
        for goal in &mut self.leadership.goals {
            if let Some(reached) = goal.take_if(|goal| self.has_base && goal.end <= end.next()) {
                time = time.max(reached.time);
            }
        }
        Some(time)
    }

    /// Discards the times that a clock which was set back has made meaningless.
    pub(crate) fn reset_times(&mut self) {
        self.leadership.goals = [None; 2];
        for time in [&mut self.current_at, &mut self.due, &mut self.leadership.sweep_at].into_iter().flatten() {
            *time = WallTime::EPOCH;
        }
    }
}
