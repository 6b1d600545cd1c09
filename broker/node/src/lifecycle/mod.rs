//! The life cycle of a node, as `rabbitmqctl` controls it through the control socket.
//!
//! A process either runs the broker, or is *stopped*: it then holds only the control socket and the lock on the data
//! directory. It changes between the two by re-executing the program, so that nothing of the broker survives.
//!
//! - `stopped.rs`: the stopped process; `reset.rs` and `join.rs`: its operations
//! - `record.rs`: the cluster's names and addresses, which are stored with the data
//! - `refused_join.rs`: keeps a node that could not join from serving alone
//! - `ports.rs`: the ports of a node without peer discovery

mod join;
mod ports;
mod record;
mod refused_join;
mod reset;
mod stopped;

use std::io;
use std::path::{Path, PathBuf};

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::info;
use warren_config::Config;
use warren_http_client::model::{Operated, Operation};
use warren_http_server::{ControlSocket, OperationRequest};
use warren_membership::{MembershipError, ResignError};
use warren_store::StoreError;

use crate::{Boxed, LogLines, NodeError, control_port};
use record::Record;
pub(crate) use record::remember_peers;
pub use stopped::{Stopped, hold};

/// The next step of the process after the node, or the stopped process, has ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// It exits.
    Exit,
    /// It continues as a stopped process.
    Stop,
    /// It starts the broker.
    Start,
}

/// Why a node cannot be reset or joined, or cannot use the result.
#[derive(Debug, thiserror::Error)]
pub enum LifecycleError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The stored catalog cannot be used.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// A file in the data directory cannot be used.
    #[error("{}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The cluster has not released the node.
    #[error(
        "the node cannot leave its cluster, and keeps its data: {0}. `rabbitmqctl force_reset` deletes the data \
         regardless"
    )]
    Resign(#[from] ResignError),
    /// The configuration or the node's state does not allow the operation. The text includes the fix.
    #[error("{0}")]
    Refused(String),
}

impl LifecycleError {
    fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::File { path: path.to_owned(), error }
    }
}

/// Runs the broker until `signal` or the operator stops it.
pub(crate) async fn run(
    mut config: Config,
    log: LogLines,
    on_serving: Box<dyn FnOnce()>,
    signal: Boxed<()>,
) -> Result<Next, NodeError> {
    match refused_join::check(&config) {
        Err(LifecycleError::Refused(reason)) => {
            tracing::error!("{reason}");
            return Ok(Next::Stop);
        }
        checked => checked?,
    }
    let (operations, mut requests) = mpsc::channel(1);
    // Declared first, so that the socket disappears last: `rabbitmqctl shutdown` waits for that.
    let path = config.control.socket.as_deref();
    let socket = path.map(|path| open_socket(path, &config.node.name, &config.node.data, false, operations));
    let mut socket = socket.transpose()?;
    socket.iter_mut().for_each(|socket| control_port::open(socket, &config));
    let stop = CancellationToken::new();
    let mut signal = std::pin::pin!(stop.run_until_cancelled(signal));
    let _ports = tokio::select! {
        prepared = async {
            reset::resume(&config).await?;
            join::refresh(&config).await?;
            configure(&mut config).await
        } => prepared?,
        _ = &mut signal => return Ok(Next::Exit),
    };
    let own = config.clone();
    let stopped = Box::pin(stop.clone().cancelled_owned());
    let mut serving = Box::pin(crate::serve::serve(config, log, on_serving, socket.as_mut(), stopped));
    let mut next = Next::Exit;
    let mut checks = JoinSet::new();
    loop {
        let OperationRequest { operation, reply } = tokio::select! {
            ended = &mut serving => return ended.map(|()| next),
            _ = &mut signal, if !stop.is_cancelled() => {
                stop.cancel();
                continue;
            }
            Some(_) = checks.join_next() => continue,
            Some(request) = requests.recv() => request,
        };
        let result = match operation {
            Operation::Stop => {
                info!("received a stop request on the control socket, shutting down");
                next = Next::Exit;
                stop.cancel();
                Ok(Operated::Done)
            }
            Operation::StopApp if next == Next::Stop => Ok(Operated::Unchanged),
            _ if stop.is_cancelled() => Err("the node is shutting down".to_owned()),
            Operation::StopApp => {
                info!("received stop_app on the control socket, stopping the broker");
                next = Next::Stop;
                stop.cancel();
                Ok(Operated::Done)
            }
            Operation::StartApp => Ok(Operated::Unchanged),
            // The join itself is refused, after the command has stopped the broker.
            Operation::CheckJoin(_) if own.cluster.joining.has_weak_cookie => Ok(Operated::Done),
            Operation::CheckJoin(other) => {
                let config = own.clone();
                checks.spawn(warren_tasks::isolated(async move {
                    let found = join::find(&config, &other).await.map(|_| Operated::Done);
                    let _ = reply.send(found.map_err(|error| refusal("join_cluster", &error)));
                }));
                continue;
            }
            Operation::Reset | Operation::ForceReset | Operation::Join(_) => {
                Err("the broker is running; stop it with `rabbitmqctl stop_app`".to_owned())
            }
        };
        // The operator may have stopped waiting.
        let _ = reply.send(result);
    }
}

/// Adds the stored membership to a configuration, and reserves the node's ports until the result is dropped.
async fn configure(config: &mut Config) -> Result<Option<ports::Reservation>, LifecycleError> {
    let record = Record::read(&config.node.data)?;
    record.apply(config)?;
    Ok(ports::pick(config, record.port).await)
}

/// Logs a failed command as well, because many scripts discard its output and continue.
fn refusal(command: &str, error: &LifecycleError) -> String {
    tracing::error!("{command} failed: {error}");
    error.to_string()
}

fn open_socket(
    path: &Path,
    node: &str,
    data: &Path,
    is_stopped: bool,
    operations: mpsc::Sender<OperationRequest>,
) -> Result<ControlSocket, NodeError> {
    let failed = |error| NodeError::Address { option: "control.socket", value: path.display().to_string(), error };
    ControlSocket::open(path, node, data, is_stopped, operations).map_err(failed)
}
