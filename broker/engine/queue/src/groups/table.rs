//! The groups by their hashes. They are stored in a dense list, because the empty buckets of a hash map would double
//! their size.

use hashbrown::HashTable;
use serde::{Deserialize, Serialize, Serializer};
use warren_ranges::PackedList;

use super::Group;

/// Spreads the bits of a group's hash. Those of a partition's groups are not uniform.
const fn spread(hash: u64) -> u64 {
    hash.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26)
}

#[derive(Debug, Default, Deserialize)]
#[serde(from = "PackedList<Group>")]
pub(super) struct Table {
    groups: PackedList<Group>,
    /// Indexes into `groups`.
    places: HashTable<u32>,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    /// All groups, in no order.
    pub(super) fn iter(&self) -> impl Iterator<Item = Group> {
        self.groups.iter()
    }

    pub(super) fn capacity(&self) -> usize {
        self.places.capacity()
    }

    fn place(&self, hash: u64) -> Option<usize> {
        let matches = |place: &u32| self.groups.at(*place as usize).hash == hash;
        self.places.find(spread(hash), matches).map(|place| *place as usize)
    }

    pub(super) fn get(&self, hash: u64) -> Option<Group> {
        self.place(hash).map(|place| self.groups.at(place))
    }

    pub(super) fn get_mut(&mut self, hash: u64) -> Option<&mut Group> {
        self.place(hash).map(|place| self.groups.at_mut(place))
    }

    pub(super) fn for_each_mut(&mut self, change: impl Fn(&mut Group)) {
        (0..self.len()).for_each(|place| change(self.groups.at_mut(place)));
    }

    pub(super) fn get_or_insert_with(&mut self, hash: u64, new: impl FnOnce() -> Group) -> &mut Group {
        let place = self.place(hash).unwrap_or_else(|| {
            if self.places.len() == self.places.capacity() {
                self.reindex(self.len() * 3 / 2 + 1);
            }
            let place = self.groups.len();
            let groups = &mut self.groups;
            groups.push_back(new());
            self.places.insert_unique(spread(hash), place as u32, |place| spread(groups.at(*place as usize).hash));
            place
        });
        self.groups.at_mut(place)
    }

    pub(super) fn remove(&mut self, hash: u64) {
        let found = self.places.find_entry(spread(hash), |place| self.groups.at(*place as usize).hash == hash);
        let Ok((place, _)) = found.map(hashbrown::hash_table::OccupiedEntry::remove) else { return };
        if let Some(moved) = self.groups.pop_back().filter(|moved| moved.hash != hash) {
            *self.groups.at_mut(place as usize) = moved;
            if let Some(old) = self.places.find_mut(spread(moved.hash), |old| *old as usize == self.groups.len()) {
                *old = place;
            }
        }
    }

    /// Keeps room for about twice as many groups as there are.
    pub(super) fn shrink(&mut self) {
        self.groups.shrink();
        if self.capacity() > self.len() * 4 {
            self.reindex(self.len() * 2);
        }
    }

    /// Resizes the index. The hash table itself would read the groups in random order, and they may be on disk.
    fn reindex(&mut self, capacity: usize) {
        self.places = HashTable::with_capacity(capacity);
        let hash_of = |place: &u32| spread(self.groups.at(*place as usize).hash);
        for (place, group) in (0..).zip(self.groups.iter()) {
            self.places.insert_unique(spread(group.hash), place, hash_of);
        }
    }
}

impl From<PackedList<Group>> for Table {
    fn from(groups: PackedList<Group>) -> Self {
        let mut table = Self { groups, places: HashTable::new() };
        table.reindex(table.len());
        table
    }
}

impl Serialize for Table {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.groups.serialize(serializer)
    }
}
