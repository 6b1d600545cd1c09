//! A bounded cache of the message bodies that are delivered next. While the queue is short, it is
//! filled from entries as they commit; when the queue is long, by reads of the log ahead of the
//! consumers.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue::Queue;
use warren_queue_messages::ConsumerKey;
use warren_replication::record;

use crate::seek::{Seek, Wanted};
use crate::settings::Settings;

/// The bytes of bodies that all queues of the shard keep in memory.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    pub(crate) used: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Bodies {
    /// By ascending offset.
    cached: VecDeque<(u64, Message)>,
    bytes: usize,
    /// Every ready message below this offset is, or was, in the cache.
    filled_to: u64,
    /// The message that a delivery is waiting for.
    missing: Option<u64>,
    pub(crate) seek: Seek,
}

impl Bodies {
    /// Removes and returns this message, if it is in the cache.
    #[inline]
    pub(crate) fn take(&mut self, offset: u64, budget: &mut Budget) -> Option<Message> {
        let at = match self.cached.front() {
            Some((first, _)) if *first == offset => 0,
            _ => self.cached.binary_search_by_key(&offset, |(o, _)| *o).ok()?,
        };
        let weight = self.cached.get(at)?.1.weight();
        self.bytes -= weight;
        budget.used -= weight;
        if at == 0 { self.cached.pop_front() } else { self.cached.remove(at) }.map(|(_, message)| message)
    }

    /// A copy of this message, if it is in the cache.
    pub(crate) fn get(&self, offset: u64) -> Option<Message> {
        let at = self.cached.binary_search_by_key(&offset, |(o, _)| *o).ok()?;
        self.cached.get(at).map(|(_, message)| message.clone())
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.cached.front().is_some_and(|(first, _)| *first == offset)
            || self.cached.binary_search_by_key(&offset, |(o, _)| *o).is_ok()
    }

    /// A delivery waits for this message.
    pub(crate) fn miss(&mut self, offset: u64) {
        self.missing = Some(offset);
    }

    /// Takes in a committed entry whose messages begin at `first`, before the queue knows them.
    /// They are kept only while the queue is short enough.
    pub(crate) fn committed(
        &mut self,
        entry: &Bytes,
        first: u64,
        queue: &Queue<ConsumerKey>,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        let idle = !queue.has_room();
        let shard_limit = if idle { settings.shard_cache / 2 } else { settings.shard_cache };
        if self.bytes >= settings.queue_cache
            || budget.used >= shard_limit
            || self.filled_to > first
            || queue.first_ready_from(self.filled_to).is_some()
        {
            return;
        }
        let Ok(messages) = record::messages(entry) else { return };
        for (offset, message) in messages {
            self.push_back(offset.0, message, budget);
        }
    }

    fn push_back(&mut self, offset: u64, message: Message, budget: &mut Budget) {
        self.bytes += message.weight();
        budget.used += message.weight();
        self.cached.push_back((offset, message));
        self.filled_to = offset + 1;
    }

    /// A ready message has left the queue, by a purge or a late settle.
    pub(crate) fn forget(&mut self, offset: u64, budget: &mut Budget) {
        self.take(offset, budget);
    }

    /// The part of the log to read next, if any.
    pub(crate) fn wanted(&mut self, queue: &Queue<ConsumerKey>, settings: &Settings) -> Option<Wanted> {
        if self.seek.is_reading() {
            return None;
        }
        if let Some(wanted) = self.seek.next() {
            return Some(wanted);
        }
        if let Some(offset) = self.missing.take() {
            return Some(Wanted::Offset(offset));
        }
        // Reads ahead, so that consumers do not have to wait.
        if queue.counts().consumers == 0 || self.bytes * 2 >= settings.queue_cache {
            return None;
        }
        queue.first_ready_from(self.filled_to).map(Wanted::Offset)
    }

    /// Handles the answer to a read.
    pub(crate) fn read(
        &mut self,
        request: u64,
        entries: &[Bytes],
        queue: &Queue<ConsumerKey>,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        let Some(want) = self.seek.answered(request) else { return };
        let mut end = None;
        let mut reached = false;
        let mut full = false;
        for entry in entries {
            let Ok(messages) = record::messages(entry) else { break };
            for (offset, message) in messages {
                reached |= offset.0 >= want;
                // One read's worth is kept even beyond the limits, as otherwise a shard whose cache
                // is full would never deliver.
                full |= self.bytes >= settings.queue_cache
                    || (budget.used >= settings.shard_cache && self.bytes >= settings.read_bytes);
                if full && offset.0 > want {
                    break;
                }
                // With priorities, the messages before the wanted one may not be next for long, so
                // a full cache takes only the wanted one.
                if (!full || offset.0 == want) && queue.is_to_go_out(offset.0) {
                    self.insert(offset.0, message, budget);
                }
                self.filled_to = self.filled_to.max(offset.0 + 1);
            }
            // The search for the wanted message continues even if the cache is full.
            if full && reached {
                break;
            }
            end = record::position(entry).ok().map(|position| position.index);
        }
        if !reached && queue.is_to_go_out(want) {
            self.seek.fell_short(end, want);
        }
    }

    fn insert(&mut self, offset: u64, message: Message, budget: &mut Budget) {
        let at = match self.cached.back() {
            Some((last, _)) if *last >= offset => match self.cached.binary_search_by_key(&offset, |(o, _)| *o) {
                Ok(_) => return,
                Err(at) => at,
            },
            _ => self.cached.len(),
        };
        self.bytes += message.weight();
        budget.used += message.weight();
        self.cached.insert(at, (offset, message));
    }

    /// Gives back the room of a burst that is over.
    pub(crate) fn rest(&mut self) {
        if self.cached.is_empty() {
            self.cached.shrink_to(4);
        }
    }

    /// Drops everything.
    pub(crate) fn clear(&mut self, budget: &mut Budget) {
        budget.used -= self.bytes;
        *self = Self::default();
    }
}
