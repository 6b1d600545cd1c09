//! Slows a node's disk with a preloaded library that delays its syncs. Linux has dm-delay for this, but many kernels and
//! all unprivileged containers lack it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::command::run;
use super::inject::{Check, check};
use crate::FaultError;
use crate::evidence::Observation;

/// It describes the files of [`DIRECTORY`].
const SOURCE: &str = include_str!("slow_sync.c");
/// The subdirectory of a node's directory that has the library and controls it.
const DIRECTORY: &str = "slow-sync";

/// Checks that this machine can build the library.
pub(super) fn probe() -> Result<(), FaultError> {
    run("cc", &["--version"])
}

/// Builds a node's library if necessary, and returns its path and its environment variable.
pub(super) fn prepare(node: &Path) -> Result<(PathBuf, String), FaultError> {
    let directory = node.join(DIRECTORY);
    let source = directory.join("slow_sync.c");
    let library = directory.join("slow_sync.so");
    if !library.exists() {
        fs::create_dir_all(&directory).and_then(|()| fs::write(&source, SOURCE)).map_err(FaultError::file(&source))?;
        run("cc", &["-shared", "-fPIC", "-o", &library.to_string_lossy(), &source.to_string_lossy()])?;
    }
    Ok((library, format!("SLOW_SYNC={}", directory.display())))
}

/// Sets the delay of the syncs of the node in this directory.
pub(super) fn set(node: &Path, delay: Duration) -> Result<Check, FaultError> {
    let directory = node.join(DIRECTORY);
    let millis = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
    let file = directory.join("delay");
    let awaited = directory.join("awaited");
    let write = || File::create(&file)?.set_len(millis).and_then(|()| File::create(&awaited));
    write().map_err(FaultError::file(&file))?;
    Ok(check(move |_| {
        // The repair must not depend on a node that is down, or whose disk has failed.
        Ok(match (delay.is_zero(), awaited.exists()) {
            (true, _) => Observation::Effect("the library has no delay".to_owned()),
            (false, true) => Observation::Pending("the node has not synced".to_owned()),
            (false, false) => Observation::Effect(format!("a sync was delayed by {millis} ms")),
        })
    }))
}
