//! Compares the partitions of a backup's topics with those of a cluster. Messages are restored by the names of their
//! streams, and those names depend on the order in which topics were created and grown.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The argument of a binding that makes its stream a partition.
const PARTITION_ORDER: &str = "x-stream-partition-order";

/// A virtual host, a topic and the number of a partition.
type Place<'a> = (&'a str, &'a str, i64);

fn rows<'a>(definitions: &'a Value, kind: &str) -> impl Iterator<Item = &'a Value> {
    definitions[kind].as_array().into_iter().flatten()
}

/// The partitions of super streams, with their streams.
fn bound(definitions: &Value) -> BTreeSet<(Place<'_>, &str)> {
    fn partition(row: &Value) -> Option<(Place<'_>, &str)> {
        let order = &row["arguments"][PARTITION_ORDER];
        let order = order.as_i64().or_else(|| order.as_str()?.parse().ok())?;
        Some(((row["vhost"].as_str()?, row["source"].as_str()?, order), row["destination"].as_str()?))
    }
    rows(definitions, "bindings").filter_map(partition).collect()
}

/// All partitions. A stream that is in no super stream is partition 0 of its own topic.
fn partitions(definitions: &Value) -> BTreeSet<(Place<'_>, &str)> {
    let mut all = bound(definitions);
    let is_bound: BTreeSet<_> = all.iter().map(|((vhost, ..), stream)| (*vhost, *stream)).collect();
    let streams = rows(definitions, "queues")
        .filter(|row| row["arguments"]["x-queue-type"] == "stream" || row["type"] == "stream");
    let names = streams.filter_map(|row| row["vhost"].as_str().zip(row["name"].as_str()));
    all.extend(names.filter(|name| !is_bound.contains(name)).map(|(vhost, name)| ((vhost, name, 0), name)));
    all
}

/// Describes each partition of the backup whose messages would end up in another partition or topic of the cluster.
pub(super) fn conflicts(backup: &Value, cluster: &Value) -> Vec<String> {
    let (saved, existing) = (partitions(backup), partitions(cluster));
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
    saved.difference(&existing).filter_map(conflict).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definitions(plain: &[&str], topic: &str, partitions: &[&str]) -> Value {
        let queue = |name: &&str| json!({"vhost": "/", "name": name, "arguments": {"x-queue-type": "stream"}});
        let binding = |(order, name): (usize, &&str)| json!({"vhost": "/", "source": topic, "destination": name, "arguments": {PARTITION_ORDER: order}});
        let queues: Vec<_> = plain.iter().chain(partitions).map(queue).collect();
        json!({"queues": queues, "bindings": partitions.iter().enumerate().map(binding).collect::<Vec<_>>()})
    }

    #[test]
    fn only_partitions_that_would_change_their_place_conflict() {
        let (single, grown) = (definitions(&["a"], "a", &[]), definitions(&[], "a", &["a", "a-1"]));
        let (created, numbered) = (definitions(&[], "a", &["a-0", "a-1"]), definitions(&["a-1"], "a", &[]));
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
