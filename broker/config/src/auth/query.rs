//! The authorization queries of the LDAP backend: RabbitMQ's queries, written as TOML values.

use serde::{Deserialize, Serialize};
use toml::{Table, Value};
use warren_catalog::Pattern;

use super::{Template, Variable};

/// A validated query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub struct Query {
    source: Value,
    condition: Condition,
}

/// A node of a query.
#[derive(Clone, Debug, PartialEq)]
pub enum Condition {
    /// `true` or `false`.
    Constant(bool),
    /// The entry with this DN exists.
    Exists(Template),
    /// An attribute of the group contains the user's DN.
    InGroup {
        /// The group's DN.
        group: Template,
        /// The attribute that lists the members.
        attribute: String,
    },
    /// The user is a member of the group, or of a group within it.
    InGroupNested {
        /// The group's DN.
        group: Template,
        /// The attribute that lists the members.
        attribute: String,
        /// Whether only the direct children of the group base are searched.
        one_level: bool,
    },
    /// The condition of the first variable that has the given value.
    For(Vec<(Variable, String, Condition)>),
    /// The opposite.
    Not(Box<Condition>),
    /// All of the conditions.
    And(Vec<Condition>),
    /// Any of the conditions.
    Or(Vec<Condition>),
    /// The operands are equal, or one is among the values of the other.
    Equals(Operand, Operand),
    /// The first operand matches the second, which is a regular expression.
    Match(Operand, Operand),
}

/// Text in a comparison.
#[derive(Clone, Debug, PartialEq)]
pub enum Operand {
    /// Configured text.
    Text(Template),
    /// The values of an attribute.
    Attribute {
        /// The entry's DN.
        dn: Template,
        /// The attribute's name.
        name: String,
    },
}

impl Query {
    /// The root of the query.
    #[must_use]
    pub const fn condition(&self) -> &Condition {
        &self.condition
    }
}

impl TryFrom<Value> for Query {
    type Error = String;

    fn try_from(source: Value) -> Result<Self, String> {
        Ok(Self { condition: Condition::parse(source.clone())?, source })
    }
}

impl From<Query> for Value {
    fn from(query: Query) -> Self {
        query.source
    }
}

const KINDS: [&str; 9] = ["exists", "in-group", "in-group-nested", "for", "not", "and", "or", "equals", "match"];

impl Condition {
    fn parse(value: Value) -> Result<Self, String> {
        let expected = || format!("expected true, false, or a table with one of the keys {}", KINDS.join(", "));
        let mut table = match value {
            Value::Boolean(constant) => return Ok(Self::Constant(constant)),
            Value::Table(table) => table,
            _ => return Err(expected()),
        };
        let found = KINDS.into_iter().find_map(|kind| Some((kind, table.remove(kind)?)));
        let (kind, argument) = found.ok_or_else(expected)?;
        let all = |argument| list(argument)?.into_iter().map(Self::parse).collect::<Result<_, _>>();
        let mut member = || table.remove("attribute").map_or_else(|| Ok("member".to_owned()), attribute);
        let condition = match kind {
            "exists" => Self::Exists(template(argument)?),
            "in-group" => Self::InGroup { group: template(argument)?, attribute: member()? },
            "in-group-nested" => Self::InGroupNested {
                group: template(argument)?,
                attribute: member()?,
                one_level: match table.remove("scope").map(text).transpose()?.as_deref() {
                    None | Some("subtree") => false,
                    Some("one-level") => true,
                    Some(other) => return Err(format!("invalid scope {other:?}, expected subtree or one-level")),
                },
            },
            "for" => Self::For(list(argument)?.into_iter().map(case).collect::<Result<_, _>>()?),
            "not" => Self::Not(Box::new(Self::parse(argument)?)),
            "and" => Self::And(all(argument)?),
            "or" => Self::Or(all(argument)?),
            _ => comparison(kind, argument)?,
        };
        finish(&table, condition)
    }

    /// Whether the condition needs the base for nested groups.
    pub(super) fn searches_groups(&self) -> bool {
        match self {
            Self::InGroupNested { .. } => true,
            Self::For(cases) => cases.iter().any(|(_, _, condition)| condition.searches_groups()),
            Self::Not(condition) => condition.searches_groups(),
            Self::And(conditions) | Self::Or(conditions) => conditions.iter().any(Self::searches_groups),
            _ => false,
        }
    }
}

fn comparison(kind: &str, operands: Value) -> Result<Condition, String> {
    let [left, right] = <[Value; 2]>::try_from(list(operands)?).map_err(|_| format!("{kind} needs two operands"))?;
    let left = operand(left)?;
    let right = operand(right)?;
    if kind == "equals" {
        return Ok(Condition::Equals(left, right));
    }
    if let Operand::Text(pattern) = &right {
        let example = pattern.fill(|_| Some("x".into())).unwrap_or_default();
        Pattern::check(&example).map_err(|error| format!("invalid pattern {:?}: {error}", pattern.source()))?;
    }
    Ok(Condition::Match(left, right))
}

/// `{ VARIABLE = "VALUE", then = QUERY }`.
fn case(value: Value) -> Result<(Variable, String, Condition), String> {
    const EXPECTED: &str = "expected cases such as { permission = \"read\", then = true }";
    let Value::Table(mut table) = value else { return Err(EXPECTED.to_owned()) };
    let then = Condition::parse(table.remove("then").ok_or(EXPECTED)?)?;
    let [(name, value)] = <[_; 1]>::try_from(Vec::from_iter(table)).map_err(|_| EXPECTED)?;
    let variable = Variable::parse(&name)?;
    let value = text(value)?;
    let known: &[&str] = match variable {
        Variable::Resource => &["queue", "exchange", "topic"],
        Variable::Permission => &["configure", "write", "read"],
        _ => &[&value],
    };
    if !known.contains(&value.as_str()) {
        return Err(format!("invalid {name} {value:?}, expected one of {}", known.join(", ")));
    }
    Ok((variable, value, then))
}

fn operand(value: Value) -> Result<Operand, String> {
    let Value::Table(mut table) = value else { return template(value).map(Operand::Text) };
    let fields = table.remove("dn").zip(table.remove("attribute"));
    let (dn, name) = fields.ok_or("expected a string, or a table with the keys dn and attribute")?;
    finish(&table, Operand::Attribute { dn: template(dn)?, name: attribute(name)? })
}

/// Returns what was read from a table, if no key is left.
fn finish<T>(rest: &Table, read: T) -> Result<T, String> {
    rest.keys().next().map_or(Ok(read), |key| Err(format!("unexpected key {key:?} in a query")))
}

fn list(value: Value) -> Result<Vec<Value>, String> {
    match value {
        Value::Array(items) => Ok(items),
        other => Err(format!("expected a list, found {other}")),
    }
}

fn text(value: Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text),
        other => Err(format!("expected a string, found {other}")),
    }
}

fn template(value: Value) -> Result<Template, String> {
    text(value)?.try_into()
}

fn attribute(value: Value) -> Result<String, String> {
    let name = text(value)?;
    if is_attribute(&name) { Ok(name) } else { Err(format!("invalid attribute name {name:?}")) }
}

/// Whether this is an attribute description of RFC 4512, which is safe in a filter.
pub(super) fn is_attribute(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-.;".contains(c))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_in_queries_are_rejected() {
        for (query, expected) in [
            ("'true'", "expected true, false, or a table"),
            ("{ exists = 'a', in-group = 'b' }", "unexpected key \"in-group\""),
            ("{ exists = 'cn=${user}' }", "unknown variable \"user\""),
            ("{ in-group = 'a', attribute = 'a)(b' }", "invalid attribute name"),
            ("{ for = [{ permission = 'publish', then = true }] }", "invalid permission"),
            ("{ for = [{ vhost = 'a', name = 'b', then = true }] }", "expected cases"),
            ("{ and = [{ match = ['${name}', '(${username}'] }] }", "invalid pattern"),
            ("{ equals = ['a'] }", "two operands"),
        ] {
            let error = Query::try_from(query.parse::<Value>().unwrap()).unwrap_err();
            assert!(error.contains(expected), "{query}: {error}");
        }
    }
}
