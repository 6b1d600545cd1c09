//! Whether this site is the active one or a standby (docs/operations/standby.md). It is a parameter of the
//! catalog, so all nodes of a site agree on it.

use serde::{Deserialize, Serialize};

use crate::{ParameterKey, State};

/// The component of the parameter.
pub const COMPONENT: &str = "standby";

/// A site's role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Role {
    /// It serves clients.
    #[default]
    Active,
    /// It has frozen its queues, because its standby is taking over.
    SteppedDown,
    /// It copies the active site.
    Standby,
}

/// The key of the parameter. Its value is a JSON object with the field `role`.
#[must_use]
pub fn key() -> ParameterKey {
    ParameterKey { component: COMPONENT.to_owned(), vhost: String::new(), name: "site".to_owned() }
}

/// Whether this site serves no clients and runs no links, since another one is active.
#[must_use]
pub fn is_passive(catalog: &State) -> bool {
    #[derive(Deserialize)]
    struct Site {
        role: Role,
    }
    let is_active = |value| matches!(serde_json::from_str(value), Ok(Site { role: Role::Active }));
    !catalog.parameters().get(&key()).is_none_or(is_active)
}

/// Whether this site keeps its own policies while it is a standby.
#[must_use]
pub fn has_own_policies(catalog: &State) -> bool {
    #[derive(Deserialize)]
    struct Site {
        own_policies: bool,
    }
    let keeps_them = |value| matches!(serde_json::from_str(value), Ok(Site { own_policies: true }));
    catalog.parameters().get(&key()).is_some_and(keeps_them)
}

/// The message with which such a site rejects clients.
pub const REJECTION: &str = "this site is a standby; connect to the active site";
