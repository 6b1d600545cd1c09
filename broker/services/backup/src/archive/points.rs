//! Each node's part in the restorable point. Nodes gossip their progress, and the controller gossips its conclusions.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use warren_archive::{Archiver, Horizon, PartialWindow};
use warren_broker::shard::Shards;
use warren_bucket::Bucket;
use warren_bucket::keys::cluster_directory;
use warren_http_client::model::{ArchiveNodeRow, ArchiveProof, ArchiveView, StalledQueue};
use warren_membership::{Membership, clock};
use warren_service::Cluster;
use warren_types::{Moment, Process, QueueId, WallTime};

use super::controller::{Controller, leaders};
use super::declarations::Declarations;
use super::heads::{Heads, Observation, REWRITE_PERIOD};
use super::marker::Marker;
use super::proof::{Failure, Prover};
use super::saved_window::{SavedWindow, Window};
use super::{cluster_time, distance, document, rfc3339, whole_millis};
use crate::save::millis;

/// The longest time between two exchanges of reports.
const MAX_STEP: Duration = Duration::from_secs(2);
/// How long a round waits for a majority of the nodes, unless the cluster is known to be slow.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length of a gossiped text, in characters.
const MAX_TEXT: usize = 600;
/// A failed proof is repeated after this time, so that its alarm ends soon after a repair.
const PROOF_RETRY: Duration = Duration::from_secs(30);

/// The extent to which a node's heads in the bucket cover its queues.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Coverage {
    /// The random ID under which the process writes its pages, and their number.
    pub(super) author: u64,
    pub(super) pages: usize,
    /// The index of the catalog that the node has compared its heads with.
    pub(super) applied: u64,
    /// The first queue that the node should archive according to that catalog, but does not.
    pub(super) first_uncovered: Option<QueueId>,
    /// The heads include everything that was confirmed at this time.
    pub(super) current_at: WallTime,
    /// Each head's own statement of its completeness holds up to this time.
    #[serde(default)]
    pub(super) confirmed_at: WallTime,
}

/// The controller's conclusions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Verdict {
    pub(super) term: u64,
    pub(super) window: Option<Window>,
    pub(super) may_delete_until: WallTime,
    pub(super) error: Option<String>,
    pub(super) conflict: Option<String>,
    pub(super) latest: Option<WallTime>,
    pub(super) partial_window: PartialWindow,
    pub(super) steady_time: WallTime,
    pub(super) stalled_queues: u64,
    pub(super) stalled: Vec<StalledQueue>,
    pub(super) proof: Option<Proof>,
}

impl Verdict {
    /// The start of the restore window. Without a window, nothing may expire.
    fn restorable_since(&self) -> WallTime {
        self.window.map_or(WallTime::EPOCH, |window| window.since)
    }

    fn horizon(&self) -> Horizon {
        Horizon { since: self.restorable_since(), partial: self.partial_window.clone(), steady_time: self.steady_time }
    }
}

/// A proof with the time of its point, from which each node derives the age.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Proof {
    point: WallTime,
    result: ArchiveProof,
    #[serde(default)]
    failures: Vec<Failure>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    row: ArchiveNodeRow,
    coverage: Coverage,
    verdict: Option<Verdict>,
}

#[derive(Default)]
struct Known {
    own: Report,
    /// Why this node's heads could not be written.
    error: Option<String>,
    nodes: Vec<ArchiveNodeRow>,
    verdict: Verdict,
}

impl Known {
    /// Applies the gossiped reports. `newest` is the verdict with the highest term among them.
    fn update(&mut self, nodes: Vec<ArchiveNodeRow>, newest: Option<Verdict>) {
        if let Some(mut verdict) = newest
            && verdict.term >= self.verdict.term
        {
            // A new controller knows no window until a round succeeds. If it finds none then, there is none.
            if verdict.window.is_none() && verdict.error.is_some() {
                verdict.window = self.verdict.window;
            }
            if verdict.proof.is_none() {
                verdict.proof = self.verdict.proof.take();
            }
            self.verdict = verdict;
        }
        self.nodes = nodes;
    }

    /// Replaces this node's verdict. The verdict repeats the last proof, even a predecessor's, because a node that has
    /// started since then has no other source for it.
    fn conclude(&mut self, verdict: Verdict) {
        // This node's previous verdict may have a proof that has not returned through gossip yet.
        let previous = self.own.verdict.take().filter(|previous| previous.term >= self.verdict.term);
        let proof = previous.and_then(|previous| previous.proof).or_else(|| self.verdict.proof.clone());
        self.own.verdict = Some(Verdict { proof, ..verdict });
    }

    /// Adds a proof to this node's verdict. A successor's verdict takes precedence, because its term is higher.
    fn add_proof(&mut self, proof: Proof) {
        if let Some(verdict) = &mut self.own.verdict {
            verdict.proof = Some(proof);
        }
    }
}

/// Maintains the restorable point, and permits the archiver to delete while no copy of the cluster shares the bucket.
#[derive(Clone)]
pub struct RestorePoints {
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) membership: Membership,
    pub(super) archiver: Archiver,
    /// Locked after the catalog.
    pub(super) declarations: Arc<Mutex<Declarations>>,
    known: Arc<Mutex<Known>>,
}

impl RestorePoints {
    /// Creates the service; see [`Self::run`].
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, membership: Membership, archiver: Archiver) -> Self {
        Self { cluster, membership, archiver, declarations: Arc::default(), known: Arc::default() }
    }

    /// The state of archiving in the cluster, as last gossiped. It involves no request.
    #[must_use]
    pub fn view(&self) -> ArchiveView {
        let known = self.known.lock();
        let Verdict { window, error, conflict, latest, stalled_queues, stalled, proof, .. } = known.verdict.clone();
        let partial_since = known.verdict.partial_window.since();
        let age_seconds = |point: WallTime| cluster_time().since(point).as_secs();
        ArchiveView {
            enabled: self.archiver.bucket().is_some(),
            url: self.archiver.bucket().map(|bucket| bucket.url().to_owned()),
            cluster: cluster_directory(self.cluster.cluster_number()),
            restorable_since: window.map(|window| rfc3339(window.since.max(partial_since))),
            restorable_at: window.map(|window| rfc3339(window.point)),
            restorable_age_seconds: window.map(|window| age_seconds(window.point)),
            latest_at: latest.or(window.map(|window| window.point)).map(rfc3339),
            stalled_queues,
            stalled,
            proof: proof.map(|proof| ArchiveProof { age_seconds: age_seconds(proof.point), ..proof.result }),
            error,
            conflict,
            nodes: known.nodes.clone(),
        }
    }

    /// Runs until it is dropped. Returns immediately if the node has no bucket. `data` is its data directory.
    pub async fn run(&self, shards: &Shards, data: &Path) {
        let Some(bucket) = self.archiver.bucket() else { return };
        // A node with a lease has joined its cluster.
        self.cluster.catch_up().await;
        let saved = SavedWindow::new(data, bucket.url(), self.cluster.cluster_number());
        let window = saved.load().await;
        self.known.lock().verdict.window = window;
        let clock_jumped = Notify::new();
        let (markers, to_prove) = watch::channel(Marker::default());
        tokio::join!(
            self.publish_heads(bucket, shards),
            self.control(bucket, &clock_jumped, markers),
            self.prove(bucket, to_prove),
            self.follow(&saved, &clock_jumped),
            self.observe_declarations()
        );
    }

    async fn observe_declarations(&self) {
        let mut applied = self.membership.applied();
        applied.mark_changed();
        while applied.changed().await.is_ok() {
            let catalog = self.cluster.catalog();
            self.declarations.lock().observe(&catalog, cluster_time());
        }
    }

    /// Waits until the catalog has all changes that were committed before the call. Returns `false` without a majority.
    ///
    /// A read of the catalog gives up after half a second, which nodes that lack CPU time may always exceed. A lease
    /// proves the same, and is renewed as long as the cluster serves.
    pub(super) async fn catch_up(&self) -> bool {
        let renewal = self.membership.next_renewal();
        let read = async {
            while !self.membership.try_catch_up().await {
                tokio::time::sleep(self.step()).await;
            }
        };
        tokio::select! {
            () = read => true,
            () = renewal => true,
            () = tokio::time::sleep(CATCH_UP_TIMEOUT + self.membership.allowance()) => false,
        }
    }

    fn step(&self) -> Duration {
        (self.archiver.settings().interval / 4).min(MAX_STEP)
    }

    /// The time between two rounds. It is shorter at first, because the elections after a restart cost a round or two.
    fn round_period(&self, started: Moment) -> Duration {
        let interval = self.archiver.settings().interval;
        let is_starting = clock::now().since(started) < 2 * interval;
        if is_starting { (interval / 4).max(MAX_STEP).min(interval) } else { interval }
    }

    async fn publish_heads(&self, bucket: &Bucket, shards: &Shards) {
        let started = clock::now();
        let mut heads = Heads::default();
        let mut coverage = Coverage { author: rand::random(), ..Coverage::default() };
        let mut round = 0;
        let mut renewed = cluster_time();
        let mut has_moved = true;
        loop {
            // Heads are collected more often than written, because a deleted queue takes its progress with it.
            clock::shared_tick(self.step()).await;
            let now = cluster_time();
            let applied = *self.membership.applied().borrow();
            // The first time precedes the heads, and the second one accounts for queues that were just taken over.
            let earlier = self.archiver.status().current_at;
            let changes = self.archiver.take_changed();
            let steady_time = self.known.lock().verdict.steady_time;
            for (queue, completeness) in changes.queues {
                let observed = shards.archive_progress(queue).await.map(|progress| {
                    let unclean =
                        self.cluster.catalog().queue(queue).map(|it| it.assignment.unclean).unwrap_or_default();
                    Observation { progress, completeness, unclean }
                });
                has_moved |= heads.update(queue, observed, cluster_time().max(steady_time));
            }
            coverage.current_at = earlier.min(self.archiver.status().current_at);
            // Markers must not refer to pages in another bucket, because every restore would report them as lost.
            if !heads.is_empty() && !self.archiver.is_bucket_confirmed() {
                continue;
            }
            let current_round = now.as_millis() / millis(self.round_period(started));
            if current_round == round {
                continue;
            }
            round = current_round;
            if has_moved || applied != coverage.applied {
                has_moved = false;
                let catalog = self.cluster.catalog();
                let me = Some(self.cluster.process());
                let uncovered =
                    leaders(&catalog).filter(|(id, it)| it.leader == me && heads.epoch(*id) != Some(it.epoch));
                coverage.applied = applied;
                coverage.first_uncovered = uncovered.map(|(id, _)| id).min();
            }
            // A deposed leader must not vouch for a time at which its successor confirmed messages.
            if !heads.is_empty() && self.catch_up().await {
                let catalog = self.cluster.catalog();
                coverage.confirmed_at =
                    heads.confirm(changes.known_until, |id| Some(catalog.queue(id)?.assignment.epoch));
            }
            if distance(now, renewed) >= REWRITE_PERIOD {
                heads.renew(self.known.lock().verdict.restorable_since());
                renewed = now;
            }
            let history = self.membership.history();
            let written = heads.write(bucket, self.cluster.cluster_number(), coverage.author, &history).await;
            self.report(|known| {
                known.error = written.as_ref().err().map(ToString::to_string);
                if let Ok(pages) = written {
                    known.own.coverage = Coverage { pages, ..coverage };
                }
            })
            .await;
        }
    }

    async fn control(&self, bucket: &Bucket, clock_jumped: &Notify, markers: watch::Sender<Marker>) {
        let started = clock::now();
        let mut controller: Option<Controller<'_>> = None;
        loop {
            // Only this process's memory has the jump until a round records it.
            tokio::select! {
                () = clock::shared_tick(self.round_period(started)) => {}
                () = clock_jumped.notified() => {}
            }
            // By then, the reports of this interval have usually arrived.
            tokio::time::sleep(2 * self.step()).await;
            let term = self.leading_term();
            if controller.as_ref().is_some_and(|controller| Some(controller.term()) != term) {
                controller = None;
            }
            let Some(term) = term else { continue };
            let controller = controller.get_or_insert_with(|| Controller::new(self, bucket, term, started));
            let mut verdict = controller.round().await;
            if verdict.latest.is_some() && verdict.latest == controller.marker().latest() {
                markers.send_replace(controller.marker().clone());
            }
            verdict.error = verdict.error.map(shorten);
            verdict.conflict = verdict.conflict.map(shorten);
            self.report(|known| known.conclude(verdict)).await;
        }
    }

    /// Proves some of the markers that this node has written. A slow proof does not delay the rounds.
    async fn prove(&self, bucket: &Bucket, mut markers: watch::Receiver<Marker>) {
        let mut prover = Prover::default();
        while markers.changed().await.is_ok() {
            // A new controller continues its predecessor's schedule.
            let interval = self.archiver.settings().proof_interval;
            let retry = interval.min(PROOF_RETRY);
            let pause_after = |proof: &Proof| if proof.result.error.is_some() { retry } else { interval };
            let is_recent = |proof: &Proof| distance(cluster_time(), proof.point) < whole_millis(pause_after(proof));
            let last = self.known.lock().verdict.proof.clone();
            if last.as_ref().is_some_and(is_recent) {
                continue;
            }
            if let Some(last) = &last {
                prover.inherit(&last.failures);
            }
            let marker = markers.borrow_and_update().clone();
            let mut pause = retry;
            if let Some((mut result, point)) = prover.prove(bucket, &marker).await.zip(marker.latest()) {
                result.error = result.error.map(shorten);
                let proof = Proof { point, result, failures: prover.failures() };
                pause = pause_after(&proof);
                self.report(|known| known.add_proof(proof)).await;
            }
            tokio::time::sleep(pause).await;
            // The node may no longer be the controller.
            markers.mark_unchanged();
        }
    }

    /// Exchanges reports. It never waits for the bucket, so the view stays current during an outage.
    async fn follow(&self, saved: &SavedWindow, clock_jumped: &Notify) {
        let mut checked = clock::now();
        loop {
            let (reading, jumps) = clock::jumps_since(checked);
            checked = reading.now;
            if !jumps.is_empty() {
                clock_jumped.notify_one();
            }
            self.report(|_| {}).await;
            let reports = self.reports().await;
            let live = self.cluster.live();
            let alive = reports.iter().filter(|(process, _)| live.contains(process));
            let mut nodes: Vec<_> = alive.map(|(_, report)| report.row.clone()).collect();
            nodes.sort_by(|a, b| a.name.cmp(&b.name));
            let newest = reports.into_values().filter_map(|report| report.verdict).max_by_key(|verdict| verdict.term);
            let previous_window = self.known.lock().verdict.window;
            self.known.lock().update(nodes, newest);
            let verdict = self.known.lock().verdict.clone();
            self.archiver.allow_deletion(verdict.may_delete_until.since(cluster_time()), verdict.horizon());
            if verdict.window != previous_window {
                saved.save(verdict.window).await;
            }
            clock::shared_tick(self.step()).await;
        }
    }

    /// Changes this node's report, and gossips it.
    async fn report(&self, change: impl FnOnce(&mut Known)) {
        let status = self.archiver.status();
        let report = {
            let mut known = self.known.lock();
            change(&mut known);
            known.own.row = ArchiveNodeRow {
                name: self.cluster.name().to_owned(),
                queues: status.queues,
                unarchived_bytes: status.unarchived_bytes,
                error: status.error.or_else(|| known.error.clone()).map(shorten),
            };
            document::to_json(&known.own)
        };
        self.membership.set_archive_report(report).await;
    }

    async fn reports(&self) -> BTreeMap<Process, Report> {
        let reports = self.membership.archive_reports().await.into_iter();
        reports.filter_map(|(process, report)| Some((process, serde_json::from_str(&report).ok()?))).collect()
    }

    pub(super) async fn coverages(&self) -> BTreeMap<Process, Coverage> {
        self.reports().await.into_iter().map(|(process, report)| (process, report.coverage)).collect()
    }

    /// The term in which this node is the controller, if it is.
    pub(super) fn leading_term(&self) -> Option<u64> {
        self.membership.quorum().filter(|quorum| quorum.leader == self.cluster.process().node).map(|quorum| quorum.term)
    }
}

fn shorten(text: String) -> String {
    text.chars().take(MAX_TEXT).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: WallTime = WallTime::from_millis(1);
    const SECOND: WallTime = WallTime::from_millis(2);

    fn proof(point: WallTime) -> Proof {
        Proof { point, result: ArchiveProof::default(), failures: Vec::new() }
    }

    /// Concludes a round, and returns the point of the gossiped proof.
    fn round(known: &mut Known, term: u64) -> Option<WallTime> {
        known.conclude(Verdict { term, ..Verdict::default() });
        Some(known.own.verdict.as_ref()?.proof.as_ref()?.point)
    }

    #[test]
    fn a_controller_gossips_the_proof_of_the_newest_term() {
        let mut known = Known::default();
        assert_eq!(round(&mut known, 1), None);
        known.add_proof(proof(FIRST));
        assert_eq!(round(&mut known, 2), Some(FIRST), "a re-election must not lose the proof");
        known.update(Vec::new(), Some(Verdict { term: 3, proof: Some(proof(SECOND)), ..Verdict::default() }));
        // A slow proof ends after the node was deposed.
        known.add_proof(proof(FIRST));
        assert_eq!(round(&mut known, 4), Some(SECOND));
    }
}
