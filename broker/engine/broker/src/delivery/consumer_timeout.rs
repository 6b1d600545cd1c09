//! How long a client may hold a delivery without acknowledging it. Zero means no limit.

use std::time::Duration;

use warren_catalog::{Arguments, State, Value};
use warren_policy::QueueType;
use warren_types::QueueId;

/// The `x-consumer-timeout` in the arguments of a queue or a consumer. As in RabbitMQ, an invalid value is ignored.
#[must_use]
pub fn of_arguments(arguments: &Arguments) -> Option<Duration> {
    let millis = arguments.get("x-consumer-timeout").and_then(Value::as_integer)?;
    u64::try_from(millis).ok().map(Duration::from_millis)
}

/// The shorter of the timeouts in the queue's arguments and in its policy, if there is any. RabbitMQ 4.3 times only
/// the consumers of quorum queues, so with its semantics the node's default does not apply to other queues.
#[must_use]
pub fn of_queue(catalog: &State, queue: QueueId) -> Option<Duration> {
    let queue = catalog.queue(queue)?;
    let policy = catalog.policies().matching(&queue.vhost, &queue.name, queue.kind()).next();
    // The coordinator of prepared messages holds them until they are decided.
    let is_prepared = policy.is_some_and(|policy| policy.prepared.is_some());
    let argument = of_arguments(&queue.arguments).filter(|_| !is_prepared);
    let by_policy = policy.and_then(|policy| policy.consumer_timeout).map(Duration::from_millis);
    let stated = argument.into_iter().chain(by_policy).min_by_key(|timeout| (timeout.is_zero(), *timeout));
    stated.or_else(|| (queue.kind() != QueueType::Quorum && catalog.follows_4_3()).then_some(Duration::ZERO))
}
