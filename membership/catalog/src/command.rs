//! The commands that change the catalog. Commands are stored in the Raft log, several per entry, and every node applies
//! them in log order. Applying a command must give the same result on every node, so the proposer puts all
//! nondeterministic input into the command: the time, random numbers, and which processes seem alive.
//!
//! The encoding depends on the order of variants and fields, so add new ones only at the end.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_policy::{Group, Policy};
use warren_types::{Damage, Epoch, LogEnd, Member, NodeId, Offset, Process, QueueId, Version};

use super::balance::Balance;
use super::kinds::ExchangeKind;
use super::limits::{UserLimits, VhostLimits};
use super::nodes::Addresses;
use super::parameters::ParameterKey;
use super::users::{Permissions, TopicPermissions};
use super::value::Arguments;

/// A client connection: the owner of its exclusive queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Owner {
    /// The process of the entry node.
    pub process: Process,
    /// The connection's number on that process, never reused there; 0 for the HTTP interface.
    pub connection: u64,
}

/// `queue.declare`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclareQueue {
    /// The vhost.
    pub vhost: String,
    /// Its name, never empty: the proposer generates the name of a server-named queue.
    pub name: String,
    /// Whether the proposer generated the name, in which case `amq.gen-…` is allowed.
    pub server_named: bool,
    /// Whether it survives a restart of its node.
    pub durable: bool,
    /// Whether only the declaring connection may use it.
    pub exclusive: bool,
    /// Whether it is deleted with its last consumer.
    pub auto_delete: bool,
    /// The arguments, as the client sent them.
    pub arguments: Arguments,
    /// The declaring connection.
    pub owner: Owner,
    /// The processes that the proposer considers alive, itself included.
    pub live: Vec<Process>,
}

impl DeclareQueue {
    /// Declares a durable, shared queue without arguments. Only the owner's process is considered alive.
    #[must_use]
    pub fn durable(vhost: &str, name: &str, owner: Owner) -> Self {
        Self {
            vhost: vhost.to_owned(),
            name: name.to_owned(),
            server_named: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            arguments: Arguments::new(),
            owner,
            live: vec![owner.process],
        }
    }
}

/// `exchange.declare`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclareExchange {
    /// The vhost.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Its type.
    pub kind: ExchangeKind,
    /// Whether it was declared durable.
    pub durable: bool,
    /// Whether it is deleted with its last binding.
    pub auto_delete: bool,
    /// Whether clients are forbidden to publish to it.
    pub internal: bool,
    /// The arguments, as the client sent them.
    pub arguments: Arguments,
    /// The declaring connection. The queue in which a delayed-message exchange keeps its messages
    /// is placed as if this connection had declared it.
    pub owner: Owner,
    /// The processes that the proposer considers alive, itself included.
    pub live: Vec<Process>,
}

impl DeclareExchange {
    /// Declares a durable exchange without arguments. Only the owner's process is considered alive.
    #[must_use]
    pub fn durable(vhost: &str, name: &str, kind: ExchangeKind, owner: Owner) -> Self {
        Self {
            vhost: vhost.to_owned(),
            name: name.to_owned(),
            kind,
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: Arguments::new(),
            owner,
            live: vec![owner.process],
        }
    }
}

/// `queue.bind` and `queue.unbind`, or `exchange.bind` and `exchange.unbind` if the destination is
/// an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The vhost.
    pub vhost: String,
    /// The source exchange.
    pub exchange: String,
    /// The destination's name.
    pub destination: DestinationName,
    /// The binding key.
    pub routing_key: String,
    /// The arguments, as the client sent them.
    pub arguments: Arguments,
    /// The requesting connection: only its owner may bind an exclusive queue.
    pub owner: Owner,
}

impl Bind {
    /// Binds a queue to an exchange, without arguments.
    #[must_use]
    pub fn queue(vhost: &str, exchange: &str, queue: &str, routing_key: &str, owner: Owner) -> Self {
        let vhost = vhost.to_owned();
        let exchange = exchange.to_owned();
        let routing_key = routing_key.to_owned();
        let destination = DestinationName::Queue(queue.to_owned());
        Self { vhost, exchange, destination, routing_key, arguments: Arguments::new(), owner }
    }
}

/// A binding's destination, by the name that clients use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DestinationName {
    /// A queue.
    Queue(String),
    /// An exchange.
    Exchange(String),
}

/// A command to the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Names the cluster when it forms. Refused if it already has another name.
    Form {
        /// The cluster's id.
        cluster: String,
    },
    /// Creates a vhost with its default exchanges. Does nothing if the vhost exists.
    PutVhost {
        /// Its name.
        name: String,
    },
    /// Deletes a vhost and everything in it.
    DeleteVhost {
        /// Its name.
        name: String,
    },
    /// Creates or changes a user.
    PutUser {
        /// Its name.
        name: String,
        /// The hash of its password as a PHC string, made by the proposer.
        password_hash: String,
        /// `administrator`, `monitoring`, …
        tags: Vec<String>,
    },
    /// Deletes a user and its permissions.
    DeleteUser {
        /// Its name.
        name: String,
    },
    /// Sets what a user may do in a vhost.
    SetPermissions {
        /// The user.
        user: String,
        /// The vhost.
        vhost: String,
        /// The new permissions.
        permissions: Permissions,
    },
    /// Revokes a user's access to a vhost.
    ClearPermissions {
        /// The user.
        user: String,
        /// The vhost.
        vhost: String,
    },
    /// Creates an exchange, or checks that the existing one has the same properties.
    DeclareExchange(DeclareExchange),
    /// Deletes an exchange. Does nothing if there is none of that name.
    DeleteExchange {
        /// The vhost.
        vhost: String,
        /// Its name.
        name: String,
        /// Refuse if the exchange has bindings to destinations.
        if_unused: bool,
    },
    /// Creates a queue, or checks that the existing one has the same properties.
    DeclareQueue(DeclareQueue),
    /// Deletes a queue by its id. Does nothing if the queue is gone. The caller checks exclusive
    /// ownership, and the queue's leader checks `if-unused` and `if-empty`.
    DeleteQueue {
        /// The queue.
        queue: QueueId,
        /// The epoch and version at which the leader closed the queue for this deletion. If either has changed, the
        /// command is refused. `None` deletes the queue unconditionally.
        compared: Option<(Epoch, Version)>,
    },
    /// Deletes the exclusive queues of a connection that is closed.
    DropOwned {
        /// The connection.
        owner: Owner,
    },
    /// Deletes the exclusive queues of a process that has exited, and the transient queues that existed only in it.
    /// [`Command::Register`] does this too.
    DropProcess {
        /// The process.
        process: Process,
    },
    /// Adds a binding. Does nothing if it exists.
    Bind(Bind),
    /// Removes a binding. Does nothing if there is none.
    Unbind(Bind),
    /// Creates or changes a runtime parameter.
    SetParameter {
        /// The parameter.
        key: ParameterKey,
        /// JSON text, checked by the proposer.
        value: String,
    },
    /// Deletes a runtime parameter.
    ClearParameter {
        /// The parameter.
        key: ParameterKey,
    },
    /// Replaces all policies and computes the plan of every queue again.
    ApplyPolicies {
        /// Must be higher than the revision in force. Propose the successor of the revision that `policies` were
        /// computed from, so that a concurrent change is not overwritten.
        revision: u64,
        /// The complete new set.
        policies: Vec<Policy>,
    },
    /// Registers a process before it starts serving (§1). A later boot of a node deletes the
    /// exclusive and transient queues of its earlier boots. A new incarnation also removes the old
    /// one from every in-sync and eligible set (§5.5). Queues that an earlier boot led keep their
    /// leader until the next `Elect`, which treats that leader as dead even if it is not listed.
    Register {
        /// The node's configured name.
        name: String,
        /// The process that registers.
        process: Process,
        /// A random number that the process generates at startup. It distinguishes a repeated proposal from a process
        /// that runs on a copy of the data directory.
        nonce: u64,
        /// The addresses it listens on.
        addresses: Addresses,
        /// Whether it votes in the catalog.
        voter: bool,
        /// The queues whose replicas on this node are damaged (§5.4). Until a replica is repaired, only an unclean
        /// election (§6.3) can make it the leader.
        damaged: Vec<(QueueId, Damage)>,
    },
    /// Reports that a process's replica of a queue is damaged, or has been repaired (§5.4).
    Damaged {
        /// The queue.
        queue: QueueId,
        /// The process that has the copy.
        process: Process,
        /// Where the damage begins; `None` if the replica is intact again.
        damage: Option<Damage>,
    },
    /// Removes a node from the cluster permanently.
    Forget {
        /// The node.
        node: NodeId,
        /// The processes that are alive.
        live: Vec<Process>,
        /// Forget the node even if it has the last copy of some queues. These queues are deleted.
        force: bool,
    },
    /// The leader changes the in-sync set (§4.3): a compare-and-set on the queue's whole catalog
    /// entry.
    ChangeIsr {
        /// The queue.
        queue: QueueId,
        /// Must be the queue's current epoch.
        epoch: Epoch,
        /// Must be the queue's current version.
        version: Version,
        /// The complete new in-sync set.
        isr: BTreeSet<Member>,
        /// The complete new trailing set (§4.2).
        trailing: BTreeSet<Member>,
    },
    /// A replica that may lack messages offers to lead, and reports where its log ends (§6.3).
    Offer {
        /// The queue.
        queue: QueueId,
        /// The current epoch, which has no leader.
        epoch: Epoch,
        /// The process that offers.
        process: Process,
        /// Where its log ends.
        end: LogEnd,
    },
    /// Elects leaders for queues that have no complete live replica: the replica that offered the longest log leads
    /// (§6.3). If a complete replica is live after all, it is elected instead.
    ElectUnclean {
        /// The queues, each with its expected epoch; queues in another epoch are skipped. The flag is `true` if any
        /// replica may lead, and `false` if only one that trails within `max-lag` may.
        queues: Vec<(QueueId, Epoch, bool)>,
        /// The processes that are alive.
        live: Vec<Process>,
        /// The time of the election by the proposer's clock, in milliseconds since 1970.
        time: u64,
    },
    /// Elects a leader for every queue that needs one (§6.2): queues whose leader is dead or
    /// belongs to an earlier boot, queues without a leader, and the listed ones.
    Elect {
        /// Dead processes. They also leave the in-sync sets of queues that others lead.
        dead: Vec<Process>,
        /// The processes that are alive. Only these can be elected.
        live: Vec<Process>,
        /// Nodes that must not be elected, such as draining ones.
        unwilling: Vec<NodeId>,
        /// More queues that need an election, each with its expected epoch; queues in another epoch
        /// are skipped.
        queues: Vec<(QueueId, Epoch)>,
    },
    /// A planned handover: another node leads from the next epoch on (§6.5). Refused if no other live in-sync member
    /// can lead, or if the named one cannot.
    Handover {
        /// The queue.
        queue: QueueId,
        /// Must be the queue's current epoch.
        epoch: Epoch,
        /// Must be the queue's current version.
        version: Version,
        /// The next leader; `None` = any in-sync member that can lead.
        to: Option<NodeId>,
        /// The processes that are alive.
        live: Vec<Process>,
        /// Whether the leader gave up its lease for the queue, and no earlier leader can still hold
        /// one. Then the successor does not have to wait for a lease to expire (§6.7).
        released: bool,
    },
    /// Planned move of a primary-backup group to another node. Refused unless that node is in sync
    /// in all queues of the group, or trails within `max-lag` and can catch up first.
    MovePrimary {
        /// The group.
        group: Group,
        /// The new primary.
        to: NodeId,
        /// The processes that are alive.
        live: Vec<Process>,
    },
    /// The leader resigns (§4.6). Another replica is elected if one can lead.
    Resign {
        /// The queue.
        queue: QueueId,
        /// Must be the queue's current epoch.
        epoch: Epoch,
        /// Must be the queue's current version.
        version: Version,
        /// The processes that are alive.
        live: Vec<Process>,
        /// Whether it gave up its lease for the queue.
        released: bool,
    },
    /// One step of a reconfiguration (§6.6): a node that the plan no longer wants leaves the
    /// replicas.
    Retire {
        /// The queue.
        queue: QueueId,
        /// Must be the queue's current epoch.
        epoch: Epoch,
        /// Must be the queue's current version.
        version: Version,
        /// The leaving node. It must not be the leader's.
        node: NodeId,
    },
    /// Replaces a vhost's limits, and removes its quota.
    LimitVhost {
        /// Its name.
        name: String,
        /// The new limits; they replace all of the old ones.
        limits: VhostLimits,
    },
    /// Replaces a user's limits, and removes its quota.
    LimitUser {
        /// Its name.
        name: String,
        /// The new limits; they replace all of the old ones.
        limits: UserLimits,
    },
    /// Sets which routing keys a user may use with a topic exchange.
    SetTopicPermissions {
        /// The user.
        user: String,
        /// The vhost.
        vhost: String,
        /// The exchange's name; the exchange need not exist.
        exchange: String,
        /// The new permissions.
        permissions: TopicPermissions,
    },
    /// Allows a user all routing keys again, with one topic exchange or with all of the vhost.
    ClearTopicPermissions {
        /// The user.
        user: String,
        /// The vhost.
        vhost: String,
        /// The exchange's name; `None` = all exchanges.
        exchange: Option<String>,
    },
    /// Drains or undrains a node. A drained node gets no new replicas and no queues to lead, and the queues that it
    /// leads are handed over to others (§6.5).
    Drain {
        /// The node.
        node: NodeId,
        /// `false` undrains the node.
        drained: bool,
    },
    /// A process is about to stop. Its node is treated like a drained one until its next boot.
    Stop {
        /// The process.
        process: Process,
    },
    /// A process stops. It leaves the in-sync sets of the queues that others lead.
    Depart {
        /// The process.
        process: Process,
    },
    /// Plans handovers of queues to other nodes. Their leaders hand them over when they can (§6.5).
    /// Moves that are not possible are skipped.
    PlanHandovers {
        /// Each queue with its expected epoch and its next leader.
        moves: Vec<(QueueId, Epoch, NodeId)>,
    },
    /// Starts or cancels manual synchronization (§5.3). Starting it lets the waiting replicas copy the queue; after
    /// cancelling, those that have not finished wait again.
    Synchronize {
        /// The queue.
        queue: QueueId,
        /// True starts, false cancels.
        on: bool,
        /// The processes that are alive. Only these get a copy.
        live: Vec<Process>,
    },
    /// The leader could not hand over the queue in time and continues to lead it (§6.5).
    KeepLeading {
        /// The queue.
        queue: QueueId,
        /// Must be the queue's current epoch.
        epoch: Epoch,
        /// Must be the queue's current version.
        version: Version,
    },
    /// Raises the cluster's version, once all nodes support it, so that its features can be used.
    /// This command and those below exist since version 1.
    RaiseVersion {
        /// The new version. A version lower than the current one changes nothing.
        to: u32,
    },
    /// An operator allows any replica to lead a queue that has no leader (§6.3), even if it lacks
    /// messages, as if the queue's policy allowed it.
    ForceElection {
        /// The queue.
        queue: QueueId,
        /// Must be the queue's current epoch.
        epoch: Epoch,
        /// Must be the queue's current version.
        version: Version,
    },
    /// Acknowledges the loss reports of a queue's unclean takeovers.
    Acknowledge {
        /// The queue.
        queue: QueueId,
        /// The epoch of the last acknowledged takeover.
        up_to: Epoch,
    },
    /// A replica that was complete before a takeover has returned intact, and reports where its log ended (§6.3).
    Witness {
        /// The queue.
        queue: QueueId,
        /// The process that has the copy.
        process: Process,
        /// The epoch that began with the takeover.
        epoch: Epoch,
        /// The offset that it would have assigned to the next message.
        next: Offset,
    },
    /// Moves replicas between nodes. Exists since version 8.
    Balance(Balance),
    /// Changes the partitions of a queue (§6.11). Since version 8.
    Partitions(crate::PartitionCommand),
    /// Creates, grows or deletes a super stream. Since version 8.
    SuperStream(crate::topics::SuperStreamCommand),
    /// Creates the coordinator stream of a vhost, unless it exists. Since version 8.
    DeclareCoordinatorStream {
        /// The vhost.
        vhost: String,
        /// The proposer.
        process: Process,
        /// The processes that the proposer considers alive, itself included.
        live: Vec<Process>,
    },
    /// Creates the MQTT state stream of a vhost, unless it exists. Since version 8.
    DeclareMqttStateStream {
        /// The vhost.
        vhost: String,
        /// The proposer.
        process: Process,
        /// The processes that the proposer considers alive, itself included.
        live: Vec<Process>,
    },
    /// Applies a command only if a part of the catalog has the expected value. Since version 9.
    Conditional {
        /// The part of the catalog.
        subject: crate::Subject,
        /// Its encoded value; see [`State::if_unchanged`](crate::State::if_unchanged).
        expected: Vec<u8>,
        /// The command.
        command: Box<Command>,
    },
    /// Sets and removes single policies. Since version 9.
    ChangePolicies(crate::PolicyChange),
    /// Replaces a vhost's limits and quota; see [`VhostLimits::command`]. Since version 9.
    LimitVhostWithQuota {
        /// Its name.
        name: String,
        /// The limits other than the quota.
        limits: VhostLimits,
        /// The quota.
        quota: crate::Quota,
    },
    /// Replaces a user's limits and quota; see [`UserLimits::command`]. Since version 9.
    LimitUserWithQuota {
        /// Its name.
        name: String,
        /// The limits other than the quota.
        limits: UserLimits,
        /// The quota.
        quota: crate::Quota,
    },
    /// Applies a command, or returns its first result if the proposal is a repetition. Since version 9.
    Identified {
        /// The proposal.
        id: crate::ProposalId,
        /// The command.
        command: Box<Command>,
    },
    /// Replaces the impairments of all processes (§6.13). If it adds one that is down, an `Elect` must follow. Since
    /// version 10.
    SetImpairments(BTreeMap<Process, crate::health::Impairment>),
    /// Applies a command, and records a user as the creator of its new queues. Since version 10.
    Attributed {
        /// The user.
        user: String,
        /// The command.
        command: Box<Command>,
    },
    /// Sets the time that holders add to their leases (§6.7). Since version 11.
    ExtendLeases {
        /// The time in microseconds.
        by: u64,
    },
    /// Ends the wait for leases that were longer than the current ones. Since version 11.
    ShortenLeaseWait {
        /// The version of the extension whose predecessors have all expired. After a later one, nothing changes.
        version: u64,
    },
    /// Like `Resign`, for a leader that its mirrors cannot reach (§6.13). It also leaves the in-sync set, so that its
    /// successor does not wait for it. Since version 11.
    Depose {
        /// The queue.
        queue: QueueId,
        /// Must be the queue's current epoch.
        epoch: Epoch,
        /// Must be the queue's current version.
        version: Version,
        /// The processes that may be elected.
        live: Vec<Process>,
    },
}
