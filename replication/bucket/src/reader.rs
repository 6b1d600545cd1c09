//! Reads archived entries (§7.4). An isolated read fetches only its own blocks. A sequential reader gets growing
//! chunks, which are fetched concurrently before it asks for them.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};
use warren_memory::Pool;
use warren_replication::archive::Run;
use warren_types::{Index, QueueId};

use crate::cache::{self, Cache, Chunk, Log, Table};
use crate::object::{Block, take_entry};
use crate::requests::PAGE;
use crate::{Bucket, BucketError, EntriesKey, blocking, keys, message_index};

/// The number of chunks of the largest size that fit into the cache.
const CACHED_CHUNKS: u64 = 6;
const READ_AHEAD_CHUNKS: usize = 3;
/// A chunk can be fetched only after its object's header, so headers are read further ahead.
const READ_AHEAD_HEADERS: usize = 2 * READ_AHEAD_CHUNKS;
/// The limit for all fetches in progress, which the cache may have evicted. A larger entry is fetched alone.
const MAX_FETCHING_BYTES: u32 = 16 << 20;
/// The minimum that a fetch counts for, which limits the number of connections.
const MIN_FETCH_BYTES: u32 = 256 << 10;
const MAX_HEADER_BYTES: u64 = 64 << 10;

pub(crate) struct Reader {
    pub(crate) cache: Mutex<Cache>,
    pub(crate) memory: Pool,
    /// The size at which a chunk ends with its current block.
    max_chunk_bytes: u64,
    max_fetching_bytes: u32,
    fetching: Semaphore,
    pub(crate) index_requests: Semaphore,
}

impl Reader {
    /// The cache and the fetches each get up to a quarter of the pool. The shares are fixed, so that reads never wait for
    /// uploads.
    pub(crate) fn new(memory: &Pool) -> Self {
        let quarter = memory.limit() as u64 / 4;
        let cache_bytes = quarter.min(cache::MAX_BYTES);
        let max_fetching_bytes = quarter.clamp(MIN_FETCH_BYTES.into(), MAX_FETCHING_BYTES.into()) as u32;
        Self {
            cache: Mutex::new(Cache::new(cache_bytes)),
            memory: memory.clone(),
            max_chunk_bytes: cache_bytes / CACHED_CHUNKS,
            max_fetching_bytes,
            fetching: Semaphore::new(max_fetching_bytes as usize),
            index_requests: Semaphore::new(message_index::MAX_REQUESTS),
        }
    }
}

/// The entries that a caller wants: `first`, and those up to `last` until they reach `max_bytes`.
#[derive(Clone, Copy)]
struct Wanted {
    log: Log,
    first: Index,
    last: Index,
    max_bytes: usize,
}

impl Bucket {
    /// Reads verified, consecutive entries of a run from `first` on. The result has at least one entry, and ends with
    /// the one that reaches `max_bytes` at the latest. The future may be dropped.
    ///
    /// # Errors
    /// No object has `first` intact, or the bucket is unavailable. Errors are not cached.
    pub async fn read_entries(
        &self,
        queue: QueueId,
        run: Run,
        first: Index,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, BucketError> {
        let wanted = Wanted { log: Log { queue, writer: run.writer }, first, last: run.last, max_bytes };
        self.with_fallback(wanted, Box::pin(self.read_cached(wanted))).await
    }

    /// Like [`Self::read_entries`], but proves that the bucket has the entries now.
    ///
    /// # Errors
    /// No object has `first` intact, or the bucket is unavailable.
    pub async fn read_uncached(&self, queue: QueueId, run: Run, first: Index) -> Result<Vec<Bytes>, BucketError> {
        let wanted = Wanted { log: Log { queue, writer: run.writer }, first, last: run.last, max_bytes: usize::MAX };
        let read = async { self.entries(&self.plan(wanted.log, first, u64::MAX).await?, wanted).await };
        self.with_fallback(wanted, Box::pin(read)).await
    }

    /// Runs a read of one object, and tries the others if that object is missing or damaged.
    async fn with_fallback(
        &self,
        wanted: Wanted,
        read: impl Future<Output = Result<Vec<Bytes>, BucketError>>,
    ) -> Result<Vec<Bytes>, BucketError> {
        if wanted.first > wanted.last {
            return Err(missing(wanted.log, wanted.first));
        }
        match read.await {
            Err(BucketError::Missing(_) | BucketError::Damaged(_)) => Box::pin(self.read_any_object(wanted)).await,
            result => result,
        }
    }

    async fn read_cached(&self, wanted: Wanted) -> Result<Vec<Bytes>, BucketError> {
        let Wanted { log, first, last, max_bytes } = wanted;
        let cache = &self.0.reader.cache;
        let cached = cache.lock().chunk(log, first);
        let chunk = match cached {
            Some(chunk) => chunk,
            None => {
                let chunk = self.plan(log, first, max_bytes as u64).await?;
                cache.lock().add_chunk(chunk, first)
            }
        };
        let entries = self.entries(&chunk, wanted).await?;
        let is_first_read = cache.lock().touch(&chunk, Index(first.0 + entries.len() as u64));
        if is_first_read && chunk.preceding > 0 {
            let read_ahead = self.clone().read_ahead(log, chunk.entries.end, last, chunk.preceding);
            tokio::spawn(warren_tasks::inherited(read_ahead));
            if chunk.entries == (chunk.key.first..chunk.key.last.next()) {
                self.read_headers_ahead(&chunk.key, last);
            }
        }
        Ok(entries)
    }

    /// Starts to fetch the headers of the objects after a small one. A queue with a low rate has many such objects, and
    /// each would otherwise cost its reader a round trip.
    fn read_headers_ahead(&self, after: &EntriesKey, last: Index) {
        let tables = self.0.reader.cache.lock().add_tables_ahead(after, last, READ_AHEAD_HEADERS);
        for (key, table) in tables {
            let bucket = self.clone();
            tokio::spawn(warren_tasks::inherited(async move { bucket.blocks(key, &table).await.is_ok() }));
        }
    }

    /// Tries each object that holds `first`. Objects overlap after a repeated upload.
    async fn read_any_object(&self, wanted: Wanted) -> Result<Vec<Bytes>, BucketError> {
        let Wanted { log, first, max_bytes, .. } = wanted;
        let mut result = Err(missing(log, first));
        let mut keys = self.objects(log.queue, log.writer, first, PAGE).await?;
        keys.retain(|key| key.first <= first);
        for key in keys {
            result = match self.chunk_of(key, first, max_bytes as u64).await {
                Ok(chunk) => self.entries(&chunk, wanted).await,
                Err(error) => Err(error),
            };
            if matches!(result, Ok(_) | Err(BucketError::Unavailable(_))) {
                break;
            }
        }
        result
    }

    /// Starts to fetch about `window` bytes from `next` on. Errors are left for the reader to encounter.
    async fn read_ahead(self, log: Log, mut next: Index, last: Index, mut window: u64) {
        let cache = &self.0.reader.cache;
        for _ in 0..READ_AHEAD_CHUNKS {
            if next > last || window == 0 {
                return;
            }
            let cached = cache.lock().chunk(log, next);
            let chunk = match cached {
                Some(chunk) => chunk,
                None => {
                    let Ok(chunk) = self.plan(log, next, window).await else { return };
                    let mut cache = cache.lock();
                    if chunk.size() > cache.read_ahead_budget() {
                        return;
                    }
                    cache.add_chunk(chunk, next)
                }
            };
            next = chunk.entries.end;
            window = window.saturating_sub(chunk.size());
            let bucket = self.clone();
            tokio::spawn(warren_tasks::inherited(async move { bucket.contents(&chunk).await.is_ok() }));
        }
    }

    /// Finds the object with an entry.
    pub(crate) async fn key_of(&self, log: Log, entry: Index) -> Result<EntriesKey, BucketError> {
        let cache = &self.0.reader.cache;
        if let Some(key) = cache.lock().key(log, entry) {
            return Ok(key);
        }
        let keys = self.objects(log.queue, log.writer, entry, PAGE).await?;
        cache.lock().add_keys(&keys);
        keys.into_iter().find(|key| key.first <= entry).ok_or_else(|| missing(log, entry))
    }

    /// Selects about `bytes` of the object with `first`.
    async fn plan(&self, log: Log, first: Index, bytes: u64) -> Result<Chunk, BucketError> {
        let key = self.key_of(log, first).await?;
        let preceding = self.0.reader.cache.lock().chunk(log, first.before()).map_or(0, |it| it.preceding + it.size());
        Ok(Chunk { preceding, ..self.chunk_of(key, first, bytes).await? })
    }

    async fn chunk_of(&self, key: EntriesKey, first: Index, bytes: u64) -> Result<Chunk, BucketError> {
        let table = self.0.reader.cache.lock().table(key);
        let table = self.blocks(key, &table).await?;
        let rest = &table[table.partition_point(|block| block.entries.end <= first)..];
        let head = rest.first().ok_or_else(|| damaged(&key, first))?;
        let limit = head.bytes.start + bytes.min(self.0.reader.max_chunk_bytes).max(1);
        let blocks = &rest[..rest.partition_point(|block| block.bytes.start < limit)];
        let tail = blocks.last().unwrap_or(head);
        let entries = head.entries.start..tail.entries.end;
        let bytes = head.bytes.start..tail.bytes.end;
        Ok(Chunk {
            key,
            blocks: blocks.to_vec(),
            entries,
            bytes,
            preceding: 0,
            contents: OnceCell::new(),
            memory: OnceLock::new(),
        })
    }

    /// The blocks of an object. Concurrent callers share one request, and its error.
    async fn blocks(&self, key: EntriesKey, table: &Table) -> Result<Arc<[Block]>, BucketError> {
        let fetch = || async {
            let header = self.header(&key).await?;
            Block::table(&key, &header).map(Arc::from).ok_or_else(|| damaged_header(&key))
        };
        table.get_or_init(fetch).await.clone().inspect_err(|_| self.0.reader.cache.lock().remove_table(table))
    }

    /// Reads a header without verifying it.
    pub(crate) async fn header(&self, key: &EntriesKey) -> Result<Bytes, BucketError> {
        if !(1..=MAX_HEADER_BYTES).contains(&key.header_len) {
            return Err(damaged_header(key));
        }
        self.get_parts(&key.to_string(), 0, &[key.header_len]).await?.pop().ok_or_else(|| damaged_header(key))
    }

    /// The intact blocks at the start of a chunk. Concurrent callers share one request.
    async fn contents<'a>(&self, chunk: &'a Chunk) -> Result<&'a [Bytes], BucketError> {
        let fetch = || async {
            let reader = &self.0.reader;
            let cost =
                u32::try_from(chunk.size()).unwrap_or(u32::MAX).clamp(MIN_FETCH_BYTES, reader.max_fetching_bytes);
            let _permit = reader.fetching.acquire_many(cost).await;
            chunk.memory.get_or_init(|| reader.memory.charge(chunk.size() as usize));
            let blocks = chunk.blocks.clone();
            let sizes = Vec::from_iter(chunk.blocks.iter().map(Block::size));
            let parts = self.get_parts(&chunk.key.to_string(), chunk.bytes.start, &sizes).await?;
            blocking(move || {
                blocks.iter().zip(parts).map_while(|(block, part)| block.is_intact(&part).then_some(part)).collect()
            })
            .await
        };
        let contents = chunk.contents.get_or_init(fetch).await.as_deref();
        if !contents.is_ok_and(|blocks| blocks.len() == chunk.blocks.len()) {
            self.0.reader.cache.lock().remove(chunk);
        }
        contents.map_err(Clone::clone)
    }

    /// Small entries are copied, because a single unacknowledged message would otherwise retain its whole block.
    async fn entries(&self, chunk: &Chunk, wanted: Wanted) -> Result<Vec<Bytes>, BucketError> {
        let Wanted { first, last, max_bytes, .. } = wanted;
        let contents = self.contents(chunk).await?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (block, contents) in chunk.blocks.iter().zip(contents).skip_while(|(block, _)| block.entries.end <= first) {
            let mut rest = &contents[..];
            for index in block.entries.start.0..block.entries.end.0 {
                let entry = take_entry(&mut rest).ok_or_else(|| damaged(&chunk.key, Index(index)))?;
                if index >= first.0 {
                    let fills_block = entry.len() > contents.len() / 2;
                    entries.push(if fills_block { contents.slice_ref(entry) } else { Bytes::copy_from_slice(entry) });
                    bytes += entry.len();
                    if bytes >= max_bytes || index == last.0 {
                        return Ok(entries);
                    }
                }
            }
        }
        if entries.is_empty() { Err(damaged(&chunk.key, first)) } else { Ok(entries) }
    }
}

fn missing(log: Log, index: Index) -> BucketError {
    let directory = keys::entries_directory(log.queue, log.writer);
    BucketError::Missing(format!("the object with entry {index} in {directory}"))
}

fn damaged(key: &EntriesKey, index: Index) -> BucketError {
    BucketError::Damaged(format!("entry {index} in {key}"))
}

fn damaged_header(key: &EntriesKey) -> BucketError {
    BucketError::Damaged(format!("the header of {key}"))
}
