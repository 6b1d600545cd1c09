//! The patterns with which clients select topics and transactional IDs.

use regex::{Regex, RegexBuilder};

/// The longest pattern that a client may send, in bytes.
const MAX_PATTERN_BYTES: usize = 4096;
/// The most memory that a compiled pattern may use, in bytes.
const MAX_COMPILED_BYTES: usize = 1 << 20;

/// Compiles a pattern in RE2's syntax that must match whole names.
///
/// # Errors
/// The reason why the pattern is invalid or too large.
pub fn compile_pattern(pattern: &str) -> Result<Regex, String> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(format!("a pattern has at most {MAX_PATTERN_BYTES} bytes"));
    }
    RegexBuilder::new(&format!("^(?:{pattern})$")).size_limit(MAX_COMPILED_BYTES).build().map_err(|it| it.to_string())
}
