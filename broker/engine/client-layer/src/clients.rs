//! The state that all client connections of a node share.

use std::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use warren_broker::operations::Access;
use warren_broker::ports::Broker;

use crate::intake::InputPools;
use crate::registry::Registry;
use crate::settings::Settings;
use crate::streams::PositionIndex;

/// The client layer of one node.
pub struct Clients {
    pub(crate) broker: Arc<dyn Broker>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) settings: Settings,
    pub(crate) input: InputPools,
    pub(crate) position_index: OnceLock<Box<dyn PositionIndex>>,
    last_connection_id: AtomicU64,
    last_request_id: AtomicU64,
    sockets: Arc<Semaphore>,
    maintenance: AtomicBool,
    outage: Mutex<Option<Arc<dyn Outage>>>,
}

/// A node's inability to serve. Each new connection asks, so that none is refused once the node reports its health.
pub trait Outage: Send + Sync {
    /// The text for a refused client, or `None` if the outage has ended.
    fn reason(&self) -> Option<String>;
}

impl Clients {
    /// Creates the client layer. A node must have only one, because it assigns the connection IDs.
    #[must_use]
    pub fn new(broker: Arc<dyn Broker>, registry: Arc<Registry>, settings: Settings) -> Arc<Self> {
        let sockets = Arc::new(Semaphore::new(settings.max_sockets().min(Semaphore::MAX_PERMITS)));
        let (last_connection_id, last_request_id) = Default::default();
        Arc::new(Self {
            broker,
            registry,
            input: InputPools::new(&settings.memory),
            settings,
            position_index: OnceLock::new(),
            last_connection_id,
            last_request_id,
            sockets,
            maintenance: false.into(),
            outage: Mutex::default(),
        })
    }

    /// The node that the clients are connected to.
    #[must_use]
    pub fn broker(&self) -> &dyn Broker {
        &*self.broker
    }

    /// The open connections and the statistics.
    #[must_use]
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Begins or ends maintenance mode, which closes and rejects the connections of clients, but not of links.
    pub fn set_maintenance(&self, on: bool) {
        self.maintenance.store(on, SeqCst);
        self.registry.close(|_, access| self.maintenance_refusal(access));
    }

    /// Whether the node is in maintenance mode.
    #[must_use]
    pub fn is_under_maintenance(&self) -> bool {
        self.maintenance.load(SeqCst)
    }

    /// Refuses new connections of clients for as long as this outage lasts, or ends that.
    pub fn set_outage(&self, outage: Option<Arc<dyn Outage>>) {
        *self.outage.lock() = outage;
    }

    pub(crate) fn has_outage(&self) -> bool {
        self.outage.lock().is_some()
    }

    /// The reason why this node refuses a new connection.
    pub(crate) fn refusal(&self, access: &Access) -> Option<String> {
        let outage = self.outage.lock().clone().filter(|_| !access.is_link());
        self.maintenance_refusal(access).or_else(|| outage?.reason())
    }

    /// The reason for a client that maintenance mode rejects.
    fn maintenance_refusal(&self, access: &Access) -> Option<String> {
        let is_rejected = self.is_under_maintenance() && !access.is_link();
        is_rejected.then(|| "this node is in maintenance mode: connect to another node".to_owned())
    }

    /// The limits and timeouts.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The memory for the input of clients.
    #[must_use]
    pub fn input(&self) -> &InputPools {
        &self.input
    }

    /// An ID that no other connection of this process has had.
    pub(crate) fn next_connection_id(&self) -> u64 {
        self.last_connection_id.fetch_add(1, Relaxed) + 1
    }

    /// An ID for a consumer or a request to a queue. IDs are never reused, so a late reply cannot match a newer request.
    pub(crate) fn next_request_id(&self) -> u64 {
        self.last_request_id.fetch_add(1, Relaxed) + 1
    }

    /// Reserves one of the sockets that all listeners share. Returns `None` at [`Settings::max_sockets`].
    pub(crate) fn reserve_socket(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.sockets).try_acquire_owned().ok()
    }
}
