//! Writes and reads segment files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::buffer::spare_capacity;
use rustix::fs::{Advice, FallocateFlags, OFlags};
use warren_types::{Index, QueueId};

use super::{Location, Pin, SegmentId, fingerprint};
use crate::error::{StoreError, is_shortage};

/// Writes start and end at multiples of this many bytes. Direct I/O requires it, and a torn write then cannot
/// damage an earlier one.
pub(crate) const PAGE: usize = 4 << 10;
static ZEROS: [u8; PAGE] = [0; PAGE];
/// The maximum size of a direct write, in bytes.
const BUFFER: usize = 1 << 20;
/// The minimum number of bytes that are prefetched after a sequential read.
const READ_AHEAD: u64 = 2 << 20;
const EXTENSION: &str = "seg";

pub(super) fn path(directory: &Path, segment: SegmentId) -> PathBuf {
    directory.join(format!("{:08}.{EXTENSION}", segment.0))
}

/// The segments in a directory, with their sizes in bytes.
pub(super) fn list(directory: &Path) -> Result<BTreeMap<SegmentId, u64>, StoreError> {
    let list = || {
        let mut segments = BTreeMap::new();
        for file in fs::read_dir(directory)? {
            let path = file?.path();
            let stem = path.file_stem().filter(|_| path.extension().is_some_and(|extension| extension == EXTENSION));
            if let Some(number) = stem.and_then(|stem| stem.to_str()?.parse().ok()) {
                segments.insert(SegmentId(number), fs::metadata(&path)?.len());
            }
        }
        Ok(segments)
    };
    fs::create_dir_all(directory).and_then(|()| list()).map_err(StoreError::file(directory))
}

pub(super) fn delete(directory: &Path, segment: SegmentId) -> Result<(), StoreError> {
    let path = path(directory, segment);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(StoreError::file(&path)(error)),
        _ => Ok(()),
    }
}

/// A segment that is being written from its start.
pub(crate) struct SegmentFile {
    pub(super) id: SegmentId,
    /// The number of bytes written.
    pub(super) end: u64,
    /// Whether the file has not been written before.
    pub(super) is_new: bool,
    path: PathBuf,
    file: File,
    /// Whether writes bypass the page cache; `None` if the file system cannot do that.
    is_direct: Option<bool>,
    /// Contains an aligned range of [`BUFFER`] bytes.
    buffer: Vec<u8>,
}

impl SegmentFile {
    /// Creates a file with room for `size` bytes. Its name is on disk when this returns.
    pub(super) fn create(directory: &Path, id: SegmentId, size: u64) -> Result<Self, StoreError> {
        let path = path(directory, id);
        let create = || {
            let file = File::create(&path)?;
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, size) {
                Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => {}
                Err(error) => return file.set_len(0).and(Err(error.into())),
            }
            file.sync_all()?;
            [directory]
                .into_iter()
                .chain(directory.parent())
                .try_for_each(|it| File::open(it.join("."))?.sync_all())?;
            Ok(file)
        };
        let file = create().map_err(StoreError::file(&path))?;
        Ok(Self { id, end: 0, is_new: true, path, file, is_direct: Some(false), buffer: Vec::new() })
    }

    pub(super) fn reuse(directory: &Path, id: SegmentId) -> Result<Self, StoreError> {
        let path = path(directory, id);
        let file = File::options().write(true).open(&path).map_err(StoreError::file(&path))?;
        Ok(Self { id, end: 0, is_new: false, path, file, is_direct: Some(false), buffer: Vec::new() })
    }

    /// Writes at least this many zeros, and returns once they are on disk.
    pub(super) fn fill(&mut self, size: u64) -> Result<(), StoreError> {
        self.append((0..size).step_by(PAGE).map(|_| &ZEROS[..]), false)
    }

    /// Frees the space after the last write.
    pub(super) fn shrink(&self) -> io::Result<()> {
        self.file.set_len(self.end)
    }

    /// Writes the parts, padded with zeros to a whole page, and returns once they are on disk. With `cache`, they stay
    /// in the page cache.
    pub(super) fn append<'a>(
        &mut self,
        parts: impl IntoIterator<Item = &'a [u8]>,
        cache: bool,
    ) -> Result<(), StoreError> {
        if self.is_direct == Some(cache) {
            self.is_direct = self.set_direct(!cache).ok().map(|()| !cache);
        }
        let written = if self.is_direct == Some(true) { self.write_aligned(parts) } else { self.write_vectored(parts) };
        written.and_then(|()| self.file.sync_data()).map_err(StoreError::file(&self.path))
    }

    /// Lets the kernel copy the parts to the page cache.
    fn write_vectored<'a>(&mut self, parts: impl IntoIterator<Item = &'a [u8]>) -> io::Result<()> {
        let mut slices: Vec<_> = parts.into_iter().map(IoSlice::new).collect();
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        slices.push(IoSlice::new(&ZEROS[..length.next_multiple_of(PAGE) - length]));
        let mut rest = &mut slices[..];
        let end = self.end + length.next_multiple_of(PAGE) as u64;
        while self.end < end {
            let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(&self.file, rest, self.end))?;
            if written == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut rest, written);
            self.end += written as u64;
        }
        Ok(())
    }

    /// Copies the parts to the aligned buffer that direct I/O requires.
    fn write_aligned<'a>(&mut self, parts: impl IntoIterator<Item = &'a [u8]>) -> io::Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.reserve_exact(BUFFER + PAGE);
        let start = buffer.as_ptr().align_offset(PAGE);
        buffer.resize(start, 0);
        let write = || {
            for mut part in parts {
                while let Some((head, rest)) = part.split_at_checked(start + BUFFER - buffer.len()) {
                    buffer.extend_from_slice(head);
                    self.write(&buffer[start..])?;
                    buffer.truncate(start);
                    part = rest;
                }
                buffer.extend_from_slice(part);
            }
            buffer.resize(start + (buffer.len() - start).next_multiple_of(PAGE), 0);
            self.write(&buffer[start..])
        };
        let written = write();
        buffer.clear();
        self.buffer = buffer;
        written
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self.file.write_all_at(bytes, self.end) {
            // The device needs a coarser alignment.
            Err(error) if error.kind() == ErrorKind::InvalidInput && self.is_direct == Some(true) => {
                self.set_direct(false)?;
                self.is_direct = None;
                self.file.write_all_at(bytes, self.end)?;
            }
            written => written?,
        }
        self.end += bytes.len() as u64;
        Ok(())
    }

    fn set_direct(&self, is_direct: bool) -> io::Result<()> {
        Ok(rustix::fs::fcntl_setfl(&self.file, if is_direct { OFlags::DIRECT } else { OFlags::empty() })?)
    }
}

/// Reads entries, with at most one file open.
pub(crate) struct SegmentReader<'a> {
    directory: &'a Path,
    pin: Pin,
    /// The last segment, and the end of the last read in it.
    open: Option<(SegmentId, File, u64)>,
    /// Whether damage was logged. Each reader logs it only once.
    has_logged: bool,
}

impl<'a> SegmentReader<'a> {
    pub(super) const fn new(directory: &'a Path, pin: Pin) -> Self {
        Self { directory, pin, open: None, has_logged: false }
    }

    /// Another reader of the same segments.
    pub(crate) fn fork(&self) -> Self {
        Self::new(self.directory, Pin::clone(&self.pin))
    }

    /// Reads an entry. An entry that is unreadable or does not match its fingerprint is returned empty, so that it
    /// fails its checksum and is fetched from another replica (§5.4).
    ///
    /// # Errors
    /// A resource shortage.
    pub(crate) fn read(&mut self, queue: QueueId, index: Index, location: Location) -> Result<Bytes, StoreError> {
        let error = match self.try_read(location) {
            Ok(entry) if location.fingerprint.is_none_or(|known| known == fingerprint(queue, index, &entry)) => {
                return Ok(entry);
            }
            Ok(_) => io::Error::other(format!("the data at offset {} is not this entry", location.offset)),
            Err(error) => error,
        };
        let error = StoreError::file(&path(self.directory, location.segment))(error);
        if is_shortage(&error) {
            return Err(error);
        }
        if !std::mem::replace(&mut self.has_logged, true) {
            tracing::error!(%queue, entry = %index, %error, "cannot read an entry");
        }
        Ok(Bytes::new())
    }

    fn try_read(&mut self, Location { segment, offset, length, .. }: Location) -> io::Result<Bytes> {
        let file = match self.open.take() {
            Some((open, file, _)) if open == segment => file,
            _ => File::open(path(self.directory, segment))?,
        };
        let mut entry = Vec::with_capacity(length as usize);
        while entry.len() < length as usize {
            let at = offset + entry.len() as u64;
            if rustix::io::retry_on_intr(|| rustix::io::pread(&file, spare_capacity(&mut entry), at))? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        entry.truncate(length as usize);
        self.open = Some((segment, file, offset + u64::from(length)));
        Ok(entry.into())
    }

    /// Whether an entry was read.
    pub(crate) const fn has_read(&self) -> bool {
        self.open.is_some()
    }

    /// Prefetches the data after the last entry. The kernel cannot detect that a log is read sequentially, because
    /// every reader reopens the file. `read` is the number of bytes that this reader has returned.
    pub(crate) fn prefetch(&self, read: usize) {
        if let Some((_, file, end)) = &self.open {
            // This is only a hint, so errors are ignored.
            let _ = rustix::fs::fadvise(file, *end, NonZeroU64::new(READ_AHEAD.max(4 * read as u64)), Advice::WillNeed);
        }
    }
}
