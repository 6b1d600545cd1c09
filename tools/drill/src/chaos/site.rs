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
use warren_http_client::model::VerifyRequest;
use warren_local_cluster::{Node, process};

use super::archive::Victims;
use super::goals::Operation;
use super::topology::Policies;
use super::workload::Endpoint;
use crate::{Cluster, DrillError, Evidence, Fault, FaultError, Local};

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
    pub(super) victims: Victims,
    pub(super) drained: BTreeSet<String>,
    /// Whether the decommissioning of the last node has been requested.
    pub(super) is_shrinking: bool,
    /// Whether a policy file may still replace the policies.
    pub(super) is_applying: bool,
    /// The API paths of the definitions that it has acknowledged.
    pub(super) definitions: Vec<String>,
    /// How many of them existed when the site last settled.
    pub(super) observed_definitions: usize,
    /// The operations whose effects are still to be observed, oldest first.
    pub(super) operations: Vec<Operation>,
    pub(super) evidence: Vec<Evidence>,
    /// The queues that the current verification has no result for.
    pub(super) unverified: Vec<VerifyRequest>,
    /// Whether it is one of an active site and its standby.
    pub(super) has_standby: bool,
    /// Whether it was the standby when it last settled, and the number of its last rebalance at that time.
    pub(super) was_standby: bool,
    pub(super) last_rebalance: u64,
    pub(super) say: fn(&str),
}

/// A configuration option with a value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    pub(super) key: &'static str,
    pub(super) value: &'static str,
}

impl Setting {
    /// Its form in the settings of a [`Setup`](crate::local::Setup).
    pub(super) fn to_entry(self) -> (String, String) {
        (self.key.to_owned(), self.value.to_owned())
    }
}

/// Whether this build of Warren has a subcommand.
pub(super) fn supports(program: &Path, subcommand: &[&str]) -> bool {
    Command::new(program).arg("help").args(subcommand).output().is_ok_and(|output| output.status.success())
}

/// Whether this build of Warren accepts an option with this value.
pub(super) fn has_option(program: &Path, Setting { key, value }: Setting) -> bool {
    let shown = Command::new(program).args(["config", "show", "--set", &format!("{key}={value}")]).output();
    let section = key.split_once('.').map_or(key, |(section, _)| section);
    shown.is_ok_and(|output| {
        let errors = String::from_utf8_lossy(&output.stderr);
        ![key, section].iter().any(|name| errors.contains(&format!("{name}: unknown key")))
    })
}

fn last_lines(node: &Node, count: usize) -> String {
    let log = std::fs::read(node.log_file()).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

impl Site {
    pub(super) fn new(local: Local, say: fn(&str)) -> Self {
        Self {
            local,
            policies: Policies { placement: 0, partitions: 2, is_federated: false, is_archived: false },
            repairs: Vec::new(),
            commands: Vec::new(),
            faulty_disks: BTreeSet::new(),
            had_faulty_disk: false,
            damaged: None,
            was_damaged: false,
            victims: Victims::default(),
            drained: BTreeSet::new(),
            is_shrinking: false,
            is_applying: false,
            definitions: Vec::new(),
            observed_definitions: 0,
            operations: Vec::new(),
            evidence: Vec::new(),
            unverified: Vec::new(),
            has_standby: false,
            was_standby: false,
            last_rebalance: 0,
            say,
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
                    Some(Endpoint { site, listener, uri: Uri::guest(&address?.to_string()), api: node.target() })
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

    pub(super) fn record(&mut self, evidence: Evidence) {
        (self.say)(&format!("          {evidence}"));
        self.evidence.push(evidence);
    }

    /// Injects faults at the same time, and records their effects. Returns whether any applied.
    pub(super) fn inject(&mut self, faults: &[Fault]) -> Result<bool, FaultError> {
        let before = self.evidence.len();
        for (fault, result) in faults.iter().zip(self.local.inject(faults)) {
            match result {
                Ok(evidence) => self.record(evidence),
                Err(FaultError::NotRunning(node)) if self.may_be_down(&node) => {}
                Err(error @ FaultError::NotRunning(_)) => {
                    return Err(FaultError::NoEffect { fault: fault.to_string(), observed: error.to_string() });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(self.evidence.len() > before)
    }

    /// Injects faults that last until [`Site::heal`] injects `repair`.
    pub(super) fn inject_until(&mut self, faults: &[Fault], repair: Fault) -> Result<bool, FaultError> {
        self.plan_repair(repair);
        self.inject(faults)
    }

    fn plan_repair(&mut self, repair: Fault) {
        if !self.is_open(&repair) {
            self.repairs.push(repair);
        }
    }

    pub(super) fn kill(&mut self, nodes: &[String]) -> Result<bool, FaultError> {
        self.end(nodes, Fault::Kill)
    }

    /// Stops nodes cleanly and at the same time. A frozen node cannot stop, and is killed.
    pub(super) fn stop(&mut self, nodes: &[String]) -> Result<bool, FaultError> {
        let frozen: Vec<String> =
            nodes.iter().filter(|node| self.is_open(&Fault::Thaw((*node).clone()))).cloned().collect();
        let has_killed = self.kill(&frozen)?;
        let has_stopped = self.end(nodes, Fault::Stop)?;
        Ok(has_killed || has_stopped)
    }

    fn end(&mut self, nodes: &[String], fault: fn(String) -> Fault) -> Result<bool, FaultError> {
        let has_applied = self.inject(&nodes.iter().cloned().map(fault).collect::<Vec<_>>())?;
        for node in nodes {
            self.repairs.retain(|repair| *repair != Fault::Thaw(node.clone()));
            self.plan_repair(Fault::Start(node.clone()));
        }
        Ok(has_applied)
    }

    /// Starts a node that a step has ended, before the next repair does.
    pub(super) fn start_first(&mut self, node: &str) -> Result<bool, FaultError> {
        let start = Fault::Start(node.to_owned());
        self.repairs.retain(|repair| *repair != start);
        self.inject(&[start])
    }

    /// Ends all faults, and starts the nodes that are down.
    pub(super) fn heal(&mut self) -> Result<(), DrillError> {
        self.check_exits()?;
        // A failed disk is mounted again before a file is deleted from it.
        for repair in self.take_repairs(|repair| matches!(repair, Fault::CyclePower(_))) {
            if let Fault::CyclePower(node) = &repair {
                self.kill(std::slice::from_ref(node))?;
            }
            self.inject(&[repair])?;
        }
        let repairs = self.take_repairs(|repair| !matches!(repair, Fault::Start(_) | Fault::Jump(..)));
        self.inject(&repairs)?;
        let mut starts: Vec<Fault> = self.exited().into_iter().map(Fault::Start).collect();
        starts.extend(self.take_repairs(|repair| matches!(repair, Fault::Start(_))));
        self.inject(&starts)?;
        // Only a running node can report its clock.
        let jumps = std::mem::take(&mut self.repairs);
        self.inject(&jumps)?;
        Ok(())
    }

    fn take_repairs(&mut self, is_taken: fn(&Fault) -> bool) -> Vec<Fault> {
        self.repairs.extract_if(.., |repair| is_taken(repair)).collect()
    }

    /// Whether a step has ended this node, or has given it a reason to exit.
    fn may_be_down(&self, node: &str) -> bool {
        self.is_open(&Fault::Start(node.to_owned())) || self.faulty_disks.contains(node) || self.is_leaving(node)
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
        match self.nodes().iter().find(|node| exited.contains(&node.name) && !self.may_be_down(&node.name)) {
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

    /// Prints the output of these commands, to explain a failure.
    pub(super) fn show(&self, commands: &[&str]) {
        for output in commands.iter().flat_map(|command| self.command(0, &[command]).output()) {
            (self.say)(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim());
        }
    }

    /// Runs a command to its end. The error has its output.
    pub(super) fn run(&self, arguments: &[&str]) -> Result<(), String> {
        self.run_on(0, arguments)
    }

    /// Like [`Site::run`], against the node at this index.
    pub(super) fn run_on(&self, index: usize, arguments: &[&str]) -> Result<(), String> {
        let output = self.command(index, arguments).output().map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
        if output.status.success() { Ok(()) } else { Err(format!("warren {}: {text}", arguments.join(" "))) }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for command in &mut self.commands {
            let _ = command.kill();
            let _ = command.wait();
        }
    }
}
