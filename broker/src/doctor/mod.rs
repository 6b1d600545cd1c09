//! `warren doctor`: looks for what could go wrong with a node on this machine. It needs only the node's
//! configuration, so it works before the first start, and it changes nothing.
//!
//! - `ports.rs`: whether the node's ports are free, and who has them; whether the node runs
//! - `peers.rs`: the other nodes: names, ports, the cluster's secret, clocks
//! - `disk.rs`: the data directory and its disk; `machine.rs`: open files and memory
//! - `secrets.rs`: certificates, and who can read what

mod disk;
mod machine;
mod peers;
mod ports;
mod secrets;

use serde::Serialize;
use warren_config::Config;

/// How good something is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Grade {
    /// As it should be.
    Ok,
    /// The node can work, and somebody should know this.
    Warning,
    /// The node cannot work, or cannot keep what it promises.
    Problem,
}

/// Something that was looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// What it is about, in a word.
    pub about: &'static str,
    /// How good it is.
    pub grade: Grade,
    /// What was found.
    pub says: String,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

impl Finding {
    fn ok(about: &'static str, says: impl Into<String>) -> Self {
        Self { about, grade: Grade::Ok, says: says.into(), advice: None }
    }

    fn warning(about: &'static str, says: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { about, grade: Grade::Warning, says: says.into(), advice: Some(advice.into()) }
    }

    fn problem(about: &'static str, says: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { grade: Grade::Problem, ..Self::warning(about, says, advice) }
    }
}

/// Looks at everything that a node with this configuration needs.
#[must_use]
pub fn examine(config: &Config) -> Vec<Finding> {
    let (ports, process) = ports::look(config);
    [ports, peers::look(config), machine::look(config, process), disk::look(config), secrets::look(config)].concat()
}
