//! Changes of the catalog's voters, as the Raft log on disk records them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::sync::Arc;

use openraft::{BasicNode, EntryPayload, LogId};
use rocksdb::IteratorMode;
use warren_catalog::Command;
use warren_catalog::balance::Balance;

use crate::cluster::{Cluster, Node, TIMEOUT, eventually, vhost};

openraft::declare_raft_types!(Types: D = Vec<Command>, R = (), NodeId = u64, Node = BasicNode);

type Entry = openraft::Entry<Types>;
type Voters = openraft::Membership<u64, BasicNode>;

fn log(node: &Node) -> Vec<Entry> {
    let rocksdb = node.database().rocksdb();
    let rows = rocksdb.iterator_cf(rocksdb.cf_handle("raft-log").unwrap(), IteratorMode::Start);
    rows.map(|row| postcard::from_bytes(&row.unwrap().1).unwrap()).collect()
}

fn append(node: &Node, entry: &Entry) {
    let rocksdb = node.database().rocksdb();
    let key = entry.log_id.index.to_be_bytes();
    rocksdb.put_cf(rocksdb.cf_handle("raft-log").unwrap(), key, postcard::to_stdvec(entry).unwrap()).unwrap();
}

fn voters(log: &[Entry]) -> Voters {
    let mut changes = log.iter().filter_map(|entry| match &entry.payload {
        EntryPayload::Membership(voters) => Some(voters),
        _ => None,
    });
    changes.next_back().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_promotion_is_completed() {
    let mut cluster = Cluster::of(3).await;
    let ids: Vec<u64> = cluster.nodes.iter().map(|node| node.membership().process().node.0).collect();
    cluster.nodes.iter_mut().for_each(Node::kill);
    eventually("all writes to end", || cluster.nodes.iter().all(|node| Arc::strong_count(node.database()) == 1)).await;

    // The first of the two entries that promote the third node.
    let longest = cluster.nodes.iter().max_by_key(|node| log(node).last().unwrap().log_id).unwrap();
    let entries = log(longest);
    let last = entries.last().unwrap().log_id;
    let nodes: BTreeMap<_, _> = voters(&entries).nodes().map(|(id, node)| (*id, node.clone())).collect();
    let sets = [&ids[..2], &ids[..]].map(|ids| ids.iter().copied().collect::<BTreeSet<u64>>());
    let payload = EntryPayload::Membership(Voters::new(sets.into(), nodes));
    let joint = Entry { log_id: LogId::new(last.leader_id, last.index + 1), payload };
    for node in &cluster.nodes {
        entries.iter().chain([&joint]).for_each(|entry| append(node, entry));
    }

    cluster.restart_all().await;
    let is_complete = |node: &Node| voters(&log(node)).get_joint_config().len() == 1;
    eventually("the promotion to be completed", || cluster.nodes.iter().all(is_complete)).await;
    cluster.nodes[0].kill();
    cluster.nodes[2].propose(vhost("without-a-former-voter")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decommissioned_leader_has_no_vote_when_the_catalog_removes_it() {
    let mut cluster = Cluster::of(3).await;
    cluster.add("d").await.unwrap();
    let leader = cluster.raft_leader().await;
    let leaving = cluster.nodes[leader].membership().clone();
    let id = leaving.process().node;
    eventually("four live nodes", || leaving.live().borrow().len() == 4).await;
    let live: Vec<_> = leaving.live().borrow().iter().copied().collect();
    let decommission = Command::Balance(Balance::Decommission { nodes: [id].into(), bandwidth: None, live });
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    // The command is refused until all nodes have reported that they know it.
    while let Err(error) = cluster.nodes[leader].propose(decommission.clone()).await {
        assert!(tokio::time::Instant::now() < deadline, "{error}");
    }
    tokio::time::timeout(TIMEOUT, leaving.dismissed()).await.unwrap();
    drop(leaving);
    cluster.nodes[leader].shutdown().await;

    let other = cluster.running().next().unwrap();
    eventually("the removal", || other.membership().state().node(id).is_none()).await;
    let entries = log(other);
    let removes = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(commands) => commands.iter().any(|command| matches!(command, Command::Forget { .. })),
        _ => false,
    };
    let before = &entries[..entries.iter().position(removes).unwrap()];
    assert!(voters(before).voter_ids().all(|voter| voter != id.0));
}
