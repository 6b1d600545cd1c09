//! Finds lines and columns in a file of definitions, so that errors can be located in long ones.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

/// A list in the file, or one of its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// The list's name.
    pub(crate) kind: &'static str,
    /// The row's index, from 0; `None` for the list itself.
    pub(crate) index: Option<usize>,
}

/// Written as `queues[3]`.
impl Display for Location {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.index {
            Some(index) => write!(f, "{}[{index}]", self.kind),
            None => f.write_str(self.kind),
        }
    }
}

/// Line and column, from 1.
type Position = (usize, usize);

/// The positions of each list, by its name: first that of the list itself, then those of its rows.
#[derive(Debug, Default)]
pub(crate) struct Locations(BTreeMap<String, Vec<Position>>);

impl Locations {
    /// Finds all positions in a text that is a JSON object, reading it once.
    pub(crate) fn of(text: &str) -> Self {
        let mut reader = Reader { text: text.as_bytes(), at: 0, counted: 0, position: (1, 1) };
        let mut locations = BTreeMap::new();
        reader.space();
        reader.at += 1;
        while let Some(key) = reader.next() {
            reader.skip();
            let name = serde_json::from_slice(&reader.text[key..reader.at]).unwrap_or_default();
            reader.space();
            let mut found = vec![reader.position()];
            if reader.peek() == Some(b'[') {
                reader.at += 1;
                while reader.next().is_some() {
                    found.push(reader.position());
                    reader.skip();
                }
                reader.at += 1;
            } else {
                reader.skip();
            }
            locations.insert(name, found);
        }
        Self(locations)
    }

    /// The position of the value of any top-level key.
    pub(crate) fn of_list(&self, key: &str) -> Position {
        self.0.get(key).and_then(|found| found.first()).copied().unwrap_or((1, 1))
    }

    /// The position of a location, or of the nearest one that exists.
    pub(crate) fn find(&self, location: Location) -> Position {
        let found = self.0.get(location.kind).map(Vec::as_slice).unwrap_or_default();
        let row = location.index.and_then(|index| found.get(index + 1));
        row.or_else(|| found.first()).copied().unwrap_or((1, 1))
    }
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    /// The offset up to which lines and columns were counted, and the position there.
    counted: usize,
    position: Position,
}

impl Reader<'_> {
    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    fn space(&mut self) {
        while self.peek().is_some_and(|byte| byte.is_ascii_whitespace() || byte == b',' || byte == b':') {
            self.at += 1;
        }
    }

    /// The offset of the next element of an object or a list, if there is one.
    fn next(&mut self) -> Option<usize> {
        self.space();
        self.peek().filter(|byte| !matches!(byte, b']' | b'}')).map(|_| self.at)
    }

    /// The line and column at the current offset.
    fn position(&mut self) -> Position {
        let (mut line, mut column) = self.position;
        for byte in &self.text[self.counted..self.at] {
            match byte {
                b'\n' => {
                    line += 1;
                    column = 1;
                }
                // Columns count characters, so continuation bytes of UTF-8 do not count.
                0x80..0xc0 => {}
                _ => column += 1,
            }
        }
        self.counted = self.at;
        self.position = (line, column);
        self.position
    }

    /// Moves past the value at the current offset.
    fn skip(&mut self) {
        let mut depth = 0;
        while let Some(byte) = self.peek() {
            match byte {
                b'"' => self.string(),
                b'{' | b'[' => {
                    depth += 1;
                    self.at += 1;
                }
                b'}' | b']' if depth == 0 => return,
                b'}' | b']' => {
                    depth -= 1;
                    self.at += 1;
                }
                b',' | b':' if depth == 0 => return,
                _ if byte.is_ascii_whitespace() && depth == 0 => return,
                _ => {
                    self.at += 1;
                    continue;
                }
            }
            if depth == 0 {
                return;
            }
        }
    }

    fn string(&mut self) {
        self.at += 1;
        while let Some(byte) = self.peek() {
            self.at += if byte == b'\\' { 2 } else { 1 };
            if byte == b'"' {
                return;
            }
        }
        self.at = self.at.min(self.text.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_found_by_line_and_column() {
        let text =
            "{\"users\": [1, {\"b\\\"]\": \"}é\"}, 7,\n  {\"c\": [true,null]}],\n \"x\": {\"e\": {}}, \"queues\" :5}";
        let locations = Locations::of(text);
        for (kind, index, expected) in [
            ("users", None, (1, 11)),
            ("users", Some(0), (1, 12)),
            ("users", Some(1), (1, 15)),
            ("users", Some(2), (1, 31)),
            ("users", Some(3), (2, 3)),
            ("queues", Some(9), (3, 28)),
            ("nothing", Some(9), (1, 1)),
        ] {
            let location = Location { kind, index };
            assert_eq!(locations.find(location), expected, "{location}");
        }
    }
}
