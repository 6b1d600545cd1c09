//! Keeps the partitions of a backup's topics in their places. Messages are restored by the names of their streams, and
//! those names depend on the order in which topics were created and grown. A partition's number depends on the other
//! partitions, which a backup or a restore may leave out.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

/// The argument of a binding that makes its stream a partition.
pub(super) const PARTITION_ORDER: &str = "x-stream-partition-order";
/// The argument of an exchange that lists the orders of the partitions that have no binding.
const MISSING_PARTITIONS: &str = "x-missing-partitions";

/// A virtual host, a topic and the order of a partition.
type Place<'a> = (&'a str, &'a str, i64);

pub(super) fn rows<'a>(definitions: &'a Value, kind: &str) -> impl Iterator<Item = &'a Value> {
    definitions[kind].as_array().into_iter().flatten()
}

/// The partitions of super streams, with their streams.
fn bound(definitions: &Value) -> BTreeSet<(Place<'_>, &str)> {
    fn partition(row: &Value) -> Option<(Place<'_>, &str)> {
        let order = &row["arguments"][PARTITION_ORDER];
        let order = order.as_i64().or_else(|| order.as_str()?.parse().ok())?;
        Some(((row["vhost"].as_str()?, row["source"].as_str()?, order), row["destination"].as_str()?))
    }
    let streams: BTreeSet<_> = streams(definitions).collect();
    let bindings = rows(definitions, "bindings").filter(|row| row["destination_type"] != "exchange");
    bindings.filter_map(partition).filter(|((vhost, ..), stream)| streams.contains(&(*vhost, *stream))).collect()
}

/// The virtual host and the name of an object.
pub(super) fn name_of(row: &Value) -> Option<(&str, &str)> {
    row["vhost"].as_str().zip(row["name"].as_str())
}

pub(super) fn streams(definitions: &Value) -> impl Iterator<Item = (&str, &str)> {
    let is_stream = |row: &&Value| row["arguments"]["x-queue-type"] == "stream" || row["type"] == "stream";
    rows(definitions, "queues").filter(is_stream).filter_map(name_of)
}

/// The streams of a super stream.
pub(super) fn streams_of<'a>(definitions: &'a Value, vhost: &str, topic: &str) -> BTreeSet<&'a str> {
    let is_own = |(place, _): &(Place<'_>, &str)| (place.0, place.1) == (vhost, topic);
    bound(definitions).into_iter().filter(is_own).map(|(_, stream)| stream).collect()
}

/// The orders of all partitions, including the missing ones, by virtual host and direct exchange.
type Orders = BTreeMap<(String, String), BTreeSet<i64>>;

pub(super) fn orders(definitions: &Value) -> Orders {
    let of_exchange = |row: &Value| {
        let (vhost, name) = name_of(row)?;
        let missing = rows(&row["arguments"], MISSING_PARTITIONS);
        Some(((vhost.to_owned(), name.to_owned()), missing.filter_map(Value::as_i64).collect()))
    };
    let direct = rows(definitions, "exchanges").filter(|row| row["type"] == "direct");
    let mut all: Orders = direct.filter_map(of_exchange).collect();
    for ((vhost, topic, order), _) in bound(definitions) {
        all.entry((vhost.to_owned(), topic.to_owned())).and_modify(|orders| _ = orders.insert(order));
    }
    all
}

/// Lists these partitions as missing in their exchanges. The cluster removes each from the list when it is bound.
pub(super) fn list_as_missing(definitions: &mut Value, orders: &Orders) {
    for row in definitions.get_mut("exchanges").and_then(Value::as_array_mut).into_iter().flatten() {
        let key = name_of(row).map(|(vhost, name)| (vhost.to_owned(), name.to_owned()));
        let missing = key.and_then(|key| orders.get(&key)).filter(|orders| !orders.is_empty());
        if let Some((arguments, missing)) = row.get_mut("arguments").and_then(Value::as_object_mut).zip(missing) {
            arguments.insert(MISSING_PARTITIONS.to_owned(), missing.iter().copied().collect());
        }
    }
}

/// Lists the partitions as missing that a selection of definitions has left out. `all` are the orders before it.
pub(super) fn list_omitted(selected: &mut Value, mut all: Orders) {
    for ((vhost, topic, order), _) in bound(selected) {
        all.entry((vhost.to_owned(), topic.to_owned())).and_modify(|orders| _ = orders.remove(&order));
    }
    list_as_missing(selected, &all);
}

/// Binds each plain stream of the backup as partition 0 of its topic, if the topic has grown since and lacks that
/// partition. Otherwise the super stream would hide the restored stream.
pub(super) fn bind_first_partitions(backup: &mut Value, cluster: &Value) {
    let saved = orders(backup);
    let existing = bound(cluster);
    let all = orders(cluster);
    let has_lost_first = |vhost: &str, topic: &str| {
        let key = (vhost.to_owned(), topic.to_owned());
        let lowest = existing.iter().find(|(place, _)| (place.0, place.1) == (vhost, topic));
        lowest.is_some_and(|(place, _)| place.2 > 0)
            && all.get(&key).is_some_and(|orders| orders.contains(&0))
            && !saved.contains_key(&key)
    };
    let bindings: Vec<Value> = partitions(backup)
        .into_iter()
        .filter(|&((vhost, topic, _), stream)| topic == stream && has_lost_first(vhost, topic))
        .map(|((vhost, ..), name)| {
            json!({
                "vhost": vhost, "source": name, "destination": name, "destination_type": "queue", "routing_key": "0",
                "arguments": {PARTITION_ORDER: 0},
            })
        })
        .collect();
    if let Some(Value::Array(rows)) = backup.get_mut("bindings") {
        rows.extend(bindings);
    }
}

/// Describes each partition of the backup that would get another number in an existing topic.
fn renumbered(backup: &Value, cluster: &Value) -> Vec<String> {
    let saved = orders(backup);
    let mut merged = orders(cluster);
    let existing = bound(cluster);
    let added: Vec<_> = bound(backup).difference(&existing).map(|(place, _)| *place).collect();
    for (vhost, topic, order) in &added {
        merged.entry(((*vhost).to_owned(), (*topic).to_owned())).and_modify(|orders| _ = orders.insert(*order));
    }
    let conflict = |(vhost, topic, order): Place<'_>| {
        let number = |all: &Orders| Some(all.get(&(vhost.to_owned(), topic.to_owned()))?.range(..order).count());
        let before = number(&saved)?;
        let after = number(&merged)?;
        (before != after).then(|| format!("partition {before} of '{topic}' in vhost '{vhost}' would become {after}"))
    };
    added.into_iter().filter_map(conflict).collect()
}

/// All partitions. A stream that is in no super stream is partition 0 of its own topic.
fn partitions(definitions: &Value) -> BTreeSet<(Place<'_>, &str)> {
    let mut all = bound(definitions);
    let is_bound: BTreeSet<_> = all.iter().map(|((vhost, ..), stream)| (*vhost, *stream)).collect();
    all.extend(
        streams(definitions).filter(|name| !is_bound.contains(name)).map(|(vhost, name)| ((vhost, name, 0), name)),
    );
    all
}

/// Describes each partition of the backup whose messages would end up in another partition or topic of the cluster.
pub(super) fn conflicts(backup: &Value, cluster: &Value) -> Vec<String> {
    let saved = partitions(backup);
    let existing = partitions(cluster);
    let by_place: BTreeMap<_, _> = existing.iter().copied().collect();
    let by_stream: BTreeMap<_, _> = bound(cluster).into_iter().map(|(place, name)| ((place.0, name), place)).collect();
    let conflict = |&(place, stream): &(Place<'_>, &str)| {
        let (vhost, topic, index) = place;
        let there = match (by_place.get(&place), by_stream.get(&(vhost, stream))) {
            (Some(other), _) => format!("it is '{other}'"),
            (None, Some(other)) if !saved.contains(&(*other, stream)) => {
                format!("that is partition {} of '{}'", other.2, other.1)
            }
            (None, _) => return None,
        };
        Some(format!(
            "partition {index} of '{topic}' in vhost '{vhost}' is the stream '{stream}', but in the cluster {there}"
        ))
    };
    saved.difference(&existing).filter_map(conflict).chain(renumbered(backup, cluster)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definitions(plain: &[&str], topic: &str, partitions: &[&str]) -> Value {
        let queue = |name: &&str| json!({"vhost": "/", "name": name, "arguments": {"x-queue-type": "stream"}});
        let binding = |(order, name): (usize, &&str)| json!({"vhost": "/", "source": topic, "destination": name, "destination_type": "queue", "arguments": {PARTITION_ORDER: order}});
        let queues: Vec<_> = plain.iter().chain(partitions).map(queue).collect();
        json!({"queues": queues, "bindings": partitions.iter().enumerate().map(binding).collect::<Vec<_>>()})
    }

    #[test]
    fn a_single_partition_is_restored_only_with_its_number() {
        let topic = |partitions: &[&str], missing: &[i64]| {
            let mut all = definitions(&[], "a", partitions);
            all["exchanges"] =
                json!([{"vhost": "/", "name": "a", "type": "direct", "arguments": {MISSING_PARTITIONS: missing}}]);
            all
        };
        let scope = crate::Scope::new(None, Some(&"a-2".to_owned()));
        let last = crate::definitions::within(topic(&["a-0", "a-1", "a-2"], &[]), &scope);
        assert_eq!(last["exchanges"][0]["arguments"][MISSING_PARTITIONS], json!([0, 1]));
        assert!(conflicts(&last, &json!({})).is_empty() && conflicts(&last, &topic(&["a-0"], &[1])).is_empty());
        assert_eq!(conflicts(&last, &topic(&["a-0"], &[])), ["partition 2 of 'a' in vhost '/' would become 1"]);
    }

    #[test]
    fn only_partitions_that_would_change_their_place_conflict() {
        let single = definitions(&["a"], "a", &[]);
        let grown = definitions(&[], "a", &["a", "a-1"]);
        let created = definitions(&[], "a", &["a-0", "a-1"]);
        let numbered = definitions(&["a-1"], "a", &[]);
        for (backup, cluster, count) in [
            (&grown, &json!({}), 0),
            (&grown, &grown, 0),
            (&single, &grown, 0),
            (&grown, &single, 0),
            (&grown, &created, 1),
            (&single, &created, 1),
            (&created, &single, 1),
            (&numbered, &created, 1),
        ] {
            assert_eq!(conflicts(backup, cluster).len(), count, "{backup} into {cluster}");
        }
    }
}
