//! Plans under which messages may be lost: how far replicas may trail (§4.2), and which replica leads when no complete
//! one is left (§6.3).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_policy::Group;
use warren_types::{Assignment, Epoch, Lag, LogEnd, Member, NodeId, Offset, Process, QueueId};

use super::command::Command;
use super::nodes::Node;
use super::outcome::{Change, Outcome};
use super::queues::Queue;
use super::refusal::Refusal;
use super::replication::{Compared, set_isr};
use super::{Capability, State};

/// A takeover by a replica that may have lacked confirmed messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The epoch that the takeover began.
    pub epoch: Epoch,
    /// The node that took over.
    pub node: NodeId,
    /// The node that led before. It may have confirmed messages that are lost.
    pub former: Option<NodeId>,
    /// No message below this offset is missing; 0 if that is not known.
    pub kept: Offset,
    /// Offsets from here on were assigned after the takeover. Messages from `kept` up to here may
    /// be missing.
    pub next: Offset,
    /// An upper bound on the loss, if one is known.
    pub at_most: Option<Lag>,
    /// When it happened, in milliseconds since 1970.
    pub time: u64,
}

/// Updates the fields of the assignment that derive from the plan. While a queue moves to other nodes or to another
/// leader, its replicas may not trail: confirms wait for all of them, so that the move loses nothing.
pub(super) fn update_assignment(
    queue: &Queue,
    assignment: &mut Assignment,
    nodes: &BTreeMap<NodeId, Node>,
    primaries: &BTreeMap<Group, NodeId>,
    moving: &BTreeMap<Group, NodeId>,
) {
    assignment.durability = queue.plan.durability;
    assignment.last_resort = unclean_after(queue, assignment, nodes).is_some()
        || (assignment.leader.is_none() && assignment.unsynced(gone(nodes)).is_some());
    // If the leader's node has registered another process, this leader is about to be replaced.
    // Change nothing until there is a new one: a trailing member may be all that is left.
    let leads = |leader: &Process| nodes.get(&leader.node).is_some_and(|node| node.process == *leader);
    let Some(leader) = assignment.leader.filter(leads) else { return };
    assignment.offers.clear();
    let settled = queue
        .plan
        .group
        .as_ref()
        .is_none_or(|group| primaries.get(group) == Some(&leader.node) && !moving.contains_key(group));
    let stays = assignment.replicas.iter().all(|node| queue.target.contains(node));
    let max_lag = queue.plan.max_lag.filter(|_| settled && stays);
    let allows = |now: &Lag| assignment.max_lag.is_some_and(|before| now.allows(&before));
    if max_lag.as_ref().is_some_and(|now| !allows(now)) {
        // The members may lag more than the new limit allows. The leader re-adds those that are within it.
        assignment.trailing.clear();
    }
    assignment.max_lag = max_lag;
}

/// The time without a leader after which any replica may lead, in milliseconds; `None` = never. The plan has a separate
/// setting for a leader that was shut down gracefully.
fn unclean_after(queue: &Queue, assignment: &Assignment, nodes: &BTreeMap<NodeId, Node>) -> Option<u64> {
    if queue.forced {
        return Some(0);
    }
    let plan = &queue.plan;
    let former = assignment.predecessor.filter(|_| assignment.leader.is_none());
    let stopped = former.and_then(|former| nodes.get(&former.node)).is_some_and(|node| node.stopping);
    if stopped { plan.unclean_after_stop } else { plan.unclean_after }
}

/// Returns a predicate for whether a member's disk is permanently gone.
fn gone(nodes: &BTreeMap<NodeId, Node>) -> impl Fn(&Member) -> bool {
    |member| nodes.get(&member.node).is_none_or(|node| node.process.member() != *member)
}

/// §5.7: whether all members that could lead may have lost messages that were not on disk yet, and all of them have
/// returned and offered their logs. The election waits for every one of them, because any may have more on disk than
/// the others.
fn unsynced_are_back(
    assignment: &Assignment,
    nodes: &BTreeMap<NodeId, Node>,
    is_live: impl Fn(&Process) -> bool,
) -> bool {
    let back = assignment.unsynced(gone(nodes));
    back.is_some_and(|back| back.iter().all(|process| is_live(process) && assignment.offers.contains_key(process)))
}

/// Returns the command for the unclean elections that are due (§6.3). `waited` returns how long a queue has been
/// without a leader, in milliseconds.
#[must_use]
pub fn unclean_elections(
    state: &State,
    live: &BTreeSet<Process>,
    waited: impl Fn(QueueId) -> u64,
    time: u64,
) -> Option<Command> {
    let due = state.down().filter_map(|id| {
        let queue = state.queue(id)?;
        let assignment = &queue.assignment;
        if state.could_lead(id, live) {
            return None;
        }
        let waited = waited(id);
        let after = unclean_after(queue, assignment, &state.nodes);
        let last_resort = after.is_some_and(|after| waited >= after)
            || unsynced_are_back(assignment, &state.nodes, |process| live.contains(process));
        let may = |process: &&Process| {
            let trails = assignment.trailing.contains(&process.member());
            state.is_registered(process) && (trails || (last_resort && assignment.replicas.contains(&process.node)))
        };
        let candidates: Vec<&Process> = live.iter().filter(may).collect();
        let answered = candidates.iter().filter(|process| assignment.offers.contains_key(process)).count();
        // Wait briefly for replicas that have not offered their logs yet.
        let due = answered > 0 && (answered == candidates.len() || waited >= OFFER_TIMEOUT_MS);
        due.then_some((id, assignment.epoch, last_resort))
    });
    let queues: Vec<_> = due.collect();
    (!queues.is_empty()).then(|| Command::ElectUnclean { queues, live: live.iter().copied().collect(), time })
}

/// How long to wait for the offers of all live replicas, in milliseconds.
const OFFER_TIMEOUT_MS: u64 = 1_000;

/// The number of earlier takeovers that a queue stores individually. Older ones are merged.
const MAX_EARLIER_TAKEOVERS: usize = 8;

impl Takeover {
    /// Merges two takeovers into one that covers what both may have lost.
    fn merge(self, later: Self) -> Self {
        let sum = |a: Lag, b: Lag| Lag {
            messages: a.messages.saturating_add(b.messages),
            bytes: a.bytes.saturating_add(b.bytes),
            micros: a.micros.max(b.micros),
        };
        let at_most = self.at_most.zip(later.at_most).map(|(a, b)| sum(a, b));
        Self { kept: self.kept.min(later.kept), at_most, ..later }
    }
}

impl Queue {
    /// The unacknowledged takeovers that may have lost messages, oldest first.
    pub fn takeovers(&self) -> impl Iterator<Item = &Takeover> {
        self.earlier_takeovers.iter().chain(&self.takeover)
    }

    /// Moves the last takeover to the earlier ones, to make room for a new one.
    fn remember_takeover(&mut self) {
        self.earlier_takeovers.extend(self.takeover.take());
        if self.earlier_takeovers.len() > MAX_EARLIER_TAKEOVERS {
            let oldest = self.earlier_takeovers.remove(0);
            let next = self.earlier_takeovers[0].clone();
            self.earlier_takeovers[0] = oldest.merge(next);
        }
    }

    /// Removes the witnesses of takeovers that are no longer reported.
    fn forget_witnesses(&mut self) {
        let mut witnesses = std::mem::take(&mut self.witnesses);
        witnesses.retain(|epoch, _| self.takeovers().any(|takeover| takeover.epoch == *epoch));
        self.witnesses = witnesses;
    }
}

impl State {
    /// Lets any replica lead a queue that has no leader, at an operator's request.
    pub(super) fn force_election(
        &mut self,
        id: QueueId,
        compared: Compared,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let queue = self.compared(id, compared)?;
        if queue.assignment.leader.is_some() {
            return Err(Refusal::Stale(format!("{} has a leader", queue.resource())));
        }
        self.amend(id, changes, |queue, _| queue.forced = true);
        Ok(Outcome::Done)
    }

    /// Removes the takeovers that an operator has acknowledged.
    pub(super) fn acknowledge(
        &mut self,
        id: QueueId,
        up_to: Epoch,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let Some(queue) = self.queues.get_mut(&id) else { return Ok(Outcome::Done) };
        queue.earlier_takeovers.retain(|takeover| takeover.epoch > up_to);
        queue.takeover = queue.takeover.take().filter(|takeover| takeover.epoch > up_to);
        queue.forget_witnesses();
        changes.push(Change::Queue(id));
        Ok(Outcome::Done)
    }

    /// Records the offset that a member would have assigned next, if that member was complete before a takeover. No
    /// message from that offset on can be missing. If nothing is missing at all, the takeover's report is removed.
    pub(super) fn witness(
        &mut self,
        id: QueueId,
        process: &Process,
        epoch: Epoch,
        next: Offset,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let is_sound = self.is_registered(process);
        let queue = self.queues.get_mut(&id).ok_or_else(|| Refusal::Stale(format!("queue {id} is gone")))?;
        let was_complete = queue.witnesses.get(&epoch).is_some_and(|members| members.contains(&process.member()));
        if !was_complete || !is_sound || queue.assignment.damaged.contains_key(process) {
            return Err(Refusal::Stale(format!("no loss report is pending for queue {id}")));
        }
        let mut takeovers = queue.earlier_takeovers.iter_mut().chain(&mut queue.takeover);
        if let Some(takeover) = takeovers.find(|takeover| takeover.epoch == epoch) {
            takeover.next = takeover.next.min(next.max(takeover.kept));
        }
        let keeps_report = |takeover: &Takeover| takeover.epoch != epoch || takeover.kept < takeover.next;
        queue.earlier_takeovers.retain(keeps_report);
        queue.takeover = queue.takeover.take().filter(keeps_report);
        queue.witnesses.remove(&epoch);
        changes.push(Change::Queue(id));
        Ok(Outcome::Done)
    }

    /// How many times a replica that may have lacked messages became a leader.
    #[must_use]
    pub const fn unclean_takeovers(&self) -> u64 {
        self.unclean
    }

    /// Whether the queue has no leader and its replicas should offer their logs (§6.3).
    #[must_use]
    pub fn asks_for_offers(&self, id: QueueId) -> bool {
        self.queue(id).is_some_and(|queue| {
            let assignment = &queue.assignment;
            assignment.leader.is_none() && (assignment.last_resort || !assignment.trailing.is_empty())
        })
    }

    /// Records a replica's offer to lead, and where its log ends.
    pub(super) fn offer(
        &mut self,
        id: QueueId,
        epoch: Epoch,
        process: Process,
        end: LogEnd,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let queue = self.queue(id).ok_or_else(|| Refusal::Stale(format!("queue {id} is gone")))?;
        let assignment = &queue.assignment;
        let trails = assignment.trailing.contains(&process.member());
        let may = trails || (assignment.last_resort && assignment.replicas.contains(&process.node));
        if assignment.leader.is_some() || assignment.epoch != epoch || !self.is_registered(&process) || !may {
            return Err(Refusal::Stale(format!("no matching election is pending for queue {id}")));
        }
        self.amend(id, changes, |_, assignment| {
            assignment.offers.insert(process, end);
        });
        Ok(Outcome::Done)
    }

    pub(super) fn elect_unclean(
        &mut self,
        queues: &[(QueueId, Epoch, bool)],
        live: &[Process],
        time: u64,
        changes: &mut Vec<Change>,
    ) -> Outcome {
        let electable = self.electable(live, &[]);
        let mut led = 0;
        let mut down = 0;
        for (id, epoch, last_resort) in queues {
            let Some(queue) = self.queue(*id) else { continue };
            let old = &queue.assignment;
            if old.leader.is_some() || old.epoch != *epoch {
                continue;
            }
            let is_complete = |process: &Process| {
                let member = process.member();
                old.is_sound(process) && (old.isr.contains(&member) || old.eligible.contains(&member))
            };
            if electable.values().any(is_complete) {
                led += u32::from(self.elect_one(*id, &electable, &BTreeSet::new(), false, changes).is_some());
                continue;
            }
            let is_live = |process: &Process| electable.get(&process.node) == Some(process);
            let last_resort = *last_resort
                && (unclean_after(queue, old, &self.nodes).is_some() || unsynced_are_back(old, &self.nodes, is_live));
            let may = |process: &Process| is_live(process) && (last_resort || old.trailing.contains(&process.member()));
            // The longest log wins; among equals, the first replica.
            let rank = |process: &Process| old.replicas.iter().position(|node| *node == process.node);
            let offers = old.offers.iter().filter(|(process, _)| may(process));
            let best = offers.max_by_key(|(process, end)| (end.last, std::cmp::Reverse(rank(process))));
            let Some((leader, end)) = best.map(|(leader, end)| (*leader, *end)) else {
                down += 1;
                continue;
            };
            let bounded = old.trailing.contains(&leader.member());
            assert!(old.leader.is_none(), "an unclean election never replaces a leader");
            assert!(!is_complete(&leader), "a complete replica is elected cleanly");
            assert!(bounded || last_resort, "a replica whose lag is unbounded leads only as a last resort");
            let former = old.predecessor.map(|process| process.node);
            let (predecessor, predecessor_released) = self.fence(old, Some(leader), false);
            self.unclean += 1;
            let knows_witnesses = self.supports(Capability::ForcedElections);
            self.amend(*id, changes, |queue, assignment| {
                let mut witnesses: BTreeSet<Member> = assignment.isr.union(&assignment.eligible).copied().collect();
                witnesses.remove(&leader.member());
                let at_most = if bounded { assignment.max_lag } else { None };
                assignment.epoch = assignment.epoch.next();
                assignment.unclean = assignment.epoch;
                assignment.leader = Some(leader);
                assignment.predecessor = predecessor;
                assignment.predecessor_released = predecessor_released;
                set_isr(assignment, [leader.member()].into());
                // These members may have entries that the new leader's log lacks, so they can no
                // longer take over safely.
                assignment.eligible.clear();
                assignment.trailing.clear();
                // The replica was elected despite its damage, so the damage no longer matters (§5.7).
                assignment.damaged.remove(&leader);
                let epoch = assignment.epoch;
                let node = leader.node;
                let LogEnd { kept, next, .. } = end;
                queue.remember_takeover();
                queue.takeover = Some(Takeover { epoch, node, former, kept, next, at_most, time });
                if knows_witnesses && !witnesses.is_empty() {
                    queue.witnesses.insert(epoch, witnesses);
                }
                queue.forget_witnesses();
            });
            led += 1;
        }
        Outcome::Elected { led, down }
    }
}
