//! Describes the findings of the health model to operators, as alarms of the nodes concerned.

use std::fmt;
use std::mem::discriminant;
use std::time::Duration;

use serde::Deserialize;
use warren_catalog::State;
use warren_catalog::health::{Finding, Impairment, Port, Symptom};
use warren_types::NodeId;

use super::{Observation, whole_micros};
use crate::core::Core;
use crate::raft::machine::Catalog;
use crate::{DISK_ALARM, MEMORY_ALARM};

/// A fault that this node finds in a node. The API and the log show it as `kind: description`.
pub(crate) struct Alarm {
    node: NodeId,
    kind: AlarmKind,
    description: String,
}

impl Alarm {
    /// The node that has the fault.
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    fn of_finding(finding: &Finding, state: &State) -> Self {
        Self { node: finding.node, kind: AlarmKind::of(finding.symptom), description: describe(finding, state) }
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind.name(), self.description)
    }
}

#[derive(Clone, Copy)]
enum AlarmKind {
    SlowDisk,
    CpuStarvation,
    NoLease,
    Unreachable,
    SlowNetwork,
    /// The catalog records an impairment for which this node sees no symptom.
    Impaired(Impairment),
}

impl AlarmKind {
    const fn of(symptom: Symptom) -> Self {
        match symptom {
            Symptom::SlowDisk { .. } => Self::SlowDisk,
            Symptom::Starved { .. } => Self::CpuStarvation,
            Symptom::NoLease => Self::NoLease,
            Symptom::Unreachable { .. } | Symptom::DropsLargePackets { .. } => Self::Unreachable,
            Symptom::Lossy { .. } | Symptom::SlowLink { .. } => Self::SlowNetwork,
        }
    }

    /// The name in the API.
    const fn name(self) -> &'static str {
        match self {
            Self::SlowDisk => "slow-disk",
            Self::CpuStarvation => "cpu-starvation",
            Self::NoLease => "no-lease",
            Self::Unreachable => "unreachable",
            Self::SlowNetwork => "slow-network",
            Self::Impaired(impairment) => impairment.name(),
        }
    }
}

/// An alarm that a node has raised about itself. Gossip carries it as text.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub(crate) enum GossipedAlarm {
    Memory,
    Disk,
    /// Any other alarm, including those of other releases. It is only displayed.
    Other(String),
}

impl GossipedAlarm {
    /// Whether the node lacks the memory or disk space for new replicas.
    pub(crate) const fn is_resource_alarm(&self) -> bool {
        matches!(self, Self::Memory | Self::Disk)
    }
}

impl From<String> for GossipedAlarm {
    fn from(text: String) -> Self {
        match text.as_str() {
            MEMORY_ALARM => Self::Memory,
            DISK_ALARM => Self::Disk,
            _ => Self::Other(text),
        }
    }
}

impl fmt::Display for GossipedAlarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Memory => MEMORY_ALARM,
            Self::Disk => DISK_ALARM,
            Self::Other(text) => text,
        })
    }
}

impl Core {
    /// The alarms that follow from the health of the nodes.
    pub(crate) fn health_alarms(&self) -> Vec<Alarm> {
        let latest = self.health.latest();
        let sees_majority = self.sees_majority();
        let state = self.catalog.state();
        let mut alarms = Vec::new();
        for finding in &latest.assessment.findings {
            alarms.push(Alarm::of_finding(finding, &state));
        }
        for peer in latest.unheard() {
            let own = state.name_of(self.node());
            let theirs = state.name_of(peer);
            let port = ports(peer, Port::Membership, &state);
            alarms.push(Alarm {
                node: if sees_majority { peer } else { self.node() },
                kind: AlarmKind::Unreachable,
                description: format!("{own} receives no gossip from {theirs} on UDP {port}"),
            });
        }
        // This node may not have reached the controller's conclusion yet.
        for (process, impairment) in state.impairments().iter().filter(|(_, it)| **it != Impairment::Down) {
            if alarms.iter().all(|alarm| alarm.node != process.node) {
                let name = state.name_of(process.node);
                alarms.push(Alarm {
                    node: process.node,
                    kind: AlarmKind::Impaired(*impairment),
                    description: format!("{name} gets its roles back when it has been healthy for a while"),
                });
            }
        }
        alarms
    }

    /// What this node's own measurements show to be wrong with it.
    pub(crate) fn own_faults(&self) -> Option<String> {
        let own_alarms = self.health_alarms().into_iter().filter(|alarm| alarm.node == self.node());
        let descriptions: Vec<String> = own_alarms.map(|alarm| alarm.description).collect();
        if descriptions.is_empty() {
            return self.excess_latency();
        }
        Some(descriptions.join("; "))
    }

    /// A lease takes two round trips, and must arrive before the next one is due.
    fn excess_latency(&self) -> Option<String> {
        let report = self.own_report();
        let nearest = report.paths.values().filter_map(|path| path.round_trip()).min()?;
        if nearest <= self.config.timing.renewal() {
            return None;
        }
        let delay = self.health.latest().longest_delay();
        if delay >= whole_micros(nearest / 2) {
            return Some(format!("the nodes wait for a CPU, which delays their messages by up to {}", millis(delay)));
        }
        Some(format!("the latency between the nodes, {} or more, is too high for cluster.lease", millis(nearest)))
    }
}

/// Logs the findings that have appeared, and the end of the last one.
pub(super) fn log_changes(catalog: &Catalog, before: &Observation, now: &Observation) {
    let before = &before.assessment.findings;
    let now = &now.assessment.findings;
    let is_like = |one: &Finding, other: &Finding| {
        one.node == other.node && discriminant(&one.symptom) == discriminant(&other.symptom)
    };
    for finding in now.iter().filter(|finding| !before.iter().any(|known| is_like(known, finding))) {
        tracing::warn!("{}", Alarm::of_finding(finding, &catalog.state()));
    }
    if now.is_empty() && !before.is_empty() {
        tracing::info!("all live nodes are healthy again");
    }
}

fn describe(Finding { node, symptom }: &Finding, state: &State) -> String {
    let own = state.name_of(*node);
    let between = |peer: NodeId| format!("between {own} and {}", state.name_of(peer));
    match *symptom {
        Symptom::SlowDisk { sync, usual } => {
            format!("{own} syncs in {}, the others in {}", millis(sync), millis(usual))
        }
        Symptom::Starved { delay } => format!("{own} repeatedly waits {} for a CPU", millis(delay)),
        Symptom::NoLease => format!("{own} gets no lease from the catalog leader"),
        Symptom::Unreachable { peer, port } => {
            format!("{own} cannot communicate with {} on {}", state.name_of(peer), ports(peer, port, state))
        }
        Symptom::DropsLargePackets { peer } => {
            format!("large packets {} are lost, as with a wrong MTU", between(peer))
        }
        Symptom::Lossy { peer, percent } => {
            let port = ports(peer, Port::Membership, state);
            format!("{percent}% of the exchanges {} on UDP {port} are lost", between(peer))
        }
        Symptom::SlowLink { peer, round_trip, usual } => {
            format!("the latency {} is {}, between the others {}", between(peer), millis(round_trip), millis(usual))
        }
    }
}

fn ports(node: NodeId, port: Port, state: &State) -> String {
    let addresses = state.node(node).map(|node| &node.addresses);
    let replication = addresses.map_or("?", |addresses| port_of(&addresses.peer));
    let membership = addresses.map_or("?", |addresses| port_of(&addresses.gossip));
    match port {
        Port::Replication => format!("port {replication}"),
        Port::Membership => format!("port {membership}"),
        Port::Both => format!("ports {replication} and {membership}"),
    }
}

fn port_of(address: &str) -> &str {
    address.rsplit(':').next().unwrap_or(address)
}

/// Formats a duration in milliseconds, rounded up.
fn millis(duration: Duration) -> String {
    format!("{} ms", duration.as_micros().div_ceil(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossiped_alarms_keep_their_text() {
        for (text, is_resource_alarm) in [("memory", true), ("disk", true), ("disk: unknown to this release", false)] {
            let alarm = GossipedAlarm::from(text.to_owned());
            assert_eq!(alarm.to_string(), text);
            assert_eq!(alarm.is_resource_alarm(), is_resource_alarm);
        }
    }
}
