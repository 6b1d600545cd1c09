//! Secret values, and the files that they are read from.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::Path;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::{SourceError, read_text};

/// A text that must not get into logs: it has no `Display`, and its `Debug` does not show it.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// The text itself.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Whether the secret is long and varied enough to be a cluster secret: 32 characters, ten of them different.
    #[must_use]
    pub fn is_strong(&self) -> bool {
        self.0.chars().count() >= 32 && self.0.chars().collect::<BTreeSet<_>>().len() >= 10
    }

    /// Reads a secret from a file. The end of its last line does not count.
    ///
    /// # Errors
    /// If the file cannot be read, or has nothing in it.
    pub fn read(file: &Path) -> Result<Self, SourceError> {
        let empty = || SourceError::Unreadable {
            path: file.to_owned(),
            error: io::Error::new(io::ErrorKind::InvalidData, "the file is empty"),
        };
        Self::of_input(read_text(file)?).ok_or_else(empty)
    }

    /// The secret in what was read from a file or from standard input; `None` if there is nothing.
    #[must_use]
    pub fn of_input(mut text: String) -> Option<Self> {
        text.truncate(text.trim_end_matches(['\r', '\n']).len());
        (!text.is_empty()).then_some(Self(text))
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// Digits without quotes are a text, too: an error would have to show them.
impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl Visitor<'_> for Text {
            type Value = Secret;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a quoted string")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Secret, E> {
                Ok(text.into())
            }

            fn visit_string<E: Error>(self, text: String) -> Result<Secret, E> {
                Ok(text.into())
            }

            fn visit_i64<E: Error>(self, digits: i64) -> Result<Secret, E> {
                Ok(digits.to_string().into())
            }

            fn visit_u64<E: Error>(self, digits: u64) -> Result<Secret, E> {
                Ok(digits.to_string().into())
            }
        }

        deserializer.deserialize_any(Text)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_shown_and_come_from_files_without_their_line_end() {
        assert_eq!(format!("{:?}", Some(Secret::from("hidden"))), "Some((secret))");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "of a file \r\n").unwrap();
        assert_eq!(Secret::read(file.path()).unwrap().expose(), "of a file ");
        std::fs::write(file.path(), "\n").unwrap();
        let error = Secret::read(file.path()).unwrap_err().to_string();
        assert_eq!(error, format!("cannot read {}: the file is empty", file.path().display()));
        let error = Secret::read(Path::new("/nowhere/x")).unwrap_err().to_string();
        assert!(error.starts_with("cannot read /nowhere/x: No such"), "{error}");
    }
}
