//! The running node, and its implementations of the traits through which protocols and services use it.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, RwLockReadGuard};
use tokio::sync::{mpsc, watch};
use warren_backup::QueueStore;
use warren_broker::auth::Backends;
use warren_broker::auth::passwords::Passwords;
use warren_broker::delivery::direct::Direct;
use warren_broker::monitoring::counters::{Counters, ExchangeStats};
use warren_broker::monitoring::events::{Changing, Events};
use warren_broker::monitoring::incidents::Incidents;
use warren_broker::peer::Links;
use warren_broker::ports::{self, Broker, CatalogAccess, Proposal, ProposalError, QueueAccess, Routing};
use warren_broker::routing::Routes;
use warren_broker::shard::Shards;
use warren_broker::storage::backup::{self, Wanted};
use warren_broker::storage::integrity::{Inspector, Scrubber};
use warren_catalog::balance::{Conditions, Weights};
use warren_catalog::health::{Path, Report};
use warren_catalog::{Capability, Command, Outcome, Refusal, State};
use warren_client_layer::Registry;
use warren_config::Config;
use warren_http_client::model::{NodeRow, Resources};
use warren_http_server::{Certificate, Control, PreviousProcess};
use warren_membership::{Membership, ProposeError, RaftRole, Usage, clock};
use warren_message::RemoteQueue;
use warren_oauth::Tokens;
use warren_service::{BoxFuture, CertificateExpiry, Cluster, NodeStats, node_name};
use warren_shard::step::Local;
use warren_store::{Database, DiskSpace};
use warren_types::{Moment, NodeId, Process, QueueId};

use crate::exit_record::ExitRecord;
use crate::protocols::Description;

/// A node that has had no lease for this many microseconds is out of touch with its cluster. The
/// catalog elects another leader in less time.
const OUT_OF_TOUCH: u64 = 3_000_000;
/// RabbitMQ's name for the protocol of the management API.
pub(super) const HTTP: &str = "http";
/// The same with TLS.
pub(super) const HTTPS: &str = "https";
/// RabbitMQ's name for the protocol of the metrics listener.
pub(super) const METRICS: &str = "http/prometheus";
/// The name of the metrics listener with TLS.
pub(super) const SECURED_METRICS: &str = "https/prometheus";
/// RabbitMQ's name for AMQP with TLS.
pub(super) const SECURED: &str = "amqp/ssl";

/// How many pieces of what is read for a backup may wait for their reader.
const READ_AHEAD: usize = 4;

/// The node with all its parts.
pub(super) struct Node {
    pub(super) config: Config,
    pub(super) memory: warren_memory::Budget,
    pub(super) spool: warren_broker::storage::spool::Spool,
    pub(super) buffers: crate::memory::SizedBuffers,
    pub(super) database: Arc<Database>,
    pub(super) membership: Membership,
    pub(super) shards: Shards,
    pub(super) inspector: Arc<Inspector>,
    /// The scrubber, unless it is disabled.
    pub(super) scrubber: Option<Arc<Scrubber>>,
    pub(super) archiver: warren_archive::Archiver,
    /// Connections to the other nodes, once this one has joined the cluster.
    pub(super) links: OnceLock<Links>,
    pub(super) routes: Arc<Routes>,
    pub(super) direct: Arc<Direct>,
    pub(super) events: Arc<Events>,
    pub(super) incidents: Incidents,
    /// The shovels and federation links that run here.
    pub(super) remote: Arc<warren_links::Links>,
    pub(super) passwords: Passwords,
    pub(super) tokens: Option<Arc<Tokens>>,
    pub(super) backends: Option<Arc<Backends>>,
    pub(super) blocked: watch::Receiver<Option<Arc<str>>>,
    pub(super) resources: watch::Receiver<Resources>,
    /// The listeners of the optional protocols, which change with the enabled plugins.
    pub(super) optional: watch::Receiver<Vec<Description>>,
    /// The protocols and addresses of the other listeners.
    pub(super) listeners: Vec<(&'static str, SocketAddr)>,
    /// The TLS side of each of the other listeners that has one, by protocol.
    pub(super) tls: Vec<(&'static str, Arc<warren_tls::Server>)>,
    /// Counts of the messages that this node's clients published to exchanges.
    pub(super) exchange_stats: Arc<ExchangeStats>,
    /// When the node started.
    pub(super) since: Instant,
    pub(super) exit_record: ExitRecord,
    /// Whether the node is starting, serving or stopping.
    pub(super) stage: Mutex<Stage>,
    /// See [`Control::awaits_peers`].
    pub(super) awaits_peers: AtomicBool,
    /// Why the other nodes work without this one, if they have for a while.
    pub(super) exclusion: Mutex<Option<String>>,
    /// Why the node's policy file is not in effect, if it is not.
    pub(super) policy_file: watch::Receiver<Option<String>>,
    /// The open connections and the statistics of all protocols.
    pub(super) registry: Arc<Registry>,
    /// The connection limit, after the open file limit was applied.
    pub(super) max_connections: usize,
    /// The default user's password hash at the start, if it is not that of the configured password.
    pub(super) other_password_hash: OnceLock<String>,
    /// The host names that the node advertises to its peers.
    pub(super) names: Vec<crate::addresses::AdvertisedName>,
}

impl Node {
    fn all_listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        let optional = self.optional.borrow();
        self.listeners.iter().copied().chain(optional.iter().map(|it| (it.name, it.address))).collect()
    }

    fn all_tls(&self) -> Vec<(&'static str, Arc<warren_tls::Server>)> {
        let optional = self.optional.borrow();
        self.tls.iter().cloned().chain(optional.iter().filter_map(|it| Some((it.name, it.tls.clone()?)))).collect()
    }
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
    let membership = membership.clone();
    let events = Arc::clone(events);
    let changing = events.has_subscribers().then(|| Changing::new(by, &membership.state(), &command));
    let command = membership.state().attributed(by, command);
    async move {
        let Some(changing) = changing else { return membership.propose(command).await };
        let (outcome, changes) = membership.propose_with_changes(command).await?;
        changing.done(&events, &membership.state(), &changes);
        Ok(outcome)
    }
}

impl CatalogAccess for Node {
    fn catalog(&self) -> RwLockReadGuard<'_, State> {
        self.membership.state()
    }

    fn propose(&self, by: &str, command: Command) -> Proposal {
        let measured = *self.resources.borrow();
        if let Err(refusal) = crate::growth::check(by, &command, &self.membership.state(), &measured) {
            return Box::pin(std::future::ready(Err(ProposalError::Refused(refusal))));
        }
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

    fn endpoints(&self, listener: &str) -> Vec<ports::Endpoint> {
        self.membership.endpoints(listener)
    }

    fn try_catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.membership.try_catch_up())
    }

    fn quorum(&self) -> Option<ports::Quorum> {
        self.membership.quorum()
    }

    fn storage(&self, queues: Vec<QueueId>) -> BoxFuture<'_, ports::Storage> {
        Box::pin(async move {
            let data = &self.config.node.data;
            let statuses = self.shards.statuses_of(queues).await;
            ports::Storage {
                directory: std::path::absolute(data).unwrap_or_else(|_| data.clone()),
                space: DiskSpace::of(data),
                logs: statuses.iter().map(|status| (status.queue, status.disk_bytes())).collect(),
            }
        })
    }

    fn catalog_changes(&self) -> watch::Receiver<u64> {
        self.membership.applied()
    }

    fn expired_lease(&self) -> Option<Moment> {
        self.membership.expired_lease()
    }

    fn allowance(&self) -> Duration {
        self.membership.allowance()
    }

    fn next_lease(&self) -> BoxFuture<'static, ()> {
        let mut lease = self.membership.lease();
        Box::pin(async move {
            if lease.wait_for(|until| *until > clock::now()).await.is_err() {
                // The node is stopping.
                std::future::pending().await
            }
        })
    }

    fn routing(&self) -> Arc<dyn Routing> {
        Arc::clone(&self.routes) as Arc<dyn Routing>
    }

    fn exchange_stats(&self) -> Arc<ExchangeStats> {
        Arc::clone(&self.exchange_stats)
    }

    fn passwords(&self) -> &Passwords {
        &self.passwords
    }

    fn backends(&self) -> Option<&Arc<Backends>> {
        self.backends.as_ref()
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

    fn incidents(&self) -> &Incidents {
        &self.incidents
    }

    fn blocked(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.blocked.clone()
    }
}

impl Cluster for Node {
    fn name(&self) -> &str {
        &self.config.node.name
    }

    fn configured_name(&self) -> &str {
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
            Stage::Serving => self.exclusion.lock().clone(),
            Stage::Stopping => None,
        }
    }

    fn is_stopping(&self) -> bool {
        *self.stage.lock() == Stage::Stopping
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        let serves = self.health().is_ok();
        self.all_listeners().into_iter().filter(|(protocol, _)| serves || protocol.starts_with(HTTP)).collect()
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
            drained: state.node(view.node).is_some_and(|node| node.drained),
            amqp: view.addresses.reachable(&view.addresses.amqp),
            http: view.addresses.reachable(&view.addresses.http),
            zone: view.addresses.zone,
            alarms: view.alarms,
            name: view.name,
        };
        views.into_iter().map(row).collect()
    }

    fn conditions(&self) -> Conditions {
        self.membership.conditions()
    }

    fn weights(&self) -> BoxFuture<'_, Weights> {
        Box::pin(self.membership.weights())
    }

    fn announce_maintenance(&self, on: bool) -> BoxFuture<'_, ()> {
        Box::pin(self.membership.set_maintenance(on))
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.membership.next_renewal())
    }

    fn memory(&self) -> &warren_memory::Budget {
        &self.memory
    }

    fn stats(&self) -> NodeStats {
        self.links.get().into_iter().for_each(|links| self.buffers.measure(links));
        let lease_extension = Duration::from_micros(self.membership.state().lease_extension().awaited);
        let protocols = self.registry.counters();
        let counters: Counters = protocols.values().copied().sum();
        let Report { sync, paths, scheduling, .. } = self.membership.measurements();
        let round_trip = |(node, path)| match path {
            Path::RoundTrip(time) => Some((node_name(&self.membership.state(), node), time)),
            _ => None,
        };
        NodeStats {
            sync,
            scheduling_delay: scheduling.recurring,
            paused: self.membership.paused(),
            table_limits: crate::settings::table_limits(&self.config),
            round_trips: paths.into_iter().filter_map(round_trip).collect(),
            connections: self.registry.connections() as u64,
            max_connections: self.max_connections as u64,
            channels: self.registry.channels(),
            consumers: counters.open_consumers(),
            counters,
            protocols,
            lease_extension,
            lease_left: self.membership.lease().borrow().micros_since(clock::now()),
            links_up: self.linked().len() as u64,
            commits: self.shards.commit_stats(),
            resources: *self.resources.borrow(),
            spilled: warren_broker::storage::spill::spilled_bytes(),
            spooled: self.spool.bytes_on_disk(),
            quotas: self.registry.quotas().reports(),
            longest_turn: self.shards.longest_turn(),
            scrub: self.scrubber.as_ref().map(|scrubber| scrubber.stats()),
            uptime: self.since.elapsed(),
            policy_file: self.config.policy.file.as_ref().map(|_| self.policy_file.borrow().is_none()),
            certificates: self.all_tls().iter().flat_map(|(protocol, server)| expiries(protocol, server)).collect(),
        }
    }
}

fn expiries(protocol: &'static str, server: &warren_tls::Server) -> Vec<CertificateExpiry> {
    let expiry = server.expiry();
    expiry.earliest().map(|(file, time)| CertificateExpiry { protocol, file: file.to_owned(), time }).collect()
}

impl Control for Node {
    fn awaits_peers(&self) -> bool {
        self.awaits_peers.load(Relaxed)
    }

    fn ignored_settings(&self) -> Vec<String> {
        crate::ignored_settings::list(self)
    }

    fn previous_process(&self) -> PreviousProcess {
        self.exit_record.previous
    }

    fn is_starting(&self) -> bool {
        *self.stage.lock() == Stage::Starting
    }

    fn certificates(&self) -> Vec<Certificate> {
        let certificate = |(protocol, server): &(&'static str, Arc<warren_tls::Server>)| {
            let address = self.all_listeners().iter().find(|(known, _)| known == protocol)?.1;
            Some(Certificate { protocol, address, expiry: server.expiry() })
        };
        self.all_tls().iter().filter_map(certificate).collect()
    }

    fn forget(&self, node: NodeId, force: bool) -> BoxFuture<'_, Result<(), ProposalError>> {
        Box::pin(async move {
            let forgotten = self.membership.forget(node, force).await;
            forgotten.map_err(|error| match error {
                ProposeError::Denied(why) => ProposalError::Refused(Refusal::Node(why)),
                other => proposal_error(other, self.membership.waits_for()),
            })
        })
    }

    fn linked(&self) -> Vec<NodeId> {
        let links = self.links.get().map(Links::view).unwrap_or_default();
        links.into_iter().filter(|link| link.up).map(|link| link.node).collect()
    }
}

impl QueueStore for Node {
    fn read(&self, queues: Vec<QueueId>, hold: Duration) -> mpsc::Receiver<Bytes> {
        let (to, chunks) = mpsc::channel(READ_AHEAD);
        let wanted = {
            let state = self.membership.state();
            let is_delay_queue = |queue| state.queue(queue).is_some_and(|queue| queue.is_delay_queue());
            let has_state = |queue| {
                state.supports(Capability::StreamState) && state.queue(queue).is_some_and(|queue| queue.is_stream())
            };
            queues
                .into_iter()
                .map(|queue| Wanted {
                    queue,
                    is_delay_queue: is_delay_queue(queue),
                    has_state: has_state(queue),
                    has_saved_state: state.supports(Capability::SavedState),
                })
                .collect::<Vec<_>>()
        };
        let database = Arc::clone(&self.database);
        let shards = self.shards.clone();
        let runtime = tokio::runtime::Handle::current();
        warren_tasks::spawn_blocking(move || {
            let send = |chunk| runtime.block_on(warren_backup::send_chunk(&to, chunk));
            backup::read(&database, &shards, &wanted, hold, send);
        });
        chunks
    }

    fn restored(&self, queue: QueueId, from: RemoteQueue) -> BoxFuture<'_, Option<Vec<Range<u64>>>> {
        Box::pin(self.shards.brought(queue, from))
    }
}
