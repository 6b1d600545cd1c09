//! Parts of a log in memory, decoded once and shared by all readers or selectors: the newest entries as they commit,
//! and older parts read for readers that are behind. The least recently used pages are dropped first.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_queue_messages::Stored;
use warren_replication::record;
use warren_types::Index;

use crate::budget::Budget;
use crate::settings::Settings;

/// The number of dropped pages whose ends are remembered.
const MAX_ENDS: usize = 64;
/// This many pages may exceed a queue's share of the cache. One entry can fill that share, and the page that is read
/// ahead would then evict the one that is being delivered.
const MIN_PAGES: usize = 4;

/// The messages of consecutive entries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    /// By ascending offset.
    pub(crate) messages: Vec<Stored>,
    /// The offsets for which no message exists but these.
    pub(crate) offsets: Range<u64>,
    /// The entry after the page's last one.
    pub(crate) then: Index,
    bytes: usize,
    used: u64,
}

impl Page {
    /// Decodes entries up to `commit`. Later ones may still be removed from the log. `None` if there are none.
    pub(crate) fn of(entries: &[Bytes], commit: Index) -> Option<Self> {
        let start = record::offsets(entries.first()?).ok()?.start;
        let mut page = Self { messages: Vec::new(), offsets: start..start, then: Index(0), bytes: 0, used: 0 };
        let added = entries.iter().take_while(|entry| page.add(entry, commit).is_some()).count();
        (added > 0).then_some(page)
    }

    fn add(&mut self, entry: &Bytes, commit: Index) -> Option<()> {
        let index = Some(record::position(entry).ok()?.index).filter(|index| *index <= commit)?;
        let offsets = record::offsets(entry).ok()?;
        let time = record::time(entry).ok()?;
        let before = self.messages.len();
        record::rows(entry, |offset, row| self.messages.push(Stored { offset, time, message: row.message(entry) }))
            .ok()?;
        let added = self.messages.len() - before;
        self.bytes += if added == 0 { 0 } else { entry.len() + added * size_of::<Stored>() };
        self.offsets.end = self.offsets.end.max(offsets.end);
        self.then = index.next();
        Some(())
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Pages {
    /// By their first offsets. Pages never overlap.
    pages: BTreeMap<u64, Page>,
    /// The end offset and the next entry of recently dropped pages. They spare sequential readers a search.
    ends: VecDeque<(u64, Index)>,
    bytes: usize,
    clock: u64,
}

impl Pages {
    /// The messages from `next` to the end of their page, and the offset after the page. `None` if `next` is not in
    /// memory. A batch that contains `next` is included.
    pub(crate) fn from(&mut self, next: u64) -> Option<(&[Stored], u64)> {
        let (_, page) = self.pages.range_mut(..=next).next_back().filter(|(_, page)| next < page.offsets.end)?;
        self.clock += 1;
        page.used = self.clock;
        let begin = page.messages.partition_point(|stored| stored.end().0 <= next);
        Some((&page.messages[begin..], page.offsets.end))
    }

    /// An entry that no message from `offset` on precedes, if a page has ended exactly there.
    pub(crate) fn entry_after(&self, offset: u64) -> Option<Index> {
        let present = self.pages.range(..offset).next_back().map(|(_, page)| (page.offsets.end, page.then));
        present.iter().chain(self.ends.iter().rev()).find(|(end, _)| *end == offset).map(|(_, then)| *then)
    }

    /// Adds a committed entry, which follows all earlier ones.
    pub(crate) fn append(&mut self, index: Index, entry: &Bytes, budget: &mut Budget, settings: &Settings) {
        if let Some((&key, last)) = self.pages.iter_mut().next_back()
            && last.then == index
            && last.bytes < settings.read_bytes
        {
            let before = last.bytes;
            last.add(entry, index);
            self.clock += 1;
            last.used = self.clock;
            self.bytes += last.bytes - before;
            budget.cached += last.bytes - before;
            self.evict(key, budget, settings);
        } else if let Some(page) = Page::of(std::slice::from_ref(entry), index) {
            self.insert(page, budget, settings);
        }
    }

    /// Adds a page that was read from the log, and drops those that overlap it. It is kept until
    /// the end of the turn even beyond the limits, as otherwise a shard whose cache is full would never deliver.
    pub(crate) fn insert(&mut self, mut page: Page, budget: &mut Budget, settings: &Settings) {
        let Range { start, end } = page.offsets;
        if start == end {
            return;
        }
        let overlapping = self.pages.range(..end).rev().take_while(|(_, known)| known.offsets.end > start);
        for key in overlapping.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.remove(key, budget);
        }
        self.clock += 1;
        page.used = self.clock;
        // Pages whose messages were all compacted away must be evicted too.
        page.bytes += size_of::<Page>();
        self.bytes += page.bytes;
        budget.cached += page.bytes;
        self.pages.insert(start, page);
        self.evict(start, budget, settings);
    }

    /// Evicts the least recently used pages while a limit is exceeded, but never the one just added.
    fn evict(&mut self, newest: u64, budget: &mut Budget, settings: &Settings) {
        while (self.bytes > settings.queue_cache && self.pages.len() > MIN_PAGES)
            || budget.cached > settings.shard_cache
        {
            let oldest = self.pages.iter().filter(|(key, _)| **key != newest).min_by_key(|(_, page)| page.used);
            let Some((&key, _)) = oldest else { return };
            self.remove(key, budget);
        }
    }

    fn remove(&mut self, key: u64, budget: &mut Budget) {
        let Some(page) = self.pages.remove(&key) else { return };
        self.bytes -= page.bytes;
        budget.cached -= page.bytes;
        if self.ends.len() == MAX_ENDS {
            self.ends.pop_front();
        }
        self.ends.push_back((page.offsets.end, page.then));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Drops all pages, but remembers their ends.
    pub(crate) fn evict_all(&mut self, budget: &mut Budget) {
        while let Some(&key) = self.pages.keys().next() {
            self.remove(key, budget);
        }
    }

    /// Drops all pages.
    pub(crate) fn clear(&mut self, budget: &mut Budget) {
        budget.cached -= self.bytes;
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_pages_do_not_evict_each_other_until_the_shards_cache_is_full() {
        let mut pages = Pages::default();
        let mut budget = Budget::default();
        let mut settings = Settings::new(warren_convert::CODEC);
        let kept = |pages: &Pages| pages.pages.keys().copied().collect::<Vec<_>>();
        for first in 0..6 {
            let offsets = first..first + 1;
            let bytes = settings.queue_cache;
            let page = Page { messages: Vec::new(), offsets, then: Index(first + 1), bytes, used: 0 };
            pages.insert(page, &mut budget, &settings);
        }
        assert_eq!(kept(&pages), [2, 3, 4, 5]);
        settings.shard_cache = settings.queue_cache * 2;
        pages.evict(5, &mut budget, &settings);
        assert_eq!(kept(&pages), [5]);
    }
}
