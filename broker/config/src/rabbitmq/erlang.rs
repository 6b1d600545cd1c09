//! Parses the Erlang terms of advanced.config, rabbitmq.config and enabled_plugins.

use std::collections::BTreeMap;
use std::fmt;

/// The deepest nesting that is accepted, which bounds the recursion of everything that walks a term.
pub(super) const MAX_DEPTH: usize = 64;

/// An Erlang term.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Term {
    Atom(String),
    Integer(i64),
    Float(f64),
    /// A string or a binary.
    Text(String),
    List(Vec<Term>),
    Tuple(Vec<Term>),
    Map(Vec<(Term, Term)>),
}

impl Term {
    /// The text of an atom, string or binary.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Atom(text) | Self::Text(text) => Some(text),
            _ => None,
        }
    }
}

/// Erlang's syntax.
impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let join = |terms: &[Term]| terms.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let quote = |text: &str, mark: char| {
            format!("{mark}{}{mark}", text.replace('\\', "\\\\").replace(mark, &format!("\\{mark}")))
        };
        match self {
            Self::Atom(name) if name.starts_with(is_atom_start) && name.chars().all(is_in_atom) => f.write_str(name),
            Self::Atom(name) => f.write_str(&quote(name, '\'')),
            Self::Integer(number) => number.fmt(f),
            Self::Float(number) if number.fract() == 0.0 => write!(f, "{number:.1}"),
            Self::Float(number) => number.fmt(f),
            Self::Text(text) => f.write_str(&quote(text, '"')),
            Self::List(terms) => write!(f, "[{}]", join(terms)),
            Self::Tuple(terms) => write!(f, "{{{}}}", join(terms)),
            Self::Map(pairs) => {
                let pairs: Vec<String> = pairs.iter().map(|(key, value)| format!("{key} => {value}")).collect();
                write!(f, "#{{{}}}", pairs.join(", "))
            }
        }
    }
}

/// A text that is not a term.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid Erlang term: expected {expected}")]
pub(super) struct SyntaxError {
    /// In bytes.
    pub(super) offset: usize,
    pub(super) expected: &'static str,
}

/// The term of a file.
#[derive(Debug)]
pub(super) struct Document {
    pub(super) term: Term,
    /// The byte offsets of `{key, …}` tuples, by their key and those of the tuples around them.
    pub(super) offsets: BTreeMap<Vec<String>, usize>,
}

/// Parses a file: one term and a full stop. A file without a term counts as an empty list.
pub(super) fn parse_file(text: &str) -> Result<Document, SyntaxError> {
    let mut parser = Parser::new(text);
    let term = if parser.peek().is_none() {
        Term::List(Vec::new())
    } else {
        let term = parser.term(0)?;
        parser.expect(".", "a full stop")?;
        term
    };
    parser.end()?;
    Ok(Document { term, offsets: parser.offsets })
}

/// Parses one term without a full stop.
pub(super) fn parse_term(text: &str) -> Result<Term, SyntaxError> {
    let mut parser = Parser::new(text);
    let term = parser.term(0)?;
    parser.end().map(|()| term)
}

fn is_atom_start(c: char) -> bool {
    c.is_ascii_lowercase()
}

fn is_in_atom(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '@')
}

struct Parser<'a> {
    length: usize,
    rest: &'a str,
    keys: Vec<String>,
    offsets: BTreeMap<Vec<String>, usize>,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Self {
        Self { length: text.len(), rest: text, keys: Vec::new(), offsets: BTreeMap::new() }
    }

    fn error(&self, expected: &'static str) -> SyntaxError {
        SyntaxError { offset: self.length - self.rest.len(), expected }
    }

    /// Skips white space and comments, and returns the next character.
    fn peek(&mut self) -> Option<char> {
        self.rest = self.rest.trim_start();
        while self.rest.starts_with('%') {
            self.take_while(|c| !matches!(c, '\n' | '\r'));
            self.rest = self.rest.trim_start();
        }
        self.rest.chars().next()
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        let taken;
        (taken, self.rest) = self.rest.split_at(self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len()));
        taken
    }

    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &str, expected: &'static str) -> Result<(), SyntaxError> {
        if self.eat(token) { Ok(()) } else { Err(self.error(expected)) }
    }

    fn end(&mut self) -> Result<(), SyntaxError> {
        if self.peek().is_none() { Ok(()) } else { Err(self.error("nothing after the term")) }
    }

    fn term(&mut self, depth: usize) -> Result<Term, SyntaxError> {
        if depth > MAX_DEPTH {
            return Err(self.error("less deeply nested terms"));
        }
        match self.peek() {
            Some('{') => self.tuple(depth),
            Some('"') => self.string().map(Term::Text),
            Some('\'') => self.quoted('\'').map(Term::Atom),
            Some('0'..='9' | '-' | '+' | '$') => self.number(),
            Some(c) if is_atom_start(c) => Ok(self.atom()),
            _ if self.eat("[") => self.items("]", "`,` or `]`", |parser| parser.term(depth + 1)).map(Term::List),
            _ if self.eat("<<") => Ok(Term::Text(self.items(">>", "`,` or `>>`", Self::segment)?.concat())),
            _ if self.eat("#{") => self.items("}", "`,` or `}`", |parser| parser.pair(depth + 1)).map(Term::Map),
            _ => Err(self.error("a value")),
        }
    }

    fn items<T>(
        &mut self,
        close: &str,
        expected: &'static str,
        mut item: impl FnMut(&mut Self) -> Result<T, SyntaxError>,
    ) -> Result<Vec<T>, SyntaxError> {
        let mut items = Vec::new();
        while !self.eat(close) {
            if !items.is_empty() {
                self.expect(",", expected)?;
            }
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn tuple(&mut self, depth: usize) -> Result<Term, SyntaxError> {
        let offset = self.length - self.rest.len();
        let outer = self.keys.len();
        self.next();
        let mut is_first = true;
        let items = self.items("}", "`,` or `}`", |parser| {
            let term = parser.term(depth + 1)?;
            if let (true, Some(key)) = (std::mem::take(&mut is_first), term.name()) {
                parser.keys.push(key.to_owned());
                parser.offsets.insert(parser.keys.clone(), offset);
            }
            Ok(term)
        });
        self.keys.truncate(outer);
        items.map(Term::Tuple)
    }

    fn pair(&mut self, depth: usize) -> Result<(Term, Term), SyntaxError> {
        let key = self.term(depth)?;
        self.expect("=>", "`=>`")?;
        Ok((key, self.term(depth)?))
    }

    /// An atom, or a reference such as `fun module:name/2`, which becomes an atom of that text.
    fn atom(&mut self) -> Term {
        let name = self.take_while(is_in_atom);
        if name == "fun" && self.peek().is_some_and(is_atom_start) {
            return Term::Atom(format!("fun {}", self.take_while(|c| is_in_atom(c) || matches!(c, ':' | '/'))));
        }
        Term::Atom(name.to_owned())
    }

    /// A part of a binary: a string or a character code, with an optional `/utf8`.
    fn segment(&mut self) -> Result<String, SyntaxError> {
        let text = if self.peek() == Some('"') {
            self.string()?
        } else {
            let Term::Integer(code @ 0..=127) = self.number()? else { return Err(self.error("an ASCII code")) };
            char::from(code as u8).to_string()
        };
        if self.eat("/") {
            self.expect("utf8", "`utf8`")?;
        }
        Ok(text)
    }

    /// Adjacent strings are one string.
    fn string(&mut self) -> Result<String, SyntaxError> {
        let mut text = String::new();
        while self.peek() == Some('"') {
            text += &self.quoted('"')?;
        }
        Ok(text)
    }

    fn quoted(&mut self, mark: char) -> Result<String, SyntaxError> {
        let unclosed = self.error("a closing quote");
        self.next();
        let mut text = String::new();
        loop {
            match self.next() {
                None => return Err(unclosed),
                Some('\\') => text.push(self.escape()?),
                Some(c) if c == mark => return Ok(text),
                Some(c) => text.push(c),
            }
        }
    }

    /// The character that the text after a backslash stands for.
    fn escape(&mut self) -> Result<char, SyntaxError> {
        let invalid = self.error("an escape sequence");
        let code = |digits: &str, radix| u32::from_str_radix(digits, radix).ok().and_then(char::from_u32);
        let octal = self.rest.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
        if octal > 0 {
            let digits;
            (digits, self.rest) = self.rest.split_at(octal);
            return code(digits, 8).ok_or(invalid);
        }
        let escaped = match self.next() {
            Some('x') => {
                let braced = self.rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
                braced.or_else(|| self.rest.split_at_checked(2)).and_then(|(digits, rest)| {
                    self.rest = rest;
                    code(digits, 16)
                })
            }
            Some('^') => self.next().and_then(|c| char::from_u32(u32::from(c) & 31)),
            Some('b') => Some('\x08'),
            Some('d') => Some('\x7f'),
            Some('e') => Some('\x1b'),
            Some('f') => Some('\x0c'),
            Some('n') => Some('\n'),
            Some('r') => Some('\r'),
            Some('s') => Some(' '),
            Some('t') => Some('\t'),
            Some('v') => Some('\x0b'),
            other => other,
        };
        escaped.ok_or(invalid)
    }

    fn number(&mut self) -> Result<Term, SyntaxError> {
        let invalid = self.error("a number");
        if self.eat("$") {
            let c = match self.next() {
                Some('\\') => self.escape()?,
                other => other.ok_or(invalid)?,
            };
            return Ok(Term::Integer(u32::from(c).into()));
        }
        let sign = ["-", "+"].into_iter().find(|sign| self.eat(sign)).unwrap_or_default();
        let digits = |parser: &mut Self| parser.take_while(|c| c.is_ascii_alphanumeric() || c == '_').replace('_', "");
        let whole = digits(self);
        let number = match self.rest.as_bytes() {
            [b'#', ..] => {
                self.next();
                let radix = whole.parse().ok().filter(|radix| (2..=36).contains(radix));
                let digits = digits(self);
                radix.and_then(|radix| i64::from_str_radix(&format!("{sign}{digits}"), radix).ok()).map(Term::Integer)
            }
            [b'.', b'0'..=b'9', ..] => {
                self.next();
                let fraction = self.take_while(|c| c.is_ascii_digit() || matches!(c, 'e' | 'E' | '-' | '+'));
                format!("{sign}{whole}.{fraction}")
                    .parse()
                    .ok()
                    .filter(|float: &f64| float.is_finite())
                    .map(Term::Float)
            }
            _ => format!("{sign}{whole}").parse().ok().map(Term::Integer),
        };
        number.ok_or(invalid)
    }
}
