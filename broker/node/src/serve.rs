//! The order in which a node starts and stops.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};
use warren_amqp_server::AmqpServer;
use warren_amqp10_server::Amqp10Server;
use warren_broker::peer::{LinkConfig, Links};
use warren_broker::ports::{Broker, Routing};
use warren_broker::process::descriptors::{self, Shares};
use warren_broker::transfer::{self, Moves};
use warren_catalog::Led;
use warren_client_layer::Clients;
use warren_client_layer::listener::Handler;
use warren_config::{AlarmConfig, Config};
use warren_http_client::model::Resources;
use warren_http_server::{ControlSocket, ProcessEnd, Server};
use warren_membership::{MembershipError, invariant_checks};
use warren_mqtt_state::MqttState;
use warren_shard::step::Input;
use warren_trust::Trust;
use warren_types::Moment;

use crate::assembly::assemble;
use crate::events::{self, CatalogEvents, PeerEvents};
use crate::handle::{Node, Stage};
use crate::listeners::Listeners;
use crate::protocols::Handlers;
use crate::runtime::Runtime;
use crate::sockets::Sockets;
use crate::supervisor::{Phase, Supervisor};
use crate::tasks::Tasks;
use crate::{
    Boxed, LogLines, NodeError, addresses, alarms, archive_alarm, clients, data_directory, file_limit, first_start,
    ignored_settings, incidents, lag, lifecycle, log, outage, readiness, services, settings, usage,
};

/// How long clients wait at most for the policy file to be read at the start.
const POLICY_FILE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long links may take to finish the messages on their way when the node stops.
const LINK_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long handing over to the other nodes may take.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a node, serves until `stop` or a failure, and shuts the node down.
pub(super) async fn serve(
    config: Config,
    log: LogLines,
    on_serving: Box<dyn FnOnce()>,
    control: Option<&mut ControlSocket>,
    mut stop: Boxed<()>,
) -> Result<(), NodeError> {
    crate::test_aids::start();
    let supervisor = Supervisor::install(&config.node.data);
    tokio::select! {
        () = supervisor.pause() => {}
        _ = &mut stop => return Ok(()),
    }
    let sockets = Sockets::bind(&config)?;

    // Opening the data directory may take a while, and monitoring needs to know that the process is alive.
    let early = TcpListener::from_std(sockets.http.as_fd().try_clone_to_owned()?.into())?;
    let (waits, waits_for) = watch::channel(None);
    let starting = warren_tasks::spawn(
        "http-starting",
        warren_http_server::starting(config.node.name.clone(), waits_for, early, sockets.https.clone()),
    );
    let shares = Shares::of(descriptors::limit());
    let database = tokio::select! {
        opened = data_directory::open(&config, shares.store, &waits) => opened?,
        _ = &mut stop => return Ok(()),
    };
    let incidents = supervisor.incidents().clone();
    let (node, clients, channels) = assemble(config, &sockets, database, incidents, shares.clients).await?;
    let config = &node.config;
    let membership = &node.membership;
    let running = Running::new(Arc::clone(&node), clients, &sockets, supervisor);
    let Sockets { peer, http, amqp, optional, https, additional, .. } = sockets;
    let listeners = Arc::new(Listeners::new(amqp, optional, running.handlers(), membership.clone(), channels.listed));

    // From here on operators can see why a node does not serve clients yet.
    starting.abort();
    let api = running.create_api(additional.metrics.is_some());
    let (set_thresholds, thresholds) = watch::channel(config.alarms.clone());
    if let Some(control) = control {
        let listeners = Arc::clone(&listeners);
        let log = Arc::clone(&log.control);
        control.attach(&api, Arc::new(Runtime::new(Arc::clone(&node), listeners, log, set_thresholds)));
    }
    running.tasks.spawn("readiness", readiness::watch(Arc::clone(&node)));
    running.tasks.until_failure("http", api.clone().serve(http, additional, shares.http, https));

    let (users, users_changed) = watch::channel(());
    let peers = tokio::select! {
        joined = running.join_cluster(users) => joined?,
        changed = addresses::changed(&node) => return Err(changed),
        _ = &mut stop => return Ok(()),
    };
    let peer_server = warren_tasks::spawn("peer-server", peers.clone().serve(peer, api.for_nodes()));
    peers.dial(membership.peers());
    // This is the only place that sets it.
    let _ = node.links.set(peers.clone());

    running.start_mover(channels.moves);
    running.tasks.spawn("event-publisher", warren_broker::monitoring::events::publish(channels.events, node.clone()));
    running.tasks.spawn("log-publisher", log::publish(log, Arc::clone(&node.events), config.node.name.clone()));
    tokio::select! {
        // A node that has nothing to create proceeds to the orderly shutdown below.
        biased;
        created = first_start::ensure(&node) => created?,
        changed = addresses::changed(&node) => return Err(changed),
        reason = membership.failed() => {
            close(&node.database);
            return Err(NodeError::Catalog(reason));
        }
        _ = &mut stop => return Ok(()),
    }
    ignored_settings::check_default_user(&node).await;
    running.watch_alarms(thresholds, channels.blocked, channels.measured);
    if let Some(file) = config.policy.file.clone() {
        running.watch_policy_file(file, channels.policy_problem).await;
    }
    let supervisors = running.start_services(users_changed);
    node.exit_record.set(ProcessEnd::Crashed).await;
    running.admit_clients(&listeners).await;
    on_serving();

    let ended = running.wait_for_end(stop, peer_server).await;
    running.shut_down(ended.is_ok(), supervisors, &listeners, &peers).await;
    ended
}

/// The state that the steps of [`serve`] share. Dropping it aborts the background tasks.
struct Running {
    supervisor: Arc<Supervisor>,
    tasks: Tasks,
    node: Arc<Node>,
    clients: Arc<Clients>,
    amqp: Arc<dyn Handler>,
    mqtt: MqttState,
    kafka_usage: Arc<warren_kafka_server::Usage>,
    trust: Trust,
    /// Closes the client connections.
    closing: CancellationToken,
    /// Stops links and the consumers of prepared messages.
    links_stop: CancellationToken,
    incident_alarm: Alarm,
    standby_alarm: Alarm,
    archive_alarm: Alarm,
    file_alarm: Alarm,
}

/// The text of an alarm, from the task that raises it to the one that reports it.
type Alarm = (watch::Sender<Option<String>>, watch::Receiver<Option<String>>);

impl Running {
    /// Also starts the tasks that need no cluster: they watch incidents, and reload certificates and keys.
    fn new(node: Arc<Node>, clients: Arc<Clients>, sockets: &Sockets, supervisor: Arc<Supervisor>) -> Self {
        let amqp = AmqpServer::handler(&node.registry, settings::amqp(&node.config));
        let amqp = Amqp10Server::handler(&node.registry, settings::amqp10(&node.config), amqp);
        let tasks = Tasks::default();
        let incident_alarm = watch::channel(incidents::alarm(&node.incidents));
        tasks.spawn(
            "incidents",
            incidents::watch(Arc::clone(&supervisor), node.membership.clone(), incident_alarm.0.clone()),
        );
        if let Some(https) = sockets.https.clone() {
            tasks.spawn("certificates", async move { https.server.follow().await });
        }
        if let Some((_, server)) = &sockets.additional.secured_metrics {
            let server = Arc::clone(server);
            tasks.spawn("certificates", async move { server.follow().await });
        }
        if let Some(tokens) = sockets.tokens.clone() {
            tasks.spawn("oauth-keys", async move { tokens.follow().await });
        }
        Self {
            mqtt: services::mqtt(&node, Arc::clone(&clients)),
            kafka_usage: Arc::default(),
            supervisor,
            tasks,
            node,
            clients,
            amqp,
            trust: sockets.trust.clone(),
            closing: CancellationToken::new(),
            links_stop: CancellationToken::new(),
            incident_alarm,
            standby_alarm: watch::channel(None),
            archive_alarm: watch::channel(None),
            file_alarm: watch::channel(None),
        }
    }

    fn handlers(&self) -> Handlers {
        Handlers {
            config: self.node.config.clone(),
            clients: Arc::clone(&self.clients),
            amqp: Arc::clone(&self.amqp),
            mqtt: self.mqtt.clone(),
            kafka: OnceLock::new(),
            kafka_usage: Arc::clone(&self.kafka_usage),
            stop: self.closing.clone(),
        }
    }

    fn create_api(&self, has_metrics_listener: bool) -> Server {
        let Self { node, clients, mqtt, standby_alarm: (stall, _), tasks, .. } = self;
        let kafka = Arc::clone(&self.kafka_usage);
        let services = services::start(node, Arc::clone(clients), mqtt.clone(), kafka, stall.clone(), tasks);
        tasks.spawn(
            "archive-alarm",
            archive_alarm::watch(Arc::clone(node), services.backups.clone(), self.archive_alarm.0.clone()),
        );
        Server::new(services, settings::http(&node.config, &node.database, has_metrics_listener), self.trust.clone())
    }

    /// Joins the cluster, and returns the peer connections, which are not dialled yet.
    async fn join_cluster(&self, users: watch::Sender<()>) -> Result<Links, NodeError> {
        let Node { config, database, membership, shards, routes, events, direct, resources, exchange_stats, .. } =
            &*self.node;
        let bandwidth = Some(config.balancing.bandwidth.get()).filter(|limit| *limit > 0);
        let observer = CatalogEvents::new(
            routes.clone(),
            shards.clone(),
            users,
            events.clone(),
            exchange_stats.clone(),
            bandwidth,
        );
        let joined = membership.join(Arc::new(observer), shards.damaged().to_vec()).await;
        if matches!(joined, Err(MembershipError::Catalog(_))) {
            close(database);
        }
        joined?;
        let cluster = membership.cluster().ok_or(MembershipError::Stopped)?;
        self.tasks.spawn("peer-record", lifecycle::remember_peers(Arc::clone(&self.node)));
        events::follow(membership, resources.clone(), shards);

        let link_config = LinkConfig { trust: self.trust.clone(), ..LinkConfig::new(membership.process(), cluster) };
        let nodes = self.node.config.cluster.size().max(membership.nodes().len());
        let link_config = link_config.within(&self.node.memory, nodes.saturating_sub(1));
        let observer =
            PeerEvents::new(shards.clone(), membership.clone(), Arc::clone(direct), Arc::clone(routes.subscribers()));
        let peers = Links::new(link_config, Arc::new(observer));
        membership.set_links(BTreeSet::new());
        Ok(peers)
    }

    fn start_mover(&self, moves: mpsc::UnboundedReceiver<Vec<Moves>>) {
        let Self { node, clients, tasks, .. } = self;
        let me = node.membership.process();
        let shards = node.shards.clone();
        let max_properties_size = clients.settings().max_properties_size;
        let report = Box::new(move |reports| shards.transferred(reports));
        tasks.spawn("mover", transfer::run(moves, me, node.routes.clone(), node.clone(), max_properties_size, report));
    }

    fn watch_alarms(
        &self,
        thresholds: watch::Receiver<AlarmConfig>,
        blocked: watch::Sender<Option<Arc<str>>>,
        measured: watch::Sender<Resources>,
    ) {
        let Node { config, membership, shards, policy_file, .. } = &*self.node;
        let (lag, lagging) = watch::channel(None);
        self.tasks.spawn("lag-alarm", lag::watch(membership.clone(), shards.clone(), lag));
        let unguarded = alarms::unguarded(config, &self.trust);
        self.tasks.spawn("cluster-secret", self.trust.clone().follow());
        let [incidents, standby, archive, files] =
            [&self.incident_alarm, &self.standby_alarm, &self.archive_alarm, &self.file_alarm]
                .map(|(_, text)| text.clone());
        let others =
            [incidents, standby, archive, lagging, policy_file.clone(), files, unguarded, membership.clock_alarm()];
        let data = config.node.data.clone();
        self.tasks.spawn("alarms", alarms::watch(membership.clone(), thresholds, data, others, blocked, measured));
    }

    async fn watch_policy_file(&self, file: PathBuf, problem: watch::Sender<Option<String>>) {
        let Self { node, tasks, .. } = self;
        let mut checked = node.policy_file.clone();
        tasks.until_failure(
            "policy-file",
            warren_policy_file::watch(node.clone(), file, node.config.node.data.clone(), problem),
        );
        // The first client should find its policies in effect. If applying them has to wait for
        // the catalog, clients are let in all the same.
        let _ = tokio::time::timeout(POLICY_FILE_TIMEOUT, checked.changed()).await;
    }

    /// Returns the supervisors of links and of prepared messages.
    fn start_services(&self, users_changed: watch::Receiver<()>) -> [JoinHandle<()>; 2] {
        let Self { tasks, node, clients, amqp, mqtt, closing, links_stop, file_alarm: (short_of_files, _), .. } = self;
        let Node { config, membership, shards, .. } = &**node;
        tasks.spawn("file-limit", file_limit::watch(config.clone(), Arc::clone(clients), short_of_files.clone()));
        tasks.spawn("load-report", clients::report_load(Arc::clone(node)));
        tasks.spawn("usage-report", usage::report(Arc::clone(node), mqtt.clone()));
        tasks.spawn("eviction", clients::evict(Arc::clone(node), users_changed));
        tasks.spawn("mqtt-state", mqtt.clone().run());
        tasks.spawn("archiver", node.archiver.clone().run(shards.clone(), membership.clone()));
        let local =
            clients::LocalBroker { clients: Arc::clone(clients), amqp: Arc::clone(amqp), stop: closing.clone() };
        let pool = node.memory.pool(warren_memory::Purpose::Services);
        let link_memory = warren_links::LinkMemory::new(pool.clone(), config.node.data.clone());
        let connector = warren_links::Connector::of(Arc::new(local), link_memory);
        let link_supervisor = warren_tasks::spawn(
            "links",
            warren_links::supervise(
                Arc::clone(&node.remote),
                membership.clone(),
                warren_links::Cluster {
                    name: config.cluster.name.clone(),
                    mqtt_exchange: config.mqtt.exchange.clone(),
                },
                node.backends.clone(),
                connector.clone(),
                shards.clone(),
                links_stop.clone(),
            ),
        );
        let alarm = node.blocked();
        let registry = Arc::clone(&node.registry);
        let is_blocked = Arc::new(move |vhost: &str| alarm.borrow().is_some() || registry.quotas().is_exhausted(vhost));
        let prepared = warren_tasks::spawn(
            "prepared",
            warren_prepared::supervise(membership.clone(), connector, pool.clone(), is_blocked, links_stop.clone()),
        );
        [link_supervisor, prepared]
    }

    async fn admit_clients(&self, listeners: &Listeners) {
        let Self { tasks, node, clients, .. } = self;
        listeners.start().await;
        *node.stage.lock() = Stage::Serving;
        if let Some(scrubber) = node.scrubber.clone() {
            tasks.spawn("scrubber", scrubber.run(node.shards.clone()));
        }
        tasks.spawn("outage", outage::watch(Arc::clone(node), Arc::clone(clients)));
        if invariant_checks::is_enabled() {
            info!("{} is set: the node checks all invariants", invariant_checks::VARIABLE);
        }
        info!(node = node.config.node.name, "serving");
    }

    async fn wait_for_end(
        &self,
        stop: Boxed<()>,
        peer_server: JoinHandle<Result<(), impl Display>>,
    ) -> Result<(), NodeError> {
        let membership = &self.node.membership;
        tokio::select! {
            () = stop => Ok(()),
            () = membership.dismissed() => {
                info!("this node is decommissioned or removed, and stops; empty its data directory before reusing it");
                Ok(())
            }
            reason = membership.failed() => Err(NodeError::Catalog(reason)),
            changed = addresses::changed(&self.node) => Err(changed),
            ended = peer_server => Err(NodeError::PeerServer(match ended {
                Ok(Ok(())) => "no reason given".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            })),
        }
    }

    /// Only a healthy node hands its work over to the others.
    async fn shut_down(
        &self,
        is_healthy: bool,
        supervisors: [JoinHandle<()>; 2],
        listeners: &Listeners,
        peers: &Links,
    ) {
        let Node { config, database, membership, shards, incidents, stage, exit_record, .. } = &*self.node;
        info!("shutting down: transferring queue leadership, then closing client connections");
        *stage.lock() = Stage::Stopping;
        self.supervisor.enter(Phase::Stopping);
        if is_healthy {
            exit_record.set(ProcessEnd::Interrupted).await;
            let left = membership.stop_leading(config.node.stop_wait.get()).await;
            if left != Led::default() {
                let queues = left.movable + left.waiting + left.stuck;
                info!(queues, "queues without another in-sync replica become unavailable with this node");
            }
        }
        // Links stop first, while they can still tell both ends which messages arrived.
        self.links_stop.cancel();
        let [link_supervisor, prepared] = supervisors;
        if tokio::time::timeout(LINK_STOP_TIMEOUT, async { tokio::join!(link_supervisor, prepared) }).await.is_err() {
            info!("some links did not stop in time");
        }
        listeners.stop().await;
        if is_healthy {
            membership.depart().await;
        }
        peers.stop();
        // Shards deliver to consumers on other nodes until they know that the lease has ended. Only
        // then may successors be told not to wait for it (§6.5).
        membership.give_up_lease();
        shards.catalog(Input::Lease(Moment(0)));
        // Without a lease, a tick writes the acknowledgements that linger (§4.1).
        shards.catalog(Input::Tick);
        shards.statuses().await;
        self.supervisor.enter(Phase::Ended);
        if is_healthy && tokio::time::timeout(HANDOVER_TIMEOUT, membership.shutdown()).await.is_err() {
            error!("queue leadership was not transferred in time; the other nodes will elect new leaders");
        }
        membership.end().await;
        shards.stop().await;
        if let Err(error) = incidents.save() {
            error!(%error, "cannot store the node's incidents");
        }
        // Nothing else runs in this process that closing the database could delay.
        close(database);
        if is_healthy {
            exit_record.set(ProcessEnd::Stopped).await;
        }
    }
}

/// Flushes the store. If a damaged table prevents that, the next start repairs it.
fn close(database: &warren_store::Database) {
    if let Err(error) = database.close() {
        error!(%error, "cannot flush the store to disk");
    }
}
