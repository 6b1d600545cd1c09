//! The permissions of MQTT topics and filters. Topic permissions apply to their translation at its full length, although
//! routing keys and binding keys are truncated.

use warren_catalog::{ExchangeKind, Refusal, Verb};
use warren_mqtt::topic;

use super::{OperationError, Operations};

/// Validates a filter, and returns it without the prefix `$share/GROUP/`.
pub(super) fn check_filter(filter: &str) -> Result<&str, OperationError> {
    let invalid = |error| OperationError::PreconditionFailed(format!("invalid MQTT topic filter: {error}"));
    Ok(topic::split_shared(filter).map_err(invalid)?.1)
}

impl Operations<'_> {
    /// Checks that the user may subscribe to a filter, which may have the prefix `$share/GROUP/`.
    ///
    /// # Errors
    /// The filter is invalid, the exchange does not exist, or the user may not read the exchange or the topic.
    pub fn check_subscription(&self, exchange: &str, filter: &str) -> Result<(), OperationError> {
        if exchange.is_empty() {
            return Err(Refusal::DefaultExchange.into());
        }
        self.access.check(self.catalog, Verb::Read, &self.access.exchange(exchange))?;
        let filter = check_filter(filter)?;
        match self.catalog.exchange(&self.access.vhost, exchange)?.kind {
            ExchangeKind::Topic => self.access.check_topic(self.catalog, Verb::Read, exchange, &topic::to_key(filter)),
            _ => Ok(()),
        }
    }

    /// Checks that the user may publish to a topic.
    ///
    /// # Errors
    /// The exchange does not exist or is internal, or the user may not write to the exchange or the topic.
    pub fn check_publication(&self, exchange: &str, topic: &str) -> Result<(), OperationError> {
        match self.access.check_publish(self.catalog, exchange)?.kind {
            ExchangeKind::Topic => self.access.check_topic(self.catalog, Verb::Write, exchange, &topic::to_key(topic)),
            _ => Ok(()),
        }
    }
}
