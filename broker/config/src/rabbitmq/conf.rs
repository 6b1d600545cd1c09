//! Parses rabbitmq.conf: `key = value` lines, `#` comments and `include` lines.

use crate::text::is_pasted_space;

/// A line that is neither empty nor a comment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    /// Counted from 1.
    pub(super) number: usize,
    /// The column of the first word, counted from 1.
    pub(super) column: usize,
    pub(super) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// `is_cut` means that a `#` directly follows the value, so the comment may be meant as a part of it.
    Setting { key: String, value: String, is_cut: bool },
    /// The path or pattern of further files.
    Include(String),
    /// `key` is the first word. The rest of the line is omitted, because it may be a password.
    Invalid { key: String, reason: &'static str },
}

const MULTILINE: &str = "'''";

/// RabbitMQ would keep a pasted space as a part of the value, and create a user whose name nobody can type.
fn is_blank(character: char) -> bool {
    matches!(character, ' ' | '\t') || is_pasted_space(character)
}

/// Parses a whole file.
pub(super) fn parse(text: &str) -> Vec<Line> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = (1..).zip(text.split('\n'));
    let mut parsed = Vec::new();
    while let Some((number, whole)) = lines.next() {
        // Concatenated files have a byte order mark in the middle.
        let line = whole.trim_start_matches(is_blank);
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        let column = whole[..whole.len() - line.len()].chars().count() + 1;
        parsed.push(Line { number, column, content: content(line, &mut lines.by_ref().map(|(_, line)| line)) });
    }
    parsed
}

fn content<'a>(line: &'a str, following: &mut dyn Iterator<Item = &'a str>) -> Content {
    let is_in_key = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '\\');
    let (key, rest) = line.split_at(line.find(|c| !is_in_key(c)).unwrap_or(line.len()));
    let invalid = |reason| Content::Invalid { key: if key.is_empty() { "(no key)" } else { key }.to_owned(), reason };
    let Some(value) = rest.trim_start_matches(is_blank).strip_prefix('=') else {
        return match without_comment(rest) {
            pattern if key == "include" && !pattern.is_empty() => Content::Include(pattern.to_owned()),
            _ if line.starts_with(['[', '{', '%']) => {
                invalid("expected `key = value`; Erlang terms belong in advanced.config, and comments start with #")
            }
            _ if rest.trim_start_matches(is_blank).starts_with(|c: char| !c.is_ascii()) => {
                invalid("expected `key = value`, found a non-ASCII character")
            }
            _ => invalid("expected `key = value`"),
        };
    };
    if key.replace("\\.", "_").split('.').any(|word| word.is_empty() || word.contains('\\')) {
        return invalid("expected a key of words that are separated by single dots");
    }
    let setting = |value: &str, is_cut| Content::Setting { key: key.to_owned(), value: value.to_owned(), is_cut };
    let value = value.trim_start_matches(is_blank);
    if let Some(first) = value.strip_prefix(MULTILINE) {
        return multiline(first, following).map_or_else(
            || invalid("expected ''' at the end of a line"),
            |value| setting(value.trim_matches('\n'), false),
        );
    }
    match value.strip_prefix('\'').and_then(|rest| rest.split_once('\'')) {
        Some((quoted, rest)) if without_comment(rest).is_empty() => setting(quoted, false),
        _ => match without_comment(value) {
            "" => invalid("expected a value after `=`; a value that contains # needs 'single quotes'"),
            plain => setting(plain, value[plain.len()..].starts_with('#')),
        },
    }
}

/// The text up to the closing `'''`.
fn multiline<'a>(first: &'a str, following: &mut dyn Iterator<Item = &'a str>) -> Option<String> {
    let mut value = String::new();
    for line in std::iter::once(first).chain(following) {
        if let Some((last, rest)) = line.split_once(MULTILINE) {
            return without_comment(rest).is_empty().then(|| value + last);
        }
        value.extend([line, "\n"]);
    }
    None
}

fn without_comment(text: &str) -> &str {
    text.split('#').next().unwrap_or_default().trim_matches(is_blank)
}
