//! The state of a rebalance. It runs in rounds: when the moves of a round have finished, the controller plans again,
//! which compensates for skipped moves and for failovers in the meantime.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_policy::{Leaders, Placement, Replicas};
use warren_types::{NodeId, QueueId};

use super::QueueMove;
use crate::{Change, State};

/// The maximum number of moves in a round, which keeps its command below a megabyte or two.
const MAX_ROUND: usize = 20_000;
/// The maximum number of further rounds after all moves of the plan were issued. Without this limit, queue churn would
/// keep a rebalance running.
const MAX_CORRECTIONS: u32 = 4;

/// A batch of moves of a rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    moves: Vec<QueueMove>,
    /// How many moves of the plan are left for later rounds.
    deferred: u64,
}

impl From<Vec<QueueMove>> for Round {
    fn from(mut moves: Vec<QueueMove>) -> Self {
        let deferred = moves.len().saturating_sub(MAX_ROUND) as u64;
        moves.truncate(MAX_ROUND);
        Self { moves, deferred }
    }
}

/// How a rebalance has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// No moves were left.
    Completed,
    /// An operator cancelled it.
    Cancelled,
}

/// A rebalance and its progress. All counts are of queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalance {
    /// Counts the cluster's rebalances, from 1.
    pub number: u64,
    /// The only virtual host whose queues move.
    pub vhost: Option<String>,
    /// Bytes per second that each node may send to new replicas.
    pub bandwidth: Option<u64>,
    /// Whether the controller started it because a node has joined.
    pub automatic: bool,
    /// When it started, in milliseconds since 1970.
    pub started: u64,
    /// How many rounds were planned.
    pub rounds: u32,
    /// Completed moves.
    pub done: u64,
    /// Moves that were skipped or reverted.
    pub skipped: u64,
    /// `None` while it runs.
    pub ending: Option<Ending>,
    /// The moves of this round that have not started.
    pub(super) pending: BTreeMap<QueueId, QueueMove>,
    deferred: u64,
    /// The number of rounds that contained all remaining moves of their plan.
    whole_rounds: u32,
}

impl Rebalance {
    pub(super) fn new(vhost: Option<String>, bandwidth: Option<u64>, automatic: bool, started: u64) -> Self {
        Self { vhost, bandwidth, automatic, started, ..Self::default() }
    }

    /// How many moves have not started.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        self.pending.len() as u64 + self.deferred
    }

    fn add(&mut self, round: &Round) {
        self.rounds += 1;
        self.whole_rounds += u32::from(round.deferred == 0);
        self.deferred = round.deferred;
        self.pending = round.moves.iter().map(|step| (step.queue, step.clone())).collect();
    }
}

impl super::Balancing {
    /// How many moves of the rebalance are in progress.
    #[must_use]
    pub fn rebalancing(&self) -> usize {
        self.active.values().filter(|active| active.rebalances).count()
    }

    /// The running rebalance, if it waits for [`super::Balance::Continue`].
    #[must_use]
    pub fn awaits_round(&self) -> Option<&Rebalance> {
        self.running().filter(|rebalance| rebalance.pending.is_empty() && self.rebalancing() == 0)
    }
}

impl State {
    pub(super) fn start_rebalance(&mut self, mut rebalance: Rebalance, round: &Round, changes: &mut Vec<Change>) {
        let last = self.balancing.rebalance.as_ref();
        let is_repeated = last.is_some_and(|last| last.started == rebalance.started && last.vhost == rebalance.vhost);
        let is_unwanted = rebalance.automatic && (self.balancing.running().is_some() || !self.balancing.has_new_nodes);
        if is_repeated || is_unwanted {
            return;
        }
        rebalance.number = last.map_or(0, |last| last.number) + 1;
        rebalance.add(round);
        if round.moves.is_empty() && self.balancing.rebalancing() == 0 {
            rebalance.ending = Some(Ending::Completed);
        }
        for (id, leader) in
            self.superseded_returns(|queue| rebalance.vhost.as_ref().is_none_or(|it| *it == queue.vhost))
        {
            self.set_home(id, leader);
        }
        self.balancing.has_new_nodes &= rebalance.vhost.is_some();
        self.balancing.rebalance = Some(rebalance);
        self.report_bandwidth_change(changes);
    }

    pub(super) fn continue_rebalance(&mut self, after: (u64, u32), round: &Round) {
        let is_due = self.balancing.awaits_round().is_some_and(|due| (due.number, due.rounds) == after);
        let Some(rebalance) = self.balancing.running_mut().filter(|_| is_due) else { return };
        if round.moves.is_empty() || rebalance.whole_rounds > MAX_CORRECTIONS {
            rebalance.deferred = 0;
            rebalance.ending = Some(Ending::Completed);
        } else {
            rebalance.add(round);
        }
    }

    pub(super) fn cancel_rebalance(&mut self, changes: &mut Vec<Change>) {
        let active = self.balancing.active.iter().filter(|(_, active)| active.rebalances);
        for id in active.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.revert_move(id, changes);
        }
        if let Some(rebalance) = self.balancing.running_mut() {
            rebalance.skipped += rebalance.waiting();
            rebalance.pending.clear();
            rebalance.deferred = 0;
            rebalance.ending = Some(Ending::Cancelled);
        }
        self.report_bandwidth_change(changes);
    }

    pub(super) fn begin_pending(&mut self, id: QueueId, changes: &mut Vec<Change>) {
        let Some(rebalance) = self.balancing.running_mut() else { return };
        let Some(step) = rebalance.pending.remove(&id) else { return };
        let by_operator = !rebalance.automatic;
        // The policy, or the queue's other replicas, may have changed since the move was planned.
        let is_allowed = self.queue(id).is_some_and(|queue| {
            let after: Vec<_> = queue.target.iter().filter(|node| !step.drop.contains(node)).chain(&step.add).collect();
            let is_free = matches!(queue.plan.placement, Placement::Mirrored(Replicas::Count(_)))
                && queue.plan.leaders != Leaders::Assigned;
            (is_free || step.drop.is_empty())
                && after.len() == queue.target.len()
                && self.shared_zones(&after) <= self.shared_zones(&queue.target.iter().collect::<Vec<_>>())
                && queue.plan.group.is_none()
        });
        if !(is_allowed && self.begin_move(&step, true, by_operator, changes))
            && let Some(rebalance) = self.balancing.running_mut()
        {
            rebalance.skipped += 1;
        }
    }

    /// How many pairs of these nodes are in the same zone.
    fn shared_zones(&self, nodes: &[&NodeId]) -> usize {
        let zones: Vec<&str> = nodes.iter().map(|node| self.zone(**node)).filter(|zone| !zone.is_empty()).collect();
        zones.iter().enumerate().map(|(nth, zone)| zones[..nth].iter().filter(|other| *other == zone).count()).sum()
    }

    pub(super) fn abandon(&mut self, id: QueueId, changes: &mut Vec<Change>) {
        if let Some(rebalance) = self.balancing.running_mut()
            && rebalance.pending.remove(&id).is_some()
        {
            rebalance.skipped += 1;
        }
        self.revert_move(id, changes);
    }
}
