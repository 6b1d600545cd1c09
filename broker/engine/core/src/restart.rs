//! Restarts the program within the same process.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Replaces this run of the program by a new one with the same process id and arguments, as if it
/// had been killed and started again. Returns only if that fails, with the reason.
#[must_use]
pub fn in_place() -> io::Error {
    let mut arguments = std::env::args_os();
    match std::env::current_exe() {
        // The name selects the command, as with `rabbitmq-server`.
        Ok(program) => Command::new(program).arg0(arguments.next().unwrap_or_default()).args(arguments).exec(),
        Err(error) => error,
    }
}
