//! Limits the bandwidth of moves. A new replica gets committed entries from the leader's store, so pacing
//! those reads paces the traffic, with one budget for all shards of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use warren_shard::step::ReadRequest;
use warren_types::{NodeId, QueueId};

use super::read_queue::Read;

/// How far ahead of the budget the reads for replicas that have nearly caught up may run.
const MAX_BURST: Duration = Duration::from_secs(1);

/// The budget, and the reads that wait for it.
#[derive(Default)]
pub(super) struct Throttle {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Bytes per second.
    limit: Option<u64>,
    /// The new replicas of all active moves.
    replicas: BTreeSet<(QueueId, NodeId)>,
    /// The time at which the budget has covered the bytes read so far.
    free_at: Option<Instant>,
    /// One read for each replica. The lowest queue goes first: if all shared the budget, each might get
    /// less than its publishers add, and none would catch up.
    waiting: BTreeMap<(QueueId, usize, u64), Read>,
    is_closed: bool,
}

impl State {
    fn limits(&self, request: &ReadRequest) -> bool {
        self.limit.is_some()
            && request.mirror.is_some_and(|mirror| self.replicas.contains(&(request.queue, mirror.node)))
    }

    fn charge(&mut self, request: &ReadRequest, bytes: usize, now: Instant) {
        if let Some(limit) = self.limit.filter(|_| self.limits(request)) {
            let start = self.free_at.map_or(now, |free_at| free_at.max(now));
            self.free_at = Some(start + Duration::from_secs_f64(bytes as f64 / limit.max(1) as f64));
        }
    }

    /// When a read may start; `None` if it need not wait. A replica that has nearly caught up borrows from
    /// the budget, because confirms may be waiting for it.
    fn start_of(&self, request: &ReadRequest, now: Instant) -> Option<Instant> {
        let burst = if request.mirror.is_some_and(|mirror| mirror.is_close) { MAX_BURST } else { Duration::ZERO };
        self.free_at?.checked_sub(burst).filter(|start| *start > now && self.limits(request))
    }

    /// Takes the next read that may start.
    fn take(&mut self, now: Instant) -> Option<Read> {
        let key = *self.waiting.iter().find(|(_, read)| self.start_of(&read.request, now).is_none())?.0;
        self.waiting.remove(&key)
    }
}

impl Throttle {
    /// Sets the limit in bytes per second, and the replicas that it applies to.
    pub(super) fn set(&self, limit: Option<u64>, replicas: BTreeSet<(QueueId, NodeId)>) {
        let mut state = self.state.lock();
        if state.limit != limit {
            state.free_at = None;
        }
        state.limit = limit;
        state.replicas = replicas;
        self.changed.notify_one();
    }

    /// Queues a read that is subject to the limit for [`Throttle::next`]; returns any other read.
    pub(super) fn admit(&self, read: Read) -> Option<Read> {
        let request = &read.request;
        if request.mirror.is_none() {
            return Some(read);
        }
        let mut state = self.state.lock();
        if !state.limits(request) {
            return Some(read);
        }
        state.waiting.insert((request.queue, read.shard, request.request), read);
        self.changed.notify_one();
        None
    }

    /// Accounts for a completed read.
    pub(super) fn charge(&self, request: &ReadRequest, bytes: usize) {
        if request.mirror.is_some() {
            self.state.lock().charge(request, bytes, Instant::now());
        }
    }

    /// Waits until a queued read may start. Returns `None` after [`Throttle::close`].
    pub(super) fn next(&self) -> Option<Read> {
        let mut state = self.state.lock();
        while !state.is_closed {
            let now = Instant::now();
            if let Some(read) = state.take(now) {
                return Some(read);
            }
            match state.waiting.values().filter_map(|read| state.start_of(&read.request, now)).min() {
                Some(start) => drop(self.changed.wait_until(&mut state, start)),
                None => self.changed.wait(&mut state),
            }
        }
        None
    }

    /// Ends [`Throttle::next`].
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use warren_shard::step::CatchUp;
    use warren_types::Index;

    use super::*;

    fn read(queue: u64, node: u64, is_close: bool) -> Read {
        let mirror = Some(CatchUp { node: NodeId(node), is_close });
        let request = ReadRequest {
            request: queue,
            queue: QueueId(queue),
            first: Index(1),
            max_bytes: 1,
            mirror,
            run: None,
            index: None,
            outlet: None,
        };
        Read { shard: 0, request, outlet: None }
    }

    #[test]
    fn reads_for_new_replicas_share_one_budget() {
        let throttle = Throttle::default();
        throttle.set(Some(1_000), [(QueueId(1), NodeId(7)), (QueueId(2), NodeId(7))].into());
        assert!(throttle.admit(read(1, 8, false)).is_some(), "an old replica");
        assert!([2, 1].into_iter().all(|queue| throttle.admit(read(queue, 7, false)).is_none()));

        let start = Instant::now();
        let mut state = throttle.state.lock();
        let at = |millis| start + Duration::from_millis(millis);
        assert_eq!(state.take(at(0)).map(|read| read.request.queue), Some(QueueId(1)));
        state.charge(&read(1, 7, false).request, 500, at(0));
        state.charge(&read(1, 7, true).request, 250, at(0));
        state.charge(&read(1, 8, false).request, 9_000, at(0));
        assert!(state.take(at(749)).is_none());
        assert_eq!(state.take(at(750)).map(|read| read.request.queue), Some(QueueId(2)));

        let close = read(1, 7, true).request;
        assert_eq!(state.start_of(&close, at(0)), None, "confirms may wait for it");
        state.charge(&close, 1_000, at(0));
        assert_eq!(state.start_of(&close, at(0)), Some(at(750)));
    }

    #[test]
    fn a_read_stops_waiting_when_its_move_ends() {
        let throttle = Throttle::default();
        throttle.set(Some(1), [(QueueId(1), NodeId(7))].into());
        throttle.charge(&read(1, 7, false).request, 1 << 20);
        assert!(throttle.admit(read(1, 7, false)).is_none());
        throttle.set(Some(1), BTreeSet::new());
        assert_eq!(throttle.next().map(|read| read.request.queue), Some(QueueId(1)));
        throttle.close();
        assert!(throttle.next().is_none());
    }
}
