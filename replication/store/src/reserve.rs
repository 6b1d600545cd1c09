//! Disk space that a node reserves in the file `reserve`. Freeing space requires space: startup flushes the write-ahead
//! log to tables, acknowledgements are logged, and a compaction writes before it deletes. The file is deleted when one
//! of these lacks room, and is created again when the disk has recovered.
//!
//! The file has allocated blocks but a length of zero, so it does not enlarge copies of the data directory.

use std::fs::{self, File};
use std::path::Path;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use crate::error::StoreError;

pub(crate) const FILE: &str = "reserve";
/// The size of the reserve in bytes, which exceeds that of all memtables. On a small disk, it is capped at a quarter of
/// the disk.
pub(crate) const MAX_RESERVE: u64 = 128 << 20;

/// The space on the disk of a data directory.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// The free bytes.
    pub free: u64,
    /// The size of the disk, in bytes.
    pub total: u64,
    /// The size that the reserve has on this disk, in bytes.
    reserve: u64,
    /// Whether the reserve is allocated, and therefore not part of `free`.
    pub(crate) has_reserve: bool,
}

impl DiskSpace {
    /// Measures the disk of a data directory; `None` if that is not possible.
    #[must_use]
    pub fn of(data: &Path) -> Option<Self> {
        let disk = rustix::fs::statvfs(data).ok().filter(|disk| disk.f_blocks > 0)?;
        let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Some(Self { free, total, reserve: MAX_RESERVE.min(total / 4), has_reserve: data.join(FILE).exists() })
    }

    /// The free bytes that new messages may use. A released reserve is not among them.
    #[must_use]
    pub const fn available(self) -> u64 {
        if self.has_reserve { self.free } else { self.free.saturating_sub(self.reserve) }
    }

    /// Whether the free space is smaller than the reserve.
    pub(crate) const fn is_low(self) -> bool {
        self.free < self.reserve
    }
}

/// Releases the reserve of a data directory if its disk is nearly full. Returns the space afterwards.
pub fn make_room(data: &Path) -> Option<DiskSpace> {
    let space = DiskSpace::of(data)?;
    if !space.has_reserve || !space.is_low() {
        return Some(space);
    }
    match fs::remove_file(data.join(FILE)) {
        Ok(()) => tracing::warn!("the disk is nearly full; released the reserved space, so that queues can be drained"),
        Err(error) => tracing::warn!(%error, "the disk is nearly full, and the reserved space cannot be released"),
    }
    DiskSpace::of(data)
}

/// Allocates the reserve if it is missing, provided that enough space remains not to release it again. With `verify`,
/// an existing file is allocated again, because a copied file has no blocks.
pub(crate) fn restore(data: &Path, verify: bool) -> Result<(), StoreError> {
    let Some(space) = DiskSpace::of(data) else { return Ok(()) };
    if (space.has_reserve && !verify) || space.free < space.reserve * 9 / 4 {
        return Ok(());
    }
    let path = data.join(FILE);
    let file = File::options().append(true).create(true).open(&path).map_err(StoreError::file(&path))?;
    match rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, space.reserve) {
        Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
        Err(error) => fs::remove_file(&path).and(Err(error.into())).map_err(StoreError::file(&path)),
    }
}
