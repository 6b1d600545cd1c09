//! Tests of the memberships of several nodes in one process, on loopback.
#![allow(missing_docs, clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod bench;
mod cluster;
mod voters;

use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{LogId, Vote};
use tonic::Code;
use warren_catalog::Command;
use warren_membership::{
    Load, Membership, MembershipConfig, MembershipError, ProposeError, RaftRole, Timing, Usage, clock, probe,
};
use warren_peer::catalog::catalog_client::CatalogClient;
use warren_peer::catalog::{Header, Payload};
use warren_trust::Trust;
use warren_types::{Moment, QueueId};

use crate::cluster::{Cluster, Gate, Node, TIMEOUT, config, eventually, vhost};

/// The membership is opened inside a runtime, where no other runtime may be dropped.
#[tokio::test]
async fn an_address_in_use_is_reported() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let database = warren_store::open(directory.path(), &warren_store::Options::new("node-1")).unwrap();
    let listen = taken.local_addr().unwrap();
    let error = Membership::open(MembershipConfig { listen, ..config("node-1") }, database).err().unwrap();
    assert!(error.to_string().starts_with(&format!("cannot listen on {listen} for cluster membership: ")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gossip_port_is_held_before_gossip_starts() {
    let dir = tempfile::tempdir().unwrap();
    let database = warren_store::open(dir.path(), &warren_store::Options::new("node-1")).unwrap();
    let membership = Membership::open(config("node-1"), database).unwrap();
    let error = std::net::UdpSocket::bind(membership.address()).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse);
    membership.halt();
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_the_last_clone_stops_the_membership() {
    let dir = tempfile::tempdir().unwrap();
    let database = warren_store::open(dir.path(), &warren_store::Options::new("node-1")).unwrap();
    let first = Membership::open(config("node-1"), database.clone()).unwrap();
    tokio::time::timeout(TIMEOUT, first.join(Arc::new(Gate::default()), Vec::new())).await.unwrap().unwrap();
    let last = first.clone();
    drop(first);
    last.propose(vhost("after-the-first")).await.unwrap();
    drop(last);
    eventually("the database to be released", || Arc::strong_count(&database) == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_form_a_cluster_and_each_may_propose() {
    let cluster = Cluster::of(3).await;
    for node in &cluster.nodes {
        let name = format!("from-{}", node.name);
        node.propose(vhost(&name)).await.unwrap();
        for other in &cluster.nodes {
            assert!(other.has_vhost(&name), "{} answered before {} had applied it", node.name, other.name);
        }
    }
    let nodes = cluster.nodes[0].membership().nodes();
    assert_eq!(nodes.len(), 3);
    assert!(nodes.iter().all(|node| node.alive && node.role != RaftRole::Learner && node.role != RaftRole::None));
    assert_eq!(cluster.nodes[1].membership().peers().borrow().len(), 2);
}

/// `warren doctor` uses the probe to compare clocks.
#[tokio::test(flavor = "multi_thread")]
async fn a_probe_returns_the_node_name_and_clock() {
    let cluster = Cluster::of(1).await;
    let node = cluster.nodes[0].membership();
    let asked = Instant::now();
    let info = probe(&node.address().to_string(), &Trust::everybody()).await.unwrap().unwrap();
    assert_eq!((info.name, info.cluster), (cluster.nodes[0].name.clone(), cluster.nodes[0].cluster_name.clone()));
    // The duration of the probe limits its precision.
    assert!(u128::from(info.ahead.unsigned_abs()) < asked.elapsed().as_millis() + 1_000, "{}", info.ahead);
    let unreachable = probe("127.0.0.9:1", &Trust::everybody()).await.unwrap_err();
    assert!(unreachable.to_string().contains("refused"), "{unreachable}");
}

/// Datagrams are limited in size, and a value that does not fit would block all later updates.
#[tokio::test(flavor = "multi_thread")]
async fn oversized_values_do_not_block_gossip() {
    let cluster = Cluster::of(2).await;
    let one = cluster.nodes[0].membership();
    let other = cluster.nodes[1].membership();
    one.set_alarms((0..100).map(|number| format!("alarm-{number}: {}", "x".repeat(10_000))).collect());
    let users = (0..5_000).map(|number| (format!("user-{number}"), (1, 2))).collect();
    one.set_usage(Usage { users, ..Usage::default() });
    one.set_load(Load { connections: 7, ..Load::default() });
    eventually("the other node's updates", || {
        let seen = other.nodes().into_iter().find(|node| node.process == one.process());
        seen.is_some_and(|seen| {
            seen.load.connections == 7 && seen.alarms.iter().any(|it| it.starts_with("alarm-0: xxx"))
        }) && other.usage_elsewhere().users.len() == 5_000
    })
    .await;
    one.set_usage(Usage::default());
    eventually("the cleared usage", || other.usage_elsewhere() == Usage::default()).await;
}

/// Kills the node that leads a queue, and reports it as suspect. Returns the time until all others know a new leader.
async fn fail_over(cluster: &mut Cluster, node: usize, queue: QueueId) -> Duration {
    let victim = cluster.nodes[node].membership().process();
    let killed = Instant::now();
    cluster.nodes[node].kill();
    for survivor in cluster.running() {
        survivor.membership().suspect(victim);
    }
    let has_new_leader = |node: &Node| node.leader_of(queue).is_some_and(|leader| leader != victim);
    eventually("another leader of the queue", || cluster.running().all(has_new_leader)).await;
    killed.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_of_a_killed_raft_leader_fail_over() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.raft_leader().await;
    let queue = cluster.nodes[leader].declare_queue("q").await;
    let victim = cluster.nodes[leader].membership().process();
    assert_eq!(cluster.nodes[leader].leader_of(queue), Some(victim), "the first queue is led where it was declared");

    let elapsed = fail_over(&mut cluster, leader, queue).await;
    println!("kill of the Raft leader's node to the queue's election: {elapsed:?}");
    for survivor in cluster.running() {
        assert!(!survivor.membership().live().borrow().contains(&victim));
        survivor.propose(vhost("after")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_of_a_killed_follower_fail_over_immediately() {
    let mut cluster = Cluster::of(3).await;
    let raft_leader = cluster.raft_leader().await;
    let follower = (raft_leader + 1) % 3;
    let queue = cluster.nodes[follower].declare_queue_led_here().await;
    let elapsed = fail_over(&mut cluster, follower, queue).await;
    println!("kill of a follower's node to the queue's election: {elapsed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_node_is_found_by_gossip() {
    let mut cluster = Cluster::of(3).await;
    let raft_leader = cluster.raft_leader().await;
    let follower = (raft_leader + 1) % 3;
    let queue = cluster.nodes[follower].declare_queue_led_here().await;
    let victim = cluster.nodes[follower].membership().process();
    let killed = Instant::now();
    cluster.nodes[follower].kill();
    let witness = &cluster.nodes[raft_leader];
    eventually("another leader of the queue", || witness.leader_of(queue).is_some_and(|leader| leader != victim)).await;
    println!("silence to the queue's election: {:?}", killed.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_registers_a_later_boot_at_another_address() {
    let mut cluster = Cluster::of(3).await;
    let before = cluster.nodes[1].membership().process();
    let address = cluster.nodes[1].membership().address();
    cluster.nodes[1].kill();
    cluster.restart(1).await.unwrap();
    let after = cluster.nodes[1].membership().process();
    assert_eq!(after.member(), before.member());
    assert!(after.boot > before.boot);
    assert_ne!(cluster.nodes[1].membership().address(), address);
    let others = [&cluster.nodes[0], &cluster.nodes[2]];
    eventually("the others to see the later boot", || {
        others.iter().all(|node| node.membership().live().borrow().contains(&after))
    })
    .await;
    cluster.nodes[1].propose(vhost("back")).await.unwrap();
    assert!(others.iter().all(|node| node.has_vhost("back")));
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_restart() {
    let mut cluster = Cluster::of(3).await;
    cluster.nodes[0].propose(vhost("kept")).await.unwrap();
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.restart_all().await;
    for node in &cluster.nodes {
        assert!(node.has_vhost("kept"));
    }
}

/// The Raft lease is long here, so that the vote request certainly arrives during the node's first lease.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_just_started_refuses_no_vote() {
    let timing = Timing { raft_lease: Duration::from_secs(1), ..Timing::default() };
    let mut cluster = Cluster::with(3, timing).await;
    let leader = cluster.raft_leader().await;
    let candidate = cluster.nodes[leader].membership().process().node.0;
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.remove(leader);
    cluster.begin_restart(1).await;

    let voter = cluster.nodes[0].membership();
    let header = Some(Header { cluster: voter.cluster().unwrap().0, from: candidate, to: voter.process().node.0 });
    let vote = Vote::new(100, candidate);
    let request = VoteRequest::new(vote, Some(LogId::new(vote.leader_id, 1_000)));
    let body = postcard::to_stdvec(&request).unwrap().into();
    let mut client = CatalogClient::connect(format!("http://{}", voter.address())).await.unwrap();
    let answer = client.vote(Payload { header, body, ..Payload::default() }).await.unwrap().into_inner();
    assert!(postcard::from_bytes::<VoteResponse<u64>>(&answer.body).unwrap().vote_granted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fourth_node_joins_and_is_forgotten() {
    let mut cluster = Cluster::of(3).await;
    cluster.nodes[0].propose(vhost("before")).await.unwrap();
    let fourth = cluster.add("d").await.unwrap();
    assert!(cluster.nodes[fourth].has_vhost("before"));
    let view = cluster.nodes[0].membership().nodes();
    let learner = view.iter().find(|node| node.name == "d").unwrap();
    assert_eq!(learner.role, RaftRole::Learner, "an even number of voters is one too many");

    let process = cluster.nodes[fourth].membership().process();
    eventually("the fourth to be alive to all", || {
        cluster.running().all(|node| node.membership().live().borrow().contains(&process))
    })
    .await;
    let refused = cluster.nodes[0].membership().forget(process.node, false).await;
    assert!(matches!(refused, Err(ProposeError::Denied(_))), "it is alive: {refused:?}");
    cluster.nodes[fourth].kill();
    let witness = &cluster.nodes[0];
    // `live` also leaves out a node that is only cut off, which may be running and cannot be forgotten.
    eventually("the fourth to be dead to all", || {
        cluster.running().all(|node| node.membership().nodes().iter().all(|it| it.name != "d" || !it.alive))
    })
    .await;
    witness.membership().forget(process.node, false).await.unwrap();
    assert_eq!(witness.membership().nodes().len(), 3);

    let error = cluster.restart(fourth).await.unwrap_err();
    assert!(matches!(error, MembershipError::Refused(_)), "{error}");

    // A new disk under the same name, which Raft has dropped between its admission and its registration.
    cluster.nodes[fourth].kill();
    cluster.nodes[fourth].wipe_and_admit().await;
    cluster.restart(fourth).await.unwrap();
    assert!(cluster.nodes[fourth].has_vhost("before"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_emptied_directory_rejoins() {
    let mut cluster = Cluster::of(3).await;
    let before = cluster.nodes[2].membership().process();
    cluster.nodes[2].kill();
    cluster.nodes[2].wipe().await;
    cluster.restart(2).await.unwrap();
    let after = cluster.nodes[2].membership().process();
    assert_eq!(after.node, before.node);
    assert_ne!(after.incarnation, before.incarnation);
    cluster.nodes[2].propose(vhost("rejoined")).await.unwrap();
    eventually("it to vote again", || {
        let nodes = cluster.nodes[0].membership().nodes();
        nodes.iter().filter(|node| matches!(node.role, RaftRole::Voter | RaftRole::Leader)).count() == 3
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_another_cluster_is_refused() {
    let cluster = Cluster::of(1).await;
    let mut other = Cluster::of(1).await;
    other.nodes[0].kill();
    other.nodes[0].cluster_name.clone_from(&cluster.nodes[0].cluster_name);
    other.nodes[0].seeds = vec![cluster.nodes[0].membership().address().to_string()];
    let error = other.restart(0).await.unwrap_err();
    assert!(matches!(error, MembershipError::OtherCluster { .. }), "{error}");
    assert!(error.to_string().contains("this data directory belongs to cluster"));
    assert_eq!(cluster.nodes[0].membership().nodes().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_of_another_cluster_or_for_another_node_are_refused() {
    let cluster = Cluster::of(1).await;
    let node = cluster.nodes[0].membership();
    let own = node.cluster().unwrap().0;
    let mut client = CatalogClient::connect(format!("http://{}", node.address())).await.unwrap();
    let mut call = async |cluster: u64, to: u64| {
        let header = Some(Header { cluster, from: 7, to });
        client.propose(Payload { header, ..Payload::default() }).await.unwrap_err()
    };
    let foreign = call(own + 1, node.process().node.0).await;
    assert_eq!(foreign.code(), Code::FailedPrecondition);
    assert!(foreign.message().contains("this data directory belongs to cluster"), "{foreign}");
    assert_eq!(call(own, 7).await.code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_missed_too_much_gets_a_snapshot() {
    let timing = Timing { snapshot_entries: 20, ..Timing::default() };
    let mut cluster = Cluster::with(3, timing).await;
    cluster.nodes[2].kill();
    for number in 0..100 {
        cluster.nodes[0].propose(vhost(&format!("v{number}"))).await.unwrap();
    }
    cluster.restart(2).await.unwrap();
    assert!(cluster.nodes[2].has_vhost("v99"));
    assert_eq!(cluster.nodes[2].observer.resets(), 1, "the observer saw a state from before the registration");
    let fourth = cluster.add("d").await.unwrap();
    assert!(cluster.nodes[fourth].has_vhost("v99"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an otherwise idle machine: run `make soak-busy`"]
async fn a_busy_machine_does_not_change_the_raft_leader() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.raft_leader().await;
    let until = Instant::now() + Duration::from_secs(3);
    let spinners: Vec<_> = (0..8)
        .map(|_| {
            std::thread::spawn(move || {
                let mut spins = 0u64;
                while Instant::now() < until {
                    spins = std::hint::black_box(spins + 1);
                }
            })
        })
        .collect();
    let mut number = 0;
    while Instant::now() < until {
        cluster.nodes[(leader + number) % 3].propose(vhost(&format!("v{number}"))).await.unwrap();
        number += 1;
    }
    for spinner in spinners {
        spinner.join().unwrap();
    }
    println!("{number} proposals, one by one, beside eight busy threads");
    assert_eq!(cluster.raft_leader().await, leader);
    let live = cluster.nodes[leader].membership().live();
    assert_eq!(live.borrow().len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_expires_without_a_majority() {
    let mut cluster = Cluster::of(3).await;
    let lease = cluster.nodes[0].membership().lease();
    eventually("a lease", || *lease.borrow() > clock::now()).await;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let cut = clock::now();
    eventually("its end", || *lease.borrow() < clock::now()).await;
    // Leases that were requested before the cut end within the length of a lease.
    assert!(lease.borrow().micros_since(cut) <= clock::micros(Timing::default().lease));
}

/// Only the catalog knows that there was a newer disk, so the node still votes when it starts.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_stops_voting_when_the_catalog_detects_its_rollback() {
    let mut cluster = Cluster::of(3).await;
    cluster.nodes[2].kill();
    cluster.nodes[0].kill();
    let old = cluster.nodes[0].copy().await;
    cluster.restart(0).await.unwrap();
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    cluster.nodes[0].restore(old);
    cluster.nodes[1].forget_watermarks().await;

    cluster.begin_restart(2).await;
    let old = cluster.nodes[0].membership();
    eventually("the old disk to be found", || {
        old.waits_for().is_some_and(|why| why.contains("was rolled back (boot "))
    })
    .await;
    let error = cluster.nodes[1].propose(vhost("by-one")).await.unwrap_err();
    assert!(matches!(error, ProposeError::Unavailable(_)), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::await_holding_lock)] // The gate stays closed while it waits.
async fn a_change_waits_for_lease_holders() {
    let cluster = Cluster::of(3).await;
    let raft_leader = cluster.raft_leader().await;
    let slow = &cluster.nodes[(raft_leader + 1) % 3];
    let quick = &cluster.nodes[(raft_leader + 2) % 3];
    let lease = slow.membership().lease();
    eventually("a lease", || *lease.borrow() > clock::now()).await;

    let gate = slow.observer.close();
    // The gate stays closed, so only the end of the slow node's lease lets this return.
    quick.propose(vhost("slow")).await.unwrap();
    let answered = clock::now();
    let end = *lease.borrow();
    assert!(answered >= end, "answered while the slow node's lease ran on for {}", end.micros_since(answered));
    drop(gate);
    eventually("the lease to come back", || *lease.borrow() > clock::now()).await;
    assert!(slow.has_vhost("slow"));
}

/// Each attempt to register is a change, and so waits for the whole lease of the node that does not apply it.
#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::await_holding_lock)] // The gate stays closed while it waits.
async fn a_node_rejoins_while_another_applies_nothing() {
    let mut cluster = Cluster::with(3, Timing { lease: Duration::from_millis(1_800), ..Timing::default() }).await;
    let raft_leader = cluster.raft_leader().await;
    let restarted = (raft_leader + 1) % 3;
    let slow = cluster.nodes[(raft_leader + 2) % 3].observer.clone();
    cluster.nodes[restarted].kill();
    let _gate = slow.close();
    cluster.restart(restarted).await.unwrap();
}

/// A node may be too busy to renew its lease, and still serve its clients.
#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::await_holding_lock)] // The gate stays closed while it waits.
async fn a_proposal_is_applied_on_the_proposing_node_before_it_returns() {
    let cluster = Cluster::of(3).await;
    let raft_leader = cluster.raft_leader().await;
    let slow = &cluster.nodes[(raft_leader + 1) % 3];
    let lease = slow.membership().lease();
    eventually("a lease", || *lease.borrow() > clock::now()).await;
    let gate = slow.observer.close();
    let membership = slow.membership().clone();
    let proposed = tokio::spawn(async move { membership.propose(vhost("own")).await });
    eventually("the lease's end", || *lease.borrow() < clock::now()).await;
    // The leader no longer waits for the slow node, since it answers a later proposal.
    cluster.nodes[raft_leader].propose(vhost("later")).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!proposed.is_finished(), "answered before the node that was asked had applied it");
    drop(gate);
    proposed.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_graceful_shutdown_delays_no_other_node() {
    // A proposal that waited for this lease would time out.
    let mut cluster = Cluster::with(3, Timing { lease: 2 * TIMEOUT, ..Timing::default() }).await;
    let raft_leader = cluster.raft_leader().await;
    let leaving = (raft_leader + 1) % 3;
    let queue = cluster.nodes[leaving].declare_queue_led_here().await;
    let process = cluster.nodes[leaving].membership().process();
    let lease = cluster.nodes[leaving].membership().lease();
    eventually("a lease", || *lease.borrow() > clock::now()).await;
    cluster.nodes[leaving].shutdown().await;
    assert_eq!(*lease.borrow(), Moment(0));
    let witness = &cluster.nodes[raft_leader];
    let queue_leader = witness.leader_of(queue);
    assert!(queue_leader.is_some_and(|leader| leader != process), "handed over before the end: {queue_leader:?}");
    let assignment = witness.assignment(queue);
    assert_eq!(assignment.predecessor, Some(process));
    witness.propose(vhost("after")).await.expect("a lease given up is not waited for");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_catalog_leader_hands_over() {
    // After an ordinary election, a proposal would wait for the former leader's lease, and time out.
    let mut cluster = Cluster::with(3, Timing { lease: 2 * TIMEOUT, ..Timing::default() }).await;
    let leaving = cluster.raft_leader().await;
    let live = cluster.nodes[leaving].membership().live();
    eventually("three live nodes", || live.borrow().len() == 3).await;
    let other = cluster.nodes[(leaving + 1) % 3].membership().clone();
    let write = async {
        for number in 0..20 {
            other.propose(vhost(&format!("during-{number}"))).await.unwrap();
        }
    };
    tokio::join!(write, cluster.nodes[leaving].shutdown());
    other.propose(vhost("after")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_reach_the_proposer() {
    let cluster = Cluster::of(1).await;
    let delete = Command::DeleteVhost { name: "none".to_owned() };
    let refused = cluster.nodes[0].propose(delete).await;
    assert!(matches!(refused, Err(ProposeError::Refused(_))), "{refused:?}");
}
