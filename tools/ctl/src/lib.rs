//! `rabbitmqctl`, `rabbitmq-diagnostics`, `rabbitmq-plugins`, `rabbitmq-queues`, `rabbitmq-streams` and
//! `rabbitmq-upgrade`, with
//! RabbitMQ's arguments, output and exit statuses. They call the HTTP API through the node's control socket or port.
//!
//! - `commands`: the table of commands, one module per topic
//! - `command`: a row of that table; `arguments`: the command line parser; `help`: usage texts
//! - `context`: a running command, with its node and its output
//! - `node`: finds the control socket and sends requests; `remote`: connects to nodes on other machines
//! - `table`: the output formats of lists; `error`: failures and their exit statuses

mod arguments;
mod command;
mod commands;
mod context;
mod error;
mod help;
mod node;
mod remote;
mod table;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use arguments::Arguments;
use context::{Context, print, warn};
use error::{Error, Result};

/// The program names. All but [`PLUGINS`] have the same commands.
const PROGRAMS: [&str; 6] =
    ["rabbitmqctl", "rabbitmq-diagnostics", PLUGINS, "rabbitmq-queues", "rabbitmq-streams", "rabbitmq-upgrade"];
const PLUGINS: &str = "rabbitmq-plugins";

/// Runs the process's command line, if the program was started under one of RabbitMQ's names.
#[must_use]
pub fn main() -> Option<ExitCode> {
    let mut words = std::env::args_os();
    let started_as = words.next()?;
    let program = PROGRAMS.into_iter().find(|name| Path::new(&started_as).file_name() == Some(name.as_ref()))?;
    let Err(error) = run(program, words.collect()) else { return Some(ExitCode::SUCCESS) };
    warn(&if matches!(error, Error::Document(_)) { error.to_string() } else { format!("Error:\n{error}") });
    Some(ExitCode::from(error.status()))
}

fn run(program: &'static str, words: Vec<OsString>) -> Result {
    let words: std::result::Result<Vec<String>, _> = words.into_iter().map(OsString::into_string).collect();
    let words = words.map_err(|_| Error::Usage("An argument is not valid UTF-8".to_owned()))?;
    let groups = if program == PLUGINS { commands::PLUGINS } else { commands::NODE };
    let wants_help = words.iter().take_while(|word| *word != "--").any(|word| word == "--help" || word == "-?");
    let (name, rest) = match arguments::split_command(&words) {
        Some((name, rest)) if name == "help" => match arguments::split_command(&rest) {
            Some((name, _)) => return print(&help::command(program, commands::find(program, groups, &name)?)),
            None => return print(&help::overview(program, groups)),
        },
        Some((name, rest)) if name == "autocomplete" => {
            return print(&help::completions(
                groups,
                rest.iter().find(|word| *word != "--").map_or("", String::as_str),
            ));
        }
        Some(found) => found,
        None if words == ["--version"] => ("version".to_owned(), Vec::new()),
        None if wants_help => return print(&help::overview(program, groups)),
        None => return Err(Error::Usage(format!("A command is required.\n\n{}", help::overview(program, groups)))),
    };
    let command = commands::find(program, groups, &name)?;
    if wants_help {
        return print(&help::command(program, command));
    }
    let mut arguments = Arguments::parse(command, &rest)
        .map_err(|reason| Error::Usage(format!("{reason}\n\nUsage: {}", help::synopsis(program, command))))?;
    arguments.program = program;
    Context::run(command, arguments)
}
