//! Gives nodes their own wall clocks with libfaketime; the machine's clock stays as it is. Other
//! clocks, such as the one that measures leases, are not affected.

use std::fs;
use std::path::{Path, PathBuf};

use crate::FaultError;

/// Where distributions install the library, in a directory per architecture.
const LIBRARIES: &str = "/usr/lib";
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";
/// The file in a node's directory that sets its clock.
const CLOCK: &str = "clock";

/// The path of libfaketime.
pub(super) fn library() -> Result<PathBuf, FaultError> {
    let directories = fs::read_dir(LIBRARIES).into_iter().flatten().flatten();
    directories.map(|directory| directory.path().join(LIBRARY)).find(|path| path.exists()).ok_or(FaultError::NoFaketime)
}

/// The command prefix that gives a node its own clock.
pub(super) fn prefix(directory: &Path) -> Result<Vec<String>, FaultError> {
    let library = library()?;
    let clock = directory.join(CLOCK);
    if !clock.exists() {
        set(directory, 0)?;
    }
    Ok(vec![
        "env".to_owned(),
        format!("LD_PRELOAD={}", library.display()),
        format!("FAKETIME_TIMESTAMP_FILE={}", clock.display()),
        // How many seconds a node may take to notice a jump.
        "FAKETIME_CACHE_DURATION=1".to_owned(),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
    ])
}

/// Sets the node's clock this many seconds ahead of the true time; behind it if negative.
pub(super) fn set(directory: &Path, seconds: i64) -> Result<(), FaultError> {
    let clock = directory.join(CLOCK);
    fs::write(&clock, format!("{seconds:+}\n")).map_err(FaultError::file(&clock))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_file_contains_the_offset() {
        let directory = tempfile::tempdir().unwrap();
        for (seconds, expected) in [(3600, "+3600\n"), (-60, "-60\n"), (0, "+0\n")] {
            set(directory.path(), seconds).unwrap();
            assert_eq!(fs::read_to_string(directory.path().join(CLOCK)).unwrap(), expected);
        }
    }
}
