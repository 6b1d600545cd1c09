//! Opens and configures the node's only RocksDB instance. The logs of all queues, the catalog's Raft log and the node's
//! identity share its write-ahead log, so that one fsync covers them all. Large entries are stored in segment files
//! next to it.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::channel;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType,
    DBRecoveryMode, ErrorKind, ReadOptions, WaitForCompactOptions,
};
use warren_types::capability;
use warren_types::{Boot, Incarnation, NodeId};

use crate::LogStore;
use crate::error::{StoreError, is_table_damage};
use crate::identity::{self, ClusterId, FORMAT_4, FORMAT_5, FORMAT_6, Identity};
use crate::logs::{Logs, load_extents};
use crate::probe::DiskProbe;
use crate::segments::{self, Reclaimer, Segments, Waker};
use crate::sweeper::Sweeper;
use crate::vouched::SyncedSequence;
use crate::watchdog::Watchdog;
use crate::writing::Writer;
use crate::{files, manifest, rebuild, reserve};

/// Entries of all queues: (queue id, index), both big-endian.
pub(crate) const LOG: &str = "log";
/// Epochs, checkpoints and extents of queues, and the node's identity.
pub(crate) const META: &str = "meta";
/// The catalog's Raft log (warren-membership).
pub(crate) const RAFT_LOG: &str = "raft-log";
/// The catalog's vote and snapshot (warren-membership).
pub(crate) const RAFT_STATE: &str = "raft-state";

/// The target size of a table file of the log, in bytes.
pub(crate) const TABLE_BYTES: u64 = 32 << 20;
/// The size of a block in a table file, in bytes.
pub(crate) const BLOCK_BYTES: usize = 16 << 10;
/// The free bytes required to open a directory, because opening also writes.
const MIN_FREE_BYTES: u64 = 8 << 20;

/// The options for opening a node's database. The defaults keep RocksDB's memory use under about 150 MiB, regardless of
/// the backlog.
#[derive(Clone, Debug)]
pub struct Options {
    /// The node's configured name. The directory of another node is refused.
    pub node: String,
    /// The size of one memtable of the log, in bytes. A queue that stays shorter than the memtables is never flushed to
    /// tables, so it causes no disk writes beyond the WAL.
    pub memtable_bytes: usize,
    /// The total size of all memtables, in bytes. Above it, the oldest memtable is flushed.
    pub all_memtables_bytes: usize,
    /// The size of the cache for blocks, indexes and filters, in bytes.
    pub cache_bytes: usize,
    /// The maximum number of open table files.
    pub open_files: i32,
    /// The size of one segment, in bytes. The space of large entries is freed one segment at a time.
    pub segment_bytes: u64,
    /// Whether to reserve disk space, so that the directory can still be opened and drained when the disk is full.
    pub keeps_reserve: bool,
    /// Whether to start the thread that frees and upgrades segments. It writes to the database at moments of real time,
    /// so a simulation that stores only the catalog disables it.
    pub maintains_segments: bool,
    /// Whether to start the thread that enables and starts compactions of the logs. A compaction ends all writes when it
    /// meets damage, so tests of damaged tables disable it.
    pub sweeps: bool,
}

impl Options {
    /// The defaults, for a node of this name.
    #[must_use]
    pub fn new(node: impl Into<String>) -> Self {
        Self {
            node: node.into(),
            memtable_bytes: 32 << 20,
            all_memtables_bytes: 96 << 20,
            cache_bytes: 16 << 20,
            open_files: 512,
            segment_bytes: 32 << 20,
            keeps_reserve: false,
            maintains_segments: true,
            sweeps: true,
        }
    }
}

/// A node's open database. It implements [`crate::LogStore`].
pub struct Database {
    pub(crate) logs: Arc<Logs>,
    reclaimer: Reclaimer,
    sweeper: Sweeper,
    /// Runs until the final writes of `drop` have returned.
    _watchdog: Watchdog,
    identity: Identity,
    /// RocksDB's last sequence number at the time of opening.
    found: u64,
    /// The number in the file `vouched` at the time of opening. The reclaimer may raise the file's number at any time.
    found_vouched: u64,
    /// See [`SyncedSequence::confirmed`].
    confirmed: Arc<AtomicU64>,
    /// Whether a segment file was missing at the time of opening.
    pub(crate) lacks_segments: bool,
    /// The earlier boots that are known to have shut down cleanly.
    pub(crate) clean: RangeInclusive<Boot>,
    boot: OnceLock<Boot>,
}

/// Opens a node's database in the directory `data`, which is created if it is missing.
///
/// All recovered data has been synced again when this returns, which is why it counts as durable (§1). RocksDB replays
/// its write-ahead log into table files, and syncs them and the manifest before it opens (`avoid_flush_during_recovery`
/// stays off). The replay of segments syncs too.
///
/// # Errors
/// [`StoreError::Locked`] if another process uses the directory, [`StoreError::OtherNode`] if it belongs to another
/// node, a [resource shortage](crate::is_shortage), or [`StoreError::Unusable`]. A database that has lost acknowledged
/// writes still opens; [`Database::check_age`] reports the loss.
pub fn open(data: impl AsRef<Path>, options: &Options) -> Result<Arc<Database>, StoreError> {
    open_copy(data.as_ref(), data.as_ref(), options)
}

/// Opens the database in `data`, and replays the segments of `original`, which are only read.
pub(crate) fn open_copy(data: &Path, original: &Path, options: &Options) -> Result<Arc<Database>, StoreError> {
    let rebuilds = rebuild::is_due(data);
    match try_open(data, original, options, rebuilds) {
        // The damage may be confined to deleted rows.
        Err(error) if is_table_damage(&error) && !rebuilds => try_open(data, original, options, true),
        opened => opened,
    }
    .map_err(|error| error.with_advice(original))
}

fn try_open(data: &Path, original: &Path, options: &Options, rebuilds: bool) -> Result<Arc<Database>, StoreError> {
    let path = data.join("db");
    let space = reserve::make_room(data);
    if let Some(space) = space.filter(|space| space.free < MIN_FREE_BYTES) {
        return Err(StoreError::DiskFull { path: data.to_owned(), free: space.free, required: MIN_FREE_BYTES });
    }
    std::fs::create_dir_all(&path).map_err(StoreError::file(&path))?;
    files::prepare_recovery(data)?;
    manifest::verify(&path)?;

    let cache = Cache::new_lru_cache(options.cache_bytes);
    let log = log_family(options, &cache)?;
    let family = |name: &str| if name == LOG { log.clone() } else { small_family(&cache) };
    let open = |tuning: &rocksdb::Options| {
        let families = ["default", LOG, META, RAFT_LOG, RAFT_STATE].map(|name| {
            let mut family = family(name);
            if rebuilds && rebuild::FAMILIES.contains(&name) {
                family.set_disable_auto_compactions(true);
            }
            ColumnFamilyDescriptor::new(name, family)
        });
        DB::open_cf_descriptors(tuning, &path, families).map_err(|error| explain_lock(error, &path))
    };
    let mut tuning = database_options(options);
    let is_disk_low = space.is_some_and(|space| space.free < 2 * reserve::MAX_RESERVE);
    if is_disk_low {
        // RocksDB would preallocate its log files, using up the space that draining needs.
        tuning = tuning.get_options_from_string("allow_fallocate=false")?;
    }
    let mut db = rebuild::open_database(data, &tuning, open)?;
    let found = db.latest_sequence_number();
    let vouched = SyncedSequence::open(&data.join("vouched"))?;
    let found_vouched = vouched.sequence();
    let confirmed = vouched.confirmed();
    let directory = data.join("segments");
    let was_used = found_vouched > 0 || files::list(&directory)?.iter().any(|file| files::has_extension(file, "seg"));
    let identity = identity::establish(&db, data, &options.node, was_used)?;
    [META, RAFT_LOG, RAFT_STATE].into_iter().try_for_each(|family| verify(&db, family, !rebuilds))?;
    let clean = identity::clean_boots(&db)?;
    // The batches in the frames refer to the column family that a rebuild replaces.
    segments::replay(&original.join("segments"), &db)?;
    if rebuilds {
        rebuild::request(data)?;
        rebuild::run(&mut db, data, family)?;
    }
    let db = Arc::new(db);
    let watchdog = Watchdog::start(Arc::clone(&db))?;
    let segments = Segments::open(&directory, options.segment_bytes, &db, is_disk_low)?;
    if options.keeps_reserve {
        reserve::restore(data, true)?;
    }
    let (sweeper, requests) = channel();
    let (waker, wake_ups) = Waker::new();
    let is_format_4 = identity.format >= FORMAT_4;
    let logs = Arc::new(Logs {
        may_use_segments: (is_format_4 || segments.is_in_use()).into(),
        may_use_format_4: is_format_4.into(),
        segments,
        extents: RwLock::new(load_extents(&db)?),
        db,
        writer: Mutex::new(Writer::new(identity.format)),
        has_unsynced_frames: false.into(),
        vouched: Mutex::new(vouched),
        manifest: Mutex::new(manifest::Recorder::new(path)),
        sweeper,
        reclaimer: waker,
        written: 0.into(),
        snapshots: 0.into(),
        data: data.to_owned(),
    });
    Ok(Arc::new(Database {
        lacks_segments: logs.segments.lacks_files(),
        reclaimer: if options.maintains_segments {
            Reclaimer::start(Arc::clone(&logs), wake_ups)?
        } else {
            Reclaimer::STOPPED
        },
        sweeper: if options.sweeps {
            Sweeper::start(Arc::clone(&logs), requests, options.keeps_reserve)?
        } else {
            Sweeper::STOPPED
        },
        _watchdog: watchdog,
        logs,
        identity,
        found,
        found_vouched,
        confirmed,
        clean,
        boot: OnceLock::new(),
    }))
}

/// Reads a whole column family to detect damage. Damage outside the logs cannot be repaired entry by entry, so it is
/// reported at startup.
///
/// A scan skips the blocks that a range deletion covers, but a seek or a compaction would fail on them later. Deleted
/// rows are therefore read too, unless a rebuild is about to drop them.
fn verify(db: &DB, family: &'static str, with_deleted: bool) -> Result<(), StoreError> {
    let mut options = ReadOptions::default();
    #[allow(deprecated, reason = "it is deprecated as an optimization, and nothing else reads those blocks")]
    options.set_ignore_range_deletions(with_deleted);
    options.fill_cache(false);
    let mut iterator = db.raw_iterator_cf_opt(column(db, family)?, options);
    iterator.seek_to_first();
    while iterator.valid() {
        iterator.next();
    }
    Ok(iterator.status()?)
}

impl Database {
    /// The database itself, for the column families of the catalog (`raft-log`
    /// and `raft-state`).
    #[must_use]
    pub fn rocksdb(&self) -> &DB {
        &self.logs.db
    }

    /// The node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.identity.name
    }

    /// The node's id, derived from its name.
    #[must_use]
    pub fn node(&self) -> NodeId {
        identity::node_id(&self.identity.name)
    }

    /// The disk identity, chosen at random when the directory was created.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.identity.incarnation
    }

    /// Whether release 0.1.0 created the directory.
    #[must_use]
    pub fn is_of_first_release(&self) -> bool {
        self.identity.is_of_first_release
    }

    /// Durably increments the boot counter. Call this once per process, before the process replies to any request (§1,
    /// boot).
    ///
    /// # Errors
    /// If the disk fails.
    pub fn next_boot(&self) -> Result<Boot, StoreError> {
        let boot = identity::next_boot(&self.logs.db)?;
        Ok(*self.boot.get_or_init(|| boot))
    }

    /// The cluster that this directory belongs to, if it has joined one.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn cluster(&self) -> Result<Option<ClusterId>, StoreError> {
        identity::cluster(&self.logs.db)
    }

    /// Binds the directory to its cluster permanently.
    ///
    /// # Errors
    /// [`StoreError::OtherCluster`] if it belongs to another one already.
    pub fn set_cluster(&self, cluster: ClusterId) -> Result<(), StoreError> {
        let is_new = self.cluster()?.is_none();
        identity::set_cluster(&self.logs.db, cluster)?;
        if is_new && self.logs.is_rolled_back() {
            // The directory joins in its current state, so no data needs to be preserved for a newer state of its
            // database.
            self.logs.vouched.lock().reset(self.logs.db.latest_sequence_number())?;
        }
        Ok(())
    }

    /// The database's last sequence number when it was opened.
    #[must_use]
    pub fn found(&self) -> u64 {
        self.found
    }

    /// A recent sequence number up to which all writes are durable, and whose loss the next startup would detect. It is
    /// sent to other nodes, so that they can detect if this disk is restored from a copy (§5.5).
    #[must_use]
    pub fn vouched(&self) -> u64 {
        self.confirmed.load(Relaxed)
    }

    /// Makes the releases that cannot read a catalog of this version refuse the directory.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn mark_catalog_version(&self, version: u32) -> Result<(), StoreError> {
        let format = match version {
            ..capability::FORMAT_5 => return Ok(()),
            capability::FORMAT_5 => FORMAT_5,
            capability::FORMAT_6.. => FORMAT_6,
        };
        self.allow_format_4();
        self.logs.mark_format(&mut self.logs.writer.lock(), format)
    }

    /// Creates a probe for the latency of this directory's disk.
    ///
    /// # Errors
    /// If its file cannot be created.
    pub fn probe(&self) -> std::io::Result<DiskProbe> {
        DiskProbe::new(&self.logs.data)
    }

    /// Checks that the database has all acknowledged writes (§5.5), according to the file `vouched` and to `announced`,
    /// the number that other nodes have received.
    ///
    /// # Errors
    /// [`StoreError::RolledBack`] if writes are missing.
    pub fn check_age(&self, announced: u64) -> Result<(), StoreError> {
        let vouched = announced.max(self.found_vouched);
        if self.found < vouched {
            return Err(StoreError::RolledBack { found: self.found, vouched });
        }
        Ok(())
    }

    /// Gives the directory the identity of a new disk, because it has lost acknowledged writes (§5.5). The new disk has
    /// acknowledged nothing, belongs to no cluster, and has no vote in a catalog. The queues' logs are kept, and are
    /// treated like those of any returning replica (§5.2). The process must restart afterwards.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn reset_identity(&self) -> Result<(), StoreError> {
        identity::reset(&self.logs.db)?;
        // The order matters. In the reverse order, a crash between the two steps would hide the rollback.
        self.logs.vouched.lock().reset(self.logs.db.latest_sequence_number())
    }

    /// Makes the node the only member of a new cluster with this id, whose catalog is given as rows of `raft-state`.
    /// The disk is accepted in its current state, even if it has lost acknowledged writes.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn begin_alone(&self, cluster: ClusterId, state: &[(&'static [u8], Vec<u8>)]) -> Result<(), StoreError> {
        identity::begin_alone(&self.logs.db, cluster, state)?;
        self.logs.vouched.lock().reset(self.logs.db.latest_sequence_number())
    }

    /// Shuts down cleanly. When this returns, all writes are durable and recorded in the file `vouched` (§5.5). The
    /// boot is marked as clean, so that replicas that acknowledged entries on receipt count as complete (§5.7).
    ///
    /// # Errors
    /// If the disk fails.
    pub fn close(&self) -> Result<(), StoreError> {
        let sequence = self.logs.db.latest_sequence_number();
        match self.boot.get() {
            Some(boot) => identity::record_clean_shutdown(&self.logs.db, *boot),
            None => self.logs.db.flush_wal(true).map_err(Into::into),
        }
        .inspect_err(|error| self.logs.on_failed_write(error))?;
        self.logs.manifest.lock().update();
        self.logs.vouched.lock().write(sequence)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.reclaimer.stop();
        if let Err(error) = self.close() {
            tracing::warn!(%error, "the final fsync failed while closing the store");
        }
        // The sweeper's thread holds the database open too.
        self.sweeper.stop();
    }
}

/// A column family that `open` has opened.
pub(crate) fn column<'a>(db: &'a DB, name: &'static str) -> Result<&'a ColumnFamily, StoreError> {
    db.cf_handle(name).ok_or(StoreError::Identity("a column family is missing"))
}

/// The error of a flush, a compaction or a write from which RocksDB has not recovered. Never waits for the write queue.
pub(crate) fn background_error(db: &DB) -> Option<rocksdb::Error> {
    let mut options = WaitForCompactOptions::default();
    // In microseconds. Zero would mean no timeout.
    options.set_timeout(1);
    db.wait_for_compact(&options).err().filter(|error| error.kind() != ErrorKind::TimedOut)
}

fn database_options(options: &Options) -> rocksdb::Options {
    let mut db = rocksdb::Options::default();
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    db.set_db_write_buffer_size(options.all_memtables_bytes);
    // The small families are flushed together with the log's, so that their few bytes do not keep a WAL file alive.
    // Each WAL file then covers one memtable, and is as long as the recycled file that it replaces. This avoids
    // truncations, which were measured at 59 ms for 30 MB.
    db.set_atomic_flush(true);
    // A recycled WAL file has its blocks allocated, so fdatasync need not write metadata. Recycling requires
    // point-in-time recovery, which stops silently at the first bad block. `SyncedSequence` detects if that block was
    // not the last write.
    db.set_recycle_log_file_num(4);
    db.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    db.set_max_background_jobs(2);
    db.set_max_open_files(options.open_files);
    db.set_bytes_per_sync(1 << 20);
    db.set_max_log_file_size(4 << 20);
    db.set_keep_log_file_num(4);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    db
}

/// Options for the log: large values that are written once, read sequentially if at all, and deleted by range. The
/// upper levels are not compressed, because most entries are deleted before they reach the last one.
fn log_family(options: &Options, cache: &Cache) -> Result<rocksdb::Options, StoreError> {
    // A queue's next key follows its last one. The memtable remembers that position per queue ID, which saves a search.
    let mut family = rocksdb::Options::default()
        .get_options_from_string("memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.8")?;
    let mut tables = tables(cache);
    // Lookups get past a damaged block only with a filter; see `view.rs`.
    tables.set_bloom_filter(10.0, false);
    // The filter of a whole table may not fit into the cache, and each lookup would then read it again.
    tables.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    tables.set_partition_filters(true);
    family.set_block_based_table_factory(&tables);
    // The sweeper enables compactions while the disk has room.
    family.set_disable_auto_compactions(true);
    family.set_write_buffer_size(options.memtable_bytes);
    family.set_max_write_buffer_number(3);
    family.set_compression_type(DBCompressionType::None);
    family.set_bottommost_compression_type(DBCompressionType::Lz4);
    family.set_target_file_size_base(TABLE_BYTES);
    Ok(family)
}

/// Options for small records that are read by key.
fn small_family(cache: &Cache) -> rocksdb::Options {
    let mut family = rocksdb::Options::default();
    family.set_block_based_table_factory(&tables(cache));
    family.set_write_buffer_size(8 << 20);
    family.set_max_write_buffer_number(2);
    family.set_compression_type(DBCompressionType::Lz4);
    family
}

fn tables(cache: &Cache) -> BlockBasedOptions {
    let mut tables = BlockBasedOptions::default();
    tables.set_block_cache(cache);
    tables.set_block_size(BLOCK_BYTES);
    // From version 6 on, a block's checksum covers its file and offset, which exposes misplaced and stale blocks. All
    // releases write this version.
    tables.set_format_version(7);
    tables.set_cache_index_and_filter_blocks(true);
    tables.set_pin_l0_filter_and_index_blocks_in_cache(true);
    tables
}

/// Recognizes a locked directory, which RocksDB reports as "IO error: While lock file: …/LOCK: Resource temporarily
/// unavailable".
fn explain_lock(error: rocksdb::Error, path: &Path) -> StoreError {
    if ["While lock file", "lock hold by current process"].iter().any(|cause| error.as_ref().contains(cause)) {
        return StoreError::Locked { path: PathBuf::from(path) };
    }
    StoreError::Rocks(error)
}
