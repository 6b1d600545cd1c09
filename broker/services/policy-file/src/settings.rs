//! Writes a policy in the keys of the policy file: the inverse of [`from_json`](crate::from_json).

use serde_json::{Map, Value, json};
use warren_policy::{
    Clients, Credentials, FailBack, Leaders, Link, MinInSync, Mirror, Mode, Policy, PrimaryBackup, Replicas, Scope,
    Site, SlowReplicas, Synchronization,
};
use warren_types::Durability;

/// The keys of a `[[policy]]` table that RabbitMQ's definitions cannot express in full.
pub(crate) const SETTINGS: [&str; 6] = ["mode", "mirror", "primary-backup", "remote", "multi-active", "prepared"];

/// The [`SETTINGS`] of a policy. `federation-upstream-pattern` is left out, because only definitions have that key.
pub(crate) fn settings(policy: &Policy) -> Map<String, Value> {
    let placement = policy.mode.as_ref().map(|mode| match mode {
        Mode::Mirror(mirror) => (mode.name(), of_mirror(mirror)),
        Mode::PrimaryBackup(pair) => (mode.name(), of_primary_backup(pair)),
    });
    let placement = placement.map(|(name, mut table)| {
        if policy.slow_replicas != SlowReplicas::default() {
            table["slow-replicas"] = json!(policy.slow_replicas);
        }
        (name, table)
    });
    let mut settings = Map::new();
    // A link names the mode, although it may come with a `mirror` table.
    for (name, table) in placement.into_iter().chain(policy.link.as_ref().and_then(of_link)) {
        settings.insert("mode".to_owned(), name.into());
        settings.insert(name.to_owned(), table);
    }
    if let Some(prepared) = &policy.prepared {
        let table = json!({
            "exchange": prepared.exchange, "check-queue": prepared.check_queue, "interval": prepared.interval,
            "checks": prepared.checks, "end": prepared.end,
        });
        settings.insert("prepared".to_owned(), table);
    }
    settings
}

/// A whole `[[policy]]` table.
pub(crate) fn table(policy: &Policy) -> Value {
    let mut table = Value::Object(settings(policy));
    let mut limits = Map::new();
    let unplaced = Policy { mode: None, link: None, max_age: None, ..policy.clone() };
    for (key, value) in unplaced.definition() {
        match key.as_str() {
            "alternate-exchange" | "trace" | "message-groups" | "message-group-key" | "partitions" | "archive"
            | "local-bytes" => {
                table[key] = json!(value);
            }
            // `prepared` implies it.
            "consumer-timeout" if policy.prepared.is_some() && policy.consumer_timeout == Some(0) => {}
            _ => drop(limits.insert(key, json!(value))),
        }
    }
    limits.extend(policy.max_age.map(|age| ("max-age".to_owned(), age.into())));
    table["limits"] = limits.into();
    table["matching"] = policy.matching.name().into();
    identify(&mut table, policy);
    table
}

/// Adds the keys that name a policy and select its queues.
pub(crate) fn identify(table: &mut Value, policy: &Policy) {
    table["name"] = policy.name.as_str().into();
    table["vhost"] = policy.vhost.as_str().into();
    table["pattern"] = policy.pattern.as_str().into();
    table["priority"] = policy.priority.into();
    table["apply-to"] = policy.apply_to.name().into();
    table["operator"] = policy.operator.into();
}

fn of_mirror(mirror: &Mirror) -> Value {
    let mut table = shared(mirror.min_in_sync, mirror.durability, mirror.synchronization);
    table["replicas"] = match &mirror.replicas {
        Replicas::Count(count) => json!(count),
        Replicas::All => json!("all"),
        Replicas::Nodes(names) => json!(names),
    };
    table["leaders"] = match mirror.leaders {
        Leaders::Balanced => "balanced",
        Leaders::ClientLocal => "client-local",
        Leaders::First | Leaders::Primary | Leaders::Assigned => "first",
    }
    .into();
    takeovers(&mut table, mirror.unclean_after, mirror.unclean_after_stop);
    table
}

fn of_primary_backup(pair: &PrimaryBackup) -> Value {
    let mut table = shared(pair.min_in_sync, pair.durability, pair.synchronization);
    table["nodes"] = json!(pair.nodes);
    table["fail-back"] = if pair.fail_back == FailBack::Auto { "auto" } else { "manual" }.into();
    table["clients"] = if pair.clients == Clients::Any { "any" } else { "primary" }.into();
    table["replication"] = if pair.max_lag.is_some() { "async" } else { "sync" }.into();
    if let Some(lag) = pair.max_lag {
        for (key, bound, unit) in [("messages", lag.messages, 1), ("bytes", lag.bytes, 1), ("time", lag.micros, 1_000)]
        {
            if bound != u64::MAX {
                table["max-lag"][key] = (bound / unit).into();
            }
        }
    }
    takeovers(&mut table, pair.unclean_after, pair.unclean_after_stop);
    table
}

fn shared(min_in_sync: MinInSync, durability: Durability, synchronization: Synchronization) -> Value {
    json!({
        "min-in-sync": if let MinInSync::Count(count) = min_in_sync { json!(count) } else { json!("majority") },
        "durability": if durability == Durability::Fsync { "fsync" } else { "memory" },
        "synchronization": if synchronization == Synchronization::Manual { "manual" } else { "automatic" },
    })
}

fn takeovers(table: &mut Value, after_failure: Option<u64>, after_stop: Option<u64>) {
    if let Some(after) = after_failure {
        table["unclean"] = true.into();
        table["unclean-after"] = after.into();
    }
    if after_stop != after_failure {
        table["promote-on-shutdown"] = if after_stop == Some(0) { "always" } else { "when-synced" }.into();
    }
}

fn of_link(link: &Link) -> Option<(&'static str, Value)> {
    Some(match link {
        Link::Upstream(name) => ("remote", json!({"federation-upstream": name})),
        Link::UpstreamSet(name) => ("remote", json!({"federation-upstream-set": name})),
        Link::UpstreamPattern(_) => return None,
        Link::Shovel(shovel) => ("remote", json!({"shovel": serde_json::from_str::<Value>(shovel).ok()?})),
        Link::Sites(shared) => {
            let table = json!({
                "scope": if shared.scope == Scope::Queue { "queue" } else { "exchange" },
                "sites": shared.sites.iter().map(of_site).collect::<Vec<_>>(),
                "prefetch": shared.prefetch, "reconnect-delay": shared.reconnect_delay,
            });
            ("multi-active", table)
        }
    })
}

fn of_site(site: &Site) -> Value {
    let mut table = json!({"name": site.name, "uri": site.uris});
    match &site.credentials {
        Some(Credentials::File(path)) => table["credentials-file"] = path.as_str().into(),
        Some(Credentials::Env(name)) => table["credentials-env"] = name.as_str().into(),
        None => {}
    }
    table
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use std::path::Path;

    use super::*;
    use crate::{from_json, parse};

    /// A policy of each mode, with settings that RabbitMQ's keys cannot express.
    pub(crate) fn every_mode() -> Vec<Policy> {
        let text = r#"
[[policy]]
name = "mirror"
pattern = "^a"
mode = "mirror"
mirror = { replicas = ["a", "b", "c"], min-in-sync = 2, leaders = "first", durability = "memory", unclean = true, unclean-after = "3s", slow-replicas = "wait" }
limits = { max-length = 5, max-age = "1500ms", dead-letter-strategy = "at-least-once", delayed-retry-min = "1s" }
trace = true

[[policy]]
name = "single"
pattern = "^b"
mode = "mirror"
mirror = { replicas = "all", min-in-sync = 1, promote-on-shutdown = "always", synchronization = "manual" }
message-groups = true

[[policy]]
name = "pair"
pattern = "^c"
mode = "primary-backup"
primary-backup = { nodes = ["a", "b"], replication = "async", max-lag = { messages = 7, time = "2s" }, fail-back = "auto", clients = "any" }

[[policy]]
name = "shovel"
pattern = "^d"
apply-to = "queues"
mode = "remote"
remote = { shovel = { dest-uri = "amqp://b", prefetch-count = 5 } }
mirror = { replicas = 3, min-in-sync = 3 }

[[policy]]
name = "sites"
pattern = "^e"
apply-to = "exchanges"
mode = "multi-active"
multi-active = { scope = "exchange", prefetch = 9, sites = [{ name = "b", uri = "amqp://b", credentials-env = "B" }] }

[[policy]]
name = "prepared"
pattern = "^f"
apply-to = "queues"
prepared = { exchange = "x", check-queue = "checks", end = "rollback" }
"#;
        parse(Path::new("p.toml"), text.to_owned()).unwrap().policies
    }

    #[test]
    fn a_written_policy_is_read_back_unchanged() {
        for policy in every_mode() {
            assert_eq!(from_json(table(&policy)).unwrap(), policy);
        }
    }
}
