//! The regular expressions of permissions, policies and API filters. They are stored as text and compiled at the
//! first use. Most of them match a prefix (`^orders-`) or a whole name, which needs only a
//! comparison. Those with look-around are matched by backtracking, all others in linear time.
//!
//! The dialect is PCRE, as in RabbitMQ. A pattern that the regex crates accept is compiled as it is, so stored patterns
//! keep their meaning. Any other is translated first (`pcre.rs`), which needs catalog version 8. The few constructs
//! that the crates read differently from PCRE are handled by [`Pattern::respell`].

mod pcre;

use std::sync::OnceLock;

use regex::{Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind, Look};
use serde::{Deserialize, Serialize};
use warren_policy::{Link, looks_around};

use crate::{Capability, Command, State};
use pcre::{Classes, SyntaxError, translate};

/// The memory limit of one compiled pattern, in bytes.
const MAX_COMPILED_BYTES: usize = 1 << 20;

/// The backtracking limit of a pattern with look-around, per name. It counts steps instead of time, so that all nodes
/// get the same result. Reasonable patterns stay far below it.
const BACKTRACK_LIMIT: usize = 10_000;

/// The maximum number of instructions in a translated pattern. Recursive subroutine calls would grow exponentially.
const MAX_INSTRUCTIONS: usize = 10_000;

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
    /// The syntax is invalid or not supported.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// An expression without look-around.
    #[error(transparent)]
    Plain(regex::Error),
    /// An expression with look-around.
    #[error(transparent)]
    LookAround(Box<fancy_regex::Error>),
}

#[derive(Clone, Debug)]
enum Compiled {
    Prefix(Box<str>),
    Exact(Box<str>),
    Linear(Regex),
    Backtracking(fancy_regex::Regex),
}

impl Compiled {
    fn new(source: &str) -> Result<Self, PatternError> {
        Self::untranslated(source)
            .or_else(|_| Self::translated(source, Classes::Unicode))
            // With Unicode classes, a pattern as simple as `\w{1,64}` exceeds the size limit.
            .or_else(|_| Self::translated(source, Classes::Ascii))
    }

    fn translated(source: &str, classes: Classes) -> Result<Self, PatternError> {
        let text = translate(source, classes)?.text;
        match looks_around(&text) || text.contains(r"\g<") {
            true => Self::backtracking(fancy_regex::RegexBuilder::new(&text).max_prog_size(MAX_INSTRUCTIONS)),
            false => Self::untranslated(&text),
        }
    }

    fn backtracking(builder: &mut fancy_regex::RegexBuilder) -> Result<Self, PatternError> {
        let built = builder.backtrack_limit(BACKTRACK_LIMIT).delegate_size_limit(MAX_COMPILED_BYTES).build();
        built.map(Self::Backtracking).map_err(|error| PatternError::LookAround(Box::new(error)))
    }

    /// Compiles a pattern as all versions do.
    fn untranslated(source: &str) -> Result<Self, PatternError> {
        if looks_around(source) {
            return Self::backtracking(&mut fancy_regex::RegexBuilder::new(source));
        }
        if let Some(plain) = Self::plain(source) {
            return Ok(plain);
        }
        let built = RegexBuilder::new(source).size_limit(MAX_COMPILED_BYTES).build();
        built.map(Self::Linear).map_err(PatternError::Plain)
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
            [] => Some(Self::Prefix(text)),
            [HirKind::Repetition(more)] if more.min == 0 => Some(Self::Prefix(text)),
            [HirKind::Look(Look::End)] => Some(Self::Exact(text)),
            _ => None,
        }
    }

    fn is_match(&self, name: &str) -> bool {
        match self {
            Self::Prefix(text) => name.starts_with(&**text),
            Self::Exact(text) => name == &**text,
            Self::Linear(regex) => regex.is_match(name),
            Self::Backtracking(regex) => regex.is_match(name).unwrap_or(false),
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

    /// Returns a pattern that matches the text itself.
    #[must_use]
    pub fn escape(text: &str) -> String {
        regex::escape(text)
    }

    /// If RabbitMQ reads the pattern differently, returns one that has RabbitMQ's meaning here. For example, `\<` is
    /// the start of a word here, and a literal character there.
    #[must_use]
    pub fn respell(source: &str) -> Option<String> {
        let translation = translate(source, Classes::Unicode).ok()?;
        (translation.is_ambiguous && Compiled::untranslated(source).is_ok()).then_some(translation.text)
    }

    /// Whether RabbitMQ accepts the pattern and gives it the same meaning.
    #[must_use]
    pub fn is_portable(source: &str) -> bool {
        translate(source, Classes::Unicode).is_ok() && Self::respell(source).is_none()
    }
}

/// A pattern that some nodes of the cluster cannot compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("some nodes do not support the pattern '{0}': set it after all nodes are upgraded")]
pub struct UnsupportedPattern(String);

impl State {
    /// Checks that every node can compile the patterns in a command. Otherwise nodes would disagree on the policy of
    /// a queue, or on a user's permissions.
    ///
    /// # Errors
    /// A pattern needs translation, and some nodes cannot translate.
    pub fn check_pattern_support(&self, command: &Command) -> Result<(), UnsupportedPattern> {
        let sources: Vec<&str> = match command {
            _ if self.supports(Capability::PcrePatterns) => Vec::new(),
            Command::SetPermissions { permissions, .. } => {
                [&permissions.configure, &permissions.write, &permissions.read].map(Pattern::source).into()
            }
            Command::SetTopicPermissions { permissions, .. } => permissions.expanded().map(Pattern::source).into(),
            Command::ApplyPolicies { policies, .. } => policies.iter().flat_map(sources_of).collect(),
            Command::ChangePolicies(change) => change.set.iter().flat_map(|(policy, _)| sources_of(policy)).collect(),
            _ => Vec::new(),
        };
        let is_new = |source: &&str| Compiled::untranslated(source).is_err() && Compiled::new(source).is_ok();
        sources.into_iter().find(is_new).map_or(Ok(()), |source| Err(UnsupportedPattern(source.to_owned())))
    }
}

/// The patterns in a policy.
fn sources_of(policy: &warren_policy::Policy) -> impl Iterator<Item = &str> {
    let upstreams = match &policy.link {
        Some(Link::UpstreamPattern(pattern)) => Some(pattern.as_str()),
        _ => None,
    };
    std::iter::once(policy.pattern.as_str()).chain(upstreams)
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
            let pattern = Pattern::new(source);
            let expression = Regex::new(source).unwrap();
            for name in names {
                assert_eq!(pattern.is_match(name), expression.is_match(name), "{source} {name:?}");
            }
        }
    }

    /// The limit does not depend on the speed of the node.
    #[test]
    fn a_pattern_that_exceeds_the_backtracking_limit_does_not_match() {
        let endless = Pattern::new(r"^(?=(a+)+\1$)(a+)+$");
        assert!(!endless.is_match(&format!("{}b", "a".repeat(200))));
    }

    /// The expected results are those of Erlang's `re:run/2` in OTP 25 and 27.
    #[test]
    fn pcre_syntax_matches_as_in_rabbitmq() {
        for (source, matching, other) in [
            ("^{username}-.*", "{username}-a", "alice-a"),
            ("^a{,3}$", "a{,3}", "aa"),
            (r"^[\w-.]+$", "a-b.c", "a/b"),
            (r"^[a-c[]{2}$", "b[", "d["),
            (r"^\Qa.b\E+$", "a.bb", "axb"),
            (r"^[\Qa-c\E]$", "-", "b"),
            (r"^a\hb\Z", "a b", "aab"),
            (r"^\101\cA\e\y\x4$", "A\x01\x1by\x04", "101"),
            ("^a(?#note)b", "ab", "anote"),
            ("(?xJ) ^a [ ] b  # note", "a b", "ab"),
            ("^(?P<n>a|b)(?P=n)$", "bb", "ab"),
            (r"^(?'n'a|b)\g{-1}$", "aa", "ab"),
            ("^(a|b)(?1)$", "ab", "ac"),
            (r"^(<(?1)?>)$", "<<>>", "<<>"),
            ("^(?|a|b)c", "bc", "c"),
            (r"(*UTF8)^\N\R\Kb", "a\r\nb", "\n\nb"),
            (r"^(?!amq\.)[\w-.]{1,200}$", "a-b", "amq.a"),
            (r"^\w{1,255}$", "a_1", "a-1"),
        ] {
            Pattern::check(source).unwrap();
            let pattern = Pattern::new(source);
            assert!(pattern.is_match(matching) && !pattern.is_match(other), "{source}");
            assert!(Pattern::is_portable(source), "{source}");
        }
    }

    #[test]
    fn errors_name_the_cause_and_the_position() {
        for (source, expected) in [
            ("*", "nothing to repeat at character 1"),
            ("é(a", "missing ) at character 3"),
            ("[a", "missing ] at character 2"),
            ("a(*SKIP)", "control verbs are not supported at character 8"),
        ] {
            assert_eq!(Pattern::check(source).unwrap_err().to_string(), expected);
        }
        assert!(Pattern::check("^(a(?1)(?1)(?1)|b)$").is_err(), "its expansion is too large");
    }

    #[test]
    fn ambiguous_patterns_keep_their_meaning_until_they_are_respelled() {
        for (source, name, matches_in_rabbitmq) in
            [(r"^\<a", "a", false), ("^[a-c&&b]$", "a", true), ("^a++a", "aa", false), ("^[[a]]$", "a]", true)]
        {
            assert_eq!(Pattern::new(source).is_match(name), !matches_in_rabbitmq, "{source}");
            let respelled = Pattern::respell(source).unwrap();
            assert_eq!(Pattern::new(respelled).is_match(name), matches_in_rabbitmq, "{source}");
            assert!(!Pattern::is_portable(source));
        }
        assert!(Pattern::check(r"\u20ac").is_ok() && !Pattern::is_portable(r"\u20ac"));
    }

    #[test]
    fn translated_patterns_need_version_8() {
        let user = String::new;
        let vhost = String::new;
        let commands = |source: &str| {
            let permissions = crate::Permissions { read: Pattern::new(source), ..crate::Permissions::all() };
            let topics = crate::TopicPermissions::new("u", "v", "{username}", source).unwrap();
            let policy = serde_json::json!({"name": "p", "pattern": source, "definition": {"max-length": 1}});
            let policy = serde_json::from_value::<warren_policy::PolicySource>(policy).unwrap().try_into().unwrap();
            [
                Command::SetPermissions { user: user(), vhost: vhost(), permissions },
                Command::SetTopicPermissions { user: user(), vhost: vhost(), exchange: user(), permissions: topics },
                Command::ApplyPolicies { revision: 1, policies: vec![policy] },
            ]
        };
        let mut state = State::default();
        for (version, is_supported) in [(7, false), (8, true)] {
            state.apply(&Command::RaiseVersion { to: version }).0.unwrap();
            let supported = |source| commands(source).map(|command| state.check_pattern_support(&command).is_ok());
            assert_eq!((supported(r"[\w-.]"), supported("^(?!amq)")), ([is_supported; 3], [true; 3]));
        }
    }
}
