//! The table of commands.

mod clients;
mod definitions;
mod diagnostics;
mod eval;
mod health;
mod lifecycle;
mod limits;
mod links;
mod lists;
mod logs;
mod maintenance;
mod mirroring;
mod observe;
mod permissions;
mod plugins;
mod policies;
mod replicas;
mod settings;
mod status;
mod streams;
mod unsupported;
mod users;
mod vhosts;

use crate::command::{Command, Group};
use crate::error::{Error, Result};

/// The commands of every program but `rabbitmq-plugins`.
pub(crate) const NODE: &[Group] = &[
    ("Health checks", health::COMMANDS),
    ("Status", status::COMMANDS),
    ("Diagnostics", diagnostics::COMMANDS),
    ("Logs", logs::COMMANDS),
    ("Settings", settings::COMMANDS),
    ("Nodes", lifecycle::COMMANDS),
    ("Maintenance", maintenance::COMMANDS),
    ("Replicas", replicas::COMMANDS),
    ("Users", users::COMMANDS),
    ("Virtual hosts", vhosts::COMMANDS),
    ("Permissions", permissions::COMMANDS),
    ("Limits", limits::COMMANDS),
    ("Policies and parameters", policies::COMMANDS),
    ("Mirroring policies", mirroring::COMMANDS),
    ("Lists", lists::COMMANDS),
    ("Queues and connections", clients::COMMANDS),
    ("Messages and events", observe::COMMANDS),
    ("Streams", streams::COMMANDS),
    ("Shovels and federation", links::COMMANDS),
    ("Definitions", definitions::COMMANDS),
    ("Erlang expressions", eval::COMMANDS),
];

/// The commands of `rabbitmq-plugins`.
pub(crate) const PLUGINS: &[Group] = &[("Plugins", plugins::COMMANDS)];

/// The command with this name. The error names the alternative to a command that Warren lacks.
pub(crate) fn find(program: &str, groups: &[Group], name: &str) -> Result<&'static Command> {
    let command = groups.iter().flat_map(|(_, commands)| *commands).find(|command| command.name() == name);
    command.ok_or_else(|| match unsupported::alternative(name) {
        Some(alternative) => {
            Error::Failed(format!("This node is Warren, which does not support {name}. {alternative}"))
        }
        None => Error::Usage(format!("Command '{name}' not found. Run `{program} help` for the list of commands.")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_of_rabbitmq_is_implemented_or_explained() {
        let lines = include_str!("rabbitmq-4.2.txt").lines().filter(|line| !line.starts_with('#'));
        let mut program = "";
        for word in lines.flat_map(str::split_whitespace) {
            if let Some(heading) = word.strip_suffix(':') {
                program = heading;
                continue;
            }
            let groups = if program == crate::PLUGINS { PLUGINS } else { NODE };
            assert!(matches!(find(program, groups, word), Ok(_) | Err(Error::Failed(_))), "{program} {word}");
        }
        assert_eq!(program, "rabbitmq-upgrade", "the list is incomplete");
    }

    #[test]
    fn each_command_has_its_own_name_and_is_in_the_manual() {
        let manual = include_str!("../../../../docs/reference/rabbitmqctl.md");
        let supported = NODE.iter().chain(PLUGINS).flat_map(|(_, commands)| *commands).map(Command::name);
        let mut seen = std::collections::BTreeSet::new();
        for name in supported.chain(unsupported::names()) {
            assert!(seen.insert(name), "{name} is in the table twice");
            assert!(manual.contains(&format!("`{name}`")), "{name} is missing from the manual");
        }
    }
}
