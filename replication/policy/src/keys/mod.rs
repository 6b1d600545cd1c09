//! The keys of policies and the queue arguments with the same names: which queue types support them, which values are
//! valid, and which source wins. Validation, the rules of queues, explanations, the API and the reference page all
//! read this table.

mod table;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::fmt;

pub use table::*;

use super::definition::Setting;
use super::{QueueType, measure};

/// One policy key, and the queue argument that has its name after `x-`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    /// The name in a policy's definition.
    pub name: &'static str,
    /// The values that a policy accepts; `None` if only the argument exists.
    pub values: Option<Values>,
    /// How an operator policy combines with the policy; `None` if operator policies refuse the key.
    pub operator: Option<Precedence>,
    /// Why the key has no effect on any queue, if that is so.
    pub ignored_because: Option<&'static str>,
    /// For classic queues, quorum queues and streams.
    support: [Support; 3],
    /// In the same order.
    arguments: [Argument; 3],
}

/// The effect of a policy key on one type of queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The key applies.
    Applies,
    /// The key applies, but the type lacks it in RabbitMQ, where the whole policy does not match.
    Extension,
    /// The key has no effect, and in RabbitMQ the whole policy does not match.
    Lacking,
    /// The key has no effect.
    Ignored,
}

/// The treatment of a queue argument by one type of queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Argument {
    /// The argument has no effect.
    Ignored,
    /// The declaration fails. All nodes must decide alike when they replay old commands, so a released entry of the
    /// table must never change to or from this.
    Refused,
    /// The argument applies, and combines with the policies in this way.
    Combined(Precedence),
}

/// The value that applies if a policy and another source both set a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    /// The lower value.
    Lower,
    /// The higher value.
    Higher,
    /// The policy's value.
    Policy,
    /// The value of the argument, or of the operator policy.
    Other,
}

/// The valid values of a policy key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// An integer that is at least this one.
    AtLeast(i64),
    /// Any integer.
    Integer,
    /// One of these strings.
    OneOf(&'static [&'static str]),
    /// Any string.
    Text,
    /// `true` or `false`.
    Flag,
    /// A time in the notation of RabbitMQ's streams.
    Age,
    /// A number of bytes, or a size with a unit.
    Size,
    /// Values with this description, which depend on other keys and are checked with them.
    Described(&'static str),
}

impl Values {
    /// Whether this is a valid value.
    #[must_use]
    pub fn accepts(self, value: &Setting) -> bool {
        match (self, value) {
            (Self::AtLeast(min), Setting::Number(number)) => *number >= min,
            (Self::OneOf(words), Setting::Text(text)) => words.contains(&text.as_str()),
            (Self::Age, Setting::Text(text)) => measure::age(text).is_some(),
            (Self::Size, Setting::Text(text)) => measure::bytes(text).is_some(),
            (Self::Size, Setting::Number(number)) => *number >= 0,
            (Self::Integer, Setting::Number(_))
            | (Self::Text, Setting::Text(_))
            | (Self::Flag, Setting::Flag(_))
            | (Self::Described(_), _) => true,
            _ => false,
        }
    }
}

impl fmt::Display for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(0) => f.write_str("a non-negative number"),
            Self::AtLeast(min) => write!(f, "at least {min}"),
            Self::Integer => f.write_str("a number"),
            Self::OneOf(words) => {
                let quoted: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
                f.write_str(&quoted.join(" or "))
            }
            Self::Text => f.write_str("a string"),
            Self::Flag => f.write_str("true or false"),
            Self::Age => f.write_str("a number and Y, M, D, h, m or s: \"7D\""),
            Self::Size => f.write_str("a number of bytes or a size such as \"1GB\""),
            Self::Described(text) => f.write_str(text),
        }
    }
}

impl Precedence {
    /// The value that applies. A value that only one source sets always does.
    #[must_use]
    pub fn choose<T: Ord>(self, policy: Option<T>, other: Option<T>) -> Option<T> {
        match self {
            Self::Lower => policy.into_iter().chain(other).min(),
            Self::Higher => policy.max(other),
            Self::Policy => policy.or(other),
            Self::Other => other.or(policy),
        }
    }
}

impl Key {
    /// The effect of the policy key on queues of this type.
    #[must_use]
    pub const fn support(&self, kind: QueueType) -> Support {
        self.support[kind as usize]
    }

    /// How queues of this type treat the argument.
    #[must_use]
    pub const fn argument(&self, kind: QueueType) -> Argument {
        self.arguments[kind as usize]
    }

    /// Whether RabbitMQ does not match a policy with this key to queues of this type.
    #[must_use]
    pub const fn is_foreign_to(&self, kind: QueueType) -> bool {
        matches!(self.support(kind), Support::Extension | Support::Lacking)
    }

    /// The value in force for a queue of this type, given the value of its policies and that of its argument.
    #[must_use]
    pub fn in_force<T: Ord>(&self, kind: QueueType, policy: Option<T>, argument: Option<T>) -> Option<T> {
        let policy = policy.filter(|_| matches!(self.support(kind), Support::Applies | Support::Extension));
        match self.argument(kind) {
            Argument::Combined(precedence) => precedence.choose(policy, argument),
            Argument::Ignored | Argument::Refused => policy,
        }
    }

    /// The value of a policy under an operator policy.
    #[must_use]
    pub fn under_operator<T: Ord>(&self, policy: Option<T>, operator: Option<T>) -> Option<T> {
        match self.operator {
            Some(precedence) => precedence.choose(policy, operator),
            None => policy,
        }
    }
}

/// The policy key with this name.
#[must_use]
pub fn policy_key(name: &str) -> Option<&'static Key> {
    ALL.iter().find(|key| key.name == name && key.values.is_some())
}

/// Whether queues of this type refuse the argument with this name, which includes `x-`.
#[must_use]
pub fn refuses_argument(kind: QueueType, name: &str) -> bool {
    let key = name.strip_prefix("x-").and_then(|name| ALL.iter().find(|key| key.name == name));
    key.is_some_and(|key| key.argument(kind) == Argument::Refused)
}
