//! Append-only files for large entries, which RocksDB would write at least twice. All queues share one *active*
//! segment, so a commit needs one fsync however many queues it covers. RocksDB keeps each entry's [`Location`].
//!
//! - `frame.rs`: the format of a commit in a segment, and its replay after a crash
//! - `file.rs`: writes and reads segment files
//! - `location.rs`: the position of an entry, and its fingerprint
//! - `upgrade.rs`: adds fingerprints to the locations of storage format 3
//! - `eviction.rs`: drops files from the page cache before they are checked
//! - `usage.rs`: which parts of which logs a segment holds
//! - `reclaim.rs`: the thread that frees segments
//! - `warming.rs`: decides when that thread prepares spare segments
//!
//! A commit with large entries is one *frame* in the active segment: the entries and a copy of the commit's RocksDB
//! batch. Only the frame is synced; after a power loss, the frames that RocksDB lacks are replayed. Frequent small
//! commits also get frames, because a direct write is faster than a sync of RocksDB's log. They are fastest in a file
//! that was written before, so empty segments are reused, and a busy node fills up to three spare ones with zeros.
//!
//! Another thread writes an entry of 8 MiB or more to a segment of its own. Meanwhile the group commit defers the
//! writes of that queue only. No segment is freed while the database is older than the files beside it (§5.5).

mod eviction;
mod file;
mod frame;
mod location;
mod reclaim;
mod upgrade;
mod usage;
mod warming;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::DB;

use crate::error::StoreError;
use file::SegmentFile;
pub(crate) use file::{PAGE, SegmentReader};
pub(crate) use frame::{Active, replay};
pub(crate) use location::{Location, fingerprint};
pub(crate) use reclaim::{Reclaimer, Waker};
pub(crate) use usage::Usage;

/// The minimum size of an entry in a segment, in bytes. Smaller entries are stored in RocksDB.
pub(crate) const MIN_ENTRY: usize = 4 << 10;
/// A commit uses a segment if its large entries have this many bytes. Frames are padded to whole pages.
pub(crate) const MIN_COMMIT: usize = 16 << 10;
/// A frame of up to this many bytes is markedly slower in a new file, because the file system syncs its journal too.
pub(crate) const SMALL_FRAME: usize = 256 << 10;
/// No spare segment is created on a disk with fewer free bytes.
const MIN_FREE: u64 = 1 << 30;
/// A spare segment gets this many zeros per pass of the reclaimer. Commits would wait behind a write of the whole file.
const FILL_STEP: u64 = 2 << 20;
/// The maximum number of empty segments that are kept for reuse. Overwriting a file needs no metadata sync.
const MAX_SPARE: usize = 8;
/// How long an unused segment is kept.
const LINGER: Duration = Duration::from_secs(3);
/// How long new entries are written through the page cache after a read, or a hint that reads are expected.
const CACHE_AFTER_READ: Duration = Duration::from_secs(10);

/// The number of a segment's file. It is reused along with the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentId(pub(crate) u32);

/// A guard that keeps readable all segments that were in use when it was taken.
type Pin = Arc<()>;

/// The segment files of a data directory.
pub(crate) struct Segments {
    directory: PathBuf,
    /// The size at which a segment is sealed, in bytes.
    pub(crate) size: u64,
    /// Set while the disk is nearly full. No segment is created then, because it would take its full size immediately.
    pub(crate) is_disk_low: AtomicBool,
    files: Mutex<Files>,
    pub(crate) usage: Mutex<Usage>,
    last_read: Mutex<Option<Instant>>,
    /// Whether logs have changed since the reclaimer's last pass.
    pub(crate) has_changed: AtomicBool,
    /// The number of frames of up to [`SMALL_FRAME`] bytes since the reclaimer's last pass.
    pub(crate) small_frames: AtomicU32,
    /// Set by the reclaimer when frames are small and a spare segment waits, and cleared by the writer.
    prefers_spare: AtomicBool,
}

/// Every file is active, staged, sealed, retired or spare, or is being filled with zeros.
#[derive(Default)]
struct Files {
    next: u32,
    /// Entries that have a segment of their own and await their commit.
    staged: Vec<(Bytes, Location)>,
    /// The sealed segments, with their sizes in bytes.
    sealed: BTreeMap<SegmentId, u64>,
    pin: Pin,
    /// Segments without live entries, oldest first, and the pin of the readers that may still use them.
    retired: VecDeque<(Pin, Vec<(SegmentId, u64)>)>,
    spare: VecDeque<(SegmentId, Instant)>,
}

impl Segments {
    /// Finds the files in `directory`, all of which count as sealed, and their usage in the database.
    pub(crate) fn open(directory: &Path, size: u64, db: &DB, is_disk_low: bool) -> Result<Self, StoreError> {
        let sealed = file::list(directory)?;
        let usage = Usage::load(db)?;
        let next = sealed.keys().copied().chain(usage.last_segment()).max().map_or(1, |last| last.0 + 1);
        Ok(Self {
            directory: directory.to_owned(),
            size,
            is_disk_low: AtomicBool::new(is_disk_low),
            files: Mutex::new(Files { next, sealed, ..Files::default() }),
            usage: Mutex::new(usage),
            last_read: Mutex::default(),
            has_changed: AtomicBool::new(true),
            small_frames: AtomicU32::new(0),
            prefers_spare: AtomicBool::new(false),
        })
    }

    /// Whether any segment holds entries.
    pub(crate) fn is_in_use(&self) -> bool {
        self.usage.lock().last_segment().is_some()
    }

    /// Whether a segment that is in use has no file. Only meaningful before the first write.
    pub(crate) fn lacks_files(&self) -> bool {
        let sealed = self.files.lock().sealed.clone();
        !self.usage.lock().is_within(|segment| sealed.contains_key(&segment))
    }

    /// Creates a reader. Call this before looking up locations, so that their segments stay pinned.
    pub(crate) fn reader(&self) -> SegmentReader<'_> {
        SegmentReader::new(&self.directory, Arc::clone(&self.files.lock().pin))
    }

    pub(crate) fn expect_reads(&self) {
        *self.last_read.lock() = Some(Instant::now());
    }

    /// Whether new entries are likely to be read. If not, they bypass the page cache, which saves a copy and
    /// leaves the cache to the logs that have readers.
    pub(crate) fn has_readers(&self) -> bool {
        self.last_read.lock().is_some_and(|read| read.elapsed() < CACHE_AFTER_READ)
    }

    /// Opens a spare segment, or creates one.
    pub(crate) fn allocate(&self) -> Result<SegmentFile, StoreError> {
        let Some(segment) = self.take_spare() else {
            if self.is_disk_low.load(Relaxed) {
                return Err(StoreError::file(&self.directory)(std::io::ErrorKind::StorageFull.into()));
            }
            return self.create(self.size);
        };
        SegmentFile::reuse(&self.directory, segment).inspect_err(|_| self.discard(segment))
    }

    /// Takes the newest spare segment, which the caller may overwrite.
    fn take_spare(&self) -> Option<SegmentId> {
        let mut files = self.files.lock();
        let (segment, _) = files.spare.pop_back()?;
        assert!(!files.sealed.contains_key(&segment), "a sealed segment is never overwritten");
        Some(segment)
    }

    fn has_spare(&self) -> bool {
        !self.files.lock().spare.is_empty()
    }

    /// Creates the file of a future spare segment, unless the disk is nearly full.
    fn begin_spare(&self) -> Result<Option<SegmentFile>, StoreError> {
        let disk = rustix::fs::statvfs(&self.directory);
        let has_room = disk.is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= MIN_FREE);
        has_room.then(|| self.create(self.size)).transpose()
    }

    /// Writes the next zeros to such a file. Returns the file, or `None` once it is a spare segment.
    fn fill_spare(&self, mut file: SegmentFile) -> Result<Option<SegmentFile>, StoreError> {
        let segment = file.id;
        file.fill(FILL_STEP.min(self.size - file.end)).inspect_err(|_| self.discard(segment))?;
        if file.end < self.size {
            return Ok(Some(file));
        }
        self.files.lock().spare.push_back((segment, Instant::now()));
        Ok(None)
    }

    fn create(&self, size: u64) -> Result<SegmentFile, StoreError> {
        let mut files = self.files.lock();
        let segment = SegmentId(files.next);
        files.next += 1;
        drop(files);
        SegmentFile::create(&self.directory, segment, size).inspect_err(|_| self.discard(segment))
    }

    /// Passes an unusable file to the reclaimer for deletion.
    fn discard(&self, segment: SegmentId) {
        self.seal(segment, 0);
    }

    /// Passes a segment to the reclaimer. Its entries must already be in the logs' extents.
    pub(crate) fn seal(&self, segment: SegmentId, size: u64) {
        self.files.lock().sealed.insert(segment, size);
        self.has_changed.store(true, Relaxed);
    }

    /// Writes an entry to a segment of its own, and syncs it.
    pub(crate) fn stage(&self, entry: &Bytes) -> Result<(), StoreError> {
        let length = u32::try_from(entry.len()).map_err(|_| StoreError::Identity("an entry exceeds 4 GiB"))?;
        let mut file = self.create(length.into())?;
        let segment = file.id;
        file.append([&entry[..]], self.has_readers()).inspect_err(|_| self.discard(segment))?;
        self.files.lock().staged.push((entry.clone(), Location { segment, offset: 0, length, fingerprint: None }));
        Ok(())
    }

    /// The location of this exact buffer, if it was staged. The caller must seal its segment.
    pub(crate) fn take_staged(&self, entry: &Bytes) -> Option<Location> {
        let staged = &mut self.files.lock().staged;
        let nth = staged.iter().position(|(known, _)| std::ptr::eq(&known[..], &entry[..]))?;
        Some(staged.swap_remove(nth).1)
    }

    /// Takes sealed segments out of use. The removal of their entries must be on disk.
    fn retire(&self, segments: &[SegmentId]) {
        let mut files = self.files.lock();
        let sized: Vec<_> = segments.iter().filter_map(|segment| files.sealed.remove_entry(segment)).collect();
        assert_eq!(sized.len(), segments.len(), "only sealed segments are retired");
        let pin = std::mem::take(&mut files.pin);
        files.retired.push_back((pin, sized));
    }

    /// Recycles or deletes the retired segments that no reader can reach. Also deletes unused spare segments, except
    /// for `reserve` of them.
    fn release(&self, reserve: usize) {
        let mut files = self.files.lock();
        let mut unwanted = Vec::new();
        while let Some((_, segments)) = files.retired.pop_front_if(|(pin, _)| Arc::strong_count(pin) == 1) {
            for (segment, size) in segments {
                assert!(!files.sealed.contains_key(&segment), "a sealed segment is never recycled or deleted");
                if files.spare.len() < MAX_SPARE && (self.size..2 * self.size).contains(&size) {
                    files.spare.push_back((segment, Instant::now()));
                } else {
                    unwanted.push(segment);
                }
            }
        }
        while files.spare.len() > reserve
            && let Some((segment, _)) = files.spare.pop_front_if(|(_, since)| since.elapsed() >= LINGER)
        {
            unwanted.push(segment);
        }
        drop(files);
        for segment in unwanted {
            if let Err(error) = file::delete(&self.directory, segment) {
                tracing::warn!(%error, "cannot delete an empty segment; the next start tries again");
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_spare_segment_is_filled_in_steps() {
        let directory = tempfile::tempdir().unwrap();
        let database = crate::open(directory.path(), &crate::Options::new("node")).unwrap();
        let size = 2 * FILL_STEP + 1;
        let segments = Segments::open(&directory.path().join("other"), size, database.rocksdb(), false).unwrap();
        let mut file = segments.create(size).unwrap();
        for step in 1..=2 {
            file = segments.fill_spare(file).unwrap().unwrap();
            assert_eq!((file.end, segments.has_spare()), (step * FILL_STEP, false));
        }
        assert!(segments.fill_spare(file).unwrap().is_none());
        assert!(!segments.allocate().unwrap().is_new);
    }
}
