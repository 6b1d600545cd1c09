//! The numbers of a topic's partitions.

use super::*;
use crate::topics::{PARTITION_ORDER, SuperStreamCommand};

fn stream(name: &str) -> DeclareQueue {
    DeclareQueue { arguments: [("x-queue-type".to_owned(), Value::text("stream"))].into(), ..durable(name) }
}

fn partition(name: &str, key: &str, order: i64) -> Bind {
    Bind { arguments: [(PARTITION_ORDER.to_owned(), Value::I64(order))].into(), ..bind("t", name, key) }
}

/// The topic `t` with the streams `a`, `b` and `c`, whose orders have gaps.
fn world(version: u32) -> World {
    let mut world = World::of(1);
    world.ok(Command::RaiseVersion { to: version });
    world.ok(Command::DeclareExchange(exchange("t", ExchangeKind::Direct)));
    for (name, order) in [("a", 10), ("b", 20), ("c", 30)] {
        add(&mut world, name, order);
    }
    world
}

fn add(world: &mut World, name: &str, order: i64) {
    world.declare(stream(name));
    world.ok(Command::Bind(partition(name, name, order)));
}

fn delete(world: &mut World, name: &str) {
    let queue = world.state.queue_named("/", name).unwrap().0;
    world.ok(Command::DeleteQueue { queue, compared: None });
}

fn names(world: &World) -> String {
    world.state.topic("/", "t").into_iter().map(|it| it.map_or("-", |(_, queue)| queue.name.as_str())).collect()
}

#[test]
fn partitions_keep_their_numbers_while_others_are_missing() {
    let mut world = world(VERSION);
    delete(&mut world, "a");
    world.ok(Command::Unbind(partition("c", "c", 30)));
    assert_eq!(names(&world), "-b-");
    let partitions = vec![(stream("d"), "d".to_owned())];
    world.ok(Command::SuperStream(SuperStreamCommand::AddPartitions { name: "t".into(), existing: 3, partitions }));
    assert_eq!(names(&world), "-b-d");
    delete(&mut world, "b");
    delete(&mut world, "d");
    assert_eq!(names(&world), "");
    for (name, order, expected) in [("c", 30, "--c-"), ("d", 31, "--cd"), ("a", 10, "a-cd"), ("b", 20, "abcd")] {
        add(&mut world, name, order);
        assert_eq!(names(&world), expected);
    }
    assert!(world.state.exchange("/", "t").unwrap().arguments.is_empty());
}

#[test]
fn only_the_last_binding_of_a_partition_leaves_it_missing() {
    let mut world = world(VERSION);
    world.ok(Command::Unbind(partition("a", "never bound", 5)));
    world.ok(Command::Bind(partition("a", "new key", 10)));
    world.ok(Command::Unbind(partition("a", "a", 10)));
    world.ok(Command::Bind(partition("b", "second", 40)));
    assert_eq!(names(&world), "abc");
    delete(&mut world, "b");
    assert_eq!(names(&world), "a-c");
}

#[test]
fn earlier_versions_record_no_missing_partitions() {
    let mut world = world(8);
    delete(&mut world, "a");
    assert!(names(&world) == "bc" && world.state.exchange("/", "t").unwrap().arguments.is_empty());
}
