//! Which queues are archived in the bucket, and which of them may offload entries (§7).

use std::fmt;

use warren_policy::{Archiving, Limits, QueueType};
use warren_replication::types::QueueId;

use super::policies::Policies;
use super::value::{Arguments, Value};
use super::{Capability, Queue, State, queue_type, streams};

/// A feature that keeps all messages of an archived queue on local disks. Most of them make a new leader read the whole
/// backlog before it delivers, and a failover must not depend on the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptLocal {
    /// The hidden queue of an exchange.
    Internal,
    /// Key compaction rewrites the log, but objects are immutable.
    Compaction,
    /// `x-max-priority`.
    Priorities,
    /// A quorum queue with the semantics of RabbitMQ 4.3, which always has strict priorities.
    QuorumPriorities,
    /// A TTL for all messages of the queue.
    MessageTtl,
    /// A queue's length limit in bytes.
    MaxLengthBytes,
    /// Message groups, which partitions enable by default.
    MessageGroups,
    /// Deduplication keys that leave with their messages.
    Deduplication,
    /// Prepared messages, which the broker's own consumer holds.
    Prepared,
}

impl fmt::Display for KeptLocal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Internal => "its internal use",
            Self::Compaction => "key compaction",
            Self::Priorities => "x-max-priority",
            Self::QuorumPriorities => "the priorities of quorum queues in RabbitMQ 4.3",
            Self::MessageTtl => "message-ttl",
            Self::MaxLengthBytes => "max-length-bytes",
            Self::MessageGroups => "message groups",
            Self::Deduplication => "deduplication without x-cache-ttl",
            Self::Prepared => "prepared messages",
        })
    }
}

impl KeptLocal {
    fn by_arguments(arguments: &Arguments) -> Option<Self> {
        let number = |key: &str| arguments.get(key).and_then(Value::as_integer).filter(|number| *number >= 0);
        let deduplicates = matches!(arguments.get("x-message-deduplication"), Some(Value::Bool(true)));
        match queue_type(arguments) {
            QueueType::Stream => streams::is_compacted(arguments).then_some(Self::Compaction),
            QueueType::Classic if number("x-max-priority") > Some(0) => Some(Self::Priorities),
            _ if number("x-message-ttl").is_some() => Some(Self::MessageTtl),
            _ if number("x-max-length-bytes").is_some() => Some(Self::MaxLengthBytes),
            _ => (deduplicates && number("x-cache-ttl").is_none()).then_some(Self::Deduplication),
        }
    }

    /// The first such feature among the settings that policies give a queue.
    #[must_use]
    pub fn by_settings(kind: QueueType, limits: &Limits, has_groups: bool, is_prepared: bool) -> Option<Self> {
        let features = [
            (limits.message_ttl.is_some(), Self::MessageTtl),
            (limits.max_length_bytes.is_some(), Self::MaxLengthBytes),
            (has_groups, Self::MessageGroups),
            (is_prepared, Self::Prepared),
        ];
        features.into_iter().find_map(|(is_used, feature)| (is_used && kind != QueueType::Stream).then_some(feature))
    }
}

impl Policies {
    /// Whether any policy archives its queues.
    #[must_use]
    pub fn archives(&self) -> bool {
        self.iter().any(|policy| policy.archiving.is_some())
    }

    /// The archiving that policies request for a queue. Hidden queues hold scheduled messages and sessions that belong to
    /// other queues, so any archiving policy of their vhost includes them.
    #[must_use]
    pub fn archiving(&self, queue: &Queue) -> Option<Archiving> {
        self.iter().find(|policy| policy.archiving.is_some() && policy.vhost == queue.vhost)?;
        if !queue.durable || queue.exclusive.is_some() || queue.is_coordinator_stream() {
            return None;
        }
        match queue.hidden_queue_of {
            Some(_) => Some(Archiving::default()),
            None => self.matching(&queue.vhost, &queue.name, queue.kind()).next()?.archiving,
        }
    }
}

impl State {
    /// The archiving in effect for a queue or partition; `None` if it is not archived.
    #[must_use]
    pub fn archiving(&self, id: QueueId) -> Option<Archiving> {
        let requested = self.policies.archiving(self.queue(id).filter(|_| self.supports(Capability::Archives))?)?;
        Some(Archiving { local_bytes: requested.local_bytes.filter(|_| self.kept_local(id).is_none()) })
    }

    /// The feature because of which `local-bytes` has no effect on a queue or partition, if any.
    #[must_use]
    pub fn kept_local(&self, id: QueueId) -> Option<KeptLocal> {
        let queue = self.queue(id)?;
        if queue.hidden_queue_of.is_some() {
            return Some(KeptLocal::Internal);
        }
        let policy = self.policies.matching(&queue.vhost, &queue.name, queue.kind()).next();
        let is_prepared = policy.is_some_and(|policy| policy.prepared.is_some());
        KeptLocal::by_settings(queue.kind(), &queue.plan.limits, self.message_groups(id).is_some(), is_prepared)
            .or_else(|| KeptLocal::by_arguments(&queue.arguments))
            .or_else(|| self.is_quorum_queue_of_4_3(queue).then_some(KeptLocal::QuorumPriorities))
    }
}
