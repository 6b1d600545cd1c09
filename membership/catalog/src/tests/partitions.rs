//! Partitioned queues.

use warren_policy::Distribution;
use warren_types::LogEnd;

use super::*;
use crate::partitions::Obstacle;

fn world() -> World {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: VERSION });
    world
}

fn partitioned(name: &str, count: i32) -> DeclareQueue {
    DeclareQueue { arguments: [("x-partitions".to_owned(), Value::I32(count))].into(), ..durable(name) }
}

fn want(world: &mut World, count: u32, replicas: u32) {
    let distribution = Distribution { partitions: Some(count), ..Distribution::default() };
    let policy = Policy { distribution, ..policy("p", "", 0, Replicas::Count(replicas), MinInSync::Majority) };
    world.ok(Command::ApplyPolicies { revision: world.state.policies().revision() + 1, policies: vec![policy] });
}

fn add(count: u16) -> Command {
    Command::Partitions(PartitionCommand::Add { vhost: "/".into(), name: "q".into(), count, live: live(&[1, 2, 3]) })
}

fn clear(world: &mut World, id: QueueId, partition: u16, count: u16) {
    world.ok(Command::Partitions(PartitionCommand::Clear { queue: id.with_partition(partition), count }));
}

fn holding(world: &World, id: QueueId) -> Vec<u16> {
    let partitions = world.state.partitioning(id);
    (0..partitions.count()).filter(|partition| partitions.holds_groups(*partition)).collect()
}

#[test]
fn partitions_are_spread_stored_and_deleted_together() {
    let mut world = world();
    let id = world.declare(partitioned("q", 6));
    let next = world.declare(durable("next"));
    assert_eq!((next, world.state.whole_queues().count(), holding(&world, id)), (id.next(), 2, vec![]));
    let led =
        |node| world.state.partitions(id).filter(|(_, it)| it.assignment.leader == Some(process(node, 1))).count();
    assert_eq!([1, 2, 3].map(led), [2, 2, 2]);
    assert_eq!(snapshot::decode(&snapshot::encode(&world.state).unwrap()).unwrap(), world.state);

    let decided = world.state.position(id);
    world.change_isr(id.with_partition(4), &[1, 2, 3]).unwrap();
    assert!(world.refused(Command::DeleteQueue { queue: id, compared: Some(decided) }).contains("has changed"));
    world.ok(Command::DeleteQueue { queue: id, compared: Some(world.state.position(id)) });
    assert!(matches!(world.changes[0], Change::QueueDeleted { queue, .. } if queue == id), "{:?}", world.changes);
    assert_eq!((world.state.queues().len(), world.state.partitioned.len()), (1, 0));
}

#[test]
fn a_new_partition_holds_its_groups_until_all_lower_ones_are_clear() {
    let mut world = world();
    let id = world.declare(partitioned("q", 2));
    world.refused(add(4));
    want(&mut world, 4, 3);
    world.ok(add(4));
    clear(&mut world, id, 1, 4);
    clear(&mut world, id, 0, 2);
    assert_eq!(holding(&world, id), [2, 3], "a report for an earlier count has no effect");
    clear(&mut world, id, 0, 4);
    assert_eq!(holding(&world, id), [3]);
    assert!(world.changes.contains(&Change::Queue(id.with_partition(2))));

    want(&mut world, 5, 3);
    world.ok(add(5));
    assert_eq!(holding(&world, id), [2, 3, 4], "all report again");
    (0..5).rev().for_each(|partition| clear(&mut world, id, partition, 5));
    assert!(holding(&world, id).is_empty() && !world.state.partitioning(id).is_clearing(0));
    want(&mut world, 3, 3);
    assert_eq!((world.state.wanted_partitions(id), world.state.partitioning(id).count()), (Ok(None), 5));
}

#[test]
fn each_partition_counts_against_the_queue_limit() {
    let mut world = world();
    let limits = VhostLimits { max_queues: Some(4), ..VhostLimits::default() };
    world.ok(Command::LimitVhost { name: "/".into(), limits });
    assert!(world.refused(Command::DeclareQueue(partitioned("q", 5))).contains("max-queues"));
    let id = world.declare(partitioned("q", 4));
    assert!(world.refused(Command::DeclareQueue(durable("other"))).contains("limit"));
    want(&mut world, 5, 3);
    assert_eq!(world.state.wanted_partitions(id), Err(Obstacle::QueueLimit));
    world.refused(add(5));
}

#[test]
fn a_policy_does_not_make_a_declaration_fail() {
    let mut world = world();
    want(&mut world, 4, 3);
    let temporary = world.declare(DeclareQueue { auto_delete: true, ..durable("temporary") });
    assert_eq!(world.state.wanted_partitions(temporary), Err(Obstacle::Temporary));
    let mut deduplicating = durable("q");
    deduplicating.arguments.insert("x-message-deduplication".into(), Value::Bool(true));
    let id = world.declare(deduplicating);
    want(&mut world, 8, 3);
    assert_eq!(
        (world.state.partitioning(id).count(), world.state.wanted_partitions(id)),
        (4, Err(Obstacle::Deduplicating))
    );
}

#[test]
fn a_standby_takes_its_count_from_the_active_site() {
    let mut world = world();
    world.ok(Command::SetParameter { key: standby::key(), value: r#"{"role": "standby"}"#.into() });
    want(&mut world, 8, 3);
    let id = world.declare(partitioned("q", 2));
    assert_eq!((world.state.partitioning(id).count(), world.state.wanted_partitions(id)), (1, Ok(None)));
    world.ok(add(3));
    assert_eq!(holding(&world, id), [1, 2]);
    for (partition, left) in [(2, 3), (2, 3), (0, 3), (1, 0)] {
        world.ok(Command::Partitions(PartitionCommand::HandedOver { queue: id.with_partition(partition) }));
        assert_eq!(world.state.queues().len(), left);
    }
}

#[test]
fn losing_one_partition_by_force_keeps_the_others() {
    let mut world = world();
    want(&mut world, 3, 1);
    let id = world.declare(durable("q"));
    let on_three = |(_, queue): &(QueueId, &Queue)| queue.assignment.replicas == [NodeId(3)];
    let (lost, _) = world.state.partitions(id).find(on_three).unwrap();
    world.ok(Command::Forget { node: NodeId(3), live: live(&[1, 2]), force: true });
    assert_eq!((world.state.partitions(id).count(), world.state.down().collect::<Vec<_>>()), (3, vec![lost]));

    let epoch = world.of_queue(lost).epoch;
    let node = world.of_queue(lost).replicas[0];
    world.ok(Command::Offer { queue: lost, epoch, process: process(node.0, 1), end: LogEnd::default() });
    world.ok(Command::ElectUnclean { queues: vec![(lost, epoch, true)], live: live(&[1, 2]), time: 1 });
    assert_eq!(world.of_queue(lost).leader, Some(process(node.0, 1)));
    assert!(world.queue(lost).takeover.is_some(), "the loss is reported");
}
