//! Lets operators see what waits in a queue, and remove chosen messages.

use serde::{Deserialize, Serialize};
use warren_queue::Queue;
use warren_queue_messages::ConsumerKey;
use warren_replication::exit::Exit;
use warren_replication::queue_state::QueueState;
use warren_replication::replica::Replica;
use warren_types::Offset;

use super::Leader;
use super::gauges::Capacity;
use crate::cluster::Cluster;
use crate::leader::Log;
use crate::step::{BacklogStatus, GroupBlocker, GroupWait, Holdups, Listed, MessageState, Selection};

/// The most returned or delayed messages that a status examines. A message that fails again and again is among the oldest.
const MAX_COMPARED: usize = 1_000;

/// The part of a [`BacklogStatus`] that changes only in a turn.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Backlog {
    /// When the oldest message was stored, in milliseconds since 1970.
    oldest: Option<u64>,
    /// The same for the oldest ready message.
    oldest_ready: Option<u64>,
    capacity: Capacity,
    held: u64,
    most_returned: Option<(u64, u32)>,
    shortest_ttl: Option<u64>,
    has_consumers: bool,
    holdups: Holdups,
}

impl Backlog {
    pub(crate) fn status(self, is_paused: bool, cluster: &Cluster) -> BacklogStatus {
        let Self { oldest, oldest_ready, capacity, held, most_returned, shortest_ttl, has_consumers, holdups } = self;
        BacklogStatus {
            oldest_age: oldest.map(|time| cluster.wall.saturating_sub(time)),
            ready_age: oldest_ready.map(|time| cluster.wall.saturating_sub(time)),
            capacity_time: capacity.micros(cluster.now),
            has_capacity: capacity.is_available(),
            held,
            most_returned,
            shortest_ttl,
            has_consumers,
            is_paused,
            holdups,
        }
    }
}

fn state_of(queue: &Queue<ConsumerKey>, offset: u64) -> MessageState {
    match queue.holder(offset) {
        _ if queue.is_leaving(offset) => MessageState::Leaving,
        _ if queue.is_reserved(offset) => MessageState::Reserved,
        Some(holder) => MessageState::Held(holder.key),
        None if queue.is_delayed(offset) => MessageState::Delayed,
        None => MessageState::Ready,
    }
}

/// The oldest message, apart from those that wait for their delivery time and so are not late, and from one that
/// is `settled` by an acknowledgement that may linger (§4.1).
fn oldest_late(queue: &Queue<ConsumerKey>, state: &QueueState, settled: Option<Offset>) -> Option<u64> {
    let is_unsettled = |offset: &u64| settled != Some(Offset(*offset));
    let live = state.live().iter().flatten().take(MAX_COMPARED);
    let undelayed = live.filter(is_unsettled).find(|offset| !queue.is_delayed(*offset));
    let returned = state.counts().map(|(offset, _)| offset.0).find(is_unsettled);
    [undelayed, returned, queue.first_ready_from(0)].into_iter().flatten().min()
}

/// The message for which the oldest ready one waits, if they are in one group.
fn group_blocker(queue: &Queue<ConsumerKey>) -> Option<GroupBlocker> {
    let offset = queue.blocked_by(queue.first_ready_from(0)?)?;
    let wait = match state_of(queue, offset) {
        MessageState::Held(_) | MessageState::Reserved => GroupWait::Acknowledgement,
        MessageState::Delayed => GroupWait::Delay,
        MessageState::Leaving => GroupWait::Removal,
        MessageState::Ready => GroupWait::LowerPartitions,
    };
    Some(GroupBlocker { offset, wait })
}

impl Leader {
    pub(crate) fn backlog(&self, replica: &Replica) -> Backlog {
        let Some(queue) = self.queue().filter(|_| !self.shared.is_delay_queue()) else { return Backlog::default() };
        let state = replica.queue_state();
        let statistics = &self.shared.statistics;
        let stored_at = |offset: u64| {
            statistics.arrivals.of(offset).max(replica.parts(Offset(offset)).next().map(|(.., time)| time))
        };
        let returned = state.counts().take(MAX_COMPARED).map(|(offset, count)| (offset.0, count));
        Backlog {
            oldest: oldest_late(queue, state, self.retirement.last_settled()).and_then(stored_at),
            oldest_ready: queue.first_ready_from(0).and_then(stored_at),
            capacity: statistics.capacity,
            held: queue.held(),
            most_returned: returned.reduce(|most, other| if other.1 > most.1 { other } else { most }),
            shortest_ttl: self.shared.intake.shortest_ttl,
            has_consumers: queue.consumer_count() > 0,
            holdups: self.holdups(queue, state),
        }
    }

    fn holdups(&self, queue: &Queue<ConsumerKey>, state: &QueueState) -> Holdups {
        let compared = || state.counts().take(MAX_COMPARED);
        // The iterator of a map knows its length.
        let returned = state.counts().size_hint().0;
        let delayed = compared().filter(|(offset, _)| queue.is_delayed(offset.0)).count();
        let retrying = ((delayed + returned.saturating_sub(MAX_COMPARED)) as u64).min(queue.delayed_count());
        Holdups {
            returned: returned as u64,
            failing: compared().filter(|(_, count)| *count >= Holdups::MANY_RETURNS).count() as u64,
            retrying,
            scheduled: queue.delayed_count() - retrying,
            blocked: queue.blocked_count(),
            group_blocker: group_blocker(queue),
            has_spare_groups: u64::from(queue.consumer_count()) < queue.group_count(),
            has_unselected: queue.has_unselected(),
            awaits_leader: queue.is_pending(None) || queue.is_selecting() || self.awaits_bucket(),
            awaits_node: self.retirement.departed.holds_messages(),
            forced_prefetch: queue.max_unacked(),
        }
    }

    /// The selected messages, ascending. `None` until the inherited log is committed, and for the ready ones until it is
    /// examined.
    pub(crate) fn list(&self, selection: &Selection, replica: &Replica) -> Option<Vec<Listed>> {
        let queue = self.queue()?;
        let state = replica.queue_state();
        let offsets: Vec<u64> = match *selection {
            Selection::All { from, limit } => {
                let ranges = state.live().iter_from(from);
                ranges.flat_map(|range| range.start.max(from)..range.end).take(limit).collect()
            }
            Selection::Ready { .. } if self.shared.intake.is_inheriting() => return None,
            Selection::Ready { from, limit } => {
                let ready =
                    std::iter::successors(queue.first_ready_from(from), |last| queue.first_ready_from(last + 1));
                ready.take(limit).collect()
            }
            Selection::Held { from, limit } => {
                let held = queue.held_by(|_| true).into_iter().map(|(offset, _)| offset);
                held.filter(|offset| *offset >= from).take(limit).collect()
            }
            Selection::Only(ref offsets) => offsets.iter().copied().filter(|it| state.live().contains(*it)).collect(),
        };
        let describe = |offset: u64| Listed {
            offset,
            state: state_of(queue, offset),
            returns: state.count(Offset(offset)),
            annotations: state.notes().and_then(|notes| notes.annotations(offset)).unwrap_or_default().to_vec(),
            entry: replica.locate(Offset(offset)),
        };
        Some(offsets.into_iter().map(describe).collect())
    }

    /// See [`Input::Remove`](crate::step::Input::Remove).
    pub(crate) fn remove(&mut self, offsets: Vec<Offset>, exit: Exit, log: &mut Log<'_>, cluster: &Cluster) {
        // Otherwise another leader may still deliver the messages, or the active site decides about them.
        if self.blocker(cluster).is_none() && !self.shared.rules.standby {
            self.retirement.remove(cluster.me, offsets, exit, &mut self.shared, log);
        }
    }
}
