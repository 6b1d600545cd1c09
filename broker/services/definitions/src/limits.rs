//! Limits of virtual hosts and users: `{"max-connections": 5}`.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use warren_catalog::{UserLimits, VhostLimits};

use crate::error::InputError;

/// The limits that are set, by name.
pub type Limits = BTreeMap<String, u64>;

fn collect(limits: [(&str, Option<u64>); 2]) -> Limits {
    limits.into_iter().filter_map(|(name, limit)| Some((name.to_owned(), limit?))).collect()
}

/// The limits of a virtual host by name.
#[must_use]
pub fn of_vhost(limits: &VhostLimits) -> Limits {
    collect([("max-connections", limits.max_connections), ("max-queues", limits.max_queues)])
}

/// The limits of a user by name.
#[must_use]
pub fn of_user(limits: &UserLimits) -> Limits {
    collect([("max-connections", limits.max_connections), ("max-channels", limits.max_channels)])
}

fn amend(changes: &Map<String, Value>, mut known: [(&'static str, &mut Option<u64>); 2]) -> Result<(), InputError> {
    for (name, value) in changes {
        let Some((_, slot)) = known.iter_mut().find(|(known, _)| *known == name) else {
            return Err(InputError::UnknownLimit { name: name.clone(), known: known.map(|(name, _)| name) });
        };
        let limit = value.as_i64().ok_or_else(|| InputError::InvalidLimit(name.clone(), value.clone()))?;
        **slot = u64::try_from(limit).ok();
    }
    Ok(())
}

/// Sets the named limits of a virtual host. A negative number removes a limit.
///
/// # Errors
/// A name is unknown, or a value is not an integer.
pub fn amend_vhost(changes: &Map<String, Value>, limits: &mut VhostLimits) -> Result<(), InputError> {
    let VhostLimits { max_connections, max_queues } = limits;
    amend(changes, [("max-connections", max_connections), ("max-queues", max_queues)])
}

/// Sets the named limits of a user. A negative number removes a limit.
///
/// # Errors
/// A name is unknown, or a value is not an integer.
pub fn amend_user(changes: &Map<String, Value>, limits: &mut UserLimits) -> Result<(), InputError> {
    let UserLimits { max_connections, max_channels } = limits;
    amend(changes, [("max-connections", max_connections), ("max-channels", max_channels)])
}
