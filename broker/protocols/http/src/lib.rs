//! The node's HTTP API: health checks, metrics, and the management API, which is RabbitMQ's plus
//! what only Warren has. Handlers reach the node through the trait [`Cluster`], which tests
//! implement with an in-memory catalog. They change things through the same operations as AMQP
//! channels.
//!
//! `/health`, the paths below it and `/metrics` need no login, nor do the management page's files,
//! the description of the API and the login endpoints. Everything else needs HTTP basic
//! authentication as a user of the catalog, whose tags determine what it may see and do, or a
//! session of the page.
//!
//! - `routes.rs`: all routes; `operations.rs`: builds the router and the OpenAPI document from them
//! - `authentication.rs`: who sends a request; `access.rs`: each route's rule; `fields.rs`: fields of queries and bodies;
//!   `listing.rs`: sorted, filtered and paged lists; `json.rs`: AMQP arguments as JSON; `error.rs`:
//!   error responses; `audit.rs`: the audit log; `dialect.rs`: the answers of release 0.1.0
//! - `page.rs`: serves the files of the management page, which are in `page/`; `sessions.rs`: keeps its
//!   users logged in; `timeline.rs`: what happened lately
//! - `listener.rs`: connections and TLS; `proxies.rs`: client addresses behind trusted proxies;
//!   `body_limit.rs`: limits on request bodies
//! - `traces.rs`: finds out where a message has been
//! - `unwell.rs`: which queues need attention; `drills.rs`: faults on purpose, on test clusters
//! - `local.rs`: requests between nodes; `reach.rs`: how they reach each other
//! - `figures.rs`, `sampler.rs`, `history.rs`: what a node measures, over time; `rates.rs`: the same of clients
//! - `definitions`: export and import of definitions; `policy`: policy files; `backup`: messages for
//!   backups, and back again; `standby`: a site that follows another one

mod about;
mod access;
mod actions;
mod audit;
mod authentication;
mod backup;
mod bindings;
mod body_limit;
mod clients;
mod cluster_checks;
mod common;
pub mod definitions;
mod dialect;
mod drills;
mod error;
mod exchanges;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod fake;
mod fields;
mod figures;
mod health;
mod history;
mod json;
mod leaders;
mod limits;
mod links;
mod listener;
mod listing;
mod local;
mod messages;
mod metrics;
mod nodes;
mod operations;
mod overview;
mod page;
mod parameters;
mod permissions;
mod policies;
pub mod policy;
mod policy_file;
mod proxies;
mod queues;
mod rates;
mod reach;
mod redrive;
mod routes;
mod sampler;
mod scheduled;
mod sessions;
mod sites;
mod standby;
mod timeline;
mod traces;
mod unwell;
mod users;
mod vhosts;

use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::from_fn;
use axum::response::Response;
use axum::routing::get;
use axum::{Router, ServiceExt};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, watch};
use tower::util::MapRequest;
use warren_broker::clients::ConnectionReport;
use warren_broker::local_publish::MessageLimits;
use warren_broker::ports::{Broker, ProposalError};
use warren_broker::shard::{ScheduledMessage, Shards};
use warren_broker::tally::Tally;
use warren_broker::traces::Noted;
use warren_config::{Dialect, Network};
use warren_http_client::model::{NodeRow, Resources};
use warren_links::{LinkKey, LinkPlan, Snapshot};
use warren_replication::types::{NodeId, Process, QueueId, RemoteQueue};
use warren_shard::step::QueueStatus;
use warren_store::CommitStats;
use warren_trust::Trust;

use error::ApiError;
use health::well;
pub use listener::Encryption;
use listener::{Caller, admit, connections};
use local::Nodes;
use proxies::Proxies;
use queues::Listings;
use rates::Rates;
use sampler::Sampler;
use timeline::Timeline;

/// The boxed future of an asynchronous method of [`Cluster`], which has to work as a trait object.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A client's connection, before it is asked for more.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// The connection's name.
    pub name: &'a str,
    /// Its user.
    pub user: &'a str,
    /// Its virtual host.
    pub vhost: &'a str,
}

/// Given a connection's name and user, returns the reason to close it, or `None` to leave it open.
pub type CloseReason<'a> = &'a (dyn Fn(&str, &str) -> Option<String> + Sync);

/// What the HTTP API needs of the running node.
pub trait Cluster: Broker {
    /// The node's configured name.
    fn name(&self) -> &str;

    /// The cluster's configured name.
    fn cluster(&self) -> &str;

    /// The version of RabbitMQ that the node presents to clients and tools.
    fn rabbitmq_version(&self) -> &str;

    /// Why the node cannot work with its cluster, and what to do about it. `None` as long as the
    /// problem may only be that another leader of the catalog is being elected.
    fn outage(&self) -> Option<String>;

    /// Whether the node is shutting down, on request or by itself.
    fn is_stopping(&self) -> bool;

    /// Whether the node cannot serve until an orchestrator starts more nodes.
    fn awaits_peers(&self) -> bool {
        false
    }

    /// The listeners in service: the protocol, as RabbitMQ names it, and the address.
    fn listeners(&self) -> Vec<(&'static str, SocketAddr)>;

    /// The certificates that listeners present.
    fn certificates(&self) -> Vec<Certificate>;

    /// Checks whether the node serves clients.
    ///
    /// # Errors
    /// Why it does not, in a sentence.
    fn health(&self) -> Result<(), String> {
        if self.is_stopping() {
            return Err(format!("{} is stopping and accepts no clients", self.name()));
        }
        self.outage().map_or(Ok(()), Err)
    }

    /// All nodes of the cluster, as this node sees them.
    fn nodes(&self) -> Vec<NodeRow>;

    /// Removes a dead node from the cluster for good. With `force`, even if queues lose their last
    /// copy.
    fn forget(&self, node: NodeId, force: bool) -> Answer<'_, Result<(), ProposalError>>;

    /// The first messages in a waiting room that are due after this time and offset, at most so many.
    /// `None` unless this node leads it.
    fn scheduled(&self, room: QueueId, after: (u64, u64), most: usize) -> Answer<'_, Option<Vec<ScheduledMessage>>>;

    /// Reads the messages of queues that this node leads, as they are now (`warren_broker::backup`). No
    /// write ends on this node for as long as `hold`.
    fn read_out(&self, queues: Vec<QueueId>, hold: Duration) -> mpsc::Receiver<Result<Bytes, String>>;

    /// Returns once this node knows everything that the catalog had agreed on when this was called.
    fn catch_up(&self) -> Answer<'_, ()>;

    /// The places in a queue of another cluster, or of a backup, whose messages were brought to this
    /// queue. `None` unless this node leads it.
    fn brought(&self, queue: QueueId, from: RemoteQueue) -> Answer<'_, Option<Vec<Range<u64>>>>;

    /// How the routes answer that both RabbitMQ and release 0.1.0 have.
    fn dialect(&self) -> Dialect {
        Dialect::RabbitMq
    }

    /// The shards with this node's queues, if it has any.
    fn shards(&self) -> Option<&Shards> {
        None
    }

    /// The status of each queue that this node has a copy of.
    fn statuses(&self) -> Answer<'_, Vec<QueueStatus>>;

    /// The status of one of them. The request is sent before the future is polled, so several can
    /// be awaited together.
    fn status(&self, queue: QueueId) -> Answer<'_, Option<QueueStatus>>;

    /// Reports of those client connections of this node that are wanted.
    fn clients(&self, is_wanted: &dyn Fn(&Client<'_>) -> bool) -> Answer<'_, Vec<ConnectionReport>>;

    /// The name and user of the connection of this node with that number, also if it was closed
    /// recently.
    fn connection(&self, number: u64) -> Option<(String, String)>;

    /// What queue leaders on this node recorded about messages with this `message-id`.
    fn traces(&self, id: &[u8]) -> Vec<Noted>;

    /// Closes connections of this node and returns how many.
    fn close_clients(&self, reason: CloseReason<'_>) -> usize;

    /// Whether `/metrics` at the HTTP address needs no login.
    fn has_public_metrics(&self) -> bool {
        true
    }

    /// The largest message that the node accepts.
    fn message_limits(&self) -> MessageLimits;

    /// Users who may log in from the node's own machine only.
    fn loopback_users(&self) -> &[String];

    /// The proxies whose `X-Forwarded-For` header is trusted.
    fn trusted_proxies(&self) -> &[Network] {
        &[]
    }

    /// The links that this node runs: shovels, federation, and links to other sites.
    fn links(&self) -> Vec<(Arc<LinkPlan>, Snapshot)>;

    /// Ends a link's run, so that it connects anew; false if this node does not run it.
    fn restart_link(&self, key: &LinkKey) -> bool;

    /// The folder of the test cluster on this machine whose nodes drills may hurt, if it is one.
    fn drills(&self) -> Option<PathBuf>;

    /// The nodes to which this one has a replication link.
    fn linked(&self) -> Vec<NodeId>;

    /// The node's counters and levels.
    fn numbers(&self) -> Numbers;

    /// Tells the other nodes what this one has measured, so that they remember it.
    fn tell_figures(&self, figures: String);

    /// What the other processes of the cluster have told last.
    fn figures_elsewhere(&self) -> Answer<'_, Vec<(Process, String)>>;
}

/// A node's certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The protocol of the listener that presents it, as RabbitMQ names it.
    pub protocol: &'static str,
    /// The listener's address.
    pub address: SocketAddr,
    /// Its file's path.
    pub file: String,
    /// When it expires.
    pub ends: SystemTime,
}

/// Counters and levels of the node at one moment.
#[derive(Clone, Debug, Default)]
pub struct Numbers {
    /// Open client connections.
    pub connections: u64,
    /// The limit on open client connections.
    pub most_connections: u64,
    /// Microseconds until the node's lease expires; 0 if it has expired.
    pub lease_left: u64,
    /// Nodes to which a peer link is up.
    pub links_up: u64,
    /// What clients have done since the node started.
    pub tally: Tally,
    /// Open channels.
    pub channels: u64,
    /// Consumers of clients that are connected to this node.
    pub consumers: u64,
    /// Group commits to the disk, and how long they took.
    pub commits: CommitStats,
    /// Memory and free disk space, as measured last, and their limits.
    pub resources: Resources,
    /// Whether the node's policy file is in force, if it has one.
    pub policy_file: Option<bool>,
    /// Time since the process started.
    pub uptime: Duration,
}

/// The state that all handlers share.
#[derive(Clone)]
struct Api {
    cluster: Arc<dyn Cluster>,
    sampler: Arc<Sampler>,
    listings: Arc<Listings>,
    rates: Arc<Rates>,
    timeline: Arc<Timeline>,
    standby: Arc<standby::Progress>,
    /// The connections to the other nodes.
    nodes: Arc<Nodes>,
    /// Bounds the audited requests in progress.
    audited: Arc<Semaphore>,
}

impl Api {
    fn new(cluster: Arc<dyn Cluster>, trust: Trust) -> Self {
        Self {
            cluster,
            sampler: Arc::default(),
            listings: Arc::default(),
            rates: Arc::default(),
            timeline: Arc::default(),
            standby: Arc::default(),
            nodes: Arc::new(Nodes::new(trust)),
            audited: Arc::new(Semaphore::new(audit::MAX_IN_PROGRESS)),
        }
    }
}

/// Limit on concurrent connections while the node starts.
const WHILE_STARTING: usize = 8;

/// Limit on concurrent connections to the metrics listener.
const SCRAPERS: usize = 8;

/// How long a request waits for a queue's answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// Waits for a queue's answer, for at most [`PATIENCE`].
async fn in_time<T>(answer: impl Future<Output = T>) -> Result<T, ApiError> {
    let late = |_| ApiError::unavailable("timed out waiting for the queue: it may have no leader");
    tokio::time::timeout(PATIENCE, answer).await.map_err(late)
}

/// Parses a JSON body of a request that only Warren has.
fn body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(bytes).map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))
}

/// The SASL mechanisms, as RabbitMQ's API shows them.
fn auth_mechanisms() -> Value {
    let known = [("PLAIN", "SASL PLAIN authentication mechanism"), ("AMQPLAIN", "QPid AMQPLAIN mechanism")];
    known.into_iter().map(|(name, says)| json!({"name": name, "description": says, "enabled": true})).collect()
}

/// Answers requests while the node reads its data folder, until the task is dropped. Only
/// `/health/live` succeeds. `waits` says what keeps the node from reading the folder, if something
/// does.
///
/// # Errors
/// If the listener fails.
pub async fn starting(
    node: String,
    waits: watch::Receiver<Option<String>>,
    listener: TcpListener,
    encryption: Option<Encryption>,
) -> std::io::Result<()> {
    let not_yet = async move || {
        let reason = match &*waits.borrow() {
            None => format!("{node} is starting: reading its data directory"),
            Some(why) => format!("{node} cannot read its data directory yet: {why}"),
        };
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason)
    };
    // A client that reused the connection would keep getting this answer after the start.
    let close = async |mut response: Response| {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    };
    let router = Router::new()
        .route("/health/live", get(health::live))
        // The page says what the node does, and goes on when it has started.
        .route("/", get(page::show_alone))
        .merge(page::files())
        .fallback(not_yet)
        .layer(from_fn(admit))
        .layer(axum::middleware::map_response(close));
    let service = router.into_make_service_with_connect_info::<Caller>();
    axum::serve(connections(listener, WHILE_STARTING, encryption), service).await
}

/// The API of a running node. Clones are the same.
#[derive(Clone)]
pub struct Management(Api);

impl Management {
    /// The API of this node. `trust` says whom it takes for a node of its cluster.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, trust: Trust) -> Self {
        Self(Api::new(cluster, trust))
    }

    /// Serves clients until the task is dropped, with at most `most` connections at a time. `metrics`
    /// is an additional listener for scrapers only.
    ///
    /// # Errors
    /// If a listener fails.
    pub async fn serve(
        self,
        listener: TcpListener,
        metrics: Option<TcpListener>,
        most: usize,
        encryption: Option<Encryption>,
    ) -> std::io::Result<()> {
        let api = self.0;
        let proxies = Proxies::new(api.cluster.trusted_proxies(), encryption.as_ref());
        let scraped = async {
            let Some(listener) = metrics else { return std::future::pending().await };
            let service =
                proxies.in_front_of(routes::metrics(api.clone())).into_make_service_with_connect_info::<Caller>();
            axum::serve(connections(listener, SCRAPERS, encryption.clone()), service).await
        };
        // Normalizes the path before the router sees it.
        let service = MapRequest::new(proxies.in_front_of(routes::router(api.clone())), routes::tidy);
        let service = ServiceExt::<Request>::into_make_service_with_connect_info::<Caller>(service);
        tokio::select! {
            served = axum::serve(connections(listener, most, encryption.clone()), service) => served,
            served = scraped => served,
            () = sampler::run(&*api.cluster, &api.sampler) => Ok(()),
            () = timeline::run(&*api.cluster, &api.timeline) => Ok(()),
            () = standby::run(&api) => Ok(()),
        }
    }

    /// What the other nodes ask, for the server of their gRPC services.
    #[must_use]
    pub fn for_nodes(&self) -> tonic::service::Routes {
        local::routes(routes::router(self.0.clone()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
