//! Parsed conditions, and their evaluation in SQL's three-valued logic.

use std::cmp::Ordering;

use crate::field::Value;
use crate::like::Pattern;

/// The cost of an operand or a condition, in steps.
const NODE_STEPS: usize = 8;
/// The bytes of two strings that one step compares.
const BYTES_PER_STEP: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Comparison {
    Equal,
    /// As in JMS: false for values of different types.
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    /// As in Java: the quotient of integers is truncated.
    Divide,
    /// The quotient is always a floating-point number.
    DivideExactly,
    Remainder,
}

#[derive(Debug)]
pub(crate) enum Expression {
    Literal(Value),
    /// An index into the selector's fields.
    Field(usize),
    Now,
    /// Operations of equal precedence, from left to right. A list keeps the tree as shallow as the parentheses.
    Arithmetic(Box<Self>, Vec<(Arithmetic, Self)>),
    /// The first value must satisfy every comparison.
    Compare(Box<Self>, Vec<(Comparison, Self)>),
    In(Box<Self>, Vec<Self>),
    Like(Box<Self>, Pattern),
    IsNull(Box<Self>),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
}

/// The evaluation of a selector for one message.
pub(crate) struct Evaluation<'a> {
    pub(crate) values: &'a [Value],
    pub(crate) now: u64,
    /// The steps that patterns may still take.
    pub(crate) like_steps: usize,
    /// The steps taken outside of patterns.
    pub(crate) other_steps: usize,
}

impl Evaluation<'_> {
    /// `None` means unknown.
    pub(crate) fn truth(&mut self, expression: &Expression) -> Option<bool> {
        self.other_steps += NODE_STEPS;
        match expression {
            Expression::And(parts) => all(parts.iter().map(|part| self.truth(part))),
            Expression::Or(parts) => any(parts.iter().map(|part| self.truth(part))),
            Expression::Not(inner) => self.truth(inner).map(|truth| !truth),
            Expression::IsNull(inner) => Some(self.value(inner) == Value::Null),
            Expression::Compare(left, others) => {
                let left = self.value(left);
                all(others.iter().map(|(comparison, right)| comparison.apply(&left, &self.value(right))))
            }
            Expression::In(left, list) => {
                let left = self.value(left);
                any(list.iter().map(|item| Comparison::Equal.apply(&left, &self.value(item))))
            }
            Expression::Like(text, pattern) => match self.value(text) {
                Value::Bytes(text) => pattern.matches(&text, &mut self.like_steps),
                _ => None,
            },
            Expression::Literal(_) | Expression::Field(_) | Expression::Now | Expression::Arithmetic(..) => {
                if let Value::Bool(truth) = self.value(expression) {
                    Some(truth)
                } else {
                    None
                }
            }
        }
    }

    fn value(&mut self, expression: &Expression) -> Value {
        let value = match expression {
            Expression::Literal(value) => value.clone(),
            Expression::Field(index) => self.values.get(*index).cloned().unwrap_or_default(),
            Expression::Now => Value::Integer(self.now.into()),
            Expression::Arithmetic(first, others) => {
                let first = self.value(first);
                others.iter().fold(first, |left, (it, right)| it.apply(&left, &self.value(right)).unwrap_or_default())
            }
            condition => self.truth(condition).map_or(Value::Null, Value::Bool),
        };
        self.other_steps += NODE_STEPS + if let Value::Bytes(text) = &value { text.len() / BYTES_PER_STEP } else { 0 };
        value
    }
}

fn all(truths: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(true);
    for truth in truths {
        match truth {
            Some(false) => return truth,
            Some(true) => {}
            None => result = None,
        }
    }
    result
}

fn any(truths: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    all(truths.map(|truth| truth.map(|it| !it))).map(|none| !none)
}

fn float(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Float(number) => Some(*number),
        _ => None,
    }
}

impl Comparison {
    fn apply(self, left: &Value, right: &Value) -> Option<bool> {
        let order = match (left, right) {
            (Value::Null, _) | (_, Value::Null) => return None,
            (Value::Integer(left), Value::Integer(right)) => Some(left.cmp(right)),
            (Value::Bytes(left), Value::Bytes(right)) => Some(left.cmp(right)),
            (Value::Bool(left), Value::Bool(right)) => {
                matches!(self, Self::Equal | Self::Unequal).then(|| left.cmp(right))
            }
            _ => float(left).zip(float(right)).and_then(|(left, right)| left.partial_cmp(&right)),
        };
        Some(order.is_some_and(match self {
            Self::Equal => Ordering::is_eq,
            Self::Unequal => Ordering::is_ne,
            Self::Less => Ordering::is_lt,
            Self::LessOrEqual => Ordering::is_le,
            Self::Greater => Ordering::is_gt,
            Self::GreaterOrEqual => Ordering::is_ge,
        }))
    }
}

impl Arithmetic {
    /// `None` after an overflow, a division by zero, or if an operand is not a number.
    fn apply(self, left: &Value, right: &Value) -> Option<Value> {
        if let (Value::Integer(left), Value::Integer(right), false) = (left, right, self == Self::DivideExactly) {
            let operation = match self {
                Self::Add => i128::checked_add,
                Self::Subtract => i128::checked_sub,
                Self::Multiply => i128::checked_mul,
                Self::Divide | Self::DivideExactly => i128::checked_div,
                Self::Remainder => i128::checked_rem,
            };
            return operation(*left, *right).map(Value::Integer);
        }
        let left = float(left)?;
        let right = float(right)?;
        Some(Value::Float(match self {
            Self::Add => left + right,
            Self::Subtract => left - right,
            Self::Multiply => left * right,
            Self::Divide | Self::DivideExactly if right != 0.0 => left / right,
            Self::Divide | Self::DivideExactly | Self::Remainder => return None,
        }))
    }
}
