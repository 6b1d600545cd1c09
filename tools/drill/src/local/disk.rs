//! Faults of a node's disk.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use warren_local_cluster::ClusterError;

use super::command::run;
use crate::FaultError;

/// The file that fills up the disk.
const BALLAST: &str = "ballast";
/// How many bytes are cut off the end of a write-ahead log.
const TORN: u64 = 1000;

/// Mounts a disk of this size at a directory.
pub(super) fn mount(directory: &Path, size: u64) -> Result<(), FaultError> {
    fs::create_dir_all(directory).map_err(ClusterError::file("create", directory))?;
    run("mount", &["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs", &directory.to_string_lossy()])
}

/// Unmounts a disk. If that fails, removing the directory fails, too, and reports it.
pub(super) fn unmount(directory: &Path) {
    let _ = run("umount", &[&directory.to_string_lossy()]);
}

/// Removes a data directory, as if the disk had been replaced.
pub(super) fn wipe(directory: &Path) -> Result<(), FaultError> {
    Ok(fs::remove_dir_all(directory).map_err(ClusterError::file("remove", directory))?)
}

/// Cuts the end off the newest write-ahead log.
pub(super) fn tear(directory: &Path) -> Result<(), FaultError> {
    let mut logs = Vec::new();
    find_logs(directory, &mut logs).map_err(FaultError::file(directory))?;
    let newest = logs.into_iter().filter(|(_, length)| *length > 0).max();
    let Some((log, length)) = newest else { return Err(FaultError::NoLog(directory.to_owned())) };
    let file = OpenOptions::new().write(true).open(&log).map_err(FaultError::file(&log))?;
    file.set_len(length.saturating_sub(TORN)).map_err(FaultError::file(&log))
}

/// Finds logs. RocksDB numbers them, so the newest has the greatest name.
fn find_logs(directory: &Path, logs: &mut Vec<(PathBuf, u64)>) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (path, meta) = (entry.path(), entry.metadata()?);
        if meta.is_dir() {
            find_logs(&path, logs)?;
        } else if path.extension().is_some_and(|extension| extension == "log") {
            logs.push((path, meta.len()));
        }
    }
    Ok(())
}

/// Fills the disk that holds the directory. The drill has made this disk.
pub(super) fn fill(directory: &Path) -> Result<(), FaultError> {
    let path = directory.join(BALLAST);
    let mut file = File::create(&path).map_err(FaultError::file(&path))?;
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
