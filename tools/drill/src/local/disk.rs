//! Faults of a node's disk.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};
use warren_local_cluster::ClusterError;

use super::command::run;
use crate::FaultError;

/// The file that fills up the disk.
const BALLAST: &str = "ballast";
/// How many bytes of it are allocated at a time.
const ALLOCATION: u64 = 1 << 20;
/// How many bytes are cut off the end of a write-ahead log.
const TORN: u64 = 1000;

/// A node's own disk, with its size in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Disk {
    Memory(u64),
    /// An ext4 file system in a file beside the mount point. It can lose power, and fail.
    Image(u64),
}

impl Disk {
    /// Creates the disk, and mounts it at a directory.
    pub(super) fn mount(self, directory: &Path) -> Result<(), FaultError> {
        fs::create_dir_all(directory).map_err(ClusterError::file("create", directory))?;
        match self {
            Self::Memory(size) => {
                run("mount", &["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs", &directory.to_string_lossy()])
            }
            Self::Image(size) => {
                let image = image(directory);
                File::create(&image).and_then(|file| file.set_len(size)).map_err(FaultError::file(&image))?;
                run("mkfs.ext4", &["-q", "-m", "0", &image.to_string_lossy()])?;
                mount_image(directory)
            }
        }
    }

    /// Checks that this machine can create an image and make it fail.
    pub(super) fn probe() -> Result<(), FaultError> {
        let directory = std::env::temp_dir().join(format!("warren-disk-{:08x}", rand::random::<u32>()));
        let tried = Self::Image(16 << 20).mount(&directory).and_then(|()| fail(&directory));
        unmount(&directory);
        let _ = (fs::remove_dir(&directory), fs::remove_file(image(&directory)));
        tried
    }
}

fn image(directory: &Path) -> PathBuf {
    directory.with_extension("ext4")
}

fn mount_image(directory: &Path) -> Result<(), FaultError> {
    run("mount", &["-o", "loop", &image(directory).to_string_lossy(), &directory.to_string_lossy()])
}

/// Shuts an image's file system down without flushing it. From then on, reads and writes fail with `EIO`.
pub(super) fn fail(directory: &Path) -> Result<(), FaultError> {
    run("xfs_io", &["-x", "-c", "shutdown", &directory.to_string_lossy()])
}

/// Drops the writes to an image that were not synced, and mounts it again.
pub(super) fn cycle_power(directory: &Path) -> Result<(), FaultError> {
    // This fails if the file system is shut down already.
    let _ = fail(directory);
    run("umount", &[&directory.to_string_lossy()])?;
    // Other mount namespaces keep the failed file system alive until its mount point is deleted.
    fs::remove_dir(directory).and_then(|()| fs::create_dir(directory)).map_err(FaultError::file(directory))?;
    mount_image(directory)
}

/// Unmounts a disk. If that fails, removing the directory fails, too, and reports it.
pub(super) fn unmount(directory: &Path) {
    let _ = run("umount", &[&directory.to_string_lossy()]);
}

/// Empties a data directory, as if the disk had been replaced.
pub(super) fn wipe(directory: &Path) -> Result<(), FaultError> {
    for entry in fs::read_dir(directory).map_err(FaultError::file(directory))?.flatten() {
        let path = entry.path();
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(ClusterError::file("remove", &path))?;
    }
    Ok(())
}

/// Cuts the end off the newest write-ahead log.
pub(super) fn tear(directory: &Path) -> Result<(), FaultError> {
    let (log, length) = newest_log(directory).ok_or_else(|| FaultError::NoLog(directory.to_owned()))?;
    let file = OpenOptions::new().write(true).open(&log).map_err(FaultError::file(&log))?;
    file.set_len(length.saturating_sub(TORN)).map_err(FaultError::file(&log))
}

/// The newest write-ahead log that is not empty. RocksDB numbers them, so it has the greatest name.
pub(super) fn newest_log(directory: &Path) -> Option<(PathBuf, u64)> {
    files(directory).into_iter().rfind(|(path, length)| *length > 0 && path.extension().is_some_and(|it| it == "log"))
}

/// All files below a directory with their lengths, by name.
pub(crate) fn files(directory: &Path) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(meta) if meta.is_dir() => found.extend(files(&entry.path())),
            Ok(meta) => found.push((entry.path(), meta.len())),
            // A running node has just deleted it.
            Err(_) => {}
        }
    }
    found.sort();
    found
}

/// Fills the disk that holds the directory. The drill has made this disk.
pub(super) fn fill(directory: &Path) -> Result<(), FaultError> {
    let path = directory.join(BALLAST);
    let mut file = match File::create(&path) {
        Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
        created => created.map_err(FaultError::file(&path))?,
    };
    // Allocating is much faster than writing, which then takes only the rest.
    let mut length = 0;
    while fallocate(&file, FallocateFlags::empty(), length, ALLOCATION).is_ok() {
        length += ALLOCATION;
    }
    file.seek(SeekFrom::End(0)).map_err(FaultError::file(&path))?;
    let block = vec![0_u8; 64 * 1024];
    loop {
        match file.write(&block) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
            Err(error) => return Err(FaultError::File { path, error }),
        }
    }
}

/// Frees the disk again.
pub(super) fn free(directory: &Path) -> Result<(), FaultError> {
    let path = directory.join(BALLAST);
    fs::remove_file(&path).map_err(FaultError::file(&path))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_nonempty_log_is_truncated() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("db")).unwrap();
        for (name, length) in [("000004.log", 3000), ("000009.log", 2500), ("000011.log", 0), ("LOG", 9000)] {
            fs::write(directory.path().join("db").join(name), vec![7; length]).unwrap();
        }
        tear(directory.path()).unwrap();
        let length = |name: &str| fs::metadata(directory.path().join("db").join(name)).unwrap().len();
        assert_eq!((length("000004.log"), length("000009.log"), length("LOG")), (3000, 1500, 9000));
    }
}
