//! Injects panics, for the tests of supervision.
//!
//! If the process was started with [`VARIABLE`] set to an absolute path, a file `panic-NAME` in that directory makes the
//! task `NAME` delete the file and panic. No option, route or message enables this.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

/// The environment variable that names the directory.
pub const VARIABLE: &str = "WARREN_INJECT_PANICS";

/// How often a waiting task looks for its file.
const INTERVAL: Duration = Duration::from_millis(200);

/// The directory, if injection is enabled.
#[must_use]
pub fn directory() -> Option<&'static Path> {
    static DIRECTORY: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| std::env::var_os(VARIABLE).map(PathBuf::from).filter(|path| path.is_absolute()));
    DIRECTORY.as_deref()
}

/// A place for an injected panic. Supervised tasks pass one periodically, and threads when they start.
///
/// # Panics
/// If the file for `name` exists. Of several callers, only the one that deletes it panics.
pub fn point(name: &str) {
    if let Some(directory) = directory() {
        let is_requested = std::fs::remove_file(directory.join(format!("panic-{name}"))).is_ok();
        assert!(!is_requested, "injected into `{name}`");
    }
}

/// A future that passes [`point`] periodically, if injection is enabled.
pub(crate) fn watch(name: &'static str) -> Option<Pin<Box<dyn Future<Output = Infallible> + Send>>> {
    directory()?;
    Some(Box::pin(async move {
        loop {
            point(name);
            tokio::time::sleep(INTERVAL).await;
        }
    }))
}
