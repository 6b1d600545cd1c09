//! Runs the system programs that set up and inject faults.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::FaultError;

/// Runs a program to its end. It has its own process group, so that Ctrl-C reaches only the drill,
/// which then cleans up after such programs.
pub(super) fn run(program: &str, args: &[&str]) -> Result<(), FaultError> {
    output(program, args).map(drop)
}

/// Like [`run`], and returns the program's standard output.
pub(super) fn output(program: &str, args: &[&str]) -> Result<String, FaultError> {
    let failed = |reason| FaultError::Command { command: format!("{program} {}", args.join(" ")), reason };
    match Command::new(program).args(args).process_group(0).output() {
        Err(error) => Err(failed(error.to_string())),
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(output) => Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}
