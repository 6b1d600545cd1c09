//! Keeps the single active consumer, and the order of those that wait, across a change of the leader.
//! The leader sends each consumer's [`Standing`] to its entry node, which repeats it in its claim
//! (§6.8). Nothing of it is in the log.

use warren_queue_messages::{ConsumerKey, ConsumerSpec, Standing, ToEntry};
use warren_replication::mutation::{self, Mutation};

use super::Leader;
use crate::cluster_view::ClusterView;

impl Leader {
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
        if let Some((attached, activated)) = self.queue.as_ref().and_then(|queue| queue.standing(&consumer)) {
            let standing = Standing { attached, activated };
            self.outboxes.to(consumer.process).consuming.push(ToEntry::Standing { consumer, standing });
        }
    }
}
