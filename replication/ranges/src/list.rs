//! A queue with access by index. Unlike a `VecDeque`, it never copies its elements to grow.

use std::collections::VecDeque;
use std::fmt;

use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Element;
use crate::chunks::{Chunk, Chunks, Cursor};

/// A list of small elements that grows at its end, and shrinks at either end.
#[derive(Clone)]
pub struct PackedList<T> {
    /// All but the first and the last are full.
    chunks: Chunks<T>,
    len: usize,
}

impl<T> Default for PackedList<T> {
    fn default() -> Self {
        Self { chunks: Chunks::default(), len: 0 }
    }
}

impl<T: Element> PackedList<T> {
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

    /// The first element.
    #[inline]
    #[must_use]
    pub fn first(&self) -> Option<T> {
        self.chunks.first()
    }

    /// The last element.
    #[inline]
    #[must_use]
    pub fn last(&self) -> Option<T> {
        self.chunks.last()
    }

    #[inline]
    fn cursor(&self, index: usize) -> Cursor {
        match index.checked_sub(self.chunks.len_of(0)) {
            None => Cursor { chunk: 0, index },
            Some(rest) => Cursor { chunk: 1 + rest / Chunk::<T>::CAPACITY, index: rest % Chunk::<T>::CAPACITY },
        }
    }

    /// A copy of an element.
    ///
    /// # Panics
    /// The index is out of bounds.
    #[inline]
    #[must_use]
    pub fn at(&self, index: usize) -> T {
        self.chunks.get(self.cursor(index)).unwrap_or_else(|| unreachable!("index {index} is out of bounds"))
    }

    /// A mutable reference to an element.
    ///
    /// # Panics
    /// The index is out of bounds.
    #[inline]
    pub fn at_mut(&mut self, index: usize) -> &mut T {
        let Cursor { chunk, index } = self.cursor(index);
        &mut self.chunks.load(chunk)[index]
    }

    /// All elements, in order.
    pub fn iter(&self) -> impl Iterator<Item = T> + '_ {
        self.chunks.iter()
    }

    /// The index of the first element for which `is_before` is false. It must be false for all later ones too.
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        match self.chunks.search(is_before) {
            Cursor { chunk: 0, index } => index,
            Cursor { chunk, index } => self.chunks.len_of(0) + (chunk - 1) * Chunk::<T>::CAPACITY + index,
        }
    }

    /// Appends an element.
    #[inline]
    pub fn push_back(&mut self, element: T) {
        let count = self.chunks.count();
        let capacity = Chunk::<T>::CAPACITY;
        if count == 0 || self.chunks.len_of(count - 1) == capacity {
            self.chunks.insert(count, VecDeque::with_capacity(if count == 0 { 0 } else { capacity }));
        }
        self.chunks.load(self.chunks.count() - 1).push_back(element);
        self.len += 1;
    }

    /// Removes and returns the first element.
    #[inline]
    pub fn pop_front(&mut self) -> Option<T> {
        self.pop(0, VecDeque::pop_front)
    }

    /// Removes and returns the last element.
    #[inline]
    pub fn pop_back(&mut self) -> Option<T> {
        self.pop(self.chunks.count().saturating_sub(1), VecDeque::pop_back)
    }

    #[inline]
    fn pop(&mut self, chunk: usize, pop: impl FnOnce(&mut VecDeque<T>) -> Option<T>) -> Option<T> {
        self.len = self.len.checked_sub(1)?;
        let element = pop(self.chunks.load(chunk));
        if self.len > 0 && self.chunks.len_of(chunk) == 0 {
            self.chunks.remove(chunk);
        }
        element
    }

    /// Frees the spare capacity of a short list.
    pub fn shrink(&mut self) {
        if self.chunks.count() == 1 {
            self.chunks.load(0).shrink_to(self.len * 2);
        }
    }
}

impl<T: Element> FromIterator<T> for PackedList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        let mut list = Self::default();
        elements.into_iter().for_each(|element| list.push_back(element));
        list
    }
}

impl<T: Element + fmt::Debug> fmt::Debug for PackedList<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.iter()).finish()
    }
}

impl<T: Element + Serialize> Serialize for PackedList<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut sequence = serializer.serialize_seq(Some(self.len))?;
        self.iter().try_for_each(|element| sequence.serialize_element(&element))?;
        sequence.end()
    }
}

impl<'de, T: Element + Deserialize<'de>> Deserialize<'de> for PackedList<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(Self::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{MemoryPages, Pager, spilled_bytes};

    proptest! {
        #[test]
        fn behaves_like_a_deque(operations in proptest::collection::vec((0..8, any::<usize>()), 0..300)) {
            Pager::spill_on_this_thread(MemoryPages::default());
            let mut list = PackedList::default();
            let mut model = VecDeque::<(usize, usize)>::new();
            for (nth, (kind, value)) in operations.into_iter().enumerate() {
                match kind {
                    0 => prop_assert_eq!(list.pop_front(), model.pop_front()),
                    1 => prop_assert_eq!(list.pop_back(), model.pop_back()),
                    2 | 3 if !model.is_empty() => {
                        let index = value % model.len();
                        (list.at_mut(index).1, model[index]) = (value, (list.at(index).0, value));
                    }
                    _ => _ = (list.push_back((nth, value)), model.push_back((nth, value))),
                }
                let is_before = |element: &(usize, usize)| element.0 < value % 300;
                prop_assert_eq!(list.partition_point(is_before), model.partition_point(is_before));
                prop_assert!(list.iter().eq(model.iter().copied()));
            }
            prop_assert!(model.len() < 40 || spilled_bytes() > 0);
            while list.pop_front().is_some() {}
            prop_assert_eq!(spilled_bytes(), 0);
        }
    }
}
