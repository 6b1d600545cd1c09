//! Single policies, as in RabbitMQ's API. Only the set of policies in force counts, which
//! `policy_file.rs` replaces as a whole. Beside it each policy is stored as it was written, so that
//! it can be shown that way.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State as Shared};
use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Map, Value, json};
use warren_broker::ports::ProposalError;
use warren_catalog::policies::{OPERATOR_POLICY_COMPONENT, POLICY_COMPONENT};
use warren_catalog::{Command, ParameterKey, Queue, Refusal, State};
use warren_http_client::model::PolicyDiff;
use warren_policy::Policy;

use super::access::User;
use super::fields::{Body, Field, Kind, may, must};
use super::listing::Listing;
use super::{Api, ApiError, policy, policy_file};

/// The component of the parameters that hold policies as they were written.
pub(super) const COMPONENT: &str = POLICY_COMPONENT;
/// The same for operators' policies.
pub(super) const OPERATORS: &str = OPERATOR_POLICY_COMPONENT;

/// Fields of the body that sets a policy.
pub(super) const PUT: &[Field] = &[
    must("pattern", Kind::Text, "a regular expression that matches queue or exchange names"),
    must("definition", Kind::Object, "its keys, such as max-length"),
    may("priority", Kind::Number, "the matching policy with the highest priority applies"),
    may("apply-to", Kind::Text, "all, queues, exchanges, classic_queues, quorum_queues or streams"),
];

/// The keys that an operator's policy may have.
const CAPS: [&str; 15] = [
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
    "queue-leader-locator",
    "queue-master-locator",
    "ha-mode",
    "ha-params",
    "ha-sync-mode",
];

/// The definitions of all policies, by vhost and name.
#[derive(Clone, Debug, Default)]
pub(super) struct Definitions {
    users: BTreeMap<(String, String), Map<String, Value>>,
    operators: BTreeMap<(String, String), Map<String, Value>>,
}

/// The policies in force for one queue.
#[derive(Clone, Debug, Default)]
pub(super) struct OfQueue {
    pub(super) name: Option<String>,
    pub(super) operator: Option<String>,
    pub(super) definition: Map<String, Value>,
}

impl Definitions {
    pub(super) fn of(catalog: &State) -> Self {
        let mut all = Self::default();
        for policy in catalog.policies().iter() {
            let written = if policy.operator { &mut all.operators } else { &mut all.users };
            written.insert((policy.vhost.clone(), policy.name.clone()), definition(catalog, policy));
        }
        all
    }

    /// What is in force for a queue: the definition of its policy, capped by the operator's policy.
    pub(super) fn of_queue(&self, catalog: &State, queue: &Queue) -> OfQueue {
        let key = |name: &str| (queue.vhost.clone(), name.to_owned());
        let name = queue.plan.policy.clone();
        let mut definition = name.as_ref().and_then(|name| self.users.get(&key(name))).cloned().unwrap_or_default();
        // Most clusters have no operators' policies, and need no search.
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
        OfQueue { name, operator, definition }
    }
}

fn component(is_operators: bool) -> &'static str {
    if is_operators { OPERATORS } else { COMPONENT }
}

pub(super) fn key(vhost: &str, name: &str, is_operators: bool) -> ParameterKey {
    ParameterKey { component: component(is_operators).to_owned(), vhost: vhost.to_owned(), name: name.to_owned() }
}

/// A policy's definition: as it was written, if that is what is in force; otherwise in RabbitMQ's
/// keys, as far as these can express it.
fn definition(catalog: &State, policy: &Policy) -> Map<String, Value> {
    let written = catalog.parameters().get(&key(&policy.vhost, &policy.name, policy.operator));
    let written = written.and_then(|text| serde_json::from_str::<Map<String, Value>>(text).ok());
    let is_in_force = |written: &Map<String, Value>| {
        compile(&policy.vhost, &policy.name, policy.operator, written)
            .is_ok_and(|compiled| compiled.for_version(catalog.version()) == *policy)
    };
    match written.filter(is_in_force).and_then(|mut written| written.remove("definition")) {
        Some(Value::Object(definition)) => definition,
        // Its keys and values always have a JSON form.
        _ => match serde_json::to_value(policy.definition()) {
            Ok(Value::Object(definition)) => definition,
            _ => Map::new(),
        },
    }
}

/// Compiles the policy that a body describes.
fn compile(vhost: &str, name: &str, operator: bool, said: &Map<String, Value>) -> Result<Policy, String> {
    let mut source = said.clone();
    source.insert("vhost".to_owned(), vhost.into());
    source.insert("name".to_owned(), name.into());
    source.insert("operator".to_owned(), operator.into());
    policy::one(Value::Object(source))
}

/// All policies as RabbitMQ shows them.
pub(super) fn rows(catalog: &State, operators: bool) -> Vec<Value> {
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

fn some(api: &Api, user: &User, operators: bool, vhost: Option<&str>) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    let rows = rows(&catalog, operators).into_iter().filter(|row| vhost.is_none_or(|vhost| row["vhost"] == vhost));
    rows.filter(|row| user.sees(&catalog, row["vhost"].as_str().unwrap_or_default())).collect()
}

pub(super) async fn list(user: User, Shared(api): Shared<Api>, list: Listing) -> Result<Response, ApiError> {
    list.answer(some(&api, &user, false, None))
}

pub(super) async fn of_vhost(
    user: User,
    Shared(api): Shared<Api>,
    Path(vhost): Path<String>,
    list: Listing,
) -> Result<Response, ApiError> {
    list.answer(some(&api, &user, false, Some(&vhost)))
}

pub(super) async fn operators(user: User, Shared(api): Shared<Api>, list: Listing) -> Result<Response, ApiError> {
    list.answer(some(&api, &user, true, None))
}

pub(super) async fn operators_of_vhost(
    user: User,
    Shared(api): Shared<Api>,
    Path(vhost): Path<String>,
    list: Listing,
) -> Result<Response, ApiError> {
    list.answer(some(&api, &user, true, Some(&vhost)))
}

fn named(api: &Api, user: &User, operators: bool, vhost: &str, name: &str) -> Result<Value, ApiError> {
    let found = some(api, user, operators, Some(vhost)).into_iter().find(|row| row["name"] == name);
    found.ok_or_else(|| ApiError::missing(format!("no policy '{name}' in vhost '{vhost}'")))
}

type Named = Path<(String, String)>;

pub(super) async fn one(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
    list: Listing,
) -> Result<Response, ApiError> {
    Ok(list.one(named(&api, &user, false, &vhost, &name)?))
}

pub(super) async fn one_operators(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
    list: Listing,
) -> Result<Response, ApiError> {
    Ok(list.one(named(&api, &user, true, &vhost, &name)?))
}

pub(super) async fn put(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
    bytes: Bytes,
) -> Result<StatusCode, ApiError> {
    set(&api, &user.name, vhost, name, false, &Body::read(&bytes, PUT)?).await
}

pub(super) async fn put_operators(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
    bytes: Bytes,
) -> Result<StatusCode, ApiError> {
    set(&api, &user.name, vhost, name, true, &Body::read(&bytes, PUT)?).await
}

/// Reads the policy in a body. Returns it compiled, and as it was written.
pub(super) fn read(
    vhost: &str,
    name: &str,
    operator: bool,
    body: &Body,
) -> Result<(Policy, Map<String, Value>), ApiError> {
    let invalid = |reason: String| ApiError::bad_request(format!("Validation failed\n\n{reason}\n"));
    let definition = body.object("definition");
    if definition.is_empty() {
        return Err(invalid("no policy provided".to_owned()));
    }
    let unknown = definition.keys().find(|key| operator && !CAPS.contains(&key.as_str()));
    if let Some(key) = unknown {
        return Err(invalid(format!(
            "`{key}` is not allowed in an operator policy, expected one of {}",
            CAPS.join(", ")
        )));
    }
    let written = json!({
        "pattern": body.text_or_empty("pattern"), "definition": definition,
        "priority": body.number("priority").unwrap_or_default(), "apply-to": body.text("apply-to").unwrap_or("all"),
    });
    let written = if let Value::Object(written) = written { written } else { Map::new() };
    Ok((compile(vhost, name, operator, &written).map_err(invalid)?, written))
}

/// Whether a policy in force is shown exactly as `written`. Then it must stay as it is: it may have
/// settings that RabbitMQ's keys cannot express, and tools write back what they have read.
pub(super) fn is_shown_as(catalog: &State, policy: &Policy, written: &Map<String, Value>) -> bool {
    let says = |key: &str, value: Value| written.get(key) == Some(&value);
    says("pattern", policy.pattern.as_str().into())
        && says("priority", policy.priority.into())
        && says("apply-to", policy.apply_to.name().into())
        && says("definition", Value::Object(definition(catalog, policy)))
}

/// Puts a policy in force, in place of one with the same name; returns status 201 if there was
/// none.
pub(super) async fn set(
    api: &Api,
    by: &str,
    vhost: String,
    name: String,
    operator: bool,
    body: &Body,
) -> Result<StatusCode, ApiError> {
    let (policy, written) = read(&vhost, &name, operator, body)?;
    let is = |other: &Policy| (&other.vhost, &other.name, other.operator) == (&vhost, &name, operator);
    {
        let catalog = api.cluster.catalog();
        if catalog.policies().iter().any(|other| is(other) && is_shown_as(&catalog, other, &written)) {
            return Ok(StatusCode::NO_CONTENT);
        }
    }
    // The parameter comes first: without it the policy would count as a policy file's, and outlive its vhost.
    let value = Value::Object(written).to_string();
    api.cluster.propose(by, Command::SetParameter { key: key(&vhost, &name, operator), value }).await?;
    let was_there = change(api, by, |policies| {
        let before = policies.len();
        policies.retain(|other| !is(other));
        let was_there = policies.len() < before;
        policies.push(policy.clone());
        was_there
    });
    let was_there = was_there.await?;
    if api.cluster.catalog().vhost(&vhost).is_err() {
        // The vhost was deleted between the two commands, so the policy was not deleted with it.
        change(api, by, |policies| policies.retain(|other| !is(other))).await?;
        return Err(Refusal::UnknownVhost(vhost).into());
    }
    Ok(if was_there { StatusCode::NO_CONTENT } else { StatusCode::CREATED })
}

/// Changes the set of policies in force. If another change comes first, this one is repeated on the
/// new set.
pub(super) async fn change<T>(api: &Api, by: &str, mut how: impl FnMut(&mut Vec<Policy>) -> T) -> Result<T, ApiError> {
    const ATTEMPTS: usize = 10;
    for _ in 0..ATTEMPTS {
        let (command, result) = {
            let catalog = api.cluster.catalog();
            let mut policies: Vec<Policy> = catalog.policies().iter().cloned().collect();
            let result = how(&mut policies);
            let policies: Vec<_> = policies.into_iter().map(|policy| policy.for_version(catalog.version())).collect();
            if let Some(policy) = policies.iter().find(|policy| policy.version() > catalog.version()) {
                let reason = "requires all nodes to run this version of Warren";
                return Err(ApiError::bad_request(format!("policy '{}' {reason}", policy.name)));
            }
            (Command::ApplyPolicies { revision: catalog.policies().revision() + 1, policies }, result)
        };
        match api.cluster.propose(by, command).await {
            Ok(_) => return Ok(result),
            Err(ProposalError::Refused(Refusal::Policy(_))) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ApiError::new(StatusCode::CONFLICT, "refused", "too many concurrent policy changes: try again"))
}

/// What would change with the policy in the body; without a body, if the policy were removed.
pub(super) async fn diff(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
    bytes: Bytes,
) -> Result<Json<PolicyDiff>, ApiError> {
    difference(&api, &user, &vhost, &name, false, &bytes)
}

pub(super) async fn diff_operators(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
    bytes: Bytes,
) -> Result<Json<PolicyDiff>, ApiError> {
    difference(&api, &user, &vhost, &name, true, &bytes)
}

fn difference(
    api: &Api,
    user: &User,
    vhost: &str,
    name: &str,
    operator: bool,
    bytes: &[u8],
) -> Result<Json<PolicyDiff>, ApiError> {
    let catalog = api.cluster.catalog();
    let is = |other: &Policy| (other.vhost.as_str(), other.name.as_str(), other.operator) == (vhost, name, operator);
    let mut policies: Vec<Policy> = catalog.policies().iter().filter(|other| !is(other)).cloned().collect();
    if !bytes.is_empty() {
        policies.push(read(vhost, name, operator, &Body::read(bytes, PUT)?)?.0);
    }
    Ok(Json(policy_file::difference(&catalog, user, policies)))
}

async fn remove(api: &Api, by: &str, vhost: &str, name: &str, operator: bool) -> Result<StatusCode, ApiError> {
    let was_there = change(api, by, |policies| {
        let before = policies.len();
        policies.retain(|other| (other.vhost.as_str(), other.name.as_str(), other.operator) != (vhost, name, operator));
        policies.len() < before
    });
    if !was_there.await? {
        return Err(ApiError::missing(format!("no policy '{name}' in vhost '{vhost}'")));
    }
    let key = key(vhost, name, operator);
    if api.cluster.catalog().parameters().get(&key).is_some() {
        api.cluster.propose(by, Command::ClearParameter { key }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn delete(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
) -> Result<StatusCode, ApiError> {
    remove(&api, &user.name, &vhost, &name, false).await
}

pub(super) async fn delete_operators(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
) -> Result<StatusCode, ApiError> {
    remove(&api, &user.name, &vhost, &name, true).await
}
