//! The policy keys `delayed-retry-…`, which delay the redelivery of messages that a client has returned.

use serde::{Deserialize, Serialize};
use warren_types::Span;

use super::{QueueType, keys};

/// `delayed-retry-type`: which returned messages are delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RetryType {
    /// None.
    Disabled,
    /// All.
    All,
    /// Messages whose delivery has failed. This equals `All`, except in a quorum queue of RabbitMQ 4.3.
    Failed,
    /// Messages that a client has returned without a failure. It equals `All` in the same queues.
    Returned,
}

impl RetryType {
    /// All types.
    pub const ALL: [Self; 4] = [Self::Disabled, Self::All, Self::Failed, Self::Returned];

    /// The name in policies and arguments.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::All => "all",
            Self::Failed => "failed",
            Self::Returned => "returned",
        }
    }
}

/// The retry delay settings of a policy or of a queue's arguments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DelayedRetry {
    /// Which messages are delayed. If only `min` is set, all are.
    pub kind: Option<RetryType>,
    /// The first delay, in milliseconds.
    pub min: Option<u64>,
    /// The maximum delay, in milliseconds.
    pub max: Option<u64>,
    /// The factor by which each delay exceeds the previous one. With `None`, each delay grows by `min`.
    pub multiplier: Option<u64>,
}

/// The first delay in milliseconds, if only a type is set.
const FIRST: u64 = 1_000;

impl DelayedRetry {
    /// Whether no setting is present.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The settings in force for a queue of this type, whose arguments have these settings.
    #[must_use]
    pub fn with_policy(&self, kind: QueueType, policy: &Self) -> Self {
        Self {
            kind: keys::DELAYED_RETRY_TYPE.in_force(kind, policy.kind, self.kind),
            min: keys::DELAYED_RETRY_MIN.in_force(kind, policy.min, self.min),
            max: keys::DELAYED_RETRY_MAX.in_force(kind, policy.max, self.max),
            multiplier: keys::DELAYED_RETRY_MULTIPLIER.in_force(kind, policy.multiplier, self.multiplier),
        }
    }

    /// The first delay in milliseconds; `None` if returned messages are not delayed.
    #[must_use]
    pub fn first(&self) -> Option<u64> {
        match self.kind {
            Some(RetryType::Disabled) => None,
            Some(_) => Some(self.min.unwrap_or(FIRST)),
            None => self.min,
        }
    }

    /// Describes the settings to an operator in one sentence; `None` if returned messages are not delayed.
    #[must_use]
    pub fn explain(&self) -> Option<String> {
        let first = Span(self.first()?);
        let grows = match self.multiplier {
            None => format!(", increasing by {first} each time"),
            Some(1) => String::new(),
            Some(multiplier) => format!(", multiplied by {multiplier} each time"),
        };
        let cap = self.max.map_or_else(String::new, |max| format!(", up to {}", Span(max)));
        Some(format!("A requeued message is redelivered after {first}{grows}{cap}."))
    }

    /// The settings that are present, with the names of their policy keys.
    pub fn listed(&self) -> impl Iterator<Item = (&'static str, String)> {
        let numbers = [
            ("delayed-retry-min", self.min),
            ("delayed-retry-max", self.max),
            ("delayed-retry-multiplier", self.multiplier),
        ];
        let kind = self.kind.map(|kind| ("delayed-retry-type", kind.as_str().to_owned()));
        kind.into_iter().chain(numbers.into_iter().filter_map(|(key, number)| Some((key, number?.to_string()))))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_delayed_if_a_type_or_a_delay_is_set() {
        let first = |kind, min| DelayedRetry { kind, min, ..DelayedRetry::default() }.first();
        assert_eq!((first(None, None), first(None, Some(5))), (None, Some(5)));
        assert_eq!(
            (first(Some(RetryType::All), None), first(Some(RetryType::Failed), Some(5))),
            (Some(FIRST), Some(5))
        );
        assert_eq!(first(Some(RetryType::Disabled), Some(5)), None);
        let text =
            DelayedRetry { min: Some(2_000), max: Some(60_000), multiplier: Some(3), kind: None }.explain().unwrap();
        assert!(text.ends_with("is redelivered after 2 s, multiplied by 3 each time, up to 60 s."), "{text}");
    }
}
