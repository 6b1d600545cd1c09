//! Damaged copies (§5.4).

use super::*;
use warren_types::{Assignment, Damage, Index};

fn damaged(queue: QueueId, process: Process, damage: Option<Damage>) -> Command {
    Command::Damaged { queue, process, damage }
}

const ENTRY: Option<Damage> = Some(Damage { entry: Index(7), lost: false, unsynced: false });
const LOST: Option<Damage> = Some(Damage { entry: Index(7), lost: true, unsynced: false });

fn mirrored() -> (World, QueueId) {
    let mut world = World::of(3);
    let id = world.declare(durable("q"));
    assert_eq!(world.shape(id), "1 [1 2 3] {1 2 3} {}");
    (world, id)
}

#[test]
fn the_damage_of_a_retained_copy_is_not_that_of_a_replica() {
    let (mut world, id) = mirrored();
    world.ok(damaged(id, process(3, 1), ENTRY));
    let mut assignment = Assignment::clone(&world.queue(id).assignment);
    assert_eq!(assignment.damaged_replicas().count(), 1);
    assignment.replicas.pop();
    assignment.isr.remove(&process(3, 1).member());
    assert_eq!(assignment.damaged_replicas().count(), 0);
}

#[test]
fn a_damaged_replica_stays_in_sync_but_is_not_elected() {
    let (mut world, id) = mirrored();
    world.ok(damaged(id, process(2, 1), ENTRY));
    world.elect(&live(&[1]), &live(&[2, 3]));
    assert_eq!(world.shape(id), "3 [1 2 3] {2 3} {}");
    // No other replica is alive. The queue waits for one with a readable copy.
    world.elect(&live(&[1, 3]), &live(&[2]));
    assert_eq!(world.shape(id), "- [1 2 3] {2 3} {}");
    assert!(!world.state.needs_election(&live(&[2]).into_iter().collect()));
    world.ok(damaged(id, process(2, 1), None));
    assert!(world.state.needs_election(&live(&[2]).into_iter().collect()));
    world.elect(&live(&[1, 3]), &live(&[2]));
    assert_eq!(world.shape(id), "2 [1 2 3] {2} {3}");
}

/// §5.4 †: a process registers with its damaged copies, so that it cannot be elected before they
/// are known.
#[test]
fn a_registration_replaces_the_damage_reports_of_the_previous_boot() {
    let (mut world, id) = mirrored();
    let Command::Register { name, process: again, nonce, addresses, voter, .. } = register(process(1, 2), 9) else {
        unreachable!()
    };
    let damage = vec![(id, ENTRY.unwrap()), (QueueId(99), ENTRY.unwrap())];
    world.ok(Command::Register { name, process: again, nonce, addresses, voter, damaged: damage });
    world.elect(&[], &[again, process(2, 1), process(3, 1)]);
    assert_eq!(world.shape(id), "2 [1 2 3] {1 2 3} {}");
    world.refused(damaged(id, process(1, 1), None));
    world.ok(register(process(1, 3), 10));
    world.change_isr(id, &[1, 2, 3]).unwrap();
    assert!(world.of_queue(id).damaged.is_empty());
}

#[test]
fn a_lost_copy_leaves_the_sets_unless_it_is_the_last() {
    let (mut world, id) = mirrored();
    world.ok(damaged(id, process(2, 1), LOST));
    assert_eq!(world.shape(id), "1 [1 2 3] {1 3} {}");
    world.change_isr(id, &[1]).unwrap();
    assert_eq!(world.shape(id), "1 [1 2 3] {1} {3}");
    world.ok(damaged(id, process(3, 1), LOST));
    assert_eq!(world.shape(id), "1 [1 2 3] {1} {}", "commits need not wait for it");
    world.ok(damaged(id, process(1, 1), LOST));
    assert_eq!(world.of_queue(id).isr, members(&[1]), "no other replica could ever lead");
}
