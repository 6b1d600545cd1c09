//! The groups by their hashes. They lie in a dense list, because the spare places of a hash map would double their size.

use hashbrown::HashTable;
use serde::{Deserialize, Serialize};

use super::Group;

/// Spreads the bits of a group's hash. Those of a partition's groups are not uniform.
const fn spread(hash: u64) -> u64 {
    hash.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26)
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Group>", into = "Vec<Group>")]
pub(super) struct Table {
    groups: Vec<Group>,
    /// Indexes into `groups`.
    places: HashTable<u32>,
}

impl Table {
    /// All groups, in no order.
    pub(super) fn all(&self) -> &[Group] {
        &self.groups
    }

    pub(super) fn capacity(&self) -> usize {
        self.groups.capacity()
    }

    fn place(&self, hash: u64) -> Option<usize> {
        self.places.find(spread(hash), |place| self.groups[*place as usize].hash == hash).map(|place| *place as usize)
    }

    pub(super) fn get(&self, hash: u64) -> Option<&Group> {
        self.place(hash).map(|place| &self.groups[place])
    }

    pub(super) fn get_mut(&mut self, hash: u64) -> Option<&mut Group> {
        self.place(hash).map(|place| &mut self.groups[place])
    }

    pub(super) fn get_or_insert_with(&mut self, hash: u64, new: impl FnOnce() -> Group) -> &mut Group {
        let place = self.place(hash).unwrap_or_else(|| {
            let (place, groups) = (self.groups.len(), &mut self.groups);
            groups.push(new());
            self.places.insert_unique(spread(hash), place as u32, |place| spread(groups[*place as usize].hash));
            place
        });
        &mut self.groups[place]
    }

    pub(super) fn remove(&mut self, hash: u64) {
        let found = self.places.find_entry(spread(hash), |place| self.groups[*place as usize].hash == hash);
        let Ok((place, _)) = found.map(hashbrown::hash_table::OccupiedEntry::remove) else { return };
        self.groups.swap_remove(place as usize);
        if let Some(moved) = self.groups.get(place as usize)
            && let Some(old) = self.places.find_mut(spread(moved.hash), |old| *old as usize == self.groups.len())
        {
            *old = place;
        }
    }

    /// Keeps room for twice as many groups as there are.
    pub(super) fn shrink(&mut self) {
        self.groups.shrink_to(self.groups.len() * 2);
        self.places.shrink_to(self.groups.len() * 2, |place| spread(self.groups[*place as usize].hash));
    }
}

impl From<Vec<Group>> for Table {
    fn from(groups: Vec<Group>) -> Self {
        let mut table = Self::default();
        groups.into_iter().for_each(|group| _ = table.get_or_insert_with(group.hash, || group));
        table
    }
}

impl From<Table> for Vec<Group> {
    fn from(table: Table) -> Self {
        table.groups
    }
}
