//! Keeps Kafka Connect from waiting for a node that has left the cluster.
//!
//! Java's admin client caches the leader of each partition. If that broker vanishes from the metadata, the next call times
//! out (KAFKA-20673), which stalls a worker for a minute per internal topic. Any node serves any partition, so Connect's
//! admin clients get one leader that never vanishes: a virtual broker at the address of the node that responds. Other
//! clients get the real leaders, because tools display them.

use warren_kafka::messages::metadata::{Broker, Response};

/// The first ID above those of nodes.
const ID: i32 = 1_000_000_000;

/// Whether this is the ID of an admin client that reads the offsets of a worker or a connector.
pub(crate) fn is_needed_by(client_id: &str) -> bool {
    client_id.ends_with("shared-admin") || client_id.starts_with("connector-adminclient-")
}

/// Adds the virtual broker as an alias of the broker `own_id`, and makes it the leader of all partitions that have one.
pub(crate) fn add(response: &mut Response, own_id: i32) {
    let own = response.brokers.iter().find(|broker| broker.node_id == own_id);
    let Some(real) = own.or(response.brokers.first()).cloned() else { return };
    response.brokers.push(Broker { node_id: ID, ..real });
    let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    for partition in partitions.filter(|partition| partition.leader_id >= 0) {
        partition.leader_id = ID;
    }
}
