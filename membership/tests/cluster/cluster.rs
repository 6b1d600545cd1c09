//! Test nodes that run membership only, with temporary directories and ephemeral ports.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;
use warren_catalog::{Change, Command, DeclareQueue, Outcome, Owner, State};
use warren_membership::{Membership, MembershipConfig, MembershipError, Observer, ProposeError, RaftRole, Timing};
use warren_store::{Database, Options};
use warren_trust::Trust;
use warren_types::{Assignment, Process, QueueId};

/// The timeout for any step, on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the condition holds.
pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

pub(crate) fn vhost(name: &str) -> Command {
    Command::PutVhost { name: name.to_owned() }
}

/// An observer that blocks changes while a test holds the gate closed.
#[derive(Default)]
pub(crate) struct Gate {
    gate: Mutex<()>,
    resets: AtomicUsize,
}

impl Gate {
    pub(crate) fn close(&self) -> MutexGuard<'_, ()> {
        self.gate.lock()
    }

    pub(crate) fn resets(&self) -> usize {
        self.resets.load(Ordering::Relaxed)
    }
}

impl Observer for Gate {
    fn reset(&self, _: &State) {
        self.resets.fetch_add(1, Ordering::Relaxed);
        drop(self.gate.lock());
    }

    fn applied(&self, _: &State, _: &[Change]) {
        drop(self.gate.lock());
    }
}

/// The configuration of a single node, on any port.
pub(crate) fn config(name: &str) -> MembershipConfig {
    let any = "127.0.0.1:0".parse().unwrap();
    MembershipConfig {
        node_name: name.to_owned(),
        cluster_name: "test".to_owned(),
        public_name: String::new(),
        joins_only: false,
        former_peers: Vec::new(),
        seeds: Vec::new(),
        expected_size: 1,
        founders: Vec::new(),
        listen: any,
        advertise: None,
        peer_address: any,
        zone: String::new(),
        amqp_address: String::new(),
        http_address: String::new(),
        listeners: Vec::new(),
        version: "test".to_owned(),
        trust: Trust::everybody(),
        timing: Timing::default(),
        balancing: Default::default(),
    }
}

pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) cluster_name: String,
    pub(crate) seeds: Vec<String>,
    pub(crate) observer: Arc<Gate>,
    dir: TempDir,
    membership: Option<Membership>,
    database: Option<Arc<Database>>,
}

impl Node {
    fn new(name: &str, cluster_name: &str, seeds: Vec<String>) -> Self {
        let name = name.to_owned();
        let cluster_name = cluster_name.to_owned();
        let dir = tempfile::tempdir().unwrap();
        Self { name, cluster_name, seeds, observer: Arc::default(), dir, membership: None, database: None }
    }

    fn open(&mut self, expected_size: usize, timing: Timing) {
        let database = warren_store::open(self.dir.path(), &Options::new(self.name.clone())).unwrap();
        let cluster_name = self.cluster_name.clone();
        let seeds = self.seeds.clone();
        let config = MembershipConfig { cluster_name, seeds, expected_size, timing, ..config(&self.name) };
        self.observer = Arc::default();
        self.membership = Some(Membership::open(config, database.clone()).unwrap());
        self.database = Some(database);
    }

    pub(crate) fn is_running(&self) -> bool {
        self.membership.is_some()
    }

    pub(crate) fn membership(&self) -> &Membership {
        self.membership.as_ref().unwrap()
    }

    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        tokio::time::timeout(TIMEOUT, self.membership().propose(command)).await.unwrap()
    }

    pub(crate) fn has_vhost(&self, name: &str) -> bool {
        self.membership().state().vhost(name).is_ok()
    }

    pub(crate) fn declare(&self, name: &str) -> Command {
        let live: Vec<Process> = self.membership().live().borrow().iter().copied().collect();
        let owner = Owner { process: self.membership().process(), connection: 1 };
        Command::DeclareQueue(DeclareQueue { live, ..DeclareQueue::durable("/", name, owner) })
    }

    pub(crate) async fn declare_queue(&self, name: &str) -> QueueId {
        self.propose(vhost("/")).await.unwrap();
        match self.propose(self.declare(name)).await.unwrap() {
            Outcome::Queue { queue, .. } => queue,
            other => panic!("{other:?}"),
        }
    }

    /// Declares queues until one is led by this node.
    pub(crate) async fn declare_queue_led_here(&self) -> QueueId {
        for number in 0..16 {
            let queue = self.declare_queue(&format!("q{number}")).await;
            if self.leader_of(queue) == Some(self.membership().process()) {
                return queue;
            }
        }
        panic!("no queue is led here");
    }

    pub(crate) fn assignment(&self, queue: QueueId) -> Arc<Assignment> {
        self.membership().state().queue(queue).unwrap().assignment.clone()
    }

    pub(crate) fn leader_of(&self, queue: QueueId) -> Option<Process> {
        self.membership().state().queue(queue).and_then(|queue| queue.assignment.leader)
    }

    /// Like `kill -9`, as far as the other nodes can tell.
    pub(crate) fn kill(&mut self) {
        if let Some(membership) = self.membership.take() {
            membership.halt();
        }
    }

    pub(crate) async fn shutdown(&mut self) {
        if let Some(membership) = self.membership.take() {
            membership.give_up_lease();
            tokio::time::timeout(TIMEOUT, membership.shutdown()).await.unwrap();
        }
    }

    /// Waits until the database is closed.
    async fn close(&mut self) {
        if let Some(database) = self.database.take() {
            eventually("the database to be released", || Arc::strong_count(&database) == 1).await;
        }
    }

    /// Copies the data directory while the node is stopped.
    pub(crate) async fn copy(&mut self) -> TempDir {
        self.close().await;
        let copy = tempfile::tempdir().unwrap();
        copy_directory(self.dir.path(), copy.path());
        copy
    }

    pub(crate) fn restore(&mut self, copy: TempDir) {
        self.dir = copy;
    }

    pub(crate) fn database(&self) -> &Arc<Database> {
        self.database.as_ref().unwrap()
    }

    /// Deletes a killed node's stored watermarks, as if it had crashed before it stored them.
    pub(crate) async fn forget_watermarks(&mut self) {
        let database = self.database.as_ref().unwrap();
        eventually("the database to be released", || Arc::strong_count(database) == 1).await;
        let rocksdb = database.rocksdb();
        rocksdb.delete_cf(rocksdb.cf_handle("raft-state").unwrap(), "vouches").unwrap();
    }

    /// Replaces the data directory with one that was admitted to the same cluster, and has received nothing.
    pub(crate) async fn wipe_and_admit(&mut self) {
        let cluster = self.database.as_ref().unwrap().cluster().unwrap().unwrap();
        self.wipe().await;
        let database = warren_store::open(self.dir.path(), &Options::new(self.name.clone())).unwrap();
        database.set_cluster(cluster).unwrap();
        self.database = Some(database);
    }

    pub(crate) async fn wipe(&mut self) {
        self.close().await;
        self.dir = tempfile::tempdir().unwrap();
    }
}

fn copy_directory(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir(&to).unwrap();
            copy_directory(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    size: usize,
    timing: Timing,
}

impl Cluster {
    /// A cluster of this many nodes.
    pub(crate) async fn of(size: usize) -> Self {
        Self::with(size, Timing::default()).await
    }

    pub(crate) async fn with(size: usize, timing: Timing) -> Self {
        // A node may get the port of a node that another test has killed, and then receives that test's gossip. Under
        // the same cluster name, it would join that cluster instead of forming its own.
        let cluster_name = format!("test-{:x}", rand::random::<u64>());
        let mut nodes: Vec<Node> = Vec::new();
        for name in ["a", "b", "c", "d", "e"].iter().take(size) {
            let seeds = nodes.first().map(|first| first.membership().address().to_string());
            let mut node = Node::new(name, &cluster_name, seeds.into_iter().collect());
            node.open(size, timing);
            nodes.push(node);
        }
        let begun = Instant::now();
        let mut cluster = Self { nodes, size, timing };
        cluster.join_all().await;
        println!("{size} node(s) formed a cluster in {:?}", begun.elapsed());
        cluster
    }

    async fn join_all(&mut self) {
        let joining: Vec<_> = self
            .nodes
            .iter()
            .map(|node| {
                let membership = node.membership().clone();
                let observer = node.observer.clone();
                tokio::spawn(async move { membership.join(observer, Vec::new()).await })
            })
            .collect();
        for joined in joining {
            let Ok(joined) = tokio::time::timeout(TIMEOUT, joined).await else {
                let reasons: Vec<_> = self.running().map(|node| (&node.name, node.membership().waits_for())).collect();
                panic!("the nodes have not joined: {reasons:?}");
            };
            joined.unwrap().unwrap();
        }
        // Changes do not wait for a node without a lease, so tests begin when all nodes have one.
        let leases: Vec<_> = self.nodes.iter().map(|node| node.membership().lease()).collect();
        eventually("leases", || leases.iter().all(|lease| *lease.borrow() > warren_membership::clock::now())).await;
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_running())
    }

    fn addresses(&self) -> Vec<String> {
        self.running().map(|node| node.membership().address().to_string()).collect()
    }

    /// Adds a node.
    pub(crate) async fn add(&mut self, name: &str) -> Result<usize, MembershipError> {
        let mut node = Node::new(name, &self.nodes[0].cluster_name, self.addresses());
        node.open(self.size, self.timing);
        let joined =
            tokio::time::timeout(TIMEOUT, node.membership().join(node.observer.clone(), Vec::new())).await.unwrap();
        self.nodes.push(node);
        joined.map(|()| self.nodes.len() - 1)
    }

    /// Restarts a stopped node at another address.
    pub(crate) async fn restart(&mut self, index: usize) -> Result<(), MembershipError> {
        let mut seeds = self.addresses();
        let size = self.size;
        let timing = self.timing;
        let node = &mut self.nodes[index];
        if seeds.is_empty() {
            seeds.clone_from(&node.seeds);
        }
        node.close().await;
        node.seeds = seeds;
        node.open(size, timing);
        let membership = node.membership().clone();
        let joined = tokio::time::timeout(TIMEOUT, membership.join(node.observer.clone(), Vec::new())).await;
        joined.unwrap_or_else(|_| panic!("the node has not rejoined: {:?}", membership.waits_for()))
    }

    /// Restarts all nodes at other addresses.
    pub(crate) async fn restart_all(&mut self) {
        self.reopen(self.nodes.len()).await;
        self.join_all().await;
    }

    /// Restarts the first `count` nodes, without waiting until they have joined.
    pub(crate) async fn begin_restart(&mut self, count: usize) {
        self.reopen(count).await;
        for node in self.running() {
            let membership = node.membership().clone();
            let observer = node.observer.clone();
            tokio::spawn(async move { membership.join(observer, Vec::new()).await });
        }
    }

    async fn reopen(&mut self, count: usize) {
        let mut first = None;
        for node in self.nodes.iter_mut().take(count) {
            node.close().await;
            node.seeds = first.iter().cloned().collect();
            node.open(self.size, self.timing);
            first.get_or_insert_with(|| node.membership().address().to_string());
        }
    }

    /// The index of the node that leads the catalog.
    pub(crate) async fn raft_leader(&self) -> usize {
        let mut found = None;
        eventually("a leader of the catalog", || {
            let Some(witness) = self.running().next() else { return false };
            let nodes = witness.membership().nodes();
            let leader = nodes.iter().find(|node| node.role == RaftRole::Leader);
            found = leader.and_then(|leader| self.nodes.iter().position(|node| node.name == leader.name));
            found.is_some_and(|index| self.nodes[index].is_running())
        })
        .await;
        found.unwrap()
    }
}

/// Waits until all nodes have stopped writing: RocksDB aborts a process that exits during a write.
impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            node.kill();
            let Some(database) = node.database.take() else { continue };
            let deadline = Instant::now() + TIMEOUT;
            while Arc::strong_count(&database) > 1 && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }
}
