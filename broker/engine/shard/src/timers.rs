//! Queues that need a turn at a known time, because a message or the queue itself expires then.
//! Until then they cost nothing, however many there are.

use std::collections::BTreeSet;

use warren_types::{Moment, QueueId};

/// The queues with a timer, the earliest first. A queue has at most one timer, and stores its time itself.
#[derive(Debug, Default)]
pub(crate) struct Timers(BTreeSet<(Moment, QueueId)>);

impl Timers {
    /// Sets a queue's timer, unless it has an earlier one. The queue then sets it again when that one has fired.
    pub(crate) fn set(&mut self, queue: QueueId, timer: &mut Option<Moment>, at: Moment) {
        if timer.is_none_or(|set| at < set) {
            self.cancel(queue, timer.replace(at));
            self.0.insert((at, queue));
        }
    }

    /// Cancels a queue's timer.
    pub(crate) fn cancel(&mut self, queue: QueueId, timer: Option<Moment>) {
        if let Some(at) = timer {
            self.0.remove(&(at, queue));
        }
    }

    /// The time of the earliest timer.
    pub(crate) fn next(&self) -> Option<Moment> {
        self.0.first().map(|(at, _)| *at)
    }

    /// Removes and returns up to `limit` queues whose timer is due.
    pub(crate) fn due(&mut self, now: Moment, limit: usize) -> Vec<QueueId> {
        let due = |timers: &mut BTreeSet<(Moment, QueueId)>| {
            timers.first().is_some_and(|(at, _)| *at <= now).then(|| timers.pop_first()).flatten()
        };
        std::iter::from_fn(|| due(&mut self.0)).take(limit).map(|(_, queue)| queue).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use warren_queue::Rules;
    use warren_types::{Assignment, Boot, Clock, Epoch, Incarnation, NodeId, Process, Version};

    use super::*;
    use crate::step::{CatalogRequest, Effects, Input, QueueInfo};
    use crate::{Settings, Shard};

    const ME: Process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
    const EXPIRES: u64 = 3_600_000;

    /// Runs one turn, and then further ones that report its writes as on disk.
    fn turn(shard: &mut Shard, now: u64, inputs: impl IntoIterator<Item = Input>) -> Vec<CatalogRequest> {
        let mut effects = Effects::default();
        shard.turn(Clock { now: Moment(now), wall: now / 1_000 }, inputs, &mut effects);
        let mut requests: Vec<CatalogRequest> = effects.requests.into_iter().map(|(_, request)| request).collect();
        if effects.ticket > 0 {
            requests.extend(turn(shard, now, [Input::Taken(effects.ticket), Input::Persisted(effects.ticket)]));
        }
        requests
    }

    #[test]
    fn queues_that_expire_in_an_hour_cost_nothing_until_then() {
        let mut shard = Shard::new(ME, Settings::new(warren_convert::CODEC));
        let assignment = Arc::new(Assignment {
            epoch: Epoch(1),
            version: Version(1),
            leader: Some(ME),
            replicas: vec![ME.node],
            isr: [ME.member()].into(),
            min_in_sync: 1,
            ..Assignment::default()
        });
        let rules = Arc::new(Rules { expires: Some(EXPIRES), ..Rules::default() });
        let queue = |number| {
            let assignment = Arc::clone(&assignment);
            let rules = Arc::clone(&rules);
            let queue = QueueId(number);
            Input::Queue(QueueInfo {
                queue,
                assignment,
                handover: None,
                avoided: Vec::new(),
                bypass_floor: 0,
                witnesses: std::collections::BTreeMap::new(),
                generation: 0,
                auto_delete: false,
                rules,
            })
        };
        let cluster = [Input::Lease(Moment(u64::MAX)), Input::Live([ME].into()), Input::Registered(ME.node, ME.boot)];
        turn(&mut shard, 0, cluster.into_iter().chain((1..=100).map(queue)));
        assert!(!shard.needs_no_ticks_within(0), "the queues are awake");
        for tick in 1..100 {
            assert_eq!(turn(&mut shard, tick * 50_000, [Input::Tick]), []);
        }
        assert_eq!(shard.busy_queues(), 0);
        assert!(shard.needs_no_ticks_within(EXPIRES * 900) && !shard.needs_no_ticks_within(EXPIRES * 1_100));
        turn(&mut shard, 5_000_000, [Input::Deleted(QueueId(100))]);
        let requests = turn(&mut shard, 5_000_000 + EXPIRES * 1_000, [Input::Tick]);
        assert_eq!(requests.len(), 99, "{requests:?}");
    }
}
