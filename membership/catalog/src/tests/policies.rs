use super::*;
use crate::next_reconfiguration;

fn apply(world: &mut World, revision: u64, policies: Vec<Policy>) {
    world.ok(Command::ApplyPolicies { revision, policies });
}

fn policy_of(world: &World, id: QueueId) -> &str {
    world.queue(id).plan.policy.as_deref().unwrap_or("-")
}

/// Applies the controller's next steps and returns them as text.
fn step(world: &mut World, of: &[u64]) -> Vec<String> {
    let steps = next_reconfiguration(&world.state, &live(of).into_iter().collect(), 100);
    let describe = |command: &Command| match command {
        Command::Retire { node, .. } => format!("retire {node}"),
        Command::PlanHandovers { moves } => format!("hand over to {}", moves[0].2),
        other => panic!("{other:?}"),
    };
    let descriptions = steps.into_iter().map(|command| (describe(&command), world.ok(command)).0).collect();
    world.hand_over(of);
    descriptions
}

#[test]
fn the_best_matching_policy_is_in_force() {
    let mut world = World::of(3);
    let count = |name, pattern, priority| policy(name, pattern, priority, Replicas::Count(1), MinInSync::Majority);
    let mut elsewhere = count("elsewhere", "", 99);
    elsewhere.vhost = "v".into();
    apply(
        &mut world,
        1,
        vec![count("all", "", 0), count("b", "^or", 5), count("a", "ders", 5), count("low", "^orders", 1), elsewhere],
    );
    for (name, expected) in [("orders", "a"), ("or", "b"), ("my orders", "a"), ("other", "all")] {
        let id = world.declare(durable(name));
        assert_eq!(policy_of(&world, id), expected, "{name}");
    }
    let names: Vec<_> = world.state.policies().iter().map(|policy| policy.name.as_str()).collect();
    assert_eq!(names, ["elsewhere", "a", "b", "low", "all"]);
    let exclusive = world.declare(DeclareQueue { exclusive: true, ..durable("x") });
    assert_eq!(policy_of(&world, exclusive), "-", "exclusive queues stay where their connection is");
    let transient = world.declare(DeclareQueue { durable: false, ..durable("t") });
    assert_eq!((policy_of(&world, transient), world.queue(transient).local), ("all", None));
}

#[test]
fn an_older_set_of_policies_is_refused() {
    let mut world = World::of(1);
    apply(&mut world, 5, vec![]);
    for revision in [5, 4] {
        assert!(world.refused(Command::ApplyPolicies { revision, policies: vec![] }).contains("not newer"));
    }
    assert_eq!(world.state.policies().revision(), 5);
}

#[test]
fn only_queues_that_new_policies_change_are_reported() {
    let mut world = World::of(3);
    let one = world.declare(durable("one"));
    let _ = world.declare(durable("two"));
    apply(&mut world, 1, vec![policy("p", "one", 0, Replicas::Count(3), MinInSync::Count(3))]);
    assert_eq!(world.changes, [Change::Policies, Change::Queue(one)]);
    apply(&mut world, 2, vec![policy("p", "one", 0, Replicas::Count(3), MinInSync::Count(3))]);
    assert_eq!(world.changes, [Change::Policies]);
}

#[test]
fn a_lower_minimum_applies_immediately_and_a_higher_one_when_it_is_met() {
    let mut world = World::of(3);
    let id = world.declare(durable("q"));
    world.change_isr(id, &[1, 2]).unwrap();
    world.change_isr(id, &[1]).unwrap();
    assert_eq!(world.shape(id), "1 [1 2 3] {1} {2}");
    let with = |min| vec![policy("p", "", 0, Replicas::Count(3), MinInSync::Count(min))];
    apply(&mut world, 1, with(1));
    assert_eq!((world.of_queue(id).min_in_sync, world.shape(id).as_str()), (1, "1 [1 2 3] {1} {}"));
    apply(&mut world, 2, with(3));
    let mut minima = vec![world.of_queue(id).min_in_sync];
    for isr in [&[1, 2][..], &[1, 2, 3]] {
        world.change_isr(id, isr).unwrap();
        minima.push(world.of_queue(id).min_in_sync);
    }
    assert_eq!(minima, [1, 2, 3]);
}

#[test]
fn a_policy_that_replaces_all_replicas_moves_the_queue_step_by_step() {
    let mut world = World::of(5);
    let id = world.declare(durable("q"));
    apply(&mut world, 1, vec![policy("p", "", 0, named(&["d", "e"]), MinInSync::Count(2))]);
    assert_eq!(world.shape(id), "1 [4 5 1 2 3] {1 2 3} {}");
    assert_eq!(step(&mut world, &[1, 2, 3, 4, 5]), [""; 0], "no replica leaves before the new ones are in sync");
    world.change_isr(id, &[1, 2, 3, 4]).unwrap();
    assert_eq!(step(&mut world, &[1, 2, 3, 4, 5]), [""; 0]);
    world.change_isr(id, &[1, 2, 3, 4, 5]).unwrap();
    let steps: Vec<_> = std::iter::from_fn(|| step(&mut world, &[1, 2, 3, 4, 5]).pop()).collect();
    assert_eq!(steps, ["retire 2", "retire 3", "hand over to 4", "retire 1"]);
    assert_eq!(world.shape(id), "4 [4 5] {4 5} {}");
    assert_eq!(world.queue(id).leaving().count(), 0);
}

#[test]
fn the_leader_stays_where_a_number_of_replicas_shrinks() {
    let mut world = World::of(3);
    let id = world.declare(DeclareQueue { owner: owner(2, 1), ..durable("q") });
    world.elect(&live(&[1]), &live(&[2, 3]));
    assert_eq!(world.shape(id), "2 [1 2 3] {2 3} {}");
    apply(&mut world, 1, vec![policy("p", "", 0, Replicas::Count(2), MinInSync::Majority)]);
    assert_eq!(world.shape(id), "2 [2 3 1] {2 3} {}");
    assert_eq!(step(&mut world, &[2, 3]), ["retire 1"]);
    assert_eq!(world.shape(id), "2 [2 3] {2 3} {}");
}

#[test]
fn only_a_mirror_outside_the_target_can_be_retired() {
    let mut world = World::of(4);
    let id = world.declare(durable("q"));
    apply(&mut world, 1, vec![policy("p", "", 0, named(&["b", "d"]), MinInSync::Count(1))]);
    assert_eq!(world.shape(id), "1 [2 4 1 3] {1 2 3} {}");
    let retire = |world: &World, node| {
        let epoch = world.of_queue(id).epoch;
        let version = world.of_queue(id).version;
        Command::Retire { queue: id, epoch, version, node: NodeId(node) }
    };
    for node in [1, 2, 4] {
        let text = world.refused(retire(&world, node));
        assert!(text.contains("cannot leave"), "{node} is the leader or wanted: {text}");
    }
    world.ok(retire(&world, 3));
    assert_eq!(world.shape(id), "1 [2 4 1] {1 2} {}");
    world.change_isr(id, &[1]).unwrap();
    assert_eq!(step(&mut world, &[1, 2, 3, 4]), [""; 0], "no target member is in sync");
}

/// The new replica may take long to catch up, and the other one may fail meanwhile.
#[test]
fn no_move_leaves_fewer_copies_than_are_wanted() {
    let mut world = World::of(3);
    apply(&mut world, 1, vec![policy("p", "", 0, named(&["a", "b"]), MinInSync::Count(1))]);
    let id = world.declare(durable("q"));
    apply(&mut world, 2, vec![policy("p", "", 0, named(&["c", "a"]), MinInSync::Count(1))]);
    assert_eq!(world.shape(id), "1 [1 3 2] {1 2} {}");
    assert_eq!(step(&mut world, &[1, 2, 3]), [""; 0]);
    let epoch = world.of_queue(id).epoch;
    let version = world.of_queue(id).version;
    let text = world.refused(Command::Retire { queue: id, epoch, version, node: NodeId(2) });
    assert!(text.contains("cannot leave"), "{text}");
    world.change_isr(id, &[1, 2, 3]).unwrap();
    assert_eq!(step(&mut world, &[1, 2, 3]), ["retire 2"]);
    assert_eq!(step(&mut world, &[1, 2, 3]), [""; 0], "the leader stays");
    assert_eq!(world.shape(id), "1 [1 3] {1 3} {}");
}

#[test]
fn a_queue_without_a_leader_waits_for_its_election() {
    let mut world = World::of(4);
    let id = world.declare(durable("q"));
    apply(&mut world, 1, vec![policy("p", "", 0, named(&["b"]), MinInSync::Count(1))]);
    world.elect(&live(&[1, 2, 3]), &[]);
    assert_eq!(world.shape(id), "- [2 1 3] {1 2 3} {}");
    assert_eq!(step(&mut world, &[2]), [""; 0]);
}

#[test]
fn a_transient_queue_follows_its_policy_both_ways() {
    let mut world = World::of(3);
    let id = world.declare(DeclareQueue { durable: false, owner: owner(2, 1), ..durable("t") });
    assert_eq!(world.shape(id), "2 [2] {2} {}");
    apply(&mut world, 1, vec![policy("p", "", 0, Replicas::All, MinInSync::Majority)]);
    assert_eq!((world.shape(id).as_str(), world.queue(id).local), ("2 [2 1 3] {2} {}", None));
    world.ok(register(process(2, 2), 9));
    assert!(world.state.queue(id).is_some(), "it is mirrored now");
    world.elect(&[], &[process(1, 1), process(2, 2), process(3, 1)]);
    apply(&mut world, 2, vec![]);
    assert_eq!((world.shape(id).as_str(), world.queue(id).local), ("2 [2 1 3] {2} {}", Some(process(2, 2))));
    world.ok(register(process(2, 3), 10));
    assert!(world.state.queue(id).is_none());
}

/// A typo in a policy must not cost copies.
#[test]
fn other_nodes_stand_in_for_unknown_names() {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: 1 });
    let id = world.declare(durable("q"));
    let leader = world.of_queue(id).leader.unwrap().node.0;
    apply(&mut world, 1, vec![policy("p", "", 0, named(&["a", "z"]), MinInSync::Majority)]);
    while !step(&mut world, &[1, 2, 3]).is_empty() {}
    let replicas = world.of_queue(id).replicas.clone();
    assert!(replicas.len() == 2 && replicas.contains(&NodeId(1)), "{replicas:?} of a queue led by {leader}");
    let new = world.declare(durable("new"));
    assert_eq!(world.of_queue(new).replicas.len(), 2);

    apply(&mut world, 2, vec![policy("p", "", 0, named(&["y", "z"]), MinInSync::Majority)]);
    while !step(&mut world, &[1, 2, 3]).is_empty() {}
    assert_eq!(world.of_queue(id).replicas, replicas, "no replica has to move");
    assert_eq!(world.of_queue(id).isr.len(), 2);
    let newer = world.declare(durable("newer"));
    assert_eq!(world.of_queue(newer).replicas.len(), 2);
}

#[test]
fn a_policy_for_one_type_of_queues_leaves_the_others_alone() {
    let mut world = World::of(3);
    let limited = |apply_to| Policy {
        apply_to,
        limits: Limits { max_length: Some(5), ..Limits::default() },
        ..policy(apply_to.name(), "", 1, Replicas::Count(1), MinInSync::Majority)
    };
    apply(&mut world, 1, [ApplyTo::QuorumQueues, ApplyTo::Streams, ApplyTo::Exchanges].map(limited).to_vec());
    for (kind, expected) in [("classic", "-"), ("quorum", "quorum_queues"), ("stream", "streams")] {
        let mut declare = durable(kind);
        declare.arguments.insert("x-queue-type".into(), Value::text(kind));
        let id = world.declare(declare);
        assert_eq!(policy_of(&world, id), expected, "{kind}");
        assert_eq!(world.queue(id).plan.limits.max_length.is_some(), kind != "classic");
    }
}

#[test]
fn a_policy_can_exclude_names_with_look_ahead() {
    let mut world = World::of(3);
    apply(&mut world, 1, vec![policy("ha-all", "^(?!tmp\\.).*", 0, Replicas::All, MinInSync::Count(1))]);
    let kept = world.declare(durable("orders"));
    let other = world.declare(durable("tmp.x"));
    assert_eq!((policy_of(&world, kept), policy_of(&world, other)), ("ha-all", "-"));
}

#[test]
fn a_change_of_max_age_is_reported() {
    let mut world = World::of(3);
    let mut declare = durable("log");
    declare.arguments.insert("x-queue-type".into(), Value::text("stream"));
    let id = world.declare(declare);
    let aged = |age| Policy { max_age: Some(age), ..policy("p", "", 0, Replicas::Count(3), MinInSync::Majority) };
    apply(&mut world, 1, vec![aged(5)]);
    apply(&mut world, 2, vec![aged(7)]);
    assert_eq!(world.changes, [Change::Policies, Change::Queue(id)]);
    assert_eq!(world.state.policies().max_age(world.queue(id)), Some(7));
}

/// Nodes of the first version must be able to read policies that use only its features, and must
/// not misread others.
#[test]
fn policies_are_written_as_the_first_version_did() {
    let old = policy("p", "^a", 3, Replicas::Count(2), MinInSync::Count(1));
    let bytes = [&b"\x01p\x01/\x02^a\x06\0\x01\0\0\x02\0\x01"[..], &[0; 15]].concat();
    assert_eq!(postcard::to_stdvec(&old).unwrap(), bytes);
    let new = [
        Policy { alternate_exchange: Some("ae".into()), ..old.clone() },
        Policy { max_age: Some(1), link: Some(Link::Upstream("u".into())), ..old.clone() },
        Policy { pattern: "^(?!a)".into(), ..old.clone() },
        Policy { apply_to: ApplyTo::Streams, ..old.clone() },
        Policy { trace: true, ..old.clone() },
        Policy { link: Some(Link::UpstreamPattern("^u".into())), ..old.clone() },
    ];
    assert_eq!(old.version(), 0);
    for policy in new {
        assert!(policy.version() > 0, "{policy:?}");
        let bytes = postcard::to_stdvec(&policy).unwrap();
        assert_eq!(postcard::from_bytes::<Policy>(&bytes).unwrap(), policy);
    }
}

#[test]
fn version_eight_activates_a_written_dead_letter_strategy_but_shrinks_no_queue() {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: 7 });
    let arguments = Arguments::from([
        ("x-queue-type".to_owned(), Value::text("quorum")),
        ("x-quorum-initial-group-size".to_owned(), Value::I32(1)),
    ]);
    let old = world.declare(DeclareQueue { arguments: arguments.clone(), ..durable("old") });
    let key = ParameterKey { component: "policy".into(), vhost: "/".into(), name: "p".into() };
    let value = r#"{"definition": {"dead-letter-strategy": "at-least-once"}}"#.to_owned();
    world.ok(Command::SetParameter { key, value });
    let policies = vec![Policy { mode: None, ..policy("p", "", 0, Replicas::All, MinInSync::Majority) }];
    world.ok(Command::ApplyPolicies { revision: 1, policies });
    assert!(!world.state.policies().keeps_dead_letters(world.queue(old)));

    world.ok(Command::RaiseVersion { to: 8 });
    assert!(world.state.policies().keeps_dead_letters(world.queue(old)));
    assert!(world.changes.contains(&Change::Queue(old)));
    let new = world.declare(DeclareQueue { arguments, ..durable("new") });
    world.ok(Command::ApplyPolicies { revision: 3, policies: Vec::new() });
    assert_eq!([old, new].map(|id| world.queue(id).target.len()), [3, 1]);
}

#[test]
fn topology_rules_grow_quorum_queues_and_apply_from_version_nine() {
    let mut world = World::of(5);
    world.ok(Command::RaiseVersion { to: 8 });
    let arguments = Arguments::from([("x-queue-type".to_owned(), Value::text("quorum"))]);
    let quorum = |name| DeclareQueue { arguments: arguments.clone(), ..durable(name) };
    let old = world.declare(quorum("old"));
    let classic = world.declare(durable("classic"));
    let rules = |min_quorum_replicas| TopologyRules { min_quorum_replicas, ..Default::default() }.command();
    world.ok(rules(4));
    assert_eq!(world.queue(old).target.len(), 3);

    world.ok(Command::RaiseVersion { to: 9 });
    assert_eq!(world.queue(old).target.len(), 4);
    world.ok(rules(5));
    let new = world.declare(quorum("new"));
    assert_eq!([old, new, classic].map(|id| world.queue(id).target.len()), [5, 5, 3]);
}

#[test]
fn a_changed_disconnected_timeout_reaches_existing_queues() {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: 10 });
    let plain = policy("p", "", 0, Replicas::All, MinInSync::Majority);
    apply(&mut world, 1, vec![plain.clone()]);
    let id = world.declare(durable("q"));
    apply(&mut world, 2, vec![Policy { disconnected_timeout: Some(5), ..plain }]);
    assert!(world.changes.contains(&Change::Queue(id)));
}
