//! Usage texts.

use crate::arguments::GLOBAL;
use crate::command::{Command, Group};

pub(crate) fn synopsis(program: &str, command: &Command) -> String {
    format!("{program} {}", command.syntax.replace("=<", " <"))
}

fn global_options() -> String {
    format!(
        "Options of all commands:\n  {}",
        GLOBAL.replace("=<", " <").replace("] [", "\n  ").trim_matches(['[', ']'])
    )
}

pub(crate) fn command(program: &str, command: &Command) -> String {
    format!("Usage: {}\n\n{}.\n\n{}", synopsis(program, command), command.summary, global_options())
}

pub(crate) fn overview(program: &str, groups: &[Group]) -> String {
    let mut text = format!("Usage: {program} [<options>] <command> [<arguments>]\n\n");
    text += "Manages the Warren node on this machine, through its control socket.\n";
    for (heading, commands) in groups {
        text += &format!("\n{heading}:\n");
        text.extend(commands.iter().map(|command| format!("  {:40}{}\n", command.name(), command.summary)));
    }
    format!("{text}\n{}\n\nRun `{program} help <command>` for the arguments of a command.", global_options())
}

/// The names of the commands that start with `prefix`, one per line.
pub(crate) fn completions(groups: &[Group], prefix: &str) -> String {
    let names = groups.iter().flat_map(|(_, commands)| *commands).map(Command::name);
    let mut names: Vec<&str> = names.filter(|name| name.starts_with(prefix)).collect();
    names.sort_unstable();
    names.join("\n")
}
