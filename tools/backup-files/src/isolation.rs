//! Checks that the target of `warren restore --into` keeps the copy apart from live messages.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_http_client::{Client, ClientError, encode};
use warren_types::plural;

use super::BackupError;
use super::manifest::Scope;
use super::restore::Restore;
use super::topics::{self, name_of, rows};

/// The policy keys that would forward or expire restored messages.
const REMOVING_KEYS: [&str; 4] = ["dead-letter-exchange", "expires", "max-age", "message-ttl"];

impl Restore<'_> {
    /// Like [`Self::restore_definitions`], for a [`Redirected`](super::Redirected) source.
    ///
    /// # Errors
    /// Also if a name belongs to another kind of object, or a policy would remove messages from the copy.
    pub fn declare_copy(&self, client: &Client, scope: &Scope) -> Result<Vec<String>, BackupError> {
        let existing: Value = client.get("/api/definitions", &[])?;
        let copy = self.source.definitions()?;
        check_kinds(&copy, &existing)?;
        let mut lines = self.restore_definitions(client, scope)?;
        let vhost = scope.vhost.as_deref().unwrap_or("/");
        let targets = names(&copy, "queues");
        let queues: Vec<Value> = client.get(&format!("/api/queues/{}", encode(vhost)), &[])?;
        for queue in &queues {
            let Some((_, name)) = name_of(queue).filter(|name| targets.contains(name)) else { continue };
            if let Some(key) = removing_setting(client, vhost, queue)? {
                return Err(BackupError::UnsuitableTarget(format!(
                    "queue '{name}' is declared, but a policy gives it `{key}`, which would forward or expire messages; \
                     choose a name that the policy does not match, or add --messages-only to accept the policy"
                )));
            }
            if let Some(count) = queue["messages"].as_u64().filter(|count| *count > 0) {
                lines.push(format!("warning: queue '{name}' already had {}", plural(count, "message")));
            }
        }
        if !rows(&existing, "permissions").any(|row| row["vhost"] == vhost) {
            lines.push(format!("to read the copy, grant access with `warren permissions set USER --vhost '{vhost}'`"));
        }
        Ok(lines)
    }
}

/// The setting of a queue's policies that would forward or expire its messages, if there is one.
fn removing_setting(client: &Client, vhost: &str, queue: &Value) -> Result<Option<&'static str>, ClientError> {
    let definition = &queue["effective_policy_definition"];
    if let Some(key) = REMOVING_KEYS.into_iter().find(|key| !definition[*key].is_null()) {
        return Ok(Some(key));
    }
    let Some(policy) = queue["policy"].as_str() else { return Ok(None) };
    match client.get::<Value>(&format!("/api/policies/{}/{}/settings", encode(vhost), encode(policy)), &[]) {
        Ok(policy) => Ok(policy["settings"]["prepared"].is_object().then_some("prepared")),
        Err(ClientError::Refused { status: 404, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The virtual hosts and names of the definitions of one kind.
fn names<'a>(definitions: &'a Value, kind: &str) -> BTreeSet<(&'a str, &'a str)> {
    rows(definitions, kind).filter_map(name_of).collect()
}

/// Rejects a copy whose names belong to other kinds of objects in the cluster.
fn check_kinds(copy: &Value, cluster: &Value) -> Result<(), BackupError> {
    let taken = |name: &str, kind: &str| {
        BackupError::UnsuitableTarget(format!("'{name}' exists, but is not a {kind}; choose another name"))
    };
    let saved_streams: BTreeSet<_> = topics::streams(copy).collect();
    let existing_streams: BTreeSet<_> = topics::streams(cluster).collect();
    for queue in names(copy, "queues").intersection(&names(cluster, "queues")) {
        let is_stream = saved_streams.contains(queue);
        if is_stream != existing_streams.contains(queue) {
            return Err(taken(queue.1, if is_stream { "stream" } else { "queue" }));
        }
    }
    let saved_orders = topics::orders(copy);
    let existing_orders = topics::orders(cluster);
    for (vhost, name) in names(cluster, "exchanges") {
        let key = (vhost.to_owned(), name.to_owned());
        let is_topic = saved_orders.get(&key).is_some_and(|orders| !orders.is_empty());
        if is_topic && existing_orders.get(&key).is_none_or(BTreeSet::is_empty) {
            return Err(taken(name, "partitioned topic"));
        }
    }
    Ok(())
}
