//! Recent-history exchanges (`x-recent-history`). Each keeps its latest messages in a hidden stream,
//! so the history is replicated like any queue. Error texts are those of the RabbitMQ plugin.

use super::refusal::Refusal;
use super::value::{Arguments, Value};

const LENGTH: &str = "x-recent-history-length";
const DEFAULT_LENGTH: u64 = 20;

/// Checks the arguments of a new exchange.
pub(super) fn check(arguments: &Arguments) -> Result<(), Refusal> {
    let shown = match arguments.get(LENGTH) {
        Some(text @ Value::Text(_)) => format!("<<\"{text}\">>"),
        Some(value) if value.as_integer().is_none_or(|length| length <= 0) => value.to_string(),
        _ => return Ok(()),
    };
    Err(Refusal::Argument(format!("Invalid argument {shown}, '{LENGTH}' must be a positive integer")))
}

/// The number of messages in the history, from the arguments of the exchange or of its stream.
#[must_use]
pub fn length(arguments: &Arguments) -> u64 {
    let given = arguments.get(LENGTH).and_then(Value::as_integer);
    given.and_then(|length| u64::try_from(length).ok()).unwrap_or(DEFAULT_LENGTH)
}

/// The arguments of the hidden stream of an exchange with these arguments.
pub(super) fn stream_arguments(of_exchange: &Arguments) -> Arguments {
    let mut arguments = Arguments::from([("x-queue-type".to_owned(), Value::text("stream"))]);
    arguments.extend(of_exchange.get(LENGTH).map(|length| (LENGTH.to_owned(), length.clone())));
    arguments
}
