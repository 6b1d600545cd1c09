//! Rewrites an LDAP query from an Erlang term to Warren's form, which validates it further.

use toml::Value;

use crate::rabbitmq::erlang::Term;

pub(super) fn condition(term: &Term) -> Result<Value, String> {
    let all = |terms: &[Term], convert: fn(&Term) -> Result<Value, String>| {
        terms.iter().map(convert).collect::<Result<_, _>>().map(Value::Array)
    };
    Ok(match tagged(term) {
        Some(("constant", [Term::Atom(value)])) if value == "true" || value == "false" => (value == "true").into(),
        Some(("exists", [dn])) => table([("exists", text(dn)?)]),
        Some(("in_group", arguments)) if (1..=2).contains(&arguments.len()) => group("in-group", arguments)?,
        Some(("in_group_nested", arguments)) if (1..=3).contains(&arguments.len()) => {
            group("in-group-nested", arguments)?
        }
        Some(("for", [Term::List(cases)])) => table([("for", all(cases, case)?)]),
        Some(("not", [query])) => table([("not", condition(query)?)]),
        Some((kind @ ("and" | "or"), [Term::List(queries)])) => table([(kind, all(queries, condition)?)]),
        Some((kind @ ("equals" | "match"), operands @ [_, _])) => table([(kind, all(operands, operand)?)]),
        _ => return Err(format!("{term} is not a valid query")),
    })
}

/// The DN, and optionally the member attribute and the scope.
fn group(kind: &str, arguments: &[Term]) -> Result<Value, String> {
    let field = |(key, term): (&str, &Term)| match (key, term.name()) {
        ("scope", Some("singlelevel" | "single_level" | "onelevel" | "one_level")) => {
            Ok((key.to_owned(), "one-level".into()))
        }
        _ => text(term).map(|value| (key.to_owned(), value)),
    };
    [kind, "attribute", "scope"].into_iter().zip(arguments).map(field).collect::<Result<_, _>>().map(Value::Table)
}

fn case(term: &Term) -> Result<Value, String> {
    match tagged(term) {
        Some((variable, [value, query])) => Ok(table([(variable, text(value)?), ("then", condition(query)?)])),
        _ => Err(format!("{term} is not a valid case, expected {{Variable, Value, Query}}")),
    }
}

fn operand(term: &Term) -> Result<Value, String> {
    match tagged(term) {
        Some(("string", [pattern])) => text(pattern),
        Some(("attribute", [dn, name])) => Ok(table([("dn", text(dn)?), ("attribute", text(name)?)])),
        _ => text(term),
    }
}

/// The atom at the start of a tuple, and the other elements.
fn tagged(term: &Term) -> Option<(&str, &[Term])> {
    let Term::Tuple(parts) = term else { return None };
    let (Term::Atom(tag), rest) = parts.split_first()? else { return None };
    Some((tag, rest))
}

fn text(term: &Term) -> Result<Value, String> {
    term.name().map(Value::from).ok_or_else(|| format!("expected a string, found {term}"))
}

fn table<const N: usize>(fields: [(&str, Value); N]) -> Value {
    Value::Table(fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}
