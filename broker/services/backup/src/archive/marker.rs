//! A marker is the root of a restore. Each controller writes its markers to a directory with a random name, so a cluster
//! that was started from copied disks overwrites nothing, and its history (§5.5) tells it from the original.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_archive::PartialWindow;
use warren_bucket::keys::cluster_directory;
use warren_bucket::{Bucket, BucketError};
use warren_membership::History;
use warren_types::{MAX_CLOCK_SKEW, Process, QueueId, WallTime};

use super::manifest::ManifestRef;
use super::timeline::{Jump, Reading, Timeline};
use super::{MILLISECOND, document, is_ahead};

/// How much faster than real time the restore window may move, to catch up after downtime.
const CATCH_UP_FACTOR: u32 = 2;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Marker {
    pub(super) cluster: u64,
    /// The cluster's name.
    pub(super) name: String,
    /// The random ID of the controller's term.
    pub(super) controller: u64,
    /// A majority confirmed the controller after this time.
    pub(super) time: WallTime,
    /// No earlier controller of the same cluster has a marker with a later time.
    pub(super) took_over: WallTime,
    pub(super) history: History,
    /// The earliest restorable time of any queue.
    pub(super) since: WallTime,
    /// The restorable point that all queues have reached.
    pub(super) point: Option<WallTime>,
    /// Ascending by time.
    pub(super) manifests: Vec<ManifestRef>,
    /// The manifests account for all queues with lower IDs.
    pub(super) next_queue: QueueId,
    /// The processes that have published heads, by their random IDs.
    pub(super) authors: BTreeMap<u64, Author>,
    /// The point that the other queues reached while some were stalled. Release 0.5.0 lacks this and the following fields.
    pub(super) partial_point: Option<WallTime>,
    /// The start of the window for those queues, if a stall has ever held back `since`.
    #[serde(default)]
    pub(super) partial_window: PartialWindow,
    /// When the controller's process began to serve.
    pub(super) started: Option<WallTime>,
    /// The clock in the last round. Unlike `time`, it can go back.
    pub(super) clock: Option<Reading>,
    /// A time that follows the clock, but not its jumps. The restore window ends here.
    pub(super) steady_time: Option<WallTime>,
    #[serde(default)]
    pub(super) timeline: Timeline,
    /// The periods that a rollback of the cluster has undone. Other markers describe them.
    #[serde(default)]
    pub(super) rolled_back: Vec<Range<WallTime>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Author {
    pub(super) process: Process,
    pub(super) pages: usize,
    /// When the controller found that the catalog had replaced the process.
    pub(super) retired_at: Option<WallTime>,
    /// The time up to which its pages are known to be accurate.
    #[serde(default)]
    pub(super) confirmed_at: WallTime,
}

/// A queue's own restorable point. The oldest one sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueuePoint {
    pub(super) point: Option<WallTime>,
    pub(super) queue: QueueId,
}

impl Marker {
    pub(super) fn directory(&self) -> String {
        format!("{}/{:016x}", directory(self.cluster), self.controller)
    }

    pub(super) fn key(&self) -> String {
        format!("{}/{:015}", self.directory(), self.time.as_millis())
    }

    /// The latest time that can be restored for the queues that are not stalled.
    pub(super) fn latest(&self) -> Option<WallTime> {
        self.point.max(self.partial_point)
    }

    pub(super) fn last_reading(&self) -> Reading {
        self.clock.unwrap_or(Reading { era: 0, time: self.time })
    }

    /// Records a jump. The points move back with the clock, or they would vouch for messages that are yet to come.
    pub(super) fn record_jump(&mut self, jump: Jump) {
        self.timeline.push(jump);
        if !jump.is_backward() {
            return;
        }
        let points = self.point.iter_mut().chain(&mut self.partial_point);
        let confirmed = self.authors.values_mut().map(|author| &mut author.confirmed_at);
        for time in points.chain(confirmed).filter(|time| **time > jump.to) {
            *time = time.minus(jump.from.since(jump.to));
        }
        self.since = self.since.min(self.point.unwrap_or(jump.to));
        self.partial_window.limit(self.latest().unwrap_or(jump.to));
    }

    /// Infers a jump from a new controller's first reading. `round` is the usual maximum time between two rounds.
    pub(super) fn resume_clock(&mut self, now: WallTime, round: Duration) {
        let last = self.last_reading().time;
        let from = last.plus(round);
        let to = now.minus(round);
        if is_ahead(last, now) || to > from.plus(Duration::from_millis(MAX_CLOCK_SKEW)) {
            self.record_jump(Jump { from, to, is_observed: false });
        }
    }

    /// Moves the restore window, `elapsed` after the previous round by the monotonic clock. It never passes the point.
    pub(super) fn move_window(&mut self, now: WallTime, elapsed: Duration, window: Duration) {
        let before = self.steady_time.unwrap_or(if self.time == WallTime::EPOCH { now } else { self.time.min(now) });
        let steady_time = now.clamp(before, before.plus(elapsed * CATCH_UP_FACTOR));
        self.steady_time = Some(steady_time);
        self.clock = Some(self.timeline.reading(now));
        // The newest key must sort last, even if the clock has gone back.
        self.time = now.max(self.time.plus(MILLISECOND));
        let since = self.window_start(now, window).min(self.point.unwrap_or(WallTime::EPOCH)).max(self.since);
        self.since = since;
        let expired = self.manifests.partition_point(|manifest| manifest.time <= since).saturating_sub(1);
        self.manifests.drain(..expired);
        self.timeline.expire(since);
        self.rolled_back.retain(|period| period.end >= since);
    }

    /// Where the restore window begins, unless a queue's point is earlier.
    fn window_start(&self, now: WallTime, window: Duration) -> WallTime {
        self.steady_time.unwrap_or(WallTime::EPOCH).min(now).minus(window)
    }

    /// Moves the window of the queues that are not stalled, which have `reached` this time. The window excludes each
    /// queue whose own point precedes it, so that no queue loses its last restorable state. `points` lists all archived
    /// queues, unless the common point has reached the window.
    pub(super) fn move_partial_window(
        &mut self,
        now: WallTime,
        window: Duration,
        reached: WallTime,
        points: &[QueuePoint],
    ) {
        let since = self.window_start(now, window).min(reached).max(self.partial_window.since());
        let stalled = points.iter().filter(|it| it.point < Some(since)).map(|it| it.queue);
        self.partial_window = PartialWindow::new(since, stalled.collect());
    }

    /// Whether the other marker is from an earlier controller of the same cluster. Histories alone do not show that: a
    /// copy continues the history of an original whose catalog is idle, but that original keeps writing.
    pub(super) fn succeeds(&self, other: &Self) -> bool {
        self.controller != other.controller && self.history.continues(&other.history) && other.time <= self.took_over
    }
}

fn directory(cluster: u64) -> String {
    format!("{}/markers", cluster_directory(cluster))
}

/// The keys of a cluster's markers by their directories, oldest first.
pub(super) async fn list(bucket: &Bucket, cluster: u64) -> Result<BTreeMap<String, Vec<String>>, BucketError> {
    let mut directories = BTreeMap::<_, Vec<_>>::new();
    for listed in bucket.list(&directory(cluster)).await? {
        let directory = listed.key.rsplit_once('/').unwrap_or_default().0.to_owned();
        directories.entry(directory).or_default().push(listed.key);
    }
    Ok(directories)
}

/// The newest intact marker among the keys of one directory.
pub(super) async fn newest(bucket: &Bucket, keys: &[String]) -> Result<Marker, BucketError> {
    let mut result = Err(BucketError::Missing("a marker".to_owned()));
    for key in keys.iter().rev() {
        result = document::get(bucket, key).await;
        if !matches!(result, Err(BucketError::Missing(_) | BucketError::Damaged(_))) {
            break;
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_secs(100);
    const ROUND: Duration = Duration::from_secs(1);

    fn ms(millis: u64) -> WallTime {
        WallTime::from_millis(millis)
    }

    #[test]
    fn the_window_follows_neither_a_jump_nor_passes_a_stalled_point() {
        let mut marker = Marker { time: ms(500_000), point: Some(ms(9_000_000)), ..Marker::default() };
        marker.move_window(ms(9_000_000), ROUND, WINDOW);
        assert_eq!(marker.since, ms(402_000));
        marker.record_jump(Jump { from: ms(9_001_000), to: ms(502_000), is_observed: true });
        assert_eq!(marker.point, Some(ms(501_000)));
        marker.move_window(ms(1_502_000), 1_000 * ROUND, WINDOW);
        assert_eq!(marker.since, ms(501_000));
    }

    #[test]
    fn the_partial_window_passes_no_point_of_a_queue_that_it_applies_to() {
        let points = [(1, None), (2, Some(ms(100_000))), (3, Some(ms(450_000))), (4, Some(ms(499_000)))];
        let points = points.map(|(id, point)| QueuePoint { point, queue: QueueId(id) });
        let mut marker = Marker { steady_time: Some(ms(500_000)), ..Marker::default() };
        let starts = |marker: &Marker| points.map(|it| marker.partial_window.since_for(it.queue));
        marker.move_partial_window(ms(9_000_000), WINDOW, ms(499_000), &points);
        assert_eq!(starts(&marker), [ms(0), ms(0), ms(400_000), ms(400_000)]);
        marker.steady_time = Some(ms(700_000));
        marker.move_partial_window(ms(700_000), WINDOW, ms(499_000), &points);
        assert_eq!(starts(&marker), [ms(0), ms(0), ms(0), ms(499_000)]);
    }

    #[test]
    fn an_inherited_window_in_the_future_returns_to_the_present() {
        let mut marker =
            Marker { time: ms(9_000_000), since: ms(8_900_000), point: Some(ms(9_000_000)), ..Marker::default() };
        marker.resume_clock(ms(500_000), ROUND);
        marker.move_window(ms(500_000), ROUND, WINDOW);
        assert_eq!((marker.since, marker.point), (ms(498_000), Some(ms(498_000))));
    }
}
