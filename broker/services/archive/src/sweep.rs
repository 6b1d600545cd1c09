//! Deletes the objects of an existing queue that neither readers nor restores need (§7.5).
//!
//! The *anchor* is the newest checkpoint from before the restore window. Every restore can start there or later.

use std::time::Duration;

use warren_bucket::{BucketError, CheckpointKey};
use warren_replication::archive::{Archive, Change, WriterId};
use warren_types::{Index, WallTime, is_ahead};

use crate::host::Host;
use crate::job::{Failure, Job, PAGE};
use crate::tracker::{checkpoint_time, expires_through};

/// The pause between two pages of deletions, in which the queue's uploads get a turn.
const PAGE_PAUSE: Duration = Duration::from_millis(100);

/// The checkpoints that can be the anchor, best first. None is later than `cutoff`.
pub(crate) fn anchors(
    listed: &[CheckpointKey],
    archive: &Archive,
    own: WriterId,
    is_archiving: bool,
    cutoff: WallTime,
) -> Vec<CheckpointKey> {
    let Some(newest) = archive.checkpoint else { return Vec::new() };
    let qualifies = |&CheckpointKey { writer, checkpoint, .. }: &CheckpointKey| {
        // Beyond its runs, an earlier writer may have had another log.
        let is_of_this_log = writer == own
            || checkpoint == newest
            || archive.runs.iter().any(|run| run.writer == writer && checkpoint.at.index <= run.last);
        // While uploads fail, the last usable checkpoint is kept however old it is.
        let is_reached = checkpoint.at.index <= archive.end || !is_archiving;
        let is_recorded = checkpoint.at <= newest.at && checkpoint.needed <= newest.needed;
        checkpoint_time(&checkpoint) <= cutoff && is_of_this_log && is_reached && is_recorded
    };
    let mut anchors: Vec<_> = listed.iter().copied().filter(qualifies).collect();
    anchors.sort_by_key(|key| std::cmp::Reverse((key.checkpoint.at, key.checkpoint.time)));
    anchors
}

/// Whether the anchor makes another checkpoint unnecessary.
pub(crate) fn supersedes(anchor: &CheckpointKey, other: &CheckpointKey) -> bool {
    other.checkpoint.at < anchor.checkpoint.at
        || other.checkpoint.at == anchor.checkpoint.at && other.checkpoint.time < anchor.checkpoint.time
}

/// Whether a sweep would delete a checkpoint with a later time, or its entries. That checkpoint is then on another
/// branch of the queue's history, or the anchor is backdated.
fn would_break(anchor: &CheckpointKey, later: &CheckpointKey) -> bool {
    later.checkpoint.at < anchor.checkpoint.at || later.checkpoint.needed < anchor.checkpoint.needed
}

/// Whether a sweep with this anchor would break a checkpoint that a restore may still need.
fn breaks_later_checkpoint(
    anchor: &CheckpointKey,
    listed: &[CheckpointKey],
    archive: &Archive,
    cutoff: WallTime,
    now: WallTime,
) -> bool {
    // No later anchor may ever follow the newest checkpoint, so it waits only for the restore window.
    let is_newest = archive.checkpoint == Some(anchor.checkpoint);
    let after = if is_newest { cutoff } else { checkpoint_time(&anchor.checkpoint) };
    listed.iter().any(|other| {
        let time = checkpoint_time(&other.checkpoint);
        let is_later = time > after && !is_ahead(time.as_millis(), now.as_millis());
        is_later && would_break(anchor, other)
    })
}

impl<H: Host> Job<H> {
    /// Commits the expiry, deletes the expired objects of all writers under this cluster's ID, and records that.
    ///
    /// A checkpoint is deleted only if an intact anchor supersedes it, and the log does not name it as the newest one.
    /// Entries are deleted only after the log has committed their expiry, so no later leader reads them.
    pub(crate) async fn sweep(&mut self) -> Result<(), Failure> {
        let progress = self.progress().await?;
        let progress = self.check_inherited(progress).await?;
        let context = &self.context;
        let queue = self.queue;
        let bucket = &context.bucket;
        let settings = context.settings;
        let now = context.host.now();
        let cutoff = context.cutoff(queue);
        let mut archive = progress.archive.unwrap_or_default();
        let writers = bucket.writers(context.cluster, queue).await?;
        let mut checkpoints = Vec::new();
        for writer in &writers {
            checkpoints.extend(bucket.checkpoints(queue, *writer).await?);
        }

        let mut candidates = anchors(&checkpoints, &archive, self.leadership.writer, progress.is_archiving, cutoff);
        candidates.retain(|anchor| !breaks_later_checkpoint(anchor, &checkpoints, &archive, cutoff, now));
        if let Some(anchor) = self.first_intact(candidates).await? {
            assert!(checkpoint_time(&anchor.checkpoint) <= cutoff, "the anchor must precede the restore window");
            let through = expires_through(&anchor.checkpoint, &archive);
            if archive.expired < through {
                let committed = self.commit(Change::Expire(anchor.checkpoint), |it| it.expired >= through).await?;
                archive = committed.archive.unwrap_or_default();
            }
            assert!(archive.expired >= through, "the expiry must be committed before checkpoints are deleted");
            let older =
                checkpoints.iter().filter(|key| supersedes(&anchor, key) && Some(key.checkpoint) != archive.checkpoint);
            let older = older.map(ToString::to_string).collect();
            context.delete(older).await?;
        }
        if archive.swept < archive.expired {
            for writer in writers {
                let objects = bucket.objects(queue, writer, Index(0), PAGE).await?;
                let expired = &objects[..objects.partition_point(|key| key.last <= archive.expired)];
                context.delete(expired.iter().map(ToString::to_string).collect()).await?;
                if expired.len() == PAGE {
                    self.leadership.sweep_at = Some(context.host.now().plus(PAGE_PAUSE));
                    return Ok(());
                }
            }
            self.commit(Change::Swept(archive.expired), |it| it.swept >= archive.expired).await?;
        }

        let next = checkpoints.iter().map(|key| checkpoint_time(&key.checkpoint)).filter(|time| *time > cutoff).min();
        // If the newest checkpoint is old but could not be the anchor, a later attempt may find it repaired or reached.
        let is_stuck = archive.checkpoint.is_some_and(|last| archive.expired < expires_through(&last, &archive));
        let due = match next {
            Some(time) => Some(time.min(now).plus(settings.retention())),
            None if is_stuck => Some(now),
            None => None,
        };
        self.leadership.sweep_at = due.map(|due| due.max(now.plus(settings.period())));
        Ok(())
    }

    /// A damaged anchor would leave the start of the window without a checkpoint.
    async fn first_intact(&self, candidates: Vec<CheckpointKey>) -> Result<Option<CheckpointKey>, Failure> {
        for key in candidates {
            match self.context.bucket.get_checkpoint(&key).await {
                Ok(_) => return Ok(Some(key)),
                Err(error @ BucketError::Unavailable(_)) => return Err(error.into()),
                Err(error) => tracing::warn!(%error, "a checkpoint is unusable, so the earlier objects are kept"),
            }
        }
        Ok(None)
    }
}
