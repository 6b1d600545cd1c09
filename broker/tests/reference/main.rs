//! Generates the pages in docs/reference, and fails if the committed pages are stale.
//! `WARREN_UPDATE_REFERENCE=1` rewrites them.

#![allow(clippy::unwrap_used)]

mod commands;
mod configuration;
mod policy_keys;
mod queue_types;

use std::path::Path;

const UPDATE: &str = "WARREN_UPDATE_REFERENCE";

/// Compares a committed page with its generated text, or rewrites the page.
fn check(name: &str, source: &str, body: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(name);
    let page = format!("<!-- Generated from {source}. Do not edit; see CONTRIBUTING.md. -->\n\n{}\n", body.trim_end());
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).is_ok_and(|committed| committed == page),
        "docs/reference/{name} is stale: run `{UPDATE}=1 cargo test -p warren --test reference`"
    );
}

/// Formats a Markdown table, followed by an empty line. Without rows there is no table.
fn table(header: [&str; 3], rows: &[[String; 3]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let line = |cells: &[String; 3]| format!("| {} |\n", cells.each_ref().map(|it| it.replace('|', "\\|")).join(" | "));
    format!("| {} |\n| --- | --- | --- |\n{}\n", header.join(" | "), rows.iter().map(line).collect::<String>())
}

#[test]
fn the_command_reference_is_current() {
    check("commands.md", "the command definitions in broker/src/cli", &commands::page());
}

#[test]
fn the_configuration_reference_is_current() {
    check("configuration.md", "deploy/warren.toml", &configuration::page());
}

#[test]
fn the_policy_reference_is_current() {
    check("policy-keys.md", "broker/tests/reference/policy-keys.toml", &policy_keys::page());
}
