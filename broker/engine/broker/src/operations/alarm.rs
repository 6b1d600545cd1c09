//! The effect of resource alarms on publishes.

use std::sync::Arc;

use bytes::Bytes;
use warren_catalog::State;
use warren_convert::Metadata;
use warren_convert::view::{has_header, schedule};
use warren_message::ScheduleCommand;

use crate::catalog::staging;
use crate::ports::Broker;
use crate::routing::copies;

/// The reason for blocking publishers while there is a memory alarm and no disk alarm.
pub const LOW_ON_MEMORY: &str = "low on memory";

/// A memory or disk alarm blocks all publishers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("publishing is blocked by a resource alarm: {0}")]
pub struct Blocked(Arc<str>);

impl Blocked {
    /// Whether publishes that [free memory](frees_memory) may continue.
    #[must_use]
    pub fn is_memory_only(&self) -> bool {
        &*self.0 == LOW_ON_MEMORY
    }
}

/// Checks that no alarm blocks publishers.
///
/// # Errors
/// The alarm's reason.
pub fn check(broker: &dyn Broker) -> Result<(), Blocked> {
    let reason = broker.blocked().borrow().clone();
    reason.map_or(Ok(()), |reason| Err(Blocked(reason)))
}

/// Whether a publish decides a prepared message or cancels a scheduled one. Such a backlog cannot be consumed, so its
/// memory alarm would never end if it blocked these publishes.
#[must_use]
pub fn frees_memory(catalog: &State, vhost: &str, (exchange, routing_key): (&str, &str), properties: &Bytes) -> bool {
    if !has_header(properties, staging::HEADER) && !schedule::may_be_command(properties) {
        return false;
    }
    let has_copies =
        |it: &Metadata| it.headers.as_ref().is_some_and(|headers| copies::is_requested(properties, headers));
    let Some(metadata) = Metadata::parse(properties).ok().filter(|it| !has_copies(it)) else { return false };
    if exchange.is_empty() {
        let is_staging = |(_, queue)| staging::settings(catalog, queue).is_some();
        return staging::is_decision(&metadata) && catalog.queue_named(vhost, routing_key).is_ok_and(is_staging);
    }
    metadata.schedule_command() == Ok(Some(ScheduleCommand::Cancel))
        && catalog.exchange(vhost, exchange).is_ok_and(|exchange| exchange.delay_queue().is_some())
}
