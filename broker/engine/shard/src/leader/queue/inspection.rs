//! Lets operators see what waits in a queue, and remove chosen messages.

use serde::{Deserialize, Serialize};
use warren_queue::Queue;
use warren_queue_messages::ConsumerKey;
use warren_replication::exit::Exit;
use warren_replication::replica::Replica;
use warren_replication::types::Offset;

use super::Leader;
use super::gauges::Capacity;
use crate::cluster::Cluster;
use crate::leader::Log;
use crate::step::{BacklogStatus, Listed, MessageState, Selection};

/// The most returned messages that are compared for a status. A message that fails again and again is among the oldest.
const MAX_COMPARED: usize = 1_000;

/// The part of a [`BacklogStatus`] that changes only in a turn.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Backlog {
    /// When the oldest message was stored, in milliseconds since 1970.
    oldest: Option<u64>,
    capacity: Capacity,
    held: u64,
    most_returned: Option<(u64, u32)>,
    has_consumers: bool,
    is_selective: bool,
}

impl Backlog {
    pub(crate) fn status(self, is_paused: bool, cluster: &Cluster) -> BacklogStatus {
        let Self { oldest, capacity, held, most_returned, has_consumers, is_selective } = self;
        BacklogStatus {
            oldest_age: oldest.map(|time| cluster.wall.saturating_sub(time)),
            capacity_time: capacity.micros(cluster.now),
            has_capacity: capacity.is_available(),
            held,
            most_returned,
            has_consumers,
            is_selective,
            is_paused,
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

impl Leader {
    pub(crate) fn backlog(&self, replica: &Replica) -> Backlog {
        let Some(queue) = self.queue().filter(|_| !self.shared.is_delay_queue()) else { return Backlog::default() };
        let (state, statistics) = (replica.queue_state(), &self.shared.statistics);
        // A message that waits for its delivery time is not late.
        let oldest = if queue.has_delayed() { queue.first_ready_from(0) } else { state.live().first() };
        let returned = state.counts().take(MAX_COMPARED).map(|(offset, count)| (offset.0, count));
        Backlog {
            oldest: oldest.and_then(|offset| {
                statistics.arrivals.of(offset).max(replica.parts(Offset(offset)).next().map(|(.., time)| time))
            }),
            capacity: statistics.capacity,
            held: queue.held(),
            most_returned: returned.reduce(|most, other| if other.1 > most.1 { other } else { most }),
            has_consumers: queue.consumer_count() > 0,
            is_selective: queue.is_selective(),
        }
    }

    /// The selected messages, ascending. `None` until the inherited log is committed, and for the ready ones until it is
    /// examined.
    pub(crate) fn list(&self, selection: &Selection, replica: &Replica) -> Option<Vec<Listed>> {
        let (queue, state) = (self.queue()?, replica.queue_state());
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
