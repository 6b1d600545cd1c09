//! The cluster on this machine that a drill uses: an existing one, or temporary nodes.

mod clock;
mod command;
mod damage;
mod delay;
mod disk;
mod network;
mod resize;
mod setup;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use warren_amqp::uri::Uri;
use warren_http_client::model::{BalanceView, ClusterView, DrainView, HealthView, MoveRow, QueueRow};
use warren_http_client::{Client, encode};
use warren_local_cluster::{ClusterError, Layout, Node, process};

pub use self::damage::Damage;
pub(crate) use self::disk::{Disk, files};
use self::network::Network;
pub(crate) use self::setup::Setup;
use crate::{Cluster, Drill, Fault, FaultError, Plan, Step, Unsupported};

/// How long a node may take to stop, and all nodes to serve.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of requests; it is short, since a node may be frozen.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A cluster on this machine.
pub struct Local {
    layout: Layout,
    network: Option<Network>,
    /// The directory of a cluster that was made for the drill, to be removed at the end.
    temporary: Option<PathBuf>,
    disks: Vec<PathBuf>,
    setup: Setup,
    /// The nodes that run another program than the setup's.
    programs: BTreeMap<String, PathBuf>,
    /// The repairs that an existing cluster still needs if the drill ends early.
    repairs: Vec<Fault>,
    /// The nodes that the drill has started. One that hangs early has no pid file.
    started: Vec<Child>,
    /// Receives messages about the cleanup, which cannot return errors.
    warn: fn(&str),
}

fn jumps(plan: &Plan) -> bool {
    plan.step.iter().any(|step| matches!(step, Step::Jump { .. }))
}

impl Local {
    /// Checks that the drill can run on this machine, and on the existing cluster in `data` if given.
    ///
    /// # Errors
    /// The missing prerequisite.
    pub fn check_prerequisites(plan: &Plan, data: Option<&Path>) -> Result<(), Unsupported> {
        let clocks = jumps(plan);
        if (plan.network || plan.disk.is_some() || clocks) && data.is_some() {
            return Err(Unsupported::NeedsOwnNodes);
        }
        if plan.resizes() && data.is_some() {
            return Err(Unsupported::Resizes);
        }
        if plan.queues > 0 && data.is_some() {
            return Err(Unsupported::LeavesQueues);
        }
        if clocks {
            clock::library()?;
        }
        if (plan.network || plan.disk.is_some()) && !rustix::process::geteuid().is_root() {
            return Err(Unsupported::NeedsRoot);
        }
        if plan.network {
            let slow = plan.step.iter().any(|step| matches!(step, Step::Slow { .. }));
            let lossy = plan.step.iter().any(|step| matches!(step, Step::Lose { .. }));
            Network::probe(slow, lossy)?;
        }
        Ok(())
    }

    /// Opens an existing cluster. `warn` receives messages about the cleanup.
    ///
    /// # Errors
    /// The directory contains no valid cluster.
    pub fn open(drill: &Drill, directory: &Path, warn: fn(&str)) -> Result<Self, ClusterError> {
        Ok(Self::new(Setup::of(drill)?, Layout::inspect(directory)?, warn))
    }

    fn new(setup: Setup, layout: Layout, warn: fn(&str)) -> Self {
        Self {
            layout,
            network: None,
            temporary: None,
            disks: Vec::new(),
            setup,
            programs: BTreeMap::new(),
            repairs: Vec::new(),
            started: Vec::new(),
            warn,
        }
    }

    /// Stops the nodes but keeps their directory, so that the user can find out what went wrong.
    pub fn keep(&mut self) {
        if let Some(directory) = self.temporary.take() {
            (self.warn)(&format!("the nodes' logs and data are kept in {}", directory.display()));
            self.down();
        }
    }

    pub(crate) const fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The program that a node runs.
    pub(crate) fn program(&self, node: &str) -> &Path {
        self.programs.get(node).unwrap_or(&self.setup.program)
    }

    /// Makes a node run this program from its next start.
    pub(crate) fn install(&mut self, node: &str, program: &Path) {
        self.programs.insert(node.to_owned(), program.to_owned());
    }

    fn down(&mut self) {
        // Frozen nodes are killed, too. If this fails, removing the directory fails and reports it.
        self.started.retain_mut(|node| node.kill().is_ok());
        let deadline = Instant::now() + PROCESS_TIMEOUT;
        while self.started.iter_mut().any(|node| matches!(node.try_wait(), Ok(None))) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        for mount in &self.disks {
            disk::unmount(mount);
        }
    }

    fn node(&self, name: &str) -> Result<&Node, FaultError> {
        let found = self.layout.nodes.iter().find(|node| node.config.node.name == name);
        found.ok_or_else(|| self.unknown(name))
    }

    fn index_of(&self, name: &str) -> Result<usize, FaultError> {
        let found = self.layout.nodes.iter().position(|node| node.config.node.name == name);
        found.ok_or_else(|| self.unknown(name))
    }

    fn unknown(&self, name: &str) -> FaultError {
        FaultError::UnknownNode { name: name.to_owned(), directory: self.layout.directory.clone() }
    }

    fn network(&mut self) -> Result<&mut Network, FaultError> {
        self.network.as_mut().ok_or(FaultError::NoNetwork)
    }

    fn signal(&self, name: &str, signal: Signal, action: &'static str) -> Result<(), FaultError> {
        let node = self.node(name)?;
        let pid = process::running(node).ok_or_else(|| FaultError::NotRunning(name.to_owned()))?;
        process::signal(pid, signal, action).map_err(FaultError::from)
    }

    fn start(&mut self, name: &str) -> Result<(), FaultError> {
        let node = self.node(name)?;
        // A process that was just killed may not be gone yet.
        self.wait_for_exit(name)?;
        let mut within = match &self.network {
            Some(network) => network.prefix(self.index_of(name)?),
            None => Vec::new(),
        };
        if self.setup.clocks {
            within.extend(clock::prefix(&node.directory)?);
        }
        // The node may outlive the drill, so the drill does not wait for it.
        let started = process::start_within(&within, self.program(name), node)?;
        self.started.retain_mut(|node| matches!(node.try_wait(), Ok(None)));
        self.started.push(started);
        Ok(())
    }

    fn wait_for_exit(&self, name: &str) -> Result<(), FaultError> {
        let node = self.node(name)?;
        let deadline = Instant::now() + PROCESS_TIMEOUT;
        while process::running(node).is_some() {
            if Instant::now() > deadline {
                return Err(FaultError::StopTimeout(name.to_owned(), PROCESS_TIMEOUT.as_secs()));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn client(node: &Node) -> Client {
        Client::with_timeout(node.target(), REQUEST_TIMEOUT)
    }

    fn drain(&self, name: &str) -> Result<(), FaultError> {
        let client = Self::client(self.node(name)?);
        let mut view: DrainView = client.put(&drain_path(name), &())?;
        let deadline = Instant::now() + self.setup.timeout;
        while view.moving + view.waiting > 0 {
            if Instant::now() > deadline {
                return Err(FaultError::DrainTimeout(name.to_owned(), self.setup.timeout.as_secs()));
            }
            std::thread::sleep(POLL_INTERVAL);
            view = client.get(&drain_path(name), &[])?;
        }
        Ok(())
    }

    fn apply(&mut self, fault: &Fault) -> Result<(), FaultError> {
        match fault {
            // A node that has already exited, as on a full disk, counts as killed.
            Fault::Kill(node) if process::running(self.node(node)?).is_none() => Ok(()),
            Fault::Kill(node) => self.signal(node, Signal::KILL, "kill"),
            Fault::Stop(node) => {
                let stopped = process::stop(std::slice::from_ref(self.node(node)?), PROCESS_TIMEOUT, &|| false);
                match stopped?.as_slice() {
                    [(_, process::End::Clean)] => Ok(()),
                    [] => Err(FaultError::NotRunning(node.clone())),
                    _ => Err(FaultError::StopTimeout(node.clone(), PROCESS_TIMEOUT.as_secs())),
                }
            }
            Fault::Start(node) => self.start(node),
            Fault::Freeze(node) => self.signal(node, Signal::STOP, "freeze"),
            Fault::Thaw(node) => self.signal(node, Signal::CONT, "thaw"),
            Fault::Wipe(node) => {
                self.wait_for_exit(node)?;
                disk::wipe(&self.node(node)?.config.node.data)
            }
            Fault::Tear(node) => {
                self.wait_for_exit(node)?;
                disk::tear(&self.node(node)?.config.node.data)
            }
            Fault::Damage(node, damage, seed) => {
                self.wait_for_exit(node)?;
                damage.inflict(self.node(node)?, *seed)
            }
            Fault::FailDisk(node) => disk::fail(&self.node(node)?.config.node.data),
            Fault::CyclePower(node) => {
                self.wait_for_exit(node)?;
                disk::cycle_power(&self.node(node)?.config.node.data)
            }
            Fault::Fill(node) => disk::fill(&self.node(node)?.config.node.data),
            Fault::Free(node) => disk::free(&self.node(node)?.config.node.data),
            Fault::Cut(from, to) => {
                let (from, to) = (self.index_of(from)?, self.index_of(to)?);
                self.network()?.cut(from, to)
            }
            Fault::Heal => self.network()?.heal(),
            Fault::Slow(node, delay, loss) => {
                let node = self.index_of(node)?;
                self.network()?.slow(node, *delay, *loss)
            }
            Fault::Lose(node, percent) => {
                let node = self.index_of(node)?;
                self.network()?.lose(node, *percent)
            }
            Fault::Drain(node) => self.drain(node),
            Fault::Undrain(node) => {
                let undrained: Result<DrainView, _> = Self::client(self.node(node)?).delete(&drain_path(node), &[]);
                undrained.map(drop).map_err(FaultError::from)
            }
            Fault::Rebalance => {
                let moves: Result<Vec<MoveRow>, _> = self.first_client()?.post("/api/queues/rebalance", &());
                moves.map(drop).map_err(FaultError::from)
            }
            Fault::RebalanceReplicas => self.rebalance_replicas(),
            Fault::Grow(nodes) => self.grow(*nodes),
            Fault::Shrink(nodes) => self.shrink(*nodes),
            Fault::Jump(node, seconds) => clock::set(&self.node(node)?.directory, *seconds),
        }
    }

    fn view(&self, node: &str) -> Result<ClusterView, FaultError> {
        Self::client(self.node(node)?).get("/api/nodes", &[]).map_err(FaultError::from)
    }
}

/// A field of `/proc/PID/status` in bytes, if the node runs.
pub(crate) fn memory(node: &Node, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process::running(node)?.as_raw_pid())).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|kibibytes| kibibytes * 1024)
}

fn drain_path(node: &str) -> String {
    format!("/api/nodes/{}/drain", encode(node))
}

impl Drop for Local {
    fn drop(&mut self) {
        if let Some(directory) = self.temporary.take() {
            self.down();
            if let Err(error) = std::fs::remove_dir_all(&directory) {
                (self.warn)(&format!("cannot remove {}: {error}", directory.display()));
            }
        }
        // In reverse order: a node that was frozen and then killed must be started before it is
        // thawed.
        for repair in std::mem::take(&mut self.repairs).into_iter().rev() {
            if let Err(error) = self.apply(&repair) {
                (self.warn)(&format!("cannot restore the cluster's previous state: {error}"));
            }
        }
    }
}

impl Cluster for Local {
    fn nodes(&self) -> Vec<(String, Uri)> {
        let uri = |node: &Node| Uri {
            username: node.config.users.default_user.clone(),
            password: node.config.users.default_password.expose().to_owned(),
            ..Uri::guest(&node.config.amqp.listen.to_string())
        };
        self.layout.nodes.iter().map(|node| (node.config.node.name.clone(), uri(node))).collect()
    }

    fn is_witness(&self, node: &str) -> bool {
        self.node(node).is_ok_and(|node| node.config.node.votes_only)
    }

    fn inject(&mut self, fault: &Fault) -> Result<(), FaultError> {
        let repair = fault.repair().filter(|_| self.temporary.is_none());
        self.repairs.retain(|known| known != fault && Some(known) != repair.as_ref());
        self.repairs.extend(repair);
        self.apply(fault)
    }

    fn queue(&self, node: &str, queue: &str) -> Result<Option<QueueRow>, FaultError> {
        let client = Self::client(self.node(node)?);
        let rows: Vec<QueueRow> = client.get("/api/queues", &[("vhost", "/"), ("name", queue)])?;
        Ok(rows.into_iter().find(|row| row.name == queue))
    }

    fn accepts_clients(&self, node: &str) -> Result<bool, FaultError> {
        let client = Self::client(self.node(node)?);
        // `/health/primary` also fails if the node does not serve at all, so this is ruled out
        // first.
        let _: HealthView = client.get("/health", &[])?;
        match client.get::<HealthView>("/health/primary", &[]) {
            Ok(_) => Ok(true),
            Err(error) if error.status() == Some(503) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn peak_memory(&self, node: &str) -> Option<u64> {
        memory(self.node(node).ok()?, "VmHWM:")
    }

    fn raft_leader(&self, node: &str) -> Result<Option<String>, FaultError> {
        self.view(node).map(|view| view.raft_leader)
    }

    fn balance(&self) -> Result<BalanceView, FaultError> {
        Ok(self.first_client()?.get("/api/balance", &[])?)
    }
}
