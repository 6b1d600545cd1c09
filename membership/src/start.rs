//! Starts a process's membership. See `leave.rs` for the shutdown.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;

use openraft::error::Fatal;
use warren_store::Database;
use warren_types::{Damage, Process, QueueId};

use crate::config::MembershipConfig;
use crate::core::{Core, Parts};
use crate::gossip::transport::{PLAIN, Sealed};
use crate::gossip::{Evidence, Gossip, Record};
use crate::identity::Identity;
use crate::lease::{extension, keeper};
use crate::peers::Peers;
use crate::propose::{self, Inboxes, Proposals};
use crate::raft::log::Log;
use crate::raft::machine::Machine;
use crate::raft::network::Network;
use crate::raft::{Raft, TypeConfig};
use crate::service::Service;
use crate::watermarks::Start;
use crate::{
    MembershipError, Observer, balancer, clock, controller, discovery, elections, health, join, liveness, raft,
    rollback,
};

/// How many ports to try until one is free for both TCP and UDP.
const PORT_TRIES: usize = 32;

/// The resources that [`prepare`] passes to [`run`].
pub(crate) struct Prepared {
    listener: TcpListener,
    socket: UdpSocket,
    listen: SocketAddr,
    inboxes: Inboxes,
}

/// Binds the address and stores the new boot number durably.
pub(crate) fn prepare(
    config: MembershipConfig,
    database: Arc<Database>,
) -> Result<(Arc<Core>, Prepared), MembershipError> {
    let failed = |error| MembershipError::Listen { address: config.listen, error };
    let (listener, socket) = listen(config.listen).map_err(failed)?;
    let listen = listener.local_addr().map_err(failed)?;
    let mut address = config.advertise.unwrap_or(listen);
    if address.port() == 0 {
        address.set_port(listen.port());
    }
    let process = Process { node: database.node(), incarnation: database.incarnation(), boot: database.next_boot()? };
    let peers = Arc::new(Peers::new(process.node, database.cluster()?, config.trust.clone(), config.timing.lease));
    let (proposals, inboxes) = Proposals::new();
    let identity = Identity::new(process, address);
    let core = Core::new(Parts { config, identity, database, peers, proposals });
    Ok((Arc::new(core), Prepared { listener, socket, listen, inboxes }))
}

/// Binds the same port for TCP and UDP.
fn listen(address: SocketAddr) -> std::io::Result<(TcpListener, UdpSocket)> {
    let mut tries = if address.port() == 0 { PORT_TRIES } else { 1 };
    loop {
        tries -= 1;
        let listener = warren_sockets::bind_tcp(address)?;
        match warren_sockets::bind_udp(listener.local_addr()?) {
            Ok(socket) => return Ok((listener, socket)),
            Err(error) if tries == 0 => return Err(error),
            Err(_) => {}
        }
    }
}

/// Starts all tasks and joins the cluster.
pub(crate) async fn run(
    core: Arc<Core>,
    prepared: Prepared,
    observer: Arc<dyn Observer>,
    damaged: &[(QueueId, Damage)],
) -> Result<(), MembershipError> {
    if core.catalog.observe(observer).is_err() {
        return Err(MembershipError::Stopped);
    }
    vote(&core, prepared).await?;
    warren_tasks::spawn("controller", controller::run(core.clone()));
    warren_tasks::spawn("health", health::run(core.clone()));
    warren_tasks::spawn("balancer", balancer::run(core.clone()));
    warren_tasks::spawn("lease-expiry", keeper::follow_extension(core.clone()));
    warren_tasks::spawn("lease-report", keeper::report(core.clone()));
    tokio::select! {
        joined = join::join(&core, damaged) => joined?,
        gossip = rollback::detect_late(&core) => return rollback::reset_disk(&core, gossip, rollback::NEWER_STATE).await,
        reason = failed(&core) => return Err(MembershipError::Catalog(reason)),
    }
    warren_tasks::spawn("lease", keeper::keep(core));
    Ok(())
}

/// Starts gossip and Raft. The process then votes in the catalog, but has not registered.
pub(crate) async fn vote(core: &Arc<Core>, prepared: Prepared) -> Result<(), MembershipError> {
    let Prepared { listener, socket, listen, inboxes } = prepared;
    let listener = tokio::net::TcpListener::from_std(listener)
        .map_err(|error| MembershipError::Listen { address: listen, error })?;
    let remembered =
        raft::watermarks::load(&core.database).map_err(|error| MembershipError::Catalog(error.to_string()))?;
    let start = Start { boot: core.process().boot, started: clock::system(), found: core.database.found() };
    let starts =
        crate::runtime::unblocked(|| raft::watermarks::add_start(&core.database, start).map_err(|it| it.to_string()))
            .map_err(MembershipError::Catalog)?;
    let transport = Sealed { socket, trust: core.config.trust.clone(), exchanges: core.health.exchanges() };
    let evidence = Evidence { delays: Arc::clone(&core.delays), heartbeats: Arc::clone(&core.heartbeats) };
    let gossip =
        Gossip::start(&core.config, listen, record(core, starts), &remembered, &transport, PLAIN, evidence).await;
    // The port must close when gossip stops.
    drop(transport);
    let gossip = gossip.map_err(MembershipError::Gossip)?;
    core.handles.set_roster_of(&gossip);
    tokio::select! {
        checked = rollback::check_disk(core, &gossip, &remembered) => checked?,
        never = discovery::contact_seeds(core, &gossip) => match never {},
    }
    gossip.update_record(|record| record.in_doubt = false).await;
    let (raft, led) = start_raft(core).await.map_err(|error| MembershipError::Catalog(error.to_string()))?;
    if !core.handles.set(gossip, raft) {
        return Err(MembershipError::Stopped);
    }
    let server = tonic::transport::Server::builder()
        .add_service(Service::server(core.clone()))
        .serve_with_incoming(warren_trust::coalescing_connections(listener, core.config.trust.clone()));
    warren_tasks::spawn("catalog-server", async move {
        if let Err(error) = server.await {
            tracing::error!(%error, "the catalog's listener failed");
        }
    });
    warren_tasks::spawn("proposals", propose::forward(core.clone(), inboxes.proposals));
    warren_tasks::spawn("catalog-writer", propose::write(core.clone(), inboxes.writes));
    warren_tasks::spawn("read-index", crate::read_index::serve(core.clone()));
    let seeking = core.clone();
    warren_tasks::spawn("discovery", async move { Some(discovery::contact_seeds(&seeking, seeking.gossip()?).await) });
    warren_tasks::spawn("liveness", liveness::run(core.clone()));
    warren_tasks::spawn("watermarks", rollback::exchange_watermarks(core.clone()));
    warren_tasks::spawn("heartbeats", raft::heartbeats::run(core.clone()));
    warren_tasks::spawn("lease-extension", extension::run(core.clone()));
    warren_tasks::spawn("elections", elections::run(core.clone(), led));
    Ok(())
}

/// Starts Raft. Also returns whether this node was the leader when it stopped.
async fn start_raft(core: &Arc<Core>) -> Result<(Raft, bool), Box<dyn std::error::Error + Send + Sync>> {
    let config = raft::config(&core.config.cluster_name, &core.config.timing)?;
    let network = Network(core.clone());
    let machine = crate::runtime::unblocked(|| Machine::load(core.clone()).map_err(Box::new))?;
    let mut log = Log::new(core.database.clone()).with_purge_limit(machine.covered());
    let led = log.end_term_of(core.node()).await?;
    Ok((openraft::Raft::<TypeConfig>::new(core.node().0, config, network, log, machine).await?, led))
}

fn record(core: &Core, starts: Vec<Start>) -> Record {
    Record {
        name: core.config.node_name.clone(),
        node: core.process().node.0,
        incarnation: core.process().incarnation.0,
        boot: core.process().boot.0,
        version: core.config.version.clone(),
        reads: warren_catalog::VERSION,
        catalog: core.address(),
        peer: core.config.peer_address,
        amqp: core.config.amqp_address.clone(),
        http: core.config.http_address.clone(),
        listeners: core.config.listeners.clone(),
        cluster: core.peers.cluster().map(|cluster| cluster.0),
        in_maintenance: false,
        leaving: false,
        in_doubt: core.peers.cluster().is_some(),
        found: Some(core.database.found()),
        starts,
        joins_only: core.config.joins_only,
        former_peers: if core.peers.cluster().is_some() { Vec::new() } else { core.config.former_peers.clone() },
    }
}

/// See [`crate::Membership::failed`].
pub(crate) async fn failed(core: &Core) -> String {
    tokio::select! {
        reason = raft_failed(core) => reason,
        reason = gossip_ended(core) => reason,
        reason = core.formation.forks().outvoted() => reason,
    }
}

async fn raft_failed(core: &Core) -> String {
    if let Some(raft) = core.raft() {
        // The full metrics change with every heartbeat, and would wake the caller's thread. These end when Raft does.
        let mut server = raft.server_metrics();
        while server.changed().await.is_ok() {}
        let fatal = raft.metrics().borrow().running_state.clone().err();
        // A node stops Raft itself if its disk was rolled back.
        if let Some(fatal) = fatal.filter(|fatal| !matches!(fatal, Fatal::Stopped) && !core.lifecycle.is_stopping()) {
            return fatal.to_string();
        }
    }
    std::future::pending().await
}

/// Returns the reason when gossip fails. The other nodes would consider this node dead, and it would not notice.
async fn gossip_ended(core: &Core) -> String {
    if let Some(gossip) = core.gossip() {
        let reason = gossip.ended().await;
        if !core.lifecycle.is_stopping() {
            return format!("gossip stopped: {reason}");
        }
    }
    std::future::pending().await
}
