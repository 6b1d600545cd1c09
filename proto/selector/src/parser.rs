//! A recursive-descent parser for both dialects.
//!
//! ```text
//! or        = and {OR and}
//! and       = not {AND not}
//! not       = NOT not | predicate
//! predicate = sum [comparison sum | IS [NOT] NULL | [NOT] BETWEEN sum AND sum | [NOT] IN "(" sum {"," sum} ")"
//!                 | [NOT] LIKE string [ESCAPE string]]
//! sum       = product {("+" | "-") product}
//! product   = signed {("*" | "/" | "%") signed}
//! signed    = ("+" | "-") signed | literal | identifier | "(" or ")"
//! ```

use std::iter::Peekable;

use crate::error::{Problem, SelectorError};
use crate::expression::{Arithmetic, Comparison, Expression};
use crate::field::{Field, Value};
use crate::lexer::Token;
use crate::like::Pattern;
use crate::{Dialect, MAX_DEPTH};

type Parsed = Result<Expression, SelectorError>;

const COMPARISONS: [(&str, Comparison); 6] = [
    ("=", Comparison::Equal),
    ("<>", Comparison::Unequal),
    ("<", Comparison::Less),
    ("<=", Comparison::LessOrEqual),
    (">", Comparison::Greater),
    (">=", Comparison::GreaterOrEqual),
];
const SIGNS: [(&str, Arithmetic); 2] = [("+", Arithmetic::Add), ("-", Arithmetic::Subtract)];

struct Parser<'a> {
    dialect: Dialect,
    tokens: Peekable<std::vec::IntoIter<(usize, Token)>>,
    /// The length of the text.
    end: usize,
    depth: usize,
    fields: &'a mut Vec<Field>,
}

/// Parses the tokens of a text of `end` bytes, and adds the fields that it reads.
pub(crate) fn parse(dialect: Dialect, tokens: Vec<(usize, Token)>, end: usize, fields: &mut Vec<Field>) -> Parsed {
    let mut parser = Parser { dialect, tokens: tokens.into_iter().peekable(), end, depth: 0, fields };
    let expression = condition(parser.or()?, 0)?;
    if parser.tokens.peek().is_some() { Err(parser.expected("an operator")) } else { Ok(expression) }
}

/// Refuses an expression that can never be true or false.
fn condition(expression: Expression, position: usize) -> Parsed {
    match expression {
        Expression::Literal(Value::Bool(_)) => Ok(expression),
        Expression::Literal(_) | Expression::Now | Expression::Arithmetic(..) => {
            Err(Problem::Expected("a condition").at(position))
        }
        _ => Ok(expression),
    }
}

fn negated_if(is_negated: bool, expression: Expression) -> Expression {
    if is_negated { Expression::Not(Box::new(expression)) } else { expression }
}

impl Parser<'_> {
    fn position(&mut self) -> usize {
        self.tokens.peek().map_or(self.end, |(position, _)| *position)
    }

    fn expected(&mut self, what: &'static str) -> SelectorError {
        Problem::Expected(what).at(self.position())
    }

    fn eat(&mut self, symbol: &str) -> bool {
        self.tokens.next_if(|(_, token)| matches!(token, Token::Symbol(found) if *found == symbol)).is_some()
    }

    fn eat_any<T: Copy>(&mut self, symbols: &[(&str, T)]) -> Option<T> {
        symbols.iter().find(|(symbol, _)| self.eat(symbol)).map(|(_, meaning)| *meaning)
    }

    fn require(&mut self, symbol: &'static str) -> Result<(), SelectorError> {
        if self.eat(symbol) { Ok(()) } else { Err(self.expected(symbol)) }
    }

    fn nested(&mut self, parse: fn(&mut Self) -> Parsed) -> Parsed {
        if self.depth == MAX_DEPTH {
            return Err(Problem::TooDeep(MAX_DEPTH).at(self.position()));
        }
        self.depth += 1;
        let expression = parse(self);
        self.depth -= 1;
        expression
    }

    fn or(&mut self) -> Parsed {
        self.conditions("OR", Self::and, Expression::Or)
    }

    fn and(&mut self) -> Parsed {
        self.conditions("AND", Self::not, Expression::And)
    }

    fn conditions(
        &mut self,
        by: &str,
        part: fn(&mut Self) -> Parsed,
        join: fn(Vec<Expression>) -> Expression,
    ) -> Parsed {
        let mut parts = Vec::new();
        loop {
            let position = self.position();
            let next = part(self)?;
            let has_more = self.eat(by);
            if !has_more && parts.is_empty() {
                return Ok(next);
            }
            parts.push(condition(next, position)?);
            if !has_more {
                return Ok(join(parts));
            }
        }
    }

    fn not(&mut self) -> Parsed {
        if !self.eat("NOT") {
            return self.predicate();
        }
        let position = self.position();
        Ok(negated_if(true, condition(self.nested(Self::not)?, position)?))
    }

    fn predicate(&mut self) -> Parsed {
        let left = Box::new(self.sum()?);
        if let Some(comparison) = self.eat_any(&COMPARISONS) {
            // In SQL filters, values of different types are unequal.
            let is_negated = comparison == Comparison::Unequal && self.dialect == Dialect::Sql;
            let comparison = if is_negated { Comparison::Equal } else { comparison };
            return Ok(negated_if(is_negated, Expression::Compare(left, vec![(comparison, self.sum()?)])));
        }
        if self.eat("IS") {
            let is_negated = self.eat("NOT");
            self.require("NULL")?;
            return Ok(negated_if(is_negated, Expression::IsNull(left)));
        }
        let is_negated = self.eat("NOT");
        let predicate = if self.eat("BETWEEN") {
            let low = self.sum()?;
            self.require("AND")?;
            Expression::Compare(left, vec![(Comparison::GreaterOrEqual, low), (Comparison::LessOrEqual, self.sum()?)])
        } else if self.eat("IN") {
            Expression::In(left, self.list()?)
        } else if self.eat("LIKE") {
            Expression::Like(left, self.pattern()?)
        } else if is_negated {
            return Err(self.expected("BETWEEN, IN or LIKE"));
        } else {
            *left
        };
        Ok(negated_if(is_negated, predicate))
    }

    fn list(&mut self) -> Result<Vec<Expression>, SelectorError> {
        self.require("(")?;
        let mut items = vec![self.sum()?];
        while self.eat(",") {
            items.push(self.sum()?);
        }
        self.require(")").map(|()| items)
    }

    fn text(&mut self) -> Result<String, SelectorError> {
        let error = self.expected("a string");
        if let Some((_, Token::Text(text))) = self.tokens.next() { Ok(text) } else { Err(error) }
    }

    fn pattern(&mut self) -> Result<Pattern, SelectorError> {
        let unfinished = self.expected("a character after the escape character");
        let pattern = self.text()?;
        let mut escape = None;
        if self.eat("ESCAPE") {
            let error = self.expected("one escape character");
            escape = Some(self.text()?.parse().map_err(|_| error)?);
        }
        Pattern::new(&pattern, escape).ok_or(unfinished)
    }

    fn sum(&mut self) -> Parsed {
        self.operations(&SIGNS, Self::product)
    }

    fn product(&mut self) -> Parsed {
        let divide = if self.dialect == Dialect::Jms { Arithmetic::Divide } else { Arithmetic::DivideExactly };
        self.operations(&[("*", Arithmetic::Multiply), ("/", divide), ("%", Arithmetic::Remainder)], Self::signed)
    }

    fn operations(&mut self, operators: &[(&str, Arithmetic)], operand: fn(&mut Self) -> Parsed) -> Parsed {
        let first = operand(self)?;
        let mut others = Vec::new();
        while let Some(operator) = self.eat_any(operators) {
            others.push((operator, operand(self)?));
        }
        Ok(if others.is_empty() { first } else { Expression::Arithmetic(Box::new(first), others) })
    }

    fn signed(&mut self) -> Parsed {
        if let Some(sign) = self.eat_any(&SIGNS) {
            let zero = Box::new(Expression::Literal(Value::Integer(0)));
            return Ok(Expression::Arithmetic(zero, vec![(sign, self.nested(Self::signed)?)]));
        }
        let error = self.expected("a value");
        match self.tokens.next() {
            Some((_, Token::Literal(value))) => Ok(Expression::Literal(value)),
            Some((_, Token::Text(text))) => Ok(Expression::Literal(Value::Bytes(text.into()))),
            Some((position, Token::Identifier(name))) => self.identifier(position, name),
            Some((_, Token::Symbol("("))) => {
                let inner = self.nested(Self::or)?;
                self.require(")").map(|()| inner)
            }
            _ => Err(error),
        }
    }

    fn identifier(&mut self, position: usize, name: String) -> Parsed {
        let field = if self.dialect == Dialect::Jms {
            Field::of_jms(name)
        } else if name.eq_ignore_ascii_case("UTC") && self.eat("(") {
            return self.require(")").map(|()| Expression::Now);
        } else if self.eat(".") {
            let error = self.expected("the name of a field");
            let Some((_, Token::Identifier(field))) = self.tokens.next() else { return Err(error) };
            Field::of_section(&name, field)
        } else {
            Ok(Field::Property(name))
        };
        let field = field.map_err(|problem| problem.at(position))?;
        Ok(Expression::Field(self.fields.iter().position(|known| *known == field).unwrap_or_else(|| {
            self.fields.push(field);
            self.fields.len() - 1
        })))
    }
}
