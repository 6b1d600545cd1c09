//! A sequence of elements in chunks of at most one page. A chunk is loaded when it changes, and read in place otherwise.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::Element;
use crate::pager::{Account, PAGE_BYTES, Spilled};

/// Up to this many chunks do not count towards the budget.
const UNCOUNTED: usize = 3;
/// At least one in this many chunks stays in memory, which bounds the search for one to spill.
const RESIDENT_SHARE: usize = 64;

#[derive(Clone)]
pub(crate) enum Chunk<T> {
    Resident(VecDeque<T>),
    /// The page is stored with the chunk's last element, so that a search reads only one page.
    Spilled(Arc<Spilled>, T),
}

impl<T: Element> Chunk<T> {
    /// The maximum number of elements. Tests use small chunks, so that they split often.
    pub(crate) const CAPACITY: usize = match PAGE_BYTES / T::BYTES {
        _ if cfg!(test) => 4,
        256.. => 256,
        capacity => capacity,
    };

    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Resident(elements) => elements.len(),
            Self::Spilled(page, _) => page.len,
        }
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> Option<T> {
        match self {
            Self::Resident(elements) => elements.get(index).copied(),
            Self::Spilled(page, _) => Self::read(page, index),
        }
    }

    #[cold]
    fn read(page: &Spilled, index: usize) -> Option<T> {
        (index < page.len).then(|| page.read(|page| T::decode(&page[index * T::BYTES..])))
    }

    #[inline]
    fn last(&self) -> Option<T> {
        match self {
            Self::Resident(elements) => elements.back().copied(),
            Self::Spilled(_, last) => Some(*last),
        }
    }

    fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        if let Self::Resident(elements) = self {
            return elements.partition_point(is_before);
        }
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            (low, high) =
                if self.get(middle).as_ref().is_some_and(&is_before) { (middle + 1, high) } else { (low, middle) };
        }
        low
    }
}

/// The position of an element, or the position after the last one. Any change of the sequence invalidates it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cursor {
    pub(crate) chunk: usize,
    pub(crate) index: usize,
}

#[derive(Clone)]
struct Paging {
    account: Account,
    /// The chunk that was spilled last. Chunks take turns, as in the clock algorithm.
    hand: usize,
}

#[derive(Clone)]
pub(crate) struct Chunks<T> {
    /// The first and the last chunk are always in memory. A chunk is empty only if it is the only one, so that a
    /// collection that is often empty does not allocate repeatedly.
    chunks: VecDeque<Chunk<T>>,
    paging: Option<Box<Paging>>,
}

impl<T> Default for Chunks<T> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), paging: None }
    }
}

impl<T: Element> Chunks<T> {
    /// The number of chunks.
    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.chunks.len()
    }

    /// The number of elements in a chunk; 0 if there is no such chunk.
    #[inline]
    pub(crate) fn len_of(&self, chunk: usize) -> usize {
        self.chunks.get(chunk).map_or(0, Chunk::len)
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<T> {
        self.chunks.front()?.get(0)
    }

    #[inline]
    pub(crate) fn last(&self) -> Option<T> {
        self.chunks.back()?.last()
    }

    #[inline]
    pub(crate) fn get(&self, cursor: Cursor) -> Option<T> {
        self.chunks.get(cursor.chunk)?.get(cursor.index)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = T> + '_ {
        self.chunks.iter().flat_map(|chunk| (0..chunk.len()).filter_map(|index| chunk.get(index)))
    }

    /// The position of the first element for which `is_before` is false.
    #[inline]
    pub(crate) fn search(&self, is_before: impl Fn(&T) -> bool) -> Cursor {
        if !self.first().as_ref().is_some_and(&is_before) {
            return Cursor::default();
        }
        if self.last().as_ref().is_some_and(&is_before) {
            let chunk = self.chunks.len() - 1;
            return Cursor { chunk, index: self.chunks[chunk].len() };
        }
        let chunk = self.chunks.partition_point(|chunk| chunk.last().as_ref().is_some_and(&is_before));
        Cursor { chunk, index: self.chunks[chunk].partition_point(is_before) }
    }

    /// The elements of a chunk, which is loaded if it was spilled.
    #[inline]
    pub(crate) fn load(&mut self, chunk: usize) -> &mut VecDeque<T> {
        if matches!(self.chunks[chunk], Chunk::Spilled(..)) {
            self.read_back(chunk);
        }
        match &mut self.chunks[chunk] {
            Chunk::Resident(elements) => elements,
            Chunk::Spilled(..) => unreachable!("the chunk was loaded"),
        }
    }

    #[cold]
    fn read_back(&mut self, chunk: usize) {
        if let Chunk::Spilled(spilled, _) = &self.chunks[chunk] {
            let elements = spilled.read(|page| page.chunks_exact(T::BYTES).take(spilled.len).map(T::decode).collect());
            self.chunks[chunk] = Chunk::Resident(elements);
            self.became_resident(chunk);
        }
    }

    pub(crate) fn insert(&mut self, chunk: usize, elements: VecDeque<T>) {
        if self.chunks.is_empty() {
            self.chunks.reserve_exact(1);
        }
        if self.paging.is_none() && self.chunks.len() == UNCOUNTED {
            self.paging = Account::open(UNCOUNTED).map(|account| Box::new(Paging { account, hand: 0 }));
        }
        self.chunks.insert(chunk, Chunk::Resident(elements));
        self.became_resident(chunk);
    }

    /// Removes a chunk that is not the only one.
    pub(crate) fn remove(&mut self, chunk: usize) {
        if let (Some(Chunk::Resident(_)), Some(paging)) = (self.chunks.remove(chunk), &mut self.paging) {
            paging.account.refund();
        }
        self.read_back(0);
        self.read_back(self.chunks.len() - 1);
        // The remainder of a backlog must not keep the store in use.
        if self.paging.as_ref().is_some_and(|paging| paging.account.fits_minimum(self.chunks.len())) {
            (0..self.chunks.len()).for_each(|chunk| self.read_back(chunk));
        }
        if self.chunks.len() <= 2 {
            self.paging = None;
        }
        if self.chunks.capacity() > self.chunks.len() * 4 {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
    }

    /// Charges for a chunk, and spills others if the budget requires it. Spilling two lets the collection shrink.
    fn became_resident(&mut self, chunk: usize) {
        let (Some(paging), count) = (&mut self.paging, self.chunks.len()) else { return };
        paging.account.charge();
        for _ in 0..2 {
            if !paging.account.must_spill(count / RESIDENT_SHARE) {
                return;
            }
            let mut inner = (paging.hand + 1..count - 1).chain(1..count - 1).filter(|other| *other != chunk);
            let found = inner.find_map(|other| match &self.chunks[other] {
                Chunk::Resident(elements) => Some((other, elements, *elements.back()?)),
                Chunk::Spilled(..) => None,
            });
            let Some((other, elements, last)) = found else { return };
            let mut page = [0; PAGE_BYTES];
            elements.iter().zip(page.chunks_exact_mut(T::BYTES)).for_each(|(element, to)| element.encode(to));
            let Some(spilled) = paging.account.spill(&page, elements.len()) else { return };
            self.chunks[other] = Chunk::Spilled(Arc::new(spilled), last);
            paging.hand = other;
        }
    }

    /// The bytes that it has allocated for chunks in memory. Visits every chunk.
    #[cfg(test)]
    pub(crate) fn allocated(&self) -> usize {
        let capacity = |chunk: &Chunk<T>| if let Chunk::Resident(elements) = chunk { elements.capacity() } else { 0 };
        let elements: usize = self.chunks.iter().map(capacity).sum();
        self.chunks.capacity() * size_of::<Chunk<T>>() + elements * size_of::<T>()
    }
}
