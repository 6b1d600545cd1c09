//! Runtime parameters that record who set them. Shovels and federation links run with the rights of
//! that owner.
//!
//! Owner and value are stored as one catalog value, so that they change and disappear together.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_catalog::{Capability, State};

use crate::authorization::Principal;

/// The value of a runtime parameter, and its owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Owned {
    /// `None` if the parameter was set before all nodes could record owners.
    #[serde(rename = "warren-owner", deserialize_with = "Option::deserialize")]
    pub owner: Option<Principal>,
    /// The value as the user wrote it.
    pub value: Value,
}

impl Owned {
    /// Parses a parameter's value from the catalog. Text that is not JSON yields `null`.
    #[must_use]
    pub fn parse(stored: &str) -> Self {
        serde_json::from_str(stored)
            .unwrap_or_else(|_| Self { owner: None, value: serde_json::from_str(stored).unwrap_or_default() })
    }

    /// The text to store in the catalog. The owner is omitted while a node of an earlier release may
    /// have to read it.
    #[must_use]
    pub fn to_stored(&self, catalog: &State) -> String {
        match self.owner {
            // Serializing cannot fail: all map keys are strings.
            Some(_) if catalog.supports(Capability::LinkOwners) => serde_json::to_string(self).unwrap_or_default(),
            _ => self.value.to_string(),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;
    use warren_catalog::{Command, VERSION};

    use super::*;
    use crate::auth::Identity;

    #[test]
    fn the_owner_is_stored_once_all_nodes_can_read_it() {
        let owner = Some(Principal::User(Identity::internal("alice")));
        let owned = Owned { owner, value: json!({"uri": "amqp://"}) };
        let mut catalog = State::default();
        catalog.apply(&Command::RaiseVersion { to: 7 }).0.unwrap();
        assert_eq!(owned.to_stored(&catalog), r#"{"uri":"amqp://"}"#);
        catalog.apply(&Command::RaiseVersion { to: VERSION }).0.unwrap();
        let stored = owned.to_stored(&catalog);
        assert_eq!(stored, r#"{"warren-owner":{"user":{"name":"alice"}},"value":{"uri":"amqp://"}}"#);
        assert_eq!(Owned::parse(&stored), owned);
    }

    #[test]
    fn values_of_earlier_releases_have_no_owner() {
        for value in [json!({"uri": "amqp://"}), json!({"value": 1}), json!([{"upstream": "a"}, {"upstream": "b"}])] {
            assert_eq!(Owned::parse(&value.to_string()), Owned { owner: None, value });
        }
    }
}
