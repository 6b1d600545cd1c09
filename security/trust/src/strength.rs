//! Recognizes secrets that were typed instead of generated. Anyone who can reach a node's port gets its certificate, and
//! can test guesses against it without contacting the node again.

use std::collections::BTreeSet;

/// The fewest characters that do not follow from the earlier ones. It leaves room for chance in 32 random ones.
const MIN_UNPREDICTABLE: usize = 24;
/// The fewest different characters.
const MIN_DIFFERENT: usize = 10;
/// Parts of placeholders and examples.
const WORDS: [&str; 8] = ["secret", "password", "cookie", "change", "replace", "example", "warren", "rabbit"];

/// Whether a secret is short, repeats itself, counts up or down, or is mostly a placeholder. Passing proves nothing.
pub(crate) fn is_guessable(secret: &str) -> bool {
    let lowercase = secret.to_lowercase();
    // The other words of a placeholder are as easy to guess.
    if WORDS.iter().any(|word| lowercase.contains(word)) && secret.chars().filter(char::is_ascii_digit).count() < 4 {
        return true;
    }
    let characters: Vec<i64> = secret.chars().map(|character| u32::from(character).into()).collect();
    let mut seen = BTreeSet::new();
    let unpredictable = characters.windows(3).filter(|last| {
        let step = last[2] - last[1];
        seen.insert(*last) && (step.abs() > 1 || step != last[1] - last[0])
    });
    unpredictable.count() + 2 < MIN_UNPREDICTABLE || BTreeSet::from_iter(&characters).len() < MIN_DIFFERENT
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::is_guessable;

    #[test]
    fn typed_secrets_are_guessable_and_generated_ones_are_not() {
        for typed in [
            "SWQOKODSQALRPCLNMEQG",
            "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
            "abcdefghijklmnopqrstuvwxyz0123456789",
            "production1!production1!production1!",
            "replace this with the output of warren secret",
        ] {
            assert!(is_guessable(typed), "{typed}");
        }
        assert!(!is_guessable("9f86d081884c7d659a2feaa0c55ad015"));
        assert!((0..1000).all(|_| !is_guessable(&crate::draw().unwrap())));
    }
}
