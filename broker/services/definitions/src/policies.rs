//! Single policies in RabbitMQ's format. Only the catalog's compiled set of policies has an effect. Each
//! policy is also stored as it was written, so that it can be returned unchanged.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use warren_broker::ports::{CatalogAccess, ProposalError};
use warren_broker::update::change_policies;
use warren_catalog::policies::{OPERATOR_POLICY_COMPONENT, POLICY_COMPONENT};
pub(crate) use warren_catalog::policy_change::key;
use warren_catalog::policy_change::key_of;
use warren_catalog::{DeprecatedFeature, PolicyChange, Queue, Removal, State};
use warren_policy::Policy;
use warren_policy_file::InvalidPolicy;

use crate::error::InputError;
use crate::fields::{Body, Field, Kind, optional, required};

/// The component of the parameters that hold policies as they were written.
pub const COMPONENT: &str = POLICY_COMPONENT;
/// The same for operator policies.
pub const OPERATORS: &str = OPERATOR_POLICY_COMPONENT;

/// The fields of a policy.
pub const FIELDS: &[Field] = &[
    required("pattern", Kind::Text, "a regular expression that matches queue or exchange names"),
    required("definition", Kind::Object, "its keys, such as max-length"),
    optional("priority", Kind::Number, "the matching policy with the highest priority applies"),
    optional("apply-to", Kind::Text, "all, queues, exchanges, classic_queues, quorum_queues or streams"),
];

/// The policy keys of the features that can be denied.
const DEPRECATED_KEYS: [(&str, DeprecatedFeature); 2] = [
    ("ha-mode", DeprecatedFeature::ClassicQueueMirroring),
    ("queue-master-locator", DeprecatedFeature::QueueMasterLocator),
];

/// The keys that an operator policy may have. RabbitMQ 4.2 accepts only [`PORTABLE_OPERATOR_KEYS`].
const OPERATOR_KEYS: [&str; 15] = [
    "expires",
    "message-ttl",
    "max-length",
    "max-length-bytes",
    "max-in-memory-length",
    "max-in-memory-bytes",
    "delivery-limit",
    "overflow",
    "target-group-size",
    "queue-version",
    "queue-master-locator",
    "queue-leader-locator",
    "ha-mode",
    "ha-params",
    "ha-sync-mode",
];

/// The keys that RabbitMQ 4.2 accepts in an operator policy: those before `queue-leader-locator`.
pub(crate) const PORTABLE_OPERATOR_KEYS: &[&str] = OPERATOR_KEYS.split_at(11).0;

/// The definitions of all policies, by vhost and name.
#[derive(Clone, Debug, Default)]
pub struct PolicyIndex {
    users: BTreeMap<(String, String), Map<String, Value>>,
    operators: BTreeMap<(String, String), Map<String, Value>>,
}

/// The policies in effect for one queue.
#[derive(Clone, Debug, Default)]
pub struct EffectivePolicy {
    /// The name of the matching policy.
    pub name: Option<String>,
    /// The name of the matching operator policy.
    pub operator: Option<String>,
    /// The merged definition of both.
    pub definition: Map<String, Value>,
}

impl PolicyIndex {
    /// Indexes the policies in effect.
    #[must_use]
    pub fn of(catalog: &State) -> Self {
        let mut all = Self::default();
        for policy in catalog.policies().iter() {
            let written = if policy.operator { &mut all.operators } else { &mut all.users };
            written.insert((policy.vhost.clone(), policy.name.clone()), definition(catalog, policy));
        }
        all
    }

    /// Returns the definition of a queue's policy, capped by the operator policy.
    pub fn of_queue(&self, catalog: &State, queue: &Queue) -> EffectivePolicy {
        let key = |name: &str| (queue.vhost.clone(), name.to_owned());
        let name = queue.plan.policy.clone();
        let mut definition = name.as_ref().and_then(|name| self.users.get(&key(name))).cloned().unwrap_or_default();
        // Most clusters have no operator policies, and need no search.
        let operator = match self.operators.is_empty() {
            true => None,
            false => catalog.policies().operators(&queue.vhost, &queue.name, queue.kind()).map(|it| it.name.clone()),
        };
        let caps = operator.as_ref().and_then(|name| self.operators.get(&key(name)));
        for (cap, value) in caps.into_iter().flatten() {
            // A negative limit means none, and so is the highest.
            let rank = |limit: &Value| limit.as_i64().map(i64::cast_unsigned);
            let lower = |own: &Value| rank(own).zip(rank(value)).is_some_and(|(own, cap)| own <= cap);
            let stays = |own: &Value| match cap.as_str() {
                "target-group-size" | "ha-params" => !own.is_number() || !lower(own),
                "ha-mode" => value != "all",
                "ha-sync-mode" | "queue-leader-locator" | "queue-master-locator" => true,
                _ => lower(own),
            };
            if !definition.get(cap).is_some_and(stays) {
                definition.insert(cap.clone(), value.clone());
            }
        }
        EffectivePolicy { name, operator, definition }
    }
}

/// The key of the parameter that stores a policy as it was written.
/// A policy's definition: as it was written, if that is what is in effect; otherwise in RabbitMQ's
/// keys, as far as these can express it.
fn definition(catalog: &State, policy: &Policy) -> Map<String, Value> {
    let written = catalog.parameters().get(&key(&policy.vhost, &policy.name, policy.operator));
    let written = written.and_then(|text| serde_json::from_str::<Map<String, Value>>(text).ok());
    let is_in_effect = |written: &Map<String, Value>| {
        compile(&policy.vhost, &policy.name, policy.operator, written)
            .is_ok_and(|compiled| compiled.for_version(catalog.version()) == *policy)
    };
    match written.filter(is_in_effect).and_then(|mut written| written.remove("definition")) {
        Some(Value::Object(definition)) => definition,
        // Its keys and values always have a JSON form.
        _ => match serde_json::to_value(policy.definition()) {
            Ok(Value::Object(definition)) => definition,
            _ => Map::new(),
        },
    }
}

/// Compiles the policy that a body describes.
fn compile(vhost: &str, name: &str, operator: bool, body: &Map<String, Value>) -> Result<Policy, InvalidPolicy> {
    let mut source = body.clone();
    source.insert("vhost".to_owned(), vhost.into());
    source.insert("name".to_owned(), name.into());
    source.insert("operator".to_owned(), operator.into());
    warren_policy_file::from_json(Value::Object(source))
}

/// All policies as RabbitMQ shows them.
pub fn rows(catalog: &State, operators: bool) -> Vec<Value> {
    let wanted = catalog.policies().iter().filter(|policy| policy.operator == operators);
    let mut policies: Vec<&Policy> = wanted.collect();
    policies.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    let row = |policy: &Policy| {
        json!({
            "vhost": policy.vhost, "name": policy.name, "pattern": policy.pattern, "apply-to": policy.apply_to.name(),
            "priority": policy.priority, "definition": definition(catalog, policy),
        })
    };
    policies.into_iter().map(row).collect()
}

/// Reads the policy in a body. Returns it compiled, and as it was written.
///
/// # Errors
/// The policy is invalid.
pub fn read(vhost: &str, name: &str, operator: bool, body: &Body) -> Result<(Policy, Map<String, Value>), InputError> {
    let definition = body.object("definition");
    if definition.is_empty() {
        return Err(InputError::EmptyPolicy);
    }
    let unknown = definition.keys().find(|key| operator && !OPERATOR_KEYS.contains(&key.as_str()));
    if let Some(key) = unknown {
        return Err(InputError::OperatorKey { key: key.clone(), allowed: &OPERATOR_KEYS });
    }
    let written = json!({
        "pattern": body.text_or_empty("pattern"), "definition": definition,
        "priority": body.number("priority").unwrap_or_default(), "apply-to": body.text("apply-to").unwrap_or("all"),
    });
    let written = if let Value::Object(written) = written { written } else { Map::new() };
    Ok((compile(vhost, name, operator, &written)?, written))
}

/// Whether a policy in effect exports exactly as `written`. Then it must stay as it is: it may have
/// settings that RabbitMQ's keys cannot express, and tools write back what they have read.
pub(crate) fn exports_as(catalog: &State, policy: &Policy, written: &Map<String, Value>) -> bool {
    let has = |key: &str, value: Value| written.get(key) == Some(&value);
    has("pattern", policy.pattern.as_str().into())
        && has("priority", policy.priority.into())
        && has("apply-to", policy.apply_to.name().into())
        && has("definition", Value::Object(definition(catalog, policy)))
}

/// Why a policy was not set or removed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The policy is invalid.
    #[error(transparent)]
    Input(#[from] InputError),
    /// The named policy has settings that some nodes do not support.
    #[error("policy '{0}' requires all nodes to run this version of Warren")]
    Unsupported(String),
    /// The catalog refused the change or is unavailable.
    #[error(transparent)]
    Proposal(#[from] ProposalError),
}

/// Creates or replaces a policy, and returns whether it is new.
///
/// # Errors
/// The policy is invalid, or the catalog does not accept the change.
pub async fn set(
    cluster: &dyn CatalogAccess,
    by: &str,
    vhost: String,
    name: String,
    operator: bool,
    body: &Body,
) -> Result<bool, ChangeError> {
    let (policy, written) = read(&vhost, &name, operator, body)?;
    let is_new = {
        let (catalog, key) = (cluster.catalog(), key_of(&policy));
        let current = catalog.policies().iter().find(|other| key_of(other) == key);
        if current.is_some_and(|current| exports_as(&catalog, current, &written)) {
            return Ok(false);
        }
        let definition = body.object("definition");
        let denied = DEPRECATED_KEYS
            .into_iter()
            .find(|(key, feature)| definition.contains_key(*key) && catalog.denies(*feature));
        if let Some((key, _)) = denied {
            return Err(InputError::DeniedKey(key).into());
        }
        if policy.clone().for_version(catalog.version()).version() > catalog.version() {
            return Err(ChangeError::Unsupported(name));
        }
        current.is_none()
    };
    let set = vec![(policy, Some(Value::Object(written).to_string()))];
    change_policies(cluster, by, PolicyChange { set, remove: Removal::None }).await?;
    Ok(is_new)
}

/// Removes a policy, and returns whether it existed.
///
/// # Errors
/// The catalog does not accept the change.
pub async fn remove(
    cluster: &dyn CatalogAccess,
    by: &str,
    vhost: &str,
    name: &str,
    operator: bool,
) -> Result<bool, ChangeError> {
    let key = key(vhost, name, operator);
    let exists = cluster.catalog().policies().iter().any(|policy| key_of(policy) == key);
    if exists {
        change_policies(cluster, by, PolicyChange { set: Vec::new(), remove: Removal::One(key) }).await?;
    }
    Ok(exists)
}
