//! Detects that this node's disk is older than what the node has vouched for (§5.5): its directory was
//! restored from a copy, or its write-ahead log has lost more than the last write. Every node
//! gossips up to where its store is on disk. The others remember this of dead nodes too, and across
//! restarts of their own. So a process that starts asks them before it takes part in anything, even
//! in votes of the catalog.
//!
//! A disk that is too old is treated as a new disk: it gets a new incarnation and joins like a
//! replaced one. But this is done only while the other nodes have a majority without this one, and
//! not while another process still runs on the original disk.
//!
//! It can also be the other way round: this process may remember more of the other nodes than their
//! disks contained when they started. Then theirs are too old, and it does not join them, because
//! what only this node has would be dropped.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::MembershipError;
use crate::core::Core;
use crate::gossip::Gossip;
use crate::raft::watermarks;
use crate::watermarks::Watermarks;

/// Gossip rounds within which nodes find each other, and learn what is remembered of dead ones.
const ROUNDS: u32 = 8;
/// How often a waiting node looks again.
const LOOK: Duration = Duration::from_millis(100);
/// How often to store what the other nodes have vouched for.
const REMEMBER: Duration = Duration::from_millis(400);
/// How often to tell the other nodes up to where this node's store is on disk.
const TELL: Duration = Duration::from_millis(200);

/// Checks the disk before this node answers anything. `remembered` is what this disk knows of the
/// others.
///
/// # Errors
/// [`MembershipError::BegunAnew`] if the disk was too old and has become a new one.
pub(crate) async fn look(core: &Core, gossip: &Gossip, remembered: &Watermarks) -> Result<(), MembershipError> {
    if core.peers.cluster().is_none() {
        return Ok(());
    }
    let own = core.address.to_string();
    if core.config.seeds.iter().any(|seed| *seed != own) {
        let mut roster = gossip.roster();
        // Any of them may know more than this one. A node that is not there by then is down.
        let all = cluster_size(core, gossip).await;
        let _ = timeout(core.config.timing.gossip * ROUNDS, roster.wait_for(|roster| roster.len() >= all)).await;
    }
    let (last, told) = gossip.watermarks(core.peers.cluster()).await.of(core.process.member()).unwrap_or_default();
    match core.database.check_age(told) {
        // The other nodes know no such boot, and no later one.
        Ok(()) if last < core.process.boot => {
            await_newer_disks(core, gossip, remembered).await;
            Ok(())
        }
        Ok(()) => begin_anew(core, gossip, "the other nodes have seen a later start of this node").await,
        Err(error) => begin_anew(core, gossip, &error.to_string()).await,
    }
}

/// The number of nodes in the cluster. Without a node that has a current catalog, it is an upper bound: the
/// configuration and old disks still count decommissioned nodes.
async fn cluster_size(core: &Core, gossip: &Gossip) -> usize {
    match gossip.size(core.peers.cluster()).await {
        Some(nodes) => nodes,
        None => core.config.expected_size.max(gossip.watermarks(core.peers.cluster()).await.iter().len()),
    }
}

/// Returns when no other node runs with a disk that is older than it was. Operators may stop such
/// nodes, or these notice it themselves.
async fn await_newer_disks(core: &Core, gossip: &Gossip, remembered: &Watermarks) {
    // By then, nodes in doubt have learned that their disks are too old. They wait for nodes that are not
    // in doubt, such as this one, so it must not wait for them.
    let heard = Instant::now() + core.config.timing.gossip * ROUNDS;
    loop {
        let outdated = gossip.outdated(core.peers.cluster(), remembered);
        let in_force: Vec<&str> =
            outdated.iter().filter(|(_, in_doubt)| !in_doubt).map(|(name, _)| name.as_str()).collect();
        if in_force.is_empty() && (outdated.is_empty() || Instant::now() >= heard) {
            break;
        }
        if !in_force.is_empty() && core.waiting.is_due() {
            core.waiting.say(format!(
                "the data directories of {} were rolled back, and this node's data is newer: joining them \
                 would discard the data that only this node has. To keep this node's data, stop the other \
                 nodes and run `warren recover` here; to keep theirs, empty this node's data directory",
                in_force.join(" and ")
            ));
        }
        tokio::time::sleep(LOOK).await;
    }
    core.waiting.end();
}

/// Turns the directory into that of a new disk, once the other nodes have a majority without this one.
pub(crate) async fn begin_anew(core: &Core, gossip: &Gossip, why: &str) -> Result<(), MembershipError> {
    if let Some(raft) = core.raft() {
        // Raft runs already if only the catalog knew that the disk is too old. This node must not vote any
        // more.
        let _ = raft.shutdown().await;
    }
    gossip.amend(|record| record.in_doubt = true).await;
    // Gossip takes a while to notice that a process was killed.
    let gone = Instant::now() + core.config.timing.detector() * 3;
    loop {
        let copied = gossip.roster().borrow().keys().any(|process| {
            let original = process.member() == core.process.member();
            original && *process != core.process
        });
        if copied && Instant::now() >= gone {
            return Err(MembershipError::Refused(format!(
                "this data directory is a copy of one that another running process uses ({why})"
            )));
        }
        let others = gossip.others_of(core.peers.cluster(), core.node()).len();
        let all = cluster_size(core, gossip).await;
        if !copied && others * 2 > all {
            break;
        }
        if core.waiting.is_due() {
            core.waiting.say(format!(
                "this node's data directory was rolled back ({why}): it rejoins as if its disk were new once \
                 a majority of the other nodes is up ({others} up, {all} in total). If their data is also \
                 lost or outdated, run `warren recover` on the node with the newest data"
            ));
        }
        tokio::time::sleep(LOOK).await;
    }
    tracing::error!(%why, "this node's data directory is outdated: restarting as if its disk were new");
    // So that nobody waits for this process when the next one starts.
    gossip.amend(|record| record.leaving = true).await;
    tokio::time::sleep(core.config.timing.gossip * 2).await;
    let database = core.database.clone();
    let begun = tokio::task::spawn_blocking(move || database.begin_anew()).await;
    begun.map_err(|error| MembershipError::Catalog(error.to_string()))??;
    Err(MembershipError::BegunAnew)
}

/// Tells the other nodes up to where this node's store is on disk, and remembers what they tell,
/// for as long as membership runs.
pub(crate) async fn tell(core: Arc<Core>) {
    let mut told = 0;
    let mut noted = (Instant::now(), Watermarks::default());
    loop {
        if let Some(gossip) = core.gossip() {
            if noted.0.elapsed() >= REMEMBER {
                noted = (Instant::now(), remember(&core, gossip, &noted.1).await);
                if core.catalog.is_current() {
                    let nodes = core.catalog.state().nodes().len();
                    gossip.set_size(nodes).await;
                }
            }
            let vouched = core.database.vouched();
            if vouched > told {
                gossip.set_watermark(vouched).await;
                told = vouched;
            }
        }
        tokio::time::sleep(TELL).await;
    }
}

/// Stores what all nodes have vouched for, and gossips it for those that are gone.
pub(crate) async fn remember(core: &Core, gossip: &Gossip, before: &Watermarks) -> Watermarks {
    let mut watermarks = before.clone();
    gossip.watermarks(core.peers.cluster()).await.iter().for_each(|watermark| watermarks.note(watermark));
    {
        let catalog = core.catalog.state();
        watermarks.retain(|node| catalog.node(node).is_some());
        catalog.nodes().for_each(|node| watermarks.registered(node.process));
    }
    let present = gossip.others_of(core.peers.cluster(), core.node());
    let mut of_others = watermarks.clone();
    of_others.retain(|node| node != core.node() && !present.contains(&node));
    // Needed even if nothing is new: one of the nodes may have gone.
    gossip.set_remembered(&of_others).await;
    if watermarks == *before {
        return watermarks;
    }
    let (database, written) = (core.database.clone(), watermarks.clone());
    // Not awaited, since the disk may stall. The next write contains all of this.
    tokio::task::spawn_blocking(move || {
        if let Err(error) = watermarks::remember(&database, &written) {
            tracing::warn!(%error, "cannot record the durable positions of the other nodes");
        }
    });
    watermarks
}
