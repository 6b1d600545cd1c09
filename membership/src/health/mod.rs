//! Measures this node's disk, connections and scheduling delay, gossips the results, and runs the health model
//! on the reports of all nodes (§6.13). The model itself is [`warren_catalog::health`].

pub(crate) mod alarms;
mod disk;
mod gauge;
pub(crate) mod loss;
mod paths;
mod scheduling;
mod steadiness;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_catalog::health::{Assessment, Monitor, Path, Report, SchedulingDelay, explained_time, lease_gap};
use warren_types::{NodeId, Process};

use crate::clock;
use crate::core::Core;
use crate::gossip::{Gossip, Roster};
use gauge::Gauge;
use loss::Exchanges;
use paths::Paths;
use scheduling::{RunQueue, SchedulingWindow};
use steadiness::Steadiness;

const PERIOD: Duration = Monitor::PERIOD;
/// A latency is gossiped again when it has changed by this much, and by an eighth.
const NOTABLE_CHANGE: Duration = Duration::from_millis(5);
/// A node that answers requests is reported as missing from gossip after this much observed time.
const UNHEARD_AFTER: Duration = Duration::from_millis(1_400);
/// The longest scheduling delay of a peer to allow for. Its last report may follow a single long pause.
const MAX_PEER_DELAY: Duration = Duration::from_secs(5);
/// How long the cluster may take to find that a node is cut off, unless scheduling delays postpone that.
const VERDICT_WITHIN: Duration = Duration::from_secs(5);

/// This node's measurements and conclusions.
#[derive(Default)]
pub(crate) struct Health {
    disk: Arc<Mutex<Gauge>>,
    paths: Paths,
    exchanges: Arc<Exchanges>,
    /// The nodes to which this node has a working link; `None` until it begins to connect.
    links: Mutex<Option<BTreeSet<NodeId>>>,
    latest: Mutex<Arc<Observation>>,
    /// Since when this node's replication links have reached no majority of the live nodes.
    in_minority_since: Mutex<Option<Instant>>,
}

/// The result of one observation.
#[derive(Default)]
pub(crate) struct Observation {
    pub(crate) assessment: Assessment,
    /// The reports of the live processes, including this one.
    pub(crate) reports: BTreeMap<Process, Report>,
    /// The nodes that answer requests but are missing from gossip, each with the observed time for which it has been.
    unheard: BTreeMap<NodeId, Duration>,
    /// The longest scheduling delay of this node.
    own_delay: Duration,
    /// The same for each other node, from its last report, and at most [`MAX_PEER_DELAY`]. Gossip may lose a node because
    /// of that very delay.
    peer_delays: BTreeMap<NodeId, Duration>,
}

/// What the live nodes know about the membership port of a node that is missing from gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// Some node gets answers from it.
    Answers,
    /// No node gets answers. Its process may be cut off, frozen, or gone with its machine.
    Silent,
    /// All nodes find its port closed.
    Closed,
}

impl Observation {
    pub(crate) fn presence(&self, node: NodeId) -> Presence {
        let paths: Vec<Path> = self.reports.values().filter_map(|report| report.paths.get(&node)).copied().collect();
        if paths.iter().any(|path| path.is_answered()) {
            Presence::Answers
        } else if !paths.is_empty() && paths.iter().all(|path| *path == Path::Refused) {
            Presence::Closed
        } else {
            Presence::Silent
        }
    }

    pub(crate) fn unheard(&self) -> impl Iterator<Item = NodeId> {
        let needed = |node: NodeId| UNHEARD_AFTER.saturating_add(explained_time(self.delay_with(node)));
        self.unheard.iter().filter(move |(node, age)| **age >= needed(**node)).map(|(node, _)| *node)
    }

    /// The scheduling delay of both ends of an exchange with this peer.
    fn delay_with(&self, peer: NodeId) -> Duration {
        self.own_delay.saturating_add(self.peer_delays.get(&peer).copied().unwrap_or_default())
    }

    /// The highest such delay with any live node.
    fn longest_delay(&self) -> Duration {
        self.reports.keys().map(|process| self.delay_with(process.node)).max().unwrap_or_default()
    }
}

impl Health {
    pub(crate) fn latest(&self) -> Arc<Observation> {
        Arc::clone(&self.latest.lock())
    }

    /// The counters that gossip's transport updates.
    pub(crate) fn exchanges(&self) -> Arc<Exchanges> {
        Arc::clone(&self.exchanges)
    }

    /// The nodes to which this node has a working replication link; `None` until it begins to connect.
    pub(crate) fn links(&self) -> Option<BTreeSet<NodeId>> {
        self.links.lock().clone()
    }

    pub(crate) fn set_links(&self, links: BTreeSet<NodeId>) {
        *self.links.lock() = Some(links);
    }

    fn set_in_minority(&self, is_in_minority: bool) {
        let mut since = self.in_minority_since.lock();
        if !is_in_minority {
            *since = None;
        } else if since.is_none() {
            *since = Some(Instant::now());
        }
    }
}

impl Core {
    /// This node's last measurements.
    pub(crate) fn own_report(&self) -> Report {
        self.health.latest().reports.get(&self.process()).cloned().unwrap_or_default()
    }

    /// Notes whether this node reaches a majority of the live nodes. A link alone does not show that: an idle one, as to a
    /// witness, survives the loss of large packets.
    pub(crate) fn review_links(&self) {
        let live = self.liveness.live_list();
        let links = self.health.links().unwrap_or_default();
        let paths = self.own_report().paths;
        let is_broken = |node: &NodeId| matches!(paths.get(node), Some(Path::Silent | Path::DropsLargePackets));
        let is_reached = |node: &NodeId| *node == self.node() || (links.contains(node) && !is_broken(node));
        let reached = live.iter().filter(|process| is_reached(&process.node)).count();
        self.health.set_in_minority(reached * 2 <= live.len());
    }

    /// See [`crate::Membership::may_be_cut_off`].
    pub(crate) fn may_be_cut_off(&self) -> bool {
        let since = *self.health.in_minority_since.lock();
        since.is_some_and(|since| since.elapsed() < self.verdict_timeout())
    }

    /// See [`crate::Membership::verdict_timeout`].
    pub(crate) fn verdict_timeout(&self) -> Duration {
        let postponed_by = explained_time(self.health.latest().longest_delay());
        postponed_by.saturating_add(VERDICT_WITHIN + self.delays.allowance())
    }

    /// See [`crate::Membership::may_serve_elsewhere`].
    pub(crate) fn may_serve_elsewhere(&self) -> bool {
        let latest = self.health.latest();
        let voters = self.voters();
        let may_serve = |node: &&NodeId| match latest.reports.iter().find(|(process, _)| process.node == **node) {
            Some((_, report)) => report.lease_gap.is_zero(),
            None => latest.presence(**node) != Presence::Closed,
        };
        voters.iter().filter(may_serve).count() * 2 > voters.len()
    }
}

/// Observes until membership stops.
pub(crate) async fn run(core: Arc<Core>) {
    let Some(gossip) = core.gossip() else { return };
    warren_tasks::spawn("disk-probe", disk::probe(core.clone()));
    warren_tasks::spawn("path-probes", paths::probe_all(core.clone()));
    let mut monitor = Monitor::default();
    let mut published = Report::default();
    let mut run_queue = RunQueue::default();
    let mut scheduling_window = SchedulingWindow::default();
    let mut steadiness = Steadiness::default();
    let mut observed_at = Instant::now();
    let mut due = clock::tick(PERIOD).deadline();
    loop {
        tokio::time::sleep_until(due).await;
        let scheduling = scheduling_window.sample(run_queue.take_wait().max(due.elapsed()));
        let observed_time = scheduling.observed_time(observed_at.elapsed());
        observed_at = Instant::now();
        // Set now, so that a pause during the observation makes the next one late.
        due = clock::tick(PERIOD).deadline();
        let own = measure(&core, gossip, scheduling);
        if let Some(latency) = own.sync.filter(|_| core.lease.start().is_none()) {
            core.delays.synced(latency);
        }
        let before = core.health.latest();
        if is_news(&own, &published) {
            gossip.set_report(&own).await;
            published.clone_from(&own);
        }
        let live = core.liveness.live_list();
        let silences = gossip.silences().await;
        let roster = gossip.roster().borrow().clone();
        let unheard = age_unheard(&own, &roster, &before, observed_time);
        let mut reports = BTreeMap::new();
        for process in live {
            let Some(seen) = roster.get(&process) else { continue };
            let silence = silences.get(&process).copied().unwrap_or_default();
            let overdue = whole_micros(silence.saturating_sub(core.config.timing.gossip * 2));
            reports.insert(process, Report { overdue, ..seen.report.clone() });
        }
        let mut peer_delays = before.peer_delays.clone();
        for (process, report) in &reports {
            peer_delays.insert(process.node, report.scheduling.longest.min(MAX_PEER_DELAY));
        }
        peer_delays.retain(|node, _| *node != core.node() && core.catalog.state().node(*node).is_some());
        reports.insert(core.process(), own);
        let assessment = monitor.observe(&reports, observed_time);
        let now = Arc::new(Observation { assessment, reports, unheard, own_delay: scheduling.longest, peer_delays });
        *core.health.latest.lock() = Arc::clone(&now);
        core.review_links();
        if now.assessment.impaired != before.assessment.impaired || now.assessment.apart != before.assessment.apart {
            core.liveness.notify();
        }
        alarms::log_changes(&core.catalog, &before, &now);
        gossip.set_steady(steadiness.observe(&core)).await;
    }
}

/// Adds the observed time for each node that answers requests but is missing from gossip, and forgets the others.
fn age_unheard(
    own: &Report,
    roster: &Roster,
    before: &Observation,
    observed_time: Duration,
) -> BTreeMap<NodeId, Duration> {
    let mut unheard = BTreeMap::new();
    for (node, path) in &own.paths {
        if path.is_answered() && roster.keys().all(|process| process.node != *node) {
            let age = before.unheard.get(node).map_or(PERIOD, |age| age.saturating_add(observed_time));
            unheard.insert(*node, age);
        }
    }
    unheard
}

/// Rounds down to the resolution of gossip, so that this node judges its own report as the other nodes do.
fn whole_micros(duration: Duration) -> Duration {
    Duration::from_micros(clock::micros(duration))
}

fn measure(core: &Core, gossip: &Gossip, scheduling: SchedulingDelay) -> Report {
    let live: BTreeSet<Process> = core.liveness.live_list().into_iter().collect();
    let roster = gossip.roster().borrow().clone();
    let addresses = roster.iter().filter(|(process, _)| live.contains(process) && process.node != core.node());
    let losses = core.health.exchanges.sample(addresses.map(|(process, seen)| (process.node, seen.record.catalog)));
    let mut paths = core.health.paths.sample();
    for (node, percent) in losses {
        if let Some(path @ Path::RoundTrip(_)) = paths.get_mut(&node) {
            *path = Path::Lossy(percent);
        }
    }
    let expired_for = core.lease.expired_for();
    Report {
        sync: core.health.disk.lock().sample(),
        tolerance: whole_micros(core.config.timing.tolerance),
        lease_gap: if core.lease.is_released() { Duration::ZERO } else { lease_gap(expired_for) },
        has_gossip_backlog: core.health.exchanges.has_backlog(),
        scheduling,
        overdue: Duration::ZERO,
        paths,
        links: core.health.links(),
    }
}

/// Whether a report differs enough from the published one. Latencies vary all the time, and every change is gossiped.
fn is_news(own: &Report, published: &Report) -> bool {
    let differs = |one: Duration, other: Duration| one.abs_diff(other) > NOTABLE_CHANGE.max(one.max(other) / 8);
    let has_changed = |(node, path): (&NodeId, &Path)| match (path, published.paths.get(node)) {
        (Path::RoundTrip(one), Some(Path::RoundTrip(other))) => differs(*one, *other),
        (path, before) => Some(path) != before,
    };
    let sync_has_changed = match (own.sync, published.sync) {
        (Some(one), Some(other)) => differs(one, other),
        (one, other) => one != other,
    };
    sync_has_changed
        || own.tolerance != published.tolerance
        || own.lease_gap != published.lease_gap
        || own.has_gossip_backlog != published.has_gossip_backlog
        || own.paths.len() != published.paths.len()
        || differs(own.scheduling.longest, published.scheduling.longest)
        || differs(own.scheduling.recurring, published.scheduling.recurring)
        || own.paths.iter().any(has_changed)
}
