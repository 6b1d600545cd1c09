//! The messages in a queue's cache, by offset. A whole entry is kept only if most of its messages leave together, and
//! the others are copied. The cache's size therefore counts every byte that it keeps allocated.

use std::collections::VecDeque;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_message::block::Row;

/// The bytes that a copy takes besides its contents: its place in the table, and the allocator's rounding.
const COPY_OVERHEAD: usize = 112;

/// The start and the end of each part of a message within a buffer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Layout([(u32, u32); 5]);

fn parts<'a>(row: &Row<'a>) -> [&'a [u8]; 5] {
    [row.exchange, row.routing_key, row.envelope, row.properties, row.body]
}

impl Layout {
    #[inline]
    fn message(self, buffer: &Bytes) -> Message {
        let [exchange, routing_key, envelope, properties, body] =
            self.0.map(|(start, end)| &buffer[start as usize..end as usize]);
        Row { exchange, routing_key, envelope, properties, body }.message(buffer)
    }
}

/// A message within an entry.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Slot {
    offset: u64,
    layout: Layout,
    is_present: bool,
}

impl Slot {
    /// The place of a row that was read from `entry`.
    #[inline]
    pub(super) fn new(offset: u64, row: &Row<'_>, entry: &[u8]) -> Self {
        let place = |part: &[u8]| {
            // An empty part may point anywhere.
            let start = if part.is_empty() { 0 } else { part.as_ptr().addr() - entry.as_ptr().addr() };
            (start as u32, (start + part.len()) as u32)
        };
        Self { offset, layout: Layout(parts(row).map(place)), is_present: true }
    }

    fn size(&self) -> usize {
        self.layout.0.iter().map(|(start, end)| (end - start) as usize).sum()
    }
}

/// An entry whose messages are handed out as slices. It stays allocated until the last of them has left.
#[derive(Debug, Serialize, Deserialize)]
struct Shared {
    entry: Bytes,
    /// By ascending offset, and not empty.
    slots: Box<[Slot]>,
    present: usize,
}

impl Shared {
    fn last(&self) -> u64 {
        self.slots[self.slots.len() - 1].offset
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.entry.len() + size_of_val(&*self.slots)
    }

    #[inline]
    fn find(&self, offset: u64) -> Option<usize> {
        let guess = usize::try_from(offset.checked_sub(self.slots[0].offset)?).ok()?;
        let index = match self.slots.get(guess) {
            Some(slot) if slot.offset == offset => guess,
            _ => self.slots.binary_search_by_key(&offset, |slot| slot.offset).ok()?,
        };
        self.slots[index].is_present.then_some(index)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Cache {
    /// By ascending offset, and without overlaps.
    shared: VecDeque<Shared>,
    /// Messages that would keep a much larger entry alive, or whose neighbours leave much later.
    copies: FxHashMap<u64, (Bytes, Layout)>,
    len: usize,
    bytes: usize,
}

impl Cache {
    /// The number of messages.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The first entry that does not end before this offset.
    #[inline]
    fn entry_of(&self, offset: u64) -> usize {
        match self.shared.front() {
            Some(first) if offset <= first.last() => 0,
            _ => self.shared.partition_point(|shared| shared.last() < offset),
        }
    }

    #[inline]
    fn find(&self, offset: u64) -> Option<(usize, usize)> {
        let entry = self.entry_of(offset);
        Some((entry, self.shared.get(entry)?.find(offset)?))
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        self.find(offset).is_some() || self.copies.contains_key(&offset)
    }

    #[inline]
    pub(super) fn get(&self, offset: u64) -> Option<Message> {
        self.buffer_of(offset).map(|(buffer, layout)| layout.message(buffer))
    }

    #[inline]
    fn buffer_of(&self, offset: u64) -> Option<(&Bytes, Layout)> {
        match self.find(offset) {
            Some((entry, slot)) => Some((&self.shared[entry].entry, self.shared[entry].slots[slot].layout)),
            None => self.copies.get(&offset).map(|(buffer, layout)| (buffer, *layout)),
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, offset: u64) {
        if let Some((entry, slot)) = self.find(offset) {
            let shared = &mut self.shared[entry];
            shared.slots[slot].is_present = false;
            shared.present -= 1;
            self.len -= 1;
            if shared.present == 0 {
                self.bytes -= shared.bytes();
                self.shared.remove(entry);
            }
        } else if let Some((copy, _)) = self.copies.remove(&offset) {
            self.len -= 1;
            self.bytes -= copy.len() + COPY_OVERHEAD;
        }
    }

    /// Adds messages of an entry, ascending, that are not in the cache. They are copied unless they are
    /// `consumed_together` and make up at least half of the entry.
    pub(super) fn insert(&mut self, entry: &Bytes, slots: Vec<Slot>, consumed_together: bool) {
        let (Some(first), Some(last)) = (slots.first(), slots.last()) else { return };
        let index = self.entry_of(first.offset);
        let overlaps = self.shared.get(index).is_some_and(|next| next.slots[0].offset <= last.offset);
        let copied: usize = slots.iter().map(|slot| slot.size() + COPY_OVERHEAD).sum();
        if overlaps || !consumed_together || copied * 2 < entry.len() {
            return slots.iter().for_each(|slot| self.copy(entry, slot));
        }
        let shared = Shared { entry: entry.clone(), present: slots.len(), slots: slots.into() };
        self.len += shared.present;
        self.bytes += shared.bytes();
        self.shared.insert(index, shared);
    }

    fn copy(&mut self, entry: &[u8], slot: &Slot) {
        let mut copy = Vec::with_capacity(slot.size());
        let layout = slot.layout.0.map(|(start, end)| {
            let at = copy.len() as u32;
            copy.extend_from_slice(&entry[start as usize..end as usize]);
            (at, copy.len() as u32)
        });
        self.len += 1;
        self.bytes += copy.len() + COPY_OVERHEAD;
        self.copies.insert(slot.offset, (copy.into(), Layout(layout)));
    }

    /// Removes the messages for which `is_kept` is false, and frees the entries that few remaining ones keep alive.
    pub(super) fn retain(&mut self, is_kept: impl Fn(u64) -> bool) {
        self.copies.retain(|offset, _| is_kept(*offset));
        self.len = self.copies.len();
        self.bytes = self.copies.values().map(|(copy, _)| copy.len() + COPY_OVERHEAD).sum();
        for Shared { entry, slots, .. } in std::mem::take(&mut self.shared) {
            let kept = slots.into_iter().filter(|slot| slot.is_present && is_kept(slot.offset));
            self.insert(&entry, kept.collect(), true);
        }
    }

    /// Frees the capacity that a burst has left.
    pub(super) fn shrink(&mut self) {
        self.shared.shrink_to(self.shared.len() * 2);
        self.copies.shrink_to(self.copies.len() * 2);
    }
}
