//! The limits in force for a queue: its arguments combined with its policies, as the [table of keys](keys) says.

use warren_policy::keys::{self, Key};
use warren_policy::{Limits, Matching, Overflow, Plan, QueueType};

use super::State;
use super::policies::Policies;
use super::queues::Queue;
use super::retention;
use super::value::{Arguments, Value};

/// The queue's argument for a key.
#[must_use]
pub fn argument<'a>(arguments: &'a Arguments, key: &Key) -> Option<&'a Value> {
    arguments.iter().find(|(name, _)| name.strip_prefix("x-") == Some(key.name)).map(|(_, value)| value)
}

/// The number in force for a key. A negative or malformed argument counts as absent.
#[must_use]
pub fn number(queue: &Queue, key: &Key, policy: Option<u64>) -> Option<u64> {
    let declared = argument(&queue.arguments, key).and_then(Value::as_integer);
    key.in_force(queue.kind(), policy, declared.and_then(|number| u64::try_from(number).ok()))
}

/// The `overflow` in force. `matching` is the rule of the policy that sets the key.
///
/// In RabbitMQ, a policy replaces the argument of a quorum queue. Under Warren's rule it replaces only `drop-head`,
/// because earlier releases let the argument win, and a queue that rejects publishes must not begin to drop messages.
#[must_use]
pub fn overflow(queue: &Queue, policy: Option<Overflow>, matching: Matching) -> Option<Overflow> {
    let declared = argument(&queue.arguments, &keys::OVERFLOW).and_then(Value::as_str).and_then(Overflow::parse);
    let rejects = declared.is_some_and(|declared| declared != Overflow::DropHead);
    let policy = policy.filter(|_| matching == Matching::RabbitMq || !rejects);
    keys::OVERFLOW.in_force(queue.kind(), policy, declared)
}

impl Policies {
    /// The limits in force for a queue that has this plan under these policies.
    #[must_use]
    pub fn limits_in_force(&self, queue: &Queue, plan: &Plan) -> Limits {
        let policy = &plan.limits;
        let text = |key: &Key, policy: &Option<String>| {
            let declared = argument(&queue.arguments, key).map(Value::to_string);
            key.in_force(queue.kind(), policy.clone(), declared)
        };
        let delivery_limit = number(queue, &keys::DELIVERY_LIMIT, policy.delivery_limit.map(u64::from));
        Limits {
            message_ttl: number(queue, &keys::MESSAGE_TTL, policy.message_ttl),
            // Earlier releases stored the 0 of a policy file.
            expires: number(queue, &keys::EXPIRES, policy.expires.filter(|millis| *millis > 0)),
            max_length: number(queue, &keys::MAX_LENGTH, policy.max_length),
            max_length_bytes: retention::max_bytes(&queue.arguments, policy.max_length_bytes),
            overflow: overflow(queue, policy.overflow, self.overflow_matching(queue)),
            dead_letter_exchange: text(&keys::DEAD_LETTER_EXCHANGE, &policy.dead_letter_exchange),
            dead_letter_routing_key: text(&keys::DEAD_LETTER_ROUTING_KEY, &policy.dead_letter_routing_key),
            delivery_limit: delivery_limit.map(|limit| u32::try_from(limit).unwrap_or(u32::MAX)),
        }
    }

    /// The rule of the policy that gives a queue its `overflow`, where the rule makes a difference.
    #[must_use]
    pub fn overflow_matching(&self, queue: &Queue) -> Matching {
        let kind = queue.kind();
        if kind != QueueType::Quorum || argument(&queue.arguments, &keys::OVERFLOW).is_none() {
            return Matching::Warren;
        }
        let operator = self.operators(&queue.vhost, &queue.name, kind);
        let mut policies = operator.into_iter().chain(self.matching(&queue.vhost, &queue.name, kind).take(1));
        policies.find(|policy| policy.limits.overflow.is_some()).map_or(Matching::Warren, |policy| policy.matching)
    }
}

impl State {
    /// The limits in force for a queue, from its arguments and its policies.
    #[must_use]
    pub fn limits_in_force(&self, queue: &Queue) -> Limits {
        self.policies.limits_in_force(queue, &queue.plan)
    }
}
