//! The catalog: the state that the cluster agrees on. This is a pure state machine: the same commands in the same order
//! give the same state on every node. It uses no clock, no random numbers and no unordered iteration. Raft, storage and
//! leases are in `warren-membership`.
//!
//! - `command.rs`: the commands; `outcome.rs`: their outcomes and changes; `refusal.rs`: why a command is refused
//! - `conditional.rs`: compare-and-set for commands that are computed from the catalog
//! - `receipts.rs`: applies a repeated proposal only once
//! - `nodes.rs`: the nodes of the cluster
//! - `users.rs`: users and their permissions; `limits.rs`: the limits of vhosts and users
//! - `topology.rs`: vhosts and exchanges; `kinds.rs`: exchange types; `deduplication.rs`: de-duplicating exchanges;
//!   `history.rs`: recent-history exchanges; `bindings.rs`: bindings; `jms.rs`: those of JMS subscriptions
//! - `queues.rs`: queues; `arguments.rs`: their arguments; `streams.rs`: the arguments of streams
//! - `topics.rs`: streams and super streams as topics; `assigned.rs`: streams whose replicas a client chooses
//! - `distribution.rs`: the arguments and policy keys for message groups and partitions
//! - `partitions.rs`: partitioned queues (§6.11); `standby.rs`: whether this site is a standby
//! - `archiving.rs`: which queues are archived, and which stay on local disks (§7)
//! - `sharing.rs`: shares equal plans, arguments and assignments between queues
//! - `replication.rs`: leaders and in-sync sets (§4.3, §6)
//! - `unclean.rs`: plans that may lose messages, and elections under them (§6.3)
//! - `synchronization.rs`: manual synchronization (§5.3)
//! - `handover.rs`: planned changes of leadership (§6.5)
//! - `parameters.rs`: runtime parameters of shovels, federation, …
//! - `policies.rs`: the policies in force and the plans that they give queues; `shortlist.rs`: a prefix index of the
//!   policies; `policy_change.rs`: changes of single policies
//! - `rules.rs`: the limits and defaults for the whole cluster that come from the nodes' configuration
//! - `links.rs`: the buffers and taps of other clusters' links, and objects that cannot have links
//! - `reconfigure.rs`: moves a queue to the replicas that its plan requires
//! - `balance`: rebalancing, decommissioning, and rebuilding the replicas of lost nodes
//! - `groups.rs`: primary-backup groups, whose queues share one primary
//! - `placement.rs`: chooses the nodes of a queue
//! - `controller.rs`: the commands that follow from node failures
//! - `health`: judges nodes by their measurements; `impairments.rs`: relieves the nodes that it finds impaired (§6.13)
//! - `bypass.rs`: keeps impaired mirrors out of in-sync sets; `reach.rs`: moves leaders away from failed links
//! - `recovery.rs`: recovery from one disk after a permanent loss of the majority
//! - `snapshot.rs`: the encoding of the whole state; `startup.rs`: the states that a starting node may act on
//! - `version.rs`: which features all nodes support

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_policy::Group;
use warren_types::{Member, NodeId, Process, QueueId};

mod apply;
mod archiving;
mod arguments;
mod assigned;
pub mod balance;
mod bindings;
mod bypass;
pub mod command;
mod conditional;
pub mod controller;
mod coordinator;
mod declarers;
mod deduplication;
mod deprecated;
mod distribution;
mod groups;
mod handover;
pub mod health;
pub mod history;
mod impairments;
pub mod in_force;
mod invariants;
pub mod jms;
pub mod kinds;
pub mod lease_extension;
pub mod limits;
pub mod links;
pub mod mqtt;
mod node_names;
pub mod nodes;
mod outcome;
pub mod parameters;
pub mod partitions;
pub mod pattern;
pub mod pause;
pub mod placement;
pub mod policies;
pub mod policy_change;
mod policy_upgrade;
pub mod queues;
mod reach;
mod reads;
mod receipts;
mod reconfigure;
pub mod recovery;
pub mod refusal;
mod replication;
pub mod retention;
mod retries;
mod rules;
mod semantics;
mod sharing;
mod shortlist;
pub mod snapshot;
pub mod standby;
pub mod startup;
pub mod streams;
mod synchronization;
pub mod topics;
pub mod topology;
mod unclean;
pub mod users;
pub mod value;
pub mod version;

pub use archiving::KeptLocal;
pub use arguments::{MAX_TIME, queue_type};
pub use assigned::Reassignment;
pub use command::{Bind, Command, DeclareExchange, DeclareQueue, DestinationName, Owner};
pub use conditional::Subject;
pub use deduplication::ExchangeDedup;
pub use deprecated::DeprecatedFeature;
pub use handover::{Led, Move, next_handovers, rebalance};
pub use invariants::Violation;
pub use kinds::{ExchangeKind, HashOn};
pub use limits::{Quota, Tenant, UserLimits, VhostLimits};
pub use node_names::{resolve_listed, resolve_node};
pub use nodes::{Addresses, Node, VOTES_ONLY};
pub use outcome::{BindingChange, Change, Outcome};
pub use parameters::{ParameterKey, Parameters};
pub use partitions::{PartitionCommand, Partitions};
pub use pattern::{Pattern, PatternError, UnsupportedPattern};
pub use policy_change::{PolicyChange, Removal};
pub use queues::Queue;
pub use reach::next_moves_within_reach;
pub use receipts::ProposalId;
pub use reconfigure::next_reconfiguration;
pub use refusal::{Refusal, Resource};
pub use rules::TopologyRules;
pub use semantics::Semantics;
pub use topology::{Binding, Destination, Exchange, Vhost};
pub use unclean::{Takeover, unclean_elections};
pub use users::{InvalidTopicPermission, Permissions, TopicPermissions, User, Verb};
pub use value::{Arguments, Value};
pub use version::VERSION;
pub use warren_types::capability::Capability;

/// Debug builds check the invariants after each command while there are at most this many queues.
const CHECKED_QUEUES: usize = 50;

/// The state that the cluster has agreed on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    cluster: Option<String>,
    /// The last queue id that was assigned.
    last_queue: QueueId,
    nodes: BTreeMap<NodeId, Node>,
    /// Disks that were replaced or whose node was forgotten. They are never accepted again (§5.5).
    retired: BTreeSet<Member>,
    vhosts: BTreeMap<String, Vhost>,
    users: BTreeMap<String, User>,
    /// Boxed, since ascending keys leave the nodes of a map half empty.
    queues: BTreeMap<QueueId, Box<Queue>>,
    policies: policies::Policies,
    /// The node that leads the queues of each primary-backup group.
    primaries: BTreeMap<Group, NodeId>,
    /// The next primary of each group that is moving. It takes over once it has caught up.
    moving: BTreeMap<Group, NodeId>,
    /// How many times a replica that may have lacked messages became a leader (§6.3).
    unclean: u64,
    parameters: Parameters,
    index: queues::Index,
    /// The queues with more than one partition, by base ID. Stored after the rest, like the version.
    #[serde(skip)]
    partitioned: BTreeMap<QueueId, Partitions>,
    /// The version that all nodes support. Stored after the rest, see `version.rs`.
    #[serde(skip)]
    version: u32,
    /// Stored after the rest, like the version.
    #[serde(skip)]
    balancing: balance::Balancing,
    /// The streams that are moving to the nodes that a client has assigned. Stored after the rest, like the version.
    #[serde(skip)]
    reassignments: BTreeMap<QueueId, Reassignment>,
    /// The results of each process's latest proposals. Stored after the rest, like the version.
    #[serde(skip)]
    receipts: BTreeMap<Process, receipts::Receipts>,
    /// Stored after the rest, like the version.
    #[serde(skip)]
    impairments: impairments::Impairments,
    /// The user who created each queue, by base ID. Stored after the rest, like the version.
    #[serde(skip)]
    declarers: BTreeMap<QueueId, String>,
    /// The node that each displaced leader returns to. Stored after the rest, like the version.
    #[serde(skip)]
    homes: BTreeMap<QueueId, NodeId>,
    /// Stored after the rest, like the version.
    #[serde(skip)]
    lease_extension: warren_types::lease::LeaseExtension,
}

impl State {
    /// Builds the index of a state that was read from disk or the network. The stored index exists only for earlier
    /// releases.
    #[must_use]
    pub(crate) fn indexed(mut self) -> Self {
        for id in self.queues.keys().copied().collect::<Vec<_>>() {
            self.share(id);
        }
        Self { index: queues::Index::of(&self.queues), ..self }
    }

    /// Applies one command of the log. A refused command changes nothing but its receipt, with one exception: an
    /// invalid change of an in-sync set still raises the queue's version if it named the current
    /// one, because every such proposal must end with a higher version (§4.3).
    pub fn apply(&mut self, command: &Command) -> (Result<Outcome, Refusal>, Vec<Change>) {
        let mut changes = Vec::new();
        let result = self.apply_into(command, &mut changes);
        // The check visits every queue, which would make large batches time out in the tests of other crates.
        if cfg!(test) || (cfg!(debug_assertions) && self.queues.len() <= CHECKED_QUEUES) {
            assert_eq!(self.check_invariants(), Ok(()));
        }
        (result, changes)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests;
