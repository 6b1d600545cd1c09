//! The check for resource alarms by publishers that fail instead of waiting.

use std::sync::Arc;

use crate::ports::Broker;

/// A memory or disk alarm blocks all publishers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("publishing is blocked by a resource alarm: {0}")]
pub struct Blocked(Arc<str>);

/// Checks that no alarm blocks publishers.
///
/// # Errors
/// The alarm's reason.
pub fn check(broker: &dyn Broker) -> Result<(), Blocked> {
    let reason = broker.blocked().borrow().clone();
    reason.map_or(Ok(()), |reason| Err(Blocked(reason)))
}
