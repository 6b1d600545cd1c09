//! Why a selector is refused.

use crate::properties::MAX_ENTRIES;
use crate::{MAX_CONDITIONS, MAX_TOKENS};

/// An invalid selector.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem} at position {position}")]
pub struct SelectorError {
    /// The cause.
    pub problem: Problem,
    /// The byte offset in the condition, or the index of the entry in a property filter.
    pub position: usize,
}

/// The cause of a [`SelectorError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Problem {
    #[error("longer than {0} bytes")]
    TooLong(usize),
    #[error("more than {MAX_TOKENS} tokens")]
    TooManyTokens,
    #[error("nested more than {0} deep")]
    TooDeep(usize),
    #[error("more than {MAX_CONDITIONS} conditions")]
    TooManyConditions,
    #[error("a property filter needs 1 to {MAX_ENTRIES} entries")]
    EntryCount,
    #[error("unexpected character {0:?}")]
    Character(char),
    #[error("missing closing {0}")]
    Unterminated(char),
    #[error("invalid number")]
    Number,
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("unsupported field '{0}'")]
    Field(String),
}

impl Problem {
    pub(crate) fn at(self, position: usize) -> SelectorError {
        SelectorError { problem: self, position }
    }
}
