//! The control socket and the control port, through which `rabbitmqctl` and its siblings reach a node.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::rabbitmq::plugins::Plugins;
use crate::{SourceError, SourceFile};

/// The control ports that the nodes of a host share, and at which commands look for a node. The first is RabbitMQ's.
pub const SHARED_PORTS: Range<u16> = 25672..25688;

/// The ports that stand in for the control port `port`, in the order in which they are tried.
pub fn ports_from(port: u16) -> impl Iterator<Item = u16> {
    std::iter::once(port).chain(SHARED_PORTS.filter(move |other| *other != port))
}

/// `[control]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ControlConfig {
    /// The Unix socket that serves the HTTP API without a login; absent = no socket.
    pub socket: Option<PathBuf>,
    /// The address that serves the same to callers with the cluster secret; absent = no port.
    pub listen: Option<SocketAddr>,
    /// The plugins that can be enabled and disabled through the socket. Not an option: only `rabbitmq-server` sets it.
    #[serde(skip)]
    pub plugins: Option<Plugins>,
}

/// The control socket that a configuration file sets. The file's other options are not checked, since they may
/// depend on the node's environment.
///
/// # Errors
/// The file is unreadable or not TOML.
pub fn socket_in(file: &Path) -> Result<Option<PathBuf>, SourceError> {
    let source = SourceFile::read(file)?;
    let socket = source.values().get("control").and_then(|section| section.find_ref("socket")?.as_str());
    Ok(socket.map(|socket| file.parent().unwrap_or(Path::new("")).join(socket)))
}
