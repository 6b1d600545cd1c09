//! A map from offsets that is fastest when they are inserted and removed in ascending order, as deliveries usually are.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct OffsetMap<T> {
    /// Ascending. A removed value leaves a hole until it reaches the front, or holes are the majority.
    ordered: VecDeque<(u64, Option<T>)>,
    holes: usize,
    /// Offsets that were inserted below the end of `ordered`, and are not in it.
    others: FxHashMap<u64, T>,
}

impl<T> Default for OffsetMap<T> {
    fn default() -> Self {
        Self { ordered: VecDeque::new(), holes: 0, others: FxHashMap::default() }
    }
}

impl<T> OffsetMap<T> {
    pub(super) fn len(&self) -> usize {
        self.ordered.len() - self.holes + self.others.len()
    }

    #[inline]
    fn position(&self, offset: u64) -> Option<usize> {
        let distance = offset.checked_sub(self.ordered.front()?.0)? as usize;
        match self.ordered.get(distance) {
            Some((found, _)) if *found == offset => Some(distance),
            _ => self.ordered.binary_search_by_key(&offset, |(offset, _)| *offset).ok(),
        }
    }

    #[inline]
    pub(super) fn get(&self, offset: u64) -> Option<&T> {
        self.position(offset).map_or_else(|| self.others.get(&offset), |nth| self.ordered[nth].1.as_ref())
    }

    #[inline]
    pub(super) fn get_mut(&mut self, offset: u64) -> Option<&mut T> {
        match self.position(offset) {
            Some(nth) => self.ordered[nth].1.as_mut(),
            None => self.others.get_mut(&offset),
        }
    }

    /// In no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        let ordered = self.ordered.iter().filter_map(|(offset, value)| Some((*offset, value.as_ref()?)));
        ordered.chain(self.others.iter().map(|(offset, value)| (*offset, value)))
    }

    /// Returns the previous value.
    #[inline]
    pub(super) fn insert(&mut self, offset: u64, value: T) -> Option<T> {
        if self.ordered.back().is_none_or(|(last, _)| *last < offset) {
            self.ordered.push_back((offset, Some(value)));
            return if self.others.is_empty() { None } else { self.others.remove(&offset) };
        }
        let Some(nth) = self.position(offset) else { return self.others.insert(offset, value) };
        let previous = self.ordered[nth].1.replace(value);
        self.holes -= usize::from(previous.is_none());
        previous
    }

    #[inline]
    pub(super) fn remove(&mut self, offset: u64) -> Option<T> {
        let Some(nth) = self.position(offset) else { return self.others.remove(&offset) };
        let value = self.ordered[nth].1.take()?;
        self.holes += 1;
        while self.ordered.pop_front_if(|(_, value)| value.is_none()).is_some() {
            self.holes -= 1;
        }
        if self.holes * 2 > self.ordered.len() {
            self.ordered.retain(|(_, value)| value.is_some());
            self.holes = 0;
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_map(steps in prop::collection::vec((any::<bool>(), 0..24u64), 0..200)) {
            let mut map = OffsetMap::default();
            let mut model = BTreeMap::new();
            for (value, (inserts, offset)) in steps.into_iter().enumerate() {
                prop_assert_eq!(map.get_mut(offset), model.get_mut(&offset));
                if inserts {
                    prop_assert_eq!(map.insert(offset, value), model.insert(offset, value));
                } else {
                    prop_assert_eq!(map.remove(offset), model.remove(&offset));
                }
                prop_assert_eq!((map.len(), map.get(offset)), (model.len(), model.get(&offset)));
                prop_assert!(map.ordered.len() <= 2 * map.len());
                prop_assert_eq!(&map.iter().map(|(offset, value)| (offset, *value)).collect::<BTreeMap<_, _>>(), &model);
            }
        }
    }
}
