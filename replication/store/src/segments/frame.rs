//! The format of a commit in a segment. A *frame* holds the large entries and a copy of the commit's RocksDB batch, so
//! syncing the frame makes the whole commit durable. The batch is then written to RocksDB without a sync, and is
//! replayed from the frame if a power loss drops it.
//!
//! ```text
//!  0 crc32c of the rest, without the padding    u32
//!  4 salt                                       u64
//! 12 required sequence number                   u64
//! 20 length of the entries                      u64
//! 28 length of the batch                        u64
//! 36 entries, batch, zeros up to a whole page
//! ```
//!
//! Each use of a file has a random salt, so that no leftover of its previous use, including a message body, can be
//! mistaken for a frame. In storage format 4, the salt is combined with the frame's offset, so that a frame that the
//! disk has written to the wrong place is not replayed either.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::{Buf, BufMut, Bytes};
use crc_fast::{CrcAlgorithm, Digest};
use rocksdb::{DB, WriteBatch};

use super::file::{self, PAGE, SegmentFile};
use super::{LINGER, Location, SegmentId, Segments};
use crate::database::{META, column};
use crate::error::StoreError;
use crate::identity::synced;

const HEADER: usize = 36;
/// The key of the [`Tail`] in `meta`.
const KEY_TAIL: &[u8] = b"t/tail";

/// The position of the first frame that RocksDB may lack.
#[derive(Clone, Copy)]
struct Tail {
    segment: SegmentId,
    offset: u64,
    salt: u64,
}

impl Tail {
    fn load(db: &DB) -> Result<Option<Self>, StoreError> {
        let Some(value) = db.get_cf(column(db, META)?, KEY_TAIL)? else { return Ok(None) };
        if value.len() != 20 {
            return Err(StoreError::Identity("a record of the wrong size"));
        }
        let mut value = &value[..];
        Ok(Some(Self { segment: SegmentId(value.get_u32()), offset: value.get_u64(), salt: value.get_u64() }))
    }

    /// The salt of a frame of storage format 4 at this position.
    const fn bound_salt(self) -> u64 {
        self.salt ^ !self.offset
    }

    fn put(self, db: &DB, batch: &mut WriteBatch) -> Result<(), StoreError> {
        let value = [&self.segment.0.to_be_bytes()[..], &self.offset.to_be_bytes(), &self.salt.to_be_bytes()].concat();
        batch.put_cf(column(db, META)?, KEY_TAIL, value);
        Ok(())
    }
}

/// The segment that commits are appended to.
pub(crate) struct Active {
    file: SegmentFile,
    salt: u64,
    last_write: Instant,
}

impl Active {
    /// Starts a segment. This syncs RocksDB's log, so the frames of earlier segments are never replayed.
    pub(crate) fn start(file: SegmentFile, db: &DB) -> Result<Self, StoreError> {
        let active = Self { file, salt: rand::random(), last_write: Instant::now() };
        let mut batch = WriteBatch::default();
        active.tail().put(db, &mut batch)?;
        db.write_opt(batch, &synced())?;
        Ok(active)
    }

    const fn tail(&self) -> Tail {
        Tail { segment: self.file.id, offset: self.file.end, salt: self.salt }
    }

    pub(super) const fn id(&self) -> SegmentId {
        self.file.id
    }

    /// The location of the next frame's first entry, without a length.
    pub(crate) const fn next_location(&self) -> Location {
        Location { segment: self.file.id, offset: self.file.end + HEADER as u64, length: 0, fingerprint: None }
    }

    /// Whether the next frame should start another segment, because this one is full, or is a new file while small
    /// frames could use a spare one.
    pub(crate) fn should_rotate(&self, segments: &Segments) -> bool {
        self.file.end >= segments.size || (segments.prefers_spare.swap(false, Relaxed) && self.file.is_new)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.last_write.elapsed() >= LINGER
    }

    pub(crate) fn seal(self, segments: &Segments) {
        // The unwritten part of a new file would be no faster to reuse than another new file.
        let is_cut = self.file.is_new && self.file.shrink().is_ok();
        segments.seal(self.file.id, if is_cut { self.file.end } else { self.file.end.max(segments.size) });
    }

    /// Makes a commit durable, and applies its batch. The batch builds on RocksDB's writes up to the sequence
    /// number `required`, which must be on disk. With `cache`, the entries stay in the page cache.
    pub(crate) fn commit(
        &mut self,
        db: &DB,
        entries: &[&Bytes],
        mut batch: WriteBatch,
        required: u64,
        cache: bool,
        is_format_4: bool,
    ) -> Result<(), StoreError> {
        let lengths = [entries.iter().map(|entry| entry.len()).sum(), batch.data().len()].map(|length| length as u64);
        let mut header = Vec::with_capacity(HEADER);
        let salt = if is_format_4 { self.tail().bound_salt() } else { self.salt };
        [salt, required].into_iter().chain(lengths).for_each(|field| header.put_u64_le(field));
        let parts = || [&header[..]].into_iter().chain(entries.iter().map(|entry| &entry[..])).chain([batch.data()]);
        let crc = checksum(parts()).to_le_bytes();
        self.file.append([&crc[..]].into_iter().chain(parts()), cache)?;
        self.last_write = Instant::now();
        self.tail().put(db, &mut batch)?;
        Ok(db.write(batch)?)
    }
}

/// Applies the frames that RocksDB lacks. Everything that it applies is on disk when this returns.
pub(crate) fn replay(directory: &Path, db: &DB) -> Result<(), StoreError> {
    let Some(mut tail) = Tail::load(db)? else { return Ok(()) };
    let path = file::path(directory, tail.segment);
    let found = db.latest_sequence_number();
    match File::open(&path) {
        Ok(file) => {
            crate::page_cache::drop_stale(&path, tail.offset).map_err(StoreError::file(&path))?;
            while let Some(frame) = read(&file, tail.offset, |salt| salt == tail.bound_salt() || salt == tail.salt)
                .map_err(StoreError::file(&path))?
            {
                // RocksDB's log is damaged, so replaying the frame would leave a gap (§5.5).
                if frame.required > found {
                    break;
                }
                let mut batch = frame.batch;
                tail.offset = frame.end;
                tail.put(db, &mut batch)?;
                db.write(batch)?;
            }
        }
        // The segment became empty and was deleted.
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(StoreError::file(&path)(error)),
    }
    Ok(db.delete_cf_opt(column(db, META)?, KEY_TAIL, &synced())?)
}

/// The CRC-32C of the concatenated parts.
fn checksum<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    parts.into_iter().for_each(|part| digest.update(part));
    digest.finalize() as u32
}

pub(super) struct Frame {
    required: u64,
    pub(super) batch: WriteBatch,
    /// The offset of the next frame.
    pub(super) end: u64,
}

/// Reads the frame at this offset. Returns `None` if it is missing or incomplete, or has another salt.
pub(super) fn read(file: &File, offset: u64, is_salt: impl FnOnce(u64) -> bool) -> io::Result<Option<Frame>> {
    let Some(room) = file.metadata()?.len().checked_sub(offset + HEADER as u64) else { return Ok(None) };
    let mut header = [0; HEADER];
    file.read_exact_at(&mut header, offset)?;
    let mut fields = &header[..];
    let crc = fields.get_u32_le();
    let [salt, required, entries, batch] = std::array::from_fn(|_| fields.get_u64_le());
    let length = entries.saturating_add(batch);
    if !is_salt(salt) || length > room {
        return Ok(None);
    }
    let mut content = vec![0; length as usize];
    file.read_exact_at(&mut content, offset + HEADER as u64)?;
    let is_complete = checksum([&header[4..], &content]) == crc;
    let end = (offset + HEADER as u64 + length).next_multiple_of(PAGE as u64);
    Ok(is_complete.then(|| Frame { required, batch: WriteBatch::from_data(&content[entries as usize..]), end }))
}
