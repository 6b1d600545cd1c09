//! The effects of impaired nodes on leaders and in-sync sets (§6.13).

use warren_policy::FailBack;
use warren_replication::capability::FORMAT_4;

use super::*;
use crate::controller::{View, decide};
use crate::health::Impairment;

/// Three nodes of the current version, and the queue `p` under this policy.
fn world(policy: Policy) -> (World, QueueId) {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: VERSION });
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![policy] });
    let id = world.declare(durable("p"));
    (world, id)
}

fn mirror(min_in_sync: MinInSync) -> Policy {
    policy("all", ".*", 0, Replicas::All, min_in_sync)
}

/// Runs the controller and the planned handovers until nothing is left to do.
fn control(world: &mut World, impaired: &[(u64, Impairment)]) {
    let impaired = impaired.iter().map(|(node, it)| (process(*node, 1), *it)).collect();
    let view = View { live: live(&[1, 2, 3]).into_iter().collect(), impaired, ..View::default() };
    for _ in 0..10 {
        let commands = decide(&world.state, &view);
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
    let waiting = Policy { waits_for_slow_replicas: true, ..mirror(MinInSync::Majority) };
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
    let leader = |world: &World| world.of_queue(id).leader.unwrap().node.0;
    for impairment in [Impairment::SlowDisk, Impairment::Recovering] {
        control(&mut world, &[(2, impairment)]);
        assert_eq!(leader(&world), 3);
    }
    control(&mut world, &[]);
    world.change_isr(id, &[2, 3]).unwrap();
    control(&mut world, &[]);
    assert_eq!(leader(&world), 2);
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
    let waiting = Policy { waits_for_slow_replicas: true, ..mirror(MinInSync::Majority) };
    let change = Command::ChangePolicies(PolicyChange { set: vec![(waiting.clone(), None)], remove: Removal::None });
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: FORMAT_4 });
    let conditional = world.state.if_unchanged(&Subject::Policies, change.clone());
    let commands = [Command::ApplyPolicies { revision: 1, policies: vec![waiting] }, change, conditional];
    assert!(!commands.iter().any(|command| world.state.reads_policies_of(command)));
    world.ok(Command::RaiseVersion { to: VERSION });
    assert!(commands.iter().all(|command| world.state.reads_policies_of(command)));
}
