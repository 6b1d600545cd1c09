//! Deserializes values and reports all errors in one pass: an invalid value is removed, and the rest
//! is deserialized again.

use std::collections::BTreeSet;

use figment::error::Kind;
use figment::value::Value;
use serde::de::DeserializeOwned;

use super::Problem;
use super::load::reason;

/// Deserializes the valid values, and returns a problem for each invalid one. Returns `None` if a
/// required value is missing.
pub fn deserialize_lenient<T: DeserializeOwned>(mut values: Value) -> (Option<T>, Vec<Problem>) {
    let mut problems = Vec::new();
    let mut removed: BTreeSet<Vec<String>> = BTreeSet::new();
    let mut placeholders: BTreeSet<Vec<String>> = BTreeSet::new();
    loop {
        let error = match T::deserialize(&values) {
            Ok(read) => return (placeholders.is_empty().then_some(read), problems),
            Err(errors) => errors.into_iter().next(),
        };
        let Some(error) = error else { return (None, problems) };
        let mut path = error.path.clone();
        let problem = Problem { path: path.clone(), reason: reason(&error.kind) };
        let can_continue = if let Kind::MissingField(field) = &error.kind {
            path.push(field.to_string());
            if !removed.contains(&path) {
                problems.push(problem);
            }
            insert_placeholder(&mut values, &path) && placeholders.insert(path)
        } else if placeholders.contains(&path) {
            false
        } else {
            problems.push(problem);
            remove_value(&mut values, &mut path) && removed.insert(path)
        };
        if !can_continue {
            return (None, problems);
        }
    }
}

/// The table at a path.
fn table<'a>(values: &'a mut Value, path: &[String]) -> Option<&'a mut figment::value::Dict> {
    let mut at = values;
    for element in path {
        at = match at {
            Value::Dict(_, table) => table.get_mut(element)?,
            Value::Array(_, items) => items.get_mut(element.parse::<usize>().ok()?)?,
            _ => return None,
        };
    }
    match at {
        Value::Dict(_, table) => Some(table),
        _ => None,
    }
}

/// Removes a value. If it is in a list, the whole list is removed, so that the other elements
/// keep their indices.
pub fn remove_value(values: &mut Value, path: &mut Vec<String>) -> bool {
    while let Some((key, parent)) = path.split_last() {
        if let Some(table) = table(values, parent) {
            return table.remove(key).is_some();
        }
        path.pop();
    }
    false
}

/// Inserts a placeholder for a missing value, so that deserialization can continue.
fn insert_placeholder(values: &mut Value, path: &[String]) -> bool {
    let Some((key, parent)) = path.split_last() else { return false };
    table(values, parent).is_some_and(|table| table.insert(key.clone(), Value::from("-")).is_none())
}
