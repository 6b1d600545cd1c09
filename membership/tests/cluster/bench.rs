//! Checks that concurrent declares are batched.

use std::time::Instant;

use warren_membership::Timing;

use crate::cluster::{Cluster, TIMEOUT, eventually, vhost};

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_declares_share_entries() {
    const DECLARES: u64 = 400;
    let cluster = Cluster::with(3, Timing { propose: TIMEOUT, ..Timing::default() }).await;
    let leader = cluster.raft_leader().await;
    let node = &cluster.nodes[(leader + 1) % 3];
    node.propose(vhost("/")).await.unwrap();
    let applied = node.membership().applied();
    let first = *applied.borrow();
    let begun = Instant::now();
    let declares: Vec<_> = (0..DECLARES)
        .map(|number| {
            let membership = node.membership().clone();
            let command = node.declare(&format!("q{number}"));
            tokio::spawn(async move { membership.propose(command).await })
        })
        .collect();
    for declared in declares {
        declared.await.unwrap().unwrap();
    }
    let entries = *applied.borrow() - first;
    println!("{DECLARES} declares in {:?} and {entries} entries", begun.elapsed());
    assert!(entries < DECLARES / 4, "{entries} entries");
    // A starved node loses its lease, and the declares then do not wait for it.
    let is_complete = || cluster.nodes.iter().all(|node| node.membership().state().queues().len() as u64 == DECLARES);
    eventually("all queues on all nodes", is_complete).await;
}
