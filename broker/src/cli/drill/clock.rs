//! Gives nodes their own wall clocks with libfaketime; the machine's clock stays as it is. Other
//! clocks, such as the one that measures leases, are not affected.

use std::fs;
use std::path::{Path, PathBuf};

/// Where distributions install the library, in a folder per architecture.
const LIBRARIES: &str = "/usr/lib";
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";
/// The file in a node's folder that sets its clock.
const CLOCK: &str = "clock";

fn library() -> Option<PathBuf> {
    let folders = fs::read_dir(LIBRARIES).ok()?;
    let mut found = folders.flatten().map(|folder| folder.path().join(LIBRARY));
    found.find(|path| path.exists())
}

/// Whether nodes can have clocks of their own.
///
/// # Errors
/// Why not, as a sentence.
pub(super) fn able() -> Result<(), String> {
    library().map(drop).ok_or_else(|| "changing a node's clock requires libfaketime, which is not installed".to_owned())
}

/// The command prefix that gives a node its own clock.
pub(super) fn prefix(folder: &Path) -> Result<Vec<String>, String> {
    able()?;
    let library = library().unwrap_or_default();
    let clock = folder.join(CLOCK);
    if !clock.exists() {
        set(folder, 0)?;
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
pub(super) fn set(folder: &Path, seconds: i64) -> Result<(), String> {
    let clock = folder.join(CLOCK);
    fs::write(&clock, format!("{seconds:+}\n")).map_err(|error| format!("{}: {error}", clock.display()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_says_how_far_it_is_off() {
        let folder = tempfile::tempdir().unwrap();
        for (seconds, said) in [(3600, "+3600\n"), (-60, "-60\n"), (0, "+0\n")] {
            set(folder.path(), seconds).unwrap();
            assert_eq!(fs::read_to_string(folder.path().join(CLOCK)).unwrap(), said);
        }
    }
}
