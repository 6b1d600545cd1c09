//! Splits a condition into tokens.

use crate::error::{Problem, SelectorError};
use crate::field::Value;
use crate::{Dialect, MAX_LENGTH};

const KEYWORDS: [&str; 9] = ["AND", "OR", "NOT", "BETWEEN", "LIKE", "ESCAPE", "IN", "IS", "NULL"];
/// Longer operators precede their prefixes.
const OPERATORS: [&str; 16] = ["<>", "!=", "<=", ">=", "<", ">", "=", "+", "-", "*", "/", "%", "(", ")", ",", "."];

#[derive(Debug, PartialEq)]
pub(crate) enum Token {
    /// An operator, or a keyword in upper case.
    Symbol(&'static str),
    Identifier(String),
    Text(String),
    Literal(Value),
}

/// The tokens with their byte offsets.
pub(crate) fn tokenize(dialect: Dialect, text: &str, max_tokens: usize) -> Result<Vec<(usize, Token)>, SelectorError> {
    if text.len() > MAX_LENGTH {
        return Err(Problem::TooLong(MAX_LENGTH).at(MAX_LENGTH));
    }
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let position = text.len() - rest.len();
        if tokens.len() == max_tokens {
            return Err(Problem::TooManyTokens.at(position));
        }
        tokens.push((position, token(dialect, first, &mut rest).map_err(|problem| problem.at(position))?));
        rest = rest.trim_start();
    }
    Ok(tokens)
}

fn token(dialect: Dialect, first: char, rest: &mut &str) -> Result<Token, Problem> {
    let begins_fraction = first == '.' && rest.as_bytes().get(1).is_some_and(u8::is_ascii_digit);
    Ok(match (first, dialect) {
        ('\'', _) | ('"', Dialect::Sql) => Token::Text(quoted(rest, first)?),
        ('"', Dialect::Jms) => Token::Identifier(quoted(rest, '"')?),
        ('[', Dialect::Sql) => Token::Identifier(quoted(rest, ']')?),
        _ if first.is_ascii_digit() || begins_fraction => Token::Literal(number(dialect, rest).ok_or(Problem::Number)?),
        _ if is_word_part(first) => word(take_while(rest, is_word_part)),
        _ => {
            let operator = OPERATORS.into_iter().find(|it| rest.starts_with(it)).ok_or(Problem::Character(first))?;
            *rest = &rest[operator.len()..];
            Token::Symbol(if operator == "!=" { "<>" } else { operator })
        }
    })
}

fn is_word_part(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '$')
}

fn take_while<'a>(rest: &mut &'a str, mut is_part: impl FnMut(char) -> bool) -> &'a str {
    let taken;
    (taken, *rest) = rest.split_at(rest.find(|character| !is_part(character)).unwrap_or(rest.len()));
    taken
}

fn word(word: &str) -> Token {
    let is = |keyword: &str| word.eq_ignore_ascii_case(keyword);
    match KEYWORDS.into_iter().find(|keyword| is(keyword)) {
        Some(keyword) => Token::Symbol(keyword),
        None if is("TRUE") || is("FALSE") => Token::Literal(Value::Bool(is("TRUE"))),
        None => Token::Identifier(word.to_owned()),
    }
}

/// The text between a one-byte opening delimiter and `end`. A doubled `end` stands for itself, and so does a doubled
/// `[` in brackets.
fn quoted(rest: &mut &str, end: char) -> Result<String, Problem> {
    let mut text = String::new();
    let mut characters = rest[1..].chars();
    loop {
        let character = characters.next().ok_or(Problem::Unterminated(end))?;
        let is_delimiter = character == end || (character, end) == ('[', ']');
        if is_delimiter && characters.as_str().starts_with(character) {
            characters.next();
        } else if character == end {
            *rest = characters.as_str();
            return Ok(text);
        }
        text.push(character);
    }
}

fn number(dialect: Dialect, rest: &mut &str) -> Option<Value> {
    let is_hex = rest.starts_with("0x") || rest.starts_with("0X");
    let mut previous = ' ';
    let text = take_while(rest, |character| {
        let follows_exponent = matches!(std::mem::replace(&mut previous, character), 'e' | 'E') && !is_hex;
        character.is_ascii_alphanumeric() || character == '.' || follows_exponent && matches!(character, '+' | '-')
    });
    let float = |text: &str| text.parse().ok().filter(|number: &f64| number.is_finite()).map(Value::Float);
    if dialect == Dialect::Sql {
        return if is_hex { binary(&text[2..]) } else { text.parse().map(Value::Integer).ok().or_else(|| float(text)) };
    }
    // JMS uses Java's literals.
    let digits = text.strip_suffix(['l', 'L']).unwrap_or(text);
    if is_hex {
        i128::from_str_radix(&digits[2..], 16).ok().map(Value::Integer)
    } else if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        i128::from_str_radix(digits, if digits.starts_with('0') { 8 } else { 10 }).ok().map(Value::Integer)
    } else if let Some(single) = text.strip_suffix(['f', 'F']) {
        single.parse::<f32>().ok().filter(|number| number.is_finite()).map(|number| Value::Float(number.into()))
    } else {
        float(text.strip_suffix(['d', 'D']).unwrap_or(text))
    }
}

fn binary(hex: &str) -> Option<Value> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let bytes = hex.as_bytes().chunks(2).map(|pair| Some((digit(pair.first()?)? * 16 + digit(pair.get(1)?)?) as u8));
    bytes.collect::<Option<Vec<u8>>>().filter(|bytes| !bytes.is_empty()).map(|bytes| Value::Bytes(bytes.into()))
}
