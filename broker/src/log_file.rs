//! The log file: rotated by size or date, and reopened after another program has moved it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::log_rotation::Rotation;

/// The minimum time between two checks whether the file was moved.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the next line skips the rest of [`CHECK_INTERVAL`]. A process has one log file.
static IS_CHECK_DUE: AtomicBool = AtomicBool::new(false);

/// An open log file. Each write is one line.
pub(crate) struct LogFile {
    path: PathBuf,
    file: File,
    size: u64,
    rotation: Rotation,
    next_check: Instant,
}

impl LogFile {
    /// Opens the file for appending, and creates its directory. The error names the file.
    pub(crate) fn open(path: &Path, mut rotation: Rotation) -> io::Result<Self> {
        let (file, size) = append_to(path, &mut rotation)?;
        Ok(Self { path: path.to_owned(), file, size, rotation, next_check: Instant::now() + CHECK_INTERVAL })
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

/// Opens a file, and schedules its rotation. Also returns its size.
fn append_to(path: &Path, rotation: &mut Rotation) -> io::Result<(File, u64)> {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    let opened = created.and_then(|()| File::options().append(true).create(true).mode(0o640).open(path));
    let file = opened.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
    let metadata = file.metadata()?;
    rotation.schedule(&metadata);
    Ok((file, metadata.len()))
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // A device such as /dev/stdout must not be renamed.
        let is_due = self.rotation.is_due(self.size) && self.file.metadata()?.is_file();
        if self.was_moved() || is_due && self.rotation.rotate(&self.path).is_ok() {
            // If that fails, the line goes to the previous file instead of being lost.
            if let Ok(reopened) = append_to(&self.path, &mut self.rotation) {
                (self.file, self.size) = reopened;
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
    use warren_config::{LogConfig, Size};

    use super::*;

    #[test]
    fn the_file_is_rotated_by_size_and_reopened_after_a_move() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join("log").join(name);
        let read = |name| fs::read_to_string(path(name)).ok();
        let config = LogConfig { rotate_size: Size::bytes(4), rotate_count: 2, ..LogConfig::default() };
        let mut log = LogFile::open(&path("a.log"), Rotation::of(&config)).unwrap();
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
