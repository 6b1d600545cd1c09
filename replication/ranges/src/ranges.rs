//! A set of numbers, stored as disjoint ranges. It is used for live offsets, ready messages and accepted sequences. Its
//! cost depends on the number of ranges, not on the number of elements.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::ser::{SerializeMap, SerializeStruct};
use serde::{Deserialize, Serialize, Serializer};

use crate::PackedSet;
use crate::chunks::Cursor;

/// A set of `u64` as disjoint, non-adjacent half-open ranges. Each takes about 18 bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(from = "Serialized")]
pub struct RangeSet {
    /// Start and exclusive end.
    ranges: PackedSet<(u64, u64)>,
    /// The number of elements.
    len: u64,
}

/// The form that backups and the messages between sites contain.
#[derive(Deserialize)]
struct Serialized {
    ranges: BTreeMap<u64, u64>,
    #[serde(rename = "len")]
    _len: u64,
}

impl From<Serialized> for RangeSet {
    fn from(set: Serialized) -> Self {
        set.ranges.into_iter().map(|(start, end)| start..end).collect()
    }
}

/// Writes the form of `Serialized` without a copy of the ranges, which may not fit into memory.
impl Serialize for RangeSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Serialized", 2)?;
        fields.serialize_field("ranges", &AsMap(&self.ranges))?;
        fields.serialize_field("len", &self.len)?;
        fields.end()
    }
}

struct AsMap<'a>(&'a PackedSet<(u64, u64)>);

impl Serialize for AsMap<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        self.0.iter().try_for_each(|(start, end)| map.serialize_entry(&start, &end))?;
        map.end()
    }
}

impl RangeSet {
    /// The empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The number of ranges, which determines the memory use.
    #[must_use]
    pub fn fragments(&self) -> usize {
        self.ranges.len()
    }

    /// The lowest number.
    #[inline]
    #[must_use]
    pub fn first(&self) -> Option<u64> {
        self.ranges.first().map(|(start, _)| start)
    }

    /// The highest number.
    #[must_use]
    pub fn last(&self) -> Option<u64> {
        self.ranges.last().map(|(_, end)| end - 1)
    }

    /// The first range that contains the number or lies above it.
    #[inline]
    fn find(&self, value: u64) -> Cursor {
        self.ranges.search(|(_, end)| *end <= value)
    }

    /// Whether the set contains the number.
    #[must_use]
    pub fn contains(&self, value: u64) -> bool {
        self.first_from(value) == Some(value)
    }

    /// Adds all numbers of the range.
    pub fn insert(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let mut cursor = self.ranges.search(|(_, end)| *end < range.start);
        let mut start = range.start;
        let mut end = range.end;
        let touches = |(other, _): &(u64, u64)| *other <= range.end;
        while let Some((other, other_end)) = self.ranges.get(cursor).filter(touches) {
            start = start.min(other);
            end = end.max(other_end);
            self.len -= other_end - other;
            if !self.ranges.get(self.ranges.after(cursor)).as_ref().is_some_and(touches) {
                self.len += end - start;
                return self.ranges.set(cursor, (start, end));
            }
            cursor = self.ranges.remove_at(cursor);
        }
        self.len += end - start;
        self.ranges.insert_at(cursor, (start, end));
    }

    /// Removes all numbers of the range.
    pub fn remove(&mut self, range: Range<u64>) {
        self.take(range, |_| {});
    }

    /// Removes all numbers of the range. Passes those that were in the set to `removed`, as
    /// ascending ranges.
    pub fn take(&mut self, range: Range<u64>, mut removed: impl FnMut(Range<u64>)) {
        if range.is_empty() {
            return;
        }
        let mut cursor = self.find(range.start);
        while let Some((start, end)) = self.ranges.get(cursor).filter(|(start, _)| *start < range.end) {
            let gone = start.max(range.start)..end.min(range.end);
            self.len -= gone.end - gone.start;
            removed(gone);
            if end > range.end {
                self.ranges.set(cursor, (range.end, end));
                if start < range.start {
                    self.ranges.insert_at(cursor, (start, range.start));
                }
                return;
            }
            cursor = if start < range.start {
                self.ranges.set(cursor, (start, range.start));
                self.ranges.after(cursor)
            } else {
                self.ranges.remove_at(cursor)
            };
        }
    }

    /// The ranges, ascending.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Range<u64>> + '_ {
        self.ranges.iter().map(|(start, end)| start..end)
    }

    /// The parts of the ranges at or above `from`, ascending.
    pub fn iter_from(&self, from: u64) -> impl Iterator<Item = Range<u64>> + '_ {
        self.ranges.iter_at(self.find(from)).map(move |(start, end)| start.max(from)..end)
    }

    /// The lowest number that is not below `from`.
    #[inline]
    #[must_use]
    pub fn first_from(&self, from: u64) -> Option<u64> {
        self.ranges.get(self.find(from)).map(|(start, _)| start.max(from))
    }

    /// The number of elements below `value`.
    #[must_use]
    pub fn len_below(&self, value: u64) -> u64 {
        self.iter().take_while(|range| range.start < value).map(|range| value.min(range.end) - range.start).sum()
    }

    /// Removes and returns the lowest number.
    pub fn pop_first(&mut self) -> Option<u64> {
        self.first().inspect(|first| _ = self.remove_one(*first))
    }

    /// Adds one number. Returns false if it was already present.
    pub fn insert_one(&mut self, value: u64) -> bool {
        let before = self.len;
        self.insert(value..value + 1);
        self.len != before
    }

    /// Removes one number. Returns false if it was absent.
    pub fn remove_one(&mut self, value: u64) -> bool {
        let before = self.len;
        self.remove(value..value + 1);
        self.len != before
    }
}

impl FromIterator<Range<u64>> for RangeSet {
    fn from_iter<T: IntoIterator<Item = Range<u64>>>(ranges: T) -> Self {
        let mut set = Self::new();
        for range in ranges {
            set.insert(range);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::single_range_in_vec_init)]

    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Op {
        Insert(Range<u64>),
        Remove(Range<u64>),
        InsertOne(u64),
        RemoveOne(u64),
        PopFirst,
    }

    fn op() -> impl Strategy<Value = Op> {
        (0..5, 0u64..200, 0u64..12).prop_map(|(kind, start, length)| match kind {
            0 => Op::Insert(start..start + length),
            1 => Op::Remove(start..start + length),
            2 => Op::InsertOne(start),
            3 => Op::RemoveOne(start),
            _ => Op::PopFirst,
        })
    }

    proptest! {
        #[test]
        fn behaves_like_a_set_of_numbers(ops in proptest::collection::vec(op(), 0..150), from in 0u64..210) {
            crate::Pager::spill_on_this_thread(crate::MemoryPages::default());
            let mut set = RangeSet::new();
            let mut model = BTreeSet::new();
            for op in ops {
                match op {
                    Op::Insert(range) => {
                        model.extend(range.clone());
                        set.insert(range);
                    }
                    Op::Remove(range) => {
                        let mut gone = Vec::new();
                        set.take(range.clone(), |part| gone.extend(part));
                        let expected: Vec<u64> = model.iter().copied().filter(|v| range.contains(v)).collect();
                        prop_assert_eq!(gone, expected);
                        model.retain(|v| !range.contains(v));
                    }
                    Op::InsertOne(value) => prop_assert_eq!(set.insert_one(value), model.insert(value)),
                    Op::RemoveOne(value) => prop_assert_eq!(set.remove_one(value), model.remove(&value)),
                    Op::PopFirst => prop_assert_eq!(set.pop_first(), model.pop_first()),
                }
                prop_assert_eq!(set.iter().flatten().collect::<Vec<_>>(), model.iter().copied().collect::<Vec<_>>());
                prop_assert_eq!(set.len(), model.len() as u64);
                // Ranges are maximal: adjacent ones are joined.
                let ranges: Vec<_> = set.iter().collect();
                prop_assert!(ranges.windows(2).all(|pair| pair[0].end < pair[1].start));
            }
            prop_assert_eq!(set.first(), model.first().copied());
            prop_assert_eq!(set.last(), model.last().copied());
            prop_assert_eq!(
                set.iter_from(from).flatten().collect::<Vec<_>>(),
                model.iter().copied().filter(|v| *v >= from).collect::<Vec<_>>()
            );
            for value in 0..215 {
                prop_assert_eq!(set.contains(value), model.contains(&value));
                prop_assert_eq!(set.len_below(value), model.range(..value).count() as u64);
                prop_assert_eq!(set.first_from(value), model.range(value..).next().copied());
            }
        }
    }

    #[test]
    fn settling_in_order_keeps_one_range() {
        let mut set: RangeSet = [0..1000].into_iter().collect();
        for value in 0..500 {
            set.remove(value..value + 1);
        }
        assert_eq!((set.fragments(), set.len(), set.first()), (1, 500, Some(500)));
    }
}
