//! Reduces a history to the faults, clients and settings that a failure needs.

use serde_json::Value;

use crate::History;
use crate::file::{Fields, from_fields, to_fields};

/// Removes list items and resets settings, in one pass. `still_fails` returns its
/// argument if that fails, possibly with another jitter.
pub fn shrink<H: History>(history: H, mut still_fails: impl FnMut(H) -> Option<H>) -> H {
    let fields_of = |history: &H| to_fields(history).expect("a history is a map");
    let mut fields = fields_of(&history);
    let mut attempt = |fields: &mut Fields, smaller: Fields| {
        if let Some(history) = from_fields(smaller).ok().and_then(&mut still_fails) {
            *fields = fields_of(&history);
        }
    };
    // Long lists come first, because shorter lists make the other runs faster.
    let mut names: Vec<String> = fields.keys().filter(|name| *name != "jitter").cloned().collect();
    names.sort_by_key(|name| std::cmp::Reverse(length(&fields, name)));
    for name in &names {
        if length(&fields, name) == 0 {
            let mut smaller = fields.clone();
            smaller.remove(name);
            attempt(&mut fields, smaller);
        }
        let mut chunk = length(&fields, name);
        while chunk > 0 {
            // From the end, because faults after the failure are never needed.
            let mut end = length(&fields, name);
            while end > 0 {
                let start = end.saturating_sub(chunk);
                let mut smaller = fields.clone();
                if let Some(Value::Array(items)) = smaller.get_mut(name) {
                    items.drain(start..end);
                    attempt(&mut fields, smaller);
                }
                end = start;
            }
            chunk = if chunk == 1 { 0 } else { chunk.div_ceil(3) };
        }
    }
    from_fields(fields).expect("these are the fields of a history")
}

fn length(fields: &Fields, name: &str) -> usize {
    fields.get(name).and_then(Value::as_array).map_or(0, Vec::len)
}
