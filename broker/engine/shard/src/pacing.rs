//! Paces the publishes that a shard passes to leaders.
//!
//! A body that goes to many queues is shared until a leader encodes it. From then on, each queue has a copy on each of
//! its replicas, until the confirm. Limiting the unanswered bytes at the entry nodes therefore bounds the copies on all
//! nodes, and keeps the backlog out of the replication path, where it would look like a slow mirror.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use warren_types::{Moment, QueueId};

use crate::cluster::Cluster;

/// A queue is light while its unanswered bytes are at most this fraction of the limit.
const LIGHT_DIVISOR: usize = 64;

/// A queue at the front of a line may send this fraction of the limit, so that its small publishes share an entry.
const QUANTUM_DIVISOR: usize = 16;

/// A class of queues with its own limit and line, so that it never waits for the other classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lane {
    /// Queues with few unanswered bytes.
    #[default]
    Light,
    Heavy,
    /// Queues whose leader has stopped answering.
    Overdue,
}

impl Lane {
    const ALL: [Self; 3] = [Self::Light, Self::Heavy, Self::Overdue];

    /// Its limit in bytes. The publish that exceeds it is still sent.
    fn limit(self, cluster: &Cluster) -> usize {
        // The publishes of all entry nodes may go to the same replicas.
        let share = cluster.settings.shard_copies / (cluster.links.len() + 1);
        let limit = if self == Self::Heavy { share } else { share / 4 };
        limit.max(1)
    }

    fn quantum(self, cluster: &Cluster) -> usize {
        self.limit(cluster) / QUANTUM_DIVISOR
    }
}

#[derive(Debug, Default)]
struct Line {
    /// The unanswered bytes of the lane's queues.
    sent: usize,
    /// The bytes that queues from the line will send in this turn.
    promised: usize,
    /// The queues that wait for room, each with the bytes that it may send when it is called.
    waiting: VecDeque<(QueueId, usize)>,
}

/// The state of all lanes of a shard.
#[derive(Debug, Default)]
pub(crate) struct Lanes([Line; Lane::ALL.len()]);

impl Lanes {
    fn line(&mut self, lane: Lane) -> &mut Line {
        &mut self.0[lane as usize]
    }

    fn has_room(&self, lane: Lane, cluster: &Cluster) -> bool {
        let line = &self.0[lane as usize];
        line.sent + line.promised < lane.limit(cluster)
    }

    /// The unanswered bytes of all queues.
    pub(crate) fn sent(&self) -> usize {
        self.0.iter().map(|line| line.sent).sum()
    }

    /// A lane that has both room and a waiting queue.
    #[inline]
    pub(crate) fn ready(&self, cluster: &Cluster) -> Option<Lane> {
        Lane::ALL.into_iter().find(|lane| !self.0[*lane as usize].waiting.is_empty() && self.has_room(*lane, cluster))
    }

    /// Takes the first queue from a lane's line, and keeps its bytes free until the end of the turn.
    pub(crate) fn call_next(&mut self, lane: Lane) -> Option<(QueueId, usize)> {
        let line = self.line(lane);
        let (queue, bytes) = line.waiting.pop_front()?;
        line.promised += bytes;
        Some((queue, bytes))
    }

    pub(crate) fn end_turn(&mut self) {
        self.0.iter_mut().for_each(|line| line.promised = 0);
    }
}

/// A queue's place in the lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Place {
    #[default]
    None,
    Waiting(Lane),
    /// It may send this many bytes ahead of the line.
    Called(usize),
}

/// One queue's use of the lanes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Pacing {
    lane: Lane,
    /// Its part of the lane's unanswered bytes.
    sent: usize,
    /// Since when those bytes have had no answer.
    silent_since: Moment,
    place: Place,
    is_overdue: bool,
    /// Whether it has waited in a line since it last had no unanswered publish.
    has_waited: bool,
}

impl Pacing {
    /// Whether the queue may send a publish of this many bytes now. If not, it waits in a line.
    pub(crate) fn admit(&mut self, queue: QueueId, bytes: usize, lanes: &mut Lanes, cluster: &Cluster) -> bool {
        let sent = self.sent + bytes;
        let lane = if self.is_overdue {
            Lane::Overdue
        } else if sent <= Lane::Heavy.limit(cluster) / LIGHT_DIVISOR {
            Lane::Light
        } else {
            Lane::Heavy
        };
        let is_free = lanes.line(lane).waiting.is_empty() && lanes.has_room(lane, cluster);
        let left = match self.place {
            Place::Called(allowed) => allowed.checked_sub(bytes),
            Place::None | Place::Waiting(_) => None,
        };
        if !is_free && left.is_none() {
            if self.place != Place::Waiting(lane) {
                lanes.line(lane).waiting.push_back((queue, bytes.max(lane.quantum(cluster))));
            }
            self.place = Place::Waiting(lane);
            self.has_waited = true;
            return false;
        }
        if self.sent == 0 {
            self.silent_since = cluster.now;
        }
        self.release(lanes);
        lanes.line(lane).sent += sent;
        self.lane = lane;
        self.sent = sent;
        self.place = left.map_or(Place::None, Place::Called);
        true
    }

    /// The queue has no more publishes to send.
    #[inline]
    pub(crate) fn leave_line(&mut self) {
        self.place = Place::None;
    }

    /// The queue has reached the front of this lane's line.
    pub(crate) fn call(&mut self, lane: Lane, bytes: usize) {
        if self.place == Place::Waiting(lane) {
            self.place = Place::Called(bytes);
        }
    }

    /// Frees the room of `answered` bytes. `pending` is the size of all unanswered publishes, sent or not.
    #[inline]
    pub(crate) fn settle(&mut self, answered: usize, pending: usize, lanes: &mut Lanes, cluster: &Cluster) {
        if answered > 0 || pending == 0 {
            self.silent_since = cluster.now;
            self.is_overdue = false;
            self.has_waited &= pending > 0;
        }
        // A publish that was sent twice is answered only once.
        let mut sent = self.sent.saturating_sub(answered).min(pending);
        // The replicas have written these publishes or dropped them by now, and other queues need the room.
        if sent > 0 && cluster.now.micros_since(self.silent_since) >= cluster.settings.resend_after + cluster.allowance
        {
            self.is_overdue = true;
            sent = 0;
        }
        lanes.line(self.lane).sent -= self.sent - sent;
        self.sent = sent;
    }

    /// Frees all of the queue's room.
    pub(crate) fn release(&mut self, lanes: &mut Lanes) {
        lanes.line(self.lane).sent -= std::mem::take(&mut self.sent);
    }

    /// Whether pacing, and not the leader, explains the age of the unanswered publishes.
    pub(crate) fn explains_delay(&self) -> bool {
        self.has_waited && !self.is_overdue && (self.sent > 0 || self.place != Place::None)
    }
}
