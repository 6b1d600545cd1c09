//! The controller's round: it looks for copies of the cluster, writes a manifest if the catalog has changed, advances
//! the restorable point, and deletes the documents that have left the restore window.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tracing::warn;
use warren_bucket::{Bucket, BucketError};
use warren_catalog::State;
use warren_http_client::model::StalledQueue;
use warren_membership::clock;
use warren_service::globals;
use warren_types::{Clock, Epoch, Moment, Process, QueueId, WallTime};

use super::heads::{self, REWRITE_PERIOD};
use super::manifest::{self, Manifest, ManifestRef};
use super::marker::{self, Author, Marker, QueuePoint};
use super::points::{Coverage, RestorePoints, Verdict};
use super::saved_window::Window;
use super::timeline::Jump;
use super::{
    CLOCK_MARGIN, MILLISECOND, cluster_time, distance, document, is_ahead, rfc3339, unless_lost, whole_millis,
};

/// The longest time between two sweeps.
const SWEEP_PERIOD: Duration = Duration::from_secs(3_600);
/// A queue is stalled if its point is older than this many intervals, plus the time for a failover.
const STALLED_INTERVALS: u32 = 3;
const FAILOVER_TIME: Duration = Duration::from_secs(10);
/// The number of stalled queues whose names are gossiped.
const MAX_NAMED_QUEUES: usize = 10;

/// A queue's current epoch and its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) epoch: Epoch,
    pub(super) leader: Option<Process>,
}

/// The archived queues with their leaders.
pub(super) fn leaders(catalog: &State) -> impl Iterator<Item = (QueueId, Leadership)> {
    let queues = catalog.policies().archives().then(|| catalog.queues()).into_iter().flatten();
    let archived = queues.filter(|(id, _)| catalog.archiving(*id).is_some());
    archived.map(|(id, queue)| (id, Leadership { epoch: queue.assignment.epoch, leader: queue.assignment.leader }))
}

/// The leaders of all archived queues, from one index of the catalog on.
#[derive(Debug, Default)]
struct Placement {
    applied: u64,
    queues: BTreeMap<QueueId, Leadership>,
    last_queues: BTreeMap<Option<Process>, QueueId>,
}

impl Placement {
    fn new(applied: u64, queues: BTreeMap<QueueId, Leadership>) -> Self {
        Self { applied, last_queues: queues.iter().map(|(id, leadership)| (leadership.leader, *id)).collect(), queues }
    }

    /// The time up to which all of these queues are restorable, or else a queue that no report covers. It holds only if
    /// no queue has moved before the reports were made.
    fn current_at(&self, reports: &BTreeMap<Process, Coverage>) -> Result<WallTime, QueueId> {
        let mut time = WallTime::MAX;
        for (leader, &last_queue) in &self.last_queues {
            let report = leader.and_then(|leader| reports.get(&leader));
            let Some(report) = report.filter(|report| report.applied >= self.applied) else { return Err(last_queue) };
            if let Some(uncovered) = report.first_uncovered
                && uncovered <= last_queue
            {
                return Err(uncovered);
            }
            time = time.min(report.current_at);
        }
        Ok(time)
    }

    fn has_moved(&self, later: &Self) -> bool {
        self.queues.iter().any(|(id, leadership)| later.queues.get(id).is_some_and(|later| later != leadership))
    }
}

/// A placement with the time at which it was current.
struct DatedPlacement {
    time: WallTime,
    placement: Arc<Placement>,
}

impl DatedPlacement {
    /// The restorable point that the reports prove, or else a queue that no report covers.
    fn point(&self, reports: &BTreeMap<Process, Coverage>) -> Result<WallTime, QueueId> {
        Ok(self.placement.current_at(reports)?.min(self.time))
    }
}

/// The result of one read of the catalog.
struct Export {
    /// The export includes the catalog's entries up to this index.
    applied: u64,
    next_queue: QueueId,
    placement: Placement,
    /// `None` until a queue is archived.
    manifest: Option<EncodedManifest>,
}

struct EncodedManifest {
    digest: String,
    bytes: Bytes,
}

impl EncodedManifest {
    fn new(manifest: &Manifest) -> Self {
        let bytes = document::encode(manifest);
        Self { digest: document::digest(&bytes), bytes }
    }
}

#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("the controller cannot reach a majority of the nodes")]
    NoMajority,
    #[error(transparent)]
    Export(#[from] tokio::task::JoinError),
}

/// The state of one controller's term.
pub(super) struct Controller<'a> {
    node: &'a RestorePoints,
    bucket: &'a Bucket,
    verdict: Verdict,
    /// The next marker. It has no manifests until a queue is archived.
    marker: Marker,
    /// The newest markers of other controllers, by their directories.
    others: BTreeMap<String, Marker>,
    /// The index of the catalog that the newest manifest and `placement` reflect.
    applied: Option<u64>,
    placement: Arc<Placement>,
    /// An earlier placement. Reports would never catch up with the newest one while clients keep declaring queues.
    awaited: Option<DatedPlacement>,
    /// The number of consecutive rounds in which a queue was not covered.
    stalled_rounds: u32,
    rounds: u64,
    swept: WallTime,
    /// When the other markers were first read.
    first_compared: Option<Instant>,
    /// When the process began to serve. Earlier jumps of its clock have stamped no entries.
    started: Moment,
    /// The marker has the clock's jumps up to this moment.
    clock_followed: Option<Moment>,
    window_moved: Instant,
}

impl<'a> Controller<'a> {
    pub(super) fn new(node: &'a RestorePoints, bucket: &'a Bucket, term: u64, started: Moment) -> Self {
        let cluster = node.cluster.cluster_number();
        let took_over = cluster_time().plus(CLOCK_MARGIN);
        Self {
            node,
            bucket,
            verdict: Verdict { term, ..Verdict::default() },
            marker: Marker { cluster, controller: rand::random(), took_over, ..Marker::default() },
            others: BTreeMap::new(),
            applied: None,
            placement: Arc::default(),
            awaited: None,
            stalled_rounds: 0,
            rounds: 0,
            swept: WallTime::EPOCH,
            first_compared: None,
            started,
            clock_followed: None,
            window_moved: Instant::now(),
        }
    }

    pub(super) fn term(&self) -> u64 {
        self.verdict.term
    }

    pub(super) fn marker(&self) -> &Marker {
        &self.marker
    }

    pub(super) async fn round(&mut self) -> Verdict {
        if let Err(error) = self.try_round().await {
            self.verdict.error = Some(error.to_string());
        }
        self.verdict.clone()
    }

    async fn try_round(&mut self) -> Result<(), RoundError> {
        let listed = marker::list(self.bucket, self.marker.cluster).await?;
        // The catalog is read last, so it knows of every controller in the listing and every move before the reports.
        let (reading, jumps) = clock::jumps_since(self.clock_followed.unwrap_or(self.started));
        let now = WallTime::from_millis(reading.wall);
        let mut reports = self.node.coverages().await;
        if !self.node.catch_up().await || self.node.leading_term() != Some(self.term()) {
            return Err(RoundError::NoMajority);
        }
        self.marker.history = self.node.membership.history();
        self.marker.started = Some(now.minus(reading.now.since(self.started)));
        self.compare_markers(&listed, now).await?;
        self.follow_clock(reading, &jumps);
        self.check_manifest().await?;
        self.follow_catalog(reading).await?;
        self.verdict.error = None;
        if self.marker.manifests.is_empty() {
            return Ok(());
        }
        // Reports from before the clock was set back would vouch for messages that are yet to come.
        if is_ahead(self.marker.time, now) {
            reports.retain(|_, report| !is_ahead(report.current_at.max(report.confirmed_at), now));
        }
        self.advance(&reports, now);
        self.update_references(&reports, now);
        self.advance_past_stalled(now).await?;
        self.bucket.put(&self.marker.key(), document::encode(&self.marker)).await?;
        self.verdict.window = self.marker.point.map(|point| Window { since: self.marker.since, point });
        self.verdict.latest = self.marker.latest();
        self.verdict.partial_window = self.marker.partial_window.clone();
        self.verdict.steady_time = self.marker.steady_time.unwrap_or(WallTime::EPOCH);
        self.delete_own_markers(&listed).await?;
        let sweep_period = whole_millis(self.node.archiver.settings().restore_window).min(SWEEP_PERIOD);
        if distance(now, self.swept) >= sweep_period {
            self.sweep(listed).await?;
            self.swept = now;
        }
        Ok(())
    }

    /// Deletes this controller's markers from a listing, except for the last one, which stays as a spare.
    ///
    /// A newer marker must have been written since the listing. No permission is needed, because no copy of the cluster
    /// writes to this controller's directory.
    async fn delete_own_markers(&self, listed: &BTreeMap<String, Vec<String>>) -> Result<(), BucketError> {
        if let Some(keys) = listed.get(&self.marker.directory())
            && let Some((_spare, older)) = keys.split_last()
            && !older.is_empty()
        {
            self.bucket.delete(older.to_vec()).await?;
        }
        Ok(())
    }

    /// Continues from the predecessor's marker, and permits deletion if all other markers are those of predecessors.
    async fn compare_markers(
        &mut self,
        listed: &BTreeMap<String, Vec<String>>,
        now: WallTime,
    ) -> Result<(), BucketError> {
        self.others.retain(|directory, other| listed.get(directory).and_then(|keys| keys.last()) == Some(&other.key()));
        let own = self.marker.directory();
        let mut foreign = Vec::new();
        for (directory, keys) in listed {
            if *directory == own {
                continue;
            }
            if !self.others.contains_key(directory) {
                let other = unless_lost(marker::newest(self.bucket, keys).await, drop)?;
                if let Some(other) = other {
                    self.others.insert(directory.clone(), other);
                }
            }
            // The cluster's time may have gone back. An original that still runs writes an even later marker.
            if self.first_compared.is_none()
                && let Some(other) = self.others.get(directory)
            {
                self.marker.took_over = self.marker.took_over.max(other.time);
            }
            if !self.others.get(directory).is_some_and(|other| self.marker.succeeds(other)) {
                foreign.push(directory.as_str());
            }
        }
        if self.marker.manifests.is_empty() {
            let predecessors = self.others.values().filter(|other| self.marker.succeeds(other));
            if let Some(last) = predecessors.reduce(|last, other| if other.succeeds(last) { other } else { last }) {
                let Marker { controller, took_over, started, ref history, .. } = self.marker;
                self.marker = Marker { controller, took_over, started, history: history.clone(), ..last.clone() };
                // The predecessor has another successor, whose changes this cluster has lost.
                if self.others.values().any(|other| other.succeeds(last) && !self.marker.succeeds(other)) {
                    self.marker.rolled_back.push(last.point.unwrap_or(WallTime::EPOCH)..started.unwrap_or(now));
                }
            }
        }
        let conflict = (!foreign.is_empty()).then(|| {
            format!(
                "nothing is deleted from the bucket, because it has markers that are damaged or belong to a copy of this \
                 cluster, or to its state before a rollback. Once neither a copy nor a restore needs them, remove {}",
                foreign.join(", ")
            )
        });
        if let Some(conflict) = &conflict
            && self.verdict.conflict.is_none()
        {
            warn!("{conflict}");
        }
        // An original that still runs needs an interval to write a marker that is too late for a predecessor.
        let interval = whole_millis(self.node.archiver.settings().interval);
        let detection_time = interval.saturating_mul(2).saturating_add(CLOCK_MARGIN);
        let first_compared = *self.first_compared.get_or_insert_with(Instant::now);
        let watched = whole_millis(first_compared.elapsed());
        let is_alone = conflict.is_none() && (self.others.is_empty() || watched > detection_time);
        self.verdict.may_delete_until = if is_alone { now.plus(detection_time) } else { WallTime::EPOCH };
        self.verdict.conflict = conflict;
        Ok(())
    }

    /// Records the jumps of the clock since the last round, however brief the error was.
    fn follow_clock(&mut self, reading: Clock, jumps: &[clock::Jump]) {
        let is_first_round = self.clock_followed.is_none();
        self.clock_followed = Some(reading.now);
        if self.marker.manifests.is_empty() {
            return;
        }
        let observed = |jump: &clock::Jump| Jump {
            from: WallTime::from_millis(jump.from),
            to: WallTime::from_millis(jump.to),
            is_observed: true,
        };
        let mut jumps: Vec<_> = jumps.iter().map(observed).collect();
        if is_first_round {
            let is_known =
                |jump: &Jump| self.marker.timeline.contains(*jump) || jump.from.max(jump.to) < self.marker.since;
            let known = jumps.iter().rposition(is_known).map_or(0, |last| last + 1);
            jumps.drain(..known);
            let first_reading = jumps.first().map_or(WallTime::from_millis(reading.wall), |jump| jump.from);
            self.marker.resume_clock(first_reading, 2 * self.node.archiver.settings().interval);
        }
        for jump in jumps {
            self.marker.record_jump(jump);
        }
    }

    /// Has the newest manifest written again if a copy of it is lost.
    async fn check_manifest(&mut self) -> Result<(), BucketError> {
        self.rounds += 1;
        let Marker { cluster, ref manifests, .. } = self.marker;
        if self.rounds.is_multiple_of(document::CHECK_ROUNDS)
            && let Some(newest) = manifests.last()
            && !document::has_copies(&self.bucket.list(&manifest::directory(cluster)).await?, &newest.key(cluster))
        {
            self.applied = None;
        }
        Ok(())
    }

    /// Updates the manifest and the placement, unless the catalog has applied nothing since the last round.
    async fn follow_catalog(&mut self, round: Clock) -> Result<(), RoundError> {
        if self.applied == Some(*self.node.membership.applied().borrow()) {
            return Ok(());
        }
        let node = self.node.clone();
        let has_begun = !self.marker.manifests.is_empty();
        self.marker.name = globals::cluster_name(&*node.cluster);
        let name = self.marker.name.clone();
        let first_new = self.marker.next_queue;
        let export = warren_tasks::spawn_blocking(move || {
            // The state includes the entries up to the first index, and none after the second one.
            let applied = *node.membership.applied().borrow();
            let catalog = node.cluster.catalog();
            let placement = Placement::new(node.membership.history().last_index(), leaders(&catalog).collect());
            let is_wanted = has_begun || !placement.queues.is_empty();
            let missed = {
                let mut declarations = node.declarations.lock();
                declarations.observe(&catalog, cluster_time());
                if has_begun { declarations.missed(first_new, |id| catalog.was_deleted(id)) } else { None }
            };
            let mut manifest = is_wanted.then(|| Manifest::of(&catalog, name, node.cluster.rabbitmq_version(), missed));
            if let Some(manifest) = &mut manifest {
                node.declarations.lock().date(&mut manifest.queues);
            }
            let next_queue = catalog.next_queue();
            drop(catalog);
            Export { applied, next_queue, placement, manifest: manifest.as_ref().map(EncodedManifest::new) }
        });
        let Export { applied, next_queue, placement, manifest } = export.await?;
        if let Some(EncodedManifest { digest, bytes }) = manifest {
            let Marker { cluster, point, .. } = self.marker;
            match self.marker.manifests.last() {
                Some(last) if last.digest == digest && self.applied.is_some() => {}
                // The object may have been lost.
                Some(last) if last.digest == digest => {
                    document::put_twice(self.bucket, &last.key(cluster), bytes).await?
                }
                last => {
                    // A jump during this round is not in the timeline yet.
                    let elapsed = Duration::from_millis(clock::now().micros_since(round.now).div_ceil(1_000));
                    let taken = WallTime::from_millis(round.wall).plus(elapsed);
                    let period = self.marker.last_reading()..self.marker.timeline.reading(taken);
                    let after_last = last.map_or(WallTime::EPOCH, |last| last.time.plus(MILLISECOND));
                    let time = taken.max(self.marker.time).max(after_last);
                    let added = ManifestRef {
                        time,
                        digest,
                        changed_after: period.start.time,
                        point: point.unwrap_or(WallTime::EPOCH),
                        period: Some(period),
                    };
                    document::put_twice(self.bucket, &added.key(cluster), bytes).await?;
                    if !has_begun {
                        self.marker.since = time;
                    }
                    self.marker.manifests.push(added);
                }
            }
        }
        if placement.queues != self.placement.queues {
            if self.awaited.as_ref().is_some_and(|awaited| awaited.placement.has_moved(&placement)) {
                self.awaited = None;
            }
            self.placement = Arc::new(placement);
        }
        self.applied = Some(applied);
        self.marker.next_queue = next_queue;
        Ok(())
    }

    fn advance(&mut self, reports: &BTreeMap<Process, Coverage>, now: WallTime) {
        let current = DatedPlacement { time: now, placement: Arc::clone(&self.placement) };
        let mut proven = current.point(reports);
        if proven.is_err()
            && let Some(awaited) = &self.awaited
        {
            proven = awaited.point(reports);
        }
        match proven {
            Ok(point) => {
                if point >= self.marker.since {
                    // After the clock has gone back, the earlier point would vouch for messages that are yet to come.
                    self.marker.point = self.marker.point.filter(|earlier| *earlier <= now).max(Some(point));
                }
                self.awaited = Some(current);
                self.stalled_rounds = 0;
            }
            Err(queue) => {
                if self.awaited.is_none() || !self.placement.queues.contains_key(&queue) {
                    self.awaited = Some(current);
                }
                self.stalled_rounds = self.stalled_rounds.saturating_add(1);
                // Every failover costs a round or two.
                let catalog = self.node.cluster.catalog();
                self.verdict.error = catalog.queue(queue).filter(|_| self.stalled_rounds > 2).map(|queue| {
                    format!("the restorable point waits for {}, which has no leader that archives it", queue.resource())
                });
            }
        }
    }

    /// While the common point is old, reads each queue's own point from the heads, and lets the others advance.
    async fn advance_past_stalled(&mut self, now: WallTime) -> Result<(), BucketError> {
        let max_age = STALLED_INTERVALS * self.node.archiver.settings().interval + FAILOVER_TIME;
        let oldest = now.minus(max_age);
        let Marker { since, point: common, .. } = self.marker;
        let mut points = Vec::new();
        if common.unwrap_or(since) < oldest || common.unwrap_or(WallTime::EPOCH) < self.marker.partial_window.since() {
            let heads = heads::read(self.bucket, &self.marker, WallTime::EPOCH, &mut Vec::new()).await?;
            for id in self.placement.queues.keys() {
                let own = heads.get(id).into_iter().flatten().filter_map(|head| head.lacks_after).max();
                let point = own.map(|own| own.min(now)).filter(|own| *own >= since).max(common);
                points.push(QueuePoint { point, queue: *id });
            }
        }
        points.sort_unstable();
        let (stalled, current) = points.split_at(points.partition_point(|it| it.point < Some(oldest)));
        let reached = current.first().or(stalled.last()).and_then(|it| it.point);
        self.marker.partial_point = self.marker.partial_point.max(reached);
        let window = self.node.archiver.settings().restore_window;
        self.marker.move_partial_window(now, window, reached.unwrap_or(WallTime::EPOCH), &points);
        let catalog = self.node.cluster.catalog();
        let named = stalled.iter().take(MAX_NAMED_QUEUES).filter_map(|QueuePoint { point, queue }| {
            let queue = catalog.queue(*queue)?;
            Some(StalledQueue {
                vhost: queue.vhost.clone(),
                name: queue.name.clone(),
                restorable_at: point.map(rfc3339),
            })
        });
        self.verdict.stalled = named.collect();
        self.verdict.stalled_queues = stalled.len() as u64;
        Ok(())
    }

    /// Adds new authors to the marker, and drops the manifests and authors that no restorable time needs.
    fn update_references(&mut self, reports: &BTreeMap<Process, Coverage>, now: WallTime) {
        let elapsed = std::mem::replace(&mut self.window_moved, Instant::now()).elapsed();
        self.marker.move_window(now, elapsed, self.node.archiver.settings().restore_window);
        let now = now.max(self.marker.steady_time.unwrap_or(WallTime::EPOCH));
        let Marker { since, authors, .. } = &mut self.marker;
        for (&process, report) in reports.iter().filter(|(_, report)| report.pages > 0) {
            let author = authors.entry(report.author).or_insert(Author {
                process,
                pages: 0,
                retired_at: None,
                confirmed_at: WallTime::EPOCH,
            });
            author.confirmed_at = report.confirmed_at;
            author.pages = author.pages.max(report.pages);
        }
        let catalog = self.node.cluster.catalog();
        authors.retain(|_, author| {
            let is_registered = catalog.node(author.process.node).is_some_and(|node| node.process == author.process);
            if is_registered {
                author.retired_at = None;
                return true;
            }
            let retired_at = *author.retired_at.get_or_insert(now);
            retired_at >= *since
        });
    }

    /// Deletes the documents that the written marker does not refer to, and that are older than its window.
    ///
    /// `self.marker` must have been written in this round, because the previous marker may refer to those documents.
    /// Nothing is deleted unless the permission from [`Self::compare_markers`] still holds after the listings.
    async fn sweep(&self, mut markers: BTreeMap<String, Vec<String>>) -> Result<(), BucketError> {
        let Marker { cluster, since, ref manifests, ref authors, .. } = self.marker;
        markers.retain(|directory, _| self.others.get(directory).is_some_and(|other| other.time < since));
        let mut expired: Vec<String> = markers.into_values().flatten().collect();

        let stored = self.bucket.list(&manifest::directory(cluster)).await?;
        let oldest = manifests.first().map(|it| it.key(cluster));
        expired.extend(stored.into_iter().map(|listed| listed.key).filter(|key| Some(key) < oldest.as_ref()));

        // A process whose report has not arrived yet has written its pages more recently.
        let mut pages = self.bucket.list(&heads::directory(cluster)).await?;
        let needed: BTreeSet<String> = authors
            .iter()
            .flat_map(|(id, it)| (0..it.pages).map(|page| heads::key(cluster, *id, page)))
            .flat_map(|key| document::copies(&key))
            .collect();
        pages.retain(|page| !needed.contains(&page.key) && page.modified < since.minus(2 * REWRITE_PERIOD));
        expired.extend(pages.into_iter().map(|page| page.key));

        if !expired.is_empty() && cluster_time() < self.verdict.may_delete_until {
            self.bucket.delete(expired).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use warren_types::{Boot, Incarnation, NodeId};

    use super::*;

    fn process(node: u64) -> Process {
        Process { node: NodeId(node), incarnation: Incarnation(1), boot: Boot(1) }
    }

    fn placement(queues: &[(u64, u64, Option<u64>)]) -> Placement {
        let queues = queues
            .iter()
            .map(|(id, epoch, node)| (QueueId(*id), Leadership { epoch: Epoch(*epoch), leader: node.map(process) }));
        Placement::new(10, queues.collect())
    }

    #[test]
    fn the_point_needs_a_report_that_covers_each_queue() {
        let report = Coverage { applied: 10, current_at: WallTime::from_millis(500), ..Coverage::default() };
        let point = |leader, second| {
            let reports = [(process(1), report), (process(2), second)].into();
            placement(&[(1, 1, Some(1)), (2, 1, leader)]).current_at(&reports)
        };
        assert_eq!(
            point(Some(2), Coverage { current_at: WallTime::from_millis(400), ..report }),
            Ok(WallTime::from_millis(400))
        );
        assert_eq!(
            point(Some(2), Coverage { first_uncovered: Some(QueueId(3)), ..report }),
            Ok(WallTime::from_millis(500))
        );
        assert_eq!(point(Some(2), Coverage { first_uncovered: Some(QueueId(2)), ..report }), Err(QueueId(2)));
        assert_eq!(point(Some(2), Coverage { applied: 9, ..report }), Err(QueueId(2)));
        assert_eq!([point(None, report), point(Some(3), report)], [Err(QueueId(2)); 2]);
    }

    #[test]
    fn a_new_epoch_is_a_move_but_declarations_and_deletions_are_not() {
        let before = placement(&[(1, 1, Some(1)), (2, 1, Some(2))]);
        assert!(before.has_moved(&placement(&[(1, 3, Some(1)), (2, 1, Some(2))])));
        assert!(!before.has_moved(&placement(&[(2, 1, Some(2)), (3, 1, None)])));
    }
}
