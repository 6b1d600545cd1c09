//! Maps the cluster's defaults and limits for virtual hosts, queues and exchanges.

use warren_catalog::{DeprecatedFeature, Pattern};
use warren_policy::Matching;

use super::translation::{Entry, Translation};
use crate::NewVhostLimits;
use crate::validate::MAX_QUORUM_REPLICAS;

/// The number of replicas that durable queues have without a policy.
const DEFAULT_REPLICAS: u32 = 3;

/// Invalid values do not prevent the start, and never lower the stored number of replicas.
pub(super) fn translate(t: &mut Translation<'_>) {
    t.set_default("policy.matching", Matching::RabbitMq);
    t.tolerate(map_keys);
}

fn map_keys(t: &mut Translation<'_>) {
    replicas(t);
    let locators = [
        ("client-local", true),
        ("balanced", false),
        ("min-masters", false),
        ("least-leaders", false),
        ("random", false),
    ];
    for key in ["queue_master_locator", "queue_leader_locator"] {
        t.map(key, "topology.client-local-leaders", |t, entry| t.choice(entry, &locators));
    }
    for key in
        ["quorum_relaxed_checks_on_redeclaration", "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration"]
    {
        t.map(key, "topology.relaxed-redeclaration", Translation::boolean);
    }
    t.map("vhost_max", "topology.max-vhosts", |t, entry| {
        let limit = t.limit(entry)?;
        if limit == 0 {
            t.warn(entry, "only the default virtual host and those of the definitions can be created");
        }
        Some(limit)
    });
    t.map("cluster_queue_limit", "topology.max-queues", Translation::limit);
    t.map("cluster_exchange_limit", "topology.max-exchanges", Translation::limit);
    vhost_limits(t);
    t.map("event_exchange.vhost", "topology.event-vhost", |t, entry| {
        t.expect(entry, Some(entry.value.clone()).filter(|name| !name.is_empty()), "the name of a virtual host")
    });
    denied_features(t);
}

fn denied_features(t: &mut Translation<'_>) {
    let mut denied = Vec::new();
    for feature in DeprecatedFeature::ALL {
        let entry = t.take(&format!("deprecated_features.permit.{}", feature.name()));
        if let Some(entry) = entry.filter(|entry| t.boolean(entry) == Some(false)) {
            denied.push(feature);
            t.set("topology.denied-features", &denied, &entry);
        }
    }
}

/// Warren keeps a queue's number of replicas at all times, so the initial size and the target size are one option.
fn replicas(t: &mut Translation<'_>) {
    let known_problems = t.problems.len();
    let mut take = |name: &str| {
        let written = t.take(&format!("quorum_queue.continuous_membership_reconciliation.{name}"));
        t.take(&format!("quorum_membership_reconciliation_{name}")).or(written)
    };
    let switch = take("enabled");
    let target = take("target_group_size");
    let is_enabled = switch.and_then(|entry| t.boolean(&entry)) == Some(true);
    if let Some(entry) = target.as_ref().filter(|_| !is_enabled) {
        t.warn(entry, "no effect, as in RabbitMQ, unless continuous_membership_reconciliation.enabled is true");
    }
    let mut sized = |entry: Entry| t.number::<u32>(&entry).map(|size| (size, entry));
    let target = target.filter(|_| is_enabled).and_then(&mut sized);
    let initial =
        t.take("quorum_queue.initial_cluster_size").and_then(|it| t.number::<u32>(&it).map(|size| (size, it)));
    if let Some((_, entry)) = initial.as_ref().filter(|(size, _)| *size < DEFAULT_REPLICAS) {
        t.warn(entry, "quorum queues have three replicas, unless a policy or x-quorum-initial-group-size sets fewer");
    }
    // The default size as a minimum would only override the queues that ask for fewer replicas.
    let initial = initial.map(|(size, entry)| (if size > DEFAULT_REPLICAS { size } else { 0 }, entry));
    if t.problems.len() > known_problems {
        return;
    }
    if let Some((size, entry)) = initial.into_iter().chain(target).max_by_key(|(size, _)| *size) {
        if size > MAX_QUORUM_REPLICAS {
            t.warn(&entry, format!("using the highest supported number, {MAX_QUORUM_REPLICAS}"));
        }
        t.set("topology.min-quorum-replicas", size.min(MAX_QUORUM_REPLICAS), &entry);
    }
}

fn vhost_limits(t: &mut Translation<'_>) {
    let listed = t.take_all("default_limits.vhosts");
    let mut rules = Vec::new();
    for group in listed.chunk_by(|(a, _), (b, _)| a.split('.').next() == b.split('.').next()) {
        let mut limits = NewVhostLimits::default();
        let mut is_valid = true;
        for (name, entry) in group {
            let mut limit = || if entry.value == "-1" { None } else { t.limit(entry) };
            match name.split_once('.').map(|(_, field)| field) {
                Some("max_connections" | "max-connections") => limits.max_connections = limit(),
                Some("max_queues" | "max-queues") => limits.max_queues = limit(),
                Some("pattern") => {
                    limits.pattern.clone_from(&entry.value);
                    if let Err(error) = Pattern::check(&entry.value) {
                        t.refuse(entry, format!("invalid pattern: {error}"));
                        is_valid = false;
                    }
                }
                _ => t.insert(entry.clone()),
            }
        }
        rules.extend(is_valid.then_some(limits));
    }
    if let Some((_, first)) = listed.first() {
        t.set("topology.vhost-limits", rules, first);
    }
}
