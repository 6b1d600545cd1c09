//! The command reference, from clap's command tree.

use clap::builder::StyledStr;
use clap::{Arg, Args, Command};
use warren::cli::client::Target;

use super::table;

const HEADER: [&str; 3] = ["Argument", "Default", "Description"];

pub(super) fn page() -> String {
    let mut root = warren::cli::command().disable_help_subcommand(true);
    root.build();
    let mut connection = Target::augment_args(Command::new("connection"));
    connection.build();
    let mut page = "# Commands\n\n`warren COMMAND --help` prints the same descriptions. ".to_owned();
    page += "With `--json`, every command prints one JSON document, and errors as JSON.\n\n";
    page += &format!("```text\n{}\n```\n\n", root.get_after_help().unwrap());
    page += "| Command | Description |\n| --- | --- |\n";
    for command in root.get_subcommands() {
        let name = command.get_name();
        page += &format!("| [`{name}`](#warren-{name}) | {} |\n", sentence(command.get_about()));
    }
    page += "\n## Connection options\n\nCommands that contact a cluster accept these options.\n\n";
    page += &table(HEADER, &arguments(&connection).map(row).collect::<Vec<_>>());
    for command in root.get_subcommands() {
        page += &section(command, &["warren"], &connection);
    }
    page
}

/// Describes a command and its subcommands.
fn section(command: &Command, parents: &[&str], connection: &Command) -> String {
    let path = [parents, &[command.get_name()]].concat();
    let mut text = format!("{} {}\n\n{}", "#".repeat(path.len()), path.join(" "), sentence(command.get_about()));
    for alias in command.get_visible_aliases() {
        text += &format!(" Alias: `{alias}`.");
    }
    if let Some(more) = command.get_after_help() {
        text += &format!(" {more}");
    }
    text += "\n\n";
    if !command.is_subcommand_required_set() {
        let usage = command.clone().render_usage().to_string();
        text += &format!("```text\n{}\n```\n\n", usage.trim_start_matches("Usage: "));
        let is_shared = |arg: &&Arg| arguments(connection).any(|shared| shared.get_long() == arg.get_long());
        let (shared, mut own): (Vec<&Arg>, Vec<&Arg>) = arguments(command).partition(is_shared);
        own.sort_by_key(|arg| !arg.is_positional());
        text += &table(HEADER, &own.into_iter().map(row).collect::<Vec<_>>());
        if !shared.is_empty() {
            text += "Accepts the [connection options](#connection-options).\n\n";
        }
    }
    text.extend(command.get_subcommands().map(|sub| section(sub, &path, connection)));
    text
}

/// The arguments of a command, without those that every command has.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_common = |arg: &Arg| matches!(arg.get_long(), Some("help" | "version" | "json"));
    command.get_arguments().filter(move |arg| !arg.is_hide_set() && !is_common(arg))
}

fn row(arg: &Arg) -> [String; 3] {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    assert!(!help.is_empty(), "{arg} has no description");
    // A default that clap cannot express is at the end of the help text.
    let (help, described) = help.split_once(" [default: ").unwrap_or((help.as_str(), ""));
    let takes_value = arg.get_action().takes_values();
    let default = match arg.get_default_values() {
        [value, ..] if takes_value => format!("`{}`", value.display()),
        _ if arg.is_required_set() => "required".to_owned(),
        _ => described.trim_end_matches(']').to_owned(),
    };
    let mut description = format!("{}.", help.trim_end_matches('.'));
    let values: Vec<String> = arg.get_possible_values().iter().map(|it| format!("`{}`", it.get_name())).collect();
    if takes_value && !values.is_empty() {
        description += &format!(" One of {}.", values.join(", "));
    }
    if let Some(variable) = arg.get_env() {
        description += &format!(" Environment variable: `{}`.", variable.display());
    }
    [format!("`{arg}`"), default, description]
}

/// Restores the full stop that clap removes from doc comments.
fn sentence(text: Option<&StyledStr>) -> String {
    format!("{}.", text.unwrap().to_string().trim_end_matches('.'))
}
