//! The catalog as one linear history: the commands that a majority has committed, which the nodes
//! apply at their own pace. The state machine is the real one. Only Raft, which puts commands in
//! order, is modelled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use warren_catalog::controller::{View, decide};
use warren_catalog::{
    Addresses, Arguments, Change, Command, DeclareQueue, Outcome, Owner, PartitionCommand, Queue, Refusal, State,
    Takeover, VERSION,
};
use warren_policy::{
    ApplyTo, Clients, Distribution, FailBack, Group, Leaders, Limits, MinInSync, Mirror, Mode, Policy, PrimaryBackup,
    Replicas, Synchronization,
};
use warren_queue::partition::Partition;
use warren_queue::{Kind, Rules};
use warren_replication::types::{Assignment, Damage, Durability, Lag, NodeId, Process, QueueId};
use warren_shard::step::{CatalogRequest, Input, QueueInfo};

use crate::rng::Rng;

const VHOST: &str = "/";

#[derive(Debug)]
pub(crate) struct Catalog {
    state: State,
    /// What the nodes are told, in order.
    pub(crate) log: Vec<Input>,
    pub(crate) queues: BTreeMap<QueueId, Arc<Assignment>>,
    pub(crate) deleted: BTreeSet<QueueId>,
    pub(crate) rules: BTreeMap<QueueId, Arc<Rules>>,
    /// Whether its queues are deleted with their last consumer.
    pub(crate) auto_delete: bool,
    /// Whether its policies may lose messages (§6.3).
    pub(crate) lossy: bool,
    /// Whether that is because confirms only mean that all in-sync replicas have received a
    /// message (§5.7).
    memory: bool,
    /// The sites that are given up for lost (§4.9): each change of the set, with the length of
    /// the log at that time.
    lost: Vec<(usize, BTreeSet<&'static str>)>,
    /// Since when (µs) each queue has had no leader.
    down: BTreeMap<QueueId, u64>,
    nonce: u64,
}

/// Changes a policy so that it may lose messages: backups trail; or any replica may lead after
/// some time, or at once when the last leader's node stops (§4.2, §6.3).
fn loosen(mode: &mut Mode, nodes: Vec<String>, rng: &mut Rng) {
    let unclean_after = rng.pick(&[None, None, Some(0), Some(500), Some(3_000)]).flatten();
    let always = rng.percent(30);
    if rng.percent(60) {
        *mode = Mode::PrimaryBackup(PrimaryBackup {
            nodes,
            min_in_sync: MinInSync::Count(1),
            durability: Durability::Fsync,
            fail_back: if rng.percent(50) { FailBack::Auto } else { FailBack::Manual },
            clients: Clients::Any,
            max_lag: rng.percent(80).then(|| any_lag(rng)),
            synchronization: if rng.percent(20) { Synchronization::Manual } else { Synchronization::Automatic },
            unclean_after,
            unclean_after_stop: if always { Some(0) } else { unclean_after },
        });
    } else if let Mode::Mirror(mirror) = mode {
        mirror.unclean_after = unclean_after;
        // Or then only a replica that has everything.
        mirror.unclean_after_stop = if always { Some(0) } else { unclean_after.filter(|_| rng.percent(70)) };
    }
}

fn any_lag(rng: &mut Rng) -> Lag {
    Lag {
        messages: rng.pick(&[1, 5, 20, u64::MAX]).unwrap_or(1),
        bytes: rng.pick(&[300, 3_000, u64::MAX]).unwrap_or(300),
        micros: rng.pick(&[10_000, 100_000, 1_000_000]).unwrap_or(10_000),
    }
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
    Policy {
        name: "all".to_owned(),
        vhost: VHOST.to_owned(),
        pattern: String::new(),
        priority: 0,
        apply_to: ApplyTo::All,
        mode,
        limits: Limits::default(),
        link: None,
        operator: false,
        alternate_exchange: None,
        max_age: None,
        consumer_timeout: None,
        delayed_retry: Default::default(),
        keeps_dead_letters: false,
        allows_single_copy: false,
        distribution: Default::default(),
        trace: false,
        prepared: None,
    }
}

fn queue_name(queue: QueueId) -> String {
    format!("queue-{queue}")
}

/// A node's configured name.
fn name(node: NodeId) -> String {
    format!("node-{node}")
}

impl Catalog {
    pub(crate) fn new(lossy: bool, memory: bool) -> Self {
        let mut catalog = Self {
            state: State::default(),
            log: Vec::new(),
            queues: BTreeMap::new(),
            deleted: BTreeSet::new(),
            rules: BTreeMap::new(),
            auto_delete: false,
            lossy,
            memory,
            lost: Vec::new(),
            down: BTreeMap::new(),
            nonce: 0,
        };
        // Nothing in an empty catalog can refuse these.
        let _ = catalog.commit(&Command::RaiseVersion { to: VERSION });
        let _ = catalog.commit(&Command::PutVhost { name: VHOST.to_owned() });
        catalog
    }

    /// Commits the next command, and tells the nodes what it changes.
    pub(crate) fn commit(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        let (result, changes) = self.state.apply(command);
        for change in changes {
            match change {
                Change::Queue(queue) => {
                    if let Some(info) = self.info(queue) {
                        self.queues.insert(queue, Arc::clone(&info.assignment));
                        self.log.push(Input::Queue(info));
                    }
                }
                Change::QueueDeleted { queue, .. } => {
                    self.queues.remove(&queue);
                    self.deleted.insert(queue);
                    self.log.push(Input::Deleted(queue));
                }
                Change::Node(node, _, boot) => self.log.push(Input::Registered(node, boot)),
                _ => {}
            }
        }
        result
    }

    fn info(&self, queue: QueueId) -> Option<QueueInfo> {
        let Queue { assignment, handover, witnesses, generation, .. } = self.state.queue(queue)?;
        let (assignment, handover, witnesses) = (Arc::clone(assignment), *handover, witnesses.clone());
        let mut rules = self.rules.get(&queue.base()).cloned().unwrap_or_default();
        let (partitions, index) = (self.state.partitioning(queue), queue.partition());
        let wanted = self.state.requested_partitions(queue).ok().flatten().filter(|_| index == 0);
        let partition =
            Partition { index, count: partitions.count(), wanted, is_clearing: partitions.is_clearing(index) };
        if partition != rules.partition {
            rules = Arc::new(Rules { partition, hold_groups: partitions.holds_groups(index), ..(*rules).clone() });
        }
        Some(QueueInfo {
            queue,
            assignment,
            handover,
            witnesses,
            generation: *generation,
            auto_delete: self.auto_delete,
            rules,
        })
    }

    /// Changes a queue's rules, as a policy does.
    pub(crate) fn change_rules(&mut self, queue: QueueId, change: impl FnOnce(&mut Rules)) {
        change(Arc::make_mut(self.rules.entry(queue).or_default()));
        self.log.extend(self.info(queue).map(Input::Queue));
    }

    pub(crate) fn is_stream(&self, queue: QueueId) -> bool {
        self.rules.get(&queue).is_some_and(|rules| matches!(rules.kind, Kind::Stream { .. }))
    }

    /// Whether no node has to leave the queue's replicas any more.
    pub(crate) fn is_settled(&self, queue: QueueId) -> bool {
        self.state.queue(queue).is_none_or(|queue| queue.leaving().next().is_none())
    }

    /// What a node learns when it starts: everything as it is at this point.
    pub(crate) fn snapshot(&self) -> Vec<Input> {
        let boots = self.state.nodes().map(|node| Input::Registered(node.process.node, node.process.boot));
        let queues = self.queues.keys().filter_map(|queue| self.info(*queue)).map(Input::Queue);
        let deleted = self.deleted.iter().map(|queue| Input::Deleted(*queue));
        let lost = self.lost.last().map(|(_, lost)| Self::lost(lost));
        boots.chain(queues).chain(deleted).chain(lost).collect()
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
    pub(crate) fn register(&mut self, process: Process, damaged: Vec<(QueueId, Damage)>) -> Result<(), Refusal> {
        self.nonce += 1;
        self.commit(&Command::Register {
            name: name(process.node),
            process,
            nonce: self.nonce,
            addresses: Addresses::default(),
            voter: true,
            damaged,
        })?;
        Ok(())
    }

    pub(crate) fn declare(&mut self, queue: QueueId, by: Process, live: Vec<Process>) -> Result<Outcome, Refusal> {
        self.commit(&Command::DeclareQueue(DeclareQueue {
            vhost: VHOST.to_owned(),
            name: queue_name(queue),
            server_named: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            arguments: Arguments::new(),
            owner: Owner { process: by, connection: 1 },
            live,
        }))
    }

    /// What the controller decides to do, given the live nodes (§6.1, §6.2, §6.3, §6.6).
    pub(crate) fn decide(&mut self, live: &BTreeSet<Process>, now: u64) -> Vec<Command> {
        let registered = self.state.nodes().map(|node| node.process);
        let dead = registered.filter(|process| !live.contains(process)).collect();
        self.down.retain(|queue, _| self.queues.get(queue).is_some_and(|queue| queue.leader.is_none()));
        for (queue, _) in self.queues.iter().filter(|(_, assignment)| assignment.leader.is_none()) {
            self.down.entry(*queue).or_insert(now);
        }
        let down = self.down.iter().map(|(queue, since)| (*queue, (now - since) / 1_000)).collect();
        // No queue here is deleted when a process ends.
        decide(&self.state, &View { live: live.clone(), dead, down, ..View::default() })
    }

    /// The last takeover by a leader that may have lacked something, if there was one.
    pub(crate) fn takeover(&self, queue: QueueId) -> Option<&Takeover> {
        self.state.queue(queue)?.takeover.as_ref()
    }

    /// A random policy that may follow the present one: for all queues, on some of these nodes.
    pub(crate) fn any_policy(&self, nodes: &[NodeId], rng: &mut Rng) -> Command {
        let mut policies = self.policies();
        if let [Policy { mode: Some(Mode::PrimaryBackup(settings)), .. }] = policies.as_mut_slice()
            && self.lossy
            && !self.memory
            && rng.percent(50)
        {
            // No queue moves, but backups may trail by more or by less.
            (settings.max_lag, settings.min_in_sync) = (Some(any_lag(rng)), MinInSync::Count(1));
            return self.applying(policies);
        }
        let min_in_sync = match rng.below(10) {
            0 => MinInSync::Count(1),
            1..4 => MinInSync::Majority,
            _ => MinInSync::Count(2),
        };
        let mut names: Vec<String> = nodes.iter().map(|node| name(*node)).collect();
        let first = rng.below(names.len() as u64) as usize;
        names.rotate_left(first);
        names.truncate(rng.between(2, 3) as usize);
        let leaders = rng.pick(&[Leaders::Balanced, Leaders::ClientLocal, Leaders::First]).unwrap_or(Leaders::Balanced);
        let synchronization = if rng.percent(30) { Synchronization::Manual } else { Synchronization::Automatic };
        let durability = if self.memory && rng.percent(75) { Durability::Memory } else { Durability::Fsync };
        let mirror = Mirror { min_in_sync, durability, leaders, synchronization, ..Mirror::default() };
        let mut mode = match rng.below(10) {
            0..5 => Mode::Mirror(Mirror { replicas: Replicas::Count(3), ..mirror }),
            5 => Mode::Mirror(Mirror { replicas: Replicas::All, ..mirror }),
            6..8 => Mode::Mirror(Mirror { replicas: Replicas::Nodes(names.clone()), ..mirror }),
            _ => Mode::PrimaryBackup(PrimaryBackup {
                nodes: names.clone(),
                min_in_sync,
                durability,
                fail_back: if rng.percent(50) { FailBack::Auto } else { FailBack::Manual },
                clients: Clients::Any,
                max_lag: None,
                synchronization,
                unclean_after: None,
                unclean_after_stop: None,
            }),
        };
        if self.lossy && !self.memory {
            loosen(&mut mode, names, rng);
        }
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

    /// An operator's decision on who gets a copy, preferably for a queue that lacks one.
    pub(crate) fn synchronize(&self, live: &BTreeSet<Process>, on: bool, rng: &mut Rng) -> Option<Command> {
        let short = self.queues.iter().filter(|(_, assignment)| assignment.isr.len() < assignment.replicas.len());
        let short: Vec<QueueId> = short.map(|(queue, _)| *queue).collect();
        let queue = rng.pick(&short)?;
        Some(Command::Synchronize { queue, on, live: live.iter().copied().collect() })
    }

    /// Lets every node lead again.
    pub(crate) fn undrain(&self) -> Vec<Command> {
        let drained = self.state.nodes().filter(|node| node.drained);
        drained.map(|node| Command::Drain { node: node.id(), drained: false }).collect()
    }

    /// A random planned change of leaders (§6.5), if one is possible.
    pub(crate) fn any_handover(&self, live: &BTreeSet<Process>, rng: &mut Rng) -> Option<Command> {
        let groups: Vec<Group> = self.state.groups().map(|(group, ..)| group.clone()).collect();
        let live: Vec<Process> = live.iter().copied().collect();
        if !groups.is_empty() && rng.percent(50) {
            let group = groups.into_iter().next()?;
            let to = rng.pick(&live)?.node;
            return Some(Command::MovePrimary { group, to, live });
        }
        if rng.percent(20) {
            let process = rng.pick(&live)?;
            return Some(match rng.below(4) {
                0 => Command::Stop { process },
                1 => Command::Depart { process },
                n => Command::Drain { node: process.node, drained: n == 2 },
            });
        }
        let queues: Vec<QueueId> = self.queues.keys().copied().collect();
        let queue = rng.pick(&queues)?;
        let Queue { assignment, .. } = self.state.queue(queue)?;
        let (epoch, version) = (assignment.epoch, assignment.version);
        if rng.percent(10) {
            // Without asking its leader.
            return Some(Command::Handover { queue, epoch, version, to: None, live, released: false });
        }
        let members: Vec<NodeId> = assignment.isr.iter().map(|member| member.node).collect();
        Some(Command::PlanHandovers { moves: vec![(queue, epoch, rng.pick(&members)?)] })
    }
}
