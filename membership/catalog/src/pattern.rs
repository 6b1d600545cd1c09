//! The regular expressions of permissions and policies. They are stored as text and compiled at the
//! first use. Most of them match a prefix (`^orders-`) or a whole name, which needs only a
//! comparison. Those with look-around are matched by backtracking, all others in linear time.

use std::sync::OnceLock;

use regex::{Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind, Look};
use serde::{Deserialize, Serialize};
use warren_policy::looks_around;

/// The most memory that one compiled pattern may take, in bytes.
const COMPILED_BYTES: usize = 1 << 20;

/// How often a pattern with look-around may backtrack on one name. The limit is in steps and not in
/// time, so that all nodes give the same answer. Sensible patterns stay far below it.
const STEPS_BACK: usize = 10_000;

/// A regular expression that may match anywhere in a name, as in RabbitMQ. It matches nothing if it
/// does not compile; proposers refuse such a pattern after [`Pattern::check`]. It does not match
/// names on which it backtracks too often.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Pattern {
    source: String,
    compiled: OnceLock<Option<Compiled>>,
}

/// Why a regular expression does not compile.
#[derive(Debug, thiserror::Error)]
pub enum PatternError {
    /// An expression without look-around.
    #[error(transparent)]
    Plain(regex::Error),
    /// An expression with look-around.
    #[error(transparent)]
    LookAround(Box<fancy_regex::Error>),
}

#[derive(Clone, Debug)]
enum Compiled {
    Begins(Box<str>),
    Is(Box<str>),
    OnePass(Regex),
    LooksAround(fancy_regex::Regex),
}

impl Compiled {
    fn new(source: &str) -> Result<Self, PatternError> {
        if looks_around(source) {
            let mut builder = fancy_regex::RegexBuilder::new(source);
            let built = builder.backtrack_limit(STEPS_BACK).delegate_size_limit(COMPILED_BYTES).build();
            return built.map(Self::LooksAround).map_err(|error| PatternError::LookAround(Box::new(error)));
        }
        if let Some(plain) = Self::plain(source) {
            return Ok(plain);
        }
        let built = RegexBuilder::new(source).size_limit(COMPILED_BYTES).build();
        built.map(Self::OnePass).map_err(PatternError::Plain)
    }

    /// Recognizes `^text`, `^text.*` and `^text$`. With thousands of policies, compiling an
    /// expression for each would take gigabytes.
    fn plain(source: &str) -> Option<Self> {
        let parsed = regex_syntax::parse(source).ok()?;
        let HirKind::Concat(parts) = parsed.kind() else { return None };
        let [first, text, rest @ ..] = parts.as_slice() else { return None };
        let (HirKind::Look(Look::Start), HirKind::Literal(text)) = (first.kind(), text.kind()) else { return None };
        let text = std::str::from_utf8(&text.0).ok()?.into();
        match rest.iter().map(Hir::kind).collect::<Vec<_>>().as_slice() {
            [] => Some(Self::Begins(text)),
            [HirKind::Repetition(more)] if more.min == 0 => Some(Self::Begins(text)),
            [HirKind::Look(Look::End)] => Some(Self::Is(text)),
            _ => None,
        }
    }

    fn is_match(&self, name: &str) -> bool {
        match self {
            Self::Begins(text) => name.starts_with(&**text),
            Self::Is(text) => name == &**text,
            Self::OnePass(regex) => regex.is_match(name),
            Self::LooksAround(regex) => regex.is_match(name).unwrap_or(false),
        }
    }
}

impl Pattern {
    /// Creates a pattern from its text.
    #[must_use]
    pub fn new(source: impl Into<String>) -> Self {
        Self { source: source.into(), compiled: OnceLock::new() }
    }

    /// The text of the pattern.
    #[must_use]
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Whether it matches anywhere in the name.
    #[must_use]
    pub fn is_match(&self, name: &str) -> bool {
        let compiled = self.compiled.get_or_init(|| Compiled::new(&self.source).ok());
        compiled.as_ref().is_some_and(|compiled| compiled.is_match(name))
    }

    /// Whether it allows this name if it is used as a permission. RabbitMQ treats an empty
    /// permission as `^$`.
    #[must_use]
    pub fn allows(&self, name: &str) -> bool {
        if self.source.is_empty() { name.is_empty() } else { self.is_match(name) }
    }

    /// Checks that the pattern compiles.
    ///
    /// # Errors
    /// Its syntax is invalid, or it is too large.
    pub fn check(source: &str) -> Result<(), PatternError> {
        Compiled::new(source).map(drop)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source
    }
}

impl Eq for Pattern {}

impl From<String> for Pattern {
    fn from(source: String) -> Self {
        Self::new(source)
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.source
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn patterns_may_look_ahead_as_in_rabbitmq() {
        let own = Pattern::new("^(?!amq\\.).*");
        assert!(own.is_match("orders") && !own.is_match("amq.gen-x"));
        assert!(Pattern::new(r"(?<=-)eu$").is_match("orders-eu"));
        assert!(Pattern::check("^(?!amq").is_err());
    }

    #[test]
    fn plain_patterns_are_compared_and_match_the_same() {
        let names = ["", "eu", "eu-", "eu-1", "xeu-1", "EU-1", "eu-\n", "eu-1\n", "\u{20ac}u", "eu.", "eu-$"];
        for (source, is_plain) in [
            ("^eu-", true),
            ("^eu-.*", true),
            ("^eu-1$", true),
            (r"^eu\.", true),
            ("^\u{20ac}", true),
            ("^eu-(1)?", true),
            ("^eu-.*$", false),
            ("^eu-.+", false),
            ("^eu|-1", false),
            ("(?i)^eu-", false),
            ("(?m)^eu-1$", false),
            ("eu-", false),
            ("^", false),
            ("^^eu-", false),
            ("^eu-^", false),
        ] {
            assert_eq!(Compiled::plain(source).is_some(), is_plain, "{source}");
            let (pattern, expression) = (Pattern::new(source), Regex::new(source).unwrap());
            for name in names {
                assert_eq!(pattern.is_match(name), expression.is_match(name), "{source} {name:?}");
            }
        }
    }

    /// The limit does not depend on the speed of the node.
    #[test]
    fn a_pattern_that_goes_back_too_often_does_not_match() {
        let endless = Pattern::new(r"^(?=(a+)+\1$)(a+)+$");
        assert!(!endless.is_match(&format!("{}b", "a".repeat(200))));
    }
}
