//! A deployed cluster, which a drill reaches as any client does. Operations use the API; faults of processes and of the
//! network use the operator's commands.
//!
//! - `site`: the API and the AMQP addresses of a cluster
//! - `scope`: the policy under test, and the path of the messages in its mode
//! - `safety`: which drills the cluster tolerates
//! - `proof`: whether a command has caused the fault that it names
//! - `commands`: the operator's commands; `faults`: injects and repairs; `objects`: creates and removes queues

mod commands;
mod faults;
mod objects;
mod proof;
mod safety;
mod scope;
mod site;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use warren_amqp::uri::Uri;
use warren_http_client::model::{BalanceView, QueueRow};
use warren_load::Topology;
use warren_local_cluster::Interrupts;

pub use self::commands::Commands;
use self::proof::Process;
use self::scope::{Path, Scope};
use self::site::Site;
pub use self::site::{Address, Login};
use crate::cluster::{Detour, Side};
use crate::{Api, Cluster, Evidence, Fault, FaultError, Plan, Roles, Step, containment};

/// How to reach a deployed cluster, and what to test there.
#[derive(Clone, Debug)]
pub struct Deployment {
    /// The cluster that gets the faults.
    pub here: Address,
    /// The other end of the policy's links, or the standby site.
    pub other: Address,
    /// The login for both.
    pub login: Login,
    /// The policy under test. With `None`, it is the policy that the queue prefix happens to match.
    pub policy: Option<String>,
    /// The part of the queue's name that follows the literal start of the policy's pattern.
    pub queue_prefix: String,
    /// The operator's commands.
    pub commands: Commands,
    /// How long to wait for the cluster.
    pub timeout: Duration,
}

/// A deployed cluster. When it is dropped, it repairs its faults and removes what it has created.
pub struct Deployed {
    deployment: Deployment,
    here: Site,
    other: Option<Site>,
    scope: Scope,
    runtime: Handle,
    interrupts: Interrupts,
    /// Whether the current drill switches to the standby site.
    is_switching: bool,
    /// The queues of the current drill, from before they are declared until they are removed.
    topology: Option<Topology>,
    /// The repairs that the cluster still needs, oldest first.
    repairs: Vec<Fault>,
    /// The process that each faulted node ran before its fault.
    processes: BTreeMap<String, Process>,
    /// The faults that have taken their nodes down, and when that was observed. Each is proven when its node is back.
    unproven: BTreeMap<String, (Fault, Instant)>,
    /// Receives the progress of a watch and of the cleanup.
    log: fn(&str),
}

impl Deployed {
    /// Connects to the cluster, and changes nothing. `log` receives the progress of a watch and of the cleanup.
    ///
    /// # Errors
    /// A cluster does not answer, the user is no administrator, or the policy cannot be tested safely.
    pub fn open(deployment: Deployment, runtime: Handle, log: fn(&str)) -> Result<Self, FaultError> {
        let Deployment { here, other, login, .. } = &deployment;
        let here = Site::open(here, login, "")?;
        here.require_administrator()?;
        let other = (!other.nodes.is_empty() || !other.uris.is_empty()).then(|| Site::open(other, login, "other-"));
        let other = other.transpose()?;
        deployment.commands.check_nodes(&here.view()?.nodes)?;
        let scope = Scope::find(&here, deployment.policy.as_deref(), &deployment.queue_prefix)?;
        if scope.path != Path::Local && other.is_none() {
            let policy = scope.policy.as_deref().unwrap_or_default();
            let mode = &scope.mode;
            return Err(FaultError::Refused(format!(
                "policy '{policy}' has the mode {mode}: name its other end with --other-node or --other-uri"
            )));
        }
        containment::check_firehose(&here, here.vhost())?;
        Ok(Self {
            deployment,
            here,
            other,
            scope,
            runtime,
            interrupts: Interrupts::default(),
            is_switching: false,
            topology: None,
            repairs: Vec::new(),
            processes: BTreeMap::new(),
            unproven: BTreeMap::new(),
            log,
        })
    }

    /// Makes the first of these interrupts end a drill. None ends its repairs.
    pub fn follow(&mut self, interrupts: Interrupts) {
        self.interrupts = interrupts;
    }

    /// The start of the names of the drill's queues.
    #[must_use]
    pub fn queue_prefix(&self) -> &str {
        &self.scope.prefix
    }

    /// Describes the cluster, the queue and the path of its messages, one line each.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn describe(&self) -> Result<Vec<String>, FaultError> {
        let view = self.here.view()?;
        let nodes: Vec<&str> = view.nodes.iter().map(|node| node.name.as_str()).collect();
        let mut lines = vec![format!("cluster {}: {}", view.cluster, nodes.join(", "))];
        lines.extend(self.scope.describe(&self.deployment.login.vhost));
        lines.extend(self.here.warning(&view));
        if self.scope.path != Path::Local && !self.other()?.has_api() {
            lines.push(
                "warning: without --other-node, the drill cannot check whether the other end passes its messages on"
                    .to_owned(),
            );
        }
        Ok(lines)
    }

    /// Describes a drill's steps, each with its command or its effect on applications.
    #[must_use]
    pub fn describe_steps(&self, plan: &Plan) -> Vec<String> {
        let describe = |step: &Step| {
            let more = match step {
                Step::Drain { .. } => Some("moves the leaders of all its queues".to_owned()),
                Step::Switchover { .. } => Some("moves all queues of the policy, and their clients".to_owned()),
                Step::TakeOver {} | Step::GiveBack {} => Some("disconnects all clients of the site".to_owned()),
                _ => self.deployment.commands.describe(step),
            };
            step.describe(&Roles::unknown()) + &more.map(|more| format!(": {more}")).unwrap_or_default()
        };
        plan.step.iter().map(describe).collect()
    }

    /// Checks that the cluster is healthy. With `waits`, it may take the timeout to recover from an earlier drill.
    ///
    /// # Errors
    /// The cluster is degraded.
    pub fn check_health(&self, waits: bool) -> Result<(), FaultError> {
        safety::await_health(&self.here, if waits { self.deployment.timeout } else { Duration::ZERO }, &self.interrupts)
    }

    /// Repairs the faults that a drill has left, and removes its queues. Returns whether all of that has succeeded.
    pub fn restore(&mut self) -> bool {
        let problems = self.repair_all();
        problems.iter().for_each(|problem| (self.log)(problem));
        self.remove_objects() && problems.is_empty()
    }

    fn other(&self) -> Result<&Site, FaultError> {
        self.other.as_ref().ok_or_else(|| FaultError::Refused("name the standby site with --other-node".to_owned()))
    }
}

impl Drop for Deployed {
    fn drop(&mut self) {
        self.restore();
    }
}

impl Api for Deployed {
    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, FaultError> {
        // This selects a node of the majority.
        self.here.view()?;
        self.here.get(path)
    }
}

impl Cluster for Deployed {
    fn nodes(&self) -> Vec<(String, Uri)> {
        self.here.nodes()
    }

    fn is_witness(&self, node: &str) -> bool {
        self.here.is_witness(node)
    }

    fn inject(&mut self, faults: &[Fault]) -> Vec<Result<Evidence, FaultError>> {
        self.inject_all(faults)
    }

    fn repair(&mut self) -> Vec<String> {
        self.repair_all()
    }

    fn bugs(&self) -> Vec<String> {
        let nodes = self.here.view().map(|view| view.nodes).unwrap_or_default().into_iter();
        let reporting = nodes.filter(|node| node.alarms.iter().any(|alarm| alarm.starts_with("incidents")));
        reporting.map(|node| format!("{} has reported an incident; see `warren incidents`", node.name)).collect()
    }

    fn queue(&self, _: &str, queue: &str) -> Result<Option<QueueRow>, FaultError> {
        self.here.queue(queue)
    }

    fn accepts_clients(&self, node: &str) -> Result<bool, FaultError> {
        let uri = self.here.direct_uri(node);
        Ok(uri.is_none_or(|uri| site::accepts(&uri, &self.runtime)))
    }

    fn peak_memory(&self, _: &str) -> Option<u64> {
        None
    }

    fn raft_leader(&self, _: &str) -> Result<Option<String>, FaultError> {
        self.here.view().map(|view| view.raft_leader)
    }

    fn balance(&self) -> Result<BalanceView, FaultError> {
        self.here.ask(|client| client.get("/api/balance", &[]))
    }

    fn serving_uri(&self) -> Option<Uri> {
        self.here.serving_uri(&self.runtime)
    }

    fn prepare(&mut self, plan: &Plan, topology: &mut Topology) -> Result<(), FaultError> {
        self.is_switching = plan.switches_sites();
        self.scope.check_name(&self.here, topology)?;
        topology.arguments.push(("x-queue-type".to_owned(), self.scope.queue_type().into()));
        self.topology = Some(topology.clone());
        self.create_far_end(topology)
    }

    fn admit(&mut self, plan: &Plan, roles: &Roles, topology: &Topology) -> Result<Detour, FaultError> {
        self.check_tolerance(plan, roles)?;
        self.adopt_destination(topology)?;
        self.check_containment(topology)?;
        let exchange = self.connect_exchanges()?;
        let other = || self.other.as_ref().map(Site::uris).unwrap_or_default();
        Ok(Detour {
            shared: match self.is_switching {
                true => Some([self.here.uris(), other()].concat()),
                false => self.here.shared_uris(),
            },
            far: match self.scope.path {
                Path::Local => None,
                Path::Outbound => Some((Side::Consumer, other())),
                Path::Inbound | Path::InboundExchange => Some((Side::Publishers, other())),
            },
            exchange,
        })
    }

    fn isolates(&self) -> bool {
        true
    }

    fn is_whole(&self) -> Option<bool> {
        let is_followed = || self.other().is_ok_and(|other| safety::has_caught_up(&self.here, other));
        Some(safety::is_in_sync(&self.here) && (!self.is_switching || is_followed()))
    }
}
