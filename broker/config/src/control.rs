//! The control socket, through which `rabbitmqctl` and its siblings reach a node on their own machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The default of `RABBITMQ_MNESIA_BASE`.
const MNESIA_BASE: &str = "/var/lib/rabbitmq/mnesia";

/// `[control]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ControlConfig {
    /// The Unix socket that serves the HTTP API without a login; absent = no socket.
    pub socket: Option<PathBuf>,
}

/// The control socket of the node `name` in compatible mode. The server and the commands both derive it
/// from the `RABBITMQ_*` variables in `environment`.
#[must_use]
pub fn rabbitmq_socket(environment: &BTreeMap<String, String>, name: &str) -> PathBuf {
    let base = environment.get("RABBITMQ_MNESIA_BASE").filter(|base| !base.is_empty());
    Path::new(base.map_or(MNESIA_BASE, String::as_str)).join(format!("{name}.sock"))
}
