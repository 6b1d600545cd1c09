//! The message groups of a queue.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// `GET /api/queues/{vhost}/{name}/groups`: the groups with the most and with the oldest messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageGroups {
    /// The number of groups that have messages in the queue.
    pub groups: u64,
    /// The groups with the most messages, in descending order.
    pub deepest: Vec<GroupRow>,
    /// The groups with the oldest messages, oldest first.
    pub oldest: Vec<GroupRow>,
}

/// One message group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRow {
    /// The group's name, truncated to 255 bytes.
    pub name: String,
    /// The number of its messages in the queue, delivered or not.
    pub messages: u64,
    /// When its first message was published, in seconds since 1970.
    pub oldest: u64,
    /// The state of its first message: `ready`, `unacknowledged`, `delayed` or `leaving`.
    pub state: String,
}

impl MessageGroups {
    /// Adds the groups of another partition, and keeps the first `limit` of each list.
    pub fn merge(&mut self, other: Self, limit: usize) {
        self.groups += other.groups;
        self.deepest.extend(other.deepest);
        self.deepest.sort_by_key(|group| Reverse(group.messages));
        self.deepest.truncate(limit);
        self.oldest.extend(other.oldest);
        self.oldest.sort_by_key(|group| group.oldest);
        self.oldest.truncate(limit);
    }
}
