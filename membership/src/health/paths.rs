//! Probes the membership ports of the other nodes. Each probe has its own connection, so that it neither waits behind a
//! snapshot nor delays Raft. The replication port is not timed, because its latency depends on the load.
//!
//! Probes are also the [heartbeat](crate::heartbeats) of the pairs between which Raft sends nothing. The node with the lower ID
//! sends those.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tonic::{Code, Status};
use warren_catalog::health::Path;
use warren_peer::catalog::Payload;
use warren_types::NodeId;

use super::gauge::Gauge;
use crate::clock;
use crate::config::TICK;
use crate::core::Core;
use crate::heartbeats::{Carrier, MAX_PEERS};
use crate::peers::Client;

/// The interval between two probes of a node. In a larger cluster, it applies to this many healthy nodes together.
const INTERVAL: Duration = Duration::from_millis(400);
const NODES_PER_INTERVAL: u32 = 6;
/// The interval of the node with the lower ID in a quiet cluster. Raft's heartbeats are small, so only this probe shows that
/// large packets still arrive.
const QUIET_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of the other node, whose connection must be known to work when the quiet ends.
const STANDBY_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest timeout of a probe. A longer lease raises it.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The most that the scheduling delay of both ends adds to the timeout.
const MAX_EXTENSION: Duration = Duration::from_secs(10);
/// The body of a probe. It fills a packet of a typical network.
static LARGE: [u8; 1_500] = [0; 1_500];

/// The state of the path to each other node.
#[derive(Default)]
pub(super) struct Paths(Mutex<BTreeMap<NodeId, PathState>>);

enum PathState {
    Working(Gauge),
    Failed(Path),
}

impl Paths {
    /// Takes a sample of each path. A working path is left out until its first probe has ended.
    pub(super) fn sample(&self) -> BTreeMap<NodeId, Path> {
        let mut paths = BTreeMap::new();
        for (node, state) in self.0.lock().iter_mut() {
            let path = match state {
                PathState::Working(gauge) => gauge.sample().map(Path::RoundTrip),
                PathState::Failed(failure) => Some(*failure),
            };
            if let Some(path) = path {
                paths.insert(*node, path);
            }
        }
        paths
    }

    fn set(&self, node: NodeId, state: PathState) {
        self.0.lock().insert(node, state);
    }

    fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Applies a change to the gauge of a path that works.
    fn with_gauge<T>(&self, node: NodeId, change: impl FnOnce(&mut Gauge) -> T) -> Option<T> {
        match self.0.lock().get_mut(&node)? {
            PathState::Working(gauge) => Some(change(gauge)),
            PathState::Failed(_) => None,
        }
    }
}

/// Keeps one task for each other registered node.
pub(super) async fn probe_all(core: Arc<Core>) {
    let mut peers = core.liveness.links();
    let mut tasks = BTreeMap::<NodeId, AbortHandle>::new();
    loop {
        let nodes: Vec<NodeId> = peers.borrow_and_update().iter().map(|(node, _)| *node).collect();
        for (node, task) in tasks.extract_if(.., |node, _| !nodes.contains(node)) {
            task.abort();
            core.health.paths.forget(node);
            core.heartbeats.forget(node);
        }
        for node in nodes {
            tasks
                .entry(node)
                .or_insert_with(|| warren_tasks::spawn("path-probe", follow(core.clone(), node)).abort_handle());
        }
        if peers.changed().await.is_err() {
            return;
        }
    }
}

async fn follow(core: Arc<Core>, node: NodeId) {
    let paths = &core.health.paths;
    loop {
        let Some(mut client) = core.peers.separate_client(node) else {
            clock::tick(INTERVAL).await;
            continue;
        };
        let failure = match echo(&core, &mut client, node, &[]).await {
            Err(failure) => failure,
            Ok(()) if echo(&core, &mut client, node, &LARGE).await.is_err() => Path::DropsLargePackets,
            Ok(()) => {
                paths.set(node, PathState::Working(Gauge::default()));
                let failure = time_until_failure(&core, &mut client, node).await;
                paths.set(node, PathState::Failed(failure));
                // A new connection shows the cause.
                continue;
            }
        };
        paths.set(node, PathState::Failed(failure));
        clock::tick(INTERVAL).await;
    }
}

async fn time_until_failure(core: &Core, client: &mut Client, node: NodeId) -> Path {
    let paths = &core.health.paths;
    loop {
        paths.with_gauge(node, Gauge::begin);
        if let Err(failure) = echo(core, client, node, &LARGE).await {
            return failure;
        }
        let round_trip = paths.with_gauge(node, Gauge::end);
        let is_slow = round_trip.is_some_and(|time| time > core.config.timing.tolerance);
        if is_slow {
            clock::tick(INTERVAL).await;
            continue;
        }
        core.heartbeats.record(node, Carrier::Probe);
        let mut waited = Duration::ZERO;
        while waited < interval(core, node) {
            clock::tick(TICK).await;
            waited += TICK;
        }
    }
}

/// The current interval between two probes of a node that responds promptly.
fn interval(core: &Core, node: NodeId) -> Duration {
    let peers = core.health.paths.count();
    let has_lower_id = core.node() < node;
    if has_lower_id && peers <= MAX_PEERS && !core.heartbeats.is_carried_by_raft(node) {
        TICK
    } else if !core.is_quiet() {
        INTERVAL * u32::try_from(peers).unwrap_or(1).div_ceil(NODES_PER_INTERVAL).max(1)
    } else if has_lower_id {
        QUIET_INTERVAL
    } else {
        STANDBY_INTERVAL
    }
}

async fn echo(core: &Core, client: &mut Client, node: NodeId, body: &'static [u8]) -> Result<(), Path> {
    let request = Payload { header: Some(core.peers.header(node)), body: body.into(), ..Payload::default() };
    // A request on a new connection takes two round trips.
    let extension = MAX_EXTENSION.min(core.health.latest().delay_with(node).saturating_mul(2));
    match timeout(TIMEOUT.max(core.config.timing.lease) + extension, client.echo(request)).await {
        Ok(Ok(_)) => Ok(()),
        // Releases up to 0.4.0 answer like this.
        Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(()),
        Ok(Err(status)) if is_refusal(&status) => Err(Path::Refused),
        Ok(Err(_)) | Err(_) => Err(Path::Silent),
    }
}

fn is_refusal(status: &Status) -> bool {
    std::iter::successors(status.source(), |cause| (*cause).source()).any(|cause| {
        cause.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    })
}
