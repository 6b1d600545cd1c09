//! An ordered set that takes little more memory than its elements. A `BTreeSet` takes up to twice as much, and a hash
//! table stalls its thread while it grows.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{Hash, Hasher};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Element;
use crate::chunks::{Chunk, Chunks, Cursor};

/// The number of elements that one call of [`PackedSet::sweep`] examines.
const SWEEP_STEP: usize = 4;

/// An ordered set of small elements, stored in sorted chunks. Operations at either end take constant time.
#[derive(Clone)]
pub struct PackedSet<T> {
    chunks: Chunks<T>,
    len: usize,
}

impl<T> Default for PackedSet<T> {
    fn default() -> Self {
        Self { chunks: Chunks::default(), len: 0 }
    }
}

impl<T: Element + Ord> PackedSet<T> {
    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The lowest element.
    #[inline]
    #[must_use]
    pub fn first(&self) -> Option<T> {
        self.chunks.first()
    }

    /// The highest element.
    #[inline]
    #[must_use]
    pub fn last(&self) -> Option<T> {
        self.chunks.last()
    }

    /// The lowest element that is not below `from`.
    #[must_use]
    pub fn first_from(&self, from: T) -> Option<T> {
        self.get(self.search(|element| *element < from))
    }

    /// All elements, ascending.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = T> + '_ {
        self.chunks.iter()
    }

    /// The elements that are not below `from`, ascending.
    pub fn iter_from(&self, from: T) -> impl Iterator<Item = T> + '_ {
        self.iter_at(self.search(|element| *element < from))
    }

    /// Adds an element. Returns false if it was present.
    pub fn insert(&mut self, element: T) -> bool {
        let cursor = self.search(|other| *other < element);
        let is_new = self.get(cursor) != Some(element);
        if is_new {
            self.insert_at(cursor, element);
        }
        is_new
    }

    /// Removes an element. Returns false if it was absent.
    pub fn remove(&mut self, element: T) -> bool {
        self.take_from(element, |found| *found == element).is_some()
    }

    /// Removes and returns the lowest element that is not below `from`, if it `matches`.
    pub fn take_from(&mut self, from: T, matches: impl FnOnce(&T) -> bool) -> Option<T> {
        let cursor = self.search(|other| *other < from);
        self.get(cursor).filter(matches).inspect(|_| _ = self.remove_at(cursor))
    }

    /// Removes and returns the lowest element.
    pub fn pop_first(&mut self) -> Option<T> {
        self.first().inspect(|_| _ = self.remove_at(Cursor::default()))
    }

    /// Examines the next few elements after `position`, wrapping around at the end, and removes those that `is_needed`
    /// rejects.
    pub fn sweep(&mut self, position: &mut Option<T>, is_needed: impl Fn(T) -> bool) {
        let mut cursor = self.search(|element| Some(*element) <= *position);
        for _ in 0..SWEEP_STEP {
            *position = self.get(cursor);
            let Some(element) = *position else { return };
            cursor = if is_needed(element) { self.after(cursor) } else { self.remove_at(cursor) };
        }
    }

    /// The position of the first element for which `is_before` is false.
    #[inline]
    pub(crate) fn search(&self, is_before: impl Fn(&T) -> bool) -> Cursor {
        self.chunks.search(is_before)
    }

    #[inline]
    pub(crate) fn get(&self, cursor: Cursor) -> Option<T> {
        self.chunks.get(cursor)
    }

    /// Replaces an element with one that has the same position in the order.
    #[inline]
    pub(crate) fn set(&mut self, cursor: Cursor, element: T) {
        self.chunks.load(cursor.chunk)[cursor.index] = element;
    }

    /// The position after an element.
    #[inline]
    pub(crate) fn after(&self, cursor: Cursor) -> Cursor {
        self.normalize(Cursor { index: cursor.index + 1, ..cursor })
    }

    #[inline]
    fn normalize(&self, cursor: Cursor) -> Cursor {
        let is_between_chunks =
            cursor.chunk + 1 < self.chunks.count() && cursor.index == self.chunks.len_of(cursor.chunk);
        if is_between_chunks { Cursor { chunk: cursor.chunk + 1, index: 0 } } else { cursor }
    }

    pub(crate) fn iter_at(&self, mut cursor: Cursor) -> impl Iterator<Item = T> + '_ {
        std::iter::from_fn(move || self.get(cursor).inspect(|_| cursor = self.after(cursor)))
    }

    /// Inserts an element that belongs at this position.
    pub(crate) fn insert_at(&mut self, Cursor { mut chunk, mut index }: Cursor, element: T) {
        let capacity = Chunk::<T>::CAPACITY;
        if self.chunks.count() == 0 {
            self.chunks.insert(0, VecDeque::new());
        }
        if self.chunks.len_of(chunk) == capacity {
            // Ascending inserts leave full chunks behind.
            let at = if index == capacity { capacity } else { capacity / 2 };
            let lower = self.chunks.load(chunk);
            let upper = lower.split_off(at);
            lower.shrink_to_fit();
            self.chunks.insert(chunk + 1, upper);
            if index >= at {
                chunk += 1;
                index -= at;
            }
        }
        let elements = self.chunks.load(chunk);
        if elements.len() == elements.capacity() {
            elements.reserve_exact(elements.len().min(capacity / 8).max(2).min(capacity - elements.len()));
        }
        elements.insert(index, element);
        self.len += 1;
    }

    /// Removes an element, and returns the position of the next one.
    pub(crate) fn remove_at(&mut self, cursor: Cursor) -> Cursor {
        let elements = self.chunks.load(cursor.chunk);
        elements.remove(cursor.index);
        self.len -= 1;
        if elements.capacity() > elements.len() * 2 + 8 {
            elements.shrink_to(elements.len() + 4);
        }
        if !elements.is_empty() || self.len == 0 {
            let cursor = self.merge_around(cursor);
            return self.normalize(cursor);
        }
        self.chunks.remove(cursor.chunk);
        if cursor.chunk < self.chunks.count() { cursor } else { self.search(|_| true) }
    }

    /// Merges the cursor's chunk with a neighbour if together they fill at most half of a page. Returns the updated
    /// cursor.
    #[inline]
    fn merge_around(&mut self, cursor: Cursor) -> Cursor {
        let is_sparse = |lower: &usize| {
            lower + 1 < self.chunks.count()
                && self.chunks.len_of(*lower) + self.chunks.len_of(lower + 1) <= Chunk::<T>::CAPACITY / 2
        };
        let Some(lower) = cursor.chunk.checked_sub(1).filter(is_sparse).or(Some(cursor.chunk).filter(is_sparse)) else {
            return cursor;
        };
        let skipped = if lower < cursor.chunk { self.chunks.len_of(lower) } else { 0 };
        let upper = std::mem::take(self.chunks.load(lower + 1));
        self.chunks.remove(lower + 1);
        let elements = self.chunks.load(lower);
        elements.reserve_exact(upper.len());
        elements.extend(upper);
        Cursor { chunk: lower, index: skipped + cursor.index }
    }
}

impl<T: Element + Ord> FromIterator<T> for PackedSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        let mut set = Self::default();
        elements.into_iter().for_each(|element| _ = set.insert(element));
        set
    }
}

impl<T: Element + Ord> PartialEq for PackedSet<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<T: Element + Ord> Eq for PackedSet<T> {}

impl<T: Element + Ord + Hash> Hash for PackedSet<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        self.iter().for_each(|element| element.hash(state));
    }
}

impl<T: Element + Ord + fmt::Debug> fmt::Debug for PackedSet<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.iter()).finish()
    }
}

impl<T: Element + Ord + Serialize> Serialize for PackedSet<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut sequence = serializer.serialize_seq(Some(self.len))?;
        self.iter().try_for_each(|element| serde::ser::SerializeSeq::serialize_element(&mut sequence, &element))?;
        serde::ser::SerializeSeq::end(sequence)
    }
}

impl<'de, T: Element + Ord + Deserialize<'de>> Deserialize<'de> for PackedSet<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(Self::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::{MemoryPages, Pager, spilled_bytes};

    proptest! {
        #[test]
        fn behaves_like_a_b_tree(operations in proptest::collection::vec((0..6, 0u8..60), 0..300)) {
            Pager::spill_on_this_thread(MemoryPages::default());
            let mut set = PackedSet::default();
            let mut model = BTreeSet::new();
            for (kind, value) in operations {
                match kind {
                    0..=2 => prop_assert_eq!(set.insert(value), model.insert(value)),
                    3 | 4 => prop_assert_eq!(set.remove(value), model.remove(&value)),
                    _ => prop_assert_eq!(set.pop_first(), model.pop_first()),
                }
                prop_assert!(set.iter_from(value).eq(model.range(value..).copied()));
                prop_assert_eq!((set.len(), set.last()), (model.len(), model.last().copied()));
            }
            prop_assert_eq!(&set, &model.into_iter().collect());
            while set.pop_first().is_some() {}
            prop_assert!(set.chunks.allocated() <= 4 * size_of::<Chunk<u8>>() + 8 && spilled_bytes() == 0);
        }
    }
}
