//! Failure detection. A process counts as alive if gossip reports it, unless its streams were reset and its catalog
//! port then accepted no connection. So a killed process is detected within milliseconds, and an unresponsive one through
//! gossip.
//!
//! The controller also requires a majority of the other live nodes to agree (§6.1). Liveness only triggers actions; the
//! catalog decides whether they are safe.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use warren_catalog::health::Path;
use warren_peer::catalog::SuspectReport;
use warren_sockets::is_port_closed;
use warren_types::{NodeId, Process};

use crate::clock;
use crate::config::TICK;
use crate::core::Core;
use crate::gossip::Roster;
use crate::service::to_wire;

/// The delay before each attempt to connect to a suspect. There are several attempts because a dying process closes its
/// streams slightly before its ports.
const PROBE_DELAYS: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(10), Duration::from_millis(30), Duration::from_millis(80)];
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

/// This node's view of the other processes.
pub(crate) struct Liveness {
    me: Process,
    live: watch::Sender<BTreeSet<Process>>,
    /// The live processes without those that the catalog records as cut off or down.
    serving: watch::Sender<BTreeSet<Process>>,
    /// Processes that are alive according to gossip, registered or not, suspected or not.
    gossiped: Mutex<BTreeSet<Process>>,
    links: watch::Sender<Vec<(NodeId, SocketAddr)>>,
    suspicions: Mutex<Suspicions>,
    /// Wakes [`run`] to recompute the live set.
    wake: Notify,
    /// Notifies the controller that liveness may have changed.
    changes: watch::Sender<()>,
    /// The last contact with the Raft leader.
    last_contact: Mutex<Instant>,
    /// The number of messages from the Raft leader that are being handled, which includes writing them to disk.
    in_progress: AtomicUsize,
}

#[derive(Default)]
struct Suspicions {
    /// Processes that this node found dead.
    found: BTreeMap<Process, Instant>,
    /// The gossip heartbeat of each found process at the end of its retention.
    heartbeats: BTreeMap<Process, u64>,
    /// Processes that other nodes reported as dead to this node as the Raft leader.
    reports: BTreeMap<Process, BTreeMap<NodeId, Instant>>,
    probing: BTreeSet<Process>,
}

impl Liveness {
    pub(crate) fn new(me: Process) -> Self {
        Self {
            me,
            live: watch::channel(BTreeSet::from([me])).0,
            serving: watch::channel(BTreeSet::from([me])).0,
            gossiped: Mutex::default(),
            links: watch::channel(Vec::new()).0,
            suspicions: Mutex::default(),
            wake: Notify::new(),
            changes: watch::channel(()).0,
            last_contact: Mutex::new(Instant::now()),
            in_progress: AtomicUsize::new(0),
        }
    }

    /// Registered processes that seem alive, this one always included.
    pub(crate) fn live(&self) -> watch::Receiver<BTreeSet<Process>> {
        self.live.subscribe()
    }

    /// The live processes that can serve clients, this one always included (§6.13).
    pub(crate) fn serving(&self) -> watch::Receiver<BTreeSet<Process>> {
        self.serving.subscribe()
    }

    /// Makes the controller evaluate its view again.
    pub(crate) fn notify(&self) {
        self.changes.send_replace(());
    }

    pub(crate) fn live_list(&self) -> Vec<Process> {
        self.live.borrow().iter().copied().collect()
    }

    pub(crate) fn live_process(&self, node: NodeId) -> Option<Process> {
        self.live.borrow().iter().find(|process| process.node == node).copied()
    }

    /// Records the arrival of a message from a Raft leader. The contact lasts until the guard is dropped, because
    /// handling the message may wait for a slow disk.
    pub(crate) fn begin_contact(&self) -> ContactGuard<'_> {
        self.in_progress.fetch_add(1, Ordering::AcqRel);
        ContactGuard { liveness: self, is_confirmed: false }
    }

    /// The last contact with any Raft leader.
    pub(crate) fn last_leader_contact(&self) -> Instant {
        match self.in_progress.load(Ordering::Acquire) {
            0 => *self.last_contact.lock(),
            _ => Instant::now(),
        }
    }

    /// Whether gossip considers a process dead, or does not know it.
    pub(crate) fn lost(&self, process: &Process) -> bool {
        *process != self.me && !self.gossiped.lock().contains(process)
    }

    /// The addresses of the peer links of all other registered nodes.
    pub(crate) fn links(&self) -> watch::Receiver<Vec<(NodeId, SocketAddr)>> {
        self.links.subscribe()
    }

    /// Subscribes to the changes that the controller must evaluate.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Records that the node `by` found a process dead.
    pub(crate) fn reported(&self, suspect: Process, by: NodeId) {
        if suspect != self.me {
            self.suspicions.lock().reports.entry(suspect).or_default().insert(by, Instant::now());
            self.changes.send_replace(());
        }
    }

    /// Processes that a majority of the other live nodes, this one included, found dead.
    pub(crate) fn confirmed_dead(&self) -> BTreeSet<Process> {
        let suspicions = self.suspicions.lock();
        let suspects: BTreeSet<Process> = suspicions.found.keys().chain(suspicions.reports.keys()).copied().collect();
        let live = self.live.borrow();
        let confirmed = suspects.into_iter().filter(|suspect| {
            let found_it = |node: NodeId| {
                (node == self.me.node && suspicions.found.contains_key(suspect))
                    || suspicions.reports.get(suspect).is_some_and(|by| by.contains_key(&node))
            };
            let others: Vec<NodeId> =
                live.iter().map(|process| process.node).filter(|node| *node != suspect.node).collect();
            2 * others.iter().filter(|node| found_it(**node)).count() > others.len()
        });
        confirmed.collect()
    }

    fn mark_dead(&self, suspect: Process) {
        self.suspicions.lock().found.insert(suspect, Instant::now());
        self.changes.send_replace(());
        self.wake.notify_one();
    }

    /// Removes suspicions that are older than `retention`. `heartbeats` has those of the suspects that gossip counts as
    /// alive. The detector may take longer than the retention, so they remain suspects until their heartbeats advance.
    fn sweep(&self, retention: Duration, heartbeats: &BTreeMap<Process, u64>) {
        let suspicions = &mut *self.suspicions.lock();
        suspicions.found.retain(|suspect, at| {
            let mut is_silent = |now: &u64| suspicions.heartbeats.entry(*suspect).or_insert(*now) == now;
            at.elapsed() < retention || heartbeats.get(suspect).is_some_and(&mut is_silent)
        });
        suspicions.heartbeats.retain(|suspect, _| suspicions.found.contains_key(suspect));
        for by in suspicions.reports.values_mut() {
            by.retain(|_, at| at.elapsed() < retention);
        }
        suspicions.reports.retain(|_, by| !by.is_empty());
    }

    /// Whether a node's streams were reset and its port was then found closed.
    pub(crate) fn has_crashed(&self, node: NodeId) -> bool {
        self.suspicions.lock().found.keys().any(|process| process.node == node)
    }

    fn found(&self) -> Vec<Process> {
        self.suspicions.lock().found.keys().copied().collect()
    }
}

/// See [`Liveness::begin_contact`].
pub(crate) struct ContactGuard<'a> {
    liveness: &'a Liveness,
    is_confirmed: bool,
}

impl ContactGuard<'_> {
    /// Confirms that the message came from the current leader.
    pub(crate) fn confirm(mut self) {
        self.is_confirmed = true;
    }
}

impl Drop for ContactGuard<'_> {
    fn drop(&mut self) {
        if self.is_confirmed {
            *self.liveness.last_contact.lock() = Instant::now();
        }
        self.liveness.in_progress.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Probes a process whose streams were reset. If its port accepts no connection, marks it as dead and notifies the Raft leader.
pub(crate) async fn suspect(core: Arc<Core>, suspect: Process) {
    let liveness = &core.liveness;
    if suspect == liveness.me || !liveness.live.borrow().contains(&suspect) {
        return;
    }
    if !liveness.suspicions.lock().probing.insert(suspect) {
        return;
    }
    let failure = probe_port(&core, suspect.node).await;
    liveness.suspicions.lock().probing.remove(&suspect);
    if let Some(failure) = failure {
        let node = core.catalog.state().name_of(suspect.node);
        match failure {
            PortFailure::Closed => tracing::info!(node, "node is down: its streams were reset and its port is closed"),
            PortFailure::Silent => tracing::info!(node, "node is unreachable: its streams and its port are silent"),
        }
        liveness.mark_dead(suspect);
        report_to_leader(core.clone(), suspect).await;
    }
}

/// Why a suspect's port accepts no connection.
enum PortFailure {
    Closed,
    /// The node or the path to it has failed.
    Silent,
}

async fn probe_port(core: &Core, node: NodeId) -> Option<PortFailure> {
    let Some(address) = core.peers.address(node) else { return Some(PortFailure::Silent) };
    let (round_trip, is_path_faulty) = match core.own_report().paths.get(&node) {
        Some(Path::RoundTrip(round_trip)) => (*round_trip, false),
        None | Some(Path::Refused) => (Duration::ZERO, false),
        Some(_) => (Duration::ZERO, !core.health.latest().assessment.findings.is_empty()),
    };
    for pause in PROBE_DELAYS {
        tokio::time::sleep(pause).await;
        match core.delays.timeout(PROBE_TIMEOUT + round_trip * 2, TcpStream::connect(&address)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) if is_port_closed(&error) => return Some(PortFailure::Closed),
            // If the process still gossips although this path has been faulty for a while, a timeout is no evidence.
            Ok(Err(_)) | Err(_) => return (!is_path_faulty).then_some(PortFailure::Silent),
        }
    }
    None
}

async fn report_to_leader(core: Arc<Core>, suspect: Process) {
    let Some(leader) = core.leader().filter(|leader| *leader != suspect.node && *leader != core.node()) else { return };
    let Ok(mut client) = core.peers.client(leader) else { return };
    let header = Some(core.peers.header(leader));
    let report = SuspectReport { header, suspect: Some(to_wire(suspect, None)) };
    // A lost report is sent again when the leader changes.
    let _ = core.delays.timeout(PROBE_TIMEOUT, client.suspect(report)).await;
}

/// Updates the live processes whenever gossip, the catalog or the suspicions change.
pub(crate) async fn run(core: Arc<Core>) {
    let Some(gossip) = core.gossip() else { return };
    let mut roster = gossip.roster();
    let Some(mut raft) = core.raft().map(crate::raft::Raft::server_metrics) else { return };
    let mut nodes = core.catalog.nodes();
    let mut leader = None;
    let mut last_links = BTreeMap::new();
    let mut foreign = BTreeSet::new();
    let retention = core.config.timing.detector() * 2;
    loop {
        let seen = roster.borrow_and_update().clone();
        let mut suspects = core.liveness.found();
        suspects.retain(|suspect| seen.contains_key(suspect));
        let heartbeats = if suspects.is_empty() { BTreeMap::new() } else { gossip.heartbeats(&suspects).await };
        core.liveness.sweep(retention, &heartbeats);
        nodes.borrow_and_update();
        refresh(&core, &seen, &mut last_links);
        log_foreign_nodes(&core, &seen, &mut foreign);
        let current = raft.borrow_and_update().current_leader.map(NodeId);
        if current != leader {
            leader = current;
            for suspect in core.liveness.found() {
                tokio::spawn(report_to_leader(core.clone(), suspect));
            }
        }
        tokio::select! {
            changed = roster.changed() => if changed.is_err() { return },
            changed = nodes.changed() => if changed.is_err() { return },
            changed = raft.changed() => if changed.is_err() { return },
            () = core.liveness.wake.notified() => {}
            () = clock::tick(TICK) => {}
        }
    }
}

fn refresh(core: &Core, roster: &Roster, last_links: &mut BTreeMap<NodeId, SocketAddr>) {
    let own = core.peers.cluster();
    let mut ours: Vec<_> = roster.values().filter(|seen| own.is_some() && seen.record.cluster() == own).collect();
    // If a node has several processes, the address of the latest one counts.
    ours.sort_by_key(|seen| seen.started);
    let mut seen_live = BTreeSet::from([core.process()]);
    for seen in ours {
        let process = seen.record.process();
        if process.node != core.node() {
            core.peers.set_gossiped_address(process.node, seen.record.catalog);
            last_links.insert(process.node, seen.record.peer);
            seen_live.insert(process);
        }
    }
    core.liveness.gossiped.lock().clone_from(&seen_live);
    let mut links = Vec::new();
    {
        let state = core.catalog.state();
        seen_live.retain(|process| *process == core.process() || state.is_registered(process));
        for node in state.nodes().filter(|node| node.id() != core.node()) {
            let address = last_links.get(&node.id()).copied().or_else(|| node.addresses.peer.parse().ok());
            links.extend(address.map(|address| (node.id(), address)));
        }
    }
    for suspect in core.liveness.found() {
        seen_live.remove(&suspect);
    }
    let mut serving = seen_live.clone();
    for (process, _) in core.catalog.state().impairments().iter().filter(|(_, impairment)| !impairment.is_serving()) {
        serving.retain(|other| other != process || *other == core.process());
    }
    core.liveness.serving.send_if_modified(|current| replace(current, serving));
    let has_changed = core.liveness.live.send_if_modified(|live| replace(live, seen_live));
    core.liveness.links.send_if_modified(|current| replace(current, links));
    if has_changed {
        core.liveness.notify();
        core.review_links();
    }
}

/// Logs each process of another cluster that appears in gossip, once.
fn log_foreign_nodes(core: &Core, roster: &Roster, known: &mut BTreeSet<Process>) {
    let Some(own) = core.peers.cluster() else { return };
    for seen in roster.values() {
        if let Some(theirs) = seen.record.cluster().filter(|theirs| *theirs != own)
            && known.insert(seen.record.process())
        {
            tracing::error!(
                node = seen.record.name,
                at = %seen.record.catalog,
                %theirs,
                %own,
                "ignoring gossip from another cluster with the same name"
            );
        }
    }
}

fn replace<T: PartialEq>(slot: &mut T, value: T) -> bool {
    let changed = *slot != value;
    *slot = value;
    changed
}

#[cfg(test)]
mod tests {
    use warren_types::{Boot, Incarnation};

    use super::*;

    #[test]
    fn a_suspect_stays_dead_until_gossip_agrees_or_hears_from_it() {
        let process = |node| Process { node: NodeId(node), incarnation: Incarnation(1), boot: Boot(1) };
        let liveness = Liveness::new(process(1));
        let dead = process(2);
        let alive = process(3);
        liveness.mark_dead(dead);
        liveness.mark_dead(alive);
        liveness.sweep(Duration::ZERO, &[(dead, 7), (alive, 7)].into());
        liveness.sweep(Duration::ZERO, &[(dead, 7), (alive, 8)].into());
        assert_eq!(liveness.found(), [dead]);
        liveness.sweep(Duration::ZERO, &BTreeMap::new());
        assert_eq!(liveness.found(), []);
    }

    #[test]
    fn contact_with_the_leader_lasts_until_its_message_is_handled() {
        let liveness = Liveness::new(Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) });
        let before = liveness.last_leader_contact();
        let contact = liveness.begin_contact();
        std::thread::sleep(Duration::from_millis(2));
        assert!(liveness.last_leader_contact() > before);
        // A message from a former leader does not count.
        drop(contact);
        assert_eq!(liveness.last_leader_contact(), before);
        liveness.begin_contact().confirm();
        let after = liveness.last_leader_contact();
        assert!(after > before);
        assert_eq!(liveness.last_leader_contact(), after);
    }
}
