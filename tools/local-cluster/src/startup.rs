//! Starts the stopped nodes of a local cluster and waits until all are ready.

use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

use warren_config::Period;
use warren_http_client::model::ErrorBody;

use crate::members::Marker;
use crate::process::{self, POLL_INTERVAL};
use crate::{ClusterError, Interrupts, Layout, Node};

/// How long a killed process may take to release its ports.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long nodes may take to stop before they are killed.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The words with which a node of any release exits if the cluster has retired its data directory.
const RETIRED: &str = "empty it to join again";

/// The processes that [`start`] spawned, with their nodes' names. Dropping this leaves them running.
#[derive(Debug)]
pub struct Started(Vec<(String, Child)>);

impl Started {
    /// Blocks until the first interrupt. Calls `on_exit` with the name, pid and status of each node
    /// that exits before that.
    pub fn supervise(mut self, interrupts: &Interrupts, on_exit: &dyn Fn(&str, u32, ExitStatus)) {
        while interrupts.count() == 0 {
            self.0.retain_mut(|(name, child)| match child.try_wait() {
                Ok(Some(status)) => {
                    on_exit(name, child.id(), status);
                    false
                }
                _ => true,
            });
            std::thread::sleep(POLL_INTERVAL);
        }
        // `process::stop` waits for the nodes by pid, so they only have to be reaped here.
        for (_, mut child) in self.0 {
            std::thread::spawn(move || child.wait());
        }
    }
}

/// Starts the stopped nodes and waits until all are ready. A node that turns out to be removed from the cluster moves
/// to [`Layout::removed`]. Returns `None` if interrupted.
///
/// After an error or an interrupt, the nodes that this call started are stopped again. All others keep running.
///
/// # Errors
/// A port is in use, a node exits, or `timeout` passes.
pub fn start(layout: &mut Layout, timeout: Period, interrupts: &Interrupts) -> Result<Option<Started>, ClusterError> {
    let mut started = Vec::new();
    let result = await_ready(layout, &mut started, timeout, interrupts);
    if let Ok(true) = result {
        layout.removed.extend(layout.nodes.extract_if(.., |node| node.is_removed()));
        started.retain(|(name, _)| layout.nodes.iter().any(|node| node.name == *name));
        return Ok(Some(Started(started)));
    }
    let own = layout.nodes.iter().filter(|node| started.iter().any(|(name, _)| *name == node.name));
    process::stop(own, STOP_TIMEOUT, &|| interrupts.count() > 1)?;
    result.map(|_| None)
}

/// Returns `false` if interrupted.
fn await_ready(
    layout: &Layout,
    started: &mut Vec<(String, Child)>,
    timeout: Period,
    interrupts: &Interrupts,
) -> Result<bool, ClusterError> {
    start_stopped(layout, started)?;
    let agent = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .timeout_global(Some(Duration::from_secs(2)))
        .build()
        .new_agent();
    let deadline = Instant::now() + timeout.get();
    let mut waiting: Vec<&Node> = layout.nodes.iter().collect();
    let mut last_reason = String::new();
    let mut retired = Vec::new();
    while interrupts.count() == 0 {
        for (name, child) in started.iter_mut() {
            let Ok(Some(status)) = child.try_wait() else { continue };
            let Some(node) = layout.nodes.iter().find(|node| node.name == *name) else { continue };
            if retired.iter().any(|(known, _): &(&Node, _)| known.name == *name) {
                continue;
            }
            let log = node.log_file();
            let tail = process::log_tail(node, 10);
            let is_retired = tail.lines().next_back().is_some_and(|line| line.contains(RETIRED));
            let error = ClusterError::Exited { node: name.clone(), how: status.to_string(), log, tail };
            if !is_retired {
                return Err(error);
            }
            waiting.retain(|node| node.name != *name);
            retired.push((node, error));
        }
        // A node that was just killed seems to run for a moment, so this is checked again.
        start_stopped(layout, started)?;
        waiting.retain(|node| match why_not_ready(&agent, node) {
            None => false,
            Some(reason) => {
                last_reason = format!("{}: {reason}", node.name);
                true
            }
        });
        if waiting.is_empty() {
            return record_members(layout, retired).map(|()| true);
        }
        if Instant::now() > deadline {
            return Err(ClusterError::Timeout { waited: timeout, what: last_reason });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(false)
}

/// Updates the markers once all nodes are ready, except those that exited with a retired data directory.
fn record_members(layout: &Layout, retired: Vec<(&Node, ClusterError)>) -> Result<(), ClusterError> {
    let members = layout.members(&retired.iter().map(|(node, _)| *node).collect::<Vec<_>>()).unwrap_or_default();
    for (node, error) in retired {
        // The node is still a member, with another data directory.
        if members.contains(&node.config.node.name) {
            return Err(error);
        }
        node.mark(Marker::Removed, true)?;
    }
    layout.nodes.iter().try_for_each(|node| node.mark(Marker::Joining, false))
}

/// Starts the nodes that do not run, except those that this command has started before.
fn start_stopped(layout: &Layout, started: &mut Vec<(String, Child)>) -> Result<(), ClusterError> {
    let is_stopped =
        |node: &&Node| started.iter().all(|(name, _)| *name != node.name) && process::running(node).is_none();
    let stopped: Vec<&Node> = layout.nodes.iter().filter(is_stopped).collect();
    for node in &stopped {
        check_ports(node)?;
    }
    for node in stopped {
        if !node.has_data() {
            node.mark(Marker::Joining, true)?;
            node.mark(Marker::Removed, false)?;
        }
        started.push((node.name.clone(), process::start(node)?));
    }
    Ok(())
}

/// Reports early, and by name, that another program uses a node's port. A process that was just
/// killed holds its ports for a moment, so this waits a little.
fn check_ports(node: &Node) -> Result<(), ClusterError> {
    let config = &node.config;
    for (address, option) in [
        (config.amqp.listen, "amqp.listen"),
        (config.http.listen, "http.listen"),
        (config.peer.listen, "peer.listen"),
        (config.membership.listen, "membership.listen"),
    ] {
        let deadline = Instant::now() + PORT_RELEASE_TIMEOUT;
        while let Err(error) = std::net::TcpListener::bind(address) {
            if error.kind() != std::io::ErrorKind::AddrInUse || Instant::now() > deadline {
                return Err(ClusterError::AddressInUse { node: node.name.clone(), address, option, error });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

fn why_not_ready(agent: &ureq::Agent, node: &Node) -> Option<String> {
    let text = match agent.get(format!("{}/health", node.url())).call() {
        Ok(response) if response.status().is_success() => return None,
        response => response.and_then(|mut response| response.body_mut().read_to_string()),
    };
    Some(match text {
        Ok(text) => serde_json::from_str::<ErrorBody>(&text).map_or(text, |body| body.reason),
        Err(error) => error.to_string(),
    })
}
