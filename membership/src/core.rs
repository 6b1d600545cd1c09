//! The parts of a node's membership. Each part owns its state, and is defined in the module that is responsible for it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use warren_store::Database;
use warren_types::{NodeId, Process};

use crate::cluster_time::Clocks;
use crate::config::MembershipConfig;
use crate::delays::Delays;
use crate::form::Formation;
use crate::gossip::Gossip;
use crate::handles::Handles;
use crate::health::Health;
use crate::heartbeats::Heartbeats;
use crate::identity::Identity;
use crate::lease::grants::Grants;
use crate::lease::own::OwnLease;
use crate::lifecycle::Lifecycle;
use crate::liveness::Liveness;
use crate::peers::Peers;
use crate::propose::Proposals;
use crate::raft::Raft;
use crate::raft::machine::Catalog;
use crate::succession::Succession;

/// One process's membership, shared by its tasks. A function that needs only one part takes that part instead.
pub(crate) struct Core {
    // This process.
    pub(crate) config: MembershipConfig,
    pub(crate) identity: Identity,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) database: Arc<Database>,

    // The catalog and its replication.
    pub(crate) catalog: Catalog,
    pub(crate) handles: Handles,
    pub(crate) proposals: Proposals,
    pub(crate) succession: Succession,

    // The other nodes.
    pub(crate) peers: Arc<Peers>,
    pub(crate) formation: Formation,
    pub(crate) liveness: Liveness,
    pub(crate) health: Health,
    pub(crate) heartbeats: Arc<Heartbeats>,

    // Leases and time.
    pub(crate) lease: OwnLease,
    pub(crate) grants: Grants,
    pub(crate) delays: Arc<Delays>,
    pub(crate) clocks: Clocks,
}

/// The arguments of [`Core::new`].
pub(crate) struct Parts {
    pub(crate) config: MembershipConfig,
    pub(crate) identity: Identity,
    pub(crate) database: Arc<Database>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) proposals: Proposals,
}

impl Core {
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts { config, identity, database, peers, proposals } = parts;
        let catalog = Catalog::new(identity.process(), identity.nonce());
        let delays = Arc::new(Delays::new(config.timing.lease, catalog.lease_extension()));
        let liveness = Liveness::new(identity.process());
        let grants = Grants::new(config.timing.lease);
        Self {
            config,
            identity,
            lifecycle: Lifecycle::start(),
            database,
            catalog,
            handles: Handles::default(),
            proposals,
            succession: Succession::default(),
            peers,
            formation: Formation::default(),
            liveness,
            health: Health::default(),
            heartbeats: Arc::default(),
            lease: OwnLease::none(),
            grants,
            delays,
            clocks: Clocks::default(),
        }
    }

    /// This process.
    pub(crate) fn process(&self) -> Process {
        self.identity.process()
    }

    /// This node.
    pub(crate) fn node(&self) -> NodeId {
        self.process().node
    }

    /// See [`Identity::address`].
    pub(crate) fn address(&self) -> SocketAddr {
        self.identity.address()
    }

    /// See [`Handles::raft`].
    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.handles.raft()
    }

    /// See [`Handles::gossip`].
    pub(crate) fn gossip(&self) -> Option<&Gossip> {
        self.handles.gossip()
    }

    /// See [`Gossip::is_quiet`].
    pub(crate) fn is_quiet(&self) -> bool {
        self.gossip().is_some_and(Gossip::is_quiet)
    }

    /// See [`Handles::leader`].
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.handles.leader()
    }

    /// See [`Handles::leading`].
    pub(crate) fn leading(&self) -> Option<u64> {
        self.handles.leading()
    }

    /// See [`Handles::voters`].
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.handles.voters()
    }

    /// Whether gossip shows a majority of the voters as running, registered or not.
    pub(crate) fn sees_majority(&self) -> bool {
        self.sees_majority_without(&BTreeSet::new())
    }

    /// Like [`Self::sees_majority`], without nodes that gossip has not lost yet although they have crashed.
    pub(crate) fn sees_majority_without(&self, crashed: &BTreeSet<NodeId>) -> bool {
        let mut present = self.gossip().map(|it| it.others_of(self.peers.cluster(), self.node())).unwrap_or_default();
        present.retain(|node| !crashed.contains(node));
        present.insert(self.node());
        let voters = self.voters();
        voters.intersection(&present).count() * 2 > voters.len()
    }
}
