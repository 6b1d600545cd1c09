//! Features are not used before all nodes support them.

use warren_policy::DelayedRetry;

use super::*;
use crate::controller::{View, decide};
use crate::snapshot;

#[test]
fn the_version_is_raised_when_all_nodes_can_read_it_and_stays() {
    let mut world = World::of(3);
    let proposed = |world: &World, readable| {
        let commands = decide(&world.state, &View { readable, ..View::default() });
        commands.into_iter().find(|command| matches!(command, Command::RaiseVersion { .. }))
    };
    assert_eq!(proposed(&world, 0), None);
    let raise = proposed(&world, 1).unwrap();
    world.ok(raise);
    assert_eq!(world.state.version(), 1);
    assert_eq!(proposed(&world, 1), None);
    world.ok(Command::RaiseVersion { to: 0 });
    assert_eq!(world.state.version(), 1);
}

/// As long as a node may run the first release, snapshots have a layout that it can read.
#[test]
fn the_layout_of_snapshots_changes_with_the_version() {
    let mut world = World::of(3);
    let first = snapshot::encode(&world.state).unwrap();
    assert_eq!(first[0], 1);
    assert_eq!(snapshot::decode(&first).unwrap(), world.state);

    world.ok(Command::RaiseVersion { to: 1 });
    let id = world.declare(durable("q"));
    world.elect(&live(&[1, 2, 3]), &[]);
    let epoch = world.of_queue(id).epoch;
    let version = world.of_queue(id).version;
    world.ok(Command::ForceElection { queue: id, epoch, version });
    let second = snapshot::encode(&world.state).unwrap();
    assert_eq!(second[0], 2);
    let read = snapshot::decode(&second).unwrap();
    assert_eq!(read, world.state);
    assert!(read.version() == 1 && read.queue(id).unwrap().forced);
}

#[test]
fn event_exchanges_are_created_with_their_version() {
    let event_exchanges = |world: &World| {
        let exchanges =
            world.state.vhosts().flat_map(|(vhost, known)| known.exchanges.keys().map(move |name| (vhost, name)));
        let event_exchanges =
            exchanges.filter(|(_, name)| name.starts_with("amq.rabbitmq.") && !name.ends_with("trace"));
        event_exchanges.map(|(vhost, name)| format!("{vhost} {name}")).collect::<Vec<_>>()
    };
    let mut world = World::of(3);
    world.ok(Command::PutVhost { name: "other".to_owned() });
    world.ok(Command::RaiseVersion { to: 2 });
    assert_eq!(event_exchanges(&world), Vec::<String>::new());
    world.ok(Command::RaiseVersion { to: 3 });
    assert_eq!(event_exchanges(&world), ["/ amq.rabbitmq.event", "/ amq.rabbitmq.log"]);
    // They are created again with their vhost, and clients cannot delete them.
    world.ok(Command::DeleteVhost { name: "/".to_owned() });
    world.ok(Command::PutVhost { name: "/".to_owned() });
    assert_eq!(event_exchanges(&world).len(), 2);
    let delete = Command::DeleteExchange { vhost: "/".into(), name: "amq.rabbitmq.log".into(), if_unused: false };
    assert!(world.state.apply(&delete).0.is_err());
}

/// Earlier versions ignored them, and old log entries must keep their meaning.
#[test]
fn arguments_about_retries_are_checked_since_their_version() {
    let mut world = World::of(3);
    let with = |name: &str, key: &str, value| {
        let mut declare = durable(name);
        declare.arguments.insert(key.to_owned(), value);
        declare
    };
    let wrong = || with("q", "x-delayed-retry-min", Value::text("a"));
    world.declare(wrong());
    world.declare(with("q", "x-delayed-retry-min", Value::I32(5)));
    world.ok(Command::RaiseVersion { to: 4 });
    let text = world.refused(Command::DeclareQueue(with("q", "x-delayed-retry-min", Value::I32(5))));
    assert!(text.contains("inequivalent arg 'x-delayed-retry-min' for queue 'q'"), "{text}");
    let cases = [
        ("x-delayed-retry-min", Value::I32(-1), ": {value_negative,-1}"),
        ("x-delayed-retry-max", Value::text("a"), ": \"expected integer, got longstr\""),
        ("x-delayed-retry-multiplier", Value::I32(0), ": {value_zero,0}"),
        ("x-delayed-retry-type", Value::text("often"), ": invalid_delayed_retry_type"),
    ];
    for (key, value, fault) in cases {
        let expected = format!("PRECONDITION_FAILED - invalid arg '{key}' for queue 'new' in vhost '/'{fault}");
        assert_eq!(world.refused(Command::DeclareQueue(with("new", key, value))), expected);
    }
    let mut stream = with("new", "x-delayed-retry-min", Value::I32(1));
    stream.arguments.insert("x-queue-type".into(), Value::text("stream"));
    let text = world.refused(Command::DeclareQueue(stream));
    assert!(text.ends_with("of queue type rabbit_stream_queue"), "{text}");
}

#[test]
fn retry_delays_come_from_the_queue_and_its_policy() {
    let mut world = World::of(3);
    let mut declare = durable("q");
    declare.arguments.insert("x-delayed-retry-max".into(), Value::I32(50));
    let id = world.declare(declare);
    let delayed_retry = DelayedRetry { min: Some(5), max: Some(90), ..DelayedRetry::default() };
    let policy = Policy { delayed_retry, ..policy("p", "", 0, Replicas::Count(3), MinInSync::Majority) };
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![policy] });
    assert!(world.changes.contains(&Change::Queue(id)), "its leader has to know");
    let expected = DelayedRetry { min: Some(5), max: Some(50), ..DelayedRetry::default() };
    assert_eq!(world.state.policies().delayed_retry(world.queue(id)), expected);
}

#[test]
fn arguments_for_groups_and_partitions_need_version_eight_and_valid_values() {
    let with = |key: &str, value: Value| {
        let mut declare = durable("q");
        declare.arguments.insert(key.into(), value);
        declare
    };
    let mut world = World::of(3);
    let grouped = with("x-message-groups", Value::Bool(true));
    assert!(world.state.check_distribution_support(&grouped).is_err());
    world.ok(Command::RaiseVersion { to: 8 });
    assert!(world.state.check_distribution_support(&grouped).is_ok());
    let mut stream = grouped.clone();
    stream.arguments.insert("x-queue-type".into(), Value::text("stream"));
    for (declare, fault) in [
        (with("x-message-groups", Value::text("true")), "{unacceptable_type,longstr}"),
        (with("x-partitions", Value::I32(0)), "{value_zero,0}"),
        (with("x-partitions", Value::I32(257)), "{max_value_exceeded,257}"),
        (stream, "rabbit_stream_queue"),
    ] {
        let text = world.refused(Command::DeclareQueue(declare));
        assert!(text.ends_with(fault), "{text}");
    }
    world.declare(grouped);
    assert!(world.refused(Command::DeclareQueue(durable("q"))).contains("inequivalent arg 'x-message-groups'"));
}

#[test]
fn the_argument_decides_about_groups_and_a_policy_raises_partitions() {
    use warren_policy::{Distribution, GroupKey};
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: 8 });
    let mut declare = durable("own");
    declare.arguments.insert("x-message-groups".into(), Value::Bool(false));
    let own = world.declare(declare);
    let plain = world.declare(durable("plain"));
    let distribution =
        Distribution { message_groups: Some(true), group_key: Some(GroupKey::RoutingKey), partitions: None };
    let policy = Policy { distribution, ..policy("p", "", 0, Replicas::Count(3), MinInSync::Majority) };
    assert_eq!(policy.version(), 8);
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![policy.clone()] });
    let keys = [own, plain].map(|id| world.state.policies().message_groups(world.queue(id)));
    assert_eq!(keys, [None, Some(GroupKey::RoutingKey)]);
    let distribution = Distribution { partitions: Some(4), ..Distribution::default() };
    let policies = crate::policies::Policies::new(1, vec![Policy { distribution, ..policy }]);
    let declared = |count| [("x-partitions".to_owned(), Value::I32(count))].into();
    assert_eq!(
        [2, 8].map(|count| policies.distribution_for("/", "q", &declared(count)).partitions),
        [Some(4), Some(8)]
    );
}

#[test]
fn a_stored_index_is_rebuilt() {
    let mut world = World::of(3);
    world.declare(durable("q"));
    let stored = State { index: Default::default(), ..world.state.clone() };
    assert_ne!(stored, world.state);
    assert_eq!(snapshot::decode(&snapshot::encode(&stored).unwrap()).unwrap(), world.state);
}

/// Witness nodes get no replicas once all nodes support them.
#[test]
fn nodes_that_only_vote_have_no_queues() {
    let mut world = World::of(2);
    let voter = |boot| Command::Register {
        name: "c".to_owned(),
        process: process(3, boot),
        nonce: boot,
        addresses: Addresses { zone: VOTES_ONLY.to_owned(), ..Addresses::default() },
        voter: true,
        damaged: Vec::new(),
    };
    world.ok(Command::ApplyPolicies {
        revision: 1,
        policies: vec![policy("all", "", 0, Replicas::All, MinInSync::Count(1))],
    });
    world.ok(voter(1));
    let before = world.declare(durable("before"));
    assert_eq!(world.queue(before).target.len(), 3);

    world.ok(Command::RaiseVersion { to: 5 });
    let after = world.declare(durable("after"));
    for queue in [before, after] {
        assert_eq!(world.queue(queue).target.len(), 2);
    }
    world.ok(voter(2));
    assert!(!world.state.node(NodeId(3)).unwrap().is_willing());
    assert!(world.refused(Command::Drain { node: NodeId(3), drained: false }).contains("is a witness"));

    // It becomes a node like the others.
    world.ok(register(process(3, 3), 3));
    assert!(world.state.node(NodeId(3)).unwrap().is_willing());
    assert_eq!(world.queue(after).target.len(), 3);
}
