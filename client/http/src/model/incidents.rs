//! The JSON types of integrity incidents.

use serde::{Deserialize, Serialize};

/// The unacknowledged incidents of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentsView {
    /// The incidents, oldest first.
    pub incidents: Vec<IncidentRow>,
    /// The nodes that are down or did not answer. Their incidents are missing.
    pub unanswered: Vec<String>,
}

/// All unacknowledged occurrences of one kind, in one queue, on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentRow {
    /// The ID by which it is acknowledged.
    pub id: String,
    /// The node that recorded it.
    pub node: String,
    /// `suspected-loss`, `violated-invariant` or `skipped-data`.
    pub kind: String,
    /// The virtual host of the queue, if it is known.
    pub vhost: Option<String>,
    /// The queue's name, or its number if the name is unknown. `None` if the incident concerns no single queue.
    pub queue: Option<String>,
    /// The description of the first occurrence.
    pub text: String,
    /// The number of occurrences.
    pub count: u64,
    /// The time of the first occurrence, in milliseconds since 1970.
    pub first_at: u64,
    /// The time of the last occurrence, in milliseconds since 1970.
    pub last_at: u64,
}
