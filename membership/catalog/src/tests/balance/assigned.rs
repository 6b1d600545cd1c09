//! Streams whose replicas a client chooses.

use super::*;
use crate::streams::{CLUSTER_SIZE, MIN_IN_SYNC};
use crate::topics::SuperStreamCommand;

fn nodes(of: &[u64]) -> Vec<NodeId> {
    of.iter().copied().map(NodeId).collect()
}

impl Cluster {
    fn stream(&self, name: &str, size: usize, minimum: Option<&str>) -> DeclareQueue {
        let size = [("x-queue-type", Value::text("stream")), (CLUSTER_SIZE, Value::I64(size as i64))];
        let arguments = size.into_iter().chain(minimum.map(|minimum| (MIN_IN_SYNC, Value::text(minimum))));
        let arguments = arguments.map(|(key, value)| (key.to_owned(), value)).collect();
        DeclareQueue { arguments, live: self.live(), ..durable(name) }
    }

    fn created(&mut self, command: Command) -> QueueId {
        let Outcome::Queue { queue, created: true } = self.ok(command) else { panic!("not created") };
        queue
    }

    fn assign(&mut self, name: &str, to: &[u64]) -> QueueId {
        let declare = self.stream(name, to.len(), None);
        self.created(Command::SuperStream(SuperStreamCommand::DeclareAssigned { declare, replicas: nodes(to) }))
    }

    fn reassign(&mut self, stream: QueueId, to: &[u64]) -> Result<Outcome, Refusal> {
        self.apply(Command::SuperStream(SuperStreamCommand::Reassign { stream, replicas: nodes(to) }))
    }

    fn cancel(&mut self, stream: QueueId) -> Result<Outcome, Refusal> {
        self.apply(Command::SuperStream(SuperStreamCommand::CancelReassignment(stream)))
    }

    fn placed(&self, id: QueueId) -> Vec<u64> {
        self.state.queue(id).unwrap().assignment.replicas.iter().map(|node| node.0).collect()
    }

    fn minimum(&self, id: QueueId) -> u32 {
        self.state.queue(id).unwrap().assignment.min_in_sync
    }

    fn set_arguments(&mut self, declare: DeclareQueue) {
        let streams = vec![(declare.name, declare.arguments)];
        self.ok(Command::SuperStream(SuperStreamCommand::SetArguments { vhost: "/".into(), streams }));
    }
}

#[test]
fn assigned_replicas_survive_rebalances_and_new_zones() {
    let mut cluster = Cluster::zoned(&["x", "x", "y"]);
    let streams: Vec<_> = (0..6).map(|nth| cluster.assign(&format!("s{nth}"), &[2, 1])).collect();
    cluster.join("z");
    cluster.set_policies(vec![with_replicas("other", Replicas::All)]);
    assert_eq!(cluster.start_rebalance(), []);
    cluster.kill(2, 0);
    cluster.restart(2);
    cluster.settle();
    assert_eq!(cluster.leaders(), [6, 0, 0, 0]);
    cluster.start_rebalance();
    cluster.settle();
    assert_eq!(cluster.leaders(), [0, 6, 0, 0]);
    assert!(streams.iter().all(|id| cluster.placed(*id) == [2, 1]));
}

#[test]
fn a_rebalance_that_was_planned_earlier_does_not_undo_an_assignment() {
    let mut cluster = Cluster::of(2, 0);
    let declare = |nth| Command::DeclareQueue(cluster.stream(&format!("s{nth}"), 2, None));
    let declared: Vec<_> = (0..8).map(declare).collect();
    let streams: Vec<_> = declared.into_iter().map(|command| cluster.created(command)).collect();
    cluster.grow(2);
    assert!(copies(&cluster.start_rebalance()) > 0);
    streams.iter().for_each(|id| assert!(cluster.reassign(*id, &[1, 2]).is_ok()));
    cluster.settle();
    assert_eq!(cluster.replicas(), [8, 8, 0, 0]);
}

#[test]
fn assigned_replicas_leave_decommissioned_and_lost_nodes() {
    let mut cluster = Cluster::of(5, 0);
    let id = cluster.assign("s", &[3, 2, 1]);
    cluster.decommission(&[3]).unwrap();
    assert!(matches!(cluster.reassign(id, &[3]), Err(Refusal::Node(_))));
    cluster.settle();
    assert_eq!(cluster.placed(id), [4, 2, 1]);
    cluster.conditions.rebuild_after = Some(1_000);
    cluster.kill(2, 60_000);
    cluster.settle();
    assert_eq!(cluster.placed(id), [4, 5, 1]);
}

#[test]
fn a_reassignment_changes_the_nodes_and_their_number() {
    let mut cluster = Cluster::of(4, 0);
    let id = cluster.assign("s", &[1]);
    for (to, minimum) in [(&[2][..], 1), (&[3, 2, 1], 2), (&[4, 1], 2), (&[2, 3], 2), (&[3], 1)] {
        cluster.reassign(id, to).unwrap();
        assert!(cluster.state.reassignment(id).is_some());
        assert_eq!(snapshot::decode(&snapshot::encode(&cluster.state).unwrap()).unwrap(), cluster.state);
        cluster.set_policies(Vec::new());
        cluster.settle();
        assert_eq!((&cluster.placed(id)[..], cluster.minimum(id), cluster.state.reassignment(id)), (to, minimum, None));
        assert_eq!(cluster.state.queue(id).unwrap().arguments[CLUSTER_SIZE], Value::I64(to.len() as i64));
    }
    let before = cluster.state.clone();
    for invalid in [&[][..], &[1, 1], &[9]] {
        assert!(matches!(cluster.reassign(id, invalid), Err(Refusal::Node(_))), "{invalid:?}");
    }
    assert_eq!(cluster.state, before);
}

#[test]
fn a_reassignment_waits_for_a_node_that_is_down_until_it_is_cancelled() {
    let mut cluster = Cluster::of(4, 0);
    cluster.kill(4, 60_000);
    let id = cluster.created(Command::DeclareQueue(cluster.stream("s", 2, None)));
    let before = cluster.state.queue(id).unwrap().clone();
    let placed = cluster.placed(id);
    cluster.reassign(id, &[4, 1, 2, 3]).unwrap();
    cluster.settle();
    cluster.reassign(id, &[4]).unwrap();
    cluster.settle();
    let stream = cluster.state.queue(id).unwrap();
    assert_eq!(cluster.state.reassignment(id).unwrap().adding(stream).collect::<Vec<_>>(), nodes(&[4]));
    assert_eq!(stream.assignment.isr.len(), 3);
    cluster.cancel(id).unwrap();
    cluster.settle();
    let after = cluster.state.queue(id).unwrap();
    assert_eq!((cluster.placed(id), &after.plan, &after.arguments), (placed, &before.plan, &before.arguments));
    assert!(matches!(cluster.cancel(id), Err(Refusal::Stale(_))));
}

#[test]
fn a_policy_takes_precedence_and_contradictions_are_refused() {
    let mut cluster = Cluster::of(3, 0);
    let [counted, listed] = ["counted", "listed"].map(|name| cluster.assign(name, &[3, 2]));
    cluster.set_policies(vec![
        with_replicas("counted", Replicas::Count(2)),
        with_replicas("listed", named(&["n1", "n2"])),
    ]);
    cluster.settle();
    assert_eq!((cluster.placed(counted), cluster.placed(listed)), (vec![3, 2], vec![2, 1]));
    assert!(cluster.reassign(counted, &[1, 2]).is_ok());
    assert!(matches!(cluster.reassign(counted, &[1]), Err(Refusal::Policy(_))));
    assert!(matches!(cluster.reassign(listed, &[3, 2]), Err(Refusal::Policy(_))));
    let check = |size, minimum| {
        cluster.state.check_replication(&cluster.stream("counted.new", size, minimum)).map_err(|it| it.to_string())
    };
    assert_eq!(check(2, Some("2")), Ok(()));
    assert_eq!(
        check(3, None).unwrap_err(),
        "policy 'counted' gives queue 'counted.new' in vhost '/' 2 replicas, not 3"
    );
    assert!(check(2, Some("1")).unwrap_err().ends_with("in sync, not 1"));
}

#[test]
fn a_stream_lowers_its_minimum_unless_a_policy_decides_it() {
    let mut cluster = Cluster::of(3, 0);
    let id = cluster.created(Command::DeclareQueue(cluster.stream("s", 2, None)));
    assert_eq!(cluster.minimum(id), 2);
    for (minimum, expected) in [("1", 1), ("3", 2), ("1", 1)] {
        cluster.set_arguments(cluster.stream("s", 2, Some(minimum)));
        assert_eq!(cluster.minimum(id), expected);
    }
    for operator in [false, true] {
        cluster.set_policies(vec![Policy { operator, ..with_replicas("s", Replicas::Count(2)) }]);
        assert_eq!(cluster.minimum(id), 2);
    }
    cluster.set_policies(Vec::new());
    assert_eq!(cluster.minimum(id), 1);
}

/// A standby site follows a reassignment in this way.
#[test]
fn a_new_size_in_the_arguments_takes_effect() {
    let mut cluster = Cluster::of(4, 0);
    let id = cluster.created(Command::DeclareQueue(cluster.stream("s", 1, None)));
    cluster.set_arguments(cluster.stream("s", 2, None));
    cluster.set_policies(Vec::new());
    assert_eq!(cluster.placed(id).len(), 2);
}

#[test]
fn nodes_that_are_down_or_drained_count_for_the_size() {
    let mut cluster = Cluster::of(4, 0);
    cluster.kill(3, 0);
    cluster.ok(Command::Drain { node: NodeId(4), drained: true });
    let [three, four] =
        [3, 4].map(|size| cluster.created(Command::DeclareQueue(cluster.stream(&format!("s{size}"), size, None))));
    assert!(!cluster.placed(three).contains(&4));
    cluster.restart(3);
    cluster.settle();
    assert_eq!([three, four].map(|id| cluster.state.queue(id).unwrap().assignment.isr.len()), [3, 4]);
}

#[test]
fn a_reassignment_ends_with_its_vhost() {
    let mut cluster = Cluster::of(2, 0);
    let id = cluster.assign("s", &[1]);
    cluster.reassign(id, &[2]).unwrap();
    cluster.ok(Command::DeleteVhost { name: "/".into() });
    assert_eq!(cluster.state.reassignment(id), None);
}

#[test]
fn a_resized_stream_can_be_declared_as_before() {
    let mut cluster = Cluster::of(3, 0);
    let declare = cluster.stream("s", 1, None);
    let id = cluster.created(Command::DeclareQueue(declare.clone()));
    cluster.reassign(id, &[1, 2]).unwrap();
    assert_eq!(cluster.ok(Command::DeclareQueue(declare)), Outcome::Queue { queue: id, created: false });
}

#[test]
fn a_quorum_queue_keeps_its_assigned_nodes_and_its_arguments() {
    let mut cluster = Cluster::of(4, 0);
    let arguments = [("x-queue-type".to_owned(), Value::text("quorum"))].into_iter().collect();
    let declare = DeclareQueue { arguments, live: cluster.live(), ..durable("q") };
    let id = cluster.created(Command::DeclareQueue(declare.clone()));
    for (to, minimum) in [(&[1, 2, 3, 4][..], 3), (&[2, 4], 2), (&[1, 2, 4], 2), (&[3], 1)] {
        cluster.reassign(id, to).unwrap();
        cluster.set_policies(Vec::new());
        cluster.grow(1);
        cluster.start_rebalance();
        cluster.settle();
        assert_eq!((&cluster.placed(id)[..], cluster.minimum(id)), (to, minimum));
        assert_eq!(*cluster.state.queue(id).unwrap().arguments, declare.arguments);
    }
}

#[test]
fn a_resized_quorum_queue_gets_its_replicas_when_nodes_join() {
    let mut cluster = Cluster::of(3, 0);
    let arguments = [("x-queue-type".to_owned(), Value::text("quorum"))].into_iter().collect();
    let id = cluster.created(Command::DeclareQueue(DeclareQueue { arguments, live: cluster.live(), ..durable("q") }));
    cluster.assign("s", &[1]);
    let resize = |name: &str, count| {
        let replicas = std::num::NonZeroU32::new(count);
        Command::SuperStream(SuperStreamCommand::Resize { vhost: "/".into(), name: name.into(), replicas })
    };
    assert!(cluster.apply(resize("s", 2)).is_err());
    for (count, added, expected) in [(1, 0, 1), (4, 0, 3), (4, 2, 4), (0, 0, 3)] {
        cluster.ok(resize("q", count));
        cluster.grow(added);
        cluster.settle();
        assert_eq!(cluster.placed(id).len(), expected);
        assert_eq!(cluster.state.queue(id).unwrap().assigned_size().map_or(0, u32::from), count);
    }
}

#[test]
fn a_restart_begins_a_new_epoch_with_any_number_of_replicas() {
    let mut cluster = Cluster::of(3, 0);
    for (name, replicas, preferred, leader) in [
        ("a", &[2][..], None, 2),
        ("b", &[1, 2, 3], Some(3), 3),
        ("c", &[1, 2], Some(3), 2),
        ("d", &[1, 2], Some(1), 1),
    ] {
        let id = cluster.assign(name, replicas);
        cluster.settle();
        let before = cluster.state.queue(id).unwrap().assignment.epoch;
        let live = cluster.live().into_iter().collect();
        cluster.ok(cluster.state.restart(id, preferred.map(NodeId), &live).unwrap());
        cluster.settle();
        let after = &cluster.state.queue(id).unwrap().assignment;
        assert!(after.epoch > before, "{name}");
        assert_eq!(after.leader.unwrap().node, NodeId(leader), "{name}");
    }
}

#[test]
fn only_quorum_queues_are_refused_fewer_replicas_than_the_minimum() {
    let mut cluster = Cluster::of(4, 0);
    cluster.ok(TopologyRules { min_quorum_replicas: 3, ..Default::default() }.command());
    let arguments = [("x-queue-type".to_owned(), Value::text("quorum"))].into_iter().collect();
    let id = cluster.created(Command::DeclareQueue(DeclareQueue { arguments, live: cluster.live(), ..durable("q") }));
    let resize = |count| {
        let replicas = std::num::NonZeroU32::new(count);
        Command::SuperStream(SuperStreamCommand::Resize { vhost: "/".into(), name: "q".into(), replicas })
    };
    let before = cluster.state.clone();
    for result in [cluster.reassign(id, &[1, 2]), cluster.apply(resize(2))] {
        let reason = "queue 'q' in vhost '/' needs 3 replicas (topology.min-quorum-replicas)";
        assert_eq!(result, Err(Refusal::Policy(reason.to_owned())));
    }
    assert_eq!(cluster.state, before);

    cluster.ok(resize(3));
    cluster.reassign(id, &[1, 2, 4]).unwrap();
    let stream = cluster.assign("s", &[1, 2]);
    cluster.reassign(stream, &[1]).unwrap();
}
