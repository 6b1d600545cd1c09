//! The node's cache of keys, block tables and blocks. Objects are immutable, so only errors invalidate it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::OnceCell;
use warren_memory::Reservation;
use warren_replication::archive::WriterId;
use warren_types::{Index, QueueId};

use crate::object::Block;
use crate::{BucketError, EntriesKey};

/// The maximum size of all cached chunks, including those that are being fetched. A small memory budget lowers it.
pub(crate) const MAX_BYTES: u64 = 24 << 20;
/// A chunk that was not used for this long no longer awaits a reader.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);
const MAX_CHUNKS: usize = 256;
const MAX_TABLES: usize = 128;
/// More tables that are read ahead would evict each other before their use.
const MAX_UNUSED_TABLES: usize = MAX_TABLES / 4;
const MAX_KEYS: usize = 16_000;

/// A queue's entries from one writer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Log {
    pub(crate) queue: QueueId,
    pub(crate) writer: WriterId,
}

impl Log {
    /// The log that an object belongs to.
    pub(crate) fn of(key: &EntriesKey) -> Self {
        Self { queue: key.queue, writer: key.writer }
    }
}

/// Consecutive blocks of one object, which one request fetches.
pub(crate) struct Chunk {
    pub(crate) key: EntriesKey,
    pub(crate) blocks: Vec<Block>,
    pub(crate) entries: Range<Index>,
    pub(crate) bytes: Range<u64>,
    /// The bytes that were read sequentially before this chunk. Read-ahead grows with them.
    pub(crate) preceding: u64,
    /// The blocks before the first damaged one.
    pub(crate) contents: OnceCell<Result<Vec<Bytes>, BucketError>>,
    /// Accounts for the contents from the start of their fetch.
    pub(crate) memory: OnceLock<Reservation>,
}

impl Chunk {
    pub(crate) fn size(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

struct Slot {
    chunk: Arc<Chunk>,
    used: Instant,
    /// The entry after the last read, if the chunk was read.
    read_to: Option<Index>,
}

impl Slot {
    fn awaits_reader(&self, now: Instant) -> bool {
        self.read_to != Some(self.chunk.entries.end) && now - self.used < ABANDONED_AFTER
    }
}

/// The blocks of an object. Concurrent readers share one request for them.
pub(crate) type Table = OnceCell<Result<Arc<[Block]>, BucketError>>;

struct CachedTable {
    key: EntriesKey,
    table: Arc<Table>,
    /// Whether it was read ahead, and no reader has asked for it since.
    is_unused: bool,
}

pub(crate) struct Cache {
    max_bytes: u64,
    /// By log and last entry.
    keys: BTreeMap<(Log, Index), EntriesKey>,
    /// The newest one is first.
    tables: VecDeque<CachedTable>,
    /// The least recently used one is first.
    slots: Vec<Slot>,
}

impl Cache {
    pub(crate) const fn new(max_bytes: u64) -> Self {
        Self { max_bytes, keys: BTreeMap::new(), tables: VecDeque::new(), slots: Vec::new() }
    }

    pub(crate) fn key(&self, log: Log, index: Index) -> Option<EntriesKey> {
        let later = self.keys.range((log, index)..=(log, Index(u64::MAX)));
        later.map(|(_, key)| *key).find(|key| key.first <= index)
    }

    pub(crate) fn add_keys(&mut self, keys: &[EntriesKey]) {
        if self.keys.len() + keys.len() > MAX_KEYS {
            self.keys.clear();
        }
        // Of the objects with the same end, the longest sorts first and is kept.
        for key in keys.iter().rev() {
            self.keys.insert((Log::of(key), key.last), *key);
        }
    }

    /// The table of an object, which is empty if it is new.
    pub(crate) fn table(&mut self, key: EntriesKey) -> Arc<Table> {
        let Some(cached) = self.tables.iter_mut().find(|cached| cached.key == key) else {
            return self.add_table(key, false);
        };
        cached.is_unused = false;
        Arc::clone(&cached.table)
    }

    /// Adds empty tables for up to `count` listed objects that follow `after` and begin by `last`, and returns the new ones.
    pub(crate) fn add_tables_ahead(
        &mut self,
        after: &EntriesKey,
        last: Index,
        count: usize,
    ) -> Vec<(EntriesKey, Arc<Table>)> {
        let log = Log::of(after);
        let room = MAX_UNUSED_TABLES.saturating_sub(self.tables.iter().filter(|cached| cached.is_unused).count());
        let later = self.keys.range((log, after.last.next())..=(log, Index(u64::MAX))).map(|(_, key)| *key);
        let is_new = |key: &EntriesKey| key.first <= last && self.tables.iter().all(|cached| cached.key != *key);
        let keys: Vec<EntriesKey> = later.take(count).filter(is_new).take(room).collect();
        keys.into_iter().map(|key| (key, self.add_table(key, true))).collect()
    }

    fn add_table(&mut self, key: EntriesKey, is_unused: bool) -> Arc<Table> {
        let table = Arc::default();
        self.tables.truncate(MAX_TABLES - 1);
        self.tables.push_front(CachedTable { key, table: Arc::clone(&table), is_unused });
        table
    }

    pub(crate) fn remove_table(&mut self, table: &Table) {
        self.tables.retain(|cached| !std::ptr::eq(&*cached.table, table));
    }

    pub(crate) fn chunk(&self, log: Log, index: Index) -> Option<Arc<Chunk>> {
        let mut chunks = self.slots.iter().map(|slot| &slot.chunk);
        chunks.rfind(|it| Log::of(&it.key) == log && it.entries.contains(&index)).cloned()
    }

    /// Adds a chunk, unless it exceeds the cache. Returns another chunk if that one already holds `index`.
    pub(crate) fn add_chunk(&mut self, chunk: Chunk, index: Index) -> Arc<Chunk> {
        if let Some(cached) = self.chunk(Log::of(&chunk.key), index) {
            return cached;
        }
        let chunk = Arc::new(chunk);
        let now = Instant::now();
        if let Some(room) = self.max_bytes.checked_sub(chunk.size()) {
            let mut bytes = self.bytes();
            while bytes > room || self.slots.len() >= MAX_CHUNKS {
                let victim = self.slots.iter().position(|slot| !slot.awaits_reader(now)).unwrap_or(0);
                bytes -= self.slots.remove(victim).chunk.size();
            }
            self.slots.push(Slot { chunk: Arc::clone(&chunk), used: now, read_to: None });
        }
        chunk
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.slots.iter().map(|slot| slot.chunk.size()).sum()
    }

    /// The bytes that may be fetched before a reader asks for them, without evicting other unread chunks.
    pub(crate) fn read_ahead_budget(&self) -> u64 {
        let now = Instant::now();
        let unread = self.slots.iter().filter(|slot| slot.awaits_reader(now));
        (self.max_bytes / 3 * 2).saturating_sub(unread.map(|slot| slot.chunk.size()).sum())
    }

    /// Records a read that ended before `read_to`. Returns whether it was the chunk's first.
    pub(crate) fn touch(&mut self, chunk: &Arc<Chunk>, read_to: Index) -> bool {
        let Some(nth) = self.slots.iter().rposition(|slot| Arc::ptr_eq(&slot.chunk, chunk)) else { return false };
        let slot = self.slots.remove(nth);
        self.slots.push(Slot { chunk: slot.chunk, used: Instant::now(), read_to: Some(read_to) });
        slot.read_to.is_none()
    }

    pub(crate) fn remove(&mut self, chunk: &Chunk) {
        self.slots.retain(|slot| !std::ptr::eq(&*slot.chunk, chunk));
    }
}
