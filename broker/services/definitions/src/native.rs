//! Preserves policy settings that RabbitMQ's keys cannot express, such as `min-in-sync`. Such a policy gets
//! the additional field [`NATIVE_POLICY`]: its encoding in the catalog, which all later versions can read.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};
use warren_catalog::State;
use warren_http_client::model::NATIVE_POLICY;
use warren_policy::{Matching, Policy};

use crate::error::InputError;
use crate::policies;

/// The field of a policy that follows RabbitMQ's rule for matching. For an operator policy, it is beside the
/// parameter's value, in which RabbitMQ accepts no other field.
pub(crate) const EXPORTED_MATCHING: &str = "warren_matching";

/// Adds the native form and the rule for matching to every policy in an export that an import would otherwise change.
pub fn attach_native_policies(catalog: &State, definitions: &mut Value) {
    for policy in catalog.policies().iter() {
        let is_named = |row: &&mut Value| row["vhost"] == *policy.vhost && row["name"] == *policy.name;
        let row = if policy.operator {
            let mut rows = definitions["parameters"].as_array_mut().into_iter().flatten();
            rows.find(|row| row["component"] == policies::OPERATORS && is_named(row))
        } else {
            definitions["policies"].as_array_mut().into_iter().flatten().find(is_named)
        };
        let Some(row) = row else { continue };
        if policy.matching != Matching::default() {
            row[EXPORTED_MATCHING] = policy.matching.name().into();
        }
        let Value::Object(row) = (if policy.operator { &mut row["value"] } else { row }) else { continue };
        if !policies::is_complete(catalog, policy)
            && let Ok(encoded) = postcard::to_stdvec(policy)
        {
            row.insert(NATIVE_POLICY.to_owned(), STANDARD.encode(encoded).into());
        }
    }
}

/// Reads the native form in a policy's entry, if it has one.
pub(crate) fn read(row: &Map<String, Value>) -> Result<Option<Policy>, InputError> {
    let Some(encoded) = row.get(NATIVE_POLICY) else { return Ok(None) };
    let bytes = encoded.as_str().and_then(|text| STANDARD.decode(text).ok());
    let policy = bytes.and_then(|bytes| postcard::from_bytes::<Policy>(&bytes).ok());
    policy.map(Some).ok_or(InputError::NativePolicy)
}
