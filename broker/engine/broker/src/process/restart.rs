//! Restarts the program within the same process.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

static IS_STOP_REQUESTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
/// Whether a signal ends the process immediately, because no node runs that could stop in order.
static EXITS_ON_SIGNAL: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));
static FLUSH_LOG: OnceLock<fn()> = OnceLock::new();

/// Makes SIGTERM and SIGINT end the process until [`defer_signals`], and again during a restart. Their default action is
/// not enough, because the kernel never applies it to a container's first process.
///
/// # Errors
/// A signal handler cannot be installed.
pub fn watch_signals() -> io::Result<()> {
    for signal in [SIGTERM, SIGINT] {
        flag::register(signal, Arc::clone(&IS_STOP_REQUESTED))?;
        flag::register_conditional_shutdown(signal, 0, Arc::clone(&EXITS_ON_SIGNAL))?;
    }
    // SIGHUP reloads the policy file, and must not terminate a node that has none.
    flag::register(SIGHUP, Arc::default()).map(drop)
}

/// Leaves SIGTERM and SIGINT to the caller, which must already listen for them.
pub fn defer_signals() {
    EXITS_ON_SIGNAL.store(false, Ordering::SeqCst);
}

/// Sets the function that writes the log's buffered lines before a restart or an [`abort`].
pub fn set_log_flush(flush: fn()) {
    FLUSH_LOG.get_or_init(|| flush);
}

fn flush_log() {
    if let Some(flush) = FLUSH_LOG.get() {
        flush();
    }
}

/// Aborts the process without losing the log's last lines.
pub fn abort() -> ! {
    flush_log();
    std::process::abort()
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
    flush_log();
    // From here on, a signal terminates the process, so none can slip between the check and the `exec`.
    EXITS_ON_SIGNAL.store(true, Ordering::SeqCst);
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
