//! Message selectors: JMS selectors, and the SQL and property filters of AMQP 1.0.
//!
//! A [`Selector`] lists the [`Field`]s that it reads, and is evaluated against their [`Value`]s, so this crate knows
//! no message format. The limits in this module bound the cost of parsing and of each evaluation.

mod compiled;
mod error;
mod expression;
mod field;
mod lexer;
mod like;
mod parser;
mod properties;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use compiled::CompiledSelector;
pub use error::{Problem, SelectorError};
use expression::{Evaluation, Expression};
pub use field::{Field, Value};
pub use properties::{Section, property_filter};

/// The longest condition, in bytes.
pub const MAX_LENGTH: usize = 16_384;
/// The most tokens in all conditions of a selector.
pub const MAX_TOKENS: usize = 1_024;
/// The deepest nesting of parentheses, `NOT` and signs.
pub const MAX_DEPTH: usize = 32;
/// The longest [`CompiledSelector`], in bytes.
pub const MAX_COMPILED_LENGTH: usize = 65_536;
/// The deepest nesting of a [`CompiledSelector`]. Each `AND` or `OR` of a chain adds a level.
pub const MAX_COMPILED_DEPTH: usize = 256;
/// The most conditions in a selector.
pub const MAX_CONDITIONS: usize = 9;
/// The most steps that all `LIKE` patterns of a selector may take for one message. After that, they are unknown.
pub const MAX_LIKE_STEPS: usize = 1 << 18;

/// The syntax of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Dialect {
    /// A JMS message selector.
    Jms,
    /// An AMQP 1.0 SQL filter expression.
    Sql,
}

/// One or more conditions, all of which a message must satisfy. Clones share the parsed form, and selectors with the
/// same source text are equal.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "Vec<(Dialect, String)>", into = "Vec<(Dialect, String)>")]
pub struct Selector(Arc<Parsed>);

#[derive(Debug)]
struct Parsed {
    conditions: Vec<(Dialect, String)>,
    fields: Vec<Field>,
    expression: Expression,
}

impl Selector {
    /// Parses one condition.
    ///
    /// # Errors
    /// The text is invalid or exceeds a limit.
    pub fn parse(dialect: Dialect, text: &str) -> Result<Self, SelectorError> {
        vec![(dialect, text.to_owned())].try_into()
    }

    /// The source text of the conditions.
    #[must_use]
    pub fn conditions(&self) -> &[(Dialect, String)] {
        &self.0.conditions
    }

    /// The fields that the selector reads, without duplicates.
    #[must_use]
    pub fn fields(&self) -> &[Field] {
        &self.0.fields
    }

    /// Whether a message matches. `values` are those of [`Self::fields`], in order. `now` is the result of `UTC()`, in
    /// milliseconds since 1970.
    #[must_use]
    pub fn matches(&self, values: &[Value], now: u64) -> bool {
        self.evaluate(values, now, &mut 0)
    }

    /// Like [`Self::matches`], and adds the cost to `steps`. A step takes about as long as comparing one character of a
    /// `LIKE` pattern.
    pub fn evaluate(&self, values: &[Value], now: u64, steps: &mut usize) -> bool {
        let mut evaluation = Evaluation { values, now, like_steps: MAX_LIKE_STEPS, other_steps: 0 };
        let truth = evaluation.truth(&self.0.expression);
        *steps += MAX_LIKE_STEPS - evaluation.like_steps + evaluation.other_steps;
        truth == Some(true)
    }
}

impl TryFrom<Vec<(Dialect, String)>> for Selector {
    type Error = SelectorError;

    fn try_from(conditions: Vec<(Dialect, String)>) -> Result<Self, SelectorError> {
        if conditions.len() > MAX_CONDITIONS {
            return Err(Problem::TooManyConditions.at(0));
        }
        let mut fields = Vec::new();
        let mut parts = Vec::new();
        let mut tokens_left = MAX_TOKENS;
        for (dialect, text) in &conditions {
            let tokens = lexer::tokenize(*dialect, text, tokens_left)?;
            tokens_left -= tokens.len();
            parts.push(parser::parse(*dialect, tokens, text.len(), &mut fields)?);
        }
        Ok(Self(Arc::new(Parsed { conditions, fields, expression: Expression::And(parts) })))
    }
}

impl From<Selector> for Vec<(Dialect, String)> {
    fn from(selector: Selector) -> Self {
        selector.conditions().to_vec()
    }
}

impl PartialEq for Selector {
    fn eq(&self, other: &Self) -> bool {
        self.conditions() == other.conditions()
    }
}

impl Eq for Selector {}

impl Hash for Selector {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.conditions().hash(state);
    }
}
