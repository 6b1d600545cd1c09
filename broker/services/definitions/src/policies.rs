//! Single policies in RabbitMQ's format. Only the catalog's compiled set of policies has an effect. Each
//! policy is also stored as it was written, so that it can be returned unchanged. A policy that is written again keeps
//! the settings that RabbitMQ's keys cannot express.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use warren_broker::catalog::update::change_policies;
use warren_broker::ports::{CatalogAccess, ProposalError};
use warren_catalog::policies::{OPERATOR_POLICY_COMPONENT, POLICY_COMPONENT};
pub(crate) use warren_catalog::policy_change::key;
use warren_catalog::{Capability, DeprecatedFeature, PolicyChange, Queue, Removal, State};
use warren_policy::keys::{self, Precedence, Support, policy_key};
use warren_policy::{Matching, Policy};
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
    optional(SETTINGS, Kind::Object, "the mode and its table, as in a policy file; if absent, they stay as they are"),
    optional(MATCHING, Kind::Text, "warren, or rabbitmq to skip the queues whose type lacks one of its keys"),
];

/// The field with the rule for matching.
pub(crate) const MATCHING: &str = "matching";

/// The field with the settings that RabbitMQ's keys cannot express.
const SETTINGS: &str = "settings";

/// The policy keys of the features that can be denied.
const DEPRECATED_KEYS: [(&str, DeprecatedFeature); 2] = [
    ("ha-mode", DeprecatedFeature::ClassicQueueMirroring),
    ("queue-master-locator", DeprecatedFeature::QueueMasterLocator),
];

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

    /// Returns the definition of a queue's policy, capped by the operator policy, without the keys that its type lacks.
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
            let precedence = policy_key(cap).and_then(|key| key.operator).unwrap_or(Precedence::Other);
            if definition.get(cap).is_none_or(|own| overrides(precedence, own, value)) {
                definition.insert(cap.clone(), value.clone());
            }
        }
        definition.retain(|name, _| policy_key(name).is_none_or(|key| key.support(queue.kind()) != Support::Lacking));
        EffectivePolicy { name, operator, definition }
    }
}

/// Whether the value of an operator policy replaces that of the policy.
fn overrides(precedence: Precedence, own: &Value, operator: &Value) -> bool {
    // A negative limit means none, and so is the highest.
    let rank = |limit: &Value| limit.as_i64().map(i64::cast_unsigned);
    let ranks = rank(own).zip(rank(operator));
    match precedence {
        Precedence::Lower => ranks.is_none_or(|(own, operator)| operator < own),
        Precedence::Higher => operator == "all" || ranks.is_some_and(|(own, operator)| operator > own),
        Precedence::Policy => false,
        Precedence::Other => true,
    }
}

/// Whether a policy that was compiled from RabbitMQ's keys has all settings of this one, apart from its rule for
/// matching. Only RabbitMQ's rule depends on keys without effect.
fn expresses(compiled: &Policy, policy: &Policy) -> bool {
    compiled.without_matching() == policy.without_matching()
        && (policy.matching == Matching::Warren || compiled.typed_keys == policy.typed_keys)
}

/// A policy's definition: as it was written, if that is what is in effect; otherwise in RabbitMQ's
/// keys, as far as these can express it.
fn definition(catalog: &State, policy: &Policy) -> Map<String, Value> {
    let written = catalog.parameters().get(&key(&policy.vhost, &policy.name, policy.operator));
    let written = written.and_then(|text| serde_json::from_str::<Map<String, Value>>(text).ok());
    let is_in_effect = |written: &Map<String, Value>| {
        compile(&policy.vhost, &policy.name, policy.operator, written).is_ok_and(|compiled| {
            let compiled = compiled.for_version(catalog.version());
            expresses(&compiled, policy)
                || merge(policy, derived(policy), compiled).is_ok_and(|merged| expresses(&merged, policy))
        })
    };
    match written.filter(is_in_effect).and_then(|mut written| written.remove("definition")) {
        Some(Value::Object(definition)) => definition,
        _ => derived(policy),
    }
}

/// A policy in RabbitMQ's keys, as far as these can express it.
pub(crate) fn derived(policy: &Policy) -> Map<String, Value> {
    // Its keys and values always have a JSON form.
    if let Value::Object(definition) = json!(policy.definition()) { definition } else { Map::new() }
}

/// The fields of a request that gives a policy this definition.
fn fields(policy: &Policy, definition: Map<String, Value>) -> Map<String, Value> {
    let fields = [
        ("pattern", policy.pattern.as_str().into()),
        ("priority", policy.priority.into()),
        ("apply-to", policy.apply_to.name().into()),
        ("definition", Value::Object(definition)),
    ];
    fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Compiles the policy that a body describes. An empty definition gives a policy without settings.
fn compile(vhost: &str, name: &str, operator: bool, body: &Map<String, Value>) -> Result<Policy, InvalidPolicy> {
    let mut source = Value::Object(body.clone());
    if source["definition"].as_object().is_some_and(Map::is_empty) {
        source["definition"]["trace"] = false.into();
    }
    source["vhost"] = vhost.into();
    source["name"] = name.into();
    source["operator"] = operator.into();
    warren_policy_file::from_json(source)
}

/// Applies an edit of the definition that was `shown` for a policy.
pub(crate) fn merge(current: &Policy, shown: Map<String, Value>, edited: Policy) -> Result<Policy, InvalidPolicy> {
    let shown = compile(&current.vhost, &current.name, current.operator, &fields(current, shown))?;
    warren_policy_file::merge(current, &shown, edited)
}

/// Whether a policy's definition expresses all its settings.
pub(crate) fn is_complete(catalog: &State, policy: &Policy) -> bool {
    let shown = compile(&policy.vhost, &policy.name, policy.operator, &fields(policy, definition(catalog, policy)));
    shown.is_ok_and(|shown| expresses(&shown.for_version(catalog.version()), policy))
}

/// The body of a request that sets a policy exactly as it is, with its `settings`.
#[must_use]
pub fn with_settings(catalog: &State, policy: &Policy) -> Value {
    let (settings, definition) = settings_and_definition(catalog, policy);
    let mut body = fields(policy, definition);
    body.insert(SETTINGS.to_owned(), settings.into());
    if policy.matching != Matching::default() {
        body.insert(MATCHING.to_owned(), policy.matching.name().into());
    }
    body.into()
}

fn settings_and_definition(catalog: &State, policy: &Policy) -> (Map<String, Value>, Map<String, Value>) {
    if is_complete(catalog, policy) {
        return (Map::new(), definition(catalog, policy));
    }
    let (settings, rest) = warren_policy_file::split(policy);
    (settings, derived(&rest))
}

/// Applies a request with `settings` to the `current` policy. `edited` is the policy of its other fields.
fn edit_with_settings(
    catalog: &State,
    current: Option<&Policy>,
    edited: Policy,
    settings: &Map<String, Value>,
) -> Result<Policy, InvalidPolicy> {
    let mut policy = warren_policy_file::with_settings(edited, settings, current)?;
    let Some(current) = current else { return Ok(policy) };
    // RabbitMQ's key rounds an age to seconds.
    let age = |policy: &Policy| derived(policy).remove("max-age");
    if age(current) == age(&policy) {
        policy.max_age = current.max_age;
    }
    let (_, shown) = settings_and_definition(catalog, current);
    let shown = compile(&current.vhost, &current.name, current.operator, &fields(current, shown))?;
    policy.typed_keys = warren_policy_file::merge_typed_keys(current, &shown, &policy);
    Ok(policy)
}

/// The policy in effect with this name.
#[must_use]
pub fn find<'a>(catalog: &'a State, vhost: &str, name: &str, operator: bool) -> Option<&'a Policy> {
    catalog.policies().iter().find(|policy| (&*policy.vhost, &*policy.name, policy.operator) == (vhost, name, operator))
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

/// A policy that a request or an import asks for.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The policy, with the settings that it keeps from its predecessor.
    pub policy: Policy,
    /// The fields as they were written.
    pub(crate) written: Map<String, Value>,
}

impl Wanted {
    /// Reads the policy in a body, as an edit of the catalog's policy with the same name.
    ///
    /// # Errors
    /// The policy is invalid, or contradicts a setting that it keeps.
    pub fn read(catalog: &State, vhost: &str, name: &str, operator: bool, body: &Body) -> Result<Self, InputError> {
        Self::read_from(catalog.policy_matching(), catalog, (vhost, name), operator, body)?.unless_empty(body)
    }

    /// Refuses a policy without keys and settings.
    pub(crate) fn unless_empty(self, body: &Body) -> Result<Self, InputError> {
        let is_empty = body.object("definition").is_empty() && warren_policy_file::split(&self.policy).0.is_empty();
        if is_empty { Err(InputError::EmptyPolicy) } else { Ok(self) }
    }

    /// Like [`Self::read`], for a body from a source whose policies follow the rule `source`. It may be empty.
    pub(crate) fn read_from(
        source: Matching,
        catalog: &State,
        (vhost, name): (&str, &str),
        operator: bool,
        body: &Body,
    ) -> Result<Self, InputError> {
        let (edited, written) = read(vhost, name, operator, body)?;
        let current = find(catalog, vhost, name, operator);
        let edited_alone = edited.without_matching();
        let mut policy = match (body.any(SETTINGS), current) {
            (Value::Object(settings), _) => edit_with_settings(catalog, current, edited, &settings)?,
            (_, Some(current)) if !is_complete(catalog, current) => {
                merge(current, definition(catalog, current), edited)?
            }
            _ => edited,
        };
        // Settings that RabbitMQ's keys cannot express were written for Warren.
        let is_rabbitmqs = source == Matching::RabbitMq
            && catalog.supports(Capability::PolicyMatching)
            && policy.without_matching() == edited_alone;
        policy.matching = match (named_matching(body)?, current) {
            (Some(named), _) => named,
            // Tools set their policies again at every start. After an upgrade, another rule could delete messages.
            (None, Some(current)) if !is_rabbitmqs || expresses(&policy, current) => current.matching,
            (None, None) if !is_rabbitmqs => Matching::Warren,
            (None, _) => Matching::RabbitMq,
        };
        Ok(Self { policy, written })
    }

    /// Whether the catalog has this policy, and shows it as it was written.
    pub(crate) fn is_in_effect(&self, catalog: &State) -> bool {
        let Policy { vhost, name, operator, .. } = &self.policy;
        find(catalog, vhost, name, *operator).is_some_and(|current| {
            let is_shown = |definition| fields(current, definition) == self.written;
            *current == self.policy.clone().for_version(catalog.version())
                && (is_shown(definition(catalog, current))
                    || with_settings(catalog, current)["definition"] == self.written["definition"])
        })
    }

    /// The entry of a [`PolicyChange`] that sets the policy.
    pub(crate) fn into_entry(self) -> (Policy, Option<String>) {
        (self.policy, Some(Value::Object(self.written).to_string()))
    }
}

/// The rule for matching that a body names.
pub(crate) fn named_matching(body: &Body) -> Result<Option<Matching>, InputError> {
    let parse = |name: &str| Matching::parse(name).ok_or_else(|| InputError::UnknownMatching(name.to_owned()));
    body.text(MATCHING).map(parse).transpose()
}

/// Reads the RabbitMQ fields of a body. Returns the policy that they alone describe, and the fields as written.
pub(crate) fn read(
    vhost: &str,
    name: &str,
    operator: bool,
    body: &Body,
) -> Result<(Policy, Map<String, Value>), InputError> {
    let definition = body.object("definition");
    if let Some(key) = definition.keys().find(|key| operator && !is_for_operators(key)) {
        let allowed = keys::ALL.iter().filter(|key| key.operator.is_some()).map(|key| key.name).collect();
        return Err(InputError::OperatorKey { key: key.clone(), allowed });
    }
    let written = json!({
        "pattern": body.text_or_empty("pattern"), "definition": definition,
        "priority": body.number("priority").unwrap_or_default(), "apply-to": body.text("apply-to").unwrap_or("all"),
    });
    let written = if let Value::Object(written) = written { written } else { Map::new() };
    Ok((compile(vhost, name, operator, &written)?, written))
}

/// Whether an operator policy may have this key.
pub(crate) fn is_for_operators(name: &str) -> bool {
    policy_key(name).is_some_and(|key| key.operator.is_some())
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
/// The policy has a denied key or an unsupported setting, or the catalog does not accept the change.
pub async fn set(cluster: &dyn CatalogAccess, by: &str, wanted: Wanted) -> Result<bool, ChangeError> {
    let is_new = {
        let catalog = cluster.catalog();
        let policy = &wanted.policy;
        if wanted.is_in_effect(&catalog) {
            return Ok(false);
        }
        let definition = &wanted.written["definition"];
        let denied = DEPRECATED_KEYS
            .into_iter()
            .find(|(key, feature)| definition.get(key).is_some() && catalog.denies(*feature));
        if let Some((key, _)) = denied {
            return Err(InputError::DeniedKey(key).into());
        }
        if policy.clone().for_version(catalog.version()).version() > catalog.version() {
            return Err(ChangeError::Unsupported(policy.name.clone()));
        }
        find(&catalog, &policy.vhost, &policy.name, policy.operator).is_none()
    };
    change_policies(cluster, by, PolicyChange { set: vec![wanted.into_entry()], remove: Removal::None }).await?;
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
    let exists = find(&cluster.catalog(), vhost, name, operator).is_some();
    if exists {
        change_policies(cluster, by, PolicyChange { set: Vec::new(), remove: Removal::One(key) }).await?;
    }
    Ok(exists)
}
