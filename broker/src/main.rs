//! The `warren` program: a broker node and the commands around it.

use std::io::Write;
use std::process::ExitCode;

fn main() {
    let code = warren::cli::main(option_env!("WARREN_COMMIT"));
    let status = (0..=u8::MAX).find(|status| ExitCode::from(*status) == code).unwrap_or(1);
    warren::telemetry::flush();
    // `exit` below does not flush. A failure, such as a closed pipe, must not change the status.
    let _ = std::io::stdout().flush();
    // A normal exit destroys RocksDB's static objects, and a thread that still uses them then aborts the process.
    // The store is on disk by now.
    signal_hook::low_level::exit(status.into())
}
