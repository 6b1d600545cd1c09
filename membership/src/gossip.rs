//! Gossip (chitchat over UDP) spreads the liveness, addresses and load of nodes. Each node runs its own failure
//! [detector], and nodes may disagree, so gossip only triggers actions and never decides them. [`rounds`] sets the pace.
//!
//! One key holds a process's static data and its cluster. Load, usage and alarms change often, so they have separate
//! keys. Only a node's heaviest queues are listed.
//!
//! A message holds 64 KiB. Chitchat does not split values, and a value that does not fit also blocks all later updates
//! from its node. So this module truncates or splits values that may grow. It also forgets dead processes within
//! minutes, because every message lists them.

mod codec;
pub(crate) mod detector;
mod parts;
mod records;
mod roster;
mod rounds;
pub(crate) mod transport;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use chitchat::transport::Transport;
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, ProtocolVersion, spawn_chitchat,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use warren_catalog::balance::Weights;
use warren_catalog::health::Report;
use warren_store::ClusterId;
use warren_types::{Boot, Incarnation, NodeId, Process};

use crate::config::{MembershipConfig, TICK};
use crate::delays::Delays;
use crate::health::alarms::GossipedAlarm;
use crate::heartbeats::Heartbeats;
use crate::usage::Usage;
use crate::watermarks::{Start, Watermark, Watermarks};
use detector::Detector;
use records::Records;
use roster::RosterKeeper;
use rounds::{QUIET_INTERVAL, Rounds};

const RECORD: &str = "node";
const LOAD: &str = "load";
const ALARMS: &str = "alarms";
const USAGE: &str = "usage";
const LINKS: &str = "links";
const REPORT: &str = "health";
const WATERMARK: &str = "vouched";
const REMEMBERED: &str = "remembered";
const SIZE: &str = "size";
const STEADY: &str = "steady";
pub(crate) const METRICS: &str = "figures";
pub(crate) const ARCHIVE: &str = "archive";
const WEIGHTS: &str = "weights";

/// How long a dead process is remembered. Datagrams list it for half of this time, so frequent
/// restarts do not fill them.
const DEAD_NODE_RETENTION: Duration = Duration::from_secs(4 * 60);

/// A single process that pauses for longer counts as dead each time.
const MAX_TOLERATED_PAUSE: Duration = Duration::from_secs(5);

/// The maximum number of alarms in gossip, and the maximum length of each in characters.
const MAX_ALARMS: usize = 8;
const MAX_ALARM_CHARS: usize = 500;

/// The data that a process announces about itself. The field names are part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) name: String,
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    pub(crate) boot: u64,
    pub(crate) version: String,
    /// The highest cluster version that the process supports (`catalog/version.rs`).
    #[serde(default)]
    pub(crate) reads: u32,
    pub(crate) catalog: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) amqp: String,
    pub(crate) http: String,
    #[serde(default)]
    pub(crate) listeners: Vec<crate::Advertised>,
    /// The node rejects clients, so its listeners must not be advertised.
    #[serde(default)]
    pub(crate) in_maintenance: bool,
    /// The cluster that its data directory belongs to, if any yet.
    pub(crate) cluster: Option<u64>,
    /// The process is shutting down gracefully, and no longer counts as alive.
    pub(crate) leaving: bool,
    /// The process has not yet verified that its disk contains all data that it reported as durable (§5.5).
    #[serde(default)]
    pub(crate) in_doubt: bool,
    /// The last sequence number in the store when the process started. Version 0.1.0 does not send it.
    #[serde(default)]
    pub(crate) found: Option<u64>,
    /// The starts of its disk since the last registration, ending with this one. Releases up to 0.4.0 send none.
    #[serde(default)]
    pub(crate) starts: Vec<Start>,
    /// See [`MembershipConfig::joins_only`].
    #[serde(default)]
    pub(crate) joins_only: bool,
    /// See [`MembershipConfig::former_peers`]. Empty once the node has a cluster.
    #[serde(default)]
    pub(crate) former_peers: Vec<String>,
}

impl Record {
    pub(crate) fn process(&self) -> Process {
        Process { node: NodeId(self.node), incarnation: Incarnation(self.incarnation), boot: Boot(self.boot) }
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.cluster.map(ClusterId)
    }
}

/// How busy a node is, for display and placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The number of queues that the node leads.
    pub queues_led: u64,
    /// Client connections.
    pub connections: u64,
}

/// A process as known from gossip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    /// When the process started, by its own wall clock. The latest process of a node takes precedence.
    pub(crate) started: u64,
    pub(crate) record: Record,
    pub(crate) load: Load,
    pub(crate) alarms: Vec<GossipedAlarm>,
    pub(crate) usage: Usage,
    /// Its measurements, and the nodes that it has a link to.
    pub(crate) report: Report,
}

impl Announcement {
    /// The silence that counts as another pause of a process that is short of CPU time, and not as its death.
    fn tolerated_pause(&self) -> Duration {
        let recurring = self.report.scheduling.recurring;
        if recurring < TICK { Duration::ZERO } else { (recurring * 3).min(MAX_TOLERATED_PAUSE) }
    }

    /// See [`Record::starts`].
    fn starts(&self) -> Vec<Start> {
        let Record { boot, found, starts, .. } = &self.record;
        let only = found.map(|found| Start { boot: Boot(*boot), started: self.started, found });
        if starts.is_empty() { only.into_iter().collect() } else { starts.clone() }
    }
}

/// The processes that are alive according to gossip, always including this one. A node ID may appear several times: the
/// death of an earlier process takes time to detect, and nodes of other clusters may have the same name.
pub(crate) type Roster = BTreeMap<Process, Announcement>;

/// The latest record of each node, by its cluster and ID. It outlasts the node's presence in the roster.
type LastRecords = parking_lot::Mutex<BTreeMap<(Option<u64>, u64), Record>>;

/// This node's gossip instance. Dropping it stops gossip.
pub(crate) struct Gossip {
    shared: Arc<Shared>,
    rounds: AbortHandle,
    own: parking_lot::Mutex<Record>,
    roster: watch::Receiver<Arc<Roster>>,
    last_records: Arc<LastRecords>,
    records: parking_lot::Mutex<Records>,
    /// The largest number of parts that usage was split into so far.
    usage_parts: AtomicUsize,
}

/// The state that [`Gossip`] shares with its [`Rounds`].
struct Shared {
    handle: ChitchatHandle,
    /// The interval of the rounds at the full rate.
    interval: Duration,
    detector: parking_lot::Mutex<Detector<ChitchatId>>,
    is_quiet: AtomicBool,
}

impl Shared {
    fn contact(&self, address: SocketAddr) {
        // This fails only if gossip has ended, which `ended` reports.
        let _ = self.handle.gossip(address);
    }
}

/// The observations that tell how long a process may be silent in gossip.
pub(crate) struct Evidence {
    pub(crate) delays: Arc<Delays>,
    pub(crate) heartbeats: Arc<Heartbeats>,
}

impl Gossip {
    /// Starts gossiping.
    ///
    /// # Errors
    /// If the UDP port cannot be bound.
    pub(crate) async fn start(
        config: &MembershipConfig,
        listen: SocketAddr,
        record: Record,
        remembered: &Watermarks,
        transport: &dyn Transport,
        protocol_version: ProtocolVersion,
        evidence: Evidence,
    ) -> anyhow::Result<Self> {
        let started = record.starts.last().map_or_else(crate::clock::system, |start| start.started);
        let chitchat = ChitchatConfig {
            // Unique to the process, even if the node has a new disk and its boot number restarts at 1. It increases
            // with every start unless the clock is set back.
            chitchat_id: ChitchatId::new(record.name.clone(), started, record.catalog),
            cluster_id: config.cluster_name.clone(),
            gossip_interval: QUIET_INTERVAL,
            listen_addr: listen,
            seed_nodes: config.seeds.clone(),
            failure_detector_config: retention(),
            marked_for_deletion_grace_period: DEAD_NODE_RETENTION,
            catchup_callback: None,
            extra_liveness_predicate: None,
            protocol_version,
        };
        let keys = vec![
            (RECORD.to_owned(), to_json(&record)),
            (LOAD.to_owned(), to_json(&Load::default())),
            (REMEMBERED.to_owned(), to_json(remembered)),
        ];
        let handle = spawn_chitchat(chitchat, keys, transport).await?;
        let shared = Arc::new(Shared {
            handle,
            interval: config.timing.gossip,
            detector: parking_lot::Mutex::default(),
            is_quiet: AtomicBool::new(false),
        });
        let own = Announcement {
            started,
            record: record.clone(),
            load: Load::default(),
            alarms: Vec::new(),
            usage: Usage::default(),
            report: Report::default(),
        };
        let (sender, roster) = watch::channel(Arc::new(Roster::from([(own.record.process(), own)])));
        let last_records = Arc::default();
        let rounds = Rounds {
            shared: Arc::clone(&shared),
            heartbeats: evidence.heartbeats,
            roster: RosterKeeper::new(sender, Arc::clone(&last_records), evidence.delays),
            announced: 0,
        };
        Ok(Self {
            shared,
            rounds: warren_tasks::spawn("roster", rounds.run()).abort_handle(),
            own: parking_lot::Mutex::new(record),
            roster,
            last_records,
            records: parking_lot::Mutex::default(),
            usage_parts: AtomicUsize::new(1),
        })
    }

    /// Subscribes to the live processes and their announcements.
    pub(crate) fn roster(&self) -> watch::Receiver<Arc<Roster>> {
        self.roster.clone()
    }

    /// Starts a round of gossip with an address.
    pub(crate) fn contact(&self, address: SocketAddr) {
        self.shared.contact(address);
    }

    /// Whether all live processes are [steady](crate::heartbeats).
    pub(crate) fn is_quiet(&self) -> bool {
        self.shared.is_quiet.load(Ordering::Relaxed)
    }

    /// Publishes whether this node is [steady](crate::heartbeats).
    pub(crate) async fn set_steady(&self, is_steady: bool) {
        self.set(STEADY, to_json(&is_steady)).await;
    }

    /// How long this node has run without news that each process is alive. A paused process reports its pause only
    /// afterwards. Until then, this is the only sign, and a faulty link does not cause it, because any node relays gossip.
    pub(crate) async fn silences(&self) -> BTreeMap<Process, Duration> {
        let silence = |record: &Record, state: &NodeState| {
            let rounds = self.shared.detector.lock().silence(state.chitchat_id());
            Some((record.process(), self.shared.interval * rounds))
        };
        self.select(silence).await.into_iter().collect()
    }

    /// The latest record of a node of this cluster, even if the node no longer gossips.
    pub(crate) fn last_record(&self, node: NodeId) -> Option<Record> {
        let cluster = self.own.lock().cluster;
        self.last_records.lock().get(&(cluster, node.0)).cloned()
    }

    /// Waits until gossip ends, and returns the reason.
    pub(crate) async fn ended(&self) -> String {
        match self.shared.handle.termination_watcher().await {
            Ok(()) => "no reason given".to_owned(),
            Err(error) => format!("{error:#}"),
        }
    }

    /// Updates and publishes this process's record.
    pub(crate) async fn update_record(&self, change: impl FnOnce(&mut Record)) {
        let record = {
            let mut own = self.own.lock();
            change(&mut own);
            to_json(&*own)
        };
        self.set(RECORD, record).await;
    }

    /// Publishes this node's load.
    pub(crate) async fn set_load(&self, load: &Load) {
        self.set(LOAD, to_json(load)).await;
    }

    /// Publishes this node's alarms.
    pub(crate) async fn set_alarms(&self, alarms: &[String]) {
        let truncated: Vec<String> =
            alarms.iter().take(MAX_ALARMS).map(|alarm| alarm.chars().take(MAX_ALARM_CHARS).collect()).collect();
        self.set(ALARMS, to_json(&truncated)).await;
    }

    /// Publishes the usage of this node's clients.
    pub(crate) async fn set_usage(&self, usage: &Usage) {
        let mut parts = usage.parts();
        // Parts that are no longer needed are emptied.
        let before = self.usage_parts.fetch_max(parts.len(), Ordering::Relaxed);
        parts.resize_with(parts.len().max(before), Usage::default);
        for (number, part) in parts.iter().enumerate() {
            let key = if number == 0 { USAGE.to_owned() } else { format!("{USAGE}-{number}") };
            self.set(&key, to_json(part)).await;
        }
    }

    /// Publishes a report that a service of this node has encoded.
    pub(crate) async fn set_keyed_report(&self, key: &'static str, report: String) {
        self.set(key, report).await;
    }

    /// The latest reports of a cluster's processes, including those that exited recently.
    pub(crate) async fn reports(&self, key: &str, cluster: Option<ClusterId>) -> Vec<(Process, String)> {
        let report = |record: &Record, state: &NodeState| {
            Some((record.process(), state.get(key).filter(|_| record.cluster() == cluster)?.to_owned()))
        };
        self.select(report).await
    }

    /// Publishes the weights of the queues that this node leads.
    pub(crate) async fn set_weights(&self, weights: &Weights) {
        self.set(WEIGHTS, to_json(weights)).await;
    }

    /// The last heartbeat counter that this node has received from each of these processes.
    pub(crate) async fn heartbeats(&self, processes: &[Process]) -> BTreeMap<Process, u64> {
        let all = self.select(|record, state| Some((record.process(), u64::from(state.heartbeat())))).await;
        all.into_iter().filter(|(process, _)| processes.contains(process)).collect()
    }

    /// The weights of the queues that these processes lead.
    pub(crate) async fn weights(&self, processes: &[Process]) -> Weights {
        let text = |record: &Record, state: &NodeState| {
            state.get(WEIGHTS).filter(|_| processes.contains(&record.process())).map(str::to_owned)
        };
        let mut sum = Weights::default();
        for weights in self.select(text).await.iter().filter_map(|text| from_json(text)) {
            sum.merge(weights);
        }
        sum
    }

    /// Publishes the nodes to which this node has a link.
    pub(crate) async fn set_links(&self, links: &BTreeSet<NodeId>) {
        self.set(LINKS, to_json(links)).await;
    }

    /// Publishes this node's measurements.
    pub(crate) async fn set_report(&self, report: &Report) {
        self.set(REPORT, to_json(report)).await;
    }

    /// Publishes the sequence number up to which this node's store is durable (§5.5).
    pub(crate) async fn set_watermark(&self, sequence: u64) {
        self.set(WATERMARK, to_json(&sequence)).await;
    }

    /// The watermarks of a cluster's nodes, merged from the announcements of all of them.
    pub(crate) async fn watermarks(&self, cluster: Option<ClusterId>) -> Watermarks {
        let parse = |record: &Record, state: &NodeState| {
            if record.cluster() != cluster {
                return None;
            }
            let of_others: Watermarks = state.get(REMEMBERED).and_then(from_json).unwrap_or_default();
            let own = state.get(WATERMARK).and_then(from_json).unwrap_or(0);
            let own =
                Watermark { process: record.process(), started: state.chitchat_id().generation_id, sequence: own };
            Some(((!record.in_doubt).then_some(own), of_others))
        };
        let announced = self.select(parse).await;
        let mut watermarks = Watermarks::default();
        announced.iter().flat_map(|(_, of_others)| of_others.iter()).for_each(|watermark| watermarks.note(watermark));
        // A node's own watermark is applied last, because it identifies the node's current disk. A node in doubt has
        // not reported one yet.
        announced.iter().filter_map(|(own, _)| *own).for_each(|watermark| watermarks.note(watermark));
        watermarks
    }

    /// Whether any node of the cluster remembers a newer state of this process's disk than it had at one of its starts.
    pub(crate) async fn knows_newer_disk(&self) -> bool {
        let own = self.own.lock().clone();
        let remembered = |record: &Record, state: &NodeState| {
            state.get(REMEMBERED).filter(|_| record.cluster == own.cluster).and_then(from_json::<Watermarks>)
        };
        self.select(remembered).await.iter().any(|it| it.is_rollback(own.process().member(), &own.starts))
    }

    /// Publishes the last known watermarks of the nodes that are down.
    pub(crate) async fn set_remembered(&self, watermarks: &Watermarks) {
        self.set(REMEMBERED, to_json(watermarks)).await;
    }

    /// Announces the number of nodes in this node's current catalog.
    pub(crate) async fn set_size(&self, nodes: usize) {
        self.set(SIZE, to_json(&nodes)).await;
    }

    /// The highest number of nodes that a live process of the cluster has announced.
    pub(crate) async fn size(&self, cluster: Option<ClusterId>) -> Option<usize> {
        let roster = self.roster.borrow().clone();
        let announced = |record: &Record, state: &NodeState| {
            from_json::<usize>(state.get(SIZE)?)
                .filter(|_| record.cluster() == cluster && roster.contains_key(&record.process()))
        };
        self.select(announced).await.into_iter().max()
    }

    /// The highest cluster version that all of these processes support; 0 if one of them is missing from gossip.
    pub(crate) fn readable(&self, processes: impl Iterator<Item = Process>) -> u32 {
        let roster = self.roster.borrow();
        processes.map(|process| roster.get(&process).map_or(0, |seen| seen.record.reads)).min().unwrap_or(0)
    }

    /// The other live nodes of a cluster, except those in doubt about their disks.
    pub(crate) fn others_of(&self, cluster: Option<ClusterId>, own: NodeId) -> BTreeSet<NodeId> {
        let roster = self.roster.borrow();
        let ours = roster.values().filter(|seen| seen.record.cluster() == cluster && !seen.record.in_doubt);
        ours.map(|seen| seen.record.process().node).filter(|node| *node != own).collect()
    }

    /// The nodes of a cluster that are still in doubt about their disks (§5.5), with their names.
    pub(crate) fn doubtful(&self, cluster: Option<ClusterId>) -> BTreeMap<NodeId, String> {
        let roster = self.roster.borrow();
        let ours = roster.values().filter(|seen| seen.record.cluster() == cluster && seen.record.in_doubt);
        ours.map(|seen| (seen.record.process().node, seen.record.name.clone())).collect()
    }

    /// The names of a cluster's nodes whose disks are older than their `remembered` watermarks, each with its
    /// `in_doubt` flag.
    pub(crate) fn outdated(&self, cluster: Option<ClusterId>, remembered: &Watermarks) -> Vec<(String, bool)> {
        let roster = self.roster.borrow();
        let ours = roster.values().filter(|seen| seen.record.cluster() == cluster);
        let outdated = ours.filter(|seen| remembered.is_rollback(seen.record.process().member(), &seen.starts()));
        outdated.map(|seen| (seen.record.name.clone(), seen.record.in_doubt)).collect()
    }

    /// Applies `select` to all known processes, including those that exited recently.
    async fn select<T>(&self, select: impl Fn(&Record, &NodeState) -> Option<T>) -> Vec<T> {
        self.shared.handle.with_chitchat(|chitchat| self.records.lock().select(chitchat.node_states(), &select)).await
    }

    async fn set(&self, key: &str, value: String) {
        self.shared.handle.with_chitchat(|chitchat| chitchat.self_node_state().set(key, &value)).await;
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        self.rounds.abort();
        self.shared.handle.abort();
    }
}

/// Chitchat's detector decides only whom its own rounds contact, and when it forgets a process.
fn retention() -> FailureDetectorConfig {
    FailureDetectorConfig {
        max_interval: QUIET_INTERVAL * 2,
        initial_interval: QUIET_INTERVAL,
        dead_node_grace_period: DEAD_NODE_RETENTION,
        ..FailureDetectorConfig::default()
    }
}

fn to_json<T: Serialize + ?Sized>(value: &T) -> String {
    // Serializing strings, numbers and addresses cannot fail.
    serde_json::to_string(value).unwrap_or_default()
}

fn from_json<T: for<'a> Deserialize<'a>>(text: &str) -> Option<T> {
    serde_json::from_str(text).ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod scale;
