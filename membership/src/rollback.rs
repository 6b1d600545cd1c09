//! Detects that this node's disk is older than the state that the node reported as durable (§5.5): its directory was
//! restored from a copy, or its write-ahead log lost more than the last write.
//!
//! Every node gossips its *watermark*, the sequence number up to which its store is durable. The other nodes persist
//! it, so it survives both the node's death and their own restarts. A starting process checks its disk against them
//! before it participates in anything, including catalog elections. The nodes with the evidence may start later, so it
//! keeps checking until it has registered.
//!
//! A rolled-back disk is treated as a new disk: it gets a new incarnation and joins like a replacement. This happens
//! only while the other nodes have a majority without this node, and no other process is running on the original disk.
//!
//! The reverse is also possible: this process may have watermarks for other nodes that exceed what their disks
//! contained at startup. Their disks were then rolled back, and this process does not join them, because joining would
//! discard the data that only this node has.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::config::TICK;
use crate::core::Core;
use crate::gossip::Gossip;
use crate::raft::history::History;
use crate::raft::watermarks;
use crate::watermarks::Watermarks;
use crate::{MembershipError, clock};

/// The number of gossip rounds within which nodes discover each other and receive the watermarks of dead nodes.
const DISCOVERY_ROUNDS: u32 = 8;
/// The polling interval of a waiting node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The other nodes' watermarks are stored once in this many ticks. This node publishes its own at every tick.
const STORE_TICKS: u64 = 2;
/// The reason for a reset that another node's watermark has caused.
pub(crate) const NEWER_STATE: &str = "another node has seen a newer state of it";

/// Checks the disk for a rollback, before this node serves any request. `remembered` holds the other nodes' watermarks
/// as stored on this disk.
///
/// # Errors
/// [`MembershipError::DiskReset`] if the disk was rolled back and has been reset.
pub(crate) async fn check_disk(core: &Core, gossip: &Gossip, remembered: &Watermarks) -> Result<(), MembershipError> {
    if core.peers.cluster().is_none() {
        return Ok(());
    }
    let own = core.address().to_string();
    if core.config.seeds.iter().any(|seed| *seed != own) {
        let mut roster = gossip.roster();
        // Any node may have a higher watermark for this disk. A node that is still missing after the timeout is down.
        let all = cluster_size(core, gossip).await;
        let _ =
            timeout(core.config.timing.gossip * DISCOVERY_ROUNDS, roster.wait_for(|roster| roster.len() >= all)).await;
    }
    let (last, watermark) =
        gossip.watermarks(core.peers.cluster()).await.of(core.process().member()).unwrap_or_default();
    match core.database.check_age(watermark) {
        Ok(()) if gossip.knows_newer_disk().await => reset_disk(core, gossip, NEWER_STATE).await,
        // The other nodes know neither this boot nor a later one.
        Ok(()) if last < core.process().boot => {
            await_newer_disks(core, gossip, remembered).await;
            Ok(())
        }
        Ok(()) => reset_disk(core, gossip, "the other nodes have seen a later start of this node").await,
        Err(error) => reset_disk(core, gossip, &error.to_string()).await,
    }
}

/// Returns if a node that appears before this process has registered knows that its disk was rolled back. Without that, a
/// restored node that starts first would block the intact ones.
pub(crate) async fn detect_late(core: &Core) -> &Gossip {
    if let Some(gossip) = core.gossip() {
        let mut roster = gossip.roster();
        while !core.catalog.is_current() {
            if gossip.knows_newer_disk().await {
                return gossip;
            }
            let _ = timeout(POLL_INTERVAL, roster.changed()).await;
        }
    }
    std::future::pending().await
}

/// A majority has accepted this disk. From here on, the catalog's history shows whether that majority was rolled back.
pub(crate) async fn forget_earlier_starts(core: &Core) {
    let database = core.database.clone();
    // Not awaited, because the disk may stall. The starts of an intact disk prove nothing against it.
    tokio::task::spawn_blocking(move || drop(watermarks::clear_starts(&database)));
    if let Some(gossip) = core.gossip() {
        gossip.update_record(|record| record.starts.retain(|start| start.boot == core.process().boot)).await;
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

/// Waits until no other node is running on a rolled-back disk: operators stop such nodes, or the nodes detect the
/// rollback themselves.
async fn await_newer_disks(core: &Core, gossip: &Gossip, remembered: &Watermarks) {
    // By this time, nodes in doubt have learned that their disks were rolled back. They wait for nodes that are not in
    // doubt, such as this one, so waiting longer for them would deadlock.
    let deadline = Instant::now() + core.config.timing.gossip * DISCOVERY_ROUNDS;
    loop {
        let outdated = gossip.outdated(core.peers.cluster(), remembered);
        let active: Vec<&str> =
            outdated.iter().filter(|(_, in_doubt)| !in_doubt).map(|(name, _)| name.as_str()).collect();
        if active.is_empty() && (outdated.is_empty() || Instant::now() >= deadline) {
            break;
        }
        if !active.is_empty() && core.formation.waiting().is_due() {
            core.formation.waiting().set_reason(format!(
                "the data directories of {} were rolled back, and this node's data is newer: joining them \
                 would discard the data that only this node has. To keep this node's data, stop the other \
                 nodes and run `warren recover` here; to keep theirs, empty this node's data directory",
                active.join(" and ")
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    core.formation.waiting().end();
}

/// Gives the data directory the identity of a new disk, once the other nodes have a majority without this node.
pub(crate) async fn reset_disk(core: &Core, gossip: &Gossip, why: &str) -> Result<(), MembershipError> {
    if let Some(raft) = core.raft() {
        // Raft is already running if only the catalog detected the rollback. This node must stop voting.
        let _ = raft.shutdown().await;
    }
    gossip.update_record(|record| record.in_doubt = true).await;
    // Gossip takes a while to notice that a process was killed.
    let grace_end = Instant::now() + core.config.timing.detector() * 3;
    // The disk keeps its queue logs, whose IDs and epochs have another meaning in another history.
    let history = crate::runtime::unblocked(|| History::stored(&core.database).map_err(|error| error.to_string()));
    let history =
        history.inspect_err(|error| tracing::warn!(error, "cannot read the catalog's history")).unwrap_or_default();
    loop {
        let copied = gossip.roster().borrow().keys().any(|process| {
            let original = process.member() == core.process().member();
            original && *process != core.process()
        });
        if copied && Instant::now() >= grace_end {
            return Err(MembershipError::Refused(format!(
                "this data directory is a copy of one that another running process uses ({why})"
            )));
        }
        let others = count_sharing(core, gossip, &history).await;
        let all = cluster_size(core, gossip).await;
        if !copied && others * 2 > all {
            break;
        }
        if core.formation.waiting().is_due() {
            core.formation.waiting().set_reason(format!(
                "this node's data directory was rolled back ({why}): it rejoins as if its disk were new once \
                 a majority of the other nodes is up ({others} up, {all} in total). Nodes with another history \
                 do not count. If their data is also lost or outdated, run `warren recover` on the node with the newest data"
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    tracing::error!(%why, "this node's data directory is outdated: restarting as if its disk were new");
    // Announce the exit, so that no node waits for this process when the next one starts.
    gossip.update_record(|record| record.leaving = true).await;
    tokio::time::sleep(core.config.timing.gossip * 2).await;
    let database = core.database.clone();
    let reset = tokio::task::spawn_blocking(move || database.reset_identity()).await;
    reset.map_err(|error| MembershipError::Catalog(error.to_string()))??;
    Err(MembershipError::DiskReset)
}

/// The number of other nodes that are sure of their disks, and whose catalogs continue this history.
async fn count_sharing(core: &Core, gossip: &Gossip, history: &History) -> usize {
    let mut count = 0;
    for node in gossip.others_of(core.peers.cluster(), core.node()) {
        gossip.last_record(node).inspect(|record| core.peers.set_gossiped_address(node, record.catalog));
        count += usize::from(core.shares_history(node, history).await);
    }
    count
}

/// Publishes this node's watermark and stores those of the other nodes, until membership stops.
pub(crate) async fn exchange_watermarks(core: Arc<Core>) {
    let mut published = 0;
    let mut stored = Watermarks::default();
    for tick in 1_u64.. {
        if let Some(gossip) = core.gossip() {
            // Until this process has registered, the others may be rolled back, and their watermarks must not replace
            // the evidence for that.
            if tick.is_multiple_of(STORE_TICKS) && core.catalog.is_current() {
                stored = store_watermarks(&core, gossip, &stored).await;
                let nodes = core.catalog.state().nodes().len();
                gossip.set_size(nodes).await;
            }
            let durable = core.database.vouched();
            if durable > published {
                gossip.set_watermark(durable).await;
                published = durable;
            }
        }
        clock::tick(TICK).await;
    }
}

/// Stores the watermarks of all nodes, and gossips those of the nodes that are down. Returns the merged watermarks.
pub(crate) async fn store_watermarks(core: &Core, gossip: &Gossip, before: &Watermarks) -> Watermarks {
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
    // Needed even if no watermark has changed, because a node may have gone down.
    gossip.set_remembered(&of_others).await;
    if watermarks == *before {
        return watermarks;
    }
    let database = core.database.clone();
    let written = watermarks.clone();
    // Not awaited, because the disk may stall. The next write supersedes this one.
    tokio::task::spawn_blocking(move || {
        if let Err(error) = watermarks::store(&database, &written) {
            tracing::warn!(%error, "cannot record the durable positions of the other nodes");
        }
    });
    watermarks
}
