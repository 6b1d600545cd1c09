//! One process: the real membership, and the tasks that stand for the rest of a node.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use warren_membership::{Membership, MembershipConfig, Timing, clock};
use warren_trust::Trust;

use crate::clients::{self, Acknowledgement};
use crate::history::History;
use crate::kernel::{self, HostId};
use crate::links::{self, Links};
use crate::queues::{self, Leaderships};

/// The defaults of a real node for the two waits of a shutdown.
const STOP_WAIT: Duration = Duration::from_secs(10);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that all processes of a run share.
pub(crate) struct Surroundings {
    pub(crate) history: History,
    pub(crate) links: Mutex<Links>,
    /// The changes that were acknowledged during the current turn.
    pub(crate) acknowledged: Mutex<Vec<Acknowledgement>>,
}

impl Surroundings {
    pub(crate) fn new(history: History) -> Self {
        Self { history, links: Mutex::default(), acknowledged: Mutex::default() }
    }

    pub(crate) fn config(&self, host: HostId) -> MembershipConfig {
        let address = kernel::address_of(host);
        MembershipConfig {
            node_name: format!("node-{host}"),
            cluster_name: "simulation".to_owned(),
            public_name: String::new(),
            joins_only: false,
            former_peers: Vec::new(),
            seeds: (0..self.history.nodes).map(|seed| kernel::address_of(seed).to_string()).collect(),
            expected_size: self.history.nodes,
            founders: Vec::new(),
            listen: ([127, 0, 0, 1], 0).into(),
            advertise: Some(address),
            peer_address: (address.ip(), address.port() + 1).into(),
            zone: String::new(),
            amqp_address: String::new(),
            http_address: String::new(),
            listeners: Vec::new(),
            version: "simulation".to_owned(),
            trust: Trust::everybody(),
            timing: Timing { snapshot_entries: self.history.snapshot_entries, ..Timing::default() },
            balancing: Default::default(),
        }
    }
}

/// The stages of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Joining,
    Serving,
    Stopping,
    Stopped,
    /// A real node would exit with this error.
    Failed(String),
}

pub(crate) struct Node {
    pub(crate) host: HostId,
    pub(crate) membership: Membership,
    pub(crate) surroundings: Arc<Surroundings>,
    pub(crate) leaderships: Arc<Leaderships>,
    stage: Mutex<Stage>,
    stop: Notify,
}

impl Node {
    pub(crate) fn new(host: HostId, membership: Membership, surroundings: Arc<Surroundings>) -> Self {
        let leaderships = Arc::new(Leaderships::new(membership.process()));
        Self { host, membership, surroundings, leaderships, stage: Mutex::new(Stage::Joining), stop: Notify::new() }
    }

    pub(crate) fn stage(&self) -> Stage {
        self.stage.lock().clone()
    }

    /// Whether it has a lease, by the clock of the current thread.
    pub(crate) fn has_lease(&self) -> bool {
        *self.membership.lease().borrow() > clock::now()
    }

    /// Begins an orderly shutdown, if the node has joined.
    pub(crate) fn request_stop(&self) {
        let mut stage = self.stage.lock();
        if *stage == Stage::Serving {
            *stage = Stage::Stopping;
            self.stop.notify_one();
        }
    }

    pub(crate) fn close_links(&self) {
        self.surroundings.links.lock().close(self.host);
    }

    /// The main task of the process.
    pub(crate) async fn run(self: Arc<Self>) {
        let last = self.serve().await.map_or_else(Stage::Failed, |()| Stage::Stopped);
        *self.stage.lock() = last;
    }

    async fn serve(self: &Arc<Self>) -> Result<(), String> {
        let membership = &self.membership;
        membership.join(self.leaderships.clone(), Vec::new()).await.map_err(|error| error.to_string())?;
        *self.stage.lock() = Stage::Serving;
        let links = tokio::spawn(links::run(Arc::clone(self)));
        tokio::spawn(queues::run(Arc::clone(self)));
        clients::spawn(self);
        tokio::select! {
            reason = membership.failed() => return Err(reason),
            () = self.stop.notified() => {}
        }
        membership.stop_leading(STOP_WAIT).await;
        membership.depart().await;
        links.abort();
        self.close_links();
        membership.give_up_lease();
        // A real node exits after the timeout too.
        let _ = timeout(HANDOVER_TIMEOUT, membership.shutdown()).await;
        Ok(())
    }
}
