//! Derives the state that a queue had at a past time.
//!
//! A consumer that moves a message publishes it before it acknowledges it, but two clocks stamp these entries. Settles
//! and consumer offsets therefore apply only up to [`CLOCK_MARGIN`] before the time, so that at least one queue has it.
//! This includes the offsets of Kafka's transactions (§7.6).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use warren_bucket::keys::CheckpointKey;
use warren_bucket::{Bucket, BucketError};
use warren_replication::archive::{ArchivedCheckpoint, Replay, Run};
use warren_replication::notes::Note;
use warren_replication::record::{self, Entry, Record};
use warren_types::{Epoch, Index, Position, QueueId, WallTime};

use super::contents::QueueRequest;
use super::cut::{Cut, has_clock_time, stamp_of};
use super::heads::Head;
use super::manifest::Kind;
use super::{ArchiveError, CLOCK_MARGIN, is_ahead, rfc3339, unless_lost};

/// The size of one read, in bytes.
const READ_BYTES: usize = 1 << 20;

/// Reads archived entries in order. It continues after lost objects, and remembers the first of them.
pub(super) struct Entries<'a> {
    bucket: &'a Bucket,
    queue: QueueId,
    runs: &'a [Run],
    next: Index,
    last: Index,
    read: std::vec::IntoIter<Bytes>,
    pub(super) damage: Option<String>,
}

impl<'a> Entries<'a> {
    pub(super) fn new(bucket: &'a Bucket, queue: QueueId, runs: &'a [Run], first: Index, last: Index) -> Self {
        let last = last.min(Index(u64::MAX - 1));
        Self { bucket, queue, runs, next: first, last, read: Vec::new().into_iter(), damage: None }
    }

    pub(super) async fn next(&mut self) -> Result<Option<(Index, Bytes)>, BucketError> {
        while self.next <= self.last {
            if let Some(entry) = self.read.next() {
                self.next = self.next.next();
                return Ok(Some((self.next.before(), entry)));
            }
            let Some(&run) = self.runs.iter().find(|run| run.last >= self.next) else { break };
            if self.next < run.first {
                self.next = run.first;
                continue;
            }
            let read = self.bucket.read_entries(self.queue, run, self.next, READ_BYTES).await;
            if let Some(read) = unless_lost(read, |error| _ = self.damage.get_or_insert(error))? {
                self.read = read.into_iter();
                continue;
            }
            let last_lost = match self.bucket.objects(self.queue, run.writer, self.next, 1).await?.first() {
                Some(object) if object.first > self.next => object.first.before(),
                Some(object) => object.last,
                None => run.last,
            };
            self.next = last_lost.min(run.last).min(self.last).next();
        }
        Ok(None)
    }
}

/// The reason why a replay has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Ending {
    /// The archive has no more entries.
    #[default]
    Head,
    /// The next entries were never archived.
    Hole,
    /// The same leader wrote the next entry after the time, so nothing is missing.
    LaterEntry,
    /// Another leader wrote it. Nothing is missing, unless the disks were rolled back in between.
    Failover,
    /// The leader of this epoch wrote it, and may have lacked entries.
    UncleanElection(Epoch),
    /// A wrong clock may have stamped the last entry or the next one.
    UncertainTime,
}

impl Ending {
    pub(super) fn fork(self) -> Option<Epoch> {
        if let Self::UncleanElection(epoch) = self { Some(epoch) } else { None }
    }
}

/// A queue's past state.
#[derive(Default)]
pub(super) struct Past {
    pub(super) replay: Replay,
    /// The runs of the replayed branch.
    pub(super) runs: Vec<Run>,
    /// The latest time of the replayed entries, up to the requested one. That of the state may be postdated.
    pub(super) time: WallTime,
    /// No earlier entry has a live message.
    pub(super) needed: Index,
    pub(super) ending: Ending,
    /// Whether consumer offsets from within the margin were left out.
    pub(super) has_earlier_positions: bool,
    pub(super) damage: Option<String>,
}

impl Past {
    pub(super) fn position(&self) -> Position {
        self.replay.state().applied()
    }

    fn ending_before(&self, next: &Entry) -> Ending {
        match next.position.epoch {
            epoch if next.is_unclean_start() => Ending::UncleanElection(epoch),
            epoch if epoch == self.position().epoch => Ending::LaterEntry,
            _ => Ending::Failover,
        }
    }

    fn of_checkpoint(replay: Replay, checkpoint: ArchivedCheckpoint) -> Self {
        let time = WallTime::from_millis(replay.state().time()).min(checkpoint_time(&checkpoint));
        Self { replay, time, needed: checkpoint.needed, ..Self::default() }
    }

    /// Applies an entry of the state at `time`. Its settles and positions apply only if it is before the margin.
    fn apply(&mut self, mut entry: Entry, time: WallTime, is_before_margin: bool) {
        let stamp = stamp_of(&entry);
        if stamp <= time {
            // Copied messages keep their original times, so an entry may be later than it says.
            self.time = self.time.max(stamp);
        }
        if !is_before_margin {
            let is_position = |record: &Record| matches!(record, Record::Note(Note::Position { .. }));
            self.has_earlier_positions |= entry.records.iter().any(is_position);
            entry.records.retain(|record| !is_position(record) && !matches!(record, Record::Settle { .. }));
        }
        self.replay.apply(&entry);
    }
}

pub(super) async fn replay(bucket: &Bucket, request: &QueueRequest, head: &Head) -> Result<Past, ArchiveError> {
    let mut past = start(bucket, request, head).await?;
    loop {
        let advanced = advance(bucket, request, head, past).await?;
        let Some(earliest) = advanced.needs_checkpoint_at else { return Ok(advanced.past) };
        past = match start_from(bucket, request, head, earliest).await {
            // No checkpoint up to the time includes the entry, so the replay ends as it does at a gap.
            Err(ArchiveError::NotRestorable(_)) => return Ok(advanced.past),
            later => later?,
        };
    }
}

/// The outcome of a replay from one checkpoint.
struct Advanced {
    past: Past,
    /// Set if the replay has stopped at an entry that compaction changed before it was archived (§7.2). It can continue
    /// only from a checkpoint that includes this index.
    needs_checkpoint_at: Option<Index>,
}

async fn advance(
    bucket: &Bucket,
    request: &QueueRequest,
    head: &Head,
    mut past: Past,
) -> Result<Advanced, ArchiveError> {
    let &QueueRequest { queue, time, ref clock, .. } = request;
    let applied = past.replay.state().applied().index;
    let last = reach(head, applied);
    let mut entries = Entries::new(bucket, queue, &head.runs, applied.next(), last);
    let mut cut: Option<Cut> = None;
    let mut needs_checkpoint_at = None;
    let mut previous_time = past.time;
    let settled_until = time.minus(CLOCK_MARGIN);
    past.ending = if last < head.end { Ending::Hole } else { Ending::Head };
    while let Some((index, entry)) = entries.next().await? {
        let damaged = |error| BucketError::Damaged(format!("entry {index} of queue {queue} ({error})"));
        // Key compaction may have removed records in favour of later ones. Every checkpoint of the head has those.
        let lacks_records = applied == Index(0) && request.kind == Kind::Stream && record::lacks_messages(&entry);
        let mut entry = Entry::decode(&entry).map_err(damaged)?;
        let merged_change = entry.changed_at().filter(|_| entry.is_merged());
        entry.time = merged_change.unwrap_or(entry.time);
        let stamp = stamp_of(&entry);
        // A cut would take backdated entries for earlier ones, so the replay then ends at the first later entry.
        if cut.is_none() && clock.backdated.is_empty() && past.time.max(stamp) > settled_until {
            cut = Some(Cut::find(bucket, queue, &head.runs, index, last, time, clock).await?);
        }
        let is_backdated = clock.may_be_backdated(stamp) && is_ahead(past.time, stamp) && has_clock_time(&entry);
        if is_backdated || stamp > time && cut.is_none_or(|cut| index > cut.published) {
            // If the log does not show the correction of a known clock error, this entry may be from before it.
            let highest = WallTime::from_millis(past.replay.state().time());
            let has_fallen = is_ahead(highest, previous_time.min(stamp))
                && clock.postdated.len() == 1
                && clock.may_be_postdated(highest);
            let follows_correction =
                clock.corrected_above.is_some_and(|it| it < previous_time && previous_time <= time);
            let is_uncertain = clock.may_be_postdated(stamp) && !has_fallen && !follows_correction;
            past.ending = if is_uncertain && !entry.is_unclean_start() {
                Ending::UncertainTime
            } else {
                past.ending_before(&entry)
            };
            break;
        }
        if lacks_records || merged_change.is_some() {
            needs_checkpoint_at = Some(if merged_change.is_some() { index } else { Index(1) });
            past.ending = Ending::Hole;
            break;
        }
        previous_time = stamp;
        let is_before_margin = cut.map_or(past.time.max(stamp) <= settled_until, |cut| index <= cut.settled);
        past.apply(entry, time, is_before_margin);
    }
    if clock.may_be_backdated(past.time) {
        past.ending = Ending::UncertainTime;
    }
    let past = Past { runs: head.runs.clone(), damage: entries.damage.or(past.damage), ..past };
    Ok(Advanced { past, needs_checkpoint_at })
}

/// The last entry that follows this one without a gap.
fn reach(head: &Head, from: Index) -> Index {
    head.runs.iter().fold(from, |last, run| if run.first.before() <= last { last.max(run.last) } else { last })
}

/// The state to replay from: the newest one before the margin, or else the oldest one within it.
pub(super) async fn start(bucket: &Bucket, request: &QueueRequest, head: &Head) -> Result<Past, ArchiveError> {
    start_from(bucket, request, head, Index(0)).await
}

/// Like [`start`], among the states that include the entry `earliest`.
async fn start_from(
    bucket: &Bucket,
    request: &QueueRequest,
    head: &Head,
    earliest: Index,
) -> Result<Past, ArchiveError> {
    let &QueueRequest { cluster, queue, time, .. } = request;
    if head.end == Index(0) && head.checkpoint.is_none_or(|checkpoint| checkpoint_time(&checkpoint) > time) {
        return Ok(Past::default());
    }
    let mut keys = checkpoints(bucket, cluster, queue, head).await?;
    keys.retain(|key| !request.clock.may_be_backdated(checkpoint_time(&key.checkpoint)));
    // A replay cannot cross a gap, so it must start after the last one before the time.
    let passed =
        keys.iter().map(|key| key.checkpoint).filter(|it| checkpoint_time(it) <= time).map(|it| it.at.index).max();
    let is_connected = |from| from >= earliest && reach(head, from) >= passed.unwrap_or(Index(1)).min(head.end);
    keys.retain(|key| is_connected(key.checkpoint.at.index));
    let (mut before, mut after): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|key| checkpoint_time(&key.checkpoint) <= time.minus(CLOCK_MARGIN));
    before.sort_by_key(|key| Reverse(key.checkpoint.at));
    after.sort_by_key(|key| key.checkpoint.at);
    let mut reason = None;
    for key in before {
        if let Some(past) = unless_lost(load(bucket, &key).await, |error| reason = Some(error))? {
            return Ok(past);
        }
    }
    if head.end > Index(0) && is_connected(Index(0)) {
        return Ok(Past::default());
    }
    if let Some(key) = after.first() {
        let past = load(bucket, key).await?;
        if past.time <= time {
            return Ok(Past { damage: reason, ..past });
        }
        reason.get_or_insert_with(|| format!("its archive begins at {}", rfc3339(checkpoint_time(&key.checkpoint))));
    }
    Err(ArchiveError::NotRestorable(reason.unwrap_or_else(|| "the bucket has no checkpoint of it".to_owned())))
}

/// The checkpoints that the head vouches for. A writer's others may be of a log that has continued differently.
async fn checkpoints(
    bucket: &Bucket,
    cluster: u64,
    queue: QueueId,
    head: &Head,
) -> Result<Vec<CheckpointKey>, BucketError> {
    let mut writers: BTreeSet<_> = head.runs.iter().map(|run| run.writer).collect();
    writers.extend(bucket.writers(cluster, queue).await?);
    let mut keys = Vec::new();
    for writer in writers {
        for key in bucket.checkpoints(queue, writer).await? {
            let at = key.checkpoint.at.index;
            let has_uploaded = head.runs.iter().any(|run| run.writer == writer && at <= run.last);
            if has_uploaded || head.checkpoint == Some(key.checkpoint) {
                keys.push(key);
            }
        }
    }
    Ok(keys)
}

fn checkpoint_time(checkpoint: &ArchivedCheckpoint) -> WallTime {
    WallTime::from_millis(checkpoint.time)
}

async fn load(bucket: &Bucket, key: &CheckpointKey) -> Result<Past, BucketError> {
    let replay = Replay::new(key.queue, &bucket.get_checkpoint(key).await?);
    let replay = replay.map_err(|error| BucketError::Damaged(format!("{key} ({error})")))?;
    Ok(Past::of_checkpoint(replay, key.checkpoint))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
