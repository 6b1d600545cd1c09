//! Validates and authorizes requests to consume, for all protocols.

use std::fmt::Display;

use bytes::Bytes;
use warren_catalog::partitions::Obstacle;
use warren_catalog::{Arguments, DeclareQueue, Value, Verb, queue_type};
use warren_policy::{QueueType, measure};
use warren_queue_messages::{ReadFrom, Reading, StreamFilter};
use warren_selector::Selector;
use warren_types::{Offset, QueueId};

use super::{OperationError, Operations, selectors};
use crate::catalog::vhosts::with_default_type;
use crate::sites;

/// The argument that selects where a consumer of a stream begins.
const OFFSET: &str = "x-stream-offset";
/// The argument that asks for the consumer to be cancelled when the queue's leader changes.
const CANCEL_ON_FAILOVER: &str = "x-cancel-on-ha-failover";
const FILTER: &str = "x-stream-filter";
const MATCH_UNFILTERED: &str = "x-stream-match-unfiltered";
/// The argument that makes a consumer of a queue a browser.
const BROWSE: &str = "x-browse";
const PRIORITY: &str = "x-priority";

/// A request to consume.
#[derive(Clone, Copy, Debug)]
pub struct Consuming<'a> {
    /// The queue's name.
    pub queue: &'a str,
    /// The consumer's arguments, with RabbitMQ's names.
    pub arguments: &'a Arguments,
    /// Messages count as acknowledged when they are sent.
    pub no_ack: bool,
    /// The maximum number of unacknowledged messages; 0 means no limit.
    pub prefetch: u32,
    /// The prefetch limit applies to all consumers of the channel together (`global` in `basic.qos`).
    pub shares_prefetch: bool,
}

/// The checked settings of a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The queue to consume from.
    pub queue: QueueId,
    /// Consumers with a higher priority are served first.
    pub priority: i32,
    /// Where reading begins, if the queue is a stream or the consumer is a browser.
    pub reading: Option<Reading>,
    /// The consumer receives copies of a queue's messages, which stay in the queue.
    pub is_browser: bool,
    /// Set if the consumer receives only matching messages.
    pub selector: Option<Selector>,
    /// Set if the consumer is a link of this site. It gets the messages that are reserved for the site, and no others.
    pub site: Option<Bytes>,
    /// The consumer is to be cancelled when the queue's leader changes.
    pub cancel_on_failover: bool,
}

impl Operations<'_> {
    /// Checks a request to consume and returns the consumer's settings.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn consume(&self, consuming: Consuming<'_>) -> Result<Granted, OperationError> {
        let queue = self.queue(consuming.queue, Some(Verb::Read))?;
        let cancel_on_failover = self.cancel_on_failover(queue, consuming)?;
        let reading =
            self.reading(self.catalog.queue(queue).map(|queue| queue.kind()).unwrap_or_default(), consuming)?;
        let priority = self.priority(consuming)?;
        let site = self.site(queue, consuming)?;
        let selector = selectors::of_consumer(self.catalog, &self.access.queue(consuming.queue), consuming.arguments)?;
        let is_browser = self.is_browser(consuming)? && reading.is_none();
        let from_start = Reading { from: ReadFrom::First, unacked: 0, filter: None, subscriber: None };
        let reading = reading.or(is_browser.then_some(from_start));
        Ok(Granted { queue, priority, reading, is_browser, selector, site, cancel_on_failover })
    }

    /// Checks a consumer's stream arguments, priority and selector before its queue is declared, so that a refusal leaves
    /// no queue behind.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn check_consumer_arguments(
        &self,
        declare: DeclareQueue,
        consuming: Consuming<'_>,
    ) -> Result<(), OperationError> {
        let existing = self.catalog.queue_named(&declare.vhost, &declare.name).map(|(_, queue)| queue.kind());
        let kind = existing.unwrap_or_else(|_| queue_type(&with_default_type(self.catalog, declare).arguments));
        self.reading(kind, consuming)?;
        self.priority(consuming)?;
        selectors::of_consumer(self.catalog, &self.access.queue(consuming.queue), consuming.arguments).map(drop)
    }

    fn is_browser(&self, consuming: Consuming<'_>) -> Result<bool, OperationError> {
        let why = match consuming.arguments.get(BROWSE).map(Value::as_bool) {
            None | Some(Some(false)) => return Ok(false),
            Some(Some(true)) if consuming.no_ack => {
                return selectors::require_upgrade(self.catalog, BROWSE).map(|()| true);
            }
            Some(Some(true)) => "a browser needs automatic acknowledgement",
            Some(None) => "expected a boolean",
        };
        let resource = self.access.queue(consuming.queue);
        Err(OperationError::PreconditionFailed(format!("invalid arg '{BROWSE}' for {resource}: {why}")))
    }

    /// Finds a queue for `basic.get` or a purge, which streams do not support. `what` names the
    /// operation in the error.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn queue_to_take_from(&self, name: &str, what: &str) -> Result<QueueId, OperationError> {
        let queue = self.queue(name, Some(Verb::Read))?;
        self.refuse_stream(queue, name, what)?;
        Ok(queue)
    }

    /// Finds a queue for `basic.get`. As in RabbitMQ, a quorum queue with a single active consumer refuses it, so that no
    /// message is processed beside that consumer's.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn queue_to_get_from(&self, name: &str) -> Result<QueueId, OperationError> {
        let id = self.queue_to_take_from(name, "basic.get")?;
        let is_locked = self.catalog.queue(id).is_some_and(|queue| {
            let is_single_active = queue.arguments.get("x-single-active-consumer") == Some(&Value::Bool(true));
            is_single_active && queue.kind() == QueueType::Quorum
        });
        if is_locked {
            return Err(OperationError::Locked(format!(
                "cannot obtain access to locked {}. basic.get operations are not supported by quorum queues with \
                 single active consumer",
                self.access.queue(name)
            )));
        }
        Ok(id)
    }

    fn refuse_stream(&self, queue: QueueId, name: &str, what: &str) -> Result<(), OperationError> {
        if self.is_stream(queue) { Err(not_for_streams(what, self.access.queue(name))) } else { Ok(()) }
    }

    fn is_stream(&self, queue: QueueId) -> bool {
        self.catalog.queue(queue).is_some_and(|queue| queue.is_stream())
    }

    /// As in RabbitMQ, the argument has an effect on classic queues only.
    fn cancel_on_failover(&self, queue: QueueId, consuming: Consuming<'_>) -> Result<bool, OperationError> {
        let Some(value) = consuming.arguments.get(CANCEL_ON_FAILOVER) else { return Ok(false) };
        let wanted = value.as_bool().ok_or_else(|| {
            let resource = self.access.queue(consuming.queue);
            let kind = value.kind();
            OperationError::PreconditionFailed(format!(
                "invalid arg '{CANCEL_ON_FAILOVER}' for {resource}: {{unacceptable_type,{kind}}}"
            ))
        })?;
        Ok(wanted && self.catalog.queue(queue).is_some_and(|queue| queue.is_classic()))
    }

    fn priority(&self, consuming: Consuming<'_>) -> Result<i32, OperationError> {
        let Some(value) = consuming.arguments.get(PRIORITY) else { return Ok(0) };
        // Values beyond 32 bits are clamped.
        let clamped = |priority: i64| i32::try_from(priority).unwrap_or(if priority < 0 { i32::MIN } else { i32::MAX });
        value.as_integer().map(clamped).ok_or_else(|| {
            let resource = self.access.queue(consuming.queue);
            let got = value.kind();
            OperationError::PreconditionFailed(format!(
                "invalid arg '{PRIORITY}' for {resource}: \"expected integer, got {got}\""
            ))
        })
    }

    fn site(&self, queue: QueueId, consuming: Consuming<'_>) -> Result<Option<Bytes>, OperationError> {
        let Some(value) = consuming.arguments.get(sites::FOR_SITE) else { return Ok(None) };
        self.refuse_stream(queue, consuming.queue, "a link of another site")?;
        let resource = self.access.queue(consuming.queue);
        let site = value.as_str().unwrap_or_default();
        if self.access.visitor.is_none() || consuming.no_ack {
            let text = format!("only links of other sites consume {resource} for a site");
            return Err(OperationError::AccessRefused(text));
        }
        if self.catalog.partitioning(queue).count() > 1 {
            return Err(OperationError::PreconditionFailed(format!("{resource}: {}", Obstacle::MultiActive)));
        }
        // The link of a queue that is no longer shared still has to fetch what is reserved for its site.
        let is_retiring =
            self.priority(consuming)? == sites::ONLY_RESERVED && !sites::lost(self.catalog).contains(site);
        if !is_retiring && !sites::shares_queue(self.catalog, &self.access.vhost, consuming.queue, site) {
            return Err(OperationError::PreconditionFailed(format!(
                "no multi-active policy shares {resource} with site '{site}', or that site is marked as lost"
            )));
        }
        Ok(Some(Bytes::copy_from_slice(site.as_bytes())))
    }

    fn reading(&self, kind: QueueType, consuming: Consuming<'_>) -> Result<Option<Reading>, OperationError> {
        let resource = self.access.queue(consuming.queue);
        let unsupported = |argument: &str, kind: &str| {
            OperationError::PreconditionFailed(format!(
                "invalid arg '{argument}' for {resource} of queue type rabbit_{kind}_queue"
            ))
        };
        let requested = consuming.arguments.get(OFFSET);
        if kind != QueueType::Stream {
            let given =
                [OFFSET, FILTER, MATCH_UNFILTERED].into_iter().find(|key| consuming.arguments.contains_key(*key));
            return given.map_or(Ok(None), |key| Err(unsupported(key, kind.name())));
        }
        if consuming.prefetch == 0 {
            let text = format!("consumer prefetch count is not set for '{resource}'");
            return Err(OperationError::PreconditionFailed(text));
        }
        if consuming.no_ack {
            return Err(not_for_streams("automatic acknowledgement", resource));
        }
        if consuming.shares_prefetch {
            return Err(OperationError::NotSupported(format!("{resource} does not support global qos")));
        }
        if consuming.arguments.contains_key(PRIORITY) {
            return Err(unsupported(PRIORITY, "stream"));
        }
        let now = crate::clock::wall();
        let from = requested.map_or(Ok(ReadFrom::Next), |requested| read_from(requested, now)).map_err(
            |InvalidOffset(value)| {
                OperationError::PreconditionFailed(format!(
                    "invalid arg '{OFFSET}' for {resource}: {{invalid_stream_offset_arg,{value}}}"
                ))
            },
        )?;
        Ok(Some(Reading { from, unacked: 0, filter: filter(consuming.arguments), subscriber: None }))
    }
}

/// The error for an operation that streams do not support, with RabbitMQ's text.
pub(super) fn not_for_streams(what: &str, resource: impl Display) -> OperationError {
    OperationError::NotSupported(format!("{what} not supported by stream queues {resource}"))
}

/// Reads a stream filter. As in RabbitMQ, values that are not strings are skipped.
fn filter(arguments: &Arguments) -> Option<Box<StreamFilter>> {
    let text = |value: &Value| if let Value::Text(text) = value { Some(text.clone()) } else { None };
    let values = match arguments.get(FILTER)? {
        Value::Array(values) => values.iter().filter_map(text).collect(),
        value => [text(value)?].into(),
    };
    let match_unfiltered = arguments.get(MATCH_UNFILTERED).and_then(Value::as_bool).unwrap_or(false);
    Some(Box::new(StreamFilter { values, match_unfiltered }))
}

/// An invalid `x-stream-offset`, as RabbitMQ prints it.
#[derive(Debug, PartialEq, Eq)]
struct InvalidOffset(String);

/// Parses `x-stream-offset`.
fn read_from(requested: &Value, now: u64) -> Result<ReadFrom, InvalidOffset> {
    match requested {
        Value::Text(_) => match requested.as_str() {
            Some("first") => Ok(ReadFrom::First),
            Some("last") => Ok(ReadFrom::Last),
            Some("next") => Ok(ReadFrom::Next),
            text => {
                let age = text.and_then(measure::age);
                age.map(|age| ReadFrom::Time(now.saturating_sub(age)))
                    .ok_or_else(|| InvalidOffset(format!("{{longstr,<<\"{requested}\">>}}")))
            }
        },
        Value::Timestamp(seconds) => Ok(ReadFrom::Time(seconds.saturating_mul(1_000))),
        other => match other.as_integer() {
            // A negative offset means the first message.
            Some(offset) => Ok(ReadFrom::Offset(Offset(u64::try_from(offset).unwrap_or(0)))),
            None => Err(InvalidOffset(format!("{{{},{requested}}}", other.kind()))),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_keywords_numbers_timestamps_or_ages() {
        let now = 1_000_000_000;
        for (requested, from) in [
            (Value::text("first"), ReadFrom::First),
            (Value::text("last"), ReadFrom::Last),
            (Value::text("next"), ReadFrom::Next),
            (Value::text("1h"), ReadFrom::Time(now - 3_600_000)),
            (Value::text("99Y"), ReadFrom::Time(0)),
            (Value::I64(5), ReadFrom::Offset(Offset(5))),
            (Value::I32(-1), ReadFrom::Offset(Offset(0))),
            (Value::Timestamp(7), ReadFrom::Time(7_000)),
        ] {
            assert_eq!(read_from(&requested, now), Ok(from));
        }
        assert_eq!(read_from(&Value::text("5"), now), Err(InvalidOffset("{longstr,<<\"5\">>}".to_owned())));
        assert_eq!(read_from(&Value::Bool(true), now), Err(InvalidOffset("{bool,true}".to_owned())));
        assert_eq!(read_from(&Value::Void, now).map_err(|InvalidOffset(value)| value.starts_with("{void,")), Err(true));
    }
}
