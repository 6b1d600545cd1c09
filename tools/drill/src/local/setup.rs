//! Creates temporary nodes, with their networks, disks and clocks.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use warren_http_client::model::PoliciesView;
use warren_local_cluster::{ClusterError, Interrupts, Layout, Node, Options, process};

use super::network::{self, Network};
use super::{Disk, Local, POLL_INTERVAL, PROCESS_TIMEOUT, clock, jumps, slow_sync};
use crate::{Drill, DrillError, Fault, FaultError};

/// The description of a temporary cluster.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "the options are independent")]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// Configuration options, as `section.key` and value.
    pub(crate) settings: Vec<(String, String)>,
    pub(crate) policy: Option<PathBuf>,
    /// Whether the last of the first nodes only votes.
    pub(crate) witness: bool,
    /// The number of network namespaces to create. Without any, the nodes use loopback.
    pub(crate) namespaces: usize,
    pub(crate) disk: Option<Disk>,
    /// Whether nodes have their own wall clocks.
    pub(crate) clocks: bool,
    /// Whether the syncs of nodes can be delayed.
    pub(crate) slow_syncs: bool,
    pub(crate) all_protocols: bool,
    pub(crate) program: PathBuf,
    /// How long a fault or an operation may take to show its effect.
    pub(crate) timeout: Duration,
    pub(crate) interrupts: Interrupts,
}

impl Setup {
    pub(super) fn of(drill: &Drill) -> Result<Self, ClusterError> {
        let plan = &drill.plan;
        Ok(Self {
            nodes: plan.nodes,
            settings: plan.settings.clone().into_iter().collect(),
            policy: None,
            witness: false,
            namespaces: if plan.network { plan.nodes } else { 0 },
            disk: plan.disk.map(|size| Disk::Memory(size.get())),
            clocks: jumps(plan),
            slow_syncs: false,
            all_protocols: false,
            program: process::program()?,
            timeout: drill.timeout,
            interrupts: drill.interrupts.clone(),
        })
    }

    /// Removes the facilities that this machine cannot provide, and returns the reasons.
    pub(crate) fn fit_to_machine(&mut self) -> Vec<(Facility, String)> {
        let mut missing = Vec::new();
        if let Err(error) = Network::probe(false, false) {
            self.namespaces = 0;
            missing.push((Facility::Network, error.to_string()));
        }
        if let Err(error) = Network::probe(true, true) {
            missing.push((Facility::PacketFilters, error.to_string()));
        }
        if let Err(error) = slow_sync::probe() {
            self.slow_syncs = false;
            missing.push((Facility::SlowSyncs, error.to_string()));
        }
        if let Some(Err(error)) = self.disk.map(Disk::probe) {
            self.disk = None;
            missing.push((Facility::Disks, error.to_string()));
        }
        if let Err(error) = clock::library() {
            self.clocks = false;
            missing.push((Facility::Clocks, error.to_string()));
        }
        missing
    }
}

/// A part of the nodes' environment that some faults need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Facility {
    Network,
    PacketFilters,
    Disks,
    SlowSyncs,
    Clocks,
}

impl Local {
    /// Starts temporary nodes with this policy file. With `witness`, the last only votes. `warn`
    /// receives messages about the cleanup.
    ///
    /// # Errors
    /// The nodes or their environment cannot be set up, or the user interrupts.
    pub fn create(drill: &Drill, policy: Option<&Path>, witness: bool, warn: fn(&str)) -> Result<Self, DrillError> {
        let setup = Setup::of(drill).map_err(FaultError::from)?;
        Self::set_up(Setup { policy: policy.map(Path::to_owned), witness, ..setup }, warn)
    }

    /// Starts temporary nodes, and waits until they are ready.
    pub(crate) fn set_up(mut setup: Setup, warn: fn(&str)) -> Result<Self, DrillError> {
        let directory = std::env::temp_dir().join(format!("warren-drill-{:08x}", rand::random::<u32>()));
        let network = (setup.namespaces > 0).then(|| Network::create(setup.namespaces)).transpose()?;
        if network.is_some() {
            // Clients connect over the bridge, not over loopback.
            setup.settings.push(("users.loopback-only".to_owned(), "[]".to_owned()));
        }
        let mut local =
            Self::new(setup, Layout { directory: directory.clone(), nodes: Vec::new(), removed: Vec::new() }, warn);
        local.network = network;
        local.temporary = Some(directory);
        local.add_nodes(local.setup.nodes)?;
        local.wait_until("is ready", |node| local.view(&node.name).map(drop))?;
        if local.setup.policy.is_some() {
            local.wait_until("has applied the policies", |node| {
                let view: PoliciesView = Self::client(node)?.get("/api/policies", &[])?;
                if view.policies.is_empty() { Err(FaultError::NoPolicies) } else { Ok(()) }
            })?;
        }
        Ok(local)
    }

    pub(crate) const fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Creates and starts nodes until there are `count`, and returns their names.
    pub(crate) fn add_nodes(&mut self, count: usize) -> Result<Vec<String>, FaultError> {
        let setup = &self.setup;
        let old = self.layout.nodes.len();
        let options = Options {
            nodes: Some(count),
            amqp_port: Some(0),
            http_port: Some(0),
            policy: setup.policy.as_deref(),
            settings: &setup.settings,
            witness: setup.witness && old == 0,
        };
        self.layout = Layout::open_or_create(&self.layout.directory, &options)?;
        if setup.all_protocols {
            self.layout.enable_all_protocols(false)?;
        }
        if let Some(network) = &self.network {
            for (node, address) in self.layout.nodes.iter().zip(network.addresses()).skip(old) {
                network::listen(&node.config_file(), *address, network.addresses())?;
            }
            self.layout = Layout::open(&self.layout.directory)?;
        }
        if let Some(disk) = setup.disk {
            for node in self.layout.nodes.iter().skip(old) {
                disk.mount(&node.config.node.data)?;
                self.disks.push(node.config.node.data.clone());
            }
        }
        let names: Vec<String> = self.layout.nodes.iter().skip(old).map(|node| node.name.clone()).collect();
        let starts: Vec<Fault> = names.iter().cloned().map(Fault::Start).collect();
        self.inject_all(&starts).into_iter().try_for_each(|started| started.map(drop))?;
        Ok(names)
    }

    /// Waits until `check` succeeds for every node; `state` describes this in errors.
    fn wait_until(
        &self,
        state: &'static str,
        check: impl Fn(&Node) -> Result<(), FaultError>,
    ) -> Result<(), DrillError> {
        let deadline = Instant::now() + PROCESS_TIMEOUT;
        for node in &self.layout.nodes {
            while let Err(error) = check(node) {
                if self.setup.interrupts.count() > 0 {
                    return Err(DrillError::Interrupted);
                }
                if Instant::now() > deadline {
                    let node = node.name.clone();
                    let cause = Box::new(error);
                    return Err(FaultError::StartTimeout { state, node, cause }.into());
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}
