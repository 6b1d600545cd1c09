//! Escapes the characters with which a client's text could forge a line, or control a terminal.

use std::borrow::Cow;

/// Control characters, Unicode's line separators, and the characters that reorder text.
fn is_unsafe(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match is_escaped(character) {
            true => escaped.extend(character.escape_default()),
            false => escaped.push(character),
        }
    }
    escaped.into()
}

/// The text as one line.
pub(crate) fn line(text: &str) -> Cow<'_, str> {
    escape(text, is_unsafe)
}

/// The text with its line feeds and tabs.
pub(crate) fn lines(text: &str) -> Cow<'_, str> {
    escape(text, |character| is_unsafe(character) && !matches!(character, '\n' | '\t'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unsafe_characters_are_escaped() {
        let text = "ü\\\"\n\r\x1b[2J\u{9b}\u{202e}";
        assert_eq!(line(text), r#"ü\"\n\r\u{1b}[2J\u{9b}\u{202e}"#);
        assert_eq!(lines(text), "ü\\\"\n\\r\\u{1b}[2J\\u{9b}\\u{202e}");
    }
}
