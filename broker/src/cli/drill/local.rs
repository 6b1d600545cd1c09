//! The cluster on this machine that a drill uses: an existing one, or three nodes that are made for
//! the drill and removed afterwards.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use warren_amqp::uri::Uri;
use warren_http_client::model::{ClusterView, DrainView, HealthView, MoveRow, PoliciesView, QueueRow};

use super::clock;
use super::host;
use super::network::{self, Network};
use crate::cli::client::{Client, encode};
use crate::cli::cluster::layout::{Layout, Node, Wanted};
use crate::cli::cluster::process;
use crate::cli::{CliError, output};
use crate::drill::{Cluster, DrillError, Fault, Plan, Step};
use crate::interrupts::Interrupts;

/// How many nodes a cluster has that is made for a drill.
const NODES: usize = 3;
/// How long a node may take to stop, and all nodes to serve.
const PATIENCE: Duration = Duration::from_secs(60);
/// Timeout of requests; it is short, since a node may be frozen.
const IMPATIENCE: Duration = Duration::from_secs(2);
const GLANCE: Duration = Duration::from_millis(50);

/// A cluster on this machine.
pub(super) struct Local {
    layout: Layout,
    network: Option<Network>,
    /// The folder of a cluster that was made for the drill, to be removed at the end.
    own: Option<PathBuf>,
    disks: Vec<PathBuf>,
    /// Whether nodes have their own wall clocks.
    clocks: bool,
    /// What an existing cluster still needs to be as before, if the drill ends early.
    repairs: Vec<Fault>,
    /// The nodes that the drill has started. One that hangs early has no pid file.
    started: Vec<Child>,
}

fn jumps(plan: &Plan) -> bool {
    plan.step.iter().any(|step| matches!(step, Step::Jump { .. }))
}

impl Local {
    /// Whether the drill can be carried out here.
    ///
    /// # Errors
    /// Why not, as a sentence.
    pub(super) fn able(plan: &Plan, data: Option<&Path>) -> Result<(), String> {
        let clocks = jumps(plan);
        if (plan.network || plan.disk.is_some() || clocks) && data.is_some() {
            return Err("the drill needs nodes with their own networks, disks or clocks; omit --data".to_owned());
        }
        if plan.queues > 0 && data.is_some() {
            return Err("the drill leaves too many queues behind for an existing cluster; omit --data".to_owned());
        }
        if clocks {
            clock::able()?;
        }
        if (plan.network || plan.disk.is_some()) && !rustix::process::geteuid().is_root() {
            return Err("creating network namespaces and disks requires root".to_owned());
        }
        if plan.network {
            let slow = plan.step.iter().any(|step| matches!(step, Step::Slow { .. }));
            let lossy = plan.step.iter().any(|step| matches!(step, Step::Lose { .. }));
            Network::able(slow, lossy)?;
        }
        Ok(())
    }

    /// Opens an existing cluster.
    pub(super) fn open(folder: &Path) -> Result<Self, CliError> {
        Ok(Self::of(Layout::open(folder)?))
    }

    fn of(layout: Layout) -> Self {
        Self {
            layout,
            network: None,
            own: None,
            disks: Vec::new(),
            clocks: false,
            repairs: Vec::new(),
            started: Vec::new(),
        }
    }

    /// Makes three nodes for this drill, with this policy file. With `witness`, the third only votes.
    pub(super) fn make(
        plan: &Plan,
        policy: Option<&Path>,
        witness: bool,
        interrupts: &Interrupts,
    ) -> Result<Self, CliError> {
        let folder = std::env::temp_dir().join(format!("warren-drill-{:08x}", rand::random::<u32>()));
        let network = plan.network.then(|| Network::make(NODES)).transpose().map_err(CliError::Failed)?;
        let mut settings: Vec<(String, String)> = plan.settings.clone().into_iter().collect();
        if network.is_some() {
            // Clients connect over the bridge, not over loopback.
            settings.push(("users.loopback-only".to_owned(), "[]".to_owned()));
        }
        let wanted =
            Wanted { nodes: Some(NODES), amqp_port: Some(0), http_port: Some(0), policy, settings: &settings, witness };
        let layout = Layout::open_or_make(&folder, &wanted)?;
        let mut local = Self::of(layout);
        (local.network, local.own, local.clocks) = (network, Some(folder), jumps(plan));
        if let Some(network) = &local.network {
            for (node, address) in local.layout.nodes.iter().zip(network.addresses()) {
                network::listen(&node.config_file(), *address, network.addresses())?;
            }
            local.layout = Layout::open(&local.layout.folder)?;
        }
        if let Some(size) = plan.disk {
            for node in &local.layout.nodes {
                host::mount(&node.config.node.data, size.get()).map_err(CliError::Failed)?;
                local.disks.push(node.config.node.data.clone());
            }
        }
        let names: Vec<String> = local.layout.nodes.iter().map(|node| node.name.clone()).collect();
        for name in &names {
            local.start(name).map_err(CliError::Failed)?;
        }
        local.wait_until("is ready", interrupts, |node| local.view(&node.name).map(drop))?;
        if policy.is_some() {
            local.wait_until("has applied the policies", interrupts, |node| {
                let view: PoliciesView =
                    Self::client(node).get("/api/policies", &[]).map_err(|error| error.to_string())?;
                if view.policies.is_empty() { Err("no policies are in effect".to_owned()) } else { Ok(()) }
            })?;
        }
        Ok(local)
    }

    /// Stops the nodes but keeps their folder, so that the user can find out what went wrong.
    pub(super) fn keep(&mut self) {
        if let Some(folder) = self.own.take() {
            output::complain(&format!("the nodes' logs and data are kept in {}", folder.display()));
            self.down();
        }
    }

    /// Waits until `look` succeeds for every node; `what` describes this in errors.
    fn wait_until(
        &self,
        what: &str,
        interrupts: &Interrupts,
        look: impl Fn(&Node) -> Result<(), String>,
    ) -> Result<(), CliError> {
        let deadline = Instant::now() + PATIENCE;
        for node in &self.layout.nodes {
            while let Err(why) = look(node) {
                if interrupts.count() > 0 {
                    return Err(DrillError::Interrupted.into());
                }
                if Instant::now() > deadline {
                    return Err(CliError::Failed(format!("not every node {what}: {}: {why}", node.name)));
                }
                std::thread::sleep(GLANCE);
            }
        }
        Ok(())
    }

    fn down(&mut self) {
        // Frozen nodes are killed, too. If this fails, removing the folder fails and reports it.
        self.started.retain_mut(|node| node.kill().is_ok());
        let deadline = Instant::now() + PATIENCE;
        while self.started.iter_mut().any(|node| matches!(node.try_wait(), Ok(None))) && Instant::now() < deadline {
            std::thread::sleep(GLANCE);
        }
        for disk in &self.disks {
            host::unmount(disk);
        }
    }

    fn node(&self, name: &str) -> Result<&Node, String> {
        let found = self.layout.nodes.iter().find(|node| node.config.node.name == name);
        found.ok_or_else(|| format!("there is no node {name} in {}", self.layout.folder.display()))
    }

    fn place(&self, name: &str) -> Result<usize, String> {
        let found = self.layout.nodes.iter().position(|node| node.config.node.name == name);
        found.ok_or_else(|| format!("there is no node {name} in {}", self.layout.folder.display()))
    }

    fn network(&mut self) -> Result<&mut Network, String> {
        self.network.as_mut().ok_or_else(|| "the nodes have no network namespaces".to_owned())
    }

    fn signal(&self, name: &str, signal: Signal, action: &'static str) -> Result<(), String> {
        let node = self.node(name)?;
        let pid = process::running(node).ok_or_else(|| format!("{name} is not running"))?;
        process::signal(pid, signal, action).map_err(|error| error.to_string())
    }

    fn start(&mut self, name: &str) -> Result<(), String> {
        let node = self.node(name)?;
        // A process that was just killed may not be gone yet.
        self.until_ended(name)?;
        let mut within = match &self.network {
            Some(network) => network.prefix(self.place(name)?)?,
            None => Vec::new(),
        };
        if self.clocks {
            within.extend(clock::prefix(&node.folder)?);
        }
        // The node may outlive the drill, so nobody waits for it. It writes its own pid file.
        let started = process::start_within(&within, node).map_err(|error| error.to_string())?;
        self.started.push(started);
        Ok(())
    }

    fn until_ended(&self, name: &str) -> Result<(), String> {
        let node = self.node(name)?;
        let deadline = Instant::now() + PATIENCE;
        while process::running(node).is_some() {
            if Instant::now() > deadline {
                return Err(format!("{name} did not exit within {} s", PATIENCE.as_secs()));
            }
            std::thread::sleep(GLANCE);
        }
        Ok(())
    }

    fn client(node: &Node) -> Client {
        Client::with_timeout(node.target(), IMPATIENCE)
    }

    fn drain(&self, name: &str) -> Result<(), String> {
        let client = Self::client(self.node(name)?);
        let mut view: DrainView = client.put(&drain_path(name), &()).map_err(|error| error.to_string())?;
        let deadline = Instant::now() + PATIENCE;
        while view.moving + view.waiting > 0 {
            if Instant::now() > deadline {
                return Err(format!("{name} still leads queues after {} s", PATIENCE.as_secs()));
            }
            std::thread::sleep(GLANCE);
            view = client.get(&drain_path(name), &[]).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn inflict(&mut self, fault: &Fault) -> Result<(), String> {
        match fault {
            // A node that has ended by itself, as on a full disk, counts as killed.
            Fault::Kill(node) if process::running(self.node(node)?).is_none() => Ok(()),
            Fault::Kill(node) => self.signal(node, Signal::KILL, "kill"),
            Fault::Stop(node) => {
                let stopped = process::stop(std::slice::from_ref(self.node(node)?), PATIENCE, &|| false);
                match stopped.map_err(|error| error.to_string())?.as_slice() {
                    [(_, process::End::Clean)] => Ok(()),
                    [] => Err(format!("{node} is not running")),
                    _ => Err(format!("{node} did not exit within {} s", PATIENCE.as_secs())),
                }
            }
            Fault::Start(node) => self.start(node),
            Fault::Freeze(node) => self.signal(node, Signal::STOP, "freeze"),
            Fault::Thaw(node) => self.signal(node, Signal::CONT, "thaw"),
            Fault::Wipe(node) => {
                self.until_ended(node)?;
                host::wipe(&self.node(node)?.config.node.data)
            }
            Fault::Tear(node) => {
                self.until_ended(node)?;
                host::tear(&self.node(node)?.config.node.data)
            }
            Fault::Fill(node) => host::fill(&self.node(node)?.config.node.data),
            Fault::Free(node) => host::free(&self.node(node)?.config.node.data),
            Fault::Cut(from, to) => {
                let (from, to) = (self.place(from)?, self.place(to)?);
                self.network()?.cut(from, to)
            }
            Fault::Heal => self.network()?.heal(),
            Fault::Slow(node, delay, loss) => {
                let node = self.place(node)?;
                self.network()?.slow(node, *delay, *loss)
            }
            Fault::Lose(node, percent) => {
                let node = self.place(node)?;
                self.network()?.lose(node, *percent)
            }
            Fault::Drain(node) => self.drain(node),
            Fault::Undrain(node) => {
                let undrained: Result<DrainView, _> = Self::client(self.node(node)?).delete(&drain_path(node), &[]);
                undrained.map(drop).map_err(|error| error.to_string())
            }
            Fault::Rebalance => {
                let first = self.layout.nodes.first().ok_or("the cluster has no nodes")?;
                let moves: Result<Vec<MoveRow>, _> = Self::client(first).post("/api/queues/rebalance", &());
                moves.map(drop).map_err(|error| error.to_string())
            }
            Fault::Jump(node, seconds) => clock::set(&self.node(node)?.folder, *seconds),
        }
    }

    fn view(&self, node: &str) -> Result<ClusterView, String> {
        Self::client(self.node(node)?).get("/api/nodes", &[]).map_err(|error| error.to_string())
    }
}

fn drain_path(node: &str) -> String {
    format!("/api/nodes/{}/drain", encode(node))
}

impl Drop for Local {
    fn drop(&mut self) {
        if let Some(folder) = self.own.take() {
            self.down();
            if let Err(error) = std::fs::remove_dir_all(&folder) {
                output::complain(&format!("cannot remove {}: {error}", folder.display()));
            }
        }
        // In reverse order: a node that was frozen and then killed must be started before it is
        // thawed.
        for repair in std::mem::take(&mut self.repairs).into_iter().rev() {
            if let Err(error) = self.inflict(&repair) {
                output::complain(&format!("cannot restore the cluster's previous state: {error}"));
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

    fn only_votes(&self, node: &str) -> bool {
        self.node(node).is_ok_and(|node| node.config.node.votes_only)
    }

    fn hurt(&mut self, fault: &Fault) -> Result<(), String> {
        let repair = fault.repair().filter(|_| self.own.is_none());
        self.repairs.retain(|known| known != fault && Some(known) != repair.as_ref());
        self.repairs.extend(repair);
        self.inflict(fault)
    }

    fn queue(&self, node: &str, queue: &str) -> Result<Option<QueueRow>, String> {
        let client = Self::client(self.node(node)?);
        let rows: Vec<QueueRow> =
            client.get("/api/queues", &[("vhost", "/"), ("name", queue)]).map_err(|error| error.to_string())?;
        Ok(rows.into_iter().find(|row| row.name == queue))
    }

    fn takes_clients(&self, node: &str) -> Result<bool, String> {
        let client = Self::client(self.node(node)?);
        // `/health/primary` also fails if the node does not serve at all, so this is ruled out
        // first.
        let _: HealthView = client.get("/health", &[]).map_err(|error| error.to_string())?;
        match client.get::<HealthView>("/health/primary", &[]) {
            Ok(_) => Ok(true),
            Err(error) if error.status() == Some(503) => Ok(false),
            Err(error) => Err(error.to_string()),
        }
    }

    fn most_memory(&self, node: &str) -> Option<u64> {
        let pid = process::running(self.node(node).ok()?)?;
        let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_pid())).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
        line.split_whitespace().next()?.parse::<u64>().ok().map(|kibibytes| kibibytes * 1024)
    }

    fn raft_leader(&self, node: &str) -> Result<Option<String>, String> {
        self.view(node).map(|view| view.raft_leader)
    }
}
