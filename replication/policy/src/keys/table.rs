//! The entries of the table. Each list has three items: for classic queues, quorum queues and streams.
//!
//! The facts are those of RabbitMQ 4.2.5: `capabilities/0` and the calls of `args_policy_lookup/3` in each queue type's
//! module, and `rabbit_policies`. Keys that it lacks match every type.

use super::Argument::Refused;
use super::Support::{Applies, Extension, Ignored, Lacking};
use super::{Argument, Key, Precedence, Support, Values};

/// The values of `overflow`.
pub const OVERFLOWS: &[&str] = &["drop-head", "reject-publish", "reject-publish-dlx"];
/// The values of `dead-letter-strategy`.
pub const DEAD_LETTER_STRATEGIES: &[&str] = &["at-most-once", "at-least-once"];

const ANY: Values = Values::Described("any");
const LOCATORS: Values = Values::OneOf(&["client-local", "balanced", "least-leaders", "min-masters", "random"]);
const PROMOTIONS: Values = Values::OneOf(&["when-synced", "always"]);
const SHARED_MEMORY: &str = "all queues on a node share its memory, and every message is in the log";

const ARGUMENT: Argument = Argument::Combined(Precedence::Other);
const HIGHER: Argument = Argument::Combined(Precedence::Higher);
const LOWER: Argument = Argument::Combined(Precedence::Lower);
const NO_EFFECT: Argument = Argument::Ignored;
const POLICY: Argument = Argument::Combined(Precedence::Policy);

/// `message-ttl`.
pub const MESSAGE_TTL: Key = key("message-ttl")
    .policy(Values::AtLeast(0), [Applies, Applies, Lacking])
    .declared([LOWER, LOWER, Refused])
    .capped(Precedence::Lower);
/// `expires`.
pub const EXPIRES: Key = key("expires")
    .policy(Values::AtLeast(1), [Applies, Applies, Lacking])
    .declared([LOWER, LOWER, Refused])
    .capped(Precedence::Lower);
/// `max-length`.
pub const MAX_LENGTH: Key = key("max-length")
    .policy(Values::AtLeast(0), [Applies, Applies, Lacking])
    .declared([LOWER, LOWER, Refused])
    .capped(Precedence::Lower);
/// `max-length-bytes`.
pub const MAX_LENGTH_BYTES: Key = key("max-length-bytes")
    .policy(Values::AtLeast(0), [Applies, Applies, Applies])
    .declared([LOWER, LOWER, POLICY])
    .capped(Precedence::Lower);
/// `max-age`.
pub const MAX_AGE: Key =
    key("max-age").policy(Values::Age, [Lacking, Lacking, Applies]).declared([Refused, Refused, POLICY]);
/// `overflow`.
pub const OVERFLOW: Key = key("overflow")
    .policy(Values::OneOf(OVERFLOWS), [Applies, Applies, Lacking])
    .declared([ARGUMENT, POLICY, Refused])
    .capped(Precedence::Other);
/// `dead-letter-exchange`.
pub const DEAD_LETTER_EXCHANGE: Key = key("dead-letter-exchange")
    .policy(Values::Text, [Applies, Applies, Lacking])
    .declared([ARGUMENT, ARGUMENT, Refused]);
/// `dead-letter-routing-key`.
pub const DEAD_LETTER_ROUTING_KEY: Key = key("dead-letter-routing-key")
    .policy(Values::Text, [Applies, Applies, Lacking])
    .declared([ARGUMENT, ARGUMENT, Refused]);
/// `dead-letter-strategy`.
pub const DEAD_LETTER_STRATEGY: Key = key("dead-letter-strategy")
    .policy(Values::OneOf(DEAD_LETTER_STRATEGIES), [Lacking, Applies, Lacking])
    .declared([Refused, ARGUMENT, Refused]);
/// `delivery-limit`.
pub const DELIVERY_LIMIT: Key = key("delivery-limit")
    .policy(Values::Integer, [Extension, Applies, Lacking])
    .declared([Refused, LOWER, Refused])
    .capped(Precedence::Lower);
/// `consumer-timeout`.
pub const CONSUMER_TIMEOUT: Key =
    key("consumer-timeout").policy(Values::AtLeast(0), [Applies, Applies, Applies]).declared([LOWER, LOWER, LOWER]);
/// `consumer-disconnected-timeout`.
pub const CONSUMER_DISCONNECTED_TIMEOUT: Key = key("consumer-disconnected-timeout")
    .policy(Values::AtLeast(0), [Ignored, Applies, Ignored])
    .declared([NO_EFFECT, LOWER, NO_EFFECT]);
/// `delayed-retry-type`.
pub const DELAYED_RETRY_TYPE: Key = key("delayed-retry-type")
    .policy(Values::OneOf(&["disabled", "all", "failed", "returned"]), [Applies, Applies, Ignored])
    .declared([ARGUMENT, ARGUMENT, Refused]);
/// `delayed-retry-min`.
pub const DELAYED_RETRY_MIN: Key =
    key("delayed-retry-min").policy(Values::AtLeast(0), [Applies, Applies, Ignored]).declared([LOWER, LOWER, Refused]);
/// `delayed-retry-max`.
pub const DELAYED_RETRY_MAX: Key =
    key("delayed-retry-max").policy(Values::AtLeast(0), [Applies, Applies, Ignored]).declared([LOWER, LOWER, Refused]);
/// `delayed-retry-multiplier`.
pub const DELAYED_RETRY_MULTIPLIER: Key = key("delayed-retry-multiplier")
    .policy(Values::AtLeast(1), [Applies, Applies, Ignored])
    .declared([LOWER, LOWER, Refused]);
/// `message-groups`.
pub const MESSAGE_GROUPS: Key =
    key("message-groups").policy(Values::Flag, [Applies, Applies, Ignored]).declared([ARGUMENT, ARGUMENT, Refused]);
/// `partitions`.
pub const PARTITIONS: Key = key("partitions")
    .policy(Values::Described("1 to 256"), [Applies, Applies, Ignored])
    .declared([HIGHER, HIGHER, Refused]);

/// All keys.
pub const ALL: &[Key] = &[
    MESSAGE_TTL,
    EXPIRES,
    MAX_LENGTH,
    MAX_LENGTH_BYTES,
    MAX_AGE,
    OVERFLOW,
    DEAD_LETTER_EXCHANGE,
    DEAD_LETTER_ROUTING_KEY,
    DEAD_LETTER_STRATEGY,
    DELIVERY_LIMIT,
    CONSUMER_TIMEOUT,
    CONSUMER_DISCONNECTED_TIMEOUT,
    DELAYED_RETRY_TYPE,
    DELAYED_RETRY_MIN,
    DELAYED_RETRY_MAX,
    DELAYED_RETRY_MULTIPLIER,
    MESSAGE_GROUPS,
    PARTITIONS,
    key("message-group-key").policy(Values::Text, [Applies, Applies, Ignored]),
    key("max-priority").declared([ARGUMENT, Refused, Refused]),
    key("single-active-consumer").declared([ARGUMENT, ARGUMENT, Refused]),
    key("ha-mode")
        .policy(Values::Described("\"all\", \"exactly\" or \"nodes\""), [Applies, Extension, Extension])
        .capped(Precedence::Higher),
    key("ha-params")
        .policy(Values::Described("a number above 0, or a list of node names"), [Applies, Extension, Extension])
        .capped(Precedence::Higher),
    key("ha-sync-mode")
        .policy(Values::OneOf(&["automatic", "manual"]), [Applies, Extension, Extension])
        .capped(Precedence::Policy),
    key("ha-promote-on-failure").policy(PROMOTIONS, [Applies, Extension, Extension]),
    key("ha-promote-on-shutdown").policy(PROMOTIONS, [Applies, Extension, Extension]),
    key("queue-leader-locator")
        .policy(LOCATORS, [Applies, Applies, Applies])
        .declared([ARGUMENT, ARGUMENT, ARGUMENT])
        .capped(Precedence::Policy),
    key("queue-master-locator")
        .policy(LOCATORS, [Applies, Extension, Extension])
        .declared([ARGUMENT, Refused, Refused])
        .capped(Precedence::Policy),
    key("target-group-size").policy(Values::AtLeast(0), [Extension, Applies, Extension]).capped(Precedence::Higher),
    key("initial-cluster-size")
        .policy(Values::AtLeast(0), [Extension, Extension, Applies])
        .declared([Refused, Refused, POLICY]),
    key("quorum-initial-group-size")
        .policy(Values::AtLeast(0), [Applies, Applies, Applies])
        .declared([Refused, POLICY, Refused]),
    key("trace").policy(Values::Flag, [Applies, Applies, Applies]),
    key("archive").policy(Values::Flag, [Applies, Applies, Applies]),
    key("local-bytes").policy(Values::Size, [Applies, Applies, Applies]),
    key("alternate-exchange").policy(Values::Text, [Ignored, Ignored, Ignored]),
    key("federation-upstream").policy(Values::Text, [Applies, Applies, Ignored]),
    key("federation-upstream-set").policy(Values::Text, [Applies, Applies, Ignored]),
    key("federation-upstream-pattern").policy(Values::Text, [Applies, Applies, Ignored]),
    key("ha-sync-batch-size")
        .policy(ANY, [Ignored, Ignored, Ignored])
        .ignored("mirrors synchronize while the queue stays available"),
    key("max-in-memory-bytes")
        .policy(ANY, [Lacking, Ignored, Lacking])
        .declared([Refused, NO_EFFECT, Refused])
        .capped(Precedence::Lower)
        .ignored(SHARED_MEMORY),
    key("max-in-memory-length")
        .policy(ANY, [Lacking, Ignored, Lacking])
        .declared([Refused, NO_EFFECT, Refused])
        .capped(Precedence::Lower)
        .ignored(SHARED_MEMORY),
    key("queue-mode")
        .policy(ANY, [Ignored, Lacking, Lacking])
        .declared([NO_EFFECT, Refused, Refused])
        .ignored("every queue stores its messages in the log and keeps few of them in memory"),
    key("queue-version")
        .policy(ANY, [Ignored, Ignored, Ignored])
        .declared([NO_EFFECT, Refused, Refused])
        .capped(Precedence::Other)
        .ignored("all queues use the same storage format"),
    key("stream-filter-size-bytes")
        .policy(ANY, [Ignored, Ignored, Ignored])
        .declared([Refused, Refused, NO_EFFECT])
        .ignored("stream filters are exact and need no Bloom filter"),
    key("stream-max-segment-size-bytes")
        .policy(ANY, [Lacking, Lacking, Ignored])
        .declared([Refused, Refused, NO_EFFECT])
        .ignored("streams are not stored in segments"),
];

const fn key(name: &'static str) -> Key {
    Key { name, values: None, operator: None, ignored_because: None, support: [Ignored; 3], arguments: [NO_EFFECT; 3] }
}

impl Key {
    const fn policy(self, values: Values, support: [Support; 3]) -> Self {
        Self { values: Some(values), support, ..self }
    }

    const fn declared(self, arguments: [Argument; 3]) -> Self {
        Self { arguments, ..self }
    }

    const fn capped(self, precedence: Precedence) -> Self {
        Self { operator: Some(precedence), ..self }
    }

    const fn ignored(self, reason: &'static str) -> Self {
        Self { ignored_because: Some(reason), ..self }
    }
}
