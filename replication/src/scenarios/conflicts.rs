//! Scenarios in which the leader lacks entries that a mirror has (§5.2).

use warren_types::Damage;

use super::*;

/// The entry with which the leader of epoch 2 replaces this index.
fn start(index: u64) -> Bytes {
    let records = [Record::EpochStart { leader: process(B), unclean: false }];
    Entry::encode(Layout::Table, at(2, index), Offset(index - 1), 1_000, &records, &[])
}

/// A replica that has restarted with the four entries of a leader that committed each before it wrote the next.
fn restarted(assignment: Event) -> Harness {
    let mut leader = Harness::empty();
    let mut actions = leader.step(assigned(1, 1, process(A), &[A], 1));
    for sequence in 1..=3 {
        leader.persist();
        actions.extend(leader.propose(publish(1, sequence - 1, &[sequence])));
    }
    let mut recovery = Recovery::new(QueueId(1), Epoch(1), None).unwrap();
    for action in actions {
        if let Action::Write(Write::Append { first, mut entries }) = action {
            recovery.push(first, entries.remove(0)).unwrap();
        }
    }
    let mut mirror = Harness::new(recovery);
    mirror.step(assignment);
    mirror.persist();
    assert_eq!((mirror.replica.last(), mirror.replica.commit()), (at(1, 4), Index(3)));
    assert_eq!(mirror.replica.tail_bytes(), 0);
    mirror
}

fn replace(mirror: &mut Harness, index: u64, commit: u64, proven: Option<bool>) -> Vec<Action> {
    let epoch = Epoch(2);
    let commit = Index(commit);
    let unclean = Position::default();
    let prev = at(1, index - 1);
    let entries = vec![start(index)];
    mirror.receive_from(
        process(B),
        MirrorMessage::Append { epoch, version: LATEST_VERSION, prev, commit, unclean, proven, entries },
    )
}

fn contests(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::Contest(_)))
}

fn truncation(from: u64, aside: bool) -> Action {
    Action::Write(Write::Truncate { from: Index(from), aside })
}

#[test]
fn the_last_entry_yields_only_to_a_proven_leader() {
    let member = || restarted(assigned(2, 2, process(B), &[A, B], 1));
    let actions = replace(&mut member(), 4, 0, Some(true));
    assert!(actions.contains(&truncation(4, false)) && !contests(&actions));
    for proven in [Some(false), None] {
        let mut mirror = member();
        let actions = replace(&mut mirror, 4, 0, proven);
        assert!(contests(&actions) && diverged(&actions));
        assert_eq!(mirror.replica.last(), at(1, 4));
        // The request names the version, so it is repeated for the next one.
        assert!(contests(&mirror.step(assigned(2, 3, process(B), &[A, B], 1))));
    }
}

#[test]
fn a_conflict_that_precedes_the_assignment_is_contested_without_another_append() {
    let mut mirror = restarted(assigned(1, 1, process(C), &[A, B, C], 1));
    assert!(!contests(&replace(&mut mirror, 4, 0, Some(false))));
    assert!(contests(&mirror.step(assigned(2, 2, process(B), &[A, B], 1))));
    assert_eq!(mirror.replica.last(), at(1, 4));
}

#[test]
fn a_mirror_that_is_removed_before_it_is_elected_sets_its_entries_aside() {
    let mut mirror = restarted(assigned(2, 2, process(B), &[A, B], 1));
    replace(&mut mirror, 4, 0, Some(false));
    assert!(!contests(&mirror.step(assigned(2, 3, process(B), &[B], 1))));
    let actions = replace(&mut mirror, 4, 4, Some(true));
    assert!(actions.contains(&truncation(4, true)));
    assert!(actions.contains(&Action::Conflict(Index(4), Conflict::Overruled)));
}

#[test]
fn committed_entries_are_kept_after_a_restart_even_outside_the_sets() {
    let mut mirror = restarted(assigned(1, 1, process(C), &[A, C], 1));
    // Only the catalog can tell whether the election was unclean.
    let actions = replace(&mut mirror, 3, 0, Some(true));
    assert!(matches!(actions[..], [Action::Send { message: MirrorMessage::Diverged { .. }, .. }]));
    let mut actions = mirror.step(assigned(2, 2, process(B), &[B], 1));
    actions.extend(replace(&mut mirror, 3, 0, Some(true)));
    assert!(actions.contains(&Action::Conflict(Index(3), Conflict::Kept)) && !contests(&actions));
    assert_eq!(mirror.replica.last(), at(1, 4));

    // The leader has committed without them.
    let actions = replace(&mut mirror, 3, 3, Some(true));
    assert!(actions.contains(&Action::Conflict(Index(3), Conflict::Forked)));
    assert!(matches!(
        actions.last(),
        Some(Action::Send { message: MirrorMessage::Diverged { left_behind: true, .. }, .. })
    ));
    assert_eq!(mirror.replica.last(), at(1, 4));
}

#[test]
fn a_marker_of_an_old_unclean_election_does_not_justify_a_truncation() {
    let Event::Assigned(mut assignment) = assigned(2, 2, process(B), &[A, B], 1) else { unreachable!() };
    Arc::make_mut(&mut assignment).unclean = Epoch(1);
    let mut mirror = restarted(Event::Assigned(assignment));
    let epoch = Epoch(2);
    let commit = Index(0);
    let prev = at(0, 0);
    let proven = Some(false);
    let message = MirrorMessage::Append {
        epoch,
        version: LATEST_VERSION,
        prev,
        commit,
        unclean: at(2, 1),
        proven,
        entries: vec![],
    };
    let actions = mirror.receive_from(process(B), message);
    assert!(contests(&actions) && actions.contains(&Action::Conflict(Index(1), Conflict::Kept)));
}

#[test]
fn a_checkpoint_sets_committed_entries_aside_that_its_log_lacks() {
    let mut leader = Harness::with(Recovery::empty(QueueId(1)), Settings { checkpoint_entries: 1, ..unbatched() });
    leader.step(assigned(2, 2, process(A), &[A], 1));
    leader.persist();
    let last = at(1, 4);
    let committed = at(1, 3);
    let history = vec![at(1, 1)];
    let report =
        MirrorMessage::Diverged { epoch: Epoch(2), last, base: Index(0), committed, left_behind: false, history };
    let install = leader.receive_from(process(C), report).into_iter().find_map(|action| match action {
        Action::Send { message: message @ MirrorMessage::Install { .. }, .. } => Some(message),
        _ => None,
    });
    let actions = restarted(assigned(2, 2, process(B), &[B], 1)).receive_from(process(B), install.unwrap());
    assert!(actions.contains(&Action::Conflict(Index(1), Conflict::Forked)));
    let sets_aside = |action: &Action| matches!(action, Action::Write(Write::Install { aside: Some(Index(1)), .. }));
    assert!(actions.iter().any(sets_aside), "{actions:?}");
}

/// This also covers the only in-sync member, which no mirror can replace by an ordinary election.
#[test]
fn a_leader_that_lacks_a_committed_entry_steps_down_as_lost() {
    for (unclean, is_lost) in [(0, true), (2, false)] {
        let Event::Assigned(mut assignment) = assigned(2, 2, process(A), &[A], 1) else { unreachable!() };
        Arc::make_mut(&mut assignment).unclean = Epoch(unclean);
        let mut leader = Harness::empty();
        leader.step(Event::Assigned(assignment));
        let last = at(1, 4);
        let committed = at(1, 3);
        let history = vec![at(1, 1)];
        let report =
            MirrorMessage::Diverged { epoch: Epoch(2), last, base: Index(0), committed, left_behind: false, history };
        let actions = leader.receive_from(process(B), report);
        let damage = Action::Damaged(Some(Damage { entry: Index(1), lost: true, unsynced: false }));
        assert_eq!((actions.contains(&Action::Resign), actions.contains(&damage)), (is_lost, is_lost));
        assert_eq!(leader.replica.is_leading(), !is_lost);
    }
}
