//! The commands that scripts use to wait for a node on another machine. They authenticate with the cookie at the node's
//! membership port, which only reports whether the broker runs.

use std::time::Instant;

use crate::command::Command;
use crate::commands::lifecycle::PEER_GRACE;
use crate::context::Context;
use crate::error::{Error, Result};

/// Contacts the named node, with a cookie from the command line or else the configured one. Returns whether the node
/// reaches a majority of its cluster, or why it does not answer.
pub type Greet = fn(node: &str, cookie: Option<&str>) -> std::result::Result<bool, String>;

/// Whether the command is one of these, and `--node` names a node that has no socket here.
pub(crate) fn applies(command: &Command, node: &crate::node::Node) -> bool {
    ["ping", "status", "await_startup"].contains(&command.name()) && node.is_on_another_host && !node.socket().exists()
}

/// Runs the command. Returns `None` if the node turns out to be on this machine.
pub(crate) fn run(command: &Command, context: &Context) -> Option<Result> {
    let name = &context.status.name;
    let greet = || (context.greet)(name, context.arguments.option("erlang-cookie"));
    if command.name() != "await_startup" {
        let text = match command.name() {
            "ping" => "Ping succeeded",
            _ => "Node {node} is running on another machine. Run the command there for its full status.",
        };
        let unreachable = |why| Error::Unreachable(format!("Unable to perform an operation on node '{name}': {why}"));
        return Some(greet().map_err(unreachable).and_then(|_| context.report(text)));
    }
    let (mut answers_since, mut reason) = (None, String::new());
    let started = context.wait(|| {
        if context.node.socket().exists() {
            return Ok(Some(false));
        }
        let answer = greet();
        answers_since = answer.is_ok().then(|| answers_since.unwrap_or_else(Instant::now));
        reason = answer.clone().err().unwrap_or_else(|| "it has no majority".to_owned());
        // Like the local command, this accepts a node that awaits its peers.
        Ok((answer == Ok(true) || answers_since.is_some_and(|since| since.elapsed() >= PEER_GRACE)).then_some(true))
    });
    let seconds = context.timeout.as_secs();
    match started {
        Ok(Some(is_remote)) => is_remote.then_some(Ok(())),
        Ok(None) => Some(Err(Error::Timeout(format!("The node did not start within {seconds} seconds: {reason}")))),
        Err(error) => Some(Err(error)),
    }
}
