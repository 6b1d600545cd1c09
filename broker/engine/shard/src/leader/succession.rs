//! Keeps the order of consumers across a change of the leader: the single active consumer, those that wait to
//! become it, and the round robin. The leader sends each consumer's [`Standing`] to its entry node, which
//! repeats it in its claim (§6.8). Nothing of it is in the log.

use serde::{Deserialize, Serialize};
use warren_queue_messages::{ConsumerKey, ConsumerSpec, Standing, ToEntry};
use warren_replication::mutation::{self, Mutation};
use warren_replication::types::Moment;

use super::Leader;
use crate::cluster_view::ClusterView;

/// The microseconds after which a change of the round robin is reported. Under load, the order depends on
/// timing anyway, and a report per delivery would double the messages between nodes.
const REPORT_DELAY: u64 = 1_000_000;

/// How much of the round robin the entry nodes know.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Rotation {
    /// The turns below this one are reported.
    reported: u64,
    pub(super) due: Option<Moment>,
}

impl Rotation {
    pub(super) fn new(next_turn: u64) -> Self {
        Self { reported: next_turn, due: None }
    }
}

impl Leader {
    /// Puts the consumers of a claim back in their places in the round robin.
    pub(super) fn restore_turns(&mut self, consumers: &[ConsumerSpec]) {
        let turns = consumers.iter().map(|spec| (spec.key, spec.standing.turn)).filter(|(_, turn)| *turn > 0);
        let turns: Vec<(ConsumerKey, u64)> = turns.collect();
        if let Some(queue) = self.queue.as_mut().filter(|_| !turns.is_empty() && !mutation::on(Mutation::ForgetTurns)) {
            queue.restore_turns(&turns);
        }
    }

    /// Reports the turns that have changed, when that is due.
    pub(super) fn report_rotation(&mut self, now: Moment) {
        let Some(queue) = &self.queue else { return };
        if self.rules.single_active || queue.counts().consumers < 2 || queue.next_turn() == self.rotation.reported {
            self.rotation.due = None;
        } else if *self.rotation.due.get_or_insert(now.plus_micros(REPORT_DELAY)) <= now {
            let Rotation { reported, .. } = std::mem::replace(&mut self.rotation, Rotation::new(queue.next_turn()));
            queue.turns_from(reported).into_iter().for_each(|key| self.report_standing(key));
        }
    }

    /// Restores the standing of a consumer that was just attached, and reports the result.
    pub(super) fn note_standing(&mut self, spec: &ConsumerSpec) {
        let Some(queue) = self.queue.as_mut().filter(|_| self.rules.single_active) else { return };
        if !mutation::on(Mutation::ForgetStanding) {
            queue.restore_standing(&spec.key, (spec.standing.attached, spec.standing.activated));
        }
        self.report_standing(spec.key);
    }

    /// Reports the standing of a consumer that has become the active one.
    pub(super) fn report_active(&mut self) {
        let Some(queue) = self.queue.as_ref().filter(|_| self.rules.single_active) else { return };
        let active = queue.sole_consumer();
        let activation = active.and_then(|key| queue.standing(&key)).map_or(0, |(_, activated)| activated);
        if std::mem::replace(&mut self.reported_activation, activation) != activation
            && let Some(key) = active
        {
            self.report_standing(key);
        }
    }

    /// Whether the single active consumer has to wait for messages that are being returned, such as those
    /// of its predecessor. Newer messages would overtake them otherwise.
    pub(super) fn awaits_returns(&self, cluster: &ClusterView<'_>) -> bool {
        self.rules.single_active
            && (self.queue.as_ref().is_some_and(|queue| queue.is_any_returning())
                || self.departed.is_returning(cluster))
    }

    fn report_standing(&mut self, consumer: ConsumerKey) {
        let Some(queue) = &self.queue else { return };
        if let Some(((attached, activated), turn)) = queue.standing(&consumer).zip(queue.turn(&consumer)) {
            let standing = Standing { attached, activated, turn };
            self.outboxes.to(consumer.process).consuming.push(ToEntry::Standing { consumer, standing });
        }
    }
}
