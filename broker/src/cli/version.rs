//! The version that the program reports. Only `main.rs` knows the commit, so a new commit does not recompile this library.

use std::sync::OnceLock;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

static WITH_COMMIT: OnceLock<String> = OnceLock::new();

/// Adds the commit to the version. Only the first call has an effect.
pub(super) fn set_commit(commit: &str) {
    WITH_COMMIT.get_or_init(|| format!("{RELEASE} ({commit})"));
}

/// The release, followed by the commit in parentheses if that is known.
pub(super) fn text() -> &'static str {
    WITH_COMMIT.get().map_or(RELEASE, String::as_str)
}
