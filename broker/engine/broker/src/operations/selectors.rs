//! The arguments by which consumers and queues select messages.

use warren_catalog::{Arguments, Capability, Resource, State, Value};
use warren_selector::{Dialect, Selector};

use super::OperationError;

/// The argument of a consumer or a queue that holds a JMS selector.
pub const SELECTOR: &str = "x-selector";
/// The argument of a consumer that holds one SQL filter or an array of them.
const SQL_FILTER: &str = "x-sql-filter";

/// The selector that a queue applies to publishes. An invalid one is refused when the queue is declared.
#[must_use]
pub fn queue_selector(arguments: &Arguments) -> Option<Selector> {
    Selector::parse(Dialect::Jms, arguments.get(SELECTOR)?.as_str()?).ok()
}

/// Checks the selector of a queue that is about to be declared.
pub(super) fn check_queue(catalog: &State, resource: &Resource, arguments: &Arguments) -> Result<(), OperationError> {
    let selector = read(catalog, resource, arguments, &[(SELECTOR, Dialect::Jms)])?;
    if selector.is_some() && warren_catalog::streams::is_stream(arguments) {
        return Err(super::consume::not_for_streams(SELECTOR, resource));
    }
    Ok(())
}

/// The selector of a consumer.
pub(super) fn of_consumer(
    catalog: &State,
    resource: &Resource,
    arguments: &Arguments,
) -> Result<Option<Selector>, OperationError> {
    read(catalog, resource, arguments, &[(SELECTOR, Dialect::Jms), (SQL_FILTER, Dialect::Sql)])
}

/// Refuses an argument that leaders of earlier releases would ignore.
pub(super) fn require_upgrade(catalog: &State, argument: &str) -> Result<(), OperationError> {
    let refusal = || OperationError::NotSupported(format!("'{argument}' is available once the upgrade is complete"));
    catalog.supports(Capability::Selectors).then_some(()).ok_or_else(refusal)
}

fn read(
    catalog: &State,
    resource: &Resource,
    arguments: &Arguments,
    names: &[(&str, Dialect)],
) -> Result<Option<Selector>, OperationError> {
    let mut conditions = Vec::new();
    let mut selector = None;
    for (name, dialect) in names {
        let invalid = |why: &dyn std::fmt::Display| {
            OperationError::PreconditionFailed(format!("invalid arg '{name}' for {resource}: {why}"))
        };
        let values = match arguments.get(*name) {
            None => continue,
            Some(Value::Array(values)) if *dialect == Dialect::Sql => &values[..],
            Some(value) => std::slice::from_ref(value),
        };
        for value in values {
            let text = value.as_str().ok_or_else(|| invalid(&format!("expected a string, got {}", value.kind())))?;
            if !text.trim().is_empty() {
                require_upgrade(catalog, name)?;
                conditions.push((*dialect, text.to_owned()));
                selector = Some(Selector::try_from(conditions.clone()).map_err(|error| invalid(&error))?);
            }
        }
    }
    Ok(selector)
}
