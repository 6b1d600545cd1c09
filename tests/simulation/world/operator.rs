//! The commands of operators: policies, moves, deletions, planned changes of leader, and synchronization.

use warren_catalog::Command;
use warren_catalog::balance::{Balance, QueueMove};
use warren_policy::{Mirror, Mode, Replicas};
use warren_types::{NodeId, Process, QueueId};

use super::World;
use crate::history::Fault;

impl World {
    /// Proposes the command of a fault through some node, with that node's view of the live processes.
    pub(super) fn operate(&mut self, fault: Fault) {
        let able = (0..self.nodes.len()).filter(|node| self.nodes[*node].up.is_some() && self.has_majority(*node));
        let able: Vec<usize> = able.collect();
        let Some(up) = self.rng.pick(&able).and_then(|node| self.nodes[node].up.as_ref()) else { return };
        let live: Vec<Process> = up.live.iter().copied().collect();
        match fault {
            Fault::Synchronize(on) => self.synchronize(on, &live),
            fault => drop(self.command(fault, live).map(|command| self.commit(&command))),
        }
    }

    fn command(&mut self, fault: Fault, live: Vec<Process>) -> Option<Command> {
        let process = |node| live.iter().copied().find(|process| process.node == node);
        let queues = &self.catalog.queues;
        Some(match fault {
            Fault::Policy(mode) => {
                self.before = Some(self.catalog.policies());
                self.catalog.applying_mode(mode)
            }
            Fault::Move { queue, from, leads } => {
                let round = vec![self.replica_move(queue, from, leads)?].into();
                Command::Balance(Balance::Start { vhost: None, bandwidth: None, automatic: false, time: 0, round })
            }
            Fault::DeleteQueue(queue) if queues.len() > 1 => Command::DeleteQueue { queue, compared: None },
            Fault::HandOver { queue, to } => {
                Command::PlanHandovers { moves: vec![(queue, queues.get(&queue)?.epoch, to)] }
            }
            Fault::Depose(queue) => {
                let (epoch, version) = queues.get(&queue).map(|queue| (queue.epoch, queue.version))?;
                Command::Handover { queue, epoch, version, to: None, live, released: false }
            }
            Fault::MovePrimary(to) => {
                Command::MovePrimary { group: self.catalog.state.groups().next()?.0.clone(), to, live }
            }
            Fault::AnnounceStop(node) => Command::Stop { process: process(node)? },
            Fault::Depart(node) => Command::Depart { process: process(node)? },
            Fault::Drain(node, drained) => Command::Drain { node, drained },
            _ => return None,
        })
    }

    /// Like the planner, this moves only queues whose policy leaves the choice of nodes to the cluster.
    fn replica_move(&self, queue: QueueId, from: NodeId, leads: bool) -> Option<QueueMove> {
        let mode = self.catalog.policies().pop()?.mode;
        if !matches!(mode, Some(Mode::Mirror(Mirror { replicas: Replicas::Count(_), .. }))) {
            return None;
        }
        let replicas = &self.catalog.queues.get(&queue)?.replicas;
        let nodes = self.nodes.len() as u64;
        let to = (0..nodes).map(|step| NodeId((from.0 + step) % nodes + 1)).find(|node| !replicas.contains(node))?;
        Some(QueueMove { queue, add: vec![to], drop: vec![from], leader: leads.then_some(to) })
    }

    pub(super) fn synchronize(&mut self, on: bool, live: &[Process]) {
        let short = self.catalog.queues.iter().filter(|(_, it)| it.isr.len() + it.trailing.len() < it.replicas.len());
        for queue in short.map(|(queue, _)| *queue).collect::<Vec<_>>() {
            self.commit(&Command::Synchronize { queue, on, live: live.to_vec() });
        }
    }
}
