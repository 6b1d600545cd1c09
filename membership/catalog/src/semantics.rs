//! The release of RabbitMQ that the cluster follows where 4.3 contradicts 4.2.

use serde::{Deserialize, Serialize};
use warren_policy::{DelayedRetry, QueueType};

use super::outcome::Change;
use super::queues::Queue;
use super::{Capability, State};

/// The choice between the behaviours of two releases of RabbitMQ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Semantics {
    /// RabbitMQ 4.2, and all releases of Warren up to 0.4.0.
    #[default]
    #[serde(rename = "rabbitmq-4.2")]
    RabbitMq42,
    /// RabbitMQ 4.3.
    #[serde(rename = "rabbitmq-4.3")]
    RabbitMq43,
}

impl State {
    /// Whether the cluster follows RabbitMQ 4.3. It reads the stored rules, so keep it off the path of a message.
    #[must_use]
    pub fn follows_4_3(&self) -> bool {
        self.supports(Capability::RabbitMq43) && self.topology_rules().semantics == Semantics::RabbitMq43
    }

    /// Whether a queue behaves like a quorum queue of RabbitMQ 4.3. The buffer of a link never does, because the link
    /// relies on its order.
    #[must_use]
    pub fn is_quorum_queue_of_4_3(&self, queue: &Queue) -> bool {
        queue.kind() == QueueType::Quorum && !queue.is_link_buffer() && self.follows_4_3()
    }

    /// Adds the defaults of the cluster's semantics to a queue's retry settings.
    #[must_use]
    pub fn with_retry_defaults(&self, queue: &Queue, retry: DelayedRetry) -> DelayedRetry {
        // A multiplier, which RabbitMQ lacks, would have no effect on a constant delay.
        let is_constant = retry.max.is_none() && retry.multiplier.is_none() && retry.first().is_some();
        if is_constant && self.is_quorum_queue_of_4_3(queue) {
            return DelayedRetry { max: retry.first(), ..retry };
        }
        retry
    }

    /// Reports the queues whose rules have changed with the semantics.
    pub(super) fn report_semantics(&self, followed_4_3: bool, changes: &mut Vec<Change>) {
        if followed_4_3 != self.follows_4_3() {
            let affected = self.queues.iter().filter(|(_, queue)| queue.kind() == QueueType::Quorum);
            changes.extend(affected.map(|(id, _)| Change::Queue(*id)));
        }
    }
}
