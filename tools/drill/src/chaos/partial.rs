//! The step that injects one partial failure into a healthy cluster, and checks that the cluster works while it lasts.
//!
//! The checks depend on the injected delay, but not on the speed of the machine. The times are only reported.

use std::time::{Duration, Instant};

use serde::de::IgnoredAny;
use serde_json::json;
use tokio::task::JoinSet;
use warren_amqp_client::Uri;

use super::Topology;
use super::run::Run;
use super::schedule::{Action, Step};
use super::site::Site;
use super::workload::{PROBE, Probed, probe};
use crate::cluster::{find_queue, is_in_sync};
use crate::local::Facility;
use crate::{Cluster, DrillError, Evidence, Fault, FaultError, Traffic};

/// The delay of a slow disk or link. A confirm that waits for either takes at least this long.
const DELAY: Duration = Duration::from_millis(300);
const LOSS_PERCENT: u32 = 30;
/// The limit for confirms that may have to wait for a slow node.
pub(super) const ANY_SPEED: Duration = Duration::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    SlowDisk,
    SlowLink,
    LossyLink,
    Block(Traffic),
    /// Cuts the link to this one of the other nodes.
    Cut {
        peer: usize,
        is_one_way: bool,
    },
}

const KINDS: [Kind; 11] = [
    Kind::SlowDisk,
    Kind::SlowLink,
    Kind::LossyLink,
    Kind::Block(Traffic::Replication),
    Kind::Block(Traffic::Membership),
    Kind::Block(Traffic::Gossip),
    Kind::Block(Traffic::LargePackets),
    Kind::Cut { peer: 0, is_one_way: true },
    Kind::Cut { peer: 1, is_one_way: true },
    Kind::Cut { peer: 0, is_one_way: false },
    Kind::Cut { peer: 1, is_one_way: false },
];
/// The kinds that leave a node reachable.
const SLOWNESS: [Kind; 2] = [Kind::SlowDisk, Kind::SlowLink];
const ROLES: [Role; 3] = [Role::Leader, Role::Mirror, Role::CatalogLeader];
/// The number of combinations of a kind and a role. A step's `choice` selects one.
pub(super) const CASES: usize = KINDS.len() * ROLES.len();

/// The role of the node that gets a partial failure.
#[derive(Clone, Copy, Debug)]
enum Role {
    Leader,
    Mirror,
    CatalogLeader,
}

impl Role {
    const fn describe(self) -> &'static str {
        match self {
            Self::Leader => "the leader",
            Self::Mirror => "a mirror",
            Self::CatalogLeader => "the catalog leader",
        }
    }
}

/// The nodes that lead and mirror the probe queue, and that lead the catalog.
pub(super) struct ProbeRoles {
    leader: String,
    pub(super) mirror: String,
    catalog_leader: String,
}

impl ProbeRoles {
    fn into_node(self, role: Role) -> String {
        match role {
            Role::Leader => self.leader,
            Role::Mirror => self.mirror,
            Role::CatalogLeader => self.catalog_leader,
        }
    }
}

/// The faults that make up a partial failure.
struct Impairment {
    faults: Vec<Fault>,
    repair: Fault,
    /// The nodes that the faults concern.
    affected: Vec<String>,
}

impl Kind {
    /// The kind that a step's `choice` selects.
    pub(super) fn of(step: &Step) -> Self {
        let choice = step.choice as usize;
        match step.action {
            Action::PartialFailure => KINDS[choice % CASES / ROLES.len()],
            Action::CrashDuringBypass => SLOWNESS[choice % SLOWNESS.len()],
            _ => KINDS[choice % KINDS.len()],
        }
    }

    /// The part of the nodes' environment that it needs.
    pub(super) const fn facility(self) -> Facility {
        match self {
            Self::SlowDisk => Facility::SlowSyncs,
            Self::Cut { .. } => Facility::Network,
            _ => Facility::PacketFilters,
        }
    }

    fn impairment(self, node: String, others: &[String]) -> Impairment {
        let mut affected = vec![node.clone()];
        let faults = match self {
            Self::SlowDisk => {
                let faults = vec![Fault::SlowDisk(node.clone(), DELAY)];
                return Impairment { faults, repair: Fault::SlowDisk(node, Duration::ZERO), affected };
            }
            Self::SlowLink => vec![Fault::Slow(node, DELAY, 0)],
            Self::LossyLink => vec![Fault::Lose(node, LOSS_PERCENT)],
            Self::Block(traffic) => vec![Fault::Block(node, traffic)],
            Self::Cut { peer, is_one_way } => {
                let peer = others[peer % others.len()].clone();
                affected.push(peer.clone());
                let mut cuts = vec![Fault::Cut(node.clone(), peer.clone())];
                if !is_one_way {
                    cuts.push(Fault::Cut(peer, node));
                }
                cuts
            }
        };
        Impairment { faults, repair: Fault::Heal, affected }
    }

    /// The words of which `warren status` must have one.
    const fn causes(self) -> &'static [&'static str] {
        match self {
            Self::SlowDisk => &["syncs in"],
            Self::SlowLink => &["the latency between"],
            Self::LossyLink => &["are lost", "cannot communicate", "the latency between"],
            Self::Block(Traffic::LargePackets) => &["large packets"],
            Self::Block(Traffic::Gossip) => &["receives no gossip"],
            Self::Block(_) | Self::Cut { .. } => &["cannot communicate", "receives no gossip"],
        }
    }
}

/// The result of the probes: the node that served last, the moment of that, and the highest median confirm time.
pub(super) struct Service {
    pub(super) node: String,
    pub(super) median: Duration,
    done: Instant,
}

/// Formats a time in milliseconds, with one decimal.
fn in_millis(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1000.0)
}

impl Site {
    /// The nodes that serve clients.
    pub(super) fn data_nodes(&self) -> Vec<(String, Uri)> {
        self.local.nodes().into_iter().filter(|(name, _)| !self.local.is_witness(name)).collect()
    }

    /// Injects a partial failure until the next repair. Returns its description and the nodes that it concerns.
    pub(super) fn impair(&mut self, kind: Kind, node: &str) -> Result<(String, Vec<String>), FaultError> {
        let others: Vec<String> = self.names().into_iter().filter(|other| other != node).collect();
        let Impairment { faults, repair, affected } = kind.impairment(node.to_owned(), &others);
        self.inject_until(&faults, repair)?;
        Ok((faults[0].to_string(), affected))
    }

    /// Declares the probe queue, and returns the nodes that have the [`ROLES`].
    pub(super) fn probe_roles(&self) -> Result<ProbeRoles, String> {
        let declare = self.client(0).put::<IgnoredAny>(&format!("/api/queues/%2F/{PROBE}"), &json!({"durable": true}));
        declare.map_err(|error| error.to_string())?;
        let row = find_queue(&self.local, PROBE).filter(is_in_sync).ok_or("it is not in sync")?;
        let catalog_leader = self.local.raft_leader(&self.node(0).name).map_err(|error| error.to_string())?;
        match (row.leader, row.mirrors.into_iter().next(), catalog_leader) {
            (Some(leader), Some(mirror), Some(catalog_leader)) => Ok(ProbeRoles { leader, mirror, catalog_leader }),
            _ => Err("a role is vacant".to_owned()),
        }
    }

    /// The line of `warren status --strict` that has one of these causes and the name of this node.
    pub(super) fn diagnosis(&self, asked: &str, node: &str, causes: &[&str]) -> Result<String, String> {
        let index = self.names().iter().position(|name| name == asked).unwrap_or(0);
        let report = self.run_on(index, &["status", "--strict"]).err().ok_or("status --strict succeeds")?;
        let is_cause = |part: &&str| part.contains(node) && causes.iter().any(|cause| part.contains(cause));
        let found = report.lines().rev().flat_map(|line| line.split("; ")).find(is_cause).map(str::trim);
        found.map(str::to_owned).ok_or(report.clone())
    }
}

impl Run<'_> {
    /// The fault lasts until the next repair, so later steps add to it.
    pub(super) fn fail_partially(&mut self, step: &Step) -> Result<(), DrillError> {
        self.settle()?;
        let kind = Kind::of(step);
        let role = ROLES[step.choice as usize % ROLES.len()];
        let site = &self.sites[0];
        let node = self.chaos.await_value("the probe queue", || site.probe_roles())?.into_node(role);
        let healthy = self.await_service(&site.data_nodes(), true, ANY_SPEED)?;
        let observed =
            format!("{node} is {}; before the fault, confirms take {}", role.describe(), in_millis(healthy.median));
        self.sites[0].record(Evidence { fault: step.action.to_string(), observed });
        self.keeping_copies_if_slow(kind, |run| run.endure(kind, &node))
    }

    /// See [`Run::keeping_copies`]. An unreachable node may cost more copies than a slow one.
    pub(super) fn keeping_copies_if_slow(
        &mut self,
        kind: Kind,
        work: impl FnOnce(&mut Self) -> Result<(), DrillError>,
    ) -> Result<(), DrillError> {
        if SLOWNESS.contains(&kind) { self.keeping_copies(work) } else { work(self) }
    }

    /// Injects a partial failure, and waits until clients of the other nodes work and `warren status` names the cause.
    pub(super) fn endure(&mut self, kind: Kind, node: &str) -> Result<(), DrillError> {
        let begin = Instant::now();
        let (fault, affected) = self.sites[0].impair(kind, node)?;
        let site = &self.sites[0];
        let mut served = site.data_nodes();
        // If a cut separates the two nodes of a pair, their clients must be served by either.
        let needs_all = served.iter().any(|(name, _)| !affected.contains(name));
        if !needs_all && self.schedule.topology == Topology::Witness {
            // Both mirrors lead queues, so neither can serve all of them.
            return Ok(());
        }
        served.retain(|(name, _)| !needs_all || !affected.contains(name));
        // A pair has no copy to spare, so it waits for a node that still responds.
        let is_of_pair = self.schedule.topology.has_witness() && !site.local.is_witness(node);
        let responds = SLOWNESS.contains(&kind) || kind == Kind::LossyLink;
        let limit = if is_of_pair && responds { ANY_SPEED } else { DELAY };

        let first = self.await_service(&served, needs_all, limit)?;
        let diagnosis = || site.diagnosis(&first.node, node, kind.causes());
        let cause = self.chaos.await_value("status to name the cause", diagnosis)?;
        let served_after = first.done - begin;
        let named_after = begin.elapsed();
        // The roles have moved by now, which must not have ended the service.
        let later = self.await_service(&served, needs_all, limit)?;
        let observed = format!(
            "clients work after {:.1} s; confirms take {}, later {}; after {:.1} s, status reports \"{cause}\"",
            served_after.as_secs_f64(),
            in_millis(first.median),
            in_millis(later.median),
            named_after.as_secs_f64(),
        );
        self.sites[0].record(Evidence { fault, observed });
        Ok(())
    }

    /// Waits until clients of all these nodes, or of any, work with a median confirm below `limit`.
    pub(super) fn await_service(
        &self,
        nodes: &[(String, Uri)],
        needs_all: bool,
        limit: Duration,
    ) -> Result<Service, DrillError> {
        let runtime = &self.chaos.runtime;
        let timeout = (limit == ANY_SPEED).then_some(self.chaos.timeout);
        let result = self.chaos.await_value("clients to declare, publish and consume", || {
            let mut probes = JoinSet::new();
            for (node, uri) in nodes.iter().cloned() {
                probes.spawn_on(async move { (node, probe(uri, limit, timeout).await) }, runtime);
            }
            let mut slowest = None::<Service>;
            let mut errors = Vec::new();
            while let Some(ended) = runtime.block_on(probes.join_next()) {
                match ended.map_err(|error| error.to_string())? {
                    (node, Ok(Probed { median, done })) if !needs_all => return Ok(Service { node, median, done }),
                    (node, Ok(Probed { median, done })) => {
                        let median = slowest.map_or(median, |it| it.median.max(median));
                        slowest = Some(Service { node, median, done });
                    }
                    (node, Err(error)) => errors.push(format!("{node}: {error}")),
                }
            }
            match slowest {
                Some(service) if errors.is_empty() => Ok(service),
                _ => Err(errors.join("; ")),
            }
        });
        if result.is_err() {
            self.sites[0].show(&["status", "queues"]);
        }
        result
    }
}
