//! Makes recovery read what is on the disk.
//!
//! After a failed fsync, Linux keeps the unwritten pages in its cache and marks them clean, so another fsync would
//! succeed without writing them. A restarted node must not recover such pages, because it reports them as durable.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, OFlags};
use rustix::io::Errno;

use crate::segments::PAGE;

/// The number of bytes that are compared at a time.
const CHUNK: usize = 1 << 20;
/// How long a stale page may stay in the cache before the start fails.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(5);
const EVICTION_PAUSE: Duration = Duration::from_millis(20);
/// Identifies the error for a page that could not be evicted.
pub(crate) const STALE: &str = "the page cache holds data that the disk lacks";

/// Makes later reads of a file return what is on the disk, from the byte offset `from` on.
///
/// The kernel silently keeps a page that is in use, for example while it reclaims memory or another program maps the
/// file. The eviction is therefore verified with direct reads, if the file system supports them.
///
/// # Errors
/// The file cannot be opened or synced, or it still differs from the disk after [`EVICTION_TIMEOUT`]. The kind is
/// [`ErrorKind::ResourceBusy`] if the reads differ while another process is writing the file.
pub(crate) fn drop_stale(path: &Path, from: u64) -> io::Result<()> {
    let cached = File::open(path)?;
    // Only clean pages can be evicted, and a killed process leaves dirty ones.
    cached.sync_data()?;
    evict(&cached)?;
    let direct = match File::options().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(path) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::INVAL | Errno::OPNOTSUPP)) => return Ok(()),
        opened => opened?,
    };
    let initial = cached.metadata()?;
    let end = initial.len();
    let mut comparison = Comparison { cached, direct, buffer: vec![0; 2 * CHUNK + PAGE] };
    for start in (from - from % PAGE as u64..end).step_by(CHUNK) {
        let deadline = Instant::now() + EVICTION_TIMEOUT;
        while comparison.is_stale(start..end.min(start + CHUNK as u64))? {
            if comparison.cached.metadata()?.modified()? != initial.modified()? {
                return Err(ErrorKind::ResourceBusy.into());
            }
            if Instant::now() > deadline {
                return Err(io::Error::other(format!("{STALE}, in the MiB from offset {start}")));
            }
            std::thread::sleep(EVICTION_PAUSE);
            evict(&comparison.cached)?;
        }
    }
    Ok(())
}

/// Evicts the whole file, because the kernel keeps a large folio that a range covers only in part.
fn evict(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
}

/// One file, opened with and without the page cache.
struct Comparison {
    cached: File,
    direct: File,
    /// Contains two aligned ranges of [`CHUNK`] bytes.
    buffer: Vec<u8>,
}

impl Comparison {
    /// Whether the cache returns bytes that the disk does not. The range starts at a page and is at most a [`CHUNK`].
    fn is_stale(&mut self, range: Range<u64>) -> io::Result<bool> {
        let length = (range.end - range.start) as usize;
        let aligned = self.buffer.as_ptr().align_offset(PAGE);
        let (from_disk, from_cache) = self.buffer[aligned..].split_at_mut(CHUNK);
        let disk = read(&self.direct, from_disk, range.start, length);
        let cache = read(&self.cached, from_cache, range.start, length);
        match (disk, cache) {
            (Ok(disk), Ok(cache)) => Ok(disk != cache),
            // The device needs a coarser alignment, or the file system has no direct reads.
            (Err(Errno::INVAL | Errno::OPNOTSUPP), _) => Ok(false),
            (Err(error), _) | (_, Err(error)) if error == Errno::NOMEM => Err(error.into()),
            // One unreadable page must not hide a stale one.
            _ if length > PAGE => self.has_stale_page(range),
            (Err(_), Ok(_)) => Ok(true),
            // Recovery reports the error if it needs the page. Much of a recycled file is unused.
            (_, Err(_)) => Ok(false),
        }
    }

    fn has_stale_page(&mut self, range: Range<u64>) -> io::Result<bool> {
        for start in range.clone().step_by(PAGE) {
            if self.is_stale(start..range.end.min(start + PAGE as u64))? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Reads `length` bytes, or fewer if the file ends. It requests whole pages, as direct I/O requires.
fn read<'a>(file: &File, buffer: &'a mut [u8], offset: u64, length: usize) -> Result<&'a [u8], Errno> {
    let pages = &mut buffer[..length.next_multiple_of(PAGE)];
    let mut filled = 0;
    while filled < length {
        match rustix::io::retry_on_intr(|| rustix::io::pread(file, &mut pages[filled..], offset + filled as u64))? {
            0 => break,
            count => filled += count,
        }
    }
    Ok(&pages[..filled.min(length)])
}
