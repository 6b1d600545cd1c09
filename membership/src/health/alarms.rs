//! Describes the findings of the health model to operators, as alarms of the nodes concerned.

use std::mem::discriminant;
use std::time::Duration;

use warren_catalog::State;
use warren_catalog::health::{Finding, Impairment, Path, Port, Symptom};
use warren_types::NodeId;

use super::Observation;
use crate::core::Core;

impl Core {
    /// The alarms that follow from the health of the nodes, each with its node.
    pub(crate) fn health_alarms(&self) -> Vec<(NodeId, String)> {
        let latest = self.health.latest();
        let sees_majority = self.sees_majority();
        let state = self.catalog.state();
        let found = latest.assessment.findings.iter().map(|finding| (finding.node, describe(finding, &state)));
        let unheard = latest.unheard().map(|peer| {
            let own = state.name_of(self.node());
            let theirs = state.name_of(peer);
            let port = ports(peer, Port::Membership, &state);
            let text = format!("unreachable: {own} receives no gossip from {theirs} on UDP {port}");
            (if sees_majority { peer } else { self.node() }, text)
        });
        let mut alarms: Vec<(NodeId, String)> = found.chain(unheard).collect();
        // This node may not have reached the controller's conclusion yet.
        for (process, impairment) in state.impairments().iter().filter(|(_, it)| **it != Impairment::Down) {
            if alarms.iter().all(|(node, _)| *node != process.node) {
                let kind = impairment.name();
                let name = state.name_of(process.node);
                alarms.push((
                    process.node,
                    format!("{kind}: {name} gets its roles back when it has been healthy for a while"),
                ));
            }
        }
        alarms
    }

    /// What this node's own measurements show to be wrong with it.
    pub(crate) fn own_faults(&self) -> Option<String> {
        let alarms = self.health_alarms().into_iter().filter(|(node, _)| *node == self.node());
        let texts: Vec<String> = alarms.filter_map(|(_, text)| Some(text.split_once(": ")?.1.to_owned())).collect();
        (!texts.is_empty()).then(|| texts.join("; ")).or_else(|| self.excess_latency())
    }

    /// A lease takes two round trips, and must arrive before the next one is due.
    fn excess_latency(&self) -> Option<String> {
        let report = self.own_report();
        let times =
            report.paths.values().filter_map(|path| if let Path::RoundTrip(it) = path { Some(*it) } else { None });
        let nearest = times.min().filter(|time| Duration::from_micros(*time) > self.config.timing.renewal())?;
        let delay = self.health.latest().longest_delay();
        if delay >= nearest / 2 {
            return Some(format!("the nodes wait for a CPU, which delays their messages by up to {}", millis(delay)));
        }
        Some(format!("the latency between the nodes, {} or more, is too high for cluster.lease", millis(nearest)))
    }
}

/// Logs the findings that have appeared, and the end of the last one.
pub(super) fn log_changes(core: &Core, before: &Observation, now: &Observation) {
    let before = &before.assessment.findings;
    let now = &now.assessment.findings;
    let is_like = |one: &Finding, other: &Finding| {
        one.node == other.node && discriminant(&one.symptom) == discriminant(&other.symptom)
    };
    for finding in now.iter().filter(|finding| !before.iter().any(|known| is_like(known, finding))) {
        tracing::warn!("{}", describe(finding, &core.catalog.state()));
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
            format!("slow-disk: {own} syncs in {}, the others in {}", millis(sync), millis(usual))
        }
        Symptom::Starved { delay } => format!("cpu-starvation: {own} repeatedly waits {} for a CPU", millis(delay)),
        Symptom::NoLease => format!("no-lease: {own} gets no lease from the catalog leader"),
        Symptom::Unreachable { peer, port } => {
            format!("unreachable: {own} cannot reach {} on {}", state.name_of(peer), ports(peer, port, state))
        }
        Symptom::DropsLargePackets { peer } => {
            format!("unreachable: large packets {} are lost, as with a wrong MTU", between(peer))
        }
        Symptom::Lossy { peer, percent } => {
            let port = ports(peer, Port::Membership, state);
            format!("slow-network: {percent}% of the exchanges {} on UDP {port} are lost", between(peer))
        }
        Symptom::SlowLink { peer, round_trip, usual } => format!(
            "slow-network: the latency {} is {}, between the others {}",
            between(peer),
            millis(round_trip),
            millis(usual)
        ),
    }
}

fn ports(node: NodeId, port: Port, state: &State) -> String {
    let addresses = state.node(node).map(|node| [&node.addresses.peer, &node.addresses.gossip]);
    let [replication, membership] =
        addresses.map_or(["?"; 2], |both| both.map(|it| it.rsplit(':').next().unwrap_or(it)));
    match port {
        Port::Replication => format!("port {replication}"),
        Port::Membership => format!("port {membership}"),
        Port::Both => format!("ports {replication} and {membership}"),
    }
}

fn millis(micros: u64) -> String {
    format!("{} ms", micros.div_ceil(1_000))
}
