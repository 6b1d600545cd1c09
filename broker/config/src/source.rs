//! Reads Warren's TOML files, and finds the place of each key in them, so that every error names
//! file, line and column.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use figment::value::{Dict, Value};
use serde::de::DeserializeOwned;
use toml_edit::{Document, Key};

use super::lenient::deserialize_lenient;
use super::{Problem, text};

/// A TOML file that was read.
#[derive(Clone, Debug)]
pub struct SourceFile {
    path: PathBuf,
    document: Document<String>,
    values: Dict,
}

/// A place in a file; lines and columns count from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The file.
    pub file: PathBuf,
    /// The line.
    pub line: usize,
    /// The column, in characters.
    pub column: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file.display(), self.line, self.column)
    }
}

/// Why a file was rejected as a whole.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The file could not be read.
    #[error("cannot read {}: {error}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The reason.
        error: std::io::Error,
    },
    /// The file is not text.
    #[error("{place}: {reason}")]
    Text {
        /// The first place that is not text.
        place: Place,
        /// The problem, and how to fix it.
        reason: String,
    },
    /// The file is not TOML.
    #[error("{place}: not valid TOML: {reason}")]
    Syntax {
        /// The place of the mistake.
        place: Place,
        /// The parser's error.
        reason: String,
    },
}

impl SourceFile {
    /// Reads and parses a file.
    ///
    /// # Errors
    /// If it cannot be read or is not TOML.
    pub fn read(path: &Path) -> Result<Self, SourceError> {
        Self::parse(path, read_text(path)?)
    }

    /// Parses the text of a file.
    ///
    /// # Errors
    /// If it is not TOML.
    pub fn parse(path: &Path, text: String) -> Result<Self, SourceError> {
        let wrong = |message: &str, span: Option<Range<usize>>| {
            let escape =
                if message.contains("escape") { "; backslashes need no escaping in 'single quotes'" } else { "" };
            let place = place(path, &text, span.map_or(0, |span| span.start));
            let reason = format!("{}{escape}{}", message.trim().replace('\n', "; "), lookalike_at(&text, &place));
            SourceError::Syntax { place, reason }
        };
        let document = Document::parse(text.clone()).map_err(|error| wrong(error.message(), error.span()))?;
        let values = toml::from_str(&text).map_err(|error| wrong(error.message(), error.span()))?;
        Ok(Self { path: path.to_owned(), document, values })
    }

    /// The file's values.
    #[must_use]
    pub fn values(&self) -> &Dict {
        &self.values
    }

    /// Reads the whole file as one type.
    ///
    /// # Errors
    /// Everything in the file that does not fit, each with its place.
    pub fn extract<T: DeserializeOwned>(&self) -> Result<T, Vec<(Place, Problem)>> {
        match deserialize_lenient(Value::from(self.values.clone())) {
            (Some(read), problems) if problems.is_empty() => Ok(read),
            (_, problems) => Err(self.placed(problems)),
        }
    }

    /// Adds their places to problems, and sorts them in the file's order.
    #[must_use]
    pub fn placed(&self, problems: Vec<Problem>) -> Vec<(Place, Problem)> {
        let mut placed: Vec<_> = problems.into_iter().map(|problem| (self.locate(&problem.path), problem)).collect();
        for (place, problem) in &mut placed {
            problem.reason += &lookalike_at(self.text(), place);
        }
        placed.sort_by_key(|(place, _)| (place.line, place.column));
        placed
    }

    /// The file's path, as it was given.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file's text.
    #[must_use]
    pub fn text(&self) -> &str {
        self.document.raw()
    }

    /// The place of a key, or of the innermost table around it that the file has. The path
    /// consists of keys, and of indices into arrays as decimal numbers.
    #[must_use]
    pub fn locate(&self, path: &[String]) -> Place {
        place(&self.path, self.text(), self.walk(path).0)
    }

    /// Whether the file sets a key.
    #[must_use]
    pub fn sets(&self, path: &[String]) -> bool {
        self.walk(path).1
    }

    /// Follows a path as far as the file has it. Returns the byte offset of the last key or
    /// element found, and whether the whole path was found.
    fn walk(&self, path: &[String]) -> (usize, bool) {
        let mut item = self.document.as_item();
        let mut offset = 0;
        for element in path {
            let (next, key) = match item.as_table_like() {
                Some(table) => (table.get(element), table.key(element).and_then(Key::span)),
                None => (element.parse::<usize>().ok().and_then(|index| item.get(index)), None),
            };
            let Some(next) = next else { return (offset, false) };
            offset = key.or_else(|| next.span()).map_or(offset, |span| span.start);
            item = next;
        }
        (offset, true)
    }
}

/// Reads a file's text, in any encoding that can be recognised.
///
/// # Errors
/// If the file cannot be read, or is not text.
pub fn read_text(path: &Path) -> Result<String, SourceError> {
    let bytes = std::fs::read(path).map_err(|error| SourceError::Unreadable { path: path.to_owned(), error })?;
    text::decode(&bytes).map_err(|error| SourceError::Text {
        place: place(path, &error.before, error.before.len()),
        reason: error.reason,
    })
}

/// Names a pasted character in the line of an error, which the reader could not see.
fn lookalike_at(text: &str, place: &Place) -> String {
    text.lines().nth(place.line - 1).map(text::lookalike_in).unwrap_or_default()
}

/// The line and column of a byte offset.
pub(crate) fn place(file: &Path, text: &str, offset: usize) -> Place {
    let before = text.get(..offset).unwrap_or(text);
    Place {
        file: file.to_owned(),
        line: before.matches('\n').count() + 1,
        column: before.chars().rev().take_while(|c| *c != '\n').count() + 1,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const TEXT: &str = r#"# a comment
[amqp]
listen = "127.0.0.1:5672"

[[policy]]
name = "a"
mirror = { replicas = 3, nodes = [
    "x",
    "y",
] }

[[policy]]
name = "b"
"#;

    fn at(path: &[&str]) -> (usize, usize) {
        let source = SourceFile::parse(Path::new("f.toml"), TEXT.to_owned()).unwrap();
        let place = source.locate(&path.iter().map(ToString::to_string).collect::<Vec<_>>());
        (place.line, place.column)
    }

    #[test]
    fn keys_are_found_in_tables_arrays_and_inline_tables() {
        assert_eq!(at(&["amqp", "listen"]), (3, 1));
        assert_eq!(at(&["policy", "1", "name"]), (13, 1));
        assert_eq!(at(&["policy", "0", "mirror", "replicas"]), (7, 12));
        assert_eq!(at(&["policy", "0", "mirror", "nodes", "1"]), (9, 5));
    }

    #[test]
    fn a_missing_key_is_where_its_table_is() {
        assert_eq!(at(&["amqp", "nothing"]).0, 2);
        assert_eq!(at(&["policy", "1", "pattern"]).0, 12);
        assert_eq!(at(&["nothing"]), (1, 1));
    }

    #[test]
    fn bad_syntax_names_its_line() {
        let error = SourceFile::parse(Path::new("f.toml"), "[a]\nb = = 1\n".to_owned()).unwrap_err();
        assert!(error.to_string().starts_with("f.toml:2:"), "{error}");
        let error = SourceFile::parse(Path::new("f.toml"), "a = \"^a\\.\"\n".to_owned()).unwrap_err();
        assert!(error.to_string().ends_with("backslashes need no escaping in 'single quotes'"), "{error}");
    }

    #[test]
    fn inline_tables_may_have_several_lines() {
        let text = "a = {\n  b = 1,\n  c = 2,\n}\n".to_owned();
        let source = SourceFile::parse(Path::new("f.toml"), text).unwrap();
        assert_eq!(source.locate(&["a".to_owned(), "c".to_owned()]).line, 3);
        assert!(source.values()["a"].as_dict().unwrap().contains_key("c"));
    }
}
