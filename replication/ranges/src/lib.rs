//! A set of numbers, kept as disjoint ranges. It is used for live offsets, ready messages and taken
//! sequences. Its cost depends on the number of ranges, not of numbers.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A set of `u64` as disjoint, non-adjacent half-open ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeSet {
    /// Start to end (exclusive).
    ranges: BTreeMap<u64, u64>,
    /// The number of elements.
    len: u64,
}

impl RangeSet {
    /// The empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// How many numbers are in it.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether nothing is in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The number of ranges, on which its memory depends.
    #[must_use]
    pub fn fragments(&self) -> usize {
        self.ranges.len()
    }

    /// The lowest number.
    #[must_use]
    pub fn first(&self) -> Option<u64> {
        self.ranges.first_key_value().map(|(&start, _)| start)
    }

    /// The highest number.
    #[must_use]
    pub fn last(&self) -> Option<u64> {
        self.ranges.last_key_value().map(|(_, &end)| end - 1)
    }

    /// Whether the number is in it.
    #[must_use]
    pub fn contains(&self, value: u64) -> bool {
        self.ranges.range(..=value).next_back().is_some_and(|(_, &end)| value < end)
    }

    /// Adds all numbers of the range that are not there yet.
    pub fn insert(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        // The usual case: the range begins where the last one ends.
        if let Some(mut last) = self.ranges.last_entry()
            && range.start == *last.get()
        {
            *last.get_mut() = range.end;
            self.len += range.end - range.start;
            return;
        }
        let (mut start, mut end) = (range.start, range.end);
        if let Some((&before, &before_end)) = self.ranges.range(..=start).next_back()
            && before_end >= start
        {
            start = before;
        }
        while let Some((&other, &other_end)) = self.ranges.range(start..=end).next() {
            self.ranges.remove(&other);
            self.len -= other_end - other;
            end = end.max(other_end);
        }
        self.ranges.insert(start, end);
        self.len += end - start;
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
        let mut cut = |this: &mut Self, start: u64, end: u64| {
            if end > range.end {
                this.ranges.insert(range.end, end);
            }
            let gone = start..end.min(range.end);
            this.len -= gone.end - gone.start;
            removed(gone);
        };
        // A range that begins before this one keeps its lower part.
        if let Some((_, end)) = self.ranges.range_mut(..range.start).next_back()
            && *end > range.start
        {
            let end = std::mem::replace(end, range.start);
            cut(self, range.start, end);
        }
        while let Some((&start, &end)) = self.ranges.range(range.clone()).next() {
            self.ranges.remove(&start);
            cut(self, start, end);
        }
    }

    /// The ranges, ascending.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Range<u64>> + '_ {
        self.ranges.iter().map(|(&start, &end)| start..end)
    }

    /// The parts of the ranges at or above `from`, ascending.
    pub fn iter_from(&self, from: u64) -> impl Iterator<Item = Range<u64>> + '_ {
        let straddling =
            self.ranges.range(..from).next_back().filter(|&(_, &end)| end > from).map(|(_, &end)| from..end);
        straddling.into_iter().chain(self.ranges.range(from..).map(|(&start, &end)| start..end))
    }

    /// The lowest number that is not below `from`.
    #[must_use]
    pub fn first_from(&self, from: u64) -> Option<u64> {
        if self.contains(from) {
            return Some(from);
        }
        self.ranges.range(from..).next().map(|(&start, _)| start)
    }

    /// How many numbers below this one are in it.
    #[must_use]
    pub fn len_below(&self, value: u64) -> u64 {
        self.ranges.range(..value).map(|(&start, &end)| value.min(end) - start).sum()
    }

    /// Removes and returns the lowest number.
    pub fn pop_first(&mut self) -> Option<u64> {
        let (start, end) = self.ranges.pop_first()?;
        if start + 1 < end {
            self.ranges.insert(start + 1, end);
        }
        self.len -= 1;
        Some(start)
    }

    /// Adds one number. Returns false if it was there already.
    pub fn insert_one(&mut self, value: u64) -> bool {
        let before = self.len;
        self.insert(value..value + 1);
        self.len != before
    }

    /// Removes one number. Returns false if it was not there.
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
        (0..5, 0u64..60, 0u64..12).prop_map(|(kind, start, length)| match kind {
            0 => Op::Insert(start..start + length),
            1 => Op::Remove(start..start + length),
            2 => Op::InsertOne(start),
            3 => Op::RemoveOne(start),
            _ => Op::PopFirst,
        })
    }

    proptest! {
        #[test]
        fn behaves_like_a_set_of_numbers(ops in proptest::collection::vec(op(), 0..60), from in 0u64..70) {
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
            for value in 0..75 {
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
