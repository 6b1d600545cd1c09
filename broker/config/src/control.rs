//! The control socket, through which `rabbitmqctl` and its siblings reach a node on their own machine.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// `[control]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ControlConfig {
    /// The Unix socket that serves the HTTP API without a login; absent = no socket.
    pub socket: Option<PathBuf>,
}
