//! The catalog as one linear history: the commands that a majority has committed, which the nodes
//! apply at their own pace. The state machine is the real one. Only Raft, which puts commands in
//! order, is modelled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use warren_catalog::balance::{Conditions, next_steps};
use warren_catalog::controller::{View, decide};
use warren_catalog::health::Assessment;
use warren_catalog::startup::Registration;
use warren_catalog::{
    Addresses, Change, Command, DeclareQueue, Outcome, Owner, PartitionCommand, Queue, Refusal, State, Takeover,
    VERSION, snapshot,
};
use warren_policy::{Distribution, Mode, Policy};
use warren_queue::partition::Partition;
use warren_queue::{GroupRules, Kind, Rules};
use warren_shard::step::{CatalogRequest, Input, QueueInfo};
use warren_types::{Assignment, Damage, NodeId, Process, QueueId};

const VHOST: &str = "/";

#[derive(Debug, Default)]
pub(crate) struct Catalog {
    pub(crate) state: State,
    /// Raft's log: each command, with the length of `log` after it.
    pub(crate) commands: Vec<(Command, usize)>,
    /// The encoded state after each multiple of `snapshot_interval` commands.
    snapshots: Vec<Vec<u8>>,
    pub(crate) snapshot_interval: usize,
    /// What the nodes are told, in order.
    pub(crate) log: Vec<Input>,
    pub(crate) queues: BTreeMap<QueueId, Arc<Assignment>>,
    pub(crate) deleted: BTreeSet<QueueId>,
    pub(crate) rules: BTreeMap<QueueId, Arc<Rules>>,
    /// Whether its queues are deleted with their last consumer.
    pub(crate) auto_delete: bool,
    /// The sites that are given up for lost (§4.9): each change of the set, with the length of
    /// the log at that time.
    lost: Vec<(usize, BTreeSet<&'static str>)>,
    /// Since when (µs) each queue has had no leader.
    down: BTreeMap<QueueId, u64>,
    /// Since when (µs) each node has been slow.
    slow: BTreeMap<NodeId, u64>,
    /// Since when (µs) each node has been dead.
    dead: BTreeMap<NodeId, u64>,
    nonce: u64,
}

/// The command for a request of this process, which considers `live` alive.
pub(crate) fn command(queue: QueueId, request: CatalogRequest, process: Process, live: Vec<Process>) -> Command {
    match request {
        CatalogRequest::Isr { from, isr, trailing } => {
            Command::ChangeIsr { queue, epoch: from.epoch, version: from.version, isr, trailing }
        }
        CatalogRequest::Resign(from) => {
            Command::Resign { queue, epoch: from.epoch, version: from.version, live, released: false }
        }
        CatalogRequest::Contest(from) => {
            Command::Resign { queue, epoch: from.epoch, version: from.version, live: vec![process], released: false }
        }
        CatalogRequest::Offer { to, end } => Command::Offer { queue, epoch: to.epoch, process, end },
        CatalogRequest::Witness { epoch, next } => Command::Witness { queue, process, epoch, next },
        CatalogRequest::Damaged(damage) => Command::Damaged { queue, process, damage },
        CatalogRequest::HandOver { from, to } => {
            Command::Handover { queue, epoch: from.epoch, version: from.version, to: Some(to), live, released: true }
        }
        CatalogRequest::KeepLeading(from) => Command::KeepLeading { queue, epoch: from.epoch, version: from.version },
        CatalogRequest::DeleteUnused(from) => {
            Command::DeleteQueue { queue, compared: Some((from.epoch, from.version)) }
        }
        CatalogRequest::AddPartitions(count) => {
            Command::Partitions(PartitionCommand::Add { vhost: VHOST.to_owned(), name: queue_name(queue), count, live })
        }
        CatalogRequest::PartitionClear(count) => Command::Partitions(PartitionCommand::Clear { queue, count }),
    }
}

/// A policy for all queues.
fn policy(mode: Option<Mode>) -> Policy {
    Policy { name: "all".to_owned(), vhost: VHOST.to_owned(), mode, ..Policy::default() }
}

fn queue_name(queue: QueueId) -> String {
    format!("queue-{queue}")
}

/// A node's configured name.
pub(crate) fn name(node: NodeId) -> String {
    format!("node-{node}")
}

/// Applies a command, and panics if it breaks an invariant. The catalog checks them itself only with debug assertions.
pub(crate) fn apply_checked(state: &mut State, command: &Command) -> (Result<Outcome, Refusal>, Vec<Change>) {
    let applied = state.apply(command);
    assert_eq!(state.check_invariants(), Ok(()));
    applied
}

impl Catalog {
    pub(crate) fn new(snapshot_interval: usize) -> Self {
        let snapshots = vec![snapshot::encode(&State::default()).unwrap()];
        let mut catalog = Self { snapshots, snapshot_interval, ..Self::default() };
        // Nothing in an empty catalog can refuse these.
        let _ = catalog.commit(&Command::RaiseVersion { to: VERSION });
        let _ = catalog.commit(&Command::PutVhost { name: VHOST.to_owned() });
        catalog
    }

    /// Commits the next command, and tells the nodes what it changes.
    pub(crate) fn commit(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        let (result, changes) = apply_checked(&mut self.state, command);
        for input in self.inputs(&self.state, &changes) {
            match &input {
                Input::Queue(info) => drop(self.queues.insert(info.queue, Arc::clone(&info.assignment))),
                Input::Deleted(queue) => {
                    self.queues.remove(queue);
                    self.deleted.insert(*queue);
                }
                _ => {}
            }
            self.log.push(input);
        }
        self.commands.push((command.clone(), self.log.len()));
        if self.commands.len().is_multiple_of(self.snapshot_interval) {
            self.snapshots.push(snapshot::encode(&self.state).unwrap());
        }
        result
    }

    /// The last snapshot within this many commands, and the number of commands that it contains.
    pub(crate) fn snapshot(&self, commands: usize) -> (usize, &[u8]) {
        let nth = commands / self.snapshot_interval;
        (nth * self.snapshot_interval, &self.snapshots[nth])
    }

    /// The inputs of a shard for the changes that led to a state.
    pub(crate) fn inputs(&self, state: &State, changes: &[Change]) -> Vec<Input> {
        let input = |change: &Change| match change {
            Change::Queue(queue) => self.info(state, *queue).map(Input::Queue),
            Change::QueueDeleted { queue, .. } => Some(Input::Deleted(*queue)),
            Change::Node(node, _, boot) => Some(Input::Registered(*node, *boot)),
            Change::LeaseExtension => Some(Input::LeaseExtension(state.lease_extension())),
            _ => None,
        };
        changes.iter().filter_map(input).collect()
    }

    /// The inputs of a shard for a whole state.
    pub(crate) fn all_inputs(&self, state: &State) -> Vec<Input> {
        let boots = state.nodes().map(|node| Input::Registered(node.process.node, node.process.boot));
        let lost = self.lost.last().map(|(_, lost)| Self::lost(lost));
        let queues = state.queues().filter_map(|(queue, _)| self.info(state, queue)).map(Input::Queue);
        boots.chain(lost).chain([Input::LeaseExtension(state.lease_extension())]).chain(queues).collect()
    }

    fn info(&self, state: &State, queue: QueueId) -> Option<QueueInfo> {
        let Queue { assignment, handover, witnesses, generation, .. } = state.queue(queue)?;
        let assignment = Arc::clone(assignment);
        let handover = *handover;
        let witnesses = witnesses.clone();
        let mut rules = self.rules.get(&queue.base()).cloned().unwrap_or_default();
        let partitions = state.partitioning(queue);
        let index = queue.partition();
        let wanted = state.requested_partitions(queue).ok().flatten().filter(|_| index == 0);
        let partition =
            Partition { index, count: partitions.count(), wanted, is_clearing: partitions.is_clearing(index) };
        if partition != rules.partition {
            let groups =
                rules.group_key().cloned().map(|key| GroupRules { key, is_held: partitions.holds_groups(index) });
            rules = Arc::new(Rules { partition, groups, ..(*rules).clone() });
        }
        Some(QueueInfo {
            queue,
            assignment,
            handover,
            avoided: state.avoided(state.queue(queue)?),
            bypass_floor: state.bypass_floor(state.queue(queue)?),
            witnesses,
            generation: *generation,
            auto_delete: self.auto_delete,
            rules,
        })
    }

    /// Changes a queue's rules, as a policy does.
    pub(crate) fn change_rules(&mut self, queue: QueueId, change: impl FnOnce(&mut Rules)) {
        change(Arc::make_mut(self.rules.entry(queue).or_default()));
        self.log.extend(self.info(&self.state, queue).map(Input::Queue));
    }

    pub(crate) fn is_stream(&self, queue: QueueId) -> bool {
        self.rules.get(&queue).is_some_and(|rules| matches!(rules.kind, Kind::Stream(_)))
    }

    /// Whether no node has to leave the queue's replicas any more.
    pub(crate) fn is_settled(&self, queue: QueueId) -> bool {
        self.state.queue(queue).is_none_or(|queue| queue.leaving().next().is_none())
    }

    fn lost(lost: &BTreeSet<&'static str>) -> Input {
        Input::LostSites(lost.iter().map(|site| Bytes::from_static(site.as_bytes())).collect())
    }

    /// Gives a site up for lost, or admits it again.
    pub(crate) fn give_up(&mut self, site: &'static str, is_lost: bool) {
        let mut lost = self.lost.last().map(|(_, lost)| lost.clone()).unwrap_or_default();
        if is_lost {
            lost.insert(site)
        } else {
            lost.remove(site)
        };
        self.log.push(Self::lost(&lost));
        self.lost.push((self.log.len(), lost));
    }

    /// Whether a node that has applied this much of the log refuses the site's links.
    pub(crate) fn refuses(&self, site: &str, applied: usize) -> bool {
        let known = self.lost.iter().rev().find(|(after, _)| *after <= applied);
        known.is_some_and(|(_, lost)| lost.contains(site))
    }

    /// Registers a new boot, maybe with a new disk, and with entries that it cannot read.
    pub(crate) fn register(
        &mut self,
        process: Process,
        damaged: Vec<(QueueId, Damage)>,
    ) -> Result<Registration, Refusal> {
        self.nonce += 1;
        self.commit(&Command::Register {
            name: name(process.node),
            process,
            nonce: self.nonce,
            addresses: Addresses::default(),
            voter: true,
            damaged,
        })?;
        Ok(Registration { process, nonce: self.nonce })
    }

    pub(crate) fn declare(&mut self, queue: QueueId, by: Process, live: Vec<Process>) -> Result<Outcome, Refusal> {
        let declare = DeclareQueue::durable(VHOST, &queue_name(queue), Owner { process: by, connection: 1 });
        self.commit(&Command::DeclareQueue(DeclareQueue { live, ..declare }))
    }

    /// What the controller decides to do, given the live nodes (§6.1, §6.2, §6.3, §6.6).
    pub(crate) fn decide(&mut self, live: &BTreeSet<Process>, health: &Assessment, now: u64) -> Vec<Command> {
        let registered = self.state.nodes().map(|node| node.process);
        let dead = registered.filter(|process| !live.contains(process)).collect();
        self.down.retain(|queue, _| self.queues.get(queue).is_some_and(|queue| queue.leader.is_none()));
        for (queue, _) in self.queues.iter().filter(|(_, assignment)| assignment.leader.is_none()) {
            self.down.entry(*queue).or_insert(now);
        }
        let down = self.down.iter().map(|(queue, since)| (*queue, (now - since) / 1_000)).collect();
        self.slow = self.state.slow_nodes().map(|node| (node, self.slow.get(&node).copied().unwrap_or(now))).collect();
        let slow = self.slow.iter().map(|(node, since)| (*node, (now - since) / 1_000)).collect();
        // No queue here is deleted when a process ends.
        let Assessment { impaired, apart, severed, .. } = health.clone();
        decide(&self.state, &View { live: live.clone(), dead, down, impaired, slow, apart, severed, ..View::default() })
    }

    /// The balancer's next steps of moves and of rebuilds on other nodes. `rebuild_after` is in milliseconds.
    pub(crate) fn balance(&mut self, live: &BTreeSet<Process>, now: u64, rebuild_after: Option<u64>) -> Vec<Command> {
        let dead = self.state.nodes().filter(|node| !live.contains(&node.process));
        self.dead = dead.map(|node| (node.id(), self.dead.get(&node.id()).copied().unwrap_or(now))).collect();
        let down = self.dead.iter().map(|(node, since)| (*node, (now - since) / 1_000)).collect();
        next_steps(&self.state, &Conditions { live: live.clone(), down, rebuild_after, ..Conditions::default() })
    }

    /// The last takeover by a leader that may have lacked something, if there was one.
    pub(crate) fn takeover(&self, queue: QueueId) -> Option<&Takeover> {
        self.state.queue(queue)?.takeover.as_ref()
    }

    /// The command that gives all queues this mode.
    pub(crate) fn applying_mode(&self, mode: Mode) -> Command {
        self.applying(vec![policy(Some(mode))])
    }

    /// The policy that asks for this many partitions of every queue.
    pub(crate) fn partitioning(&self, count: u32) -> Command {
        let distribution = Distribution { partitions: Some(count), ..Distribution::default() };
        self.applying(vec![Policy { distribution, ..policy(None) }])
    }

    /// Whether the queue has this many partitions, and every message is in the partition of its group.
    pub(crate) fn is_resized(&self, queue: QueueId, count: u32) -> bool {
        let partitions = self.state.partitioning(queue);
        u32::from(partitions.count()) == count && !(0..partitions.count()).any(|index| partitions.is_clearing(index))
    }

    pub(crate) fn applying(&self, policies: Vec<Policy>) -> Command {
        Command::ApplyPolicies { revision: self.state.policies().revision() + 1, policies }
    }

    /// The policies in force.
    pub(crate) fn policies(&self) -> Vec<Policy> {
        self.state.policies().iter().cloned().collect()
    }

    /// The nodes whose process has announced that it stops.
    pub(crate) fn stopping(&self) -> Vec<NodeId> {
        self.state.nodes().filter(|node| node.stopping).map(warren_catalog::Node::id).collect()
    }

    /// Lets every node lead again.
    pub(crate) fn undrain(&self) -> Vec<Command> {
        let drained = self.state.nodes().filter(|node| node.drained);
        drained.map(|node| Command::Drain { node: node.id(), drained: false }).collect()
    }
}
