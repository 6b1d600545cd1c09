//! Exports everything that a new broker needs, in RabbitMQ's form.

use serde_json::{Map, Value, json};
use warren_broker::auth::hashes;
use warren_broker::catalog::vhosts::Metadata;
use warren_catalog::{Destination, State};
use warren_service::globals;

use crate::arguments::to_json;
use crate::{limits, parameters, permissions, policies};

/// The start of the field `explanation` in all of Warren's exports.
pub(crate) const EXPORTED_BY: &str = "Exported by Warren";
/// The field of a quorum queue whose number of replicas an operator has changed. It is no argument, because clients
/// declare the queue with their original arguments. RabbitMQ and earlier releases ignore it.
pub(crate) const REPLICAS: &str = "warren_replicas";
/// The field of a paused queue. RabbitMQ and earlier releases ignore it.
pub(crate) const PAUSED: &str = "warren_paused";

/// The definitions of the cluster. With a vhost, only those in that vhost, without users.
#[must_use]
pub fn export(catalog: &State, configured_name: &str, version: &str, only: Option<&str>) -> Value {
    let mut all = json!({
        "rabbit_version": version, "rabbitmq_version": version, "product_name": "RabbitMQ", "product_version": version,
        "rabbitmq_definition_format": if only.is_none() { "cluster" } else { "single_virtual_host" },
        "original_cluster_name": configured_name,
        "explanation": format!("{EXPORTED_BY}; compatible with RabbitMQ"),
    });
    // A policy file may name vhosts that do not exist, but an import would reject such policies.
    let exists = |row: &Value| row["vhost"].as_str().is_some_and(|vhost| catalog.vhost(vhost).is_ok());
    let is_selected = |row: &Value| only.is_none_or(|only| row["vhost"] == only) && exists(row);
    let filtered = |rows: Vec<Value>| rows.into_iter().filter(is_selected).collect::<Vec<_>>();
    if let Some(vhost) = only {
        let metadata = Metadata::of(catalog, vhost);
        all["original_vhost_name"] = vhost.into();
        all["description"] = metadata.description.as_str().into();
        all["metadata"] = described(&metadata);
        all["default_queue_type"] = kind(&metadata).into();
    } else {
        all["users"] = catalog
            .users()
            .map(|(name, user)| {
                let (hash, algorithm) = hashes::show(&user.password_hash);
                json!({
                    "name": name, "password_hash": hash, "hashing_algorithm": algorithm, "tags": user.tags,
                    "limits": limits::of_user(&user.limits),
                })
            })
            .collect();
        all["vhosts"] = catalog
            .vhosts()
            .map(|(name, _)| {
                let metadata = Metadata::of(catalog, name);
                json!({
                    "name": name, "description": metadata.description, "tags": metadata.tags,
                    "default_queue_type": kind(&metadata), "metadata": described(&metadata),
                })
            })
            .collect();
        all["permissions"] = permissions::all(catalog, None, None).into();
        all["topic_permissions"] = permissions::all_topics(catalog, None, None).into();
        let globals = globals::all(catalog, configured_name);
        all["global_parameters"] =
            globals.into_iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
    }
    all["parameters"] = filtered(parameters::all(catalog)).into();
    all["policies"] = filtered(policies::rows(catalog, false)).into();
    let vhosts = || catalog.vhosts().filter(|(name, _)| only.is_none_or(|only| only == *name));
    let mut queues = Vec::new();
    let mut exchanges = Vec::new();
    let mut bindings = Vec::new();
    for (vhost, known) in vhosts() {
        let has_default_type = Metadata::of(catalog, vhost).default_queue_type.is_some();
        for queue in known.queues.values().filter_map(|id| catalog.queue(*id)).filter(|queue| queue.exclusive.is_none())
        {
            let mut arguments = to_json(&queue.arguments);
            // Otherwise RabbitMQ would give the vhost's default type to a queue that is older than that default.
            if has_default_type && queue.durable && !queue.auto_delete {
                arguments["x-queue-type"] = queue.kind().name().into();
            }
            let mut row = json!({
                "name": queue.name, "vhost": vhost, "durable": queue.durable, "auto_delete": queue.auto_delete,
                "arguments": arguments, "type": queue.kind().name(),
            });
            if let Some(replicas) = queue.assigned_size() {
                row[REPLICAS] = replicas.get().into();
            }
            if let Some(pause) = catalog.pause(queue) {
                row[PAUSED] = json!(pause);
            }
            queues.push(row);
        }
        for (name, exchange) in known.exchanges.iter().filter(|(name, _)| !name.is_empty() && !name.starts_with("amq."))
        {
            exchanges.push(json!({
                "name": name, "vhost": vhost, "type": exchange.kind.name(), "durable": exchange.durable,
                "auto_delete": exchange.auto_delete, "internal": exchange.internal, "arguments": to_json(&exchange.arguments),
            }));
        }
        for (source, binding) in catalog.bindings(vhost) {
            let (destination, kind) = match &binding.destination {
                Destination::Exchange(name) => (name.clone(), "exchange"),
                Destination::Queue(id) => match catalog.queue(*id).filter(|queue| queue.exclusive.is_none()) {
                    Some(queue) => (queue.name.clone(), "queue"),
                    None => continue,
                },
            };
            bindings.push(json!({
                "source": source, "vhost": vhost, "destination": destination, "destination_type": kind,
                "routing_key": binding.routing_key, "arguments": to_json(&binding.arguments),
            }));
        }
    }
    if only.is_some() {
        // In a file for a single vhost, rows do not name it.
        for row in queues.iter_mut().chain(&mut exchanges).chain(&mut bindings) {
            row.as_object_mut().and_then(|row| row.remove("vhost"));
        }
    }
    all["queues"] = queues.into();
    all["exchanges"] = exchanges.into();
    all["bindings"] = bindings.into();
    all
}

fn kind(metadata: &Metadata) -> &str {
    metadata.default_queue_type.as_deref().unwrap_or("classic")
}

fn described(metadata: &Metadata) -> Value {
    let mut described = Map::new();
    described.insert("description".to_owned(), metadata.description.as_str().into());
    described.insert("tags".to_owned(), json!(metadata.tags));
    described.insert("default_queue_type".to_owned(), kind(metadata).into());
    Value::Object(described)
}
