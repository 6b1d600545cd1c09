//! Keeps the order of consumers across a failover: the single active consumer, its successors, and the round robin. The
//! leader sends each consumer's [`Standing`] to its entry node, which repeats it in its claim (§6.8). Nothing is
//! logged.

use serde::{Deserialize, Serialize};
use warren_queue::Queue;
use warren_queue_messages::{ConsumerKey, ConsumerSpec, Standing, ToEntry};
use warren_types::{Moment, mutate};

use crate::leader::queue::Shared;

/// The delay before a change of the round robin is reported, in microseconds. Under load, the order depends on timing
/// anyway, and a report per delivery would double the messages between nodes.
const REPORT_DELAY: u64 = 1_000_000;

/// The standings that the entry nodes know.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::leader::queue) struct Standings {
    /// The turns below this one are reported.
    next_turn: u64,
    /// When the later turns are reported.
    pub(super) due: Option<Moment>,
    /// The last reported activation of a single active consumer.
    activation: u64,
    /// The consumer that it belongs to.
    active: Option<ConsumerKey>,
}

impl Standings {
    pub(super) fn new(next_turn: u64) -> Self {
        Self { next_turn, ..Self::default() }
    }

    /// Reports the turns that have changed, if that is due.
    pub(super) fn report_turns(&mut self, shared: &mut Shared, now: Moment) {
        let queue = &shared.queue;
        if shared.rules.single_active || queue.consumer_count() < 2 || queue.next_turn() == self.next_turn {
            self.due = None;
        } else if *self.due.get_or_insert(now.plus_micros(REPORT_DELAY)) <= now {
            let changed = queue.turns_from(self.next_turn);
            self.next_turn = queue.next_turn();
            self.due = None;
            changed.into_iter().for_each(|key| report(key, shared));
        }
    }

    /// Reports the standing of a consumer that has become the active one.
    pub(crate) fn report_active(&mut self, shared: &mut Shared) {
        if shared.rules.single_active {
            let active = shared.queue.sole_consumer();
            let activation = active.and_then(|key| shared.queue.standing(&key)).map_or(0, |(_, activated)| activated);
            if std::mem::replace(&mut self.activation, activation) != activation {
                let former = std::mem::replace(&mut self.active, active).filter(|_| shared.rules.reports_activity());
                let replaced = former.filter(|key| Some(*key) != active && shared.queue.is_attached(key));
                replaced.into_iter().chain(active).for_each(|key| report(key, shared));
            }
        }
    }
}

/// Restores the positions of a claim's consumers in the round robin.
pub(super) fn restore_turns(consumers: &[ConsumerSpec], queue: &mut Queue<ConsumerKey>) {
    let turns: Vec<_> =
        consumers.iter().map(|spec| (spec.key, spec.standing.turn)).filter(|(_, turn)| *turn > 0).collect();
    mutate!(ForgetTurns: return);
    if !turns.is_empty() {
        queue.restore_turns(&turns);
    }
}

/// Restores the standing of a consumer that was just attached, and reports the result.
pub(super) fn restore(spec: &ConsumerSpec, shared: &mut Shared) {
    if shared.rules.single_active {
        mutate!(ForgetStanding: return report(spec.key, shared));
        shared.queue.restore_standing(&spec.key, spec.standing.attached, spec.standing.activated);
        report(spec.key, shared);
    }
}

fn report(consumer: ConsumerKey, Shared { queue, rules, common, .. }: &mut Shared) {
    if let Some(((attached, activated), turn)) = queue.standing(&consumer).zip(queue.turn(&consumer)) {
        // Until the queue opens, no consumer is active, and the former one needs its number to be chosen again.
        let is_replaced = rules.reports_activity() && queue.is_open() && queue.sole_consumer() != Some(consumer);
        let standing = Standing { attached, activated: if is_replaced { 0 } else { activated }, turn };
        common.outboxes.to(consumer.process).consuming.push(ToEntry::Standing { consumer, standing });
    }
}
