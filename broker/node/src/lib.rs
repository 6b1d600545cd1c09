//! One node: puts its parts together, and starts and stops them in order.
//!
//! - `serve.rs` has that order; `sockets.rs` binds the ports, and `assembly.rs` creates the parts
//! - `events.rs` passes on changes of the catalog, gossip, leases and connections to routes and
//!   shards
//! - `catalog_requests.rs` passes on shards' requests to the catalog
//! - `handle.rs` is the node as protocols and services see it; `services.rs` starts the services
//! - `clients.rs` reports on this node's clients to the others, and disconnects those that have
//!   to go; `outage.rs` sends them away while the node cannot serve
//! - `data_directory.rs` opens the data directory; `settings.rs` turns the configuration into the parts'
//!   settings; `rules.rs` compiles queues' rules
//! - `alarms.rs` watches memory and disk, `lag.rs` backups at `max-lag`, `file_limit.rs` the number of
//!   open files, and `incidents.rs` the unacknowledged incidents
//! - `protocols.rs` binds the optional protocols and creates handlers; `listeners.rs` opens and closes all of them
//! - `supervisor.rs` restarts the node after a panic; `exit_record.rs` tells the next process how this one ended
//! - `runtime.rs` applies the settings that the local operator changes
//! - `lifecycle/` stops, starts, resets and joins the node for `rabbitmqctl`
//! - `addresses.rs` resolves and follows the node's advertised names; `ignored_settings.rs` finds settings without effect
//! - `readiness.rs` decides whether a node without a majority reports ready
//! - `first_start.rs` imports definitions and sets up a new cluster; `log.rs` publishes the log to its exchange

mod addresses;
mod alarms;
mod archive_alarm;
mod assembly;
mod catalog_requests;
mod clients;
mod control_port;
mod data_directory;
mod events;
mod exit_record;
mod file_limit;
mod first_start;
mod growth;
mod handle;
mod ignored_settings;
mod incidents;
mod lag;
pub mod lifecycle;
mod listeners;
mod log;
mod memory;
mod outage;
mod protocols;
mod readiness;
mod rules;
mod runtime;
mod serve;
mod services;
mod settings;
mod sockets;
mod supervisor;
mod tasks;
mod test_aids;
mod usage;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use warren_broker::shard::StartError;
use warren_config::{Config, Origins};
use warren_membership::MembershipError;
use warren_store::{StoreError, is_shortage, is_table_damage};

pub use alarms::{free, memory};
pub use log::{LogControl, LogLines, LogTap};
pub use memory::{OversizedLimit, oversized_limits};
pub use settings::{open_bucket, trust};

/// Why a node did not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The queues in it cannot be used, or there is no thread for them.
    #[error(transparent)]
    Shards(#[from] StartError),
    /// The node could not join the cluster.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// An address in the configuration cannot be used.
    #[error("{option} = {value}: {error}")]
    Address {
        /// The option.
        option: &'static str,
        /// Its value.
        value: String,
        /// The cause.
        error: io::Error,
    },
    /// The peers can no longer reach the node at the address that it has announced.
    #[error("the address of {name} has changed from {old} to {new}")]
    AddressChanged {
        /// The advertised name.
        name: String,
        /// The announced address.
        old: IpAddr,
        /// The address that replaces it.
        new: IpAddr,
    },
    /// The cluster's secret cannot be used.
    #[error("cluster.secret-file: {0}")]
    Secret(io::Error),
    /// One of the listeners failed.
    #[error("{0}")]
    Listener(#[from] io::Error),
    /// The first administrator could not be made.
    #[error("cannot create the default user: {0}")]
    FirstUser(String),
    /// A configured global parameter cannot be stored.
    #[error("cannot store the global parameter {0}: {1}")]
    Parameter(&'static str, warren_membership::ProposeError),
    /// The definitions cannot be imported.
    #[error("cluster.definitions: {}: {reason}", file.display())]
    Definitions {
        /// The file.
        file: PathBuf,
        /// Its errors, or why it cannot be read.
        reason: String,
    },
    /// The node's stored membership cannot be used.
    #[error(transparent)]
    Lifecycle(#[from] lifecycle::LifecycleError),
    /// An option is invalid, or an error was traced to the setting that causes it.
    #[error("{0}")]
    Setting(String),
    /// The node's part in the catalog failed while it ran.
    #[error("the catalog on this node failed: {0}")]
    Catalog(String),
    /// The server for the other nodes ended.
    #[error("the inter-node server stopped: {0}")]
    PeerServer(String),
}

impl NodeError {
    /// Adds the user's file, line and key to an error that a setting causes.
    fn located(self, origins: &Origins) -> Self {
        use NodeError::{Address, Definitions, FirstUser, Listener, Secret, Setting};
        let is_configured =
            matches!(self, Address { .. } | Definitions { .. } | FirstUser(_) | Listener(_) | Secret(_) | Setting(_));
        let located = origins.locate(&self.to_string()).filter(|_| is_configured && !self.is_restartable());
        located.map_or(self, Setting)
    }

    /// Whether running the program again may help, at once or when the machine has more of some
    /// resource.
    #[must_use]
    pub fn is_restartable(&self) -> bool {
        matches!(self, Self::Membership(MembershipError::DiskReset) | Self::AddressChanged { .. })
            || is_shortage(self)
            // A start replaces a damaged table, unless the damage keeps the store from opening.
            || is_table_damage(self) && !matches!(self, Self::Store(StoreError::Unusable { .. }))
    }
}

/// Runs a node until `stop`, then hands over its work before it ends, so that clients need not wait
/// for an election. `on_serving` is called when the definitions are imported and clients can log in.
///
/// # Errors
/// If it cannot start, or cannot continue.
pub fn run(
    config: Config,
    log: LogLines,
    on_serving: Box<dyn FnOnce()>,
    stop: Boxed<()>,
) -> Boxed<Result<lifecycle::Next, NodeError>> {
    // An `async fn` is compiled in the crate that awaits it. The box keeps the node's tasks out of the command line's crate.
    let origins = config.origins.clone();
    let node = warren_tasks::supervised("node", lifecycle::run(config, log, on_serving, stop));
    Box::pin(async move { node.await.map_err(|error| error.located(&origins)) })
}

type Boxed<T> = std::pin::Pin<Box<dyn Future<Output = T>>>;
