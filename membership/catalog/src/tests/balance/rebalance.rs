//! The life cycle of a rebalance.

use super::*;
use crate::balance::Ending;

/// Three nodes with this many queues and a new fourth node, after the first moves have begun.
fn rebalancing(queues: usize) -> Cluster {
    let mut cluster = Cluster::of(3, queues);
    cluster.grow(1);
    assert!(cluster.state.balancing().has_new_nodes());
    cluster.start_rebalance();
    cluster.control();
    cluster
}

fn ending(cluster: &Cluster) -> Option<Ending> {
    cluster.state.balancing().rebalance().unwrap().ending
}

#[test]
fn old_replicas_stay_until_the_new_ones_are_in_sync() {
    let mut cluster = rebalancing(40);
    (0..5).for_each(|_| assert!(!cluster.control()));
    assert_eq!(cluster.replicas(), [40, 40, 40, 16], "only some moves run at a time");
    assert!(!cluster.state.balancing().has_new_nodes());
    cluster.settle();
    let rebalance = cluster.state.balancing().rebalance().unwrap();
    assert_eq!((rebalance.ending, rebalance.skipped, rebalance.waiting()), (Some(Ending::Completed), 0, 0));
    assert_eq!((cluster.replicas(), cluster.leaders()), (vec![30; 4], vec![10; 4]));
}

#[test]
fn a_snapshot_has_the_progress() {
    let mut cluster = rebalancing(40);
    let restored = snapshot::decode(&snapshot::encode(&cluster.state).unwrap()).unwrap();
    assert_eq!(restored, cluster.state);
    cluster.state = restored;
    cluster.settle();
    assert_eq!(cluster.replicas(), [30; 4]);
}

#[test]
fn cancelling_returns_unsynchronized_queues_to_their_nodes() {
    let mut cluster = rebalancing(40);
    let copied = cluster.state.balancing().active().next().unwrap().queue;
    cluster.lead(copied);
    cluster.ok(Command::Balance(Balance::Cancel));
    cluster.settle();
    assert_eq!((ending(&cluster), cluster.replicas()[3]), (Some(Ending::Cancelled), 1));
    assert_eq!(cluster.replicas().iter().sum::<usize>(), 120);
}

#[test]
fn moves_wait_for_a_restart_but_not_forever() {
    let mut cluster = rebalancing(40);
    cluster.kill(4, 1_000);
    cluster.settle();
    assert_eq!(ending(&cluster), None);
    cluster.restart(4);
    cluster.settle();
    assert_eq!((ending(&cluster), cluster.replicas()), (Some(Ending::Completed), vec![30; 4]));

    let mut cluster = rebalancing(40);
    cluster.kill(4, 60_000);
    cluster.settle();
    assert_eq!((ending(&cluster), cluster.replicas()), (Some(Ending::Completed), vec![40, 40, 40, 0]));
}

#[test]
fn the_last_plan_waits_until_a_restarted_node_is_in_sync() {
    let restarted = || {
        let mut cluster = rebalancing(8);
        while cluster.state.balancing().awaits_round().is_none() {
            cluster.control();
            cluster.ids().into_iter().for_each(|id| _ = cluster.lead(id));
            if cluster.leaders() == [2; 4] && cluster.state.balancing().running().is_some() {
                cluster.kill(3, 1_000);
            }
        }
        cluster.restart(3);
        cluster.control();
        assert!(cluster.state.balancing().awaits_round().is_some(), "it has planned without the restarted node");
        cluster
    };
    let mut cluster = restarted();
    cluster.settle();
    assert_eq!((ending(&cluster), cluster.leaders()), (Some(Ending::Completed), vec![2; 4]));

    let mut cluster = restarted();
    cluster.conditions.stable_for = 60_000;
    cluster.control();
    assert!(cluster.state.balancing().awaits_round().is_none(), "it waits for a node that stays behind");
}

#[test]
fn it_completes_without_one_of_the_old_nodes() {
    let mut cluster = rebalancing(40);
    cluster.kill(1, 60_000);
    cluster.settle();
    assert_eq!(ending(&cluster), Some(Ending::Completed));
    assert!(spread(&cluster.leaders()[1..]) <= 1, "{:?}", cluster.leaders());
}

#[test]
fn a_new_node_or_policy_does_not_undo_moves_unless_it_must() {
    let mut cluster = rebalancing(40);
    cluster.grow(1);
    cluster.set_policies(vec![with_replicas("other", Replicas::All)]);
    assert_eq!(cluster.state.balancing().active().len(), 16);
    cluster.set_policies(vec![with_replicas("q", named(&["n1", "n2", "n3"]))]);
    cluster.settle();
    assert_eq!((ending(&cluster), cluster.replicas()), (Some(Ending::Completed), vec![40, 40, 40, 0, 0]));
}

#[test]
fn it_is_refused_while_a_node_runs_an_earlier_release() {
    let refusal = World::of(3).refused(Command::Balance(Balance::Cancel));
    assert!(refusal.contains("after all nodes are upgraded"), "{refusal}");
}

#[test]
fn it_ends_with_its_vhost() {
    let mut cluster = Cluster::of(3, 8);
    cluster.grow(1);
    let round = cluster.plan(Scope::default()).into();
    cluster.ok(Command::Balance(Balance::Start {
        vhost: Some("/".into()),
        bandwidth: None,
        automatic: false,
        time: 1,
        round,
    }));
    cluster.control();
    cluster.ok(Command::DeleteVhost { name: "/".into() });
    assert_eq!((cluster.state.balancing().rebalance(), cluster.state.balancing().active().len()), (None, 0));
}
