//! Starts the stopped nodes of a local cluster and waits until all are ready.

use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

use warren_config::Period;
use warren_http_client::model::ErrorBody;

use crate::process::{self, POLL_INTERVAL};
use crate::{ClusterError, Interrupts, Layout, Node};

/// How long a killed process may take to release its ports.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Starts the stopped nodes and waits until all are ready. Returns `None` if interrupted. Nodes keep
/// running in every case.
///
/// # Errors
/// A port is in use, a node exits, or `timeout` passes.
pub fn start(layout: &Layout, timeout: Period, interrupts: &Interrupts) -> Result<Option<Started>, ClusterError> {
    let mut started = Vec::new();
    start_stopped(layout, &mut started)?;
    let agent = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .timeout_global(Some(Duration::from_secs(2)))
        .build()
        .new_agent();
    let deadline = Instant::now() + timeout.get();
    let mut waiting: Vec<&Node> = layout.nodes.iter().collect();
    let mut last_reason = String::new();
    while interrupts.count() == 0 {
        for (name, child) in &mut started {
            if let (Ok(Some(status)), Some(node)) = (child.try_wait(), layout.nodes.iter().find(|n| n.name == *name)) {
                let (log, tail) = (node.log_file(), process::log_tail(node, 10));
                return Err(ClusterError::Exited { node: name.clone(), how: status.to_string(), log, tail });
            }
        }
        // A node that was just killed seems to run for a moment, so this is checked again.
        start_stopped(layout, &mut started)?;
        waiting.retain(|node| match why_not_ready(&agent, node) {
            None => false,
            Some(reason) => {
                last_reason = format!("{}: {reason}", node.name);
                true
            }
        });
        if waiting.is_empty() {
            return Ok(Some(Started(started)));
        }
        if Instant::now() > deadline {
            return Err(ClusterError::Timeout { waited: timeout, what: last_reason });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(None)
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
