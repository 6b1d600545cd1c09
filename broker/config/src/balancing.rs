//! The options for moving replicas between nodes.

use serde::{Deserialize, Serialize};

use crate::units::{Period, Size};

/// `[balancing]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct BalancingConfig {
    /// Whether a rebalance starts automatically after a node has joined.
    pub automatic: bool,
    /// Whether leaders return to their nodes after a fault, a restart or a drain.
    pub return_leaders: bool,
    /// How long no node must have joined, left or restarted before either starts.
    pub delay: Period,
    /// The rebalance starts only if a node differs from the mean by more than this many percent.
    pub threshold: u32,
    /// How long a node may be down before its replicas are rebuilt elsewhere; 0 = never.
    pub rebuild_after: Period,
    /// Bytes per second that this node sends to new replicas, unless a command sets a limit; 0 = unlimited.
    pub bandwidth: Size,
    /// How long a replica that has moved off this node stays on its disk; 0 = not at all.
    pub retain_moved: Period,
}

impl Default for BalancingConfig {
    fn default() -> Self {
        Self {
            automatic: false,
            return_leaders: true,
            delay: Period::secs(60),
            threshold: 20,
            rebuild_after: Period::secs(30 * 60),
            bandwidth: Size::bytes(0),
            retain_moved: Period::secs(60 * 60),
        }
    }
}
