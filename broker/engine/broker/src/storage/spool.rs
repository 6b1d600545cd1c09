//! Holds the output that clients do not accept: in memory while its pool has space to spare, and otherwise in one file.
//! The output is useless without its connections, so the file is unlinked and is never synced.
//!
//! File I/O is synchronous on purpose. A task that has encoded a large message moves it to the page cache before it
//! yields, so the number of threads limits such messages, and not the number of connections.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use warren_memory::{Budget, Pool, Purpose, Reservation};
use warren_store::DiskSpace;

use crate::process::restart;

/// The memory that slices are assumed to keep alive beyond their own size: one log entry.
pub const PINNED_BYTES: usize = 4 << 20;
/// The size of a slot in the file. The file is sparse, so a partly used slot takes less space.
const SLOT_BYTES: usize = 128 << 10;
/// Disk space is returned for this many slots at a time, because punching a hole is slow.
const MAX_RELEASED: usize = 256;
/// While the file cannot be written, output may take this multiple of its pool.
const MAX_OVERDRAFT: usize = 4;
/// How long the file is not used after a write has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// A shared handle to a node's spool.
#[derive(Clone, Debug)]
pub struct Spool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    pool: Pool,
    directory: PathBuf,
    min_free: u64,
    file: OnceLock<File>,
    slots: Mutex<Slots>,
    bytes_on_disk: AtomicU64,
}

#[derive(Debug, Default)]
struct Slots {
    /// The position after the last slot.
    end: u64,
    /// Unused slots that still take disk space, and those that are holes.
    released: Vec<u64>,
    holes: Vec<u64>,
    failed: Option<Instant>,
}

impl Spool {
    /// A spool whose memory is charged to `pool`. Its file is created in `directory` on first use, and is not written
    /// while less than `min_free` bytes are free.
    #[must_use]
    pub fn new(pool: Pool, directory: &Path, min_free: u64) -> Self {
        Self(Arc::new(Shared {
            pool,
            directory: directory.to_owned(),
            min_free,
            file: OnceLock::new(),
            slots: Mutex::default(),
            bytes_on_disk: AtomicU64::new(0),
        }))
    }

    /// The pool for output in memory.
    #[must_use]
    pub fn pool(&self) -> &Pool {
        &self.0.pool
    }

    /// The bytes that are in the file.
    #[must_use]
    pub fn bytes_on_disk(&self) -> u64 {
        self.0.bytes_on_disk.load(Relaxed)
    }

    /// Whether this many bytes may stay in memory indefinitely. Half of the pool is kept for clients that are reading.
    #[must_use]
    pub fn can_spare(&self, bytes: usize) -> bool {
        self.pool().used().saturating_add(bytes) <= self.pool().limit() / 2
    }

    /// Whether neither the file nor the memory can take more. A connection that needs the spool then has to close.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.pool().used() / MAX_OVERDRAFT >= self.pool().limit() && self.has_failed()
    }

    /// Copies bytes to the spool. They stay in memory if the file cannot be written.
    pub fn store(&self, mut bytes: impl Buf) -> Spooled {
        let len = bytes.remaining();
        let stays = self.can_spare(len);
        let mut pieces = VecDeque::with_capacity(len.div_ceil(SLOT_BYTES));
        let mut is_overdraft = false;
        while bytes.has_remaining() {
            let mut piece = Vec::with_capacity(bytes.remaining().min(SLOT_BYTES));
            piece.put((&mut bytes).take(SLOT_BYTES));
            let slot = if stays { None } else { self.write(&piece) };
            is_overdraft |= !stays && slot.is_none();
            pieces.push_back(match slot {
                Some(slot) => Piece::Disk(slot),
                None => Piece::Memory { _charge: self.pool().charge(piece.len()), bytes: piece.into() },
            });
        }
        Spooled { pieces, consumed: 0, len, is_overdraft }
    }

    fn has_failed(&self) -> bool {
        self.0.slots.lock().failed.is_some_and(|failed| failed.elapsed() < RETRY_DELAY)
    }

    fn write(&self, bytes: &[u8]) -> Option<Slot> {
        if self.has_failed() {
            return None;
        }
        let failed = |error: &io::Error| {
            tracing::warn!(%error, data = %self.0.directory.display(), "cannot move the output of slow clients to disk");
            self.0.slots.lock().failed = Some(Instant::now());
        };
        self.try_write(bytes).inspect_err(failed).ok()
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<Slot> {
        if DiskSpace::of(&self.0.directory).is_some_and(|space| space.available() <= self.0.min_free) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = self.file()?;
        let checksum = crc_fast::crc32_iscsi(bytes);
        let slot = Slot { spool: self.clone(), position: self.allocate(), len: bytes.len(), checksum };
        self.0.bytes_on_disk.fetch_add(slot.len as u64, Relaxed);
        file.write_all_at(bytes, slot.position)?;
        Ok(slot)
    }

    fn allocate(&self) -> u64 {
        let mut slots = self.0.slots.lock();
        let position = slots.released.pop().or_else(|| slots.holes.pop()).unwrap_or(slots.end);
        slots.end = slots.end.max(position + SLOT_BYTES as u64);
        position
    }

    fn release(&self, position: u64) {
        const SLOT: u64 = SLOT_BYTES as u64;
        let Some(file) = self.0.file.get() else { return };
        let slots = &mut *self.0.slots.lock();
        slots.released.push(position);
        let is_empty = (slots.released.len() + slots.holes.len()) as u64 == slots.end / SLOT;
        if is_empty && file.set_len(0).is_ok() {
            *slots = Slots { failed: slots.failed, ..Slots::default() };
        } else if slots.released.len() >= MAX_RELEASED {
            slots.released.sort_unstable();
            for run in slots.released.chunk_by(|slot, next| slot + SLOT == *next) {
                // A file system without holes gets its space back when the file is empty.
                let _ = fallocate(
                    file,
                    FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                    run[0],
                    run.len() as u64 * SLOT,
                );
            }
            slots.holes.extend(slots.released.drain(..).rev());
        }
    }

    fn file(&self) -> io::Result<&File> {
        if let Some(file) = self.0.file.get() {
            return Ok(file);
        }
        let path = self.0.directory.join(format!("spool-{:x}", rand::random::<u64>()));
        let file = File::create_new(&path)?;
        fs::remove_file(path)?;
        Ok(self.0.file.get_or_init(|| file))
    }
}

impl Default for Spool {
    /// A spool in the temporary directory, for components that run outside a node.
    fn default() -> Self {
        Self::new(Budget::default().pool(Purpose::Output).clone(), &std::env::temp_dir(), 0)
    }
}

/// A used part of the file.
#[derive(Debug)]
struct Slot {
    spool: Spool,
    position: u64,
    len: usize,
    checksum: u32,
}

impl Slot {
    fn read(&self) -> io::Result<Bytes> {
        let mut bytes = vec![0; self.len];
        self.spool.file()?.read_exact_at(&mut bytes, self.position)?;
        if crc_fast::crc32_iscsi(&bytes) != self.checksum {
            return Err(io::Error::other("the checksum does not match"));
        }
        Ok(bytes.into())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.spool.0.bytes_on_disk.fetch_sub(self.len as u64, Relaxed);
        self.spool.release(self.position);
    }
}

#[derive(Debug)]
enum Piece {
    Memory { bytes: Bytes, _charge: Reservation },
    Disk(Slot),
}

impl Piece {
    fn load(&self) -> Bytes {
        match self {
            Self::Memory { bytes, .. } => bytes.clone(),
            Self::Disk(slot) => slot.read().unwrap_or_else(|error| {
                tracing::error!(%error, "cannot read spooled output; restarting the node, which requeues its deliveries");
                tracing::error!(error = %restart::in_place(), "cannot restart the node automatically");
                restart::abort()
            }),
        }
    }
}

/// Bytes in a [`Spool`]. Dropping them frees their space.
#[derive(Debug)]
#[must_use]
pub struct Spooled {
    /// All but the last have [`SLOT_BYTES`].
    pieces: VecDeque<Piece>,
    /// The bytes of the first piece that were consumed.
    consumed: usize,
    len: usize,
    is_overdraft: bool,
}

impl Spooled {
    /// The number of bytes that were not consumed.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.len
    }

    /// Whether any bytes are in memory only because the file could not be written.
    #[must_use]
    pub fn is_overdraft(&self) -> bool {
        self.is_overdraft
    }

    /// Reads the first `min_bytes` or slightly more, or all if there are fewer, without consuming them.
    #[must_use]
    pub fn peek(&self, min_bytes: usize) -> Bytes {
        let count = (self.consumed + min_bytes.min(self.len)).div_ceil(SLOT_BYTES);
        let mut bytes = match self.pieces.front() {
            Some(piece) if count == 1 => piece.load(),
            _ => {
                let mut all = Vec::with_capacity((count * SLOT_BYTES).min(self.consumed + self.len));
                self.pieces.iter().take(count).for_each(|piece| all.put(piece.load()));
                all.into()
            }
        };
        bytes.advance(self.consumed);
        bytes
    }

    /// Reads all bytes without consuming them.
    #[must_use]
    pub fn load(&self) -> Bytes {
        self.peek(self.len)
    }

    /// Consumes up to `count` bytes.
    pub fn advance(&mut self, count: usize) {
        let count = count.min(self.len);
        self.len -= count;
        self.consumed += count;
        self.pieces.drain(..self.consumed / SLOT_BYTES);
        self.consumed %= SLOT_BYTES;
    }

    /// Consumes the bytes in parts of a bounded size.
    pub fn into_parts(mut self) -> impl Iterator<Item = Bytes> {
        std::iter::from_fn(move || {
            let part = (self.len > 0).then(|| self.peek(1))?;
            self.advance(part.len());
            Some(part)
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn bytes_beyond_half_of_the_pool_move_to_the_file_and_return_intact() {
        let data = tempfile::tempdir().unwrap();
        let spool = Spool::new(Pool::new(1_000_000), data.path(), 0);
        let bytes: Vec<u8> = (0..400_000).map(|index| (index % 251) as u8).collect();
        let copies = [(); 3].map(|()| spool.store(&bytes[..]));
        assert_eq!(spool.pool().used(), 400_000);
        assert_eq!(spool.bytes_on_disk(), 800_000);
        assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0);
        for mut copy in copies {
            copy.advance(SLOT_BYTES + 7);
            let other = spool.store(&[1; SLOT_BYTES][..]);
            assert!(copy.load() == bytes[SLOT_BYTES + 7..]);
            assert!(copy.into_parts().collect::<Vec<_>>().concat() == bytes[SLOT_BYTES + 7..]);
            assert!(other.load() == [1; SLOT_BYTES][..]);
        }
        assert_eq!(spool.pool().used(), 0);
        assert_eq!(spool.bytes_on_disk(), 0);
        assert_eq!(spool.file().unwrap().metadata().unwrap().len(), 0);
    }

    #[test]
    fn holes_spare_the_slots_in_use() {
        let spool = Spool::default();
        let mut slots: Vec<_> = (0..2 * MAX_RELEASED).map(|_| spool.write(b"intact").unwrap()).collect();
        slots.retain(|slot| slot.position % 3 == 0);
        assert_eq!(spool.0.slots.lock().holes.len(), MAX_RELEASED);
        slots.extend((0..2 * MAX_RELEASED).map(|_| spool.write(b"later").unwrap()));
        assert!(slots.iter().all(|slot| slot.read().is_ok()));
    }

    #[test]
    fn damage_is_detected() {
        let spool = Spool::default();
        let slot = spool.write(b"intact").unwrap();
        spool.file().unwrap().write_all_at(b"X", slot.position).unwrap();
        assert!(slot.read().is_err());
    }

    #[test]
    fn a_full_disk_allows_a_limited_overdraft() {
        let spool = Spool::new(Pool::new(100), &std::env::temp_dir(), u64::MAX);
        let first = spool.store(&[1; 300][..]);
        assert!(first.is_overdraft() && !spool.is_exhausted());
        let second = spool.store(&[2; 300][..]);
        assert!(spool.is_exhausted());
        assert_eq!(second.load(), [2; 300][..]);
    }
}
