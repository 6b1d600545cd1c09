//! The process after `rabbitmqctl stop_app`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tracing::info;
use warren_config::Config;
use warren_http_client::model::{Operated, Operation};
use warren_http_server::OperationRequest;
use warren_store::DirectoryLock;

use super::{LifecycleError, Next, join, open_socket, refusal, refused_join, reset};
use crate::{Boxed, NodeError, control_port};

/// The settings of a stopped process. They are those of the broker's last run, because the configuration may be
/// invalid while an operator edits it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stopped {
    name: String,
    data: PathBuf,
    socket: PathBuf,
    /// The process's pid file.
    pub pid_file: Option<PathBuf>,
}

impl Stopped {
    /// The settings for a node; `None` if it has no control socket.
    #[must_use]
    pub fn of(config: &Config) -> Option<Self> {
        let node = &config.node;
        let socket = config.control.socket.clone()?;
        Some(Self { name: node.name.clone(), data: node.data.clone(), socket, pid_file: node.pid_file.clone() })
    }
}

/// Holds the control socket and the data directory, and carries out one operation at a time, until the operator starts
/// the broker or `signal` ends the process. `load` reads the current configuration.
///
/// # Errors
/// Another process has taken the socket or the directory.
pub async fn hold(
    stopped: &Stopped,
    load: &dyn Fn() -> Result<Config, String>,
    mut signal: Boxed<()>,
) -> Result<Next, NodeError> {
    let lock = DirectoryLock::acquire(&stopped.data)?;
    let (operations, mut requests) = mpsc::channel(1);
    let mut socket = open_socket(&stopped.socket, &stopped.name, &stopped.data, true, operations)?;
    info!("the broker is stopped; `rabbitmqctl start_app` starts it");
    let current = || {
        let config = load().map_err(LifecycleError::Refused)?;
        if (&config.node.name, &config.node.data) != (&stopped.name, &stopped.data) {
            let text = "the node's name or data directory has changed in the configuration; restart the process";
            return Err(LifecycleError::Refused(text.to_owned()));
        }
        Ok(config)
    };
    if let Ok(config) = current() {
        control_port::open(&mut socket, &config);
    }
    let serve = async {
        while let Some(OperationRequest { operation, reply }) = requests.recv().await {
            let (command, result) = match &operation {
                Operation::Stop => ("stop", Ok(Operated::Done)),
                Operation::StopApp => ("stop_app", Ok(Operated::Unchanged)),
                Operation::StartApp => {
                    ("start_app", current().and_then(|config| refused_join::check(&config)).map(|()| Operated::Done))
                }
                Operation::Reset => ("reset", async { reset::leave(&current()?, &lock).await }.await),
                Operation::ForceReset => ("force_reset", reset::force(&stopped.data, &lock)),
                Operation::CheckJoin(other) => {
                    ("join_cluster", async { join::find(&current()?, other).await.map(|_| Operated::Done) }.await)
                }
                Operation::Join(other) => ("join_cluster", async { join::run(current()?, other, &lock).await }.await),
            };
            let result = result.map_err(|error| refusal(command, &error));
            if result == Ok(Operated::Done) {
                info!("{command} succeeded on the control socket");
            }
            let is_done = result.is_ok();
            // The operator may have stopped waiting.
            let _ = reply.send(result);
            match operation {
                Operation::Stop => break,
                Operation::StartApp if is_done => return Ok(Next::Start),
                _ => lock.renew()?,
            }
        }
        Ok(Next::Exit)
    };
    tokio::select! {
        next = serve => next,
        // The next start completes an interrupted reset.
        () = &mut signal => Ok(Next::Exit),
    }
}
