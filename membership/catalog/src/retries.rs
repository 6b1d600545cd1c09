//! The queue arguments `x-delayed-retry-…`: their valid values, and their combination with a policy. They are validated
//! since catalog version 4; before that they had no meaning.

use warren_policy::{DelayedRetry, QueueType, RetryType};

use super::arguments::{non_negative, one_of, queue_type};
use super::command::DeclareQueue;
use super::policies::Policies;
use super::queues::Queue;
use super::refusal::{Refusal, Resource};
use super::value::{Arguments, Value};

const TYPE: &str = "x-delayed-retry-type";
const MIN: &str = "x-delayed-retry-min";
const MAX: &str = "x-delayed-retry-max";
const MULTIPLIER: &str = "x-delayed-retry-multiplier";

/// The arguments that are compared when a queue is redeclared.
pub(super) const ARGUMENTS: &[&str] = &[TYPE, MIN, MAX, MULTIPLIER];

/// Checks these arguments of a new queue.
pub(super) fn check(declare: &DeclareQueue) -> Result<(), Refusal> {
    let resource = || Resource::queue(&declare.vhost, &declare.name);
    let is_stream = queue_type(&declare.arguments) == QueueType::Stream;
    for key in ARGUMENTS {
        let Some(value) = declare.arguments.get(*key) else { continue };
        if is_stream {
            let text = format!("invalid arg '{key}' for {} of queue type rabbit_stream_queue", resource());
            return Err(Refusal::Argument(text));
        }
        let fault = match *key {
            TYPE => one_of(value, &RetryType::ALL.map(RetryType::as_str), |_| "invalid_delayed_retry_type".to_owned()),
            MULTIPLIER => non_negative(value, |n| (n == 0).then(|| "{value_zero,0}".to_owned())),
            _ => non_negative(value, |_| None),
        };
        if let Some(fault) = fault {
            return Err(Refusal::Argument(format!("invalid arg '{key}' for {}: {fault}", resource())));
        }
    }
    Ok(())
}

/// The retry settings in the arguments.
fn from_arguments(arguments: &Arguments) -> DelayedRetry {
    let number = |key| arguments.get(key).and_then(Value::as_integer).and_then(|n| u64::try_from(n).ok());
    let kind = arguments.get(TYPE).and_then(Value::as_str);
    DelayedRetry {
        kind: RetryType::ALL.into_iter().find(|known| Some(known.as_str()) == kind),
        min: number(MIN),
        max: number(MAX),
        multiplier: number(MULTIPLIER),
    }
}

impl Policies {
    /// The queue's redelivery delay, from its arguments and its policy.
    #[must_use]
    pub fn delayed_retry(&self, queue: &Queue) -> DelayedRetry {
        let declared = from_arguments(&queue.arguments);
        if queue.kind() == QueueType::Stream || !self.iter().any(|policy| !policy.delayed_retry.is_empty()) {
            return declared;
        }
        let policy = self.matching(&queue.vhost, &queue.name, queue.kind()).next();
        policy.map_or(declared, |policy| declared.with_policy(queue.kind(), &policy.delayed_retry))
    }
}
