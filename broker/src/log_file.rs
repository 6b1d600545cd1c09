//! The log file: rotated by size, and reopened after another program has moved it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The minimum time between two checks whether the file was moved.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the next line skips the rest of [`CHECK_INTERVAL`]. A process has one log file.
static IS_CHECK_DUE: AtomicBool = AtomicBool::new(false);

/// An open log file. Each write is one line.
pub(crate) struct LogFile {
    path: PathBuf,
    file: File,
    size: u64,
    /// In bytes; 0 disables rotation.
    max_size: u64,
    archives: u16,
    next_check: Instant,
}

impl LogFile {
    /// Opens the file for appending, and creates its directory. The error names the file.
    pub(crate) fn open(path: &Path, max_size: u64, archives: u16) -> io::Result<Self> {
        let created = path.parent().map_or(Ok(()), fs::create_dir_all);
        let opened = created.and_then(|()| File::options().append(true).create(true).mode(0o640).open(path));
        let file = opened.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        let (size, next_check) = (file.metadata()?.len(), Instant::now() + CHECK_INTERVAL);
        Ok(Self { path: path.to_owned(), file, size, max_size, archives, next_check })
    }

    /// Renames the file to `FILE.0`, after renaming each older archive to the next number.
    fn rotate(&self) -> io::Result<()> {
        let Some(oldest) = self.archives.checked_sub(1) else { return fs::remove_file(&self.path) };
        let archive = |number: u16| self.path.with_added_extension(number.to_string());
        for number in (0..oldest).rev().filter(|number| archive(*number).exists()) {
            fs::rename(archive(number), archive(number + 1))?;
        }
        fs::rename(&self.path, archive(0))
    }

    /// Makes the next line check whether the file was moved.
    pub(crate) fn check_before_next_line() {
        IS_CHECK_DUE.store(true, Relaxed);
    }

    fn was_moved(&mut self) -> bool {
        if !IS_CHECK_DUE.swap(false, Relaxed) && Instant::now() < self.next_check {
            return false;
        }
        self.next_check = Instant::now() + CHECK_INTERVAL;
        let inode = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|metadata| metadata.ino());
        inode(self.path.metadata()) != inode(self.file.metadata())
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // A device such as /dev/stdout must not be renamed.
        let is_full = self.max_size > 0 && self.size >= self.max_size && self.file.metadata()?.is_file();
        if self.was_moved() || is_full && self.rotate().is_ok() {
            // If that fails, the line goes to the previous file instead of being lost.
            if let Ok(reopened) = Self::open(&self.path, self.max_size, self.archives) {
                *self = reopened;
            }
        }
        self.file.write_all(line)?;
        self.size += line.len() as u64;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_rotated_by_size_and_reopened_after_a_move() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join("log").join(name);
        let read = |name| fs::read_to_string(path(name)).ok();
        let mut log = LogFile::open(&path("a.log"), 4, 2).unwrap();
        for line in 1..=7 {
            log.write_all(format!("{line}\n").as_bytes()).unwrap();
        }
        let expected = [Some("7\n"), Some("5\n6\n"), Some("3\n4\n"), None].map(|text| text.map(str::to_owned));
        assert_eq!(["a.log", "a.log.0", "a.log.1", "a.log.2"].map(read), expected);

        fs::rename(path("a.log"), path("moved")).unwrap();
        log.next_check = Instant::now();
        log.write_all(b"8\n").unwrap();
        assert_eq!(["a.log", "moved"].map(|name| read(name).unwrap()), ["8\n", "7\n"]);
    }
}
