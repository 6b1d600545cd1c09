//! The patterns of `LIKE`.

#[derive(Clone, Copy, Debug, PartialEq)]
enum Part {
    Byte(u8),
    /// `_`
    Character,
    /// `%`
    Any,
}

#[derive(Debug)]
pub(crate) struct Pattern(Vec<Part>);

impl Pattern {
    /// `None` if the pattern ends with its escape character.
    pub(crate) fn new(pattern: &str, escape: Option<char>) -> Option<Self> {
        let mut parts = Vec::new();
        let mut characters = pattern.chars();
        while let Some(character) = characters.next() {
            let is_escape = Some(character) == escape;
            match if is_escape { characters.next()? } else { character } {
                '%' if !is_escape => parts.push(Part::Any),
                '_' if !is_escape => parts.push(Part::Character),
                literal => parts.extend(literal.encode_utf8(&mut [0; 4]).bytes().map(Part::Byte)),
            }
        }
        Some(Self(parts))
    }

    /// Matches a text, and subtracts the steps taken. `None` if they run out.
    ///
    /// After a mismatch, only the last `%` takes another character: an earlier one could not allow anything more.
    pub(crate) fn matches(&self, text: &[u8], steps: &mut usize) -> Option<bool> {
        let mut part = 0;
        let mut at = 0;
        let mut retry = None;
        loop {
            *steps = steps.checked_sub(1)?;
            match (self.0.get(part), text.get(at)) {
                (None, None) => return Some(true),
                (Some(Part::Any), _) if part + 1 == self.0.len() => return Some(true),
                (Some(Part::Any), _) => retry = Some((part, at)),
                (Some(Part::Character), Some(_)) => at = after_character(text, at),
                (Some(Part::Byte(wanted)), Some(byte)) if wanted == byte => at += 1,
                _ => {
                    let Some((any, from)) = retry.filter(|(_, from)| *from < text.len()) else { return Some(false) };
                    part = any;
                    at = after_character(text, from);
                    retry = Some((part, at));
                }
            }
            part += 1;
        }
    }
}

/// The end of the UTF-8 character that begins at this position.
fn after_character(text: &[u8], at: usize) -> usize {
    at + 1 + text.iter().skip(at + 1).take(3).take_while(|byte| *byte & 0xc0 == 0x80).count()
}
