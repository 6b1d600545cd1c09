//! Schedule commands: publishes that replace or cancel messages in a delayed-message exchange.

use bytes::Bytes;
use warren_amqp::Properties;
use warren_catalog::State;
use warren_convert::amqp091::schedule;

use super::OperationError;

/// Rejects a schedule command to a delayed-message exchange if it is incomplete, or if some node does not support it
/// yet. Other exchanges treat such a message as an ordinary one.
pub(super) fn check(catalog: &State, vhost: &str, exchange: &str, properties: &Bytes) -> Result<(), OperationError> {
    if catalog.exchange(vhost, exchange).is_ok_and(|exchange| exchange.delay_queue().is_none()) {
        return Ok(());
    }
    let Ok(properties) = Properties::parse(properties) else { return Ok(()) };
    let why = match schedule::read(&properties) {
        Err(missing) => missing,
        Ok(Some(_)) if !catalog.reschedules() => "not all nodes of the cluster run a version that supports it",
        Ok(_) => return Ok(()),
    };
    let text = format!("invalid {} for exchange '{exchange}' in vhost '{vhost}': {why}", schedule::HEADER);
    Err(OperationError::PreconditionFailed(text))
}
