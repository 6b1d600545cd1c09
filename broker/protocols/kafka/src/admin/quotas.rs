//! DescribeClientQuotas and AlterClientQuotas. The `producer_byte_rate` of a user is its `max-publish-byte-rate`; Kafka's
//! other quotas and entities have no counterpart, and are never set.

use std::collections::HashSet;

use warren_broker::authorization::Tag;
use warren_broker::catalog::update::update;
use warren_catalog::{State, Subject};
use warren_kafka::ErrorCode;
use warren_kafka::messages::alter_client_quotas::{self, EntityPart, Operation};
use warren_kafka::messages::describe_client_quotas::{self, MATCH_ANY, MATCH_DEFAULT, MATCH_NAME};

use crate::audit::Audit;
use crate::error::Failure;
use crate::session::{Call, Session};

const USER: &str = "user";
const ENTITY_TYPES: [&str; 3] = [USER, "client-id", "ip"];
const BYTE_RATE: &str = "producer_byte_rate";
const KEYS: [&str; 5] =
    [BYTE_RATE, "consumer_byte_rate", "request_percentage", "controller_mutation_rate", "connection_creation_rate"];

fn invalid(message: impl ToString) -> Failure {
    Failure::new(ErrorCode::INVALID_REQUEST, message)
}

/// Checks that each name is known and occurs once.
fn check_names<'a>(kind: &str, names: impl Iterator<Item = &'a String>, known: &[&str]) -> Result<(), Failure> {
    let mut seen = HashSet::new();
    for name in names {
        if !known.contains(&name.as_str()) {
            return Err(invalid(format_args!("unknown {kind} '{name:.100}': expected one of {}", known.join(", "))));
        }
        if !seen.insert(name) {
            return Err(invalid(format_args!("the {kind} '{name}' is repeated")));
        }
    }
    Ok(())
}

/// As in the HTTP API, only the tag `monitoring` shows the quotas of other users.
fn matching(
    session: &Session,
    request: &describe_client_quotas::Request,
) -> Result<Vec<describe_client_quotas::Entry>, Failure> {
    let components = &request.components;
    check_names("entity type", components.iter().map(|it| &it.entity_type), &ENTITY_TYPES)?;
    if !components
        .iter()
        .all(|it| matches!((it.match_type, &it.name), (MATCH_NAME, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None)))
    {
        return Err(invalid("expected match type 0 with a name, or 1 or 2 without one"));
    }
    let only = match &components[..] {
        [] if !request.strict => None,
        [user] if user.entity_type == USER && user.match_type != MATCH_DEFAULT => user.name.as_deref(),
        _ => return Ok(Vec::new()),
    };
    let only = match (session.require(Tag::Monitoring), only) {
        (Ok(()), only) => only,
        (Err(failure), Some(name)) if name != session.access.user => return Err(failure),
        (Err(_), _) => Some(session.access.user.as_str()),
    };
    let catalog = session.broker().catalog();
    let users = catalog.users().filter(|(name, _)| only.is_none_or(|only| only == *name));
    let entries = users.filter_map(|(name, user)| {
        let value = user.limits.quota.max_publish_byte_rate? as f64;
        Some(describe_client_quotas::Entry {
            entity: vec![EntityPart { entity_type: USER.to_owned(), entity_name: Some(name.to_owned()) }],
            values: vec![describe_client_quotas::Value { key: BYTE_RATE.to_owned(), value }],
        })
    });
    Ok(entries.collect())
}

pub(crate) async fn describe(
    Call { session, .. }: Call,
    request: describe_client_quotas::Request,
) -> describe_client_quotas::Response {
    let entries = matching(&session, &request);
    let (error_code, error_message) = Failure::fields(&entries);
    describe_client_quotas::Response { throttle_time_ms: 0, error_code, error_message, entries: entries.ok() }
}

/// The name of the user that an entity stands for, if it is one user with all of its clients.
fn user_of(entity: &[EntityPart]) -> Option<&str> {
    match entity {
        [part] if part.entity_type == USER => part.entity_name.as_deref(),
        _ => None,
    }
}

/// The rate in bytes per second that an operation sets; `None` if it removes the quota.
fn rate_of(&Operation { value, remove, .. }: &Operation) -> Result<Option<u64>, Failure> {
    match remove {
        true => Ok(None),
        false if (1.0..=i64::MAX as f64).contains(&value) && value.fract() == 0.0 => {
            // The HTTP API and definitions have signed limits.
            Ok(Some((value as i64).cast_unsigned()))
        }
        false => Err(invalid(format_args!("{BYTE_RATE} must be a positive integer, not {value:e}"))),
    }
}

/// Removing a quota that cannot be set succeeds, because operators such as Strimzi's remove all that they do not set.
async fn change(session: &Session, entry: &alter_client_quotas::Entry, validate_only: bool) -> Result<(), Failure> {
    session.require(Tag::Administrator)?;
    check_names("entity type", entry.entity.iter().map(|part| &part.entity_type), &ENTITY_TYPES)?;
    check_names("quota", entry.ops.iter().map(|operation| &operation.key), &KEYS)?;
    if entry.entity.is_empty() {
        return Err(invalid("the entity is empty"));
    }
    let name = user_of(&entry.entity);
    if let Some(refused) = entry.ops.iter().find(|it| !it.remove && (it.key != BYTE_RATE || name.is_none())) {
        let key = &refused.key;
        return Err(invalid(format_args!("cannot set {key} for this entity: only a named user's {BYTE_RATE} exists")));
    }
    let Some((name, operation)) = name.zip(entry.ops.iter().find(|it| it.key == BYTE_RATE)) else { return Ok(()) };
    let rate = rate_of(operation)?;
    let plan = |catalog: &State| {
        let Some(mut limits) = catalog.user(name).map(|user| user.limits) else {
            let missing = Failure::new(ErrorCode::RESOURCE_NOT_FOUND, format_args!("no internal user '{name:.300}'"));
            return if rate.is_some() { Err(missing) } else { Ok(None) };
        };
        limits.quota.max_publish_byte_rate = rate;
        catalog.check_quota(limits.quota).map_err(invalid)?;
        Ok((!validate_only).then(|| limits.command(name.to_owned())))
    };
    update(session.broker(), &session.access.user, Subject::User(name.to_owned()), plan).await.map(drop)
}

pub(crate) async fn alter(
    Call { session, .. }: Call,
    request: alter_client_quotas::Request,
) -> alter_client_quotas::Response {
    let mut response = alter_client_quotas::Response::default();
    let mut audit = Audit::new(&session, "AlterClientQuotas");
    for entry in request.entries {
        tokio::task::coop::consume_budget().await;
        let (error_code, error_message) = Failure::fields(&change(&session, &entry, request.validate_only).await);
        if let Some(user) = user_of(&entry.entity).filter(|_| !request.validate_only) {
            audit.record(user, error_code);
        }
        response.entries.push(alter_client_quotas::EntryResult { error_code, error_message, entity: entry.entity });
    }
    response
}
