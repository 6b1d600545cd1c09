//! The thread that frees the space of entries in RocksDB's tables. RocksDB keeps released and overwritten values until
//! a compaction reaches them, and starts compactions only in response to writes. This thread starts them based on the
//! amount of dead data instead. It also keeps compactions from filling the disk, restores the [`reserve`], and updates
//! the file `vouched` of an idle store.
//!
//! It compacts the regions in which at least a quarter is dead. It starts at 4 MiB when the store is quiet. Under load
//! it starts at 256 MiB, and uses at most a twentieth of the time. On a nearly full disk, it suspends RocksDB's own
//! compactions, releases the reserve, and first deletes the tables without live entries, which needs no space.

mod automatic;
mod dead;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rocksdb::properties::{LIVE_SST_FILES_SIZE, NUM_SNAPSHOTS};
use rocksdb::{BottommostLevelCompaction, CompactOptions, WriteBatch};

use crate::database::LOG;
use crate::error::StoreError;
use crate::identity::synced;
use crate::logs::Logs;
use crate::reserve::{self, DiskSpace};
use automatic::AutomaticCompactions;
use dead::{Keys, MIN_DEAD, Region};

/// The minimum time between two passes.
const INTERVAL: Duration = Duration::from_millis(500);
/// A store is busy if at least this many bytes are written or released between two passes.
const QUIET_BYTES: u64 = 128 << 10;
/// A busy store is compacted only if it has this many dead bytes. RocksDB's own compactions usually come first.
const MIN_DEAD_WHILE_BUSY: u64 = 256 << 20;
/// After a pass in a busy store, the thread pauses for this multiple of the pass's duration.
const PAUSE_WHILE_BUSY: u32 = 20;
/// The usual upper bound for the bytes that a RocksDB compaction writes before it deletes its input.
const COMPACTION_ROOM: u64 = 512 << 20;

/// A request to the thread.
pub(crate) enum Request {
    /// Many entries between these keys were overwritten by smaller ones (§3). The request does not survive a restart.
    Overwritten([u8; 16], [u8; 16]),
    Stop,
}

/// The handle of the thread.
pub(crate) struct Sweeper {
    running: Option<(Arc<Logs>, JoinHandle<()>)>,
}

impl Sweeper {
    /// A handle without a thread.
    pub(crate) const STOPPED: Self = Self { running: None };

    /// Starts the thread, which handles the requests sent to [`Logs::sweeper`].
    pub(crate) fn start(logs: Arc<Logs>, requests: Receiver<Request>, keeps_reserve: bool) -> Result<Self, StoreError> {
        let shared = Arc::clone(&logs);
        let run = move || {
            let compactions = AutomaticCompactions::default();
            State { logs: &shared, keeps_reserve, compactions, written: 0, dead: 0, residue: 0, examined: None }
                .run(&requests);
        };
        let thread = warren_tasks::spawn_thread("sweeper", run);
        Ok(Self { running: Some((logs, thread.map_err(StoreError::file("sweeper".as_ref()))?)) })
    }

    /// Stops the thread when the store is closed, cancelling any compaction in progress.
    pub(crate) fn stop(&mut self) {
        if let Some((logs, thread)) = self.running.take() {
            request(&logs.sweeper, Request::Stop);
            logs.db.cancel_all_background_work(true);
            if thread.join().is_err() {
                tracing::warn!("the thread that reclaims disk space has failed");
            }
        }
    }
}

pub(crate) fn request(sweeper: &Sender<Request>, request: Request) {
    // The thread exits only when the store is closed.
    let _ = sweeper.send(request);
}

struct State<'a> {
    logs: &'a Logs,
    keeps_reserve: bool,
    compactions: AutomaticCompactions,
    /// [`Logs::written`] at the last pass.
    written: u64,
    /// The dead bytes at the last pass.
    dead: u64,
    /// The bytes that still counted as dead after the last compaction. Another compaction would not free them either.
    residue: u64,
    /// [`Logs::written`] and the size of the tables when there was nothing left to free.
    examined: Option<(u64, u64)>,
}

impl State<'_> {
    fn run(&mut self, requests: &Receiver<Request>) {
        let mut due = Instant::now() + INTERVAL;
        loop {
            let done = match requests.recv_timeout(due.saturating_duration_since(Instant::now())) {
                Ok(Request::Overwritten(first, last)) => self.compact_overwritten(first, last),
                Ok(Request::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    let began = Instant::now();
                    let is_urgent = self.pass();
                    let factor = if matches!(is_urgent, Ok(true)) { 1 } else { PAUSE_WHILE_BUSY };
                    due = Instant::now() + INTERVAL.max(began.elapsed() * factor);
                    is_urgent.map(drop)
                }
            };
            if let Err(error) = done {
                tracing::warn!(%error, "cannot reclaim disk space; trying again");
                due = due.max(Instant::now() + INTERVAL * PAUSE_WHILE_BUSY);
            }
        }
    }

    /// Runs one pass. Returns whether the next should follow soon, regardless of how long this one took.
    fn pass(&mut self) -> Result<bool, StoreError> {
        let logs = self.logs;
        let log = self.logs.family(LOG)?;
        logs.vouched.lock().catch_up()?;
        let tables = logs.db.property_int_value_cf(log, LIVE_SST_FILES_SIZE)?.unwrap_or(0);
        let lacks_space = self.watch_disk(tables)?;
        let written = logs.written.load(Relaxed);
        let is_writing = written - std::mem::replace(&mut self.written, written) >= QUIET_BYTES;
        let minimum = |is_busy: bool| if is_busy && !lacks_space { MIN_DEAD_WHILE_BUSY } else { MIN_DEAD };
        if tables < minimum(is_writing) || self.examined == Some((written, tables)) {
            return Ok(true);
        }
        let gaps = dead::gaps(logs);
        // A compaction cannot drop data that a backup is still reading. A backup that starts later does not read these
        // gaps.
        if logs.snapshots.load(Relaxed) > 0 || logs.is_rolled_back() {
            return Ok(true);
        }
        let measure = || dead::regions(&gaps, |keys| dead::size(&logs.db, log, keys));
        let total = |regions: &[Region]| regions.iter().map(|region| region.dead).sum::<u64>();
        let regions = measure();
        let dead = total(&regions);
        let is_busy = std::mem::replace(&mut self.dead, dead).abs_diff(dead) >= QUIET_BYTES || is_writing;
        self.residue = self.residue.min(dead);
        if dead - self.residue < MIN_DEAD {
            self.examined = Some((written, tables));
            return Ok(false);
        }
        if dead - self.residue < minimum(is_busy) {
            return Ok(false);
        }
        let began = Instant::now();
        if self.sweep(&regions, tables.saturating_sub(dead), lacks_space)? {
            self.residue = total(&measure());
            let bytes = dead.saturating_sub(self.residue);
            tracing::info!(bytes, took = ?began.elapsed(), "reclaimed the disk space of released messages");
        }
        Ok(lacks_space || !is_busy)
    }

    /// Adapts the store to the free space. Returns whether the disk is too full for RocksDB's own compactions.
    fn watch_disk(&mut self, tables: u64) -> Result<bool, StoreError> {
        let logs = self.logs;
        let space = DiskSpace::of(&logs.data);
        let is_low = space.is_some_and(DiskSpace::is_low);
        logs.segments
            .is_disk_low
            .store(space.is_some_and(|space| is_low || space.available() < logs.segments.size), Relaxed);
        let lacks_space = is_low || space.is_some_and(|space| space.free < tables.min(COMPACTION_ROOM));
        self.compactions.set(&logs.db, !lacks_space)?;
        if self.keeps_reserve && space.is_some_and(|space| !space.has_reserve) {
            reserve::restore(&logs.data, false)?;
        }
        Ok(lacks_space)
    }

    /// Frees the dead bytes of these regions. Returns false if the disk lacks the space to compact some of them. A
    /// compaction writes at most `live`, the live bytes of all tables.
    fn sweep(&self, regions: &[Region], live: u64, lacks_space: bool) -> Result<bool, StoreError> {
        if lacks_space {
            reserve::make_room(&self.logs.data);
            self.delete_dead_tables()?;
        }
        let mut is_complete = true;
        for Region { keys, live: spanned, .. } in regions {
            let needed = live.min(spanned + COMPACTION_ROOM);
            if DiskSpace::of(&self.logs.data).is_some_and(|space| space.free < needed) {
                is_complete = false;
            } else {
                self.compact(keys.start.to_be_bytes(), keys.end.to_be_bytes())?;
            }
        }
        Ok(is_complete)
    }

    /// Deletes the tables that hold only released entries. Unlike a compaction, this needs no free space.
    fn delete_dead_tables(&self) -> Result<(), StoreError> {
        let logs = self.logs;
        let log = self.logs.family(LOG)?;
        // No entry is written while this lock is held, so the gaps stay empty.
        let writer = logs.writer.lock();
        writer.check()?;
        let tables = logs.db.live_files()?;
        let number = |key: &Option<Vec<u8>>| Some(u128::from_be_bytes(*key.as_ref()?.first_chunk()?));
        // RocksDB does not delete tables of level 0 in this way.
        let tables = tables.iter().filter(|table| table.column_family_name == LOG && table.level > 0);
        let gaps = dead::gaps(logs);
        let mut gaps: Vec<&Keys> = tables
            .filter_map(|table| {
                let first = number(&table.start_key)?;
                let last = number(&table.end_key)?;
                gaps.get(gaps.partition_point(|gap| gap.end <= last)).filter(|gap| gap.start <= first)
            })
            .collect();
        gaps.sort_unstable_by_key(|gap| gap.start);
        gaps.dedup();
        if gaps.is_empty() {
            return Ok(());
        }
        // A deleted table may hold the only record of the deletion of entries in other tables.
        let mut batch = WriteBatch::default();
        gaps.iter().for_each(|gap| batch.delete_range_cf(log, gap.start.to_be_bytes(), gap.end.to_be_bytes()));
        logs.db.write_opt(batch, &synced())?;
        // A reader that began before the entries were released still needs them.
        if logs.db.property_int_value(NUM_SNAPSHOTS)? == Some(0) {
            for gap in gaps {
                // The end of this range is inclusive.
                let last = [&(gap.end - 1).to_be_bytes()[..], &[u8::MAX]].concat();
                logs.db.delete_file_in_range_cf(log, &gap.start.to_be_bytes()[..], &last[..])?;
            }
        }
        Ok(())
    }

    fn compact_overwritten(&self, first: [u8; 16], last: [u8; 16]) -> Result<(), StoreError> {
        let began = Instant::now();
        self.compact(first, last)?;
        let queue = first.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
        tracing::info!(queue, took = ?began.elapsed(), "reclaimed the disk space of settled messages");
        Ok(())
    }

    fn compact(&self, first: [u8; 16], last: [u8; 16]) -> Result<(), StoreError> {
        let mut options = CompactOptions::default();
        // Other compactions may run at the same time.
        options.set_exclusive_manual_compaction(false);
        // A table of the last level may hold both entries and their deletion.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.logs.db.compact_range_cf_opt(self.logs.family(LOG)?, Some(first), Some(last), &options);
        Ok(())
    }
}
