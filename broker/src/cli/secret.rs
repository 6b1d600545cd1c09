//! `warren secret`: makes secrets by which the nodes of a cluster know each other.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;
use std::process::ExitCode;

use super::{CliError, output};

/// No options.
#[derive(Debug, clap::Args)]
pub(super) struct Args {}

pub(super) fn run(_: &Args) -> Result<ExitCode, CliError> {
    output::say(&draw()?)?;
    Ok(ExitCode::SUCCESS)
}

fn draw() -> Result<String, CliError> {
    warren_trust::draw().map_err(|error| CliError::Failed(error.to_string()))
}

/// Makes a file with a new secret, unless it is there; see [`write()`].
pub(super) fn ensure(file: &Path, beside: &Path) -> Result<(), CliError> {
    if file.exists() { Ok(()) } else { write(file, &draw()?, beside) }
}

/// Writes a new file that only its owner can read, and the group that `beside` belongs to. A node that
/// runs as a user of that group can read it, too.
pub(super) fn write(file: &Path, secret: &str, beside: &Path) -> Result<(), CliError> {
    let mut made = match OpenOptions::new().write(true).create_new(true).mode(0o640).open(file) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            return Err(CliError::Usage(format!("{} already exists: remove it first", file.display())));
        }
        made => made.map_err(CliError::file("write", file))?,
    };
    let group = beside.metadata().ok().map(|beside| beside.gid());
    // Without the right to do so, the file belongs to the caller's own group.
    let _ = fchown(&made, None, group);
    writeln!(made, "{}", secret.trim()).map_err(CliError::file("write", file))
}
