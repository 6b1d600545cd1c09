//! Restarts the program within the same process.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

static IS_STOP_REQUESTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
static IS_RESTARTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Makes SIGTERM and SIGINT take precedence over a restart. The new program would not know of them.
///
/// # Errors
/// A signal handler cannot be installed.
pub fn watch_signals() -> io::Result<()> {
    for signal in [SIGTERM, SIGINT] {
        flag::register(signal, Arc::clone(&IS_STOP_REQUESTED))?;
        flag::register_conditional_default(signal, Arc::clone(&IS_RESTARTING))?;
    }
    Ok(())
}

/// Whether the process has received SIGTERM or SIGINT since [`watch_signals`].
#[must_use]
pub fn is_stop_requested() -> bool {
    IS_STOP_REQUESTED.load(Ordering::SeqCst)
}

/// Re-executes the program with the same process ID and arguments, as if it had been killed and restarted. Returns the
/// reason if that fails or a stop was requested.
#[must_use]
pub fn in_place() -> io::Error {
    in_place_with(|_| {})
}

/// Like [`in_place`], and lets `adjust` change the new program's environment.
#[must_use]
pub fn in_place_with(adjust: impl FnOnce(&mut Command)) -> io::Error {
    // From here on, a signal terminates the process, so none can slip between the check and the `exec`.
    IS_RESTARTING.store(true, Ordering::SeqCst);
    if is_stop_requested() {
        return io::Error::other("the node was asked to stop");
    }
    let mut arguments = std::env::args_os();
    // After a package upgrade has replaced the file, only this link still leads to the program.
    let program = std::env::current_exe().ok().filter(|file| file.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut command = Command::new(program);
    // The name selects the command, as with `rabbitmq-server`.
    adjust(command.arg0(arguments.next().unwrap_or_default()).args(arguments));
    command.exec()
}
