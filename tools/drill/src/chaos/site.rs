//! One cluster of a run: its open faults, its running commands, and what it has acknowledged.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use warren_amqp_client::Uri;
use warren_http_client::Client;
use warren_local_cluster::{Node, process};

use super::topology::Policies;
use super::workload::Endpoint;
use crate::{Cluster, DrillError, Fault, FaultError, Local};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The file in the cluster's directory that receives the commands and their output.
const COMMAND_LOG: &str = "commands.log";
/// The number of lines of each node's log that a failed run prints.
const LOG_TAIL: usize = 4;

pub(super) struct Site {
    pub(super) local: Local,
    pub(super) policies: Policies,
    /// The repairs of the open faults, in the order of the faults.
    repairs: Vec<Fault>,
    commands: Vec<Child>,
    /// The nodes whose disks are damaged, full or failed. They may exit, and report incidents.
    pub(super) faulty_disks: BTreeSet<String>,
    pub(super) had_faulty_disk: bool,
    /// The node whose files were damaged since the last check.
    pub(super) damaged: Option<String>,
    /// Incidents are expected from the first damage on, because damage can go unnoticed for long.
    pub(super) was_damaged: bool,
    pub(super) drained: BTreeSet<String>,
    /// Whether the decommissioning of the last node has been requested.
    pub(super) is_shrinking: bool,
    /// Whether a policy file may still replace the policies.
    pub(super) is_applying: bool,
    /// The API paths of the definitions that it has acknowledged.
    pub(super) definitions: Vec<String>,
}

/// Whether this build of Warren has a subcommand.
pub(super) fn supports(program: &Path, subcommand: &[&str]) -> bool {
    Command::new(program).arg("help").args(subcommand).output().is_ok_and(|output| output.status.success())
}

fn last_lines(node: &Node, count: usize) -> String {
    let log = std::fs::read(node.log_file()).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

impl Site {
    pub(super) fn new(local: Local) -> Self {
        Self {
            local,
            policies: Policies { placement: 0, partitions: 2, is_federated: false },
            repairs: Vec::new(),
            commands: Vec::new(),
            faulty_disks: BTreeSet::new(),
            had_faulty_disk: false,
            damaged: None,
            was_damaged: false,
            drained: BTreeSet::new(),
            is_shrinking: false,
            is_applying: false,
            definitions: Vec::new(),
        }
    }

    pub(super) fn nodes(&self) -> &[Node] {
        &self.local.layout().nodes
    }

    pub(super) fn directory(&self) -> &Path {
        &self.local.layout().directory
    }

    pub(super) fn node(&self, index: usize) -> &Node {
        &self.nodes()[index % self.nodes().len()]
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.nodes().iter().map(|node| node.name.clone()).collect()
    }

    pub(super) fn is_leaving(&self, node: &str) -> bool {
        self.is_shrinking && self.nodes().last().is_some_and(|last| last.name == node)
    }

    /// The first data node from `index` on that runs and is not frozen. Without any, it is the node at `index`.
    pub(super) fn responsive(&self, index: usize) -> &Node {
        let responds = |node: &&Node| {
            let is_frozen = self.is_open(&Fault::Thaw(node.name.clone()));
            !is_frozen && !node.config.node.votes_only && process::running(node).is_some()
        };
        (index..index + self.nodes().len()).map(|index| self.node(index)).find(responds).unwrap_or(self.node(index))
    }

    pub(super) fn client(&self, index: usize) -> Client {
        Client::with_timeout(self.responsive(index).target(), REQUEST_TIMEOUT)
    }

    /// The listeners of its data nodes, for the clients of site number `site`.
    pub(super) fn endpoints(&self, site: usize) -> Vec<Endpoint> {
        let of_node = |node: &Node| {
            let config = &node.config;
            let listeners = [
                ("amqp", Some(config.amqp.listen)),
                ("stomp", config.stomp.listen),
                ("mqtt", config.mqtt.listen),
                ("kafka", config.kafka.listen),
                ("stream", config.stream.listen),
            ];
            listeners
                .into_iter()
                .filter_map(|(listener, address)| {
                    Some(Endpoint { site, listener, uri: Uri::guest(&address?.to_string()) })
                })
                .collect::<Vec<_>>()
        };
        self.nodes().iter().filter(|node| !node.config.node.votes_only).flat_map(of_node).collect()
    }

    pub(super) fn expect_disk_errors(&mut self, node: &str) {
        self.faulty_disks.insert(node.to_owned());
        self.had_faulty_disk = true;
    }

    /// Whether this repair is outstanding.
    pub(super) fn is_open(&self, repair: &Fault) -> bool {
        self.repairs.contains(repair)
    }

    /// Injects a fault that lasts until [`Site::heal`] injects `repair`.
    pub(super) fn inject(&mut self, fault: &Fault, repair: Fault) -> Result<(), FaultError> {
        self.local.inject(fault)?;
        self.plan_repair(repair);
        Ok(())
    }

    pub(super) fn plan_repair(&mut self, repair: Fault) {
        if !self.is_open(&repair) {
            self.repairs.push(repair);
        }
    }

    pub(super) fn kill(&mut self, node: &str) -> Result<(), FaultError> {
        self.repairs.retain(|repair| *repair != Fault::Thaw(node.to_owned()));
        self.inject(&Fault::Kill(node.to_owned()), Fault::Start(node.to_owned()))
    }

    /// Ends all faults, and starts the nodes that are down.
    pub(super) fn heal(&mut self) -> Result<(), DrillError> {
        self.check_exits()?;
        let mut repairs = std::mem::take(&mut self.repairs);
        // A failed disk is mounted again before a file is deleted from it, and nodes start last.
        repairs.sort_by_key(|repair| (!matches!(repair, Fault::CyclePower(_)), matches!(repair, Fault::Start(_))));
        for repair in repairs {
            if let Fault::CyclePower(node) = &repair {
                self.local.inject(&Fault::Kill(node.clone()))?;
                self.plan_repair(Fault::Start(node.clone()));
            }
            match repair {
                Fault::Start(_) => self.plan_repair(repair),
                // A node with a faulty disk may have exited, and a power loss may have taken the ballast.
                Fault::Thaw(_) | Fault::Free(_) => drop(self.local.inject(&repair)),
                _ => self.local.inject(&repair)?,
            }
        }
        let starts = std::mem::take(&mut self.repairs);
        for name in self.names() {
            let start = Fault::Start(name.clone());
            if starts.contains(&start) || self.exited().contains(&name) {
                self.local.inject(&start)?;
            }
        }
        Ok(())
    }

    /// The nodes that are down although no step has stopped them.
    pub(super) fn exited(&self) -> Vec<String> {
        // A process that is between two programs has no command line for a moment.
        let is_down = |node: &Node| {
            (0..3).all(|attempt| {
                std::thread::sleep(Duration::from_millis(100) * attempt);
                process::running(node).is_none()
            })
        };
        let unplanned = self.nodes().iter().filter(|node| !self.is_open(&Fault::Start(node.name.clone())));
        unplanned.filter(|node| is_down(node)).map(|node| node.name.clone()).collect()
    }

    pub(super) fn check_exits(&self) -> Result<(), DrillError> {
        let exited = self.exited();
        let may_exit = |node: &str| self.faulty_disks.contains(node) || self.is_leaving(node);
        match self.nodes().iter().find(|node| exited.contains(&node.name) && !may_exit(&node.name)) {
            Some(node) => Err(DrillError::Violation(format!("{} exited: {}", node.name, last_lines(node, 1)))),
            None => Ok(()),
        }
    }

    /// The end of each node's log. A CI system keeps a run's output, but not its directory.
    pub(super) fn log_tails(&self) -> impl Iterator<Item = String> {
        self.nodes().iter().map(|node| format!("the log of {} ends with:\n{}", node.name, last_lines(node, LOG_TAIL)))
    }

    /// A `warren` command against a node, with that node's build.
    fn command(&self, index: usize, arguments: &[&str]) -> Command {
        let node = self.responsive(index);
        let mut command = Command::new(self.local.program(&node.name));
        command.args(arguments).args(["--node", &node.url(), "--username", "guest"]).env("WARREN_PASSWORD", "guest");
        command.env_remove("WARREN_PASSWORD_FILE").stdin(Stdio::null()).process_group(0);
        command
    }

    /// Starts a command whose output goes to the command log.
    pub(super) fn spawn(&self, index: usize, arguments: &[&str]) -> Result<Child, FaultError> {
        let path = self.directory().join(COMMAND_LOG);
        let spawn = || {
            let mut log = OpenOptions::new().create(true).append(true).open(&path)?;
            writeln!(log, "$ warren {}", arguments.join(" "))?;
            self.command(index, arguments).stdout(log.try_clone()?).stderr(log).spawn()
        };
        spawn().map_err(FaultError::file(&path))
    }

    /// Runs a command beside the following steps. It may fail, as an operator's command would during faults.
    pub(super) fn operate(&mut self, index: usize, arguments: &[&str]) -> Result<(), FaultError> {
        let command = self.spawn(index, arguments)?;
        self.commands.push(command);
        Ok(())
    }

    pub(super) fn has_commands(&mut self) -> bool {
        self.commands.retain_mut(|command| matches!(command.try_wait(), Ok(None)));
        !self.commands.is_empty()
    }

    /// Runs a command to its end. The error has its output.
    pub(super) fn run(&self, arguments: &[&str]) -> Result<(), String> {
        let output = self.command(0, arguments).output().map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
        output.status.success().then_some(()).ok_or_else(|| format!("warren {}: {text}", arguments.join(" ")))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for command in &mut self.commands {
            let _ = (command.kill(), command.wait());
        }
    }
}
