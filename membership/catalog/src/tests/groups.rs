//! Primary-backup groups: one primary for all queues of a policy.

use warren_policy::{Clients, FailBack, Group, PrimaryBackup, Synchronization};
use warren_types::Durability;

use super::*;
use crate::next_reconfiguration;

pub(super) fn pair(fail_back: FailBack) -> Policy {
    let nodes = ["b", "c"].map(str::to_owned).to_vec();
    let settings = PrimaryBackup {
        nodes,
        min_in_sync: MinInSync::Count(1),
        fail_back,
        clients: Clients::Primary,
        max_lag: None,
        durability: Durability::Fsync,
        synchronization: Synchronization::default(),
        unclean_after: None,
        unclean_after_stop: None,
    };
    Policy { mode: Some(Mode::PrimaryBackup(settings)), ..policy("pair", "^p", 0, Replicas::All, MinInSync::Majority) }
}

fn group() -> Group {
    Group { vhost: "/".into(), policy: "pair".into() }
}

fn world(fail_back: FailBack) -> (World, Vec<QueueId>) {
    let mut world = World::of(3);
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![pair(fail_back)] });
    let queues = ["p1", "p2", "p3"].map(|name| world.declare(durable(name))).to_vec();
    (world, queues)
}

fn leaders(world: &World, queues: &[QueueId]) -> Vec<u64> {
    let leader = |id: &QueueId| world.queue(*id).assignment.leader.map_or(0, |process| process.node.0);
    queues.iter().map(leader).collect()
}

fn primary(world: &World) -> u64 {
    world.state.primary(&group()).unwrap().id().0
}

fn elect(world: &mut World, dead: &[u64], live_ones: &[u64]) {
    let dead = live(dead);
    let live = live(live_ones);
    world.ok(Command::Elect { dead, live, unwilling: vec![], queues: vec![] });
}

fn steps(world: &mut World, of: &[u64]) {
    let live: BTreeSet<Process> = live(of).into_iter().collect();
    for command in next_reconfiguration(&world.state, &live, 100) {
        world.ok(command);
    }
    world.hand_over(of);
}

#[test]
fn all_queues_are_led_by_the_first_node_named() {
    let (world, queues) = world(FailBack::Manual);
    assert_eq!((primary(&world), leaders(&world, &queues)), (2, vec![2, 2, 2]));
    assert_eq!(world.queue(queues[0]).assignment.replicas, [NodeId(2), NodeId(3)]);
}

#[test]
fn the_prefix_of_listed_nodes_is_optional_from_version_8() {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: 7 });
    let listed = |names: [&str; 2]| names.map(str::to_owned).to_vec();
    let mut prefixed = pair(FailBack::Manual);
    let Some(Mode::PrimaryBackup(settings)) = &mut prefixed.mode else { panic!() };
    settings.nodes = listed(["rabbit@c", "rabbit@b"]);
    let mirrored =
        |name, names| policy(name, &format!("^{name}"), 0, Replicas::Nodes(listed(names)), MinInSync::Count(1));
    let policies = vec![prefixed, mirrored("m", ["rabbit@b", "rabbit@c"]), mirrored("twice", ["rabbit@c", "c"])];
    world.ok(Command::ApplyPolicies { revision: 1, policies });
    let old = world.declare(durable("m1"));
    let target = |world: &World, id| world.queue(id).target.iter().map(|node| node.0).collect::<BTreeSet<_>>();
    assert!(world.state.primary(&group()).is_none());
    assert_eq!(target(&world, old), [1, 2].into());

    world.ok(Command::RaiseVersion { to: 8 });
    let [grouped, new, twice] = ["p1", "m2", "twice"].map(|name| world.declare(durable(name)));
    assert_eq!([old, grouped, new].map(|id| target(&world, id)), [(); 3].map(|()| BTreeSet::from([2, 3])));
    assert!(target(&world, twice).len() == 2 && target(&world, twice).contains(&3));
    assert_eq!((primary(&world), leaders(&world, &[grouped])), (3, vec![3]));
    elect(&mut world, &[3], &[1, 2]);
    assert_eq!((primary(&world), leaders(&world, &[grouped])), (2, vec![2]));
}

/// Two policies with different primaries must not lock out all clients.
#[test]
fn clients_are_tied_to_a_primary_by_a_policy_for_all_queues_only() {
    let (mut world, _) = world(FailBack::Manual);
    let away = |world: &World, vhost: &str, node: u64| {
        let away = world.state.rejecting_group(vhost, NodeId(node));
        away.map(|(group, primary)| (group.policy.clone(), primary.unwrap().id().0))
    };
    assert_eq!(away(&world, "/", 3), None, "other queues are led elsewhere");
    let mut all = Policy { name: "all".into(), pattern: "^(?:)".into(), ..pair(FailBack::Manual) };
    world.ok(Command::ApplyPolicies { revision: 2, policies: vec![all.clone()] });
    let to_b = Some(("all".to_owned(), 2));
    assert_eq!((away(&world, "/", 1), away(&world, "/", 2), away(&world, "/", 3)), (to_b.clone(), None, to_b.clone()));
    assert_eq!(away(&world, "v", 3), None);

    let Some(Mode::PrimaryBackup(settings)) = &mut all.mode else { panic!() };
    settings.nodes.reverse();
    let some = Policy { name: "some".into(), pattern: "^x".into(), priority: 9, ..all.clone() };
    all.mode = pair(FailBack::Manual).mode;
    world.ok(Command::ApplyPolicies { revision: 3, policies: vec![all, some] });
    assert_eq!((away(&world, "/", 1), away(&world, "/", 2), away(&world, "/", 3)), (to_b, None, None));
}

#[test]
fn queues_fail_over_together_and_new_ones_follow() {
    let (mut world, mut queues) = world(FailBack::Manual);
    elect(&mut world, &[2], &[1, 3]);
    assert_eq!((primary(&world), leaders(&world, &queues)), (3, vec![3, 3, 3]));
    // The old primary is back. Nothing fails back automatically, and a new queue follows the group.
    queues.push(world.declare(durable("p4")));
    steps(&mut world, &[1, 2, 3]);
    assert_eq!(leaders(&world, &queues), [3, 3, 3, 3]);
}

#[test]
fn a_primary_without_queues_is_replaced_too() {
    let mut world = World::of(3);
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![pair(FailBack::Manual)] });
    let live_ones = live(&[1, 3]).into_iter().collect();
    assert!(world.state.needs_election(&live_ones));
    elect(&mut world, &[2], &[1, 3]);
    assert!(!world.state.needs_election(&live_ones));
    assert_eq!(primary(&world), 3);
}

#[test]
fn the_backup_that_lacks_a_queue_leads_the_others_and_takes_it_over_when_in_sync() {
    let (mut world, queues) = world(FailBack::Manual);
    world.change_isr(queues[1], &[2]).unwrap();
    elect(&mut world, &[2], &[1, 3]);
    assert_eq!(leaders(&world, &queues), [3, 0, 3], "only the dead node has it");
    elect(&mut world, &[], &[1, 2, 3]);
    assert_eq!(leaders(&world, &queues), [3, 2, 3]);
    world.change_isr(queues[1], &[2, 3]).unwrap();
    steps(&mut world, &[1, 2, 3]);
    assert_eq!((primary(&world), leaders(&world, &queues)), (3, vec![3, 3, 3]));
}

#[test]
fn automatic_fail_back_waits_until_the_preferred_node_is_in_sync() {
    let (mut world, queues) = world(FailBack::Auto);
    elect(&mut world, &[2], &[1, 3]);
    steps(&mut world, &[1, 2, 3]);
    assert_eq!(primary(&world), 3, "not in sync");
    for id in &queues {
        world.change_isr(*id, &[2, 3]).unwrap();
    }
    steps(&mut world, &[1, 3]);
    assert_eq!(primary(&world), 3, "not live");
    steps(&mut world, &[1, 2, 3]);
    assert_eq!((primary(&world), leaders(&world, &queues)), (2, vec![2, 2, 2]));
}

#[test]
fn a_manual_move_of_the_primary_needs_a_node_that_is_in_sync() {
    let (mut world, queues) = world(FailBack::Manual);
    let to = |to, of: &[u64]| Command::MovePrimary { group: group(), to: NodeId(to), live: live(of) };
    assert!(world.refused(to(1, &[1, 2, 3])).contains("not listed in policy 'pair'"));
    assert!(world.refused(to(3, &[1, 2])).contains("is down"));
    world.change_isr(queues[2], &[2]).unwrap();
    assert!(world.refused(to(3, &[1, 2, 3])).contains("in sync for only 2 of 3"));
    world.change_isr(queues[2], &[2, 3]).unwrap();
    world.ok(to(3, &[1, 2, 3]));
    assert_eq!((primary(&world), leaders(&world, &queues)), (3, vec![2, 2, 2]), "each leader goes when it can");
    world.hand_over(&[1, 2, 3]);
    assert_eq!((primary(&world), leaders(&world, &queues)), (3, vec![3, 3, 3]));
}

#[test]
fn a_policy_change_moves_nothing_and_its_removal_ends_the_group() {
    let (mut world, queues) = world(FailBack::Manual);
    elect(&mut world, &[2], &[1, 3]);
    world.ok(Command::ApplyPolicies { revision: 2, policies: vec![pair(FailBack::Auto)] });
    assert_eq!(primary(&world), 3);
    world.ok(Command::ApplyPolicies { revision: 3, policies: vec![] });
    assert!(world.state.primary(&group()).is_none());
    assert_eq!(leaders(&world, &queues), [3, 3, 3]);
    assert!(world.state.rejecting_group("/", NodeId(2)).is_none());
}
