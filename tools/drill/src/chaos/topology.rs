//! The clusters that the chaos drill runs on, and their policies.

use std::fmt::{self, Write};

use serde::{Deserialize, Serialize};

use super::workload::{OFFLOADED, PROBE};

/// The placements that a cluster alternates between. Each confirms on two disks, and fits any three nodes.
const PLACEMENTS: [&str; 7] = [
    "replicas = 3, min-in-sync = 2",
    "replicas = 'all', min-in-sync = 'majority'",
    "replicas = 2, min-in-sync = 2",
    "replicas = ['node-1', 'node-2'], min-in-sync = 2",
    "replicas = ['node-2', 'node-3'], min-in-sync = 2, leaders = 'first'",
    "replicas = ['node-3', 'node-1'], min-in-sync = 2",
    "replicas = 3, min-in-sync = 2, leaders = 'client-local'",
];
/// The name of the policy that matches all queues.
pub(super) const MAIN_POLICY: &str = "main";
/// The prefix of the queues that are on all nodes with `min-in-sync = 1`, as under RabbitMQ's `ha-mode: all`.
pub(super) const MIN_ONE: &str = "min-one";

/// The nodes and their mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topology {
    /// Three mirrors. Nodes join and leave.
    ThreeNodes,
    /// Five mirrors. Nodes join and leave.
    FiveNodes,
    /// Two mirrors and a witness.
    Witness,
    /// A primary, a backup and a witness.
    PrimaryBackup,
    /// Two sites with a shovel, a shared queue, and an exchange that is shared or federated.
    Sites,
    /// An active site and its standby.
    Standby,
    /// One node, only for disasters.
    SingleNode,
}

/// The variable parts of a site's policies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policies {
    pub(super) placement: usize,
    pub(super) partitions: u32,
    pub(super) is_federated: bool,
    pub(super) is_archived: bool,
}

impl fmt::Display for Topology {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

impl Topology {
    /// The topologies for runs without disasters.
    pub(super) const REDUNDANT: [Self; 6] =
        [Self::ThreeNodes, Self::FiveNodes, Self::Witness, Self::PrimaryBackup, Self::Sites, Self::Standby];

    /// The names of its clusters.
    pub(super) const fn sites(self) -> &'static [&'static str] {
        if matches!(self, Self::Sites | Self::Standby) { &["east", "west"] } else { &["east"] }
    }

    /// The initial number of nodes per site.
    pub(super) const fn nodes(self) -> usize {
        match self {
            Self::SingleNode => 1,
            Self::FiveNodes => 5,
            _ => 3,
        }
    }

    pub(super) const fn has_witness(self) -> bool {
        matches!(self, Self::Witness | Self::PrimaryBackup)
    }

    /// Whether a confirmed message must survive the loss of any one disk. A pair confirms on one while degraded.
    pub(super) const fn confirms_on_two_disks(self) -> bool {
        !self.has_witness()
    }

    /// The policy file of a site. `peer` has the URIs of the other site.
    pub(super) fn policy_file(self, site: usize, policies: Policies, peer: &[String]) -> String {
        let mirror = format!("mirror = {{ {} }}", PLACEMENTS[policies.placement % PLACEMENTS.len()]);
        let mode = match self {
            Self::Witness => "mode = 'mirror'\nmirror = { replicas = 'all', min-in-sync = 1 }".to_owned(),
            Self::PrimaryBackup => {
                let fail_back = ["manual", "auto"][policies.placement % 2];
                let pair = format!("nodes = ['node-1', 'node-2'], min-in-sync = 1, fail-back = '{fail_back}'");
                format!("mode = 'primary-backup'\nprimary-backup = {{ {pair}, clients = 'any' }}")
            }
            _ => format!("mode = 'mirror'\n{mirror}"),
        };
        let archive = if policies.is_archived { "archive = true\n" } else { "" };
        let mut file = format!("[[policy]]\nname = '{MAIN_POLICY}'\npattern = '.*'\n{archive}{mode}\n");
        if policies.is_archived {
            let head = format!("[[policy]]\nname = '{OFFLOADED}'\npattern = '{OFFLOADED}$'\npriority = 1");
            let _ = writeln!(file, "{head}\n{archive}local-bytes = '64KiB'\n{mode}");
        }
        // Unlike some placements, this one can do without any one node.
        let probe = if self.has_witness() {
            mode.clone()
        } else {
            format!("mode = 'mirror'\nmirror = {{ {} }}", PLACEMENTS[1])
        };
        let _ = writeln!(file, "[[policy]]\nname = '{PROBE}'\npattern = '^{PROBE}'\npriority = 1\n{probe}");
        if matches!(self, Self::ThreeNodes | Self::FiveNodes) {
            let head = format!("[[policy]]\nname = '{MIN_ONE}'\npattern = '^{MIN_ONE}'\npriority = 1");
            let _ = writeln!(file, "{head}\nmode = 'mirror'\nmirror = {{ replicas = 'all', min-in-sync = 1 }}");
        }
        let mut add = |name: &str, target: &str, keys: &str| {
            let head =
                format!("[[policy]]\nname = '{name}'\npattern = '^{name}$'\napply-to = '{target}'\npriority = 1");
            let _ = writeln!(file, "{head}\n{keys}");
        };
        add("partitioned", "queues", &format!("partitions = {}\n{archive}{mode}", policies.partitions));
        if self == Self::Sites {
            let other = self.sites()[1 - site];
            let shared = |scope: &str| {
                let sites = format!("sites = [{{ name = '{other}', uri = {peer:?} }}]");
                format!("mode = 'multi-active'\nmulti-active = {{ scope = '{scope}', {sites} }}")
            };
            let federated = format!("mode = 'remote'\nremote = {{ federation-upstream = '{other}' }}");
            add("shared-exchange", "exchanges", &if policies.is_federated { federated } else { shared("exchange") });
            add("shared-queue", "queues", &format!("{}\n{mirror}", shared("queue")));
            if site == 0 {
                add("shovelled", "queues", &format!("mode = 'remote'\nremote.shovel.dest-uri = {peer:?}\n{mirror}"));
            }
        }
        file
    }
}
