//! A model of a cluster around the catalog: leaders synchronize their mirrors and hand over, and the
//! controller proposes its steps. After every command it checks that no move has cost an in-sync replica.

mod assigned;
mod departure;
mod failures;
mod partitions;
mod planning;
mod rebalance;
mod scale;

use std::collections::BTreeMap;

use super::*;
use crate::balance::{Balance, Conditions, Planner, QueueMove, Scope, Weights, next_steps};
use crate::controller::{View, decide};

struct Cluster {
    state: State,
    conditions: Conditions,
    weights: Weights,
    /// For each queue, how many replicas were in sync before it began to move, less those that have failed.
    floors: BTreeMap<QueueId, usize>,
    joined: u64,
    time: u64,
}

impl Cluster {
    /// A cluster of the current version with one node in each of these zones.
    fn zoned(zones: &[&str]) -> Self {
        let (conditions, weights, floors) = Default::default();
        let mut cluster = Self { state: State::default(), conditions, weights, floors, joined: 0, time: 0 };
        cluster.ok(Command::RaiseVersion { to: VERSION });
        cluster.ok(Command::PutVhost { name: "/".into() });
        zones.iter().for_each(|zone| cluster.join(zone));
        cluster
    }

    fn of(nodes: usize, queues: usize) -> Self {
        let mut cluster = Self::zoned(&vec![""; nodes]);
        cluster.declare("q", queues);
        cluster
    }

    fn apply(&mut self, command: Command) -> Result<Outcome, Refusal> {
        let is_failure = matches!(command, Command::Elect { .. } | Command::Forget { .. });
        let (result, changes) = self.state.apply(&command);
        for change in changes {
            let Change::Queue(id) = change else { continue };
            let Some(queue) = self.state.queue(id) else { continue };
            let in_sync = queue.assignment.isr.len();
            let floor = self.floors.entry(id).or_insert(in_sync);
            assert!(is_failure || in_sync >= queue.target.len().min(*floor), "{command:?} leaves {queue:?}");
            *floor = if queue.leaving().next().is_none() { in_sync } else { in_sync.min(*floor) };
        }
        result
    }

    fn ok(&mut self, command: Command) -> Outcome {
        self.apply(command.clone()).unwrap_or_else(|refusal| panic!("{command:?} was refused: {refusal}"))
    }

    fn live(&self) -> Vec<Process> {
        self.conditions.live.iter().copied().collect()
    }

    fn register(&mut self, process: Process, zone: &str) {
        let name = format!("n{}", process.node);
        let addresses = Addresses { zone: zone.into(), ..Addresses::default() };
        self.ok(Command::Register {
            name,
            process,
            nonce: process.boot.0,
            addresses,
            voter: true,
            damaged: Vec::new(),
        });
        self.conditions.live.insert(process);
        self.conditions.down.remove(&process.node);
    }

    fn join(&mut self, zone: &str) {
        self.joined += 1;
        self.register(process(self.joined, 1), zone);
    }

    fn grow(&mut self, nodes: usize) {
        (0..nodes).for_each(|_| self.join(""));
    }

    /// Kills a node, which then counts as down for this many milliseconds.
    fn kill(&mut self, node: u64, millis: u64) {
        let Some(process) = self.state.node(NodeId(node)).map(|node| node.process) else { return };
        self.conditions.live.remove(&process);
        self.conditions.down.insert(process.node, millis);
        self.ok(Command::Elect { dead: vec![process], live: self.live(), unwilling: vec![], queues: vec![] });
    }

    fn restart(&mut self, node: u64) {
        let known = self.state.node(NodeId(node)).filter(|known| !self.conditions.live.contains(&known.process));
        if let Some(Node { process, addresses, .. }) = known.cloned() {
            self.register(Process { boot: process.boot.next(), ..process }, &addresses.zone);
        }
    }

    fn declare(&mut self, prefix: &str, queues: usize) -> Vec<QueueId> {
        let live = self.live();
        let declare = |nth: usize| {
            let owner = Owner { process: live[nth % live.len()], connection: 1 };
            let declare = DeclareQueue { live: live.clone(), owner, ..durable(&format!("{prefix}-{nth}")) };
            match self.ok(Command::DeclareQueue(declare)) {
                Outcome::Queue { queue, .. } => queue,
                other => panic!("{other:?}"),
            }
        };
        (0..queues).map(declare).collect()
    }

    fn set_policies(&mut self, policies: Vec<Policy>) {
        self.ok(Command::ApplyPolicies { revision: self.state.policies().revision() + 1, policies });
    }

    fn plan(&self, scope: Scope<'_>) -> Vec<QueueMove> {
        Planner::new(&self.state, &self.conditions, &self.weights, scope).plan()
    }

    fn start_rebalance(&mut self) -> Vec<QueueMove> {
        self.time += 1;
        let moves = self.plan(Scope::default());
        let time = self.time;
        let round = moves.clone().into();
        self.ok(Command::Balance(Balance::Start { vhost: None, bandwidth: None, automatic: false, time, round }));
        moves
    }

    fn decommission(&mut self, nodes: &[u64]) -> Result<Outcome, Refusal> {
        let nodes = nodes.iter().copied().map(NodeId).collect();
        self.apply(Command::Balance(Balance::Decommission { nodes, bandwidth: None, live: self.live() }))
    }

    /// One pass of the controller. Returns whether it proposed anything.
    fn control(&mut self) -> bool {
        let live = self.conditions.live.clone();
        let dead = self.state.nodes().map(|node| node.process).filter(|process| !live.contains(process)).collect();
        let mut commands = decide(&self.state, &View { live, dead, ..View::default() });
        commands.extend(next_steps(&self.state, &self.conditions));
        let balancing = self.state.balancing();
        if let Some(rebalance) = balancing.awaits_round().filter(|_| !self.conditions.expects_recovery(&self.state)) {
            let round = self.plan(Scope { counts_only: true, ..Scope::default() }).into();
            commands.push(Command::Balance(Balance::Continue { after: (rebalance.number, rebalance.rounds), round }));
        }
        let decommissioned = || balancing.decommissions().keys().copied();
        let dismissed = decommissioned().find(|node| balancing.is_dismissed(*node));
        let evacuated = decommissioned().find(|node| self.state.is_evacuated(*node));
        if let Some(node) = dismissed {
            self.conditions.live.retain(|process| process.node != node);
            self.conditions.down.remove(&node);
            commands.push(Command::Forget { node, live: self.live(), force: false });
        } else {
            commands.extend(evacuated.map(|node| Command::Balance(Balance::Dismiss(node))));
        }
        let is_busy = !commands.is_empty();
        for command in commands {
            // An earlier command of the batch may have made this one stale.
            let _ = self.apply(command);
        }
        is_busy
    }

    /// The leader hands over if it is asked to, or else gets one more mirror in sync.
    fn lead(&mut self, id: QueueId) -> bool {
        let Some(queue) = self.state.queue(id) else { return false };
        let Assignment { epoch, version, leader, ref replicas, ref isr, ref manual, .. } = *queue.assignment;
        if !leader.is_some_and(|leader| self.conditions.live.contains(&leader)) {
            return false;
        }
        if let to @ Some(_) = queue.handover {
            return self
                .apply(Command::Handover { queue: id, epoch, version, to, live: self.live(), released: true })
                .is_ok();
        }
        let running = replicas.iter().filter_map(|node| self.state.node(*node)).map(|node| node.process);
        let mut members = running.filter(|process| self.conditions.live.contains(process)).map(Process::member);
        let may_copy = |member: &Member| manual.as_ref().is_none_or(|called| called.contains(member));
        let Some(next) = members.find(|member| !isr.contains(member) && may_copy(member)) else { return false };
        let isr = isr.iter().copied().chain([next]).collect();
        self.ok(Command::ChangeIsr { queue: id, epoch, version, isr, trailing: BTreeSet::new() });
        true
    }

    fn ids(&self) -> Vec<QueueId> {
        self.state.queues().map(|(id, _)| id).collect()
    }

    /// Runs until nothing is left to do.
    fn settle(&mut self) {
        for _ in 0..2_000 {
            let has_led = self.ids().into_iter().filter(|id| self.lead(*id)).count() > 0;
            if !self.control() && !has_led {
                return;
            }
        }
        panic!("the cluster does not settle: {:?}", self.state.balancing());
    }

    fn replicas(&self) -> Vec<usize> {
        self.state.nodes().map(|node| self.state.hosted_by(node.id())).collect()
    }

    fn leaders(&self) -> Vec<usize> {
        self.state.nodes().map(|node| self.state.led_by(node.id())).collect()
    }

    /// The fewest zones that any queue is in.
    fn min_zones(&self) -> usize {
        let zones =
            |queue: &Queue| queue.target.iter().map(|node| self.state.zone(*node)).collect::<BTreeSet<_>>().len();
        self.state.queues().map(|(_, queue)| zones(queue)).min().unwrap()
    }
}

fn spread(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

fn copies(moves: &[QueueMove]) -> usize {
    moves.iter().map(|step| step.add.len()).sum()
}

fn mirrored(prefix: &str, mirror: Mirror) -> Policy {
    Policy {
        mode: Some(Mode::Mirror(mirror)),
        ..policy(prefix, &format!("^{prefix}"), 0, Replicas::All, MinInSync::Majority)
    }
}

fn with_replicas(prefix: &str, replicas: Replicas) -> Policy {
    mirrored(prefix, Mirror { replicas, min_in_sync: MinInSync::Majority, ..Mirror::default() })
}

fn manual(prefix: &str) -> Policy {
    mirrored(prefix, Mirror { synchronization: warren_policy::Synchronization::Manual, ..Mirror::default() })
}
