//! `warren secret`: generates the secret that the nodes of a cluster authenticate each other with.

use std::io::ErrorKind;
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

pub(super) fn draw() -> Result<String, CliError> {
    warren_trust::draw().map_err(|error| CliError::Failed(error.to_string()))
}

/// Creates a file with a new secret, unless it exists.
pub(super) fn ensure(file: &Path, beside: &Path) -> Result<(), CliError> {
    if file.exists() { Ok(()) } else { write(file, &draw()?, beside) }
}

/// Writes a secret to a new file, with the group of `beside`.
pub(super) fn write(file: &Path, secret: &str, beside: &Path) -> Result<(), CliError> {
    warren_trust::write_secret(file, secret, beside).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => CliError::Usage(format!("{} already exists: remove it first", file.display())),
        _ => CliError::file("write", file)(error),
    })
}
