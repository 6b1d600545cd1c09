//! The queue arguments `x-message-groups` and `x-partitions`, and the policy keys that go with them. They
//! have an effect since version 8 of the catalog ([`Capability::GroupsAndPartitions`]).

use warren_policy::{Distribution, GroupKey, Link, PARTITIONS, QueueType};

use super::arguments::{non_negative, queue_type, unacceptable};
use super::command::DeclareQueue;
use super::policies::Policies;
use super::queues::Queue;
use super::refusal::{Refusal, Resource};
use super::value::{Arguments, Value};
use super::{Capability, State};

const GROUPS: &str = "x-message-groups";
const PARTITION_COUNT: &str = "x-partitions";

/// The arguments that are compared when a queue is declared again.
pub(super) const ARGUMENTS: &[&str] = &[GROUPS, PARTITION_COUNT];

/// Checks these arguments of a new queue.
pub(super) fn check(declare: &DeclareQueue, policies: &Policies) -> Result<(), Refusal> {
    let resource = || Resource::queue(&declare.vhost, &declare.name);
    let kind = queue_type(&declare.arguments);
    let is_shared = || {
        let policy = policies.matching(&declare.vhost, &declare.name, kind).next();
        policy.is_some_and(|policy| matches!(policy.link, Some(Link::Sites(_))))
    };
    for key in ARGUMENTS {
        let Some(value) = declare.arguments.get(*key) else { continue };
        if kind == QueueType::Stream {
            let text = format!("invalid arg '{key}' for {} of queue type rabbit_stream_queue", resource());
            return Err(Refusal::Argument(text));
        }
        let fault = match (*key, value) {
            (GROUPS, Value::Bool(true)) if is_shared() => Some("not supported by multi-active queues".to_owned()),
            (GROUPS, Value::Bool(_)) => None,
            (GROUPS, other) => Some(unacceptable(other)),
            _ => non_negative(value, |count| match count {
                0 => Some("{value_zero,0}".to_owned()),
                _ => valid_count(count).is_none().then(|| format!("{{max_value_exceeded,{count}}}")),
            }),
        };
        if let Some(fault) = fault {
            return Err(Refusal::Argument(format!("invalid arg '{key}' for {}: {fault}", resource())));
        }
    }
    Ok(())
}

fn valid_count(count: i64) -> Option<u32> {
    u32::try_from(count).ok().filter(|count| PARTITIONS.contains(count))
}

impl State {
    /// Refuses a new queue with these arguments while some nodes would ignore them. Older nodes accept such a
    /// command, so this is checked before it is proposed.
    ///
    /// # Errors
    /// [`Refusal::Argument`], with the argument's name.
    pub fn check_distribution_support(&self, declare: &DeclareQueue) -> Result<(), Refusal> {
        let is_new = || self.check_declare_queue(declare) == Ok(None);
        match ARGUMENTS.iter().find(|key| declare.arguments.contains_key(**key)) {
            Some(key) if !self.supports(Capability::GroupsAndPartitions) && is_new() => {
                let resource = Resource::queue(&declare.vhost, &declare.name);
                Err(Refusal::Argument(format!("invalid arg '{key}' for {resource}: not all nodes are upgraded")))
            }
            _ => Ok(()),
        }
    }
}

impl Policies {
    /// Combines a queue's arguments with its policy. For groups, the argument takes precedence. For partitions, the
    /// higher number applies, so that a policy can raise a declared number.
    #[must_use]
    pub fn distribution_for(&self, vhost: &str, name: &str, arguments: &Arguments) -> Distribution {
        let kind = queue_type(arguments);
        if kind == QueueType::Stream {
            return Distribution::default();
        }
        let is_used = self.iter().any(|policy| !policy.distribution.is_empty());
        let policy = is_used.then(|| self.matching(vhost, name, kind).next()).flatten();
        let mut distribution = policy.map(|policy| policy.distribution.clone()).unwrap_or_default();
        if let Some(Value::Bool(has_groups)) = arguments.get(GROUPS) {
            distribution.message_groups = Some(*has_groups);
        }
        let declared = arguments.get(PARTITION_COUNT).and_then(Value::as_integer).and_then(valid_count);
        Distribution { partitions: distribution.partitions.max(declared), ..distribution }
    }

    /// [`Self::distribution_for`] an existing queue. The hidden queues of exchanges have none.
    #[must_use]
    pub fn distribution(&self, queue: &Queue) -> Distribution {
        if queue.is_history() || queue.is_delay_queue() {
            return Distribution::default();
        }
        self.distribution_for(&queue.vhost, &queue.name, &queue.arguments)
    }

    /// The key of the queue's message groups; `None` if it has no groups.
    #[must_use]
    pub fn message_groups(&self, queue: &Queue) -> Option<GroupKey> {
        self.distribution(queue).enabled_key()
    }
}
