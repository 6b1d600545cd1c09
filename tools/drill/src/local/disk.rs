//! Faults of a node's disk.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use warren_local_cluster::ClusterError;

use super::command::run;
use super::inject::{Check, check};
use crate::FaultError;
use crate::evidence::Observation;

/// The file that fills up the disk.
const BALLAST: &str = "ballast";
/// How many bytes of it are allocated at a time.
const ALLOCATION: u64 = 1 << 20;
/// The file of a trial write, and its size in bytes.
const TRIAL: &str = "trial";
const TRIAL_SIZE: usize = 256 << 10;
/// How often the power is cut until an unsynced write is lost. The kernel may flush one at any time.
const POWER_CYCLES: usize = 5;
/// The size of the disk that [`Disk::probe`] creates, in bytes.
const PROBE_SIZE: u64 = 16 << 20;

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

    /// Checks that this machine can create this kind of disk, and make an image fail.
    pub(super) fn probe(self) -> Result<(), FaultError> {
        let directory = std::env::temp_dir().join(format!("warren-disk-{:08x}", rand::random::<u32>()));
        let tried = match self {
            Self::Memory(_) => Self::Memory(PROBE_SIZE).mount(&directory),
            Self::Image(_) => Self::Image(PROBE_SIZE).mount(&directory).and_then(|()| shut_down(&directory)),
        };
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
fn shut_down(directory: &Path) -> Result<(), FaultError> {
    run("xfs_io", &["-x", "-c", "shutdown", &directory.to_string_lossy()])
}

/// Makes all reads and writes of an image fail.
pub(super) fn fail(directory: &Path) -> Result<Check, FaultError> {
    shut_down(directory)?;
    let directory = directory.to_owned();
    Ok(check(move |_| Ok(try_write(&directory, Some(Errno::IO)))))
}

/// Drops the writes to an image that were not synced, and mounts it again.
pub(super) fn cycle_power(directory: &Path) -> Result<Check, FaultError> {
    let mut observation = cycle_power_once(directory)?;
    for _ in 1..POWER_CYCLES {
        if let Observation::Pending(_) = observation {
            observation = cycle_power_once(directory)?;
        }
    }
    let (is_effect, state) = match observation {
        Observation::Effect(state) => (true, state),
        Observation::Pending(state) | Observation::Missing(state) => (false, state),
    };
    Ok(check(move |_| Ok(Observation::of_final(is_effect, state.clone()))))
}

fn cycle_power_once(directory: &Path) -> Result<Observation, FaultError> {
    let marker = directory.join("unsynced");
    let content = rand::random::<[u8; 16]>();
    // A disk that is full or has failed takes no marker.
    let is_marked = fs::write(&marker, content).is_ok();
    // This fails if the file system is shut down already. The trial write decides.
    let _ = shut_down(directory);
    if let Observation::Pending(state) = try_write(directory, Some(Errno::IO)) {
        return Ok(Observation::Missing(format!("without power, {state}")));
    }
    remount(directory)?;
    let has_survived = fs::read(&marker).is_ok_and(|read| read == content);
    remove(&marker)?;
    let state = match (is_marked, has_survived) {
        (_, true) => "an unsynced write has survived",
        (true, false) => "writes failed with EIO, and an unsynced write is lost",
        (false, false) => "writes failed with EIO, and the disk is mounted again",
    };
    Ok(Observation::of(!has_survived, state.to_owned()))
}

fn remount(directory: &Path) -> Result<(), FaultError> {
    run("umount", &[&directory.to_string_lossy()])?;
    // Other mount namespaces keep the failed file system alive until its mount point is deleted.
    fs::remove_dir(directory).and_then(|()| fs::create_dir(directory)).map_err(FaultError::file(directory))?;
    mount_image(directory)
}

/// Unmounts a disk. If that fails, removing the directory fails, too, and reports it.
pub(super) fn unmount(directory: &Path) {
    let _ = run("umount", &[&directory.to_string_lossy()]);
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
pub(super) fn fill(directory: &Path) -> Result<Check, FaultError> {
    let ballast = directory.join(BALLAST);
    let directory = directory.to_owned();
    extend(&ballast)?;
    Ok(check(move |_| {
        // The node may have deleted a file in the meantime.
        extend(&ballast)?;
        Ok(try_write(&directory, Some(Errno::NOSPC)))
    }))
}

/// Extends a file until its disk is full.
fn extend(path: &Path) -> Result<(), FaultError> {
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new().create(true).append(true).open(path)?;
        // Allocating is much faster than writing, which then takes only the rest.
        let mut length = file.metadata()?.len();
        while fallocate(&file, FallocateFlags::empty(), length, ALLOCATION).is_ok() {
            length += ALLOCATION;
        }
        let block = vec![0_u8; 64 * 1024];
        loop {
            file.write_all(&block)?;
        }
    };
    write().or_else(
        |error| if error.kind() == ErrorKind::StorageFull { Ok(()) } else { Err(FaultError::file(path)(error)) },
    )
}

/// Frees the disk again.
pub(super) fn free(directory: &Path) -> Result<Check, FaultError> {
    remove(&directory.join(BALLAST))?;
    let directory = directory.to_owned();
    Ok(check(move |_| Ok(try_write(&directory, None))))
}

/// Deletes a file, unless a power loss has done so.
fn remove(path: &Path) -> Result<(), FaultError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(FaultError::file(path)(error)),
        _ => Ok(()),
    }
}

/// Observes whether a write to the directory fails with this error, or succeeds if none is expected.
fn try_write(directory: &Path, expected: Option<Errno>) -> Observation {
    let path = directory.join(TRIAL);
    let written = fs::write(&path, vec![1; TRIAL_SIZE]);
    // A failed disk refuses this too.
    let _ = fs::remove_file(&path);
    match written {
        Ok(()) => Observation::of(expected.is_none(), "a write succeeds".to_owned()),
        Err(error) => {
            let is_expected = expected.is_some() && Errno::from_io_error(&error) == expected;
            Observation::of(is_expected, format!("a write fails: {error}"))
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_expected_error_is_evidence() {
        let directory = tempfile::tempdir().unwrap();
        let is_effect = |directory: &Path, expected| matches!(try_write(directory, expected), Observation::Effect(_));
        let working = directory.path();
        let missing = &directory.path().join("missing");
        assert!(is_effect(working, None) && is_effect(missing, Some(Errno::NOENT)));
        assert!(!is_effect(working, Some(Errno::NOSPC)) && !is_effect(working, Some(Errno::IO)));
        assert!(!is_effect(missing, Some(Errno::NOSPC)) && !is_effect(missing, None));
    }
}
