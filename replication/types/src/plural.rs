//! English plurals for user-facing messages.

use std::fmt::Display;

/// Formats a count with a regular noun in the matching form: `1 queue`, `2 queues`, `0 policies`.
pub fn plural(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    match noun.strip_suffix('y') {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{count} {stem}ies"),
        _ => format!("{count} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::plural;

    #[test]
    fn the_noun_agrees_with_the_count() {
        assert_eq!([plural(0, "error"), plural(1, "error"), plural(11, "error")], ["0 errors", "1 error", "11 errors"]);
        assert_eq!([plural(1, "policy"), plural(2, "policy"), plural(2, "day")], ["1 policy", "2 policies", "2 days"]);
    }
}
