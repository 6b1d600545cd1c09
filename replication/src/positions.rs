//! The stored positions of named consumers (§4.10).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::Offset;

/// The point at which a consumer or a group resumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredPosition {
    /// The next offset to read. It is not checked against the log.
    pub offset: Offset,
    /// Opaque to the queue.
    pub metadata: Bytes,
    /// When the leader stored it, in milliseconds since 1970.
    pub time: u64,
    /// The author. Any value but the default requires storage format 4.
    pub author: Author,
}

/// The origin of a position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Author {
    /// A hash of the name of the user who has created the position; 0 if that is unknown.
    pub user: u32,
    /// The permission under which it was written.
    pub role: Role,
}

/// The permission under which a position is written. The numbers are part of the storage format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    /// The user has the permission for the position's name, or is unknown.
    #[default]
    Permitted = 0,
    /// The user may only read the stream. Groups ignore such a position.
    Reader = 1,
    /// A Kafka group has committed the position. A user who may only read cannot change it.
    Group = 2,
}

impl Author {
    /// The user with this name.
    #[must_use]
    pub fn named(user: &str, role: Role) -> Self {
        Self { user: crc_fast::crc32_iscsi(user.as_bytes()).max(1), role }
    }

    /// The author that a position has after `self` overwrites it; `None` if that is not allowed.
    #[must_use]
    pub const fn over(self, before: Self) -> Option<Self> {
        match (self.role, before.role) {
            (Role::Reader, Role::Group) => None,
            (_, Role::Group) => Some(before),
            (role, _) => Some(Self { role, ..before }),
        }
    }
}

/// The positions of a queue, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Positions {
    by_name: BTreeMap<Bytes, StoredPosition>,
    /// The number of positions of each [`Author::user`] that has any.
    by_user: BTreeMap<u32, usize>,
    metadata_bytes: usize,
}

impl Positions {
    /// The position with this name.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&StoredPosition> {
        self.by_name.get(name)
    }

    /// All positions, by ascending name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Bytes, &StoredPosition)> {
        self.by_name.iter()
    }

    /// The positions whose names begin with `prefix`, by ascending name.
    pub fn with_prefix(&self, prefix: &Bytes) -> impl Iterator<Item = (&Bytes, &StoredPosition)> {
        self.by_name.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(prefix))
    }

    /// The number of positions that this [user](Author::user) has created.
    #[must_use]
    pub fn created_by(&self, user: u32) -> usize {
        self.by_user.get(&user).copied().unwrap_or(0)
    }

    /// The size of all metadata, in bytes.
    #[must_use]
    pub fn metadata_bytes(&self) -> usize {
        self.metadata_bytes
    }

    pub(crate) fn set(&mut self, name: &Bytes, position: Option<&StoredPosition>) {
        let before = match position {
            Some(position) => {
                self.metadata_bytes += position.metadata.len();
                *self.by_user.entry(position.author.user).or_default() += 1;
                self.by_name.insert(name.clone(), position.clone())
            }
            None => self.by_name.remove(name),
        };
        let Some(before) = before else { return };
        self.metadata_bytes -= before.metadata.len();
        if let Entry::Occupied(mut count) = self.by_user.entry(before.author.user) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
