//! The file that holds the per-message state of backlogs beyond the node's memory budget. That state is derived from
//! the logs, so the file is unlinked, is never synced, and disappears when the process exits.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
pub use warren_ranges::spilled_bytes;
use warren_ranges::{PAGE_BYTES, Page, PageStore, Pager};
use warren_store::DiskSpace;

use crate::process::restart;

/// The file's name in the data directory, while it is created.
const NAME: &str = "spill";
/// The free disk space is checked whenever the file has grown by this many pages.
const CHECK_INTERVAL: u32 = 256;
/// How long pages stay in memory after a write has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Makes backlogs spill their state to the data directory `data` when it exceeds `budget` bytes. The file does not grow
/// while less than `min_free` bytes are free.
pub fn enable(data: &Path, budget: u64, min_free: u64) {
    Pager::new(SpillFile::new(data, min_free), budget).install();
}

struct SpillFile {
    data: PathBuf,
    min_free: u64,
    file: OnceLock<File>,
    slots: Mutex<Slots>,
}

/// The allocator of page slots in the file.
#[derive(Default)]
struct Slots {
    /// The length of the file in pages.
    end: u32,
    free: BinaryHeap<Reverse<u32>>,
    failed: Option<Instant>,
}

/// A page's ID includes its checksum, so a lost or misplaced write is detected too.
fn id(slot: u32, page: &Page) -> u64 {
    u64::from(crc_fast::crc32_iscsi(page)) << 32 | u64::from(slot)
}

fn position(slot: u32) -> u64 {
    u64::from(slot) * PAGE_BYTES as u64
}

impl SpillFile {
    fn new(data: &Path, min_free: u64) -> Self {
        Self { data: data.to_owned(), min_free, file: OnceLock::new(), slots: Mutex::default() }
    }

    fn allocate(&self, slots: &mut Slots) -> io::Result<u32> {
        if let Some(Reverse(slot)) = slots.free.pop() {
            return Ok(slot);
        }
        let is_full = || DiskSpace::of(&self.data).is_some_and(|space| space.available() <= self.min_free);
        if slots.end == u32::MAX || slots.end.is_multiple_of(CHECK_INTERVAL) && is_full() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.file.get().is_none() {
            let path = self.data.join(NAME);
            let file = File::options().read(true).write(true).create(true).truncate(true).open(&path)?;
            fs::remove_file(path)?;
            self.file.get_or_init(|| file);
        }
        slots.end += 1;
        Ok(slots.end - 1)
    }

    fn file(&self) -> io::Result<&File> {
        self.file.get().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn try_write(&self, page: &Page) -> io::Result<u64> {
        let slot = self.allocate(&mut self.slots.lock())?;
        self.file()?.write_all_at(page, position(slot)).inspect_err(|_| self.free(slot.into()))?;
        Ok(id(slot, page))
    }

    fn try_read(&self, expected: u64, page: &mut Page) -> io::Result<()> {
        let slot = expected as u32;
        self.file()?.read_exact_at(page, position(slot))?;
        if id(slot, page) == expected { Ok(()) } else { Err(io::Error::other("the page is corrupt")) }
    }
}

impl PageStore for SpillFile {
    fn write(&self, page: &Page) -> Option<u64> {
        if self.slots.lock().failed.is_some_and(|failed| failed.elapsed() < RETRY_DELAY) {
            return None;
        }
        let failed = |error: &io::Error| {
            tracing::warn!(%error, data = %self.data.display(), "cannot move the state of a backlog to disk");
            self.slots.lock().failed = Some(Instant::now());
        };
        self.try_write(page).inspect_err(failed).ok()
    }

    fn read(&self, id: u64, page: &mut Page) {
        if let Err(error) = self.try_read(id, page) {
            tracing::error!(%error, "cannot read the state of a backlog; restarting the node, which rebuilds it");
            tracing::error!(error = %restart::in_place(), "cannot restart the node automatically");
            restart::abort();
        }
    }

    fn free(&self, id: u64) {
        let mut slots = self.slots.lock();
        slots.free.push(Reverse(id as u32));
        if slots.free.len() == slots.end as usize && self.file().and_then(|file| file.set_len(0)).is_ok() {
            *slots = Slots { failed: slots.failed, ..Slots::default() };
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_reused_and_the_space_is_returned() {
        let data = tempfile::tempdir().unwrap();
        let spill = SpillFile::new(data.path(), 0);
        let [one, two] = [1, 2].map(|byte| spill.write(&[byte; PAGE_BYTES]).unwrap());
        spill.free(one);
        let three = spill.write(&[3; PAGE_BYTES]).unwrap();
        let mut page = [0; PAGE_BYTES];
        spill.read(two, &mut page);
        assert_eq!(page, [2; PAGE_BYTES]);
        assert!(spill.try_read(one, &mut page).is_err(), "another page is in its place");
        let length = || spill.file().unwrap().metadata().unwrap().len();
        assert_eq!((length(), fs::read_dir(data.path()).unwrap().count()), (position(2), 0));
        [two, three].into_iter().for_each(|id| spill.free(id));
        assert_eq!(length(), 0);
    }

    #[test]
    fn pages_stay_in_memory_on_a_full_disk() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(SpillFile::new(data.path(), u64::MAX).write(&[0; PAGE_BYTES]), None);
    }
}
