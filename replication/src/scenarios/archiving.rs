//! Archives: the changes that a leader accepts, the entries that replicas keep, and rebuilds after offloading (§7).

use super::*;
use crate::archive::{Change, LocalLimit, WriterId};
use crate::checkpoint;

/// A sole leader whose entries 2 to 5 hold the offsets 0 to 3.
fn archiving() -> Harness {
    let mut leader = Harness::leader(&[A], 1);
    leader.replica.set_archiving(true);
    for sequence in 1..=4 {
        commit(&mut leader, publish(1, sequence - 1, &[sequence]));
    }
    leader
}

fn commit(leader: &mut Harness, proposal: Proposal) {
    leader.propose(proposal);
    leader.persist();
}

fn settle(leader: &mut Harness, offsets: &[u64]) {
    let offsets = offsets.iter().copied().map(Offset).collect();
    commit(leader, Proposal::Settle { offsets, exit: Exit::Purged });
}

fn uploaded(first: u64, last: Position) -> Change {
    Change::Uploaded { writer: WriterId { cluster: 1, nonce: 1 }, first: Index(first), last, time: 0, bytes: 100 }
}

/// Proposes a change and commits it. Returns the actions of the commit.
fn change(leader: &mut Harness, change: &Change, local_bytes: Option<u64>) -> Vec<Action> {
    let before = leader.replica.local_base();
    leader.collect(|replica, now, out| replica.change_archive(now, change, local_bytes.map(LocalLimit::of), out));
    leader.seal();
    leader.pass(10_000);
    assert_eq!(leader.replica.local_base(), before, "the note is not committed yet");
    leader.persist()
}

fn released(actions: &[Action]) -> Option<u64> {
    actions.iter().find_map(|action| match action {
        Action::Write(Write::Checkpoint { release, .. }) => Some(release.0),
        _ => None,
    })
}

/// A mirror that has installed the state at entry 6, positioned at the offloaded entry 3.
fn installed() -> Harness {
    let mut leader = archiving();
    change(&mut leader, &uploaded(1, at(1, 3)), Some(0));
    let state = &leader.replica.state;
    let checkpoint = checkpoint::encode_base(state.queue, Epoch(1), &state.log, &state.queue_state);
    let mut mirror = Harness::empty();
    mirror.step(assigned(1, 1, process(B), &[B], 1));
    let install = MirrorMessage::Install { epoch: Epoch(1), version: Version(1), checkpoint, reset: None };
    mirror.receive_from(process(B), install);
    mirror.persist();
    assert_eq!((mirror.replica.last(), mirror.replica.queue_state().live().len()), (at(1, 3), 4));
    mirror
}

#[test]
fn an_upload_must_continue_the_archive_with_committed_entries() {
    let mut leader = archiving();
    for wrong in [uploaded(3, at(1, 5)), uploaded(1, at(1, 6)), uploaded(1, at(2, 5))] {
        change(&mut leader, &wrong, Some(0));
        assert_eq!(leader.replica.archive(), None);
    }
    assert_eq!(released(&change(&mut leader, &uploaded(1, at(1, 3)), Some(0))), Some(3));
    assert_eq!(leader.replica.offloaded(), Index(2)..Index(4));
}

#[test]
fn the_base_of_the_store_never_moves_back() {
    let mut leader = archiving();
    assert_eq!(released(&change(&mut leader, &uploaded(1, at(1, 5)), Some(0))), Some(5));
    settle(&mut leader, &[0, 1]);
    assert_eq!(released(&change(&mut leader, &uploaded(6, at(1, 7)), None)), Some(0));
    assert_eq!((leader.replica.base().index, leader.replica.local_base()), (Index(3), Index(5)));
}

#[test]
fn a_rewind_keeps_the_local_entries_until_they_are_uploaded_again() {
    let mut leader = archiving();
    change(&mut leader, &uploaded(1, at(1, 3)), Some(0));
    change(&mut leader, &uploaded(4, at(1, 6)), None);
    assert!(leader.replica.can_offload(LocalLimit::of(0)) && !leader.replica.has_unarchived_changes());
    change(&mut leader, &Change::Rewind, Some(0));
    change(&mut leader, &Change::Offload, Some(0));
    assert_eq!((leader.replica.offloaded(), leader.replica.unarchived().start), (Index(2)..Index(4), Index(4)));
    assert!(leader.replica.archive().is_some_and(|archive| archive.run_of(Index(4)).is_none()));
    assert!(leader.replica.has_unarchived_changes());
    assert_eq!(released(&change(&mut leader, &uploaded(4, at(1, 9)), Some(0))), Some(9));
}

#[test]
fn turning_archiving_off_releases_the_retained_entries() {
    let mut leader = archiving();
    settle(&mut leader, &[0, 1, 2]);
    assert_eq!(released(&leader.pass(10_000)), None);
    leader.replica.set_archiving(false);
    assert_eq!(released(&leader.pass(10_000)), Some(4));
}

#[test]
fn an_idle_queue_uploads_only_when_many_entries_have_accumulated() {
    let mut leader = archiving();
    change(&mut leader, &uploaded(1, at(1, 5)), None);
    change(&mut leader, &uploaded(6, at(1, 6)), None);
    leader.step(assigned(2, 2, process(A), &[A], 1));
    (0..4_000).for_each(|_| commit(&mut leader, Proposal::Flush));
    assert!(leader.replica.may_archive() && !leader.replica.has_unarchived_changes());
    (0..100).for_each(|_| commit(&mut leader, Proposal::Flush));
    assert!(leader.replica.has_unarchived_changes());
}

#[test]
fn a_replica_that_lacks_included_entries_does_not_lead() {
    let mut mirror = installed();
    let actions = mirror.step(assigned(2, 2, process(A), &[A], 1));
    assert!(actions.contains(&Action::Resign) && mirror.replica.damage().is_some_and(|damage| damage.lost));
}

#[test]
fn a_rebuild_restarts_if_the_leader_lacks_included_entries() {
    let mut mirror = installed();
    let actions = mirror.append(2, at(1, 3), 5, vec![entry(1, 4, 2, &[3]), entry(2, 5, 3, &[9])]);
    assert!(matches!(actions[..], [Action::Send { message: MirrorMessage::Diverged { left_behind: true, .. }, .. }]));
}
