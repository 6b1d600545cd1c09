//! Extracts the user, tags and scopes from a token's claims.

use std::time::SystemTime;

use serde_json::{Map, Value};

use crate::scopes::{Permission, Scope};
use crate::{Grants, Settings, TokenError};

/// The user's name if no claim has one, as in RabbitMQ.
const UNKNOWN: &str = "unknown";
/// The claims that always hold scopes. Keycloak's authorization services issue the second.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "authorization.permissions.scopes"];
/// More scopes than these would make each check of a permission slow.
const MAX_SCOPES: usize = 2048;

pub(crate) fn read(settings: &Settings, claims: &Map<String, Value>, until: SystemTime) -> Result<Grants, TokenError> {
    let text = |claim: &String| claims.get(claim).and_then(Value::as_str).filter(|text| !text.is_empty());
    let user = settings.username_claims.iter().find_map(text).unwrap_or(UNKNOWN).to_owned();
    let mut named = Vec::new();
    let additional =
        settings.additional_scopes.iter().map(String::as_str).filter(|claim| !SCOPE_CLAIMS.contains(claim));
    for claim in SCOPE_CLAIMS.into_iter().chain(additional) {
        // The names of some claims have dots themselves.
        let path: Vec<&str> = if claims.contains_key(claim) { vec![claim] } else { claim.split('.').collect() };
        if let [first, rest @ ..] = path.as_slice()
            && let Some(value) = claims.get(*first)
        {
            collect(value, rest, &settings.resource_server_id, &mut named);
        }
    }
    let aliased = named.iter().filter_map(|scope| settings.scope_aliases.get(scope)).flatten().cloned();
    let aliased: Vec<String> = aliased.collect();
    named.extend(aliased);
    if named.len() > MAX_SCOPES {
        return Err(TokenError::Invalid(format!("it has {} scopes, expected at most {MAX_SCOPES}", named.len())));
    }
    let own: Vec<&str> = named.iter().filter_map(|scope| scope.strip_prefix(settings.scope_prefix.as_str())).collect();
    let tags = own.iter().filter_map(|scope| scope.strip_prefix("tag:")).map(str::to_owned).collect();
    let scopes = own.iter().filter_map(|scope| Scope::read(scope, claims)).collect();
    Ok(Grants { user, tags, until, scopes })
}

/// Adds the scopes at a path into an object: a text with spaces between them, or a list. An object
/// there has lists for each server, whose scopes have no prefix.
fn collect(value: &Value, path: &[&str], server: &str, scopes: &mut Vec<String>) {
    match (value, path) {
        (Value::String(text), []) => scopes.extend(text.split_whitespace().map(str::to_owned)),
        (Value::Array(items), _) => items.iter().for_each(|item| collect(item, path, server, scopes)),
        (Value::Object(of_servers), []) => {
            let mut found = Vec::new();
            if let Some(own @ (Value::String(_) | Value::Array(_))) = of_servers.get(server) {
                collect(own, &[], server, &mut found);
            }
            scopes.extend(found.into_iter().map(|scope| format!("{server}.{scope}")));
        }
        (Value::Object(fields), [field, rest @ ..]) => {
            if let Some(value) = fields.get(*field) {
                collect(value, rest, server, scopes);
            }
        }
        _ => {}
    }
}

impl Grants {
    /// Whether the user has access to the vhost.
    #[must_use]
    pub fn may_enter(&self, vhost: &str) -> bool {
        self.scopes.iter().any(|scope| scope.enters(vhost))
    }

    /// Whether the user has this permission for the queue or exchange of that name.
    #[must_use]
    pub fn may(&self, permission: Permission, vhost: &str, name: &str) -> bool {
        self.scopes.iter().any(|scope| scope.allows(permission, vhost, name))
    }

    /// Whether the user may use a routing key with a topic exchange.
    #[must_use]
    pub fn may_use_key(&self, permission: Permission, vhost: &str, exchange: &str, routing_key: &str) -> bool {
        self.scopes.iter().any(|scope| scope.allows_key(permission, vhost, exchange, routing_key))
    }

    /// Whether the token has expired.
    #[must_use]
    pub fn is_over(&self) -> bool {
        SystemTime::now() >= self.until
    }
}
