//! The controller's round: it looks for copies of the cluster, writes a manifest if the catalog has changed, advances
//! the restorable point, and deletes the documents that have left the restore window.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::warn;
use warren_bucket::{Bucket, BucketError};
use warren_catalog::State;
use warren_http_client::model::StalledQueue;
use warren_membership::clock;
use warren_service::globals;
use warren_types::{Clock, Epoch, Moment, Process, QueueId, is_ahead};

use super::heads::{self, REWRITE_PERIOD};
use super::manifest::{self, Manifest, ManifestRef};
use super::marker::{self, Author, Marker, QueuePoint};
use super::points::{Coverage, RestorePoints, Verdict};
use super::timeline::Jump;
use super::{CLOCK_MARGIN, document, rfc3339, unless_lost};
use crate::save::millis;

/// The longest time between two sweeps, in milliseconds.
const SWEEP_PERIOD: u64 = 3_600_000;
/// A queue is stalled if its point is older than this many intervals, plus the time for a failover.
const STALLED_INTERVALS: u32 = 3;
const FAILOVER_TIME: Duration = Duration::from_secs(10);
/// The number of stalled queues whose names are gossiped.
const MAX_NAMED_QUEUES: usize = 10;

type Leadership = (Epoch, Option<Process>);

/// The archived queues with their leaders.
pub(super) fn leaders(catalog: &State) -> impl Iterator<Item = (QueueId, Leadership)> {
    let queues = catalog.policies().archives().then(|| catalog.queues()).into_iter().flatten();
    let archived = queues.filter(|(id, _)| catalog.archiving(*id).is_some());
    archived.map(|(id, queue)| (id, (queue.assignment.epoch, queue.assignment.leader)))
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
        Self { applied, last_queues: queues.iter().map(|(id, (_, leader))| (*leader, *id)).collect(), queues }
    }

    /// The time up to which all of these queues are restorable, or else a queue that no report covers. It holds only if
    /// no queue has moved before the reports were made.
    fn current_at(&self, reports: &BTreeMap<Process, Coverage>) -> Result<u64, QueueId> {
        self.last_queues.iter().try_fold(u64::MAX, |time, (leader, last)| {
            let report = leader.and_then(|leader| reports.get(&leader));
            let report = report.filter(|report| report.applied >= self.applied).ok_or(*last)?;
            report.first_uncovered.filter(|queue| queue <= last).map_or(Ok(time.min(report.current_at)), Err)
        })
    }

    fn has_moved(&self, later: &Self) -> bool {
        self.queues.iter().any(|(id, leadership)| later.queues.get(id).is_some_and(|later| later != leadership))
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
    /// An earlier placement with its time. Reports would never catch up with the newest one while clients keep
    /// declaring queues.
    awaited: Option<(u64, Arc<Placement>)>,
    /// The number of consecutive rounds in which a queue was not covered.
    stalled_rounds: u32,
    rounds: u64,
    swept: u64,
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
        let took_over = clock::wall() + CLOCK_MARGIN;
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
            swept: 0,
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
        let now = reading.wall;
        let mut reports = self.node.coverages().await;
        if !self.node.catch_up().await || self.node.leading_term() != Some(self.term()) {
            return Err(RoundError::NoMajority);
        }
        self.marker.history = self.node.membership.history();
        self.marker.started = Some(now.saturating_sub(reading.now.micros_since(self.started) / 1_000));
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
        self.verdict.window = self.marker.point.map(|point| (self.marker.since, point));
        self.verdict.latest = self.marker.latest();
        self.verdict.partial_window = self.marker.partial_window.clone();
        self.verdict.steady_time = self.marker.steady_time.unwrap_or(0);
        // The previous marker stays as a spare.
        let own = listed.get(&self.marker.directory()).and_then(|keys| keys.split_last());
        if let Some((_, older)) = own.filter(|(_, older)| !older.is_empty()) {
            self.bucket.delete(older.to_vec()).await?;
        }
        if now.abs_diff(self.swept) >= millis(self.node.archiver.settings().restore_window).min(SWEEP_PERIOD) {
            self.sweep(listed).await?;
            self.swept = now;
        }
        Ok(())
    }

    /// Continues from the predecessor's marker, and permits deletion if all other markers are those of predecessors.
    async fn compare_markers(&mut self, listed: &BTreeMap<String, Vec<String>>, now: u64) -> Result<(), BucketError> {
        self.others.retain(|directory, other| listed.get(directory).and_then(|keys| keys.last()) == Some(&other.key()));
        let own = self.marker.directory();
        let mut foreign = Vec::new();
        for (directory, keys) in listed {
            if *directory == own {
                continue;
            }
            if !self.others.contains_key(directory) {
                let other = unless_lost(marker::newest(self.bucket, keys).await, drop)?;
                self.others.extend(other.map(|other| (directory.clone(), other)));
            }
            // The cluster's time may have gone back. An original that still runs writes an even later marker.
            if let Some(other) = self.others.get(directory).filter(|_| self.first_compared.is_none()) {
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
                    self.marker.rolled_back.push(last.point.unwrap_or(0)..started.unwrap_or(now));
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
        if let Some(conflict) = conflict.as_ref().filter(|_| self.verdict.conflict.is_none()) {
            warn!("{conflict}");
        }
        // An original that still runs needs an interval to write a marker that is too late for a predecessor.
        let interval = millis(self.node.archiver.settings().interval);
        let watched = millis(self.first_compared.get_or_insert_with(Instant::now).elapsed());
        let is_alone = conflict.is_none() && (self.others.is_empty() || watched > CLOCK_MARGIN + 2 * interval);
        self.verdict.may_delete_until = if is_alone { now + 2 * interval + CLOCK_MARGIN } else { 0 };
        self.verdict.conflict = conflict;
        Ok(())
    }

    /// Records the jumps of the clock since the last round, however brief the error was.
    fn follow_clock(&mut self, reading: Clock, jumps: &[clock::Jump]) {
        let is_first_round = self.clock_followed.replace(reading.now).is_none();
        if self.marker.manifests.is_empty() {
            return;
        }
        let mut jumps: Vec<_> = jumps.iter().map(|it| Jump { from: it.from, to: it.to, is_observed: true }).collect();
        if is_first_round {
            let is_known =
                |jump: &Jump| self.marker.timeline.contains(*jump) || jump.from.max(jump.to) < self.marker.since;
            let known = jumps.iter().rposition(is_known).map_or(0, |last| last + 1);
            jumps.drain(..known);
            let first_reading = jumps.first().map_or(reading.wall, |jump| jump.from);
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
        if let Some(newest) = manifests.last().filter(|_| self.rounds.is_multiple_of(document::CHECK_ROUNDS))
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
                declarations.observe(&catalog, clock::wall());
                has_begun.then(|| declarations.missed(first_new, |id| catalog.was_deleted(id))).flatten()
            };
            let mut manifest = is_wanted.then(|| Manifest::of(&catalog, name, node.cluster.rabbitmq_version(), missed));
            if let Some(manifest) = &mut manifest {
                node.declarations.lock().date(&mut manifest.queues);
            }
            let next_queue = catalog.next_queue();
            drop(catalog);
            let encoded = manifest.map(|manifest| document::encode(&manifest));
            (applied, next_queue, placement, encoded.map(|bytes| (document::digest(&bytes), bytes)))
        });
        let (applied, next_queue, placement, manifest) = export.await?;
        if let Some((digest, bytes)) = manifest {
            let Marker { cluster, point, .. } = self.marker;
            match self.marker.manifests.last() {
                Some(last) if last.digest == digest && self.applied.is_some() => {}
                // The object may have been lost.
                Some(last) if last.digest == digest => {
                    document::put_twice(self.bucket, &last.key(cluster), bytes).await?
                }
                last => {
                    // A jump during this round is not in the timeline yet.
                    let taken = round.wall + clock::now().micros_since(round.now).div_ceil(1_000);
                    let period = self.marker.last_reading()..self.marker.timeline.reading(taken);
                    let time = taken.max(self.marker.time).max(last.map_or(0, |last| last.time + 1));
                    let added = ManifestRef {
                        time,
                        digest,
                        changed_after: period.start.time,
                        point: point.unwrap_or(0),
                        period: Some(period),
                    };
                    document::put_twice(self.bucket, &added.key(cluster), bytes).await?;
                    self.marker.since = if has_begun { self.marker.since } else { time };
                    self.marker.manifests.push(added);
                }
            }
        }
        if placement.queues != self.placement.queues {
            self.awaited.take_if(|(_, awaited)| awaited.has_moved(&placement));
            self.placement = Arc::new(placement);
        }
        self.applied = Some(applied);
        self.marker.next_queue = next_queue;
        Ok(())
    }

    fn advance(&mut self, reports: &BTreeMap<Process, Coverage>, now: u64) {
        let current = (now, Arc::clone(&self.placement));
        let point = |(time, placement): &(u64, Arc<Placement>)| placement.current_at(reports).map(|at| at.min(*time));
        match point(&current).or_else(|queue| self.awaited.as_ref().map_or(Err(queue), point)) {
            Ok(point) => {
                if point >= self.marker.since {
                    // After the clock has gone back, the earlier point would vouch for messages that are yet to come.
                    self.marker.point = self.marker.point.filter(|earlier| *earlier <= now).max(Some(point));
                }
                self.awaited = Some(current);
                self.stalled_rounds = 0;
            }
            Err(queue) => {
                self.awaited.take_if(|_| !self.placement.queues.contains_key(&queue));
                self.awaited.get_or_insert(current);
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
    async fn advance_past_stalled(&mut self, now: u64) -> Result<(), BucketError> {
        let max_age = STALLED_INTERVALS * self.node.archiver.settings().interval + FAILOVER_TIME;
        let oldest = now.saturating_sub(millis(max_age));
        let Marker { since, point: common, .. } = self.marker;
        let mut points = Vec::new();
        if common.unwrap_or(since) < oldest || common.unwrap_or(0) < self.marker.partial_window.since() {
            let heads = heads::read(self.bucket, &self.marker, 0, &mut Vec::new()).await?;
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
        self.marker.move_partial_window(now, window, reached.unwrap_or(0), &points);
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
    fn update_references(&mut self, reports: &BTreeMap<Process, Coverage>, now: u64) {
        let elapsed = std::mem::replace(&mut self.window_moved, Instant::now()).elapsed();
        self.marker.move_window(now, elapsed, self.node.archiver.settings().restore_window);
        let now = now.max(self.marker.steady_time.unwrap_or(0));
        let Marker { since, authors, .. } = &mut self.marker;
        for (&process, report) in reports.iter().filter(|(_, report)| report.pages > 0) {
            let author =
                authors.entry(report.author).or_insert(Author { process, pages: 0, retired_at: None, confirmed_at: 0 });
            author.confirmed_at = report.confirmed_at;
            author.pages = author.pages.max(report.pages);
        }
        let catalog = self.node.cluster.catalog();
        authors.retain(|_, author| {
            let is_registered = catalog.node(author.process.node).is_some_and(|node| node.process == author.process);
            if is_registered {
                author.retired_at = None;
            }
            is_registered || *author.retired_at.get_or_insert(now) >= *since
        });
    }

    /// Deletes the documents that the written marker does not refer to, and that are older than its window.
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
        pages.retain(|page| !needed.contains(&page.key) && page.modified < since.saturating_sub(2 * REWRITE_PERIOD));
        expired.extend(pages.into_iter().map(|page| page.key));

        if !expired.is_empty() && clock::wall() < self.verdict.may_delete_until {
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
        let queues = queues.iter().map(|(id, epoch, node)| (QueueId(*id), (Epoch(*epoch), node.map(process))));
        Placement::new(10, queues.collect())
    }

    #[test]
    fn the_point_needs_a_report_that_covers_each_queue() {
        let report = Coverage { applied: 10, current_at: 500, ..Coverage::default() };
        let point = |leader, second| {
            let reports = [(process(1), report), (process(2), second)].into();
            placement(&[(1, 1, Some(1)), (2, 1, leader)]).current_at(&reports)
        };
        assert_eq!(point(Some(2), Coverage { current_at: 400, ..report }), Ok(400));
        assert_eq!(point(Some(2), Coverage { first_uncovered: Some(QueueId(3)), ..report }), Ok(500));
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
