//! Which queues are archived in the bucket, and which of them may offload entries (§7).

use std::fmt;

use warren_policy::{Archiving, QueueType};
use warren_types::QueueId;

use super::policies::Policies;
use super::value::Value;
use super::{Capability, Queue, State, streams};

/// The reason why an archived queue keeps messages on local disks in spite of `local-bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptLocal {
    /// The hidden queue of an exchange.
    Internal,
    /// Key compaction rewrites the log, but objects are immutable.
    Compaction,
    /// Deduplication keys that leave with their messages. A new leader needs all of them for its first confirm.
    Deduplication,
    /// Prepared messages, which the broker's own consumer holds.
    Prepared,
    /// The queue or one of its messages needs [`Capability::MessageIndexes`].
    Upgrade,
    /// A message that a purge must recognize without the bucket. Only the queue's leader knows about it.
    PinnedMessage,
}

impl fmt::Display for KeptLocal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Internal => "its internal use",
            Self::Compaction => "key compaction",
            Self::Deduplication => "deduplication without x-cache-ttl",
            Self::Prepared => "prepared messages",
            Self::Upgrade => "the unfinished upgrade from release 0.5.0",
            Self::PinnedMessage => "a queued message with a delivery time or x-notify",
        })
    }
}

fn number(queue: &Queue, argument: &str) -> Option<u64> {
    queue.arguments.get(argument)?.as_integer()?.try_into().ok()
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
        if queue.kind() == QueueType::Stream {
            return streams::is_compacted(&queue.arguments).then_some(KeptLocal::Compaction);
        }
        let policy = self.policies.matching(&queue.vhost, &queue.name, queue.kind()).next();
        if policy.is_some_and(|policy| policy.prepared.is_some()) {
            return Some(KeptLocal::Prepared);
        }
        let deduplicates = matches!(queue.arguments.get("x-message-deduplication"), Some(Value::Bool(true)));
        if deduplicates && number(queue, "x-cache-ttl").is_none() {
            return Some(KeptLocal::Deduplication);
        }
        let awaits_upgrade = !self.supports(Capability::MessageIndexes) && self.needs_message_index(id, queue);
        awaits_upgrade.then_some(KeptLocal::Upgrade)
    }

    /// The reason to report if a leader has stopped offloading at one of its messages.
    #[must_use]
    pub const fn kept_local_by_message(&self) -> KeptLocal {
        if self.supports(Capability::MessageIndexes) { KeptLocal::PinnedMessage } else { KeptLocal::Upgrade }
    }

    /// Whether a new leader examines every message.
    fn needs_message_index(&self, id: QueueId, queue: &Queue) -> bool {
        let limits = &queue.plan.limits;
        limits.message_ttl.is_some()
            || limits.max_length_bytes.is_some()
            || number(queue, "x-message-ttl").is_some()
            || number(queue, "x-max-length-bytes").is_some()
            || queue.kind() == QueueType::Classic && number(queue, "x-max-priority") > Some(0)
            || self.message_groups(id).is_some()
            || self.is_quorum_queue_of_4_3(queue)
    }
}
