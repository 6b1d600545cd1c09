//! Limits of virtual hosts and users: `{"max-connections": 5}`.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use warren_catalog::{Quota, UserLimits, VhostLimits};

use crate::error::InputError;

/// The limits that are set, by name.
pub type Limits = BTreeMap<String, u64>;

/// The limits of a virtual host by name.
#[must_use]
pub fn of_vhost(limits: &VhostLimits) -> Limits {
    limits.named().map(|(name, limit)| (name.to_owned(), limit)).collect()
}

/// The limits of a user by name.
#[must_use]
pub fn of_user(limits: &UserLimits) -> Limits {
    limits.named().map(|(name, limit)| (name.to_owned(), limit)).collect()
}

fn amend<const N: usize>(
    changes: &Map<String, Value>,
    mut known: [(&'static str, &mut Option<u64>); N],
) -> Result<(), InputError> {
    for (name, value) in changes {
        let Some((_, slot)) = known.iter_mut().find(|(known, _)| *known == name) else {
            return Err(InputError::UnknownLimit { name: name.clone(), known: known.map(|(name, _)| name).into() });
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
    let VhostLimits { max_connections, max_queues, quota } = limits;
    amend(
        changes,
        [
            ("max-connections", max_connections),
            ("max-queues", max_queues),
            (Quota::EXCHANGES, &mut quota.max_exchanges),
            (Quota::BINDINGS, &mut quota.max_bindings),
            (Quota::PUBLISH_RATE, &mut quota.max_publish_rate),
            (Quota::PUBLISH_BYTE_RATE, &mut quota.max_publish_byte_rate),
            (Quota::STORED_BYTES, &mut quota.max_stored_bytes),
        ],
    )
}

/// Sets the named limits of a user. A negative number removes a limit.
///
/// # Errors
/// A name is unknown, or a value is not an integer.
pub fn amend_user(changes: &Map<String, Value>, limits: &mut UserLimits) -> Result<(), InputError> {
    let UserLimits { max_connections, max_channels, quota } = limits;
    amend(
        changes,
        [
            ("max-connections", max_connections),
            ("max-channels", max_channels),
            (Quota::PUBLISH_RATE, &mut quota.max_publish_rate),
            (Quota::PUBLISH_BYTE_RATE, &mut quota.max_publish_byte_rate),
        ],
    )
}
