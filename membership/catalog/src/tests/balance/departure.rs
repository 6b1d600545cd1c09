//! Decommissioned nodes, and nodes that stay down.

use super::*;

#[test]
fn decommissioned_nodes_leave_an_even_cluster_behind() {
    let mut cluster = Cluster::of(9, 90);
    cluster.decommission(&[9]).unwrap();
    cluster.settle();
    assert!(spread(&cluster.replicas()) <= 2 && spread(&cluster.leaders()) <= 2, "{:?}", cluster.leaders());
    cluster.decommission(&[4, 5, 6, 7, 8]).unwrap();
    cluster.settle();
    assert_eq!(cluster.replicas(), [90; 3]);
    assert!(spread(&cluster.leaders()) <= 1, "{:?}", cluster.leaders());
    assert!(cluster.state.balancing().decommissions().is_empty());
}

#[test]
fn replicas_stay_in_their_zone_and_queues_on_all_nodes_shrink() {
    let mut cluster = Cluster::zoned(&["x", "y", "z", "x", "y"]);
    cluster.set_policies(vec![with_replicas("all", Replicas::All)]);
    cluster.declare("all", 2);
    cluster.declare("q", 20);
    cluster.decommission(&[1]).unwrap();
    cluster.settle();
    assert_eq!((cluster.min_zones(), cluster.replicas()), (3, vec![12, 22, 22, 12]));
}

#[test]
fn it_is_refused_if_a_policy_or_the_majority_cannot_be_kept() {
    let mut cluster = Cluster::of(4, 1);
    cluster.set_policies(vec![with_replicas("named", named(&["n1", "n2"]))]);
    cluster.declare("named", 1);
    let refusal = |cluster: &mut Cluster, nodes: &[u64]| cluster.decommission(nodes).unwrap_err().to_string();
    assert!(refusal(&mut cluster, &[1]).contains("policy 'named' lists node 'n1' for queue 'named-0'"));
    assert!(refusal(&mut cluster, &[3, 4]).contains("needs 3 replicas, but only 2 remaining nodes"));
    assert!(refusal(&mut cluster, &[2, 3, 4]).contains("at least two nodes must remain"));
    cluster.kill(1, 0);
    cluster.kill(2, 0);
    assert!(refusal(&mut cluster, &[4]).contains("only 1 of the 3 remaining nodes are running"));
    assert!(cluster.state.balancing().decommissions().is_empty());
}

#[test]
fn an_empty_node_stays_if_the_replicas_of_another_need_it() {
    let mut cluster = Cluster::of(3, 1);
    cluster.grow(1);
    cluster.decommission(&[1]).unwrap();
    assert!(cluster.decommission(&[4]).unwrap_err().to_string().contains("needs 3 replicas"));
}

#[test]
fn undraining_cancels_it() {
    let mut cluster = Cluster::of(4, 12);
    let before = cluster.replicas();
    cluster.decommission(&[4]).unwrap();
    cluster.control();
    assert_eq!(cluster.state.balancing().active().len(), before[3]);
    cluster.ok(Command::Drain { node: NodeId(4), drained: false });
    cluster.settle();
    assert_eq!(cluster.replicas(), before);
}

#[test]
fn it_waits_for_a_replica_that_fails_meanwhile() {
    let mut cluster = Cluster::of(4, 12);
    cluster.decommission(&[4]).unwrap();
    cluster.control();
    cluster.kill(1, 60_000);
    cluster.settle();
    let obstacle = cluster.state.decommission_obstacle(NodeId(4), &cluster.live()).unwrap();
    assert!(obstacle.contains("waits for node 'n1', which is down"), "{obstacle}");
    cluster.restart(1);
    cluster.settle();
    assert_eq!(cluster.replicas(), [12; 3]);
}

#[test]
fn replicas_of_a_node_that_stays_down_are_rebuilt() {
    let mut cluster = Cluster::zoned(&["x", "y", "z", "x", "y"]);
    cluster.set_policies(vec![with_replicas("all", Replicas::All), manual("manual")]);
    cluster.declare("all", 1);
    cluster.declare("manual", 1);
    let queues = cluster.declare("q", 20);
    cluster.conditions.rebuild_after = Some(100_000);
    cluster.kill(3, 99_999);
    cluster.settle();
    assert_eq!(cluster.replicas()[2], 22);
    cluster.kill(3, 100_000);
    cluster.settle();
    assert_eq!(cluster.replicas()[2], 2, "the policies keep these");
    assert!(queues.iter().all(|id| cluster.state.queue(*id).unwrap().assignment.isr.len() == 3));
    cluster.set_policies(vec![with_replicas("all", Replicas::All)]);
    cluster.settle();
    assert_eq!(cluster.replicas()[2], 1, "a replan gives the lost node nothing");
    cluster.restart(3);
    cluster.settle();
    assert_eq!((cluster.min_zones(), cluster.state.balancing().lost().len()), (3, 0));
}
