//! Ticks and timers. Busy queues get ticks, others have timers, and idle ones go to sleep.

use warren_replication::step::Event;
use warren_types::Moment;

use super::Shard;
use crate::local_queue::LocalQueue;
use crate::step::Effects;
use crate::wakeup::Wakeup;

/// At most this many queues get a tick in one turn, so that ticks never delay the other queues for long.
const MAX_TICKS_PER_TURN: usize = 2_000;

/// At most this many queues are put to sleep in one turn, for the same reason.
const MAX_SLEEPS_PER_TURN: usize = 500;

impl Shard {
    pub(super) fn tick(&mut self, now: Moment, effects: &mut Effects) {
        for _ in 0..self.ticking.len().min(MAX_TICKS_PER_TURN) {
            let Some(queue) = self.ticking.pop_front() else { break };
            let Some(local) = self.queues.get_mut(&queue) else { continue };
            local.ticking = local.wakeup(self.cluster.clock()) == Wakeup::EveryTick;
            if local.ticking {
                self.ticking.push_back(queue);
            } else {
                local.shrink();
            }
            // A queue that has just become quiet gets one more tick.
            self.with(queue, effects, LocalQueue::tick);
        }
        for queue in self.timers.due(now, MAX_TICKS_PER_TURN) {
            if let Some(local) = self.queues.get_mut(&queue) {
                local.timer = None;
                self.with(queue, effects, LocalQueue::tick);
            }
        }
        self.put_idle_to_sleep(now, effects);
    }

    fn put_idle_to_sleep(&mut self, now: Moment, effects: &mut Effects) {
        let idle = |since: Moment| now.micros_since(since) >= self.cluster.settings.sleep_after;
        let mut settled = Vec::new();
        for _ in 0..self.awake.len().min(MAX_SLEEPS_PER_TURN) {
            let Some((_, queue)) = self.awake.pop_front_if(|(since, _)| idle(*since)) else { break };
            let Some(local) = self.queues.get_mut(&queue) else { continue };
            if !local.touched && !local.ticking && local.used.is_some_and(idle) {
                if !local.copy().is_some_and(|copy| copy.replica.has_settled_log()) {
                    local.sleep(self.cluster.me, now);
                    continue;
                }
                settled.push(queue);
            }
            self.awake.push_back((now, queue));
        }
        for queue in settled {
            self.with(queue, effects, |local, turn| local.step(Event::Idle, turn));
        }
    }

    /// The number of queues that have had unfinished work since the last tick.
    #[must_use]
    pub fn busy_queues(&self) -> usize {
        self.ticking.len()
    }

    /// Whether ticks would have no effect for this many microseconds after the last turn, unless there is other input.
    #[must_use]
    pub fn needs_no_ticks_within(&self, micros: u64) -> bool {
        self.ticking.is_empty()
            && self.awake.is_empty()
            && self.touched.is_empty()
            && self.greeting.is_empty()
            && self.timers.next().is_none_or(|at| at > self.cluster.now.plus_micros(micros))
    }

    /// How many queues sleep, for inspection.
    #[must_use]
    pub fn asleep(&self) -> usize {
        self.queues.values().filter(|local| local.is_asleep()).count()
    }
}
