//! Restarts the program within the same process.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Replaces this run of the program by a new one with the same process id and arguments, as if it
/// had been killed and started again. Returns only if that fails, with the reason.
#[must_use]
pub fn in_place() -> io::Error {
    match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}
