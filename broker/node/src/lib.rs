//! One node: puts its parts together, and starts and stops them in order.
//!
//! - `events.rs` passes on changes of the catalog, gossip, leases and connections to routes and
//!   shards
//! - `catalog_requests.rs` passes on shards' requests to the catalog
//! - `handle.rs` is the node as protocols and services see it; `services.rs` starts the services
//! - `clients.rs` reports on this node's clients to the others, and disconnects those that have
//!   to go; `outage.rs` sends them away while the node cannot serve
//! - `data_directory.rs` opens the data directory; `settings.rs` turns the configuration into the parts'
//!   settings; `rules.rs` compiles queues' rules
//! - `alarms.rs` watches memory and disk, `lag.rs` backups at `max-lag`, `file_limit.rs` the number of
//!   open files, and `incidents.rs` the unacknowledged incidents
//! - `protocols.rs` binds the optional protocols and creates handlers; `listeners.rs` opens and closes all of them
//! - `runtime.rs` applies the settings that the local operator changes
//! - `lifecycle/` stops, starts, resets and joins the node for `rabbitmqctl`
//! - `readiness.rs` decides whether a node without a majority reports ready
//! - `first_start.rs` imports definitions and sets up a new cluster; `log.rs` publishes the log to its exchange

mod addresses;
mod alarms;
mod catalog_requests;
mod clients;
mod control_port;
mod data_directory;
mod events;
mod file_limit;
mod first_start;
mod handle;
mod incidents;
mod lag;
pub mod lifecycle;
mod listeners;
mod log;
mod outage;
mod protocols;
mod readiness;
mod rules;
mod runtime;
mod services;
mod settings;
mod tasks;
mod usage;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};
use warren_amqp_server::AmqpServer;
use warren_amqp10_server::Amqp10Server;
use warren_broker::auth::passwords::Passwords;
use warren_broker::delivery::direct::Direct;
use warren_broker::monitoring::events::Events;
use warren_broker::monitoring::incidents::Incidents;
use warren_broker::peer::{LinkConfig, Links};
use warren_broker::ports::{Broker, QueueAccess, Routing};
use warren_broker::process::descriptors::{self, Shares};
use warren_broker::routing::Routes;
use warren_broker::shard::{Shards, ShardsConfig, StartError};
use warren_broker::storage::integrity::{Inspector, Scrubber};
use warren_broker::transfer;
use warren_catalog::Led;
use warren_client_layer::{Clients, Registry};
use warren_config::rabbitmq::storage::{self, StorageError};
use warren_config::{Config, HttpConfig, Origins};
use warren_http_client::model::Resources;
use warren_http_server::Additional;
use warren_membership::{Membership, MembershipError, invariant_checks};
use warren_replication::types::Moment;
use warren_shard::step::Input;
use warren_store::{StoreError, is_shortage, is_table_damage};

pub use alarms::{free, memory};
use catalog_requests::Proposals;
use events::{CatalogEvents, PeerEvents};
use handle::{Node, Stage};
pub use log::{LogControl, LogLines, LogTap};
pub use settings::trust;
use tasks::Tasks;

/// How long clients wait at most for the policy file to be read at the start.
const POLICIES: Duration = Duration::from_secs(5);
/// How long links may take to finish the messages on their way when the node stops.
const CLOSE_LINKS: Duration = Duration::from_secs(5);
/// How long handing over to the other nodes may take.
const HAND_OVER: Duration = Duration::from_secs(10);

/// Why a node did not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The data directory is RabbitMQ's.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The queues in it cannot be used, or there is no thread for them.
    #[error(transparent)]
    Shards(#[from] StartError),
    /// The node could not join the cluster.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// An address in the configuration cannot be used.
    #[error("{option} = {value}: {error}")]
    Address {
        /// The option.
        option: &'static str,
        /// Its value.
        value: String,
        /// The cause.
        error: io::Error,
    },
    /// The cluster's secret cannot be used.
    #[error("cluster.secret-file: {0}")]
    Secret(io::Error),
    /// One of the listeners failed.
    #[error("{0}")]
    Listener(#[from] io::Error),
    /// The first administrator could not be made.
    #[error("cannot create the default user: {0}")]
    FirstUser(String),
    /// A configured global parameter cannot be stored.
    #[error("cannot store the global parameter {0}: {1}")]
    Parameter(&'static str, warren_membership::ProposeError),
    /// The definitions cannot be imported.
    #[error("cluster.definitions: {}: {reason}", file.display())]
    Definitions {
        /// The file.
        file: PathBuf,
        /// Its errors, or why it cannot be read.
        reason: String,
    },
    /// The node's stored membership cannot be used.
    #[error(transparent)]
    Lifecycle(#[from] lifecycle::LifecycleError),
    /// An option is invalid, or an error was traced to the setting that causes it.
    #[error("{0}")]
    Setting(String),
    /// The node's part in the catalog failed while it ran.
    #[error("the catalog on this node failed: {0}")]
    Catalog(String),
    /// The server for the other nodes ended.
    #[error("the inter-node server stopped: {0}")]
    PeerServer(String),
}

impl NodeError {
    /// Adds the user's file, line and key to an error that a setting causes.
    fn located(self, origins: &Origins) -> Self {
        use NodeError::{Address, Definitions, FirstUser, Listener, Secret, Setting};
        let is_configured =
            matches!(self, Address { .. } | Definitions { .. } | FirstUser(_) | Listener(_) | Secret(_) | Setting(_));
        let located = origins.locate(&self.to_string()).filter(|_| is_configured && !self.is_restartable());
        located.map_or(self, Setting)
    }

    /// Whether running the program again may help, at once or when the machine has more of some
    /// resource.
    #[must_use]
    pub fn is_restartable(&self) -> bool {
        matches!(self, Self::Membership(MembershipError::DiskReset))
            || is_shortage(self)
            // A start replaces a damaged table, unless the damage keeps the store from opening.
            || is_table_damage(self) && !matches!(self, Self::Store(StoreError::Unusable { .. }))
    }
}

/// Runs a node until `stop`, then hands over its work before it ends, so that clients need not wait
/// for an election. `on_serving` is called when the definitions are imported and clients can log in.
///
/// # Errors
/// If it cannot start, or cannot continue.
pub fn run(
    config: Config,
    log: LogLines,
    on_serving: Box<dyn FnOnce()>,
    stop: Boxed<()>,
) -> Boxed<Result<lifecycle::Next, NodeError>> {
    // An `async fn` is compiled in the crate that awaits it. The box keeps the node's tasks out of the command line's crate.
    let origins = config.origins.clone();
    Box::pin(
        async move { lifecycle::run(config, log, on_serving, stop).await.map_err(|error| error.located(&origins)) },
    )
}

type Boxed<T> = std::pin::Pin<Box<dyn Future<Output = T>>>;

async fn serve(
    config: Config,
    log: LogLines,
    on_serving: Box<dyn FnOnce()>,
    control: Option<&mut warren_http_server::ControlSocket>,
    mut stop: Boxed<()>,
) -> Result<(), NodeError> {
    storage::check(&config.node.data)?;
    // Listeners come first, so that a wrong address is reported before anything else happens.
    let trust = trust(&config).map_err(NodeError::Secret)?;
    let peer = bind("peer.listen", config.peer.listen)?;
    let http = bind("http.listen", config.http.listen)?;
    let amqp_listeners = settings::amqp_listeners(&config)?;
    let optional = protocols::bind(config.protocol_listeners())?;
    let https = settings::https(&config)?;
    let additional = additional_http(&config)?;
    let tokens = settings::tokens(&config)?;
    let backends = warren_broker::auth::Backends::new(&config)?.map(Arc::new);

    // Opening the data directory may take a while, and monitoring wants to know that the process
    // lives.
    let http = http.into_std()?;
    let early = TcpListener::from_std(http.try_clone()?)?;
    let (waits, waits_for) = watch::channel(None);
    let starting =
        tokio::spawn(warren_http_server::starting(config.node.name.clone(), waits_for, early, https.clone()));
    let http = TcpListener::from_std(http)?;
    let listeners = settings::listeners(&config, &http, &additional, &amqp_listeners)?;
    let advertised = optional.iter().map(|(it, _)| it.advertised.clone()).collect();
    let listed = watch::Sender::new(Vec::from_iter(optional.iter().map(|(it, _)| it.clone())));

    let shares = Shares::of(descriptors::limit());
    let database = tokio::select! {
        opened = data_directory::open(&config, shares.store, &waits) => opened?,
        _ = &mut stop => return Ok(()),
    };
    alarms::limit_backlogs(&config);
    let membership = Membership::open(
        settings::membership(&config, &peer, &http, amqp_listeners.first(), advertised, trust.clone()).await?,
        database.clone(),
    )?;
    let (transfers, moves) = mpsc::unbounded_channel();
    let (events, told) = Events::new();
    let events = Arc::new(events);
    let incidents = Incidents::load(&config.node.data);
    let shards = Shards::start(ShardsConfig {
        me: membership.process(),
        count: settings::shards(&config),
        settings: settings::shard(&config),
        store: database.clone(),
        catalog: Arc::new(Proposals::new(membership.clone(), Arc::clone(&events))),
        transfers,
        incidents: incidents.clone(),
    })?;
    let routes = Arc::new(Routes::of_node(membership.process().node));
    let (blocked, is_blocked) = watch::channel(None);
    let (measured, resources) = watch::channel(Resources::default());
    let (policy_problem, policy_file) = watch::channel(None);
    let (registry, client_settings) = (Arc::<Registry>::default(), settings::clients(&config, shares.clients));
    let inspector = Arc::new(Inspector::new(Arc::clone(&database), Arc::new(shards.clone())));
    let scrubber =
        settings::scrub(&config).map(|it| Arc::new(Scrubber::new(Arc::clone(&inspector), &config.node.data, it)));
    let node = Arc::new(Node {
        database: Arc::clone(&database),
        membership: membership.clone(),
        shards: shards.clone(),
        inspector,
        scrubber,
        links: OnceLock::new(),
        routes: Arc::clone(&routes),
        direct: Arc::new(Direct::new(membership.process().node)),
        events: Arc::clone(&events),
        incidents: incidents.clone(),
        remote: Arc::default(),
        passwords: Passwords::new(config.kafka.offers_scram()),
        tokens: tokens.clone(),
        backends,
        blocked: is_blocked,
        resources,
        optional: listed.subscribe(),
        listeners,
        tls: settings::tls_servers(&amqp_listeners, https.as_ref(), &additional),
        exchange_stats: Arc::default(),
        since: Instant::now(),
        stage: Mutex::new(Stage::Starting),
        awaits_peers: false.into(),
        exclusion: Mutex::default(),
        policy_file: policy_file.clone(),
        registry: Arc::clone(&registry),
        max_connections: client_settings.max_connections,
        config,
    });
    let config = &node.config;
    let amqp = AmqpServer::handler(&registry, settings::amqp(config));
    let amqp = Amqp10Server::handler(&registry, settings::amqp10(config), amqp);
    let client_layer = Clients::new(Arc::clone(&node) as Arc<dyn Broker>, registry, client_settings);
    let tasks = Tasks::default();
    let (raise, has_incidents) = watch::channel(incidents::alarm(&incidents));
    tasks.spawn(incidents::watch(incidents.clone(), membership.clone(), raise));
    let (stall, is_stalled) = watch::channel(None);
    let mqtt = services::mqtt(&node, Arc::clone(&client_layer));
    let closing = CancellationToken::new();
    let handlers = protocols::Handlers {
        config: config.clone(),
        clients: Arc::clone(&client_layer),
        amqp: Arc::clone(&amqp),
        mqtt: mqtt.clone(),
        kafka: OnceLock::new(),
        stop: closing.clone(),
    };
    let listeners = Arc::new(listeners::Listeners::new(amqp_listeners, optional, handlers, membership.clone(), listed));
    let (set_thresholds, thresholds) = watch::channel(config.alarms.clone());
    // From here on operators can see why a node does not serve clients yet.
    starting.abort();
    let api = warren_http_server::Server::new(
        services::start(&node, Arc::clone(&client_layer), mqtt.clone(), stall, &tasks),
        settings::http(config, &database, additional.metrics.is_some()),
        trust.clone(),
    );
    if let Some(control) = control {
        let (listeners, log) = (Arc::clone(&listeners), Arc::clone(&log.control));
        control.attach(&api, Arc::new(runtime::Runtime::new(Arc::clone(&node), listeners, log, set_thresholds)));
    }
    if let Some(https) = https.clone() {
        tasks.spawn(async move { https.server.follow().await });
    }
    if let Some((_, server)) = &additional.secured_metrics {
        let server = Arc::clone(server);
        tasks.spawn(async move { server.follow().await });
    }
    if let Some(tokens) = tokens {
        tasks.spawn(async move { tokens.follow().await });
    }
    tasks.spawn(readiness::watch(Arc::clone(&node)));
    tasks.until_failure(api.clone().serve(http, additional, shares.http, https));

    let (users, users_changed) = watch::channel(());
    let bandwidth = Some(config.balancing.bandwidth.get()).filter(|limit| *limit > 0);
    let observer =
        CatalogEvents::new(routes, shards.clone(), users, Arc::clone(&events), node.exchange_stats(), bandwidth);
    tokio::select! {
        joined = membership.join(Arc::new(observer), shards.damaged().to_vec()) => {
            joined.inspect_err(|error| if matches!(error, MembershipError::Catalog(_)) { close(&database) })?;
        }
        _ = &mut stop => return Ok(()),
    }
    let cluster = membership.cluster().ok_or(MembershipError::Stopped)?;
    tasks.spawn(lifecycle::remember_peers(Arc::clone(&node)));
    events::follow(&membership, node.resources.clone(), &shards);

    let link_config = LinkConfig { trust: trust.clone(), ..LinkConfig::new(membership.process(), cluster) };
    let links = Links::new(
        link_config,
        Arc::new(PeerEvents::new(
            shards.clone(),
            membership.clone(),
            Arc::clone(&node.direct),
            Arc::clone(node.routes.subscribers()),
        )),
    );
    membership.set_links(BTreeSet::new());
    let peer_server = tokio::spawn(links.clone().serve(peer, api.for_nodes()));
    links.dial(membership.peers());
    // This is the only place that sets it.
    let _ = node.links.set(links.clone());

    let routing = Arc::clone(&node.routes) as Arc<dyn Routing>;
    let queues = Arc::clone(&node) as Arc<dyn QueueAccess>;
    let longest_properties = client_layer.settings().max_properties_size;
    let leaders = shards.clone();
    let report = Box::new(move |reports| leaders.transferred(reports));
    tasks.spawn(transfer::run(moves, membership.process(), routing, queues, longest_properties, report));
    tasks.spawn(warren_broker::monitoring::events::publish(told, Arc::clone(&node) as Arc<dyn Broker>));
    tasks.spawn(log::publish(log, events, config.node.name.clone()));
    tokio::select! {
        // A node that has nothing to create proceeds to the orderly shutdown below.
        biased;
        created = first_start::ensure(&node) => created?,
        reason = membership.failed() => {
            close(&database);
            return Err(NodeError::Catalog(reason));
        }
        _ = &mut stop => return Ok(()),
    }
    let data = config.node.data.clone();
    let (lag, lagging) = watch::channel(None);
    tasks.spawn(lag::watch(membership.clone(), shards.clone(), lag));
    let (short_of_files, files) = watch::channel(None);
    let unguarded = alarms::unguarded(config, &trust);
    tasks.spawn(trust.follow());
    tasks.spawn(alarms::watch(
        membership.clone(),
        thresholds,
        data,
        [has_incidents, is_stalled, lagging, policy_file, files, unguarded, membership.clock_alarm()],
        blocked,
        measured,
    ));
    if let Some(file) = config.policy.file.clone() {
        let mut looked = node.policy_file.clone();
        tasks.until_failure(warren_policy_file::watch(node.clone(), file, config.node.data.clone(), policy_problem));
        // The first client should find its policies in effect. If applying them has to wait for
        // the catalog, clients are let in all the same.
        let _ = tokio::time::timeout(POLICIES, looked.changed()).await;
    }

    tasks.spawn(file_limit::watch(config.clone(), Arc::clone(&client_layer), short_of_files));
    tasks.spawn(clients::report_load(Arc::clone(&node)));
    tasks.spawn(usage::report(Arc::clone(&node)));
    tasks.spawn(clients::evict(Arc::clone(&node), users_changed));
    tasks.spawn(mqtt.clone().run());
    let links_stop = CancellationToken::new();
    let local = clients::LocalBroker { clients: Arc::clone(&client_layer), amqp, stop: closing };
    let connector = warren_links::Connector::of(Arc::new(local));
    let link_supervisor = tokio::spawn(warren_links::supervise(
        Arc::clone(&node.remote),
        membership.clone(),
        warren_links::Cluster { name: config.cluster.name.clone(), mqtt_exchange: config.mqtt.exchange.clone() },
        node.backends.clone(),
        connector.clone(),
        shards.clone(),
        links_stop.clone(),
    ));
    let (alarm, registry) = (node.blocked(), Arc::clone(&node.registry));
    let is_blocked = Arc::new(move |vhost: &str| alarm.borrow().is_some() || registry.quotas().is_exhausted(vhost));
    let prepared =
        tokio::spawn(warren_prepared::supervise(membership.clone(), connector, is_blocked, links_stop.clone()));
    listeners.start().await;
    *node.stage.lock() = Stage::Serving;
    if let Some(scrubber) = node.scrubber.clone() {
        tasks.spawn(scrubber.run(shards.clone()));
    }
    tasks.spawn(outage::watch(Arc::clone(&node), Arc::clone(&client_layer)));
    if invariant_checks::is_enabled() {
        info!("{} is set: the node checks all invariants", invariant_checks::VARIABLE);
    }
    info!(node = config.node.name, "serving");
    on_serving();

    let ended = tokio::select! {
        _ = &mut stop => Ok(()),
        () = membership.dismissed() => {
            info!("this node is decommissioned or removed, and stops; empty its data directory before reusing it");
            Ok(())
        }
        reason = membership.failed() => Err(NodeError::Catalog(reason)),
        ended = peer_server => Err(NodeError::PeerServer(match ended {
            Ok(Ok(())) => "no reason given".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        })),
    };

    info!("shutting down: transferring queue leadership, then closing client connections");
    *node.stage.lock() = Stage::Stopping;
    if ended.is_ok() {
        let left = membership.stop_leading(config.node.stop_wait.get()).await;
        if left != Led::default() {
            let queues = left.movable + left.waiting + left.stuck;
            info!(queues, "queues without another in-sync replica become unavailable with this node");
        }
    }
    // Links stop first, while they can still tell both ends which messages arrived.
    links_stop.cancel();
    if tokio::time::timeout(CLOSE_LINKS, async { tokio::join!(link_supervisor, prepared) }).await.is_err() {
        info!("some links did not stop in time");
    }
    listeners.stop().await;
    if ended.is_ok() {
        membership.depart().await;
    }
    links.stop();
    // Shards deliver to consumers on other nodes until they know that the lease has ended. Only
    // then may successors be told not to wait for it (§6.5).
    membership.give_up_lease();
    shards.catalog(Input::Lease(Moment(0)));
    shards.statuses().await;
    if ended.is_ok() && tokio::time::timeout(HAND_OVER, membership.shutdown()).await.is_err() {
        error!("queue leadership was not transferred in time; the other nodes will elect new leaders");
    }
    membership.end().await;
    shards.stop().await;
    if let Err(error) = incidents.save() {
        error!(%error, "cannot store the node's incidents");
    }
    // Nothing else runs in this process that closing the database could delay.
    close(&database);
    ended
}

/// Flushes the store. If a damaged table prevents that, the next start repairs it.
fn close(database: &warren_store::Database) {
    if let Err(error) = database.close() {
        error!(%error, "cannot flush the store to disk");
    }
}

fn bind(option: &'static str, address: SocketAddr) -> Result<TcpListener, NodeError> {
    let listener = warren_sockets::bind_tcp(address).and_then(TcpListener::from_std);
    listener.map_err(|error| NodeError::Address { option, value: address.to_string(), error })
}

/// Binds the HTTP listeners besides `http.listen`.
fn additional_http(config: &Config) -> Result<Additional, NodeError> {
    let mut additional = Additional::default();
    for address in config.http.tls_listen.iter().chain(&config.http.tls_also_listen) {
        additional.secured.push(bind("http.tls-listen", *address)?);
    }
    if let Some(address) = config.metrics.tls_listen {
        let server = Arc::new(warren_client_layer::tls::load(config.metrics.tls())?);
        additional.secured_metrics = Some((bind("metrics.tls-listen", address)?, server));
    }
    // This comes last, because its default port yields to configured ones.
    additional.metrics = metrics(&config.http)?;
    Ok(additional)
}

/// The listener where RabbitMQ's metrics are usually scraped. If its default port is taken, that
/// is an error only if the port was configured.
fn metrics(config: &HttpConfig) -> Result<Option<TcpListener>, NodeError> {
    const USUAL: [u16; 2] = [15672, 15692];
    if let Some(address) = config.metrics_listen {
        return bind("http.metrics-listen", address).map(Some);
    }
    if config.listen.port() != USUAL[0] {
        return Ok(None);
    }
    Ok(bind("http.metrics-listen", SocketAddr::new(config.listen.ip(), USUAL[1])).ok())
}
