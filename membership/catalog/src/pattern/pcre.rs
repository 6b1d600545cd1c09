//! Translates PCRE, the syntax of RabbitMQ's regular expressions, into that of the `regex` and `fancy-regex` crates.
//!
//! Only whether a name matches is preserved, not which part of it. The result decides which policy applies to a queue,
//! so any change to it needs a new catalog version.

use std::fmt::Write;

/// Why a pattern cannot be translated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason} at character {position}")]
pub struct SyntaxError {
    reason: &'static str,
    /// Counted from 1.
    position: usize,
}

/// A translated pattern.
#[derive(Debug)]
pub(super) struct Translation {
    pub(super) text: String,
    /// The source has a construct that the crates accept with another meaning, such as `\<` or `[a&&b]`.
    pub(super) is_ambiguous: bool,
}

/// The characters that `\w`, `\d` and `\s` match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Classes {
    Unicode,
    /// These compile to a small fraction of the size.
    Ascii,
}

const HORIZONTAL_SPACE: &str = r"\t\x20\xA0";
const VERTICAL_SPACE: &str = r"\n\x0B\x0C\r\x85";

pub(super) fn translate(source: &str, classes: Classes) -> Result<Translation, SyntaxError> {
    let mut translator = Translator {
        source,
        rest: source,
        classes,
        text: String::new(),
        is_ambiguous: false,
        is_extended: false,
        atom: None,
        open: Vec::new(),
        captures: 0,
        has_branch_reset: false,
        has_references: false,
    };
    while let Some(character) = translator.next() {
        translator.item(character).map_err(|reason| translator.error(reason))?;
    }
    if !translator.open.is_empty() {
        return Err(translator.error("missing )"));
    }
    if translator.has_branch_reset && translator.has_references {
        return Err(translator.error("references are not supported together with (?|"));
    }
    Ok(Translation { text: translator.text, is_ambiguous: translator.is_ambiguous })
}

type Step<T = ()> = Result<T, &'static str>;

/// An escape sequence that is valid both inside and outside a character class.
enum Member {
    Character(char),
    /// A set of characters, written for the inside of a class.
    Set(String),
}

struct Translator<'a> {
    source: &'a str,
    rest: &'a str,
    classes: Classes,
    text: String,
    is_ambiguous: bool,
    /// The flag `x` is set: white space and comments are skipped.
    is_extended: bool,
    /// Where in `text` the item begins that a quantifier would repeat.
    atom: Option<usize>,
    /// For each open group, its start in `text` and `is_extended` outside it.
    open: Vec<(usize, bool)>,
    captures: usize,
    has_branch_reset: bool,
    has_references: bool,
}

impl<'a> Translator<'a> {
    fn error(&self, reason: &'static str) -> SyntaxError {
        SyntaxError { reason, position: self.source.chars().count() - self.rest.chars().count() }
    }

    fn next(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let next = characters.next();
        self.rest = characters.as_str();
        next
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Consumes the text up to and including `end`, and returns it without `end`.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (before, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(before)
    }

    /// Like [`Self::until`], but the end of the pattern also ends the text.
    fn until_or_end(&mut self, end: &str) -> &'a str {
        self.until(end).unwrap_or_else(|| std::mem::take(&mut self.rest))
    }

    fn digits(&mut self, radix: u32, at_most: usize) -> &'a str {
        let (digits, rest) =
            self.rest.split_at(self.rest.chars().take(at_most).take_while(|c| c.is_digit(radix)).count());
        self.rest = rest;
        digits
    }

    fn push_atom(&mut self, text: &str) {
        self.atom = Some(self.text.len());
        self.text.push_str(text);
    }

    /// Appends something that cannot be repeated.
    fn push_other(&mut self, text: &str) {
        self.atom = None;
        self.text.push_str(text);
    }

    fn push_literal(&mut self, character: char) {
        self.push_atom(&escaped(character));
    }

    fn item(&mut self, character: char) -> Step {
        match character {
            '\\' => self.escape()?,
            '[' => self.class()?,
            '(' => self.group()?,
            ')' => {
                let (start, was_extended) = self.open.pop().ok_or("unmatched )")?;
                self.text.push(')');
                self.atom = Some(start);
                self.is_extended = was_extended;
            }
            '*' | '+' | '?' => self.repeat(&character.to_string())?,
            '{' => match self.counts() {
                Some(counts) => self.repeat(&format!("{{{counts}}}"))?,
                None => self.push_literal('{'),
            },
            '^' | '$' | '|' => self.push_other(&character.to_string()),
            '.' => self.push_atom("."),
            '#' if self.is_extended => drop(self.until_or_end("\n")),
            ' ' | '\t'..='\r' if self.is_extended => {}
            other => self.push_literal(other),
        }
        Ok(())
    }

    /// Consumes `2}`, `2,}` or `2,5}`. Any other brace is literal text, as in `{username}`.
    fn counts(&mut self) -> Option<&'a str> {
        let (counts, rest) = self.rest.split_once('}')?;
        let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
        if !min.is_empty() && min.bytes().chain(max.bytes()).all(|byte| byte.is_ascii_digit()) {
            self.rest = rest;
            return Some(counts);
        }
        // The crates read `{1, 2}` and `{,2}` as quantifiers.
        self.is_ambiguous |= counts.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b',' | b' '));
        None
    }

    fn repeat(&mut self, quantifier: &str) -> Step {
        let start = self.atom.take().ok_or("nothing to repeat")?;
        self.text.push_str(quantifier);
        if self.eat("?") {
            self.text.push('?');
        } else if self.eat("+") {
            // The `regex` crate reads a possessive quantifier as two nested ones.
            self.is_ambiguous = true;
            self.text.insert_str(start, "(?>");
            self.text.push(')');
        }
        Ok(())
    }

    fn escape(&mut self) -> Step {
        match self.next().ok_or("\\ at the end of the pattern")? {
            'Q' => self.until_or_end("\\E").chars().for_each(|character| self.push_literal(character)),
            'E' | 'K' => {}
            'A' | 'G' => self.push_other(r"\A"),
            anchor @ ('b' | 'B' | 'z') => {
                self.is_ambiguous |= self.rest.starts_with('{');
                self.push_other(&format!("\\{anchor}"));
            }
            'Z' => self.push_other(r"(?=\n?\z)"),
            'N' => self.push_atom(r"[^\n]"),
            'C' | 'X' => self.push_atom("(?s:.)"),
            'R' => self.push_atom(&format!(r"(?>\r\n|[{VERTICAL_SPACE}])")),
            kind @ ('g' | 'k') => {
                let is_call = kind == 'g' && self.rest.starts_with(['<', '\'']);
                let end = [("{", "}"), ("<", ">"), ("'", "'")].into_iter().find(|(start, _)| self.eat(start));
                let group = match end {
                    Some((_, end)) => self.until(end).ok_or("unterminated group name")?.to_owned(),
                    None => format!("{}{}", if self.eat("-") { "-" } else { "" }, self.digits(10, 5)),
                };
                self.reference(if is_call { 'g' } else { 'k' }, &group)?;
            }
            first @ '1'..='9' if self.is_backreference(first) => {
                let group = format!("{first}{}", self.digits(10, 4));
                self.reference('k', &group)?;
            }
            other => match self.member(other)? {
                Member::Character(character) => self.push_literal(character),
                Member::Set(set) => self.push_atom(&format!("[{set}]")),
            },
        }
        Ok(())
    }

    /// A number of several digits is an octal character code, unless that many groups precede it.
    fn is_backreference(&self, first: char) -> bool {
        let number: String = [first].into_iter().chain(self.rest.chars().take_while(char::is_ascii_digit)).collect();
        number.parse::<usize>().is_ok_and(|number| number < 10 || number <= self.captures)
    }

    /// Appends a backreference (`k`) or a subroutine call (`g`).
    fn reference(&mut self, kind: char, group: &str) -> Step {
        if !is_name(group.trim_start_matches(['-', '+'])) {
            return Err("invalid group name");
        }
        self.has_references = true;
        self.push_atom(&format!("\\{kind}<{group}>"));
        Ok(())
    }

    /// Translates the escape sequence that begins with this character.
    fn member(&mut self, character: char) -> Step<Member> {
        let set =
            |is_negated: bool, set: &str| Member::Set(if is_negated { format!("[^{set}]") } else { set.to_owned() });
        let code = |digits: &str, radix| {
            let code = u32::from_str_radix(&format!("0{digits}"), radix).ok().and_then(char::from_u32);
            code.map(Member::Character).ok_or("invalid character code")
        };
        self.is_ambiguous |= matches!(character, '<' | '>' | 'h' | 'H' | 'v');
        let is_upper = character.is_ascii_uppercase();
        Ok(match character {
            'd' | 'D' | 's' | 'S' | 'w' | 'W' if self.classes == Classes::Unicode => {
                Member::Set(format!("\\{character}"))
            }
            'd' | 'D' => set(is_upper, "0-9"),
            's' | 'S' => set(is_upper, r"\t-\r\x20"),
            'w' | 'W' => set(is_upper, "0-9A-Za-z_"),
            'h' | 'H' => set(is_upper, HORIZONTAL_SPACE),
            'v' | 'V' => set(is_upper, VERTICAL_SPACE),
            'p' | 'P' => {
                let name =
                    if self.eat("{") { self.until("}").map(str::to_owned) } else { self.next().map(String::from) };
                let name = name.ok_or("incomplete \\p")?;
                let property = name.trim_start_matches('^').replace("L&", "LC");
                set(is_upper != name.starts_with('^'), &format!("\\p{{{property}}}"))
            }
            'x' if self.eat("{") => code(self.until("}").ok_or("missing }")?, 16)?,
            'x' => code(self.digits(16, 2), 16)?,
            'o' if self.eat("{") => code(self.until("}").ok_or("missing }")?, 8)?,
            '0'..='7' => code(&format!("{character}{}", self.digits(8, 2)), 8)?,
            'c' => {
                let letter = self.next().and_then(|letter| u8::try_from(letter).ok()).ok_or("incomplete \\c")?;
                Member::Character(char::from(letter.to_ascii_uppercase() ^ 0x40))
            }
            'L' | 'l' | 'U' | 'u' | 'o' => return Err("unsupported escape sequence"),
            'a' => Member::Character('\x07'),
            'b' => Member::Character('\x08'),
            'e' => Member::Character('\x1b'),
            'f' => Member::Character('\x0c'),
            'n' => Member::Character('\n'),
            'r' => Member::Character('\r'),
            't' => Member::Character('\t'),
            other => Member::Character(other),
        })
    }

    fn class(&mut self) -> Step {
        let mut text = String::from(if self.eat("^") { "[^" } else { "[" });
        let members = self.members()?;
        let mut rest = members.as_slice();
        while let [(first, _), after @ ..] = rest {
            rest = after;
            match (first, after) {
                (Member::Character(from), [(_, true), (Member::Character(to), _), after @ ..]) => {
                    let _ = write!(text, "{}-{}", escaped(*from), escaped(*to));
                    rest = after;
                }
                // A hyphen beside a set is literal, as in `[\w-.]`.
                (Member::Character(character), _) => text.push_str(&escaped(*character)),
                (Member::Set(set), _) => text.push_str(set),
            }
        }
        self.push_atom(&(text + "]"));
        Ok(())
    }

    /// Consumes a class. Each member comes with whether it is an unescaped hyphen.
    fn members(&mut self) -> Step<Vec<(Member, bool)>> {
        let mut members = Vec::new();
        loop {
            let character = self.next().ok_or("missing ]")?;
            let member = match character {
                ']' if !members.is_empty() => return Ok(members),
                '\\' if self.eat("E") => continue,
                '\\' if self.eat("Q") => {
                    members.extend(self.until_or_end("\\E").chars().map(|quoted| (Member::Character(quoted), false)));
                    continue;
                }
                '\\' => {
                    let escaped = self.next().ok_or("missing ]")?;
                    self.member(escaped)?
                }
                '[' if let Some(name) = self.posix_class()? => Member::Set(format!("[:{name}:]")),
                other => {
                    // The crates have nested classes and set operators, and skip white space in extended mode.
                    let is_operator = matches!(other, '&' | '-' | '~') && self.rest.starts_with(other);
                    let is_skipped = self.is_extended && (other.is_whitespace() || other == '#');
                    self.is_ambiguous |= other == '[' || is_operator || is_skipped;
                    Member::Character(other)
                }
            };
            members.push((member, character == '-'));
        }
    }

    /// Consumes the `:alpha:]` of `[:alpha:]`.
    fn posix_class(&mut self) -> Step<Option<&'a str>> {
        const NAMES: &str = "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
        let found = self.rest.strip_prefix(':').and_then(|rest| rest.split_once(":]"));
        let Some((name, rest)) = found.filter(|(name, _)| !name.contains(']')) else { return Ok(None) };
        self.rest = rest;
        let is_known = NAMES.split(' ').any(|known| known == name.strip_prefix('^').unwrap_or(name));
        if is_known { Ok(Some(name)) } else { Err("unknown POSIX class") }
    }

    fn open_group(&mut self, text: &str) {
        self.open.push((self.text.len(), self.is_extended));
        self.push_other(text);
    }

    fn group(&mut self) -> Step {
        if self.eat("*") {
            return match self.until(")").ok_or("missing )")? {
                // Names are always matched as Unicode.
                "UTF8" | "UTF" | "UCP" | "NO_START_OPT" | "NO_AUTO_POSSESS" => Ok(()),
                _ => Err("control verbs are not supported"),
            };
        }
        if !self.eat("?") {
            self.captures += 1;
            self.open_group("(");
        } else if let Some(kind) = [":", "=", "!", "<=", "<!", ">"].into_iter().find(|kind| self.eat(kind)) {
            self.open_group(&format!("(?{kind}"));
        } else if let Some((_, end)) = [("P<", ">"), ("<", ">"), ("'", "'")].into_iter().find(|(at, _)| self.eat(at)) {
            let name = self.until(end).filter(|name| is_name(name)).ok_or("invalid group name")?;
            self.captures += 1;
            self.open_group(&format!("(?<{name}>"));
        } else if self.eat("|") {
            self.has_branch_reset = true;
            self.open_group("(?:");
        } else if self.eat("#") {
            self.until(")").ok_or("missing )")?;
        } else if self.eat("(") {
            let condition = self.until(")").map(|condition| condition.trim_matches(['<', '>', '\'']));
            let condition = condition.filter(|name| is_name(name)).ok_or("only groups are supported as conditions")?;
            let is_bare = condition == "DEFINE" || condition.parse::<usize>().is_ok();
            self.has_references = true;
            self.open_group(&if is_bare { format!("(?({condition})") } else { format!("(?(<{condition}>)") });
        } else if let Some((_, kind)) = [("P=", 'k'), ("P>", 'g'), ("&", 'g')].into_iter().find(|(at, _)| self.eat(at))
        {
            let group = self.until(")").ok_or("missing )")?;
            self.reference(kind, group)?;
        } else if self.eat("R)") {
            self.is_ambiguous = true;
            self.reference('g', "0")?;
        } else if self.rest.trim_start_matches(['+', '-']).starts_with(|next: char| next.is_ascii_digit()) {
            let group = self.until(")").ok_or("missing )")?;
            self.reference('g', group)?;
        } else {
            self.flags()?;
        }
        Ok(())
    }

    /// Translates the rest of `(?i-x)` or `(?i-x:`. Extended mode is applied here.
    fn flags(&mut self) -> Step {
        let mut flags = String::new();
        let mut is_on = true;
        let mut is_extended = self.is_extended;
        let end = loop {
            match self.next().ok_or("missing )")? {
                end @ (':' | ')') => break end,
                'x' => is_extended = is_on,
                'J' | 'X' => {}
                flag @ ('i' | 'm' | 's' | 'U' | '-') => {
                    is_on &= flag != '-';
                    flags.push(flag);
                }
                _ => return Err("unknown group type or flag"),
            }
        };
        match (flags.trim_end_matches('-'), end) {
            (flags, ':') => self.open_group(&format!("(?{flags}:")),
            ("", _) => self.atom = None,
            (flags, _) => self.push_other(&format!("(?{flags})")),
        }
        self.is_extended = is_extended;
        Ok(())
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// A character in a form that stands for itself, inside and outside a class.
fn escaped(character: char) -> String {
    match character.is_control() {
        true => format!("\\x{:02X}", u32::from(character)),
        false => regex::escape(character.encode_utf8(&mut [0; 4])),
    }
}
