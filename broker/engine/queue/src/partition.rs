//! The place of a queue among the partitions that share its name.

use serde::{Deserialize, Serialize};

/// One partition of a queue. The default is a queue without partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Its number, from 0.
    pub index: u16,
    /// The number of partitions, at least 1.
    pub count: u16,
    /// Set for partition 0 if its leader is to ask the catalog for this higher count.
    pub wanted: Option<u16>,
    /// The count was raised, and the catalog waits until this partition has no messages of groups that have moved.
    pub is_clearing: bool,
}

impl Default for Partition {
    fn default() -> Self {
        Self { index: 0, count: 1, wanted: None, is_clearing: false }
    }
}

impl Partition {
    /// Whether the queue has more than one partition.
    #[must_use]
    pub const fn is_partitioned(&self) -> bool {
        self.count > 1
    }

    /// The partition of the group with this hash. A higher count moves groups only to the added partitions.
    #[must_use]
    pub fn of_group(&self, group: u64) -> u16 {
        jump_hash(group, self.count.into()) as u16
    }

    /// Whether the group with this hash belongs to this partition.
    #[must_use]
    pub fn owns(&self, group: u64) -> bool {
        self.of_group(group) == self.index
    }
}

/// Jump consistent hash (Lamping, Veach): a bucket below `buckets`, which is not 0. It decides where stored messages
/// are, so it must never change.
#[must_use]
pub fn jump_hash(mut key: u64, buckets: u64) -> u64 {
    let mut bucket = 0;
    let mut next = 0;
    while next < buckets {
        bucket = next;
        key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        next = ((bucket + 1) as f64 * ((1u64 << 31) as f64 / ((key >> 33) + 1) as f64)) as u64;
    }
    bucket
}
