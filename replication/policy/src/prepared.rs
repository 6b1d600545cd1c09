//! `prepared = { … }`: queues for prepared messages, which are published once the application has
//! committed its own transaction.

use std::fmt;

use serde::{Deserialize, Serialize};

use warren_types::plural;

use super::PolicyError;
use super::limits::{LimitsSource, Millis, Overflow};

/// The maximum length of the name of a queue or an exchange, in bytes.
const MAX_NAME_BYTES: usize = 255;
/// The minimum interval, in milliseconds.
const MIN_INTERVAL: u64 = 1_000;

/// The handling of a queue's prepared messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Prepared {
    /// The exchange that committed messages are published to.
    pub exchange: String,
    /// The queue that receives the broker's check-backs.
    pub check_queue: String,
    /// How long the broker waits for a decision before each check-back and after the last one, in milliseconds.
    pub interval: u64,
    /// The maximum number of check-backs.
    pub checks: u32,
    /// The action if no decision arrives.
    pub end: End,
}

/// `end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum End {
    /// The message moves to a holding queue for an operator.
    #[default]
    Hold,
    /// It is published.
    Commit,
    /// It is dropped.
    Rollback,
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hold => "hold",
            Self::Commit => "commit",
            Self::Rollback => "rollback",
        })
    }
}

impl Prepared {
    /// Explains this to an operator.
    #[must_use]
    pub fn explain(&self) -> String {
        let Self { exchange, check_queue, interval, checks, end } = self;
        format!(
            "prepared messages for exchange '{exchange}'; after {interval} ms without a decision, a check is \
             sent to queue '{check_queue}', up to {}, then {end}",
            plural(checks, "time")
        )
    }
}

/// `prepared = { exchange, check-queue, interval, checks, end }`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct PreparedSource {
    exchange: String,
    check_queue: String,
    /// Default 30 s.
    #[serde(default)]
    interval: Option<Millis>,
    /// Default 15.
    #[serde(default)]
    checks: Option<u32>,
    /// `hold` (default), `commit` or `rollback`.
    #[serde(default)]
    end: End,
}

impl TryFrom<PreparedSource> for Prepared {
    type Error = PolicyError;

    fn try_from(source: PreparedSource) -> Result<Self, PolicyError> {
        let invalid = |key, problem: &str| Err(PolicyError::Invalid { key, problem: problem.to_owned() });
        // The default exchange would let a publisher reach every queue.
        if source.exchange.is_empty() {
            return invalid("prepared.exchange", "must not be empty: the default exchange is not supported");
        }
        if source.check_queue.is_empty() {
            return invalid("prepared.check-queue", "must not be empty");
        }
        for (key, name) in [("prepared.exchange", &source.exchange), ("prepared.check-queue", &source.check_queue)] {
            if name.len() > MAX_NAME_BYTES {
                return invalid(key, "is longer than 255 bytes");
            }
        }
        let interval = source.interval.map_or(30_000, |interval| interval.0);
        if interval < MIN_INTERVAL {
            return invalid("prepared.interval", "must be at least 1s");
        }
        let checks = source.checks.unwrap_or(15);
        if checks == 0 {
            return invalid("prepared.checks", "must be at least 1");
        }
        Ok(Self { exchange: source.exchange, check_queue: source.check_queue, interval, checks, end: source.end })
    }
}

/// Rejects limits that would drop prepared messages, or time out the coordinator that holds them.
pub(super) fn check_limits(limits: &LimitsSource) -> Result<(), PolicyError> {
    let invalid = |key, problem: &str| Err(PolicyError::Invalid { key, problem: problem.to_owned() });
    let leaves = limits.message_ttl.is_some() || limits.expires.is_some() || limits.delivery_limit.is_some();
    if leaves || limits.consumer_timeout.is_some() {
        return invalid(
            "limits",
            "`message-ttl`, `expires`, `delivery-limit` and `consumer-timeout` cannot be combined with \
             `prepared`: the queue would lose undecided messages",
        );
    }
    let is_short = limits.max_length.is_some() || limits.max_length_bytes.is_some();
    if is_short && limits.overflow != Some(Overflow::RejectPublish) {
        return invalid("limits.overflow", "must be \"reject-publish\" with `prepared`: the queue would lose messages");
    }
    Ok(())
}
