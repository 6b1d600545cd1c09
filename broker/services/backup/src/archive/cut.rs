//! Finds where a log ends at a past time. After a clock error, its timestamps do not ascend (§6.12), so the order of the
//! log decides: an entry is no later than any entry that follows it.

use warren_bucket::{Bucket, BucketError, EntriesKey};
use warren_replication::archive::Run;
use warren_replication::record::{Entry, Record};
use warren_types::{Index, QueueId, SessionKind, WallTime};

use super::replay::Entries;
use super::timeline::ClockErrors;
use super::{CLOCK_MARGIN, cluster_time, is_ahead};

/// The number of objects per listing.
const PAGE: usize = 1_000;

/// The end of a log at a past time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut {
    /// The last entry whose settles and positions apply.
    pub(super) settled: Index,
    /// The last entry whose messages are restored.
    pub(super) published: Index,
}

impl Cut {
    /// Finds the cut among the entries from `first` to `last`. The earlier ones precede the margin before `time`.
    ///
    /// The keys of objects have their first and last timestamps. Only the objects around the cut are read, and those
    /// whose keys show that the clock was set back.
    pub(super) async fn find(
        bucket: &Bucket,
        queue: QueueId,
        runs: &[Run],
        first: Index,
        last: Index,
        time: WallTime,
        errors: &ClockErrors,
    ) -> Result<Self, BucketError> {
        let cut = Self { settled: first.before(), published: first.before() };
        let mut search = Search { time, errors, cut, next_time: None, is_next_postdated: false };
        let mut from = first;
        // A short error may begin in one object and end within the next one, whose key does not show it.
        let mut follows_candidate = false;
        for run in runs {
            let end = run.last.min(last);
            from = from.max(run.first);
            while from <= end {
                let objects = bucket.objects(queue, run.writer, from, PAGE).await?;
                for object in &objects {
                    let until = object.last.min(end);
                    let is_candidate = search.is_candidate(object);
                    if is_candidate || follows_candidate {
                        search.read(Entries::new(bucket, queue, runs, from, until)).await?;
                    }
                    follows_candidate = is_candidate;
                    from = until.next();
                }
                if objects.len() < PAGE {
                    break;
                }
            }
        }
        search.compare_next(cluster_time(), last);
        Ok(search.cut)
    }
}

struct Search<'a> {
    time: WallTime,
    errors: &'a ClockErrors,
    cut: Cut,
    /// The timestamp that follows the last one up to `time`.
    next_time: Option<WallTime>,
    is_next_postdated: bool,
}

impl Search<'_> {
    fn is_candidate(&self, object: &EntriesKey) -> bool {
        object.last_time < object.first_time || self.next_time.is_none_or(|next| object.first_time < next)
    }

    /// Skips lost and damaged entries. The replay reports those that it needs.
    async fn read(&mut self, mut entries: Entries<'_>) -> Result<(), BucketError> {
        while let Some((_, bytes)) = entries.next().await? {
            if let Ok(entry) = Entry::decode(&bytes) {
                self.observe(&entry);
            }
        }
        Ok(())
    }

    fn observe(&mut self, entry: &Entry) {
        let index = entry.position.index;
        let stamp = stamp_of(entry);
        let has_clock_time = has_clock_time(entry);
        if stamp > self.time {
            self.next_time.get_or_insert(stamp);
            if has_clock_time {
                self.compare_next(stamp, index.before());
            }
        } else if has_clock_time || self.next_time.is_none() {
            if self.follows_old_error(stamp) {
                self.cut.settled = index.before();
            }
            self.cut.published = index;
            self.next_time = None;
            self.is_next_postdated = false;
        }
        if has_clock_time && stamp <= self.time.minus(CLOCK_MARGIN) {
            self.cut.settled = index;
        }
    }

    /// Whether an entry with this timestamp is the first one after a clock error that ended before the margin.
    fn follows_old_error(&self, stamp: WallTime) -> bool {
        let has_fallen = self.next_time.is_some_and(|next| is_ahead(next, stamp) && self.errors.may_be_postdated(next));
        has_fallen && self.errors.corrected_at.is_some_and(|at| at <= self.time.minus(CLOCK_MARGIN))
    }

    /// Compares the entries after the cut with a reading of the clock that followed the entry `last`. If they are
    /// postdated, they may precede the time, so their messages are restored unless the error is known to be later.
    fn compare_next(&mut self, reading: WallTime, last: Index) {
        let may_precede = |next| is_ahead(next, reading) && !self.errors.is_later(next);
        if !self.is_next_postdated && self.next_time.is_some_and(may_precede) {
            self.cut.published = last;
            self.is_next_postdated = true;
        }
    }
}

/// The timestamp of an entry.
pub(super) fn stamp_of(entry: &Entry) -> WallTime {
    WallTime::from_millis(entry.time)
}

/// Copied messages keep their original times, which say nothing about earlier entries.
pub(super) fn has_clock_time(entry: &Entry) -> bool {
    !entry
        .records
        .iter()
        .any(|it| matches!(it, Record::Publish { session, .. } if session.kind == SessionKind::Restore))
}
