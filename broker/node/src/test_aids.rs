//! The aids for tests that environment variables enable. None is an option of the configuration, because upgrade tests pass
//! the same variables to earlier releases, which reject unknown options.

use std::fs::File;
use std::io::Write;

use tracing::warn;
use warren_tasks::{delays, injection};
use warren_types::rare;

/// Names a file, to which the node appends a line for each [rare branch](rare) that it reaches.
const RARE_BRANCHES: &str = "WARREN_RARE_BRANCHES";

/// Starts to record rare branches if that is enabled, and logs the aids that harm a node.
pub(super) fn start() {
    if let Some(directory) = injection::directory() {
        warn!("{} is set: files in {} make this node panic", injection::VARIABLE, directory.display());
    }
    if delays::seed().is_some() {
        warn!("{} is set: this node delays its own work", delays::VARIABLE);
    }
    let Some(path) = std::env::var_os(RARE_BRANCHES) else { return };
    match File::options().append(true).create(true).open(&path) {
        // A test notices a missing line.
        Ok(file) => rare::observe(move |name| drop((&file).write_all(format!("{name}\n").as_bytes()))),
        Err(error) => warn!(%error, "cannot open {}, which {RARE_BRANCHES} names", path.display()),
    }
}
