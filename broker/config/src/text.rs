//! Decodes a text file, whichever way an editor has saved it, and recognizes the characters that pasting leaves in it.

use std::char::decode_utf16;

/// The first place in a file that is not text, and what to do about it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NoText {
    /// The text before it.
    pub(super) before: String,
    pub(super) reason: String,
}

/// Decodes UTF-8, and UTF-16 if the file begins with a byte order mark.
pub(super) fn decode(bytes: &[u8]) -> Result<String, NoText> {
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        all => utf8(all),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, NoText> {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.contains('\0') => {
            let before = text.split('\0').next().unwrap_or_default().to_owned();
            Err(NoText { before, reason: "the file contains a NUL byte; save the file as UTF-8".to_owned() })
        }
        Ok(text) => Ok(text.to_owned()),
        Err(error) => {
            let (before, rest) = bytes.split_at(error.valid_up_to());
            // Most files that are not UTF-8 are in Latin-1, or in Windows' extension of it.
            let byte = rest.first().copied().unwrap_or_default();
            let letter = if byte >= 0xa0 { format!(" ('{}' in Latin-1)", char::from(byte)) } else { String::new() };
            let reason = format!("the byte 0x{byte:02x}{letter} is not UTF-8; save the file as UTF-8");
            Err(NoText { before: String::from_utf8_lossy(before).into_owned(), reason })
        }
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NoText> {
    let mut text = String::new();
    let wrong = |before: &str| NoText {
        before: before.to_owned(),
        reason: "the file has a UTF-16 byte order mark but is not valid UTF-16; save it as UTF-8".to_owned(),
    };
    for letter in decode_utf16(bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]))) {
        text.push(letter.map_err(|_| wrong(&text))?);
    }
    if bytes.len().is_multiple_of(2) { Ok(text) } else { Err(wrong(&text)) }
}

/// Whether a character is a space or invisible, and not ASCII. Web pages and word processors insert these.
pub(super) fn is_pasted_space(character: char) -> bool {
    (character.is_whitespace() && !character.is_ascii()) || matches!(character, '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// The end of an error message that names the first character of a line that only looks like a space or a quote. Empty
/// if there is none.
pub(super) fn lookalike_in(line: &str) -> String {
    let describe = |(column, character): (usize, char)| {
        let (name, fix) = match character {
            '\u{a0}' | '\u{202f}' => ("a no-break space", "an ordinary space"),
            '\u{2018}' | '\u{2019}' | '\u{201c}'..='\u{201e}' => ("a typographic quote", "a straight quote"),
            _ if is_pasted_space(character) => ("an invisible character", "an ordinary space"),
            _ => return None,
        };
        Some(format!("; column {column} has {name} (U+{:04X}): remove it, or type {fix}", u32::from(character)))
    };
    (1..).zip(line.chars()).find_map(describe).unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_determines_the_encoding() {
        let text = "# größe\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        assert_eq!(decode(text.as_bytes()).unwrap(), text);
        assert_eq!(decode(&[b"\xef\xbb\xbf", text.as_bytes()].concat()).unwrap(), text);
        assert_eq!(decode(&[&b"\xff\xfe"[..], &utf16(u16::to_le_bytes)].concat()).unwrap(), text);
        assert_eq!(decode(&[&b"\xfe\xff"[..], &utf16(u16::to_be_bytes)].concat()).unwrap(), text);
    }

    #[test]
    fn unsupported_encodings_are_reported_with_advice() {
        let error = decode(b"a = 1\n# gr\xf6\xdfe\n").unwrap_err();
        assert_eq!(error.before, "a = 1\n# gr");
        assert_eq!(error.reason, "the byte 0xf6 ('ö' in Latin-1) is not UTF-8; save the file as UTF-8");
        assert!(decode(b"a\0=\0").is_err() && decode(b"\xff\xfea").is_err());
    }
}
