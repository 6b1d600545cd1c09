//! Writes the generated tables of docs/internals/PROOF.md.

use std::fmt::Debug;

/// The table cell for the violations that a mutation may cause.
#[must_use]
pub fn list(kinds: &[impl Debug]) -> String {
    kinds.iter().map(|kind| format!("`{kind:?}`")).collect::<Vec<_>>().join(" or ")
}

/// Replaces the table with this name.
pub fn replace_table(name: &str, table: &str) {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/PROOF.md");
    let (begin, end) = (format!("<!-- {name}: written by `make proof` -->\n\n"), format!("\n<!-- end of {name} -->"));
    let page = std::fs::read_to_string(file).expect("the page is readable");
    let (before, rest) = page.split_once(&begin).expect("the page marks the start of the table");
    let (_, after) = rest.split_once(&end).expect("the page marks the end of the table");
    std::fs::write(file, [before, &begin, table, &end, after].concat()).expect("the page is writable");
}
