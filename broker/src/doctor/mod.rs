//! `warren doctor`: looks for what could go wrong with a node on this machine. It needs only the node's
//! configuration, so it works before the first start, and it changes nothing.
//!
//! - `ports.rs`: whether the node's ports are free, and who has them; whether the node runs
//! - `peers.rs`: the other nodes: names, ports, the cluster's secret, clocks
//! - `disk.rs`: the data directory and its disk; `machine.rs`: open files and memory
//! - `secrets.rs`: certificates, and who can read what
//! - `settings.rs`: settings that have no effect
//! - `bucket.rs`: access to the bucket, and policies that need one

mod bucket;
mod disk;
mod machine;
mod peers;
mod ports;
mod secrets;
mod settings;

use serde::Serialize;
use warren_config::Config;

pub(crate) use ports::local_client;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Grade {
    /// The check passed.
    Ok,
    /// The node can run, but needs attention.
    Warning,
    /// The node cannot run, or cannot keep its guarantees.
    Problem,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The subject, in one word.
    pub about: &'static str,
    /// The severity.
    pub grade: Grade,
    /// The description.
    pub says: String,
    /// The recommended fix.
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

/// Runs all checks for a node with this configuration.
#[must_use]
pub fn examine(config: &Config) -> Vec<Finding> {
    let (ports, process) = ports::check(config);
    [
        ports,
        peers::check(config),
        machine::check(config, process),
        disk::check(config),
        secrets::check(config),
        bucket::check(config),
        settings::check(config),
    ]
    .concat()
}
