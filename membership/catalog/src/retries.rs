//! The queue arguments `x-delayed-retry-…`: their valid values, and what a policy says beside them.
//! They are checked since version 4 of the catalog; before that they meant nothing.

use warren_policy::{DelayedRetry, QueueType, RetryType};

use super::arguments::{one_of, queue_type, whole};
use super::command::DeclareQueue;
use super::policies::Policies;
use super::queues::Queue;
use super::refusal::{Refusal, Resource};
use super::value::{Arguments, Value};

const TYPE: &str = "x-delayed-retry-type";
const MIN: &str = "x-delayed-retry-min";
const MAX: &str = "x-delayed-retry-max";
const MULTIPLIER: &str = "x-delayed-retry-multiplier";

/// All of them, to compare them when a queue is declared again.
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
            MULTIPLIER => whole(value, |n| (n == 0).then(|| "{value_zero,0}".to_owned())),
            _ => whole(value, |_| None),
        };
        if let Some(fault) = fault {
            return Err(Refusal::Argument(format!("invalid arg '{key}' for {}: {fault}", resource())));
        }
    }
    Ok(())
}

/// What the arguments say.
fn said(arguments: &Arguments) -> DelayedRetry {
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
    /// How long messages of the queue rest before they are delivered again, by its arguments and its
    /// policy.
    #[must_use]
    pub fn delayed_retry(&self, queue: &Queue) -> DelayedRetry {
        let mine = said(&queue.arguments);
        if queue.kind() == QueueType::Stream || !self.iter().any(|policy| !policy.delayed_retry.is_empty()) {
            return mine;
        }
        let policy = self.matching(&queue.vhost, &queue.name, queue.kind()).next();
        policy.map_or(mine, |policy| mine.with(&policy.delayed_retry))
    }
}
