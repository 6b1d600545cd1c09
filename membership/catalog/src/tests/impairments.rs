//! The effects of impaired nodes on leaders and in-sync sets (§6.13).

use warren_policy::{FailBack, SlowReplicas};
use warren_types::capability::{FORMAT_4, FORMAT_5};

use super::*;
use crate::controller::{View, decide};
use crate::health::Impairment;

/// Three nodes of the current version, and the queue `p` under this policy.
pub(super) fn world(policy: Policy) -> (World, QueueId) {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: VERSION });
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![policy] });
    let id = world.declare(durable("p"));
    (world, id)
}

pub(super) fn mirror(min_in_sync: MinInSync) -> Policy {
    policy("all", ".*", 0, Replicas::All, min_in_sync)
}

/// Three live nodes with these impairments.
fn view(impaired: &[(u64, Impairment)]) -> View {
    let impaired = impaired.iter().map(|(node, it)| (process(*node, 1), *it)).collect();
    View { live: live(&[1, 2, 3]).into_iter().collect(), impaired, ..View::default() }
}

pub(super) fn control(world: &mut World, impaired: &[(u64, Impairment)]) {
    settle(world, &view(impaired));
}

/// Runs the controller while these links are cut, and the nodes are otherwise well connected.
pub(super) fn cut(world: &mut World, links: &[(u64, u64)]) {
    let both_ways = links.iter().flat_map(|(a, b)| [(NodeId(*a), NodeId(*b)), (NodeId(*b), NodeId(*a))]);
    let apart: BTreeSet<_> = both_ways.collect();
    settle(world, &View { severed: apart.clone(), apart, ..view(&[]) });
}

pub(super) fn leader(world: &World, id: QueueId) -> u64 {
    world.of_queue(id).leader.unwrap().node.0
}

/// Runs the controller and the planned handovers until nothing is left to do.
fn settle(world: &mut World, view: &View) {
    for _ in 0..10 {
        let commands = decide(&world.state, view);
        if commands.is_empty() {
            return;
        }
        for command in commands {
            world.ok(command);
        }
        world.hand_over(&[1, 2, 3]);
    }
    panic!("the controller does not come to rest");
}

#[test]
fn a_slow_mirror_stays_out_of_the_in_sync_set_until_it_has_recovered() {
    let (mut world, id) = world(mirror(MinInSync::Majority));
    for impairment in [Impairment::SlowDisk, Impairment::Recovering] {
        control(&mut world, &[(3, impairment)]);
        assert_eq!(world.shape(id), "1 [1 3 2] {1 2} {}");
        assert_eq!(world.state.avoided(world.queue(id)), [process(3, 1)]);
    }
    control(&mut world, &[]);
    assert_eq!(world.state.avoided(world.queue(id)), []);
    world.change_isr(id, &[1, 2, 3]).unwrap();
    assert_eq!(world.shape(id), "1 [1 3 2] {1 2 3} {}");
}

#[test]
fn a_slow_mirror_stays_if_the_queue_needs_it_or_its_policy_waits() {
    let waiting = Policy { slow_replicas: SlowReplicas::Wait, ..mirror(MinInSync::Majority) };
    for policy in [mirror(MinInSync::Count(3)), waiting] {
        let (mut world, id) = world(policy);
        control(&mut world, &[(3, Impairment::SlowDisk)]);
        assert_eq!(world.shape(id), "1 [1 3 2] {1 2 3} {}");
    }
    let (mut world, id) = world(mirror(MinInSync::Majority));
    world.change_isr(id, &[1, 3]).unwrap();
    control(&mut world, &[(3, Impairment::SlowDisk)]);
    assert_eq!(world.shape(id), "1 [1 3 2] {1 3} {}");
}

#[test]
fn an_impaired_leader_loses_its_queues_and_gets_no_new_ones() {
    for impairment in [Impairment::SlowDisk, Impairment::SlowNetwork, Impairment::CutOff] {
        let (mut world, id) = world(mirror(MinInSync::Majority));
        control(&mut world, &[(1, impairment)]);
        // A node that is cut off declares nothing, and the others do not list it as live.
        let live = live(if impairment.is_serving() { &[1, 2, 3] } else { &[2, 3] });
        let owner = owner(live[0].node.0, 7);
        let declare = |name| DeclareQueue { live: live.clone(), owner, ..durable(name) };
        let new = ["a", "b", "c"].map(|name| world.declare(declare(name)));
        for id in new.into_iter().chain([id]) {
            assert_ne!(world.of_queue(id).leader.unwrap().node, NodeId(1), "{impairment:?}");
            assert_eq!(world.of_queue(id).isr, members(&[2, 3]), "{impairment:?}");
        }
    }
}

#[test]
fn an_impaired_leader_keeps_a_queue_that_no_other_node_has_completely() {
    let (mut world, id) = world(mirror(MinInSync::Count(1)));
    world.change_isr(id, &[1]).unwrap();
    control(&mut world, &[(1, Impairment::CutOff)]);
    assert_eq!(world.shape(id), "1 [1 3 2] {1} {}");
}

#[test]
fn a_pair_does_not_fail_back_to_an_impaired_primary() {
    let (mut world, id) = world(groups::pair(FailBack::Auto));
    for impairment in [Impairment::CutOff, Impairment::SlowDisk, Impairment::Recovering] {
        control(&mut world, &[(2, impairment)]);
        assert_eq!(leader(&world, id), 3);
        world.change_isr(id, &[2, 3]).unwrap();
    }
    control(&mut world, &[]);
    world.change_isr(id, &[2, 3]).unwrap();
    control(&mut world, &[]);
    assert_eq!(leader(&world, id), 2);
}

#[test]
fn impairments_survive_a_snapshot_and_end_with_their_process() {
    let (mut world, _) = world(mirror(MinInSync::Majority));
    control(&mut world, &[(3, Impairment::SlowDisk)]);
    let restored = snapshot::decode(&snapshot::encode(&world.state).unwrap()).unwrap();
    assert_eq!(restored.impairment(NodeId(3)), Some(Impairment::SlowDisk));
    world.ok(register(process(3, 2), 99));
    assert!(world.state.impairments().is_empty());
}

#[test]
fn no_command_may_carry_the_policy_key_before_all_nodes_read_it() {
    let waiting = Policy { slow_replicas: SlowReplicas::Wait, ..mirror(MinInSync::Majority) };
    let change = Command::ChangePolicies(PolicyChange { set: vec![(waiting.clone(), None)], remove: Removal::None });
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: FORMAT_4 });
    let conditional = world.state.if_unchanged(&Subject::Policies, change.clone());
    let commands = [Command::ApplyPolicies { revision: 1, policies: vec![waiting] }, change, conditional];
    assert!(!commands.iter().any(|command| world.state.reads_policies_of(command)));
    world.ok(Command::RaiseVersion { to: VERSION });
    assert!(commands.iter().all(|command| world.state.reads_policies_of(command)));
}

#[test]
fn starvation_is_recorded_only_when_all_nodes_can_read_it() {
    for (version, expected) in [(10, None), (11, Some(Impairment::Starved))] {
        let mut world = World::of(3);
        world.ok(Command::RaiseVersion { to: version });
        control(&mut world, &[(3, Impairment::Starved)]);
        assert_eq!(world.state.impairment(process(3, 1).node), expected);
    }
}

#[test]
fn slowness_leaves_a_majority_and_at_least_two_unless_the_policy_prefers_latency() {
    for (nodes, floor) in [(2, 2), (3, 2), (4, 3), (5, 3)] {
        let mut world = World::of(nodes);
        world.ok(Command::RaiseVersion { to: FORMAT_5 });
        world.ok(Command::ApplyPolicies { revision: 1, policies: vec![mirror(MinInSync::Count(1))] });
        let all: Vec<u64> = (1..=nodes).collect();
        let id = world.declare(DeclareQueue { live: live(&all), ..durable("p") });
        world.ok(Command::SetImpairments((2..=nodes).map(|node| (process(node, 1), Impairment::SlowDisk)).collect()));
        assert_eq!(world.of_queue(id).isr.len(), 1, "as on the nodes of release 0.5.0");
        let latency = Policy { slow_replicas: SlowReplicas::BypassAll, ..mirror(MinInSync::Count(1)) };
        let prefer_latency = Command::ApplyPolicies { revision: 2, policies: vec![latency] };
        assert!(!world.state.reads_policies_of(&prefer_latency));

        world.ok(Command::RaiseVersion { to: VERSION });
        assert!(world.changes.contains(&Change::Queue(id)), "the leader must learn that it may add mirrors");
        world.change_isr(id, &all).unwrap();
        assert_eq!(world.of_queue(id).isr.len(), floor);

        world.ok(prefer_latency);
        assert_eq!(world.of_queue(id).isr.len(), 1);
        assert_eq!(snapshot::decode(&snapshot::encode(&world.state).unwrap()).unwrap(), world.state);
    }
}

#[test]
fn a_recovering_mirror_replaces_a_slow_one_without_a_gap() {
    let (mut world, id) = world(mirror(MinInSync::Count(1)));
    control(&mut world, &[(2, Impairment::SlowDisk)]);
    control(&mut world, &[(2, Impairment::Recovering), (3, Impairment::SlowDisk)]);
    assert_eq!(world.of_queue(id).isr, members(&[1, 3]));
    assert!(world.changes.contains(&Change::Queue(id)) && world.state.avoided(world.queue(id)).is_empty());
    world.change_isr(id, &[1, 2, 3]).unwrap();
    assert_eq!(world.of_queue(id).isr, members(&[1, 2]));
}

#[test]
fn a_slow_mirror_may_return_when_another_member_is_lost_or_no_other_can_take_over() {
    let events: [fn(&mut World); 5] = [
        |world| _ = world.elect(&live(&[2]), &live(&[1, 3])),
        |world| _ = world.elect(&live(&[1]), &live(&[2, 3])),
        |world| control(world, &[(2, Impairment::CutOff), (3, Impairment::SlowDisk)]),
        |world| _ = world.ok(Command::Stop { process: process(2, 1) }),
        |world| (1..=2).for_each(|node| _ = world.ok(Command::Drain { node: NodeId(node), drained: true })),
    ];
    for (nth, event) in events.into_iter().enumerate() {
        let (mut world, id) = world(mirror(MinInSync::Count(1)));
        control(&mut world, &[(3, Impairment::SlowDisk)]);
        event(&mut world);
        assert!(world.changes.contains(&Change::Queue(id)), "{nth}");
        assert!(!world.state.avoided(world.queue(id)).contains(&process(3, 1)), "{nth}");
    }
}

#[test]
fn a_primary_continues_without_a_backup_that_is_cut_off() {
    let (mut world, id) = world(groups::pair(FailBack::Manual));
    control(&mut world, &[(3, Impairment::CutOff)]);
    assert_eq!(world.of_queue(id).isr, members(&[2]));
}

#[test]
fn a_pair_switches_over_only_for_lasting_slowness() {
    let (mut world, id) = world(groups::pair(FailBack::Manual));
    for impairment in [Impairment::Starved, Impairment::Recovering] {
        control(&mut world, &[(2, impairment)]);
        assert_eq!((leader(&world, id), world.state.slow_nodes().count()), (2, 0));
    }
    control(&mut world, &[(2, Impairment::SlowDisk)]);
    for (millis, primary) in [(29_000, 2), (30_000, 3)] {
        let slow = world.state.slow_nodes().map(|node| (node, millis)).collect();
        settle(&mut world, &View { slow, ..view(&[(2, Impairment::SlowDisk)]) });
        assert_eq!((leader(&world, id), world.of_queue(id).isr.len()), (primary, 2));
    }
}

#[test]
fn a_leader_that_is_cut_from_both_mirrors_is_replaced() {
    let cases = [(MinInSync::Count(1), &[1, 2, 3][..]), (MinInSync::Count(1), &[1, 2]), (MinInSync::Majority, &[1])];
    for (min_in_sync, in_sync) in cases {
        let (mut world, id) = world(mirror(min_in_sync));
        world.change_isr(id, in_sync).unwrap();
        cut(&mut world, &[(1, 2), (1, 3), (2, 3)]);
        assert_eq!(leader(&world, id), 1, "no mirror reaches more");
        cut(&mut world, &[(1, 2), (1, 3)]);
        assert_ne!(leader(&world, id), 1);
        assert_eq!(world.of_queue(id).isr.contains(&member(1)), in_sync.len() == 2, "no successor confirms alone");
        assert!(!world.of_queue(id).predecessor_released);
    }
    let (mut world, id) = world(mirror(MinInSync::Count(1)));
    world.change_isr(id, &[1]).unwrap();
    cut(&mut world, &[(1, 2), (1, 3)]);
    assert_eq!(leader(&world, id), 1, "the mirrors may lack confirmed messages");
}

#[test]
fn a_primary_that_is_cut_from_both_backups_is_replaced_until_the_repair() {
    let mut policy = groups::pair(FailBack::Auto);
    let Some(Mode::PrimaryBackup(settings)) = &mut policy.mode else { panic!("not a pair") };
    settings.nodes.push("a".into());
    let (mut world, id) = world(policy);
    cut(&mut world, &[(2, 1), (2, 3)]);
    assert_eq!(leader(&world, id), 3);
    world.change_isr(id, &[1, 2, 3]).unwrap();
    cut(&mut world, &[]);
    assert_eq!(leader(&world, id), 2);
}

#[test]
fn a_leader_is_suspect_if_it_removes_most_working_replicas() {
    let (mut world, id) = world(mirror(MinInSync::Count(1)));
    let is_suspect = |world: &World, isr: &[u64]| world.state.excludes_majority(world.of_queue(id), &members(isr));
    assert!(is_suspect(&world, &[1]) && !is_suspect(&world, &[1, 2]));
    world.change_isr(id, &[1, 2]).unwrap();
    assert!(is_suspect(&world, &[1]), "one after the other");
    control(&mut world, &[(3, Impairment::CutOff)]);
    assert!(!is_suspect(&world, &[1]), "the other mirror could not do better");
}
