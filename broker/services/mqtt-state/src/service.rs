//! The service of one node, which runs a follower for each state stream.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use warren_broker::monitoring::events;
use warren_broker::ports::Broker;
use warren_catalog::{Capability, Command, State, standby};
use warren_client_layer::Clients;
use warren_membership::clock;
use warren_memory::Pool;
use warren_types::QueueId;

use crate::error::StateError;
use crate::follower::Follower;
use crate::state::Eviction;

/// How often the service checks the catalog, the lease and the clock.
pub(crate) const TICK: Duration = Duration::from_millis(200);
/// The period of the broker's other timers. A task that uses it causes no additional wake-up.
const SHARED_TICK: Duration = Duration::from_millis(250);
/// How long a node keeps its connections without a lease, and how long the sweeper keeps those of a silent node. An
/// election of the catalog's leader must not disconnect all clients.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// The configuration of the service.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The exchange of wills and subscriptions.
    pub exchange: String,
    /// The most bytes of retained messages in one virtual host.
    pub max_retained_size: u64,
    /// The most bytes of sessions and wills in one virtual host.
    pub max_sessions_size: u64,
    /// The most bytes of both kinds in all virtual hosts together.
    pub memory_bytes: usize,
}

/// MQTT's state on one node, for all virtual hosts. Clones share it.
#[derive(Clone)]
pub struct MqttState(Arc<Service>);

struct Service {
    node: Arc<Node>,
    followers: Mutex<HashMap<String, Arc<Follower>>>,
}

/// The parts of the node that all followers use.
pub(crate) struct Node {
    pub(crate) broker: Arc<dyn Broker>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) settings: Settings,
    /// Holds the state of all followers. Only clients can free it, so nothing waits for this pool.
    pub(crate) memory: Pool,
    pub(crate) counters: Counters,
    pub(crate) stop: CancellationToken,
    pub(crate) started_at: Instant,
    last_number: AtomicU64,
}

/// See [`crate::Statistics`].
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) takeovers: AtomicU64,
    pub(crate) wills_published: AtomicU64,
    pub(crate) wills_dropped: AtomicU64,
    pub(crate) retained_rejected: AtomicU64,
}

impl Node {
    /// A number above all earlier ones of this process.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Relaxed) + 1
    }

    /// Deletes a queue, unless it is gone. The request is sent when this is called.
    pub(crate) fn delete_queue(&self, queue: QueueId) -> impl Future<Output = Result<(), StateError>> + use<> {
        let proposal = self.broker.propose(events::BROKER, Command::DeleteQueue { queue, compared: None });
        async move { Ok(proposal.await.map(drop)?) }
    }
}

/// The stream to follow. A standby site only stores its copy.
fn active_stream(catalog: &State, vhost: &str) -> Option<QueueId> {
    catalog.mqtt_state_stream(vhost).filter(|_| !standby::is_passive(catalog))
}

impl MqttState {
    /// Creates the service. Every node must spawn [`Self::run`], even without an MQTT listener, because any node may lead
    /// a state stream.
    #[must_use]
    pub fn new(broker: Arc<dyn Broker>, clients: Arc<Clients>, settings: Settings) -> Self {
        let node = Arc::new(Node {
            broker,
            clients,
            memory: Pool::new(settings.memory_bytes),
            settings,
            counters: Counters::default(),
            stop: CancellationToken::new(),
            started_at: Instant::now(),
            last_number: AtomicU64::new(0),
        });
        Self(Arc::new(Service { node, followers: Mutex::default() }))
    }

    /// Follows the state streams until the future is dropped.
    pub async fn run(self) {
        let node = self.node();
        let mut leased_at = Instant::now();
        let _stops_followers = node.stop.clone().drop_guard();
        let mut changes = node.broker.catalog_changes();
        let mut has_changed = true;
        loop {
            if has_changed {
                changes.mark_unchanged();
                self.reconcile();
            }
            let has_lease = node.broker.expired_lease().is_none();
            if has_lease {
                leased_at = Instant::now();
            } else if leased_at.elapsed() > GRACE + node.broker.allowance() {
                let closed: usize = self.followers().iter().map(|it| it.evict_all(Eviction::LeaseLost)).sum();
                if closed > 0 {
                    warn!(connections = closed, "closing MQTT connections: this node is cut off from the cluster");
                }
            }
            clock::tick(if has_lease { SHARED_TICK } else { TICK }).await;
            has_changed = changes.has_changed().unwrap_or(true);
        }
    }

    /// Starts and stops followers according to the catalog.
    fn reconcile(&self) {
        let mut vhosts: Vec<String> = self.0.followers.lock().keys().cloned().collect();
        {
            let catalog = self.node().broker.catalog();
            let used = catalog.vhosts().filter(|(name, _)| catalog.mqtt_state_stream(name).is_some());
            vhosts.extend(used.map(|(name, _)| name.to_owned()));
        }
        vhosts.iter().for_each(|vhost| _ = self.follower(vhost));
    }

    pub(crate) fn node(&self) -> &Node {
        &self.0.node
    }

    pub(crate) fn followers(&self) -> Vec<Arc<Follower>> {
        self.0.followers.lock().values().cloned().collect()
    }

    /// The follower of the virtual host's current stream, which is started if necessary. `None` if there is no stream.
    pub(crate) fn follower(&self, vhost: &str) -> Option<Arc<Follower>> {
        // The catalog is read under the lock, so that no caller replaces a follower on outdated information.
        let mut followers = self.0.followers.lock();
        let has_joined = self.node().broker.cluster_number() != 0;
        let stream = active_stream(&self.node().broker.catalog(), vhost).filter(|_| has_joined);
        if let Some(current) = followers.get(vhost).filter(|follower| Some(follower.stream_id()) == stream) {
            return Some(Arc::clone(current));
        }
        if let Some(outdated) = followers.remove(vhost) {
            outdated.stop();
        }
        let follower = Follower::start(Arc::clone(&self.0.node), vhost, stream?).ok()?;
        followers.insert(vhost.to_owned(), Arc::clone(&follower));
        Some(follower)
    }

    /// Like [`Self::follower`], but creates a missing stream.
    pub(crate) async fn follower_or_create(&self, vhost: &str) -> Result<Arc<Follower>, StateError> {
        if let Some(follower) = self.follower(vhost) {
            return Ok(follower);
        }
        let broker = &self.node().broker;
        let is_supported = {
            let catalog = broker.catalog();
            catalog.supports(Capability::StreamState) && !standby::is_passive(&catalog)
        };
        if !is_supported {
            return Err(StateError::unavailable("a node runs an earlier release, or this site is a standby"));
        }
        let process = broker.process();
        let live = broker.live();
        broker
            .propose(events::BROKER, Command::DeclareMqttStateStream { vhost: vhost.to_owned(), process, live })
            .await?;
        self.follower(vhost).ok_or_else(|| StateError::unavailable("this node does not know the state stream yet"))
    }
}
