//! The running node as its listeners see it: it answers connections ([`Broker`]) and operators
//! ([`Cluster`]).

use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, RwLockReadGuard};
use tokio::sync::{mpsc, watch};
use warren_amqp_server::connection::AmqpServer;
use warren_broker::backup::{self, Wanted};
use warren_broker::clients::ConnectionReport;
use warren_broker::direct::Direct;
use warren_broker::events::{Changing, Events};
use warren_broker::local_publish::MessageLimits;
use warren_broker::operations::Access;
use warren_broker::passwords::Passwords;
use warren_broker::peer::Links;
use warren_broker::ports::{self, Broker, CatalogAccess, Proposal, ProposalError, QueueAccess, Routing};
use warren_broker::routing::Routes;
use warren_broker::shard::{ScheduledMessage, Shards};
use warren_broker::tally::{ExchangeTallies, Tallies};
use warren_broker::traces::Noted;
use warren_catalog::{Command, Outcome, Refusal, State};
use warren_config::{Config, Dialect, Network};
use warren_http::{Answer, Certificate, Client, CloseReason, Cluster, Numbers};
use warren_http_client::model::{NodeRow, Resources};
use warren_links::{LinkKey, LinkPlan, Snapshot};
use warren_membership::{Membership, ProposeError, RaftRole, Usage, clock};
use warren_oauth::Tokens;
use warren_replication::types::{NodeId, Process, QueueId, RemoteQueue};
use warren_shard::step::{Local, QueueStatus};
use warren_store::Database;

/// A node that has had no lease for this many microseconds is out of touch with its cluster. The
/// catalog elects another leader in less time.
const OUT_OF_TOUCH: u64 = 3_000_000;
/// RabbitMQ's name for the protocol of the management API.
pub(super) const HTTP: &str = "http";
/// The same with TLS.
pub(super) const HTTPS: &str = "https";
/// RabbitMQ's name for the protocol of the metrics listener.
pub(super) const METRICS: &str = "http/prometheus";
/// RabbitMQ's name for AMQP with TLS.
pub(super) const SECURED: &str = "amqp/ssl";

/// How many pieces of what is read for a backup may wait for their reader.
const READ_AHEAD: usize = 4;

/// The node with all its parts.
pub(super) struct Node {
    pub(super) config: Config,
    pub(super) database: Arc<Database>,
    pub(super) membership: Membership,
    pub(super) shards: Shards,
    /// Connections to the other nodes, once this one has joined the cluster.
    pub(super) links: OnceLock<Links>,
    pub(super) routes: Arc<Routes>,
    pub(super) direct: Arc<Direct>,
    pub(super) events: Arc<Events>,
    /// The shovels and federation links that run here.
    pub(super) remote: Arc<warren_links::Links>,
    pub(super) passwords: Passwords,
    pub(super) tokens: Option<Arc<Tokens>>,
    pub(super) blocked: watch::Receiver<Option<Arc<str>>>,
    pub(super) resources: watch::Receiver<Resources>,
    /// Where clients connect: protocols and addresses.
    pub(super) listeners: Vec<(&'static str, SocketAddr)>,
    /// Counts of the messages that this node's clients published to exchanges.
    pub(super) tallies: Arc<Tallies>,
    pub(super) exchange_tallies: Arc<ExchangeTallies>,
    /// When the node started.
    pub(super) since: Instant,
    /// Whether the node is starting, serving or stopping.
    pub(super) stage: Mutex<Stage>,
    /// See [`Cluster::awaits_peers`].
    pub(super) awaits_peers: AtomicBool,
    /// Why the node's policy file is not in force, if it is not.
    pub(super) policy_file: watch::Receiver<Option<String>>,
    /// The AMQP server, once it exists.
    pub(super) server: OnceLock<Arc<AmqpServer>>,
}

/// The stages of a node's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It is joining the cluster.
    Starting,
    /// It accepts clients.
    Serving,
    /// It hands over its queues and stops.
    Stopping,
}

/// `why` is what the node waits for, if anything; it explains more than which node did not
/// answer.
fn proposal_error(error: ProposeError, why: Option<String>) -> ProposalError {
    match error {
        ProposeError::Refused(refusal) => ProposalError::Refused(refusal),
        other => ProposalError::Unavailable(why.unwrap_or_else(|| other.to_string())),
    }
}

/// Proposes a command on behalf of a user, and publishes events about the outcome if anybody
/// listens.
pub(super) fn propose(
    membership: &Membership,
    events: &Arc<Events>,
    by: &str,
    command: Command,
) -> impl Future<Output = Result<Outcome, ProposeError>> + Send + use<> {
    let (membership, events) = (membership.clone(), Arc::clone(events));
    let changing = events.are_heard().then(|| Changing::new(by, &membership.state(), &command));
    async move {
        let Some(changing) = changing else { return membership.propose(command).await };
        let (outcome, changes) = membership.propose_and_tell(command).await?;
        changing.done(&events, &membership.state(), &changes);
        Ok(outcome)
    }
}

impl CatalogAccess for Node {
    fn catalog(&self) -> RwLockReadGuard<'_, State> {
        self.membership.state()
    }

    fn propose(&self, by: &str, command: Command) -> Proposal {
        let membership = self.membership.clone();
        let proposed = propose(&self.membership, &self.events, by, command);
        Box::pin(async move { proposed.await.map_err(|error| proposal_error(error, membership.waits_for())) })
    }

    fn live(&self) -> Vec<Process> {
        self.membership.live().borrow().iter().copied().collect()
    }
}

impl QueueAccess for Node {
    fn submit(&self, batch: Vec<(QueueId, Local)>) {
        self.shards.submit(batch);
    }

    fn register(&self, connection: u64, to: ports::Events) {
        self.shards.register(connection, to);
    }

    fn unregister(&self, connection: u64) {
        self.shards.unregister(connection);
    }
}

impl Broker for Node {
    fn process(&self) -> Process {
        self.membership.process()
    }

    fn cluster_number(&self) -> u64 {
        // Only nodes that have joined a cluster serve clients.
        self.membership.cluster().map_or(0, |cluster| cluster.0)
    }

    fn usage_elsewhere(&self) -> Usage {
        self.membership.usage_elsewhere()
    }

    fn routing(&self) -> Arc<dyn Routing> {
        Arc::clone(&self.routes) as Arc<dyn Routing>
    }

    fn tallies(&self) -> Arc<Tallies> {
        Arc::clone(&self.tallies)
    }

    fn exchange_tallies(&self) -> Arc<ExchangeTallies> {
        Arc::clone(&self.exchange_tallies)
    }

    fn passwords(&self) -> &Passwords {
        &self.passwords
    }

    fn tokens(&self) -> Option<&Tokens> {
        self.tokens.as_deref()
    }

    fn direct(&self) -> &Direct {
        &self.direct
    }

    fn events(&self) -> &Events {
        &self.events
    }

    fn blocked(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.blocked.clone()
    }
}

impl Cluster for Node {
    fn name(&self) -> &str {
        &self.config.node.name
    }

    fn cluster(&self) -> &str {
        &self.config.cluster.name
    }

    fn rabbitmq_version(&self) -> &str {
        &self.config.amqp.version
    }

    fn outage(&self) -> Option<String> {
        // Copied, so that the lock is not held below.
        let stage = *self.stage.lock();
        match stage {
            Stage::Starting => {
                let why = self.membership.waits_for();
                Some(why.unwrap_or_else(|| format!("{} is starting and does not accept clients yet", self.name())))
            }
            Stage::Serving if clock::now().micros_since(*self.membership.lease().borrow()) >= OUT_OF_TOUCH => {
                let why = self.membership.waits_for();
                Some(why.unwrap_or_else(|| format!("{} cannot reach a majority of the nodes", self.name())))
            }
            Stage::Serving | Stage::Stopping => None,
        }
    }

    fn is_stopping(&self) -> bool {
        *self.stage.lock() == Stage::Stopping
    }

    fn awaits_peers(&self) -> bool {
        self.awaits_peers.load(Relaxed)
    }

    fn certificates(&self) -> Vec<Certificate> {
        let Config { tls, http, .. } = &self.config;
        let presented = [(SECURED, &tls.certificate), (HTTPS, &http.certificate)].into_iter();
        let certificate = |(protocol, file): (&'static str, &Option<PathBuf>)| {
            let address = self.listeners.iter().find(|(known, _)| *known == protocol)?.1;
            let file = file.as_ref()?;
            // If the certificate cannot be read, the log says so, and clients still get the previous
            // one.
            let ends = warren_tls::ends(file).ok()?;
            Some(Certificate { protocol, address, file: file.display().to_string(), ends })
        };
        presented.filter_map(certificate).collect()
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        let serves = self.health().is_ok();
        self.listeners.iter().copied().filter(|(protocol, _)| serves || protocol.starts_with(HTTP)).collect()
    }

    fn nodes(&self) -> Vec<NodeRow> {
        // This comes before the state is locked here, since membership locks it itself.
        let views = self.membership.nodes();
        let state = self.membership.state();
        let row = |view: warren_membership::NodeView| NodeRow {
            id: format!("{:016x}", view.node.0),
            incarnation: format!("{:016x}", view.process.incarnation.0),
            boot: view.process.boot.0,
            version: view.version,
            alive: view.alive,
            raft: match view.role {
                RaftRole::Leader => "leader",
                RaftRole::Voter => "follower",
                RaftRole::Learner => "learner",
                RaftRole::None => "none",
            }
            .to_owned(),
            leads: state.led_by(view.node) as u64,
            zone: view.addresses.zone,
            drained: state.node(view.node).is_some_and(|node| node.drained),
            amqp: view.addresses.amqp,
            http: view.addresses.http,
            alarms: view.alarms,
            name: view.name,
        };
        views.into_iter().map(row).collect()
    }

    fn forget(&self, node: NodeId, force: bool) -> Answer<'_, Result<(), ProposalError>> {
        Box::pin(async move {
            let forgotten = self.membership.forget(node, force).await;
            forgotten.map_err(|error| match error {
                ProposeError::Denied(why) => ProposalError::Refused(Refusal::Node(why)),
                other => proposal_error(other, self.membership.waits_for()),
            })
        })
    }

    fn scheduled(&self, room: QueueId, after: (u64, u64), most: usize) -> Answer<'_, Option<Vec<ScheduledMessage>>> {
        Box::pin(self.shards.scheduled(room, after, most))
    }

    fn read_out(&self, queues: Vec<QueueId>, hold: Duration) -> mpsc::Receiver<Result<Bytes, String>> {
        let (to, octets) = mpsc::channel(READ_AHEAD);
        let wanted = {
            let state = self.membership.state();
            let is_room = |queue| state.queue(queue).is_some_and(|queue| queue.is_delay_queue());
            queues.into_iter().map(|queue| Wanted { queue, is_room: is_room(queue) }).collect::<Vec<_>>()
        };
        let database = Arc::clone(&self.database);
        tokio::task::spawn_blocking(move || {
            backup::read(&database, &wanted, hold, |octets| to.blocking_send(Ok(octets)).is_ok());
        });
        octets
    }

    fn catch_up(&self) -> Answer<'_, ()> {
        // A lease that was asked for later than now counts only when all that is agreed on by now is
        // applied here (§6.7).
        let until = clock::now().plus_micros(self.config.cluster.lease.micros());
        let mut lease = self.membership.lease();
        Box::pin(async move {
            // This fails only when the node stops.
            let _ = lease.wait_for(|lease| *lease >= until).await;
        })
    }

    fn brought(&self, queue: QueueId, from: RemoteQueue) -> Answer<'_, Option<Vec<Range<u64>>>> {
        Box::pin(self.shards.brought(queue, from))
    }

    fn shards(&self) -> Option<&Shards> {
        Some(&self.shards)
    }

    fn statuses(&self) -> Answer<'_, Vec<QueueStatus>> {
        Box::pin(self.shards.statuses())
    }

    fn status(&self, queue: QueueId) -> Answer<'_, Option<QueueStatus>> {
        Box::pin(self.shards.status(queue))
    }

    fn clients(&self, is_wanted: &dyn Fn(&Client<'_>) -> bool) -> Answer<'_, Vec<ConnectionReport>> {
        let Some(server) = self.server.get() else { return Box::pin(std::future::ready(Vec::new())) };
        let client =
            |name: &str, access: &Access| is_wanted(&Client { name, user: &access.user, vhost: &access.vhost });
        Box::pin(server.registry.reports(&client))
    }

    fn connection(&self, number: u64) -> Option<(String, String)> {
        let named = self.server.get()?.registry.named(number)?;
        Some((named.name, named.user))
    }

    fn traces(&self, id: &[u8]) -> Vec<Noted> {
        self.shards.traces().of(id)
    }

    fn close_clients(&self, reason: CloseReason<'_>) -> usize {
        let close = |server: &Arc<AmqpServer>| server.registry.close_named(|name, access| reason(name, &access.user));
        self.server.get().map_or(0, close)
    }

    fn dialect(&self) -> Dialect {
        let by_age = if self.database.is_of_first_release() { Dialect::First } else { Dialect::RabbitMq };
        self.config.http.dialect.unwrap_or(by_age)
    }

    fn has_public_metrics(&self) -> bool {
        self.config.http.public_metrics
    }

    fn message_limits(&self) -> MessageLimits {
        super::settings::message_limits(&self.config)
    }

    fn loopback_users(&self) -> &[String] {
        &self.config.users.loopback_only
    }

    fn trusted_proxies(&self) -> &[Network] {
        &self.config.http.trusted_proxies
    }

    fn links(&self) -> Vec<(Arc<LinkPlan>, Snapshot)> {
        self.remote.all()
    }

    fn restart_link(&self, key: &LinkKey) -> bool {
        self.remote.restart(key)
    }

    fn drills(&self) -> Option<PathBuf> {
        let folder = self.config.http.drills.as_ref().filter(|_| self.config.http.listen.ip().is_loopback())?;
        folder.canonicalize().ok()
    }

    fn linked(&self) -> Vec<NodeId> {
        let links = self.links.get().map(Links::view).unwrap_or_default();
        links.into_iter().filter(|link| link.up).map(|link| link.node).collect()
    }

    fn tell_figures(&self, figures: String) {
        self.membership.set_figures(figures);
    }

    fn figures_elsewhere(&self) -> Answer<'_, Vec<(Process, String)>> {
        Box::pin(self.membership.figures_elsewhere())
    }

    fn numbers(&self) -> Numbers {
        let server = self.server.get();
        Numbers {
            connections: server.map_or(0, |server| server.registry.connections() as u64),
            most_connections: server.map_or(0, |server| server.settings.max_connections as u64),
            channels: server.map_or(0, |server| server.registry.channels()),
            consumers: server.map_or(0, |server| server.registry.consumers()),
            tally: self.tallies.sum(),
            lease_left: self.membership.lease().borrow().micros_since(clock::now()),
            links_up: self.linked().len() as u64,
            commits: self.shards.commit_stats(),
            resources: *self.resources.borrow(),
            uptime: self.since.elapsed(),
            policy_file: self.config.policy.file.as_ref().map(|_| self.policy_file.borrow().is_none()),
        }
    }
}
