//! Deleting a vhost or a user leaves nothing behind.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use warren_policy::{FailBack, Group};

use super::*;
use crate::policies::{OPERATOR_POLICY_COMPONENT, POLICY_COMPONENT};
use crate::snapshot;

const USER: &str = "shared-user";

fn world(version: u32) -> World {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: version });
    world.ok(put_user(USER));
    world
}

fn put_user(name: &str) -> Command {
    Command::PutUser { name: name.into(), password_hash: "hash".into(), tags: Vec::new() }
}

fn set_parameter(component: &str, vhost: &str, name: &str) -> Command {
    let key = ParameterKey { component: component.into(), vhost: vhost.into(), name: name.into() };
    Command::SetParameter { key, value: "{}".into() }
}

fn mirroring(vhost: &str, name: &str) -> Policy {
    Policy { vhost: vhost.into(), ..policy(name, "^q", 0, Replicas::All, MinInSync::Majority) }
}

/// Adds a policy as a policy file does.
fn add_policy(world: &mut World, policy: Policy) {
    let policies = world.state.policies().iter().cloned().chain([policy]).collect();
    world.ok(Command::ApplyPolicies { revision: world.state.policies().revision() + 1, policies });
}

/// Adds a policy as the HTTP API does.
fn set_policy(world: &mut World, policy: Policy) {
    let component = if policy.operator { OPERATOR_POLICY_COMPONENT } else { POLICY_COMPONENT };
    world.ok(set_parameter(component, &policy.vhost, &policy.name));
    add_policy(world, policy);
}

fn policy_names(world: &World) -> Vec<&str> {
    world.state.policies().iter().map(|policy| policy.name.as_str()).collect()
}

fn grant(world: &mut World, user: &str, vhost: &str) {
    world.ok(Command::SetPermissions { user: user.into(), vhost: vhost.into(), permissions: Permissions::all() });
    let permissions = TopicPermissions::new(user, vhost, "^{vhost}", "^{username}").unwrap();
    world.ok(Command::SetTopicPermissions {
        user: user.into(),
        vhost: vhost.into(),
        exchange: "x".into(),
        permissions,
    });
}

/// Declares a destination and an exchange that is bound to it.
fn bound_exchange(world: &mut World, vhost: &str, kind: ExchangeKind, argument: (&str, Value)) {
    let name = kind.name();
    world.declare(DeclareQueue { vhost: vhost.into(), ..durable(name) });
    world.ok(Command::DeclareExchange(DeclareExchange {
        arguments: Arguments::from([(argument.0.to_owned(), argument.1)]),
        live: live(&[1, 2, 3]),
        ..DeclareExchange::durable(vhost, name, kind, owner(1, 7))
    }));
    for destination in [DestinationName::Queue(name.into()), DestinationName::Exchange("amq.fanout".into())] {
        let vhost = vhost.into();
        let exchange = name.into();
        let routing_key = "key".into();
        let arguments = Arguments::new();
        let owner = owner(1, 7);
        world.ok(Command::Bind(Bind { vhost, exchange, destination, routing_key, arguments, owner }));
    }
}

/// Each function adds one kind of content to a vhost, in any order.
const CONTENTS: &[fn(&mut World, &str)] = &[
    |world, vhost| _ = world.declare(DeclareQueue { vhost: vhost.into(), ..durable("q") }),
    |world, vhost| _ = world.declare(DeclareQueue { vhost: vhost.into(), ..durable("primary") }),
    |world, vhost| _ = world.declare(DeclareQueue { vhost: vhost.into(), durable: false, ..durable("transient") }),
    |world, vhost| _ = world.declare(DeclareQueue { vhost: vhost.into(), exclusive: true, ..durable("exclusive") }),
    |world, vhost| {
        let arguments = Arguments::from([("x-queue-type".to_owned(), Value::text("stream"))]);
        world.declare(DeclareQueue { vhost: vhost.into(), arguments, ..durable("stream") });
    },
    |world, vhost| bound_exchange(world, vhost, ExchangeKind::Topic, ("alternate-exchange", Value::text("amq.topic"))),
    |world, vhost| bound_exchange(world, vhost, ExchangeKind::Delayed, ("x-delayed-type", Value::text("topic"))),
    |world, vhost| bound_exchange(world, vhost, ExchangeKind::Deduplicating, ("x-cache-size", Value::I32(10))),
    |world, vhost| set_policy(world, mirroring(vhost, "mirrored")),
    |world, vhost| set_policy(world, Policy { operator: true, mode: None, ..mirroring(vhost, "cap") }),
    |world, vhost| {
        set_policy(world, Policy { vhost: vhost.into(), ..groups::pair(FailBack::Auto) });
        // A move of the primary that has not completed.
        world.state.moving.insert(Group { vhost: vhost.into(), policy: "pair".into() }, NodeId(3));
    },
    |world, vhost| _ = world.ok(set_parameter("shovel", vhost, "s")),
    |world, vhost| _ = world.ok(set_parameter("vhost-metadata", vhost, "metadata")),
    |world, vhost| {
        let limits = VhostLimits { max_connections: Some(1), max_queues: Some(100), ..VhostLimits::default() };
        world.ok(Command::LimitVhost { name: vhost.into(), limits });
    },
    |world, vhost| grant(world, USER, vhost),
];

fn mentions(encoded: &[u8], name: &str) -> bool {
    encoded.windows(name.len()).any(|window| window == name.as_bytes())
}

/// Asserts that [`CONTENTS`] fills every field that can hold data of a vhost. The patterns have no `..`,
/// so a new field does not compile until it is classified here.
fn assert_has_everything(state: &State, name: &str) {
    let State {
        cluster: _,
        last_queue: _,
        nodes: _,
        retired: _,
        unclean: _,
        version: _,
        impairments: _,
        // Removed with each queue.
        declarers: _,
        // Derived from `queues`, which the invariants check.
        index: _,
        partitioned: _,
        vhosts,
        users,
        queues,
        policies,
        primaries,
        moving,
        parameters,
        // See `balance::rebalance::it_ends_with_its_vhost`.
        balancing: _,
        // See `balance::assigned::a_reassignment_ends_with_its_vhost`.
        reassignments: _,
        // The next proposal of each process removes its earlier ones.
        receipts: _,
        // Removed with their queues; see `homes.rs`.
        homes: _,
        lease_extension: _,
    } = state;
    let User { password_hash: _, tags: _, limits: _, permissions, topics } = &users[USER];
    let Vhost { exchanges, queues: by_name, limits, deduplicating } = &vhosts[name];
    assert!(exchanges.len() > 7 && !by_name.is_empty() && !deduplicating.is_empty() && limits.max_queues.is_some());
    let fields = [
        format!("{queues:?}"),
        format!("{policies:?}"),
        format!("{primaries:?}"),
        format!("{moving:?}"),
        format!("{parameters:?}"),
        format!("{permissions:?}"),
        format!("{topics:?}"),
    ];
    for field in fields {
        assert!(field.contains(name), "{field}");
    }
}

/// Asserts that two states are equal except for counters that never decrease.
fn assert_same_content(after: &State, before: &State) {
    assert!(after.policies.iter().eq(before.policies.iter()), "{:?}", after.policies);
    assert!(after.parameters.iter().eq(before.parameters.iter()), "{:?}", after.parameters);
    let last_queue = before.last_queue;
    let policies = before.policies.clone();
    let parameters = before.parameters.clone();
    assert_eq!(&State { last_queue, policies, parameters, ..after.clone() }, before);
}

fn any_order() -> impl Strategy<Value = Vec<usize>> {
    Just((0..CONTENTS.len()).collect::<Vec<_>>()).prop_shuffle()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn deleting_a_vhost_restores_the_catalog(other in any_order(), kept in 0..=CONTENTS.len(), own in any_order()) {
        let mut world = world(VERSION);
        world.ok(set_parameter("global", "", "cluster_name"));
        other[..kept].iter().for_each(|nth| CONTENTS[*nth](&mut world, "/"));
        let before = world.state.clone();
        world.ok(Command::PutVhost { name: "tenant".into() });
        own.iter().for_each(|nth| CONTENTS[*nth](&mut world, "tenant"));
        assert_has_everything(&world.state, "tenant");
        world.ok(Command::DeleteVhost { name: "tenant".into() });
        assert_same_content(&world.state, &before);
        prop_assert!(!mentions(&snapshot::encode(&world.state).unwrap(), "tenant"));
        prop_assert_eq!(world.state.check_invariants(), Ok(()));
    }
}

#[test]
fn deleting_a_user_restores_the_catalog() {
    let mut world = world(VERSION);
    let before = world.state.clone();
    world.ok(put_user("leaver"));
    grant(&mut world, "leaver", "/");
    let limits = UserLimits { max_connections: Some(1), max_channels: Some(1), ..UserLimits::default() };
    world.ok(Command::LimitUser { name: "leaver".into(), limits });
    world.ok(Command::DeleteUser { name: "leaver".into() });
    assert_eq!(world.state, before);
}

#[test]
fn policies_from_a_file_outlive_their_vhost() {
    let mut world = world(VERSION);
    add_policy(&mut world, mirroring("/", "from-file"));
    set_policy(&mut world, mirroring("/", "set"));
    let policies = world.state.policies().iter().cloned().collect();
    let concurrent = Command::ApplyPolicies { revision: world.state.policies().revision() + 1, policies };
    world.ok(Command::DeleteVhost { name: "/".into() });
    assert!(world.changes.contains(&Change::Policies));
    world.refused(concurrent);
    assert_eq!(policy_names(&world), ["from-file"]);
}

/// Nodes of earlier releases apply the same log, and old logs are replayed.
#[test]
fn earlier_versions_keep_the_policies_until_the_upgrade() {
    let mut world = world(7);
    world.ok(Command::PutVhost { name: "tenant".into() });
    set_policy(&mut world, mirroring("/", "in-use"));
    set_policy(&mut world, mirroring("tenant", "orphan"));
    let policies = world.state.policies().clone();
    world.ok(Command::DeleteVhost { name: "tenant".into() });
    assert_eq!(world.state.policies(), &policies);
    world.ok(Command::RaiseVersion { to: 8 });
    assert_eq!(policy_names(&world), ["in-use"]);
}

#[test]
fn a_new_cluster_keeps_policies_for_future_vhosts() {
    let mut world = world(0);
    add_policy(&mut world, mirroring("future", "from-file"));
    world.ok(Command::RaiseVersion { to: VERSION });
    assert_eq!(policy_names(&world), ["from-file"]);
}

#[test]
fn a_vhost_with_an_empty_name_does_not_own_the_global_parameters() {
    let mut world = world(VERSION);
    world.ok(set_parameter("global", "", "cluster_name"));
    let before = world.state.clone();
    world.ok(Command::PutVhost { name: String::new() });
    world.ok(Command::DeleteVhost { name: String::new() });
    assert_eq!(world.state, before);
}
