//! The common log of all nodes. Each line begins with the true time and the number of the node.

use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Write};
use std::sync::LazyLock;

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use crate::kernel;

const DEFAULT_FILTER: &str = "warren_membership=info,membership_simulation=info";

static DIGEST: LazyLock<Mutex<DefaultHasher>> = LazyLock::new(Mutex::default);

struct Output {
    is_printed: bool,
}

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        DIGEST.lock().write(line);
        if self.is_printed { io::stderr().write(line) } else { Ok(line.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Collects the lines that `RUST_LOG` selects, and prints them to the standard error if `is_printed`.
pub(crate) fn start(is_printed: bool) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(DEFAULT_FILTER));
    let prefix: fn(&mut Writer<'_>) -> fmt::Result = |line| match kernel::place() {
        Some((now, host)) => write!(line, "{:10.4} node-{host}", now.as_secs_f64()),
        None => write!(line, "a disk's thread"),
    };
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_timer(prefix);
    lines.with_writer(move || Output { is_printed }).init();
}

/// A hash of all lines so far.
pub(crate) fn digest() -> u64 {
    DIGEST.lock().finish()
}
