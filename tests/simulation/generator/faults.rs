//! Random timelines. Failures, changes of leader, moves and disk damage occur independently, so they overlap.

use warren_history::Rng;
use warren_policy::Mode;
use warren_types::{NodeId, QueueId};

use super::{Family, policies};
use crate::history::{Fault, History, Limp};
use crate::sites::SITES;

struct Timeline<'a> {
    history: &'a History,
    family: Family,
    rng: &'a mut Rng,
    policy: Mode,
    faults: Vec<(u64, Fault)>,
}

pub(super) fn timeline(history: &History, family: Family, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut timeline = Timeline { history, family, rng, policy: history.policy.clone(), faults: Vec::new() };
    timeline.repeat(900, Timeline::failure);
    timeline.repeat(3_000, Timeline::partial_failure);
    timeline.repeat(1_200, Timeline::change_of_leader);
    timeline.repeat(2_000, Timeline::operation);
    // An unclean election may leave a single complete replica, and damage to that could not be repaired.
    if family == Family::Lossless && timeline.rng.percent(50) {
        timeline.repeat(1_500, Timeline::damage);
    }
    timeline.faults.sort_by_key(|(time, _)| *time);
    timeline.faults
}

impl Timeline<'_> {
    /// Adds faults with pauses of up to `max_pause` between them.
    fn repeat(&mut self, max_pause: u64, add: fn(&mut Self, u64)) {
        let mut time = 100 + self.rng.below(max_pause / 2);
        while time < self.history.duration {
            add(self, time);
            time += self.rng.between(50, max_pause);
        }
    }

    fn nodes(&self, time: u64) -> u64 {
        self.history.nodes as u64 + u64::from(self.history.joins_at.is_some_and(|joins_at| joins_at < time))
    }

    fn node(&mut self, time: u64) -> NodeId {
        NodeId(self.rng.between(1, self.nodes(time)))
    }

    fn queue(&mut self) -> QueueId {
        QueueId(self.rng.between(1, self.history.queues.len() as u64))
    }

    fn downtime(&mut self) -> u64 {
        if self.rng.percent(30) { self.rng.between(1, 30) } else { self.rng.between(30, 2_500) }
    }

    fn crash(&mut self, time: u64, node: NodeId) {
        let ms = self.downtime();
        self.faults.push((time, Fault::Crash { node, ms }));
    }

    fn failure(&mut self, time: u64) {
        let node = self.node(time);
        let nodes = self.nodes(time);
        let other = NodeId((node.0 + self.rng.below(nodes - 1)) % nodes + 1);
        let ms = self.rng.between(50, 2_500);
        let fault = match self.rng.below(100) {
            0..19 => return self.crash(time, node),
            19..22 => return (1..=nodes).for_each(|node| self.crash(time, NodeId(node))),
            22..32 => Fault::Freeze { node, ms },
            32..44 => Fault::FreezeAfterTurn { node, ms },
            44..51 => Fault::Isolate { node, ms, outward: true, inward: true },
            51..57 => Fault::Isolate { node, ms, outward: true, inward: false },
            57..63 => Fault::Isolate { node, ms, outward: false, inward: true },
            63..70 => Fault::Block { from: node, to: other, ms, both_ways: self.rng.percent(60) },
            70..77 => Fault::BreakLink(node, other),
            77..84 => Fault::SlowDisk { node, ms },
            84..88 => Fault::Suspect { node, ms: self.rng.between(500, 1_500) },
            88..93 => Fault::SlowCatalog { node, ms },
            93..96 => Fault::ReplaceDisk { node, ms: self.downtime() },
            96..98 => Fault::DiskLow(node, self.rng.percent(70)),
            _ => Fault::DeleteQueue(self.queue()),
        };
        self.faults.push((time, fault));
    }

    fn partial_failure(&mut self, time: u64) {
        let node = self.node(time);
        let delay = self.rng.between(50, 300);
        let ms = self.rng.between(200, 2_500);
        let limp = self.rng.one_of([Limp::Disk(delay), Limp::Network(delay), Limp::Replication]);
        self.faults.push((time, Fault::Limp { node, limp, ms }));
    }

    fn change_of_leader(&mut self, time: u64) {
        let node = self.node(time);
        let queue = self.queue();
        let fault = match self.rng.below(100) {
            0..5 => {
                if self.family != Family::Lossless {
                    // Its queues may go to a replica that lacks messages (§6.3, `promote-on-shutdown`).
                    let delay = self.rng.between(20, 1_500);
                    self.crash(time + delay, node);
                }
                Fault::AnnounceStop(node)
            }
            5..10 => Fault::Depart(node),
            10..20 => Fault::Drain(node, self.rng.percent(50)),
            20..28 => Fault::Depose(queue),
            28..60 if matches!(self.policy, Mode::PrimaryBackup(_)) => Fault::MovePrimary(node),
            _ => Fault::HandOver { queue, to: node },
        };
        self.faults.push((time, fault));
    }

    fn operation(&mut self, time: u64) {
        let fault = match self.rng.below(100) {
            0..35 => Fault::Move { queue: self.queue(), from: self.node(time), leads: self.rng.percent(30) },
            35..55 => {
                let policy = policies::next(&self.policy, self.family, self.nodes(time), self.rng);
                if self.rng.percent(50) {
                    // Nodes that apply the catalog late learn of both changes together.
                    self.faults.push((time + self.rng.between(10, 600), Fault::Policy(self.policy.clone())));
                } else {
                    self.policy = policy.clone();
                }
                Fault::Policy(policy)
            }
            55..80 => Fault::Synchronize(self.rng.percent(70)),
            _ => Fault::LoseSite(self.rng.below(SITES.len() as u64) as usize),
        };
        self.faults.push((time, fault));
    }

    fn damage(&mut self, time: u64) {
        let node = self.node(time);
        let queue = self.queue();
        let ms = self.downtime();
        let entries = self.rng.one_of([1, 2, 5, 1_000]);
        match self.rng.below(10) {
            0..3 => self.faults.push((time, Fault::Corrupt { node, queue })),
            3..5 => self.faults.extend([(time, Fault::Crash { node, ms }), (time, Fault::Corrupt { node, queue })]),
            5..9 => self.faults.push((time, Fault::LoseTail { node, queue, entries, ms })),
            _ => self.faults.push((time, Fault::RollBack { node, entries, ms })),
        }
    }
}
