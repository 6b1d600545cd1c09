//! The configuration reference, from the comments in deploy/warren.toml. A test in `warren_config`
//! checks that the sample has every option with its default.

use super::table;

const SAMPLE: &str = include_str!("../../../deploy/warren.toml");

pub(super) fn page() -> String {
    let mut parts = SAMPLE.split("\n[");
    let mut page = "# Configuration\n\nA node reads the TOML file given by `warren server --config FILE`. ".to_owned();
    page += "[deploy/warren.toml](../../deploy/warren.toml) is a sample with every option.\n\n";
    // The first paragraph is only about the sample itself.
    for paragraph in parts.next().unwrap().split("\n#\n").skip(1) {
        page += &format!("{}\n\n", comment(paragraph));
    }
    for part in parts {
        let (name, body) = part.split_once("]\n").unwrap();
        page += &section(name, body);
    }
    page
}

/// Describes a section. Each block in its body is a comment followed by the options that it describes.
fn section(name: &str, body: &str) -> String {
    let options = warren_config::options();
    let mut text = format!("## {name}\n\n");
    let mut rows = Vec::new();
    for block in body.split("\n\n") {
        let description = comment(block);
        let lines = block.lines().filter(|line| !line.starts_with("# "));
        let mut keys = Vec::new();
        let mut defaults = Vec::new();
        let mut examples = Vec::new();
        for (key, value) in lines.filter_map(|line| line.strip_prefix('#')?.split_once(" = ")) {
            keys.push(format!("`{key}`"));
            if options.iter().any(|(option, default)| *option == format!("{name}.{key}") && default.is_none()) {
                defaults.push("unset".to_owned());
                examples.push(format!("`{value}`"));
            } else {
                defaults.push(format!("`{value}`"));
            }
        }
        assert!(!description.is_empty(), "{keys:?} in [{name}] of deploy/warren.toml need a comment");
        if keys.is_empty() {
            text += &format!("{description}\n\n");
        } else {
            let example =
                if examples.is_empty() { String::new() } else { format!(" Example: {}.", examples.join(", ")) };
            rows.push([keys.join("<br>"), defaults.join("<br>"), description + &example]);
        }
    }
    text + &table(["Option", "Default", "Description"], &rows)
}

/// Joins the comment lines of a block.
fn comment(block: &str) -> String {
    block.lines().filter_map(|line| line.strip_prefix("# ")).collect::<Vec<_>>().join(" ")
}
