//! The operator's commands for faults of processes and of the network. A command is a list of arguments, and no shell
//! reads it.

use std::collections::BTreeMap;
use std::io::{Read, Seek};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use serde::Deserialize;
use warren_config::{SourceFile, list};
use warren_http_client::model::NodeRow;
use warren_local_cluster::Interrupts;

use super::site::host_of;
use crate::{FaultError, Step};

/// How long a command may run that waits for a shutdown, or repairs a fault.
const TIMEOUT: Duration = Duration::from_secs(180);
/// How long the command of a sudden fault may run. If it hangs after it has acted, the repair waits this long.
const SUDDEN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long such a command may still run after an interrupt. Ending it sooner could let its fault follow the repair.
const INTERRUPT_GRACE: Duration = Duration::from_secs(3);
/// The most bytes of a failed command's output that are reported.
const MAX_OUTPUT: u64 = 2_000;

type Arguments = Option<Vec<String>>;

/// A file of commands. `{node}` in an argument stands for the node's name, and `{host}` for its host.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Commands {
    kill: Arguments,
    stop: Arguments,
    /// Without it, a supervisor starts the nodes again.
    start: Arguments,
    freeze: Arguments,
    thaw: Arguments,
    isolate: Arguments,
    reconnect: Arguments,
    /// The value of `{host}` for each node. The default is the host of its HTTP address.
    hosts: BTreeMap<String, String>,
}

/// The purpose of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Kill,
    Stop,
    Start,
    Freeze,
    Thaw,
    Isolate,
    Reconnect,
}

impl Action {
    /// The key of its command in a file.
    pub(super) const fn key(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Start => "start",
            Self::Freeze => "freeze",
            Self::Thaw => "thaw",
            Self::Isolate => "isolate",
            Self::Reconnect => "reconnect",
        }
    }

    /// The commands that a step needs.
    pub(super) const fn of(step: &Step) -> &'static [Self] {
        match step {
            Step::Kill { .. } => &[Self::Kill],
            Step::Stop { .. } => &[Self::Stop],
            Step::Start { .. } => &[Self::Start],
            Step::Roll {} => &[Self::Stop, Self::Start],
            Step::Freeze { .. } => &[Self::Freeze],
            Step::Thaw { .. } => &[Self::Thaw],
            Step::Cut { .. } => &[Self::Isolate],
            Step::Heal {} => &[Self::Reconnect],
            Step::Flap { .. } => &[Self::Isolate, Self::Reconnect],
            _ => &[],
        }
    }
}

/// Whether a value is safe in any argument, also for a shell at the other end of `ssh`.
fn is_plain(value: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@:".contains(c);
    !value.is_empty() && !value.starts_with('-') && value.chars().all(is_allowed)
}

impl Commands {
    /// Reads a file of commands.
    ///
    /// # Errors
    /// The file is unreadable or invalid, or has a fault without its repair.
    pub fn read(path: &Path) -> Result<Self, FaultError> {
        let source = SourceFile::read(path).map_err(|error| FaultError::Refused(error.to_string()))?;
        let commands: Self = source.extract().map_err(|problems| FaultError::Refused(list(&problems)))?;
        let invalid = |problem: String| Err(FaultError::Refused(format!("{}: {problem}", path.display())));
        for (fault, repair) in [(Action::Freeze, Action::Thaw), (Action::Isolate, Action::Reconnect)] {
            if commands.get(fault).is_some() && commands.get(repair).is_none() {
                return invalid(format!("`{}` needs `{}`, which undoes it", fault.key(), repair.key()));
            }
        }
        let all = [
            Action::Kill,
            Action::Stop,
            Action::Start,
            Action::Freeze,
            Action::Thaw,
            Action::Isolate,
            Action::Reconnect,
        ];
        for action in all {
            let Some(arguments) = commands.get(action) else { continue };
            // A command for a fixed node would fault another one than the drill expects.
            if !arguments.iter().any(|it| it.contains("{node}") || it.contains("{host}")) {
                return invalid(format!("`{}` must contain {{node}} or {{host}}", action.key()));
            }
        }
        Ok(commands)
    }

    /// The arguments of a command, if the file has it.
    pub(super) fn get(&self, action: Action) -> Option<&[String]> {
        let arguments = match action {
            Action::Kill => &self.kill,
            Action::Stop => &self.stop,
            Action::Start => &self.start,
            Action::Freeze => &self.freeze,
            Action::Thaw => &self.thaw,
            Action::Isolate => &self.isolate,
            Action::Reconnect => &self.reconnect,
        };
        arguments.as_deref()
    }

    /// The commands of a step, with their placeholders.
    pub(super) fn describe(&self, step: &Step) -> Option<String> {
        let describe = |action: &Action| match self.get(*action) {
            Some(arguments) => format!("`{}`", arguments.join(" ")),
            None => "its supervisor starts it".to_owned(),
        };
        let commands: Vec<String> = Action::of(step).iter().map(describe).collect();
        (!commands.is_empty()).then(|| commands.join(", then "))
    }

    /// Checks that the file fits the cluster, and that no name can be taken for an option or for shell syntax.
    pub(super) fn check_nodes(&self, nodes: &[NodeRow]) -> Result<(), FaultError> {
        if let Some(name) = self.hosts.keys().find(|name| nodes.iter().all(|node| node.name != **name)) {
            return Err(FaultError::Refused(format!("`hosts` has '{name}', but the cluster has no such node")));
        }
        let actions = [Action::Kill, Action::Stop, Action::Freeze, Action::Isolate];
        for node in nodes {
            for action in actions {
                self.expand(action, node)?;
            }
        }
        Ok(())
    }

    fn expand(&self, action: Action, node: &NodeRow) -> Result<Vec<String>, FaultError> {
        let host =
            self.hosts.get(&node.name).map_or_else(|| host_of(&node.http).trim_matches(['[', ']']), String::as_str);
        let mut arguments = self.get(action).unwrap_or_default().to_vec();
        for (placeholder, value) in [("{node}", node.name.as_str()), ("{host}", host)] {
            for argument in arguments.iter_mut().filter(|argument| argument.contains(placeholder)) {
                if !is_plain(value) {
                    return Err(FaultError::Refused(format!(
                        "{value:?} cannot stand for {placeholder} in a command: it may have only letters, digits and \
                         . _ - @ :, and must not start with -"
                    )));
                }
                *argument = argument.replace(placeholder, value);
            }
        }
        Ok(arguments)
    }

    /// Runs a command for a node. A missing command does nothing. An interrupt ends only the command of a sudden fault.
    pub(super) fn run(&self, action: Action, node: &NodeRow, interrupts: &Interrupts) -> Result<(), FaultError> {
        let arguments = self.expand(action, node)?;
        let Some((program, rest)) = arguments.split_first() else { return Ok(()) };
        let mut command = Command::new(program);
        command.args(rest);
        let ended = match action {
            Action::Kill | Action::Freeze | Action::Isolate => execute(&mut command, SUDDEN_TIMEOUT, interrupts),
            _ => execute(&mut command, TIMEOUT, &Interrupts::default()),
        };
        ended
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(|reason| FaultError::Command { command: arguments.join(" "), reason })
    }
}

/// Runs a program to its end. The inner error says how it failed.
fn execute(command: &mut Command, timeout: Duration, interrupts: &Interrupts) -> std::io::Result<Result<(), String>> {
    // A pipe would stay open in a server that the command starts. In a process group of its own, the command is not
    // cut short by Ctrl-C, which would leave its effect unknown.
    let mut output = tempfile::tempfile()?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?)
        .process_group(0)
        .spawn()?;
    let start = Instant::now();
    let mut limit = timeout;
    let status = loop {
        if interrupts.count() > 0 {
            limit = limit.min(start.elapsed() + INTERRUPT_GRACE);
        }
        match child.try_wait()? {
            Some(status) => break status,
            None if start.elapsed() > limit => {
                kill_process_group(Pid::from_child(&child), Signal::KILL)?;
                child.wait()?;
                return Ok(Err(format!("it did not end within {} s", limit.as_secs())));
            }
            None => std::thread::sleep(Duration::from_millis(5)),
        }
    };
    if status.success() {
        return Ok(Ok(()));
    }
    let mut text = Vec::new();
    output.rewind()?;
    output.take(MAX_OUTPUT).read_to_end(&mut text)?;
    Ok(Err(format!("{status}; {}", String::from_utf8_lossy(&text).trim()).trim_end_matches("; ").to_owned()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str) -> NodeRow {
        let row = json!({
            "name": name, "id": "", "incarnation": "", "boot": 1, "version": null, "alive": true, "raft": "", "amqp": "",
            "http": "10.0.0.1:15672", "leads": 0, "alarms": [],
        });
        serde_json::from_value(row).unwrap()
    }

    #[test]
    fn the_samples_are_valid() {
        let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/drill-commands");
        for name in ["systemd.toml", "compose.toml", "kubectl.toml"] {
            let arguments = Commands::read(&samples.join(name)).unwrap().expand(Action::Stop, &node("node-1")).unwrap();
            assert!(arguments.iter().any(|it| it == "node-1" || it == "10.0.0.1"), "{arguments:?}");
        }
    }

    #[test]
    fn a_name_that_a_shell_or_a_program_would_interpret_is_refused() {
        let commands = Commands { kill: Some(vec!["ssh".into(), "{node}".into()]), ..Commands::default() };
        for name in ["a;reboot", "$(id)", "-oProxyCommand=x", "a b", "{host}"] {
            assert!(commands.check_nodes(&[node(name)]).is_err(), "{name}");
        }
        assert!(commands.check_nodes(&[node("rabbit@warren-0.example")]).is_ok());
    }

    #[test]
    fn a_failed_command_reports_its_output() {
        let commands = Commands { kill: Some(vec!["ls".into(), "/missing/{node}".into()]), ..Commands::default() };
        let error = commands.run(Action::Kill, &node("a"), &Interrupts::default()).unwrap_err().to_string();
        assert!(error.starts_with("ls /missing/a: exit status: 2; ls: "), "{error}");
    }
}
