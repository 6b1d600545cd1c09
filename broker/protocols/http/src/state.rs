//! The services and settings that handlers use.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use warren_backup::Backups;
use warren_broker::ports::ProposalError;
use warren_client_layer::Clients;
use warren_config::{Dialect, Network};
use warren_http_client::model::LocalQueues;
use warren_links::Links;
use warren_metrics::{GroupTopics, Metrics};
use warren_mqtt_state::MqttState;
use warren_service::{BoxFuture, Cluster, Queues};
use warren_standby::Standby;
use warren_trust::Trust;
use warren_types::NodeId;
use warren_verification::Verification;

use crate::coalesce::Coalesced;
use crate::handlers::stopping::Bypassed;
use crate::peers::{Peers, Responses};
use crate::rates::Rates;

/// The maximum number of audited requests in progress. Each outlives its connection, so the connection
/// limit does not bound them.
const MAX_AUDITED: usize = 1024;

/// The parts of a node that the API calls.
pub struct Services {
    /// The catalog, and the node's identity and health.
    pub cluster: Arc<dyn Cluster>,
    /// Node administration.
    pub control: Arc<dyn Control>,
    /// The node's queue replicas.
    pub queues: Arc<dyn Queues>,
    /// The client layer, with the open connections.
    pub clients: Arc<Clients>,
    /// The shovels and federation links that run on the node.
    pub links: Arc<Links>,
    /// Metrics and the timeline.
    pub metrics: Arc<Metrics>,
    /// Backup and restore.
    pub backups: Backups,
    /// Verification of replicas.
    pub verification: Verification,
    /// Standby replication.
    pub standby: Standby,
    /// MQTT's sessions and retained messages.
    pub mqtt: MqttState,
}

/// The functions of a node that only the API uses.
pub trait Control: Send + Sync {
    /// Whether the node cannot serve until an orchestrator starts more nodes.
    fn awaits_peers(&self) -> bool;

    /// Descriptions of the node's settings that have no effect.
    fn ignored_settings(&self) -> Vec<String>;

    /// Whether the node has not finished its start.
    fn is_starting(&self) -> bool;

    /// The process that ran this node before.
    fn previous_process(&self) -> PreviousProcess;

    /// The certificates that listeners present.
    fn certificates(&self) -> Vec<Certificate>;

    /// The nodes to which a replication link is up.
    fn linked(&self) -> Vec<NodeId>;

    /// Permanently removes a dead node from the cluster; with `force`, even if queues lose their last replica.
    fn forget(&self, node: NodeId, force: bool) -> BoxFuture<'_, Result<(), ProposalError>>;
}

/// The process that ran a node before the current one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousProcess {
    /// The number of its start; 0 if the current process is the first.
    pub boot: u64,
    /// How it ended.
    pub end: ProcessEnd,
}

/// How a node's process ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessEnd {
    /// It was killed or failed while it served clients.
    Crashed,
    /// It began an orderly shutdown, and did not complete it.
    Interrupted,
    /// It completed an orderly shutdown.
    Stopped,
    /// It left no record.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The certificates of a TLS listener.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The protocol of the listener that presents them, as RabbitMQ names it.
    pub protocol: &'static str,
    /// The listener's address.
    pub address: SocketAddr,
    /// When its chain and the CAs of its clients expire.
    pub expiry: warren_tls::Expiry,
}

/// The configuration of the API.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The response format of routes that both RabbitMQ and release 0.1.0 have.
    pub dialect: Dialect,
    /// Whether `/metrics` at the HTTP address needs no login.
    pub public_metrics: bool,
    /// Whether the node has a separate listener for metrics, which needs no login.
    pub has_metrics_listener: bool,
    /// Whether `/metrics` has a sample per object instead of sums.
    pub per_object_metrics: bool,
    /// The proxies whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<Network>,
    /// A path under which the API and the page are also served; empty if there is none.
    pub path_prefix: String,
    /// A path under which the metrics listeners also serve `/metrics`.
    pub metrics_path: String,
    /// The origins whose pages may call the API; `*` allows all.
    pub cors_origins: Vec<String>,
    /// How long browsers may cache the answer to a preflight request.
    pub cors_max_age: Duration,
    /// Headers that all responses of the API have.
    pub headers: BTreeMap<String, String>,
    /// The time after its login at which a session of the page ends.
    pub session_timeout: Duration,
    /// The tags of this node, which the overview shows.
    pub node_tags: BTreeMap<String, String>,
    /// The tags of the cluster, which the overview shows.
    pub cluster_tags: BTreeMap<String, String>,
    /// The number of nodes that the cluster is meant to have, if it is known.
    pub target_size: Option<usize>,
    /// The directory of the local test cluster, if drills may inject faults into this node.
    pub drills: Option<PathBuf>,
    /// Whether the node has a control socket.
    pub has_control_socket: bool,
}

/// The state that all handlers share.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) control: Arc<dyn Control>,
    pub(crate) queues: Arc<dyn Queues>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) links: Arc<Links>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) backups: Backups,
    pub(crate) verification: Verification,
    pub(crate) standby: Standby,
    pub(crate) mqtt: MqttState,
    pub(crate) settings: Arc<Settings>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) listings: Arc<Listings>,
    pub(crate) rates: Arc<Rates>,
    /// Bounds the audited requests in progress.
    pub(crate) audited: Arc<Semaphore>,
}

/// Lets a handler take the state as a plain parameter.
impl FromRequestParts<Api> for Api {
    type Rejection = Infallible;

    async fn from_request_parts(_: &mut Parts, api: &Api) -> Result<Self, Infallible> {
        Ok(api.clone())
    }
}

impl Api {
    pub(crate) fn new(services: Services, settings: Settings, trust: Trust) -> Self {
        let Services { cluster, control, queues, clients, links, metrics, backups, verification, standby, mqtt } =
            services;
        Self {
            peers: Arc::new(Peers::new(Arc::clone(&cluster), trust)),
            cluster,
            control,
            queues,
            clients,
            links,
            metrics,
            backups,
            verification,
            standby,
            mqtt,
            settings: Arc::new(settings),
            listings: Arc::default(),
            rates: Arc::default(),
            audited: Arc::new(Semaphore::new(MAX_AUDITED)),
        }
    }
}

/// Listings that concurrent requests share.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    /// All queues, as JSON.
    pub(crate) all: Coalesced<Bytes>,
    /// The queues that this node leads, as JSON.
    pub(crate) led_here: Coalesced<Bytes>,
    /// The reports of all nodes about the queues that they lead.
    pub(crate) led: Coalesced<Arc<Responses<LocalQueues>>>,
    /// The bypassed mirrors that are up to date.
    pub(crate) bypassed: Coalesced<Arc<Bypassed>>,
    /// The topics that consumer groups read.
    pub(crate) group_topics: Coalesced<GroupTopics>,
    /// Each node's last part of them.
    pub(crate) last_group_topics: Mutex<BTreeMap<NodeId, GroupTopics>>,
}
