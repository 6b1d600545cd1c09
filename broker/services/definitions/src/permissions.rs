//! Permissions and topic permissions.

use serde_json::{Value, json};
use warren_catalog::{Pattern, Permissions, State, TopicPermissions, User as CatalogUser};

use crate::error::InputError;
use crate::fields::{Body, Field, Kind, required};

/// The fields of a user's permissions in a virtual host.
pub const FIELDS: &[Field] = &[
    required("configure", Kind::Text, "names that may be declared and deleted, as a regular expression"),
    required("write", Kind::Text, "names that may be published and bound to"),
    required("read", Kind::Text, "names that may be consumed and bound from"),
];

/// The fields of a user's topic permissions for an exchange.
pub const TOPIC_FIELDS: &[Field] = &[
    required("exchange", Kind::Text, "the topic exchange"),
    required("write", Kind::Text, "routing keys that may be published with, as a regular expression"),
    required("read", Kind::Text, "routing keys that may be bound by"),
];

/// Parses a body with [`FIELDS`].
///
/// # Errors
/// A pattern is not a regular expression.
pub fn read(body: &Body) -> Result<Permissions, InputError> {
    let pattern = |verb: &'static str| {
        let source = body.text_or_empty(verb);
        match Pattern::check(source) {
            Ok(()) => Ok(Pattern::new(source)),
            Err(error) => Err(InputError::InvalidPattern(verb, error.to_string())),
        }
    };
    Ok(Permissions { configure: pattern("configure")?, write: pattern("write")?, read: pattern("read")? })
}

fn row(vhost: &str, user: &str, granted: &Permissions) -> Value {
    let configure = granted.configure.source();
    let write = granted.write.source();
    let read = granted.read.source();
    json!({"user": user, "vhost": vhost, "configure": configure, "write": write, "read": read})
}

fn topic_row(vhost: &str, user: &str, exchange: &str, granted: &TopicPermissions) -> Value {
    json!({"user": user, "vhost": vhost, "exchange": exchange, "write": granted.write, "read": granted.read})
}

/// All permissions, or only those of one user or in one virtual host.
pub fn all(catalog: &State, user: Option<&str>, vhost: Option<&str>) -> Vec<Value> {
    let users = catalog.users().filter(|(name, _)| user.is_none_or(|user| user == *name));
    let rows = users.flat_map(|(name, user)| user.permissions.iter().map(move |(at, granted)| (at, name, granted)));
    rows.filter(|(at, ..)| vhost.is_none_or(|vhost| vhost == *at))
        .map(|(at, name, granted)| row(at, name, granted))
        .collect()
}

/// All topic permissions, or only those of one user or in one virtual host.
pub fn all_topics(catalog: &State, user: Option<&str>, vhost: Option<&str>) -> Vec<Value> {
    let of = |(name, user): (&str, &CatalogUser)| {
        let vhosts = user.topics.iter().filter(|(at, _)| vhost.is_none_or(|vhost| vhost == *at));
        let rows =
            vhosts.flat_map(|(at, exchanges)| exchanges.iter().map(move |(exchange, granted)| (at, exchange, granted)));
        rows.map(|(at, exchange, granted)| topic_row(at, name, exchange, granted)).collect::<Vec<_>>()
    };
    catalog.users().filter(|(name, _)| user.is_none_or(|user| user == *name)).flat_map(of).collect()
}
