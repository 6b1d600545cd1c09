//! Cluster membership: which nodes belong to the cluster, which are alive, and the catalog that they agree on.
//!
//! * `core.rs`: the parts that all tasks share, among them `identity.rs`, `lifecycle.rs` and `handles.rs`.
//! * `raft/`: replicates the catalog, whose state machine is [`warren_catalog`].
//! * `heartbeats.rs`, `gossip.rs`, `liveness.rs`: failure detection. `discovery.rs`: nodes that gossip does not show.
//! * `lease/`: node leases (§6.7). `controller.rs`: elections of queue leaders (§6). `elections.rs`: elections of the
//!   catalog leader. `balancer.rs`: moves of replicas.
//! * `health/`: measures disks and connections (§6.13). `succession.rs`: keeps the catalog's leader a healthy node.
//! * `start.rs`: startup. `form.rs`: forming a new cluster. `join.rs`: joining and registration. `waiting.rs`: the
//!   reason why a node cannot serve yet. `leave.rs`: graceful shutdown. `resign.rs`: leaving permanently.
//! * `rollback.rs`, `watermarks.rs`: detection of rolled-back disks (§5.5). `forks.rs`: nodes with another history.
//! * `clock.rs`: the clocks. `cluster_time/`: compares the wall clock with those of the other nodes (§6.12).
//! * `raft_leader.rs`: the requests that the Raft leader handles; `service.rs` and `peers.rs` are their gRPC server and
//!   clients.
//! * `endpoints.rs`: the addresses that nodes advertise to clients. `reports.rs`: load, alarms and metrics.
//! * `probe.rs`: queries a node from outside the cluster.
//! * `recover.rs`: recovery of a cluster that has lost its majority permanently.
//! * `propose.rs`: batching of commands and their forwarding to the leader. `read_index.rs`: current reads.
//!
//! Membership has its own runtime (`runtime.rs`) and its own address (UDP for gossip, TCP for the catalog), so that a busy
//! broker delays neither heartbeats nor leases.

pub mod clock;
pub mod config;
pub mod invariant_checks;

mod balancer;
mod cluster_time;
mod controller;
mod core;
mod delays;
mod discovery;
mod elections;
mod endpoints;
mod error;
mod forks;
mod form;
mod gossip;
mod handles;
mod health;
mod heartbeats;
mod identity;
mod join;
mod lease;
mod leave;
mod lifecycle;
mod liveness;
mod peers;
mod probe;
mod propose;
mod raft;
mod raft_leader;
mod read_index;
mod recover;
mod removal;
mod reports;
mod resign;
mod rollback;
mod runtime;
mod service;
mod start;
mod succession;
mod usage;
mod view;
mod waiting;
mod watermarks;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLockReadGuard};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use warren_catalog::balance::Conditions;
use warren_catalog::health::Report;
use warren_catalog::{Capability, Change, Command, Led, Outcome, Refusal, State};
use warren_store::{ClusterId, Database};
use warren_types::{Damage, Moment, NodeId, Process, QueueId};

use crate::core::Core;
use crate::raft::watched::Watch;
use crate::start::Prepared;

pub use crate::config::{AutomaticRebalance, BalancingSettings, MembershipConfig, Timing};
pub use crate::discovery::Discovery;
pub use crate::endpoints::{Advertised, Endpoint};
pub use crate::error::MembershipError;
pub use crate::gossip::Load;
pub use crate::probe::{NodeInfo, ProbeError, probe};
pub use crate::propose::ProposeError;
pub use crate::raft::history::History;
pub use crate::recover::{Recovery, recovery, stored_catalog};
pub use crate::resign::ResignError;
pub use crate::usage::{QuotaReport, QuotaUse, Usage};
pub use crate::view::{NodeView, Quorum, RaftRole};

/// Receives catalog changes. The methods are called in log order, from one task, under a read lock of the state: use
/// the `state` argument instead of [`Membership::state`], return quickly, and never block.
///
/// The first state passed is the one that contains this process's registration. The states that a starting node replays
/// are older than its stored data, and are skipped.
pub trait Observer: Send + Sync {
    /// Called when the whole state was replaced: at startup, or by a snapshot.
    fn reset(&self, state: &State);

    /// Called after `changes` were applied, with the resulting state.
    fn applied(&self, state: &State, changes: &[Change]);
}

/// The name of the memory alarm. A node with this alarm gets no new replicas.
pub const MEMORY_ALARM: &str = "memory";
/// The name of the disk alarm. A node with this alarm gets no new replicas.
pub const DISK_ALARM: &str = "disk";

/// How long a stopping node waits for a write in progress.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A shared handle to a node's membership. Dropping the last clone stops it like a crash, without notifying the other
/// nodes.
#[derive(Clone)]
pub struct Membership {
    inner: Arc<Inner>,
}

struct Inner {
    core: Arc<Core>,
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
    prepared: Mutex<Option<Prepared>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}

impl Membership {
    /// Reads this node's identity, stores its new boot number durably, and binds the membership address. Requests are
    /// not served until [`Self::join`].
    ///
    /// # Errors
    /// If the address is in use or the store fails.
    pub fn open(config: MembershipConfig, database: Arc<Database>) -> Result<Self, MembershipError> {
        let (core, prepared) = start::prepare(config, database)?;
        // Created last: an error above would drop it inside the caller's runtime, which panics.
        let runtime = runtime::build().map_err(|error| MembershipError::Listen { address: core.address(), error })?;
        Ok(Self::new(core, prepared, runtime.handle().clone(), Some(runtime)))
    }

    /// Like [`Self::open`], but all tasks run on the caller's runtime, and end only with it. A simulation drives that runtime.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_on(handle: Handle, config: MembershipConfig, database: Arc<Database>) -> Result<Self, MembershipError> {
        let (core, prepared) = start::prepare(config, database)?;
        Ok(Self::new(core, prepared, handle, None))
    }

    fn new(core: Arc<Core>, prepared: Prepared, handle: Handle, runtime: Option<Runtime>) -> Self {
        let inner = Inner { core, handle, runtime: Mutex::new(runtime), prepared: Mutex::new(Some(prepared)) };
        Self { inner: Arc::new(inner) }
    }

    /// Forms, joins or rejoins the cluster, and registers this boot (§1). Returns when the local catalog has applied
    /// the registration; until then, the node must not answer any peer about a queue. A new node also waits, with a
    /// timeout, for the expected number of nodes. `damaged` lists the damage in this node's replicas (§5.4).
    ///
    /// # Errors
    /// If the cluster rejects this node, or this node belongs to another cluster.
    pub async fn join(
        &self,
        observer: Arc<dyn Observer>,
        damaged: Vec<(QueueId, Damage)>,
    ) -> Result<(), MembershipError> {
        self.spawn_join(observer, damaged)?.await.map_err(|_| MembershipError::Stopped)?
    }

    // An `async fn` is compiled in the crate that awaits it. This function and `spawn_resign` keep Raft and gossip in
    // this crate, which is optimized: see docs/internals/decisions/0001-build-profiles.md.
    fn spawn_join(
        &self,
        observer: Arc<dyn Observer>,
        damaged: Vec<(QueueId, Damage)>,
    ) -> Result<JoinHandle<Result<(), MembershipError>>, MembershipError> {
        let prepared = self.inner.prepared.lock().take().ok_or(MembershipError::Stopped)?;
        let core = self.inner.core.clone();
        Ok(self.inner.handle.spawn(async move { start::run(core, prepared, observer, &damaged).await }))
    }

    /// Instead of [`Self::join`]: removes this node from its cluster permanently, and stops. The node's data is
    /// obsolete afterwards, unless the node was the only member.
    ///
    /// # Errors
    /// If the node has the last copy of a queue, or no majority confirms the removal within `timeout`.
    pub async fn resign(self, timeout: Duration) -> Result<(), ResignError> {
        let resigned = self.spawn_resign(Instant::now() + timeout)?.await;
        self.end().await;
        resigned.map_err(|_| MembershipError::Stopped)?
    }

    fn spawn_resign(&self, deadline: Instant) -> Result<JoinHandle<Result<(), ResignError>>, MembershipError> {
        let prepared = self.inner.prepared.lock().take().ok_or(MembershipError::Stopped)?;
        Ok(self.inner.handle.spawn(resign::run(self.inner.core.clone(), prepared, deadline)))
    }

    /// This process.
    #[must_use]
    pub fn process(&self) -> Process {
        self.inner.core.process()
    }

    /// The address at which other nodes reach this node's gossip and catalog.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.inner.core.address()
    }

    /// The cluster that this node belongs to, if any yet.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.inner.core.peers.cluster()
    }

    /// The reason why this node cannot serve yet, as text for operators: for example, nodes that are down or a
    /// duplicate name. `None` if it is not waiting.
    #[must_use]
    pub fn waits_for(&self) -> Option<String> {
        self.inner.core.waits_for()
    }

    /// The catalog as applied on this node. Changes cannot be applied while the guard is held.
    pub fn state(&self) -> RwLockReadGuard<'_, State> {
        self.inner.core.catalog.state()
    }

    /// The history of the catalog as applied on this node (§5.5).
    #[must_use]
    pub fn history(&self) -> History {
        self.inner.core.catalog.history.lock().clone()
    }

    /// The index up to which this node has applied the catalog's log.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.core.catalog.applied()
    }

    /// Waits until this node has applied all changes that were committed before the call, and has notified its observer.
    /// Returns `false` if the Raft leader does not confirm that in time. Requires catalog version 9.
    pub async fn try_catch_up(&self) -> bool {
        self.inner.core.proposals.readers().catch_up().await
    }

    /// Proposes a command. Returns when every lease holder has applied it (§6.7), and this node has applied it and
    /// notified its observer.
    ///
    /// # Errors
    /// If the catalog refuses the command, or no leader accepts it in time. In the latter case it may still be applied
    /// later.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        let command = self.for_cluster_version(command)?;
        self.submit(command).await
    }

    /// Like [`Membership::propose`], but also returns the changes that the command made.
    ///
    /// # Errors
    /// As [`Membership::propose`].
    pub async fn propose_with_changes(&self, command: Command) -> Result<(Outcome, Vec<Change>), ProposeError> {
        let command = self.for_cluster_version(command)?;
        let watch = Watch::of(&self.inner.core, &command);
        let outcome = self.submit(command).await?;
        // This fails only for a command that cannot be encoded, and such a command is refused above.
        Ok((outcome, watch.map(|watch| watch.changes()).unwrap_or_default()))
    }

    async fn submit(&self, command: Command) -> Result<Outcome, ProposeError> {
        let core = &self.inner.core;
        let deadline = Instant::now() + core.config.timing.propose;
        core.proposals.submit(command, deadline).await
    }

    /// The command in a form that all nodes can read, since they may run different versions.
    fn for_cluster_version(&self, command: Command) -> Result<Command, ProposeError> {
        let version = self.state().version();
        self.state().check_pattern_support(&command).map_err(|error| ProposeError::Unavailable(error.to_string()))?;
        match command {
            Command::Attributed { user, command } => {
                Ok(Command::Attributed { user, command: Box::new(self.for_cluster_version(*command)?) })
            }
            Command::DeclareQueue(declare) => {
                let declare = declare.with_compatible_locator();
                self.state().check_distribution_support(&declare).map_err(ProposeError::Refused)?;
                Ok(Command::DeclareQueue(declare))
            }
            Command::DeclareExchange(declare) if declare.kind.version() > version => {
                Err(ProposeError::Refused(Refusal::UnknownExchangeType(declare.kind.name().to_owned())))
            }
            Command::SuperStream(_) if !self.state().supports(Capability::SuperStreamCommands) => Err(
                ProposeError::Unavailable("super streams cannot be changed until all nodes are upgraded".to_owned()),
            ),
            Command::ApplyPolicies { revision, policies } => {
                let policies = policies.into_iter().map(|policy| policy.for_version(version)).collect();
                self.with_readable_policies(Command::ApplyPolicies { revision, policies })
            }
            other => self.with_readable_policies(other),
        }
    }

    fn with_readable_policies(&self, command: Command) -> Result<Command, ProposeError> {
        let text =
            "these policies use features that some nodes do not support: apply them after all nodes are upgraded";
        let is_readable = self.state().reads_policies_of(&command);
        is_readable.then_some(command).ok_or_else(|| ProposeError::Unavailable(text.to_owned()))
    }

    /// The expiry of this node's lease (§6.7); `Moment(0)` if it has none.
    #[must_use]
    pub fn lease(&self) -> watch::Receiver<Moment> {
        self.inner.core.lease.watch_end()
    }

    /// Waits for a lease that is requested after this call. The node has then applied all earlier changes (§6.7).
    pub fn next_renewal(&self) -> impl Future<Output = ()> + Send + use<> {
        let now = clock::now();
        let mut start = self.inner.core.lease.watch_start();
        async move {
            // This fails only when the node stops.
            let _ = start.wait_for(|start| *start >= Some(now)).await;
        }
    }

    /// The time to add to timeouts while this node or its cluster is slow (§6.14); otherwise zero.
    #[must_use]
    pub fn allowance(&self) -> Duration {
        self.inner.core.delays.allowance()
    }

    /// Whether all nodes have recently seen no fault, so that they exchange little more than heartbeats (§6.15).
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.inner.core.is_quiet()
    }

    /// How long this process has been kept from running since its start, in pauses that endanger a lease.
    #[must_use]
    pub fn paused(&self) -> Duration {
        self.inner.core.delays.paused()
    }

    /// The end of this node's last lease, if it has none now.
    #[must_use]
    pub fn expired_lease(&self) -> Option<Moment> {
        Some(self.inner.core.lease.end()).filter(|until| *until <= clock::now())
    }

    /// The alarm for a system clock that the other nodes contradict (§6.12).
    #[must_use]
    pub fn clock_alarm(&self) -> watch::Receiver<Option<String>> {
        self.inner.core.clocks.alarm()
    }

    /// The registered processes that seem alive and are not cut off (§6.13), always including this one.
    #[must_use]
    pub fn live(&self) -> watch::Receiver<BTreeSet<Process>> {
        self.inner.core.liveness.serving()
    }

    /// The reason why the other nodes work without this process although it has a lease, as text for operators.
    #[must_use]
    pub fn exclusion(&self) -> Option<String> {
        let core = &self.inner.core;
        let is_excluded = {
            let state = core.catalog.state();
            // A primary that could not be replaced serves its clients alone.
            state.impairments().get(&core.process()).is_some_and(|impairment| !impairment.is_serving())
                && state.groups().all(|(_, _, primary)| primary != core.node())
        };
        is_excluded.then(|| core.own_faults().unwrap_or_else(|| "the other nodes cannot reach this node".to_owned()))
    }

    /// Whether this node has recently lost its connections to most live nodes, so that the fault may be its own.
    #[must_use]
    pub fn may_be_cut_off(&self) -> bool {
        self.inner.core.may_be_cut_off()
    }

    /// How long the cluster may take to find that a node or a link has failed.
    #[must_use]
    pub fn verdict_timeout(&self) -> Duration {
        self.inner.core.verdict_timeout()
    }

    /// Whether a majority may be serving clients without this node. It is not if too many nodes have stopped or lack a lease.
    #[must_use]
    pub fn may_serve_elsewhere(&self) -> bool {
        self.inner.core.may_serve_elsewhere()
    }

    /// This node's last measurements of its disk and connections.
    #[must_use]
    pub fn measurements(&self) -> Report {
        self.inner.core.own_report()
    }

    /// All other registered nodes with the addresses of their peer links.
    #[must_use]
    pub fn peers(&self) -> watch::Receiver<Vec<(NodeId, SocketAddr)>> {
        self.inner.core.liveness.links()
    }

    /// All nodes of the cluster, for display.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeView> {
        view::nodes(&self.inner.core)
    }

    /// The catalog's Raft group; `None` while this node knows no leader.
    #[must_use]
    pub fn quorum(&self) -> Option<Quorum> {
        view::quorum(&self.inner.core.handles)
    }

    /// The advertised addresses of the live nodes that have this listener, ordered by node.
    #[must_use]
    pub fn endpoints(&self, listener: &str) -> Vec<Endpoint> {
        endpoints::of(&self.inner.core, listener)
    }

    /// Withdraws this node from [`Self::endpoints`] on all nodes, or lists it again.
    pub async fn set_maintenance(&self, in_maintenance: bool) {
        if let Some(gossip) = self.inner.core.gossip() {
            gossip.update_record(|record| record.in_maintenance = in_maintenance).await;
        }
    }

    /// Replaces the listeners that this node advertises in [`Self::endpoints`]. Has no effect before it has joined.
    pub async fn set_listeners(&self, listeners: Vec<Advertised>) {
        if let Some(gossip) = self.inner.core.gossip() {
            gossip.update_record(|record| record.listeners = listeners).await;
        }
    }

    /// Looks for other nodes in DNS and at their membership ports. This may take a few seconds.
    pub async fn discover(&self) -> Discovery {
        discovery::discover(&self.inner.core).await
    }

    /// Reports that the streams to a process were reset. This is cheap, so call it for every reset. If the process's
    /// port is also closed, its queues fail over without waiting for gossip (§6.1).
    pub fn suspect(&self, process: Process) {
        self.inner.handle.spawn(liveness::suspect(self.inner.core.clone(), process));
    }

    /// Which nodes are alive, and which cannot take replicas because of an alarm.
    #[must_use]
    pub fn conditions(&self) -> Conditions {
        balancer::conditions(&self.inner.core)
    }

    /// Returns when this node is decommissioned and has no replicas left, or was removed while it was unreachable. The
    /// node must then stop.
    pub async fn dismissed(&self) {
        let mut applied = self.applied();
        let node = self.process().node;
        let emptied = async {
            while !self.state().balancing().is_dismissed(node) {
                if applied.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        tokio::select! {
            () = emptied => {}
            _ = self.inner.core.removed() => {}
        }
    }

    /// Publishes the nodes to which this node has a working replication link (§6.13).
    pub fn set_links(&self, links: BTreeSet<NodeId>) {
        let core = self.inner.core.clone();
        core.health.set_links(links);
        core.review_links();
        self.inner.handle.spawn(async move {
            if let Some(gossip) = core.gossip() {
                // Read the current value, because these tasks may run out of order.
                let links = core.health.links().unwrap_or_default();
                gossip.set_links(&links).await;
            }
        });
    }

    /// The total usage of the clients on the other live nodes, as last reported by each node.
    #[must_use]
    pub fn usage_elsewhere(&self) -> Usage {
        view::usage_elsewhere(&self.inner.core)
    }

    /// Removes a stopped node from the cluster permanently.
    ///
    /// # Errors
    /// If the node is alive or unknown; if it has the last copy of a queue and `force` is not set; or if no
    /// leader accepts the command in time.
    pub async fn forget(&self, node: NodeId, force: bool) -> Result<(), ProposeError> {
        let core = self.inner.core.clone();
        let deadline = Instant::now() + core.config.timing.propose;
        let forgotten = self.inner.handle.spawn(async move { propose::forget(&core, node, force, deadline).await });
        forgotten.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Returns the reason when Raft or gossip fails on this node, for example after a disk error. The process must then
    /// exit. Never returns otherwise.
    pub async fn failed(&self) -> String {
        start::failed(&self.inner.core).await
    }

    /// The first step of a shutdown: hands over all queues that this node leads (§6.5). Waits up to `wait` for mirrors
    /// that are not in sync yet. Returns the counts of the queues that this node still leads.
    pub async fn stop_leading(&self, wait: Duration) -> Led {
        let core = self.inner.core.clone();
        let stopped = self.inner.handle.spawn(async move { leave::stop_leading(&core, wait).await });
        stopped.await.unwrap_or_default()
    }

    /// Leaves the in-sync sets of queues that other nodes lead, so that their leaders stop waiting for this node. Call
    /// it when this node leads no queue and has no clients. Close the peer links next, before the leaders add this node
    /// again.
    pub async fn depart(&self) {
        let core = self.inner.core.clone();
        // This fails only if the runtime has already stopped.
        let _ = self.inner.handle.spawn(async move { leave::depart(&core).await }).await;
    }

    /// Gives up this node's lease permanently: [`Membership::lease`] is `Moment(0)` from then on. Call
    /// [`Membership::shutdown`] once the shards have observed that.
    pub fn give_up_lease(&self) {
        self.inner.core.lease.give_up();
    }

    /// Shuts down gracefully: hands the remaining queues to in-sync mirrors, notifies the other nodes, and stops. If
    /// the lease was given up earlier, the shards must already have observed that, and no other node waits for the
    /// lease. Otherwise it is given up here, and the other nodes wait for its expiry.
    pub async fn shutdown(&self) {
        let core = self.inner.core.clone();
        // This fails only if the runtime has already stopped.
        let _ = self.inner.handle.spawn(async move { leave::shut_down(&core).await }).await;
        self.end().await;
    }

    /// Stops without notifying the other nodes. Waits for a write in progress, because RocksDB aborts a process that
    /// exits during one.
    pub async fn end(&self) {
        let runtime = self.inner.runtime.lock().take();
        if let Some(runtime) = runtime {
            // The blocking task cannot panic, and the caller's runtime is still running.
            let _ = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(SHUTDOWN_TIMEOUT)).await;
        }
    }

    /// Stops immediately, like a crash: without notification or handover, and without waiting for a write in progress.
    pub fn halt(&self) {
        if let Some(runtime) = self.inner.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}
