//! Parts of a stream's log in memory, decoded once and shared by all readers: the newest entries as
//! they commit, and older parts read for readers that are behind. The least recently used pages are
//! dropped first.

use std::collections::BTreeMap;

use bytes::Bytes;
use warren_message::Message;
use warren_replication::record;
use warren_replication::types::{Index, Offset};

use crate::bodies::Budget;
use crate::settings::Settings;

/// Memory that a decoded message takes beside its bytes.
const OVERHEAD: usize = size_of::<(Offset, Message)>();

/// Messages of consecutive entries.
#[derive(Debug)]
pub(super) struct Page {
    /// By ascending offset; at least one.
    pub(super) messages: Vec<(Offset, Message)>,
    /// The entry after the page's last one.
    pub(super) then: Index,
    bytes: usize,
    used: u64,
}

impl Page {
    /// A page of these messages, which end before entry `then`. `None` if there are no messages.
    pub(super) fn new(messages: Vec<(Offset, Message)>, then: Index) -> Option<Self> {
        let bytes = messages.iter().map(|(_, message)| message.weight() + OVERHEAD).sum();
        (!messages.is_empty()).then_some(Self { messages, then, bytes, used: 0 })
    }

    fn first(&self) -> u64 {
        self.messages.first().map_or(0, |(offset, _)| offset.0)
    }

    fn end(&self) -> u64 {
        self.messages.last().map_or(0, end)
    }
}

/// The offset after a message, or after a batch.
pub(super) fn end((offset, message): &(Offset, Message)) -> u64 {
    offset.0 + message.span()
}

/// What a reader gets from a page.
pub(super) struct Taken {
    pub(super) messages: Vec<(Offset, Message)>,
    /// The offset at which the reader continues.
    pub(super) next: u64,
    /// The entry to continue with, if the page ends here.
    pub(super) then: Option<Index>,
}

#[derive(Debug, Default)]
pub(super) struct Pages {
    /// By the first message's offset. Pages never overlap.
    pages: BTreeMap<u64, Page>,
    bytes: usize,
    clock: u64,
}

impl Pages {
    /// The matching messages from `next` on, up to the end of their page and within these limits. `None` if
    /// the message is not in memory. A batch that contains `next` is returned whole.
    pub(super) fn take(
        &mut self,
        next: u64,
        most: usize,
        bytes: u64,
        matches: impl Fn(&Message) -> bool,
    ) -> Option<Taken> {
        let (_, page) = self.pages.range_mut(..=next).next_back().filter(|(_, page)| next < page.end())?;
        self.clock += 1;
        page.used = self.clock;
        let begin = page.messages.partition_point(|stored| end(stored) <= next);
        let (mut messages, mut weight, mut next) = (Vec::new(), 0, next);
        for (offset, message) in &page.messages[begin..] {
            if messages.len() >= most || weight >= bytes {
                break;
            }
            next = offset.0 + message.span();
            if matches(message) {
                weight += message.weight() as u64;
                messages.push((*offset, message.clone()));
            }
        }
        Some(Taken { then: (next >= page.end()).then_some(page.then), messages, next })
    }

    /// Adds a committed entry, which follows all earlier ones.
    pub(super) fn append(&mut self, index: Index, entry: &Bytes, budget: &mut Budget, settings: &Settings) {
        let Ok(messages) = record::messages(entry) else { return };
        let Some(mut page) = Page::new(messages, index.next()) else { return };
        if let Some(mut last) = self.pages.last_entry()
            && last.get().then == index
            && last.get().bytes < settings.read_bytes
        {
            let last = last.get_mut();
            self.bytes += page.bytes;
            budget.used += page.bytes;
            self.clock += 1;
            last.used = self.clock;
            last.bytes += page.bytes;
            last.messages.append(&mut page.messages);
            last.then = page.then;
            self.evict(last_key(&self.pages), budget, settings);
        } else {
            self.insert(page, budget, settings);
        }
    }

    /// Adds a page that was read from the log, and drops those that overlap it. It is kept even
    /// beyond the limits, as otherwise a shard whose cache is full would never deliver.
    pub(super) fn insert(&mut self, mut page: Page, budget: &mut Budget, settings: &Settings) {
        let (first, end) = (page.first(), page.end());
        let overlapping: Vec<u64> =
            self.pages.range(..end).rev().take_while(|(_, known)| known.end() > first).map(|(key, _)| *key).collect();
        for key in overlapping {
            if let Some(known) = self.pages.remove(&key) {
                self.bytes -= known.bytes;
                budget.used -= known.bytes;
            }
        }
        self.clock += 1;
        page.used = self.clock;
        self.bytes += page.bytes;
        budget.used += page.bytes;
        self.pages.insert(first, page);
        self.evict(first, budget, settings);
    }

    /// Drops the least recently used pages while there is too much, but never the one just added.
    fn evict(&mut self, newest: u64, budget: &mut Budget, settings: &Settings) {
        while self.pages.len() > 1 && (self.bytes > settings.queue_cache || budget.used > settings.shard_cache) {
            let oldest = self.pages.iter().filter(|(key, _)| **key != newest).min_by_key(|(_, page)| page.used);
            let Some(key) = oldest.map(|(key, _)| *key) else { return };
            if let Some(page) = self.pages.remove(&key) {
                self.bytes -= page.bytes;
                budget.used -= page.bytes;
            }
        }
    }

    /// Drops all pages.
    pub(super) fn clear(&mut self, budget: &mut Budget) {
        budget.used -= self.bytes;
        self.bytes = 0;
        self.pages.clear();
    }
}

fn last_key(pages: &BTreeMap<u64, Page>) -> u64 {
    pages.last_key_value().map_or(0, |(key, _)| *key)
}
