//! The selectors of rabbitmq-jms-client. That client parses a JMS selector itself, and sends the syntax tree as the text
//! of an Erlang term, such as `{'>',{'ident',<<"size">>},5}.`
//!
//! ```text
//! term   = number | string | 'true' | 'false' | "{" 'ident' "," string "}" | "{" operator {"," operand} "}"
//! string = <<"TEXT">>, in which a backslash escapes the next character
//! ```

use crate::error::{Problem, SelectorError};
use crate::expression::{Arithmetic, Comparison, Evaluation, Expression};
use crate::field::Value;
use crate::like::Pattern;
use crate::{MAX_COMPILED_DEPTH, MAX_COMPILED_LENGTH, MAX_LIKE_STEPS, MAX_TOKENS};

/// A selector in the form that rabbitmq-jms-client sends. Its identifiers name AMQP 0-9-1 headers.
#[derive(Debug)]
pub struct CompiledSelector {
    headers: Vec<String>,
    expression: Expression,
}

impl CompiledSelector {
    /// Parses the text of a term, with its final period.
    ///
    /// # Errors
    /// The text is invalid or exceeds a limit.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        if text.len() > MAX_COMPILED_LENGTH {
            return Err(Problem::TooLong(MAX_COMPILED_LENGTH).at(MAX_COMPILED_LENGTH));
        }
        let mut parser = Parser { rest: text, length: text.len(), depth: 0, terms: 0, headers: Vec::new() };
        let expression = parser.term()?;
        parser.require(".")?;
        if !parser.rest.trim_start().is_empty() {
            return Err(parser.error(Problem::Expected("the end of the selector")));
        }
        Ok(Self { headers: parser.headers, expression })
    }

    /// Whether a message matches. `header` returns the value of its header with a given name.
    #[must_use]
    pub fn matches(&self, header: impl Fn(&str) -> Option<Value>) -> bool {
        let values: Vec<Value> = self.headers.iter().map(|name| header(name).unwrap_or_default()).collect();
        let mut evaluation = Evaluation { values: &values, now: 0, like_steps: MAX_LIKE_STEPS, other_steps: 0 };
        evaluation.truth(&self.expression) == Some(true)
    }
}

type Parsed<T = Expression> = Result<T, SelectorError>;

struct Parser<'a> {
    rest: &'a str,
    /// The length of the whole text.
    length: usize,
    depth: usize,
    terms: usize,
    headers: Vec<String>,
}

impl<'a> Parser<'a> {
    fn error(&self, problem: Problem) -> SelectorError {
        problem.at(self.length - self.rest.trim_start().len())
    }

    fn eat(&mut self, symbol: &str) -> bool {
        let Some(rest) = self.rest.trim_start().strip_prefix(symbol) else { return false };
        self.rest = rest;
        true
    }

    fn require(&mut self, symbol: &'static str) -> Parsed<()> {
        if self.eat(symbol) { Ok(()) } else { Err(self.error(Problem::Expected(symbol))) }
    }

    /// An atom, with or without quotes. It is empty if none follows.
    fn atom(&mut self) -> &'a str {
        let rest = self.rest.trim_start();
        let bare = || rest.split_at(rest.find(|it: char| !it.is_ascii_lowercase() && it != '_').unwrap_or(rest.len()));
        let atom;
        (atom, self.rest) = rest.strip_prefix('\'').and_then(|quoted| quoted.split_once('\'')).unwrap_or_else(bare);
        atom
    }

    fn string(&mut self) -> Parsed<String> {
        self.require("<<\"")?;
        let mut text = String::new();
        let mut characters = self.rest.chars();
        loop {
            let character = match characters.next() {
                Some('"') => break,
                Some('\\') => characters.next(),
                other => other,
            };
            text.push(character.ok_or_else(|| self.error(Problem::Unterminated('"')))?);
        }
        self.rest = characters.as_str();
        self.require(">>").map(|()| text)
    }

    fn number(&mut self) -> Parsed<Value> {
        let end = self.rest.find(|it: char| !it.is_ascii_digit() && !"+-.eE".contains(it)).unwrap_or(self.rest.len());
        // A final period ends the selector.
        let text = self.rest[..end].trim_end_matches('.');
        let float = || text.parse().ok().filter(|number: &f64| number.is_finite()).map(Value::Float);
        let number = text.parse().map(Value::Integer).ok().or_else(float).ok_or_else(|| self.error(Problem::Number))?;
        self.rest = &self.rest[text.len()..];
        Ok(number)
    }

    fn term(&mut self) -> Parsed {
        self.terms += 1;
        if self.terms > MAX_TOKENS {
            return Err(self.error(Problem::TooManyTokens));
        }
        if self.depth == MAX_COMPILED_DEPTH {
            return Err(self.error(Problem::TooDeep(MAX_COMPILED_DEPTH)));
        }
        if !self.eat("{") {
            return self.literal().map(Expression::Literal);
        }
        self.depth += 1;
        let expression = self.operation()?;
        self.depth -= 1;
        self.require("}").map(|()| expression)
    }

    fn literal(&mut self) -> Parsed<Value> {
        self.rest = self.rest.trim_start();
        let invalid = self.error(Problem::Expected("a value"));
        match self.rest.bytes().next() {
            Some(b'<') => Ok(Value::Bytes(self.string()?.into())),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ => self.atom().parse().map(Value::Bool).map_err(|_| invalid),
        }
    }

    fn operand(&mut self) -> Parsed {
        self.require(",")?;
        self.term()
    }

    /// The contents of a tuple.
    fn operation(&mut self) -> Parsed {
        let unknown = self.error(Problem::Expected("an operator"));
        let operator = self.atom();
        if operator == "ident" {
            return self.identifier();
        }
        let first = self.operand()?;
        let (is_negated, operator) = match operator {
            "not_null" => (true, "is_null"),
            // As in RabbitMQ, values of different types are unequal.
            "<>" => (true, "="),
            "not_in" | "not_like" | "not_between" => (true, &operator["not_".len()..]),
            _ => (false, operator),
        };
        let expression = match operator {
            "and" => Expression::And(vec![first, self.operand()?]),
            "or" => Expression::Or(vec![first, self.operand()?]),
            _ => self.apply(operator, Box::new(first))?.ok_or(unknown)?,
        };
        Ok(if is_negated { Expression::Not(Box::new(expression)) } else { expression })
    }

    /// Reads the further operands of an operator. `None` if it is unknown.
    fn apply(&mut self, operator: &str, first: Box<Expression>) -> Parsed<Option<Expression>> {
        let comparison = match operator {
            "=" => Some(Comparison::Equal),
            "<" => Some(Comparison::Less),
            "<=" => Some(Comparison::LessOrEqual),
            ">" => Some(Comparison::Greater),
            ">=" | "between" => Some(Comparison::GreaterOrEqual),
            _ => None,
        };
        if let Some(comparison) = comparison {
            let mut others = vec![(comparison, self.operand()?)];
            if operator == "between" {
                others.push((Comparison::LessOrEqual, self.operand()?));
            }
            return Ok(Some(Expression::Compare(first, others)));
        }
        let arithmetic = match operator {
            "not" => return Ok(Some(Expression::Not(first))),
            "is_null" => return Ok(Some(Expression::IsNull(first))),
            "in" => return Ok(Some(Expression::In(first, self.list()?))),
            "like" => return Ok(Some(Expression::Like(first, self.pattern()?))),
            "+" => Arithmetic::Add,
            "-" => Arithmetic::Subtract,
            "*" => Arithmetic::Multiply,
            // RabbitMQ does not truncate the quotient of integers.
            "/" => Arithmetic::DivideExactly,
            _ => return Ok(None),
        };
        let is_sign = matches!(operator, "+" | "-") && self.rest.trim_start().starts_with('}');
        Ok(Some(match is_sign {
            true => {
                Expression::Arithmetic(Box::new(Expression::Literal(Value::Integer(0))), vec![(arithmetic, *first)])
            }
            false => Expression::Arithmetic(first, vec![(arithmetic, self.operand()?)]),
        }))
    }

    fn identifier(&mut self) -> Parsed {
        self.require(",")?;
        let name = self.string()?;
        Ok(Expression::Field(self.headers.iter().position(|known| *known == name).unwrap_or_else(|| {
            self.headers.push(name);
            self.headers.len() - 1
        })))
    }

    fn list(&mut self) -> Parsed<Vec<Expression>> {
        self.require(",")?;
        self.require("[")?;
        let mut items = vec![self.term()?];
        while self.eat(",") {
            items.push(self.term()?);
        }
        self.require("]").map(|()| items)
    }

    fn pattern(&mut self) -> Parsed<Pattern> {
        self.require(",")?;
        let unfinished = self.error(Problem::Expected("a character after the escape character"));
        let pattern = self.string()?;
        self.require(",")?;
        let invalid = self.error(Problem::Expected("one escape character"));
        let escape = match self.atom() {
            "no_escape" => None,
            "" => Some(self.string()?.parse().map_err(|_| invalid)?),
            _ => return Err(invalid),
        };
        Pattern::new(&pattern, escape).ok_or(unfinished)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Evaluates a term in which `N`, `S` and `M` stand for a number, a string and a missing header.
    fn matches(term: &str) -> bool {
        let names = [("N", "n"), ("S", "s"), ("M", "m")];
        let expand = |term: String, (short, name)| term.replace::<&str>(short, &format!("{{'ident',<<\"{name}\">>}}"));
        let selector = CompiledSelector::parse(&names.into_iter().fold(format!("{term}."), expand)).unwrap();
        selector.matches(|name| match name {
            "n" => Some(Value::Integer(7)),
            "s" => Some(Value::Bytes(r#"50% "grün" \"#.into())),
            _ => None,
        })
    }

    #[test]
    fn terms_are_true_false_or_unknown() {
        let true_ = r#"'true';{'=',N,7.0};{'<>',N,<<"7">>};{'<',N,1.0E10};{'<=',N,7};{'>',N,-1};{'>=',N,7};{'is_null',M}
            ;{'not_null',N};{'between',N,7,8};{'not_between',N,1,6};{'=',{'/',N,2},3.5};{'=',{'-',N},{'-',1,{'+',{'*',2,4}}}}
            ;{'in',S,[<<"a">>,<<"50% \"grün\" \\">>]};{'not_in',S,[<<"">>]};{'like',S,<<"%gr_n%">>,'no_escape'}
            ;{'like',S,<<"50!%%">>,<<"!">>};{'not_like',S,<<"5!%%">>,<<"!">>};{'or',M,true};{ 'and' , true, {'not',false} }"#;
        let false_ = "'false';{'=',N,{'+',N,1}};{'between',N,8,9};{'is_null',N};{'and',M,'false'}";
        let unknown = r#"M;7;{'=',M,1};{'<>',M,1};{'not_in',M,[<<"a">>]};{'>',{'/',N,0},0};{'and',M,'true'}"#;
        for (terms, expected) in [(true_, (true, false)), (false_, (false, true)), (unknown, (false, false))] {
            for term in terms.split(';') {
                assert_eq!((matches(term), matches(&format!("{{'not',{term}}}"))), expected, "{term}");
            }
        }
    }

    #[test]
    fn an_invalid_term_is_refused_with_its_position() {
        let error = |text: &str| CompiledSelector::parse(text).unwrap_err().to_string();
        assert_eq!(error("{'xor',1,2}."), "expected an operator at position 1");
        assert_eq!(error("{'=',1}."), "expected , at position 6");
        assert_eq!(error("true. x"), "expected the end of the selector at position 6");
        let valid = r#"{'or',{'like',{'ident',<<"ü\"">>},<<"%">>,<<"!">>},{'in',1.5e3,[<<"a">>]}}."#;
        assert!(CompiledSelector::parse(valid).is_ok());
        valid.char_indices().for_each(|(end, _)| _ = error(&valid[..end]));
    }

    #[test]
    fn the_size_of_a_term_is_limited() {
        let chain = |depth| format!("{}true{}.", "{'or',false,".repeat(depth), "}".repeat(depth));
        assert!(CompiledSelector::parse(&chain(MAX_COMPILED_DEPTH - 1)).unwrap().matches(|_| None));
        let problem = |text: &str| CompiledSelector::parse(text).unwrap_err().problem;
        assert_eq!(problem(&chain(MAX_COMPILED_DEPTH)), Problem::TooDeep(MAX_COMPILED_DEPTH));
        assert_eq!(problem(&format!("{{'in',1,[{}1]}}.", "1,".repeat(MAX_TOKENS))), Problem::TooManyTokens);
        assert_eq!(problem(&" ".repeat(MAX_COMPILED_LENGTH + 1)), Problem::TooLong(MAX_COMPILED_LENGTH));
    }
}
