//! Writes the generated tables of docs/internals/PROOF.md.

use std::fmt::Debug;

/// The table cell for the violations that a mutation may cause.
#[must_use]
pub fn list(kinds: &[impl Debug]) -> String {
    kinds.iter().map(|kind| format!("`{kind:?}`")).collect::<Vec<_>>().join(" or ")
}

/// Replaces the table with this name.
pub fn replace_table(name: &str, table: &str) {
    // Tests run in the directory of their crate.
    let directory = std::env::current_dir().expect("the working directory exists");
    let mut candidates = directory.ancestors().map(|root| root.join("docs/internals/PROOF.md"));
    let file = &candidates.find(|path| path.exists()).expect("the test runs in the source tree");
    let begin = format!("<!-- {name}: written by `make proof` -->\n\n");
    let end = format!("\n<!-- end of {name} -->");
    let page = std::fs::read_to_string(file).expect("the page is readable");
    let (before, rest) = page.split_once(&begin).expect("the page marks the start of the table");
    let (_, after) = rest.split_once(&end).expect("the page marks the end of the table");
    std::fs::write(file, [before, &begin, table, &end, after].concat()).expect("the page is writable");
}
