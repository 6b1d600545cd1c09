//! Displaced leaders return after a fault (§6.13).

use warren_policy::FailBack;
use warren_types::capability::FORMAT_5;

use super::impairments::{control, cut, leader, mirror, world};
use super::*;
use crate::balance::{Balance, Round};
use crate::health::Impairment;

/// Three nodes that lead three queues each.
fn balanced() -> World {
    let (mut world, _) = world(mirror(MinInSync::Majority));
    (1..9).for_each(|nth| _ = world.declare(durable(&format!("q{nth}"))));
    world
}

fn leaders(world: &World) -> Vec<u64> {
    world.state.queues().map(|(id, _)| leader(world, id)).collect()
}

fn crash(world: &mut World) {
    world.elect(&live(&[1]), &live(&[2, 3]));
}

fn drain(world: &mut World, drained: bool) {
    world.ok(Command::Drain { node: NodeId(1), drained });
    control(world, &[]);
}

fn repair(world: &mut World) {
    control(world, &[]);
    for id in world.state.queues().map(|(id, _)| id).collect::<Vec<_>>() {
        world.change_isr(id, &[1, 2, 3]).unwrap();
    }
}

/// Returns leaders to these nodes one by one, and counts them.
fn return_to(world: &mut World, nodes: &[u64]) -> usize {
    let healthy = live(nodes).into_iter().collect();
    let next = || {
        let command = world.state.next_returns(&healthy, 1)?;
        assert_eq!(world.ok(command), Outcome::Planned(1));
        assert_eq!(world.state.next_returns(&healthy, 1), None, "one is in progress");
        world.hand_over(&[1, 2, 3]);
        Some(())
    };
    std::iter::from_fn(next).take(100).count()
}

#[test]
fn leaders_return_after_any_two_remedies() {
    let faults: [fn(&mut World); 5] = [
        crash,
        |world| control(world, &[(2, Impairment::SlowDisk)]),
        |world| control(world, &[(3, Impairment::CutOff)]),
        |world| cut(world, &[(1, 2)]),
        |world| [true, false].into_iter().for_each(|drained| drain(world, drained)),
    ];
    for both in faults.into_iter().flat_map(|first| faults.map(|second| [first, second])) {
        let mut world = balanced();
        let before = leaders(&world);
        for fault in both {
            fault(&mut world);
            repair(&mut world);
        }
        assert_ne!(leaders(&world), before);
        world.state = snapshot::decode(&snapshot::encode(&world.state).unwrap()).unwrap();
        return_to(&mut world, &[1, 2, 3]);
        assert_eq!((leaders(&world), world.state.displaced_leaders()), (before, 0));
    }
}

#[test]
fn a_home_must_be_in_sync_healthy_and_undrained() {
    let mut world = balanced();
    crash(&mut world);
    assert_eq!(return_to(&mut world, &[1, 2, 3]), 0);
    repair(&mut world);
    assert_eq!(return_to(&mut world, &[2, 3]), 0);
    drain(&mut world, true);
    assert_eq!(return_to(&mut world, &[1, 2, 3]), 0);
    drain(&mut world, false);
    assert_eq!(return_to(&mut world, &[1, 2, 3]), 3);
}

#[test]
fn an_operators_handover_outlasts_later_faults() {
    let (mut world, id) = world(mirror(MinInSync::Majority));
    crash(&mut world);
    repair(&mut world);
    assert_eq!(leader(&world, id), 3);
    world.ok(Command::PlanHandovers { moves: vec![(id, world.of_queue(id).epoch, NodeId(2))] });
    world.hand_over(&[1, 2, 3]);
    assert_eq!(return_to(&mut world, &[1, 2, 3]), 0);
    control(&mut world, &[(2, Impairment::SlowDisk)]);
    repair(&mut world);
    assert_eq!((return_to(&mut world, &[1, 2, 3]), leader(&world, id)), (1, 2));
}

#[test]
fn a_rebalance_supersedes_the_returns_to_nodes_that_take_part() {
    let mut world = balanced();
    for (time, drained, displaced) in [(1, true, 3), (2, false, 0)] {
        drain(&mut world, drained);
        let round = Round::default();
        world.ok(Command::Balance(Balance::Start { vhost: None, bandwidth: None, automatic: false, time, round }));
        assert_eq!(world.state.displaced_leaders(), displaced);
    }
}

#[test]
fn a_node_gets_its_share_of_the_queues_that_were_declared_without_it() {
    let mut world = balanced();
    crash(&mut world);
    for nth in 0..12 {
        world.declare(DeclareQueue { live: live(&[2, 3]), owner: owner(2, 7), ..durable(&format!("new{nth}")) });
    }
    repair(&mut world);
    assert_eq!(return_to(&mut world, &[1, 2, 3]), 7);
    assert!((1..=3).all(|node| world.state.led_by(NodeId(node)).abs_diff(7) <= 1), "{:?}", leaders(&world));
}

#[test]
fn pairs_deleted_queues_and_earlier_versions_have_no_homes() {
    let (mut pair, _) = world(groups::pair(FailBack::Manual));
    pair.elect(&live(&[2]), &live(&[1, 3]));
    let (mut deleted, queue) = world(mirror(MinInSync::Majority));
    crash(&mut deleted);
    deleted.ok(Command::DeleteQueue { queue, compared: None });
    let mut earlier = World::of(3);
    earlier.ok(Command::RaiseVersion { to: FORMAT_5 });
    let id = earlier.declare(durable("q"));
    crash(&mut earlier);
    assert_eq!(earlier.state.homes_command(vec![(id, NodeId(1))]), None);
    assert_eq!([pair, deleted, earlier].map(|world| world.state.displaced_leaders()), [0; 3]);
}
