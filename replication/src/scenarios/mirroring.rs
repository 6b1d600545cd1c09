//! How a mirror stores, truncates and reports entries (§5).

use super::*;
use crate::checkpoint::Checkpoint;

/// §5.1: the epoch is durable no later than the first acknowledgement in it.
#[test]
pub(crate) fn the_epoch_goes_to_disk_before_anything_is_acknowledged_in_it() {
    let mut mirror = Harness::empty();
    let bytes = entry(4, 1, 0, &[1]);
    let actions = mirror.append(4, at(0, 0), 0, vec![bytes.clone()]);
    let append = Write::Append { first: Index(1), entries: vec![bytes] };
    assert_eq!(actions, [Action::Write(Write::Epoch(Epoch(4))), Action::Write(append)]);
    assert_eq!(reported(&mirror.persist()), [(4, 1)]);
    // This also holds if there is nothing to append.
    let actions = mirror.append(5, at(4, 1), 0, Vec::new());
    assert_eq!(actions, [Action::Write(Write::Epoch(Epoch(5)))]);
    assert_eq!(reported(&mirror.persist()), [(5, 1)]);
}

/// §1 †: after a restart, the entries found count only once this process has synced them.
#[test]
fn recovered_entries_count_only_after_they_are_synced_again() {
    let mut recovery = Recovery::new(QueueId(1), Epoch(1), None).unwrap();
    recovery.push(Index(1), entry(1, 1, 0, &[1])).unwrap();
    let mut mirror = Harness::new(recovery);
    let actions = mirror.append(1, at(1, 1), 1, Vec::new());
    assert_eq!((reported(&actions), mirror.replica.durable()), (vec![(1, 0)], Index(0)));
    assert_eq!(reported(&mirror.persist()), [(1, 1)]);
}

/// §5.2 †: a mirror caps the commit index at the end of the part of its log that is known to match.
#[test]
pub(crate) fn the_commit_index_is_capped_at_the_matched_index() {
    let mut mirror = Harness::empty();
    mirror.append(1, at(0, 0), 0, vec![entry(1, 1, 0, &[1]), entry(1, 2, 1, &[2])]);
    mirror.persist();
    mirror.append(2, at(1, 1), 2, Vec::new());
    mirror.persist();
    assert_eq!(mirror.replica.commit(), Index(1));
}

/// §5.2: only conflicting entries are dropped. The truncation is durable before anything is
/// reported (§1 †).
#[test]
pub(crate) fn a_conflicting_tail_is_dropped_and_nothing_is_reported_before_that_is_durable() {
    let mut mirror = Harness::empty();
    mirror.append(1, at(0, 0), 1, vec![entry(1, 1, 0, &[1]), entry(1, 2, 1, &[2]), entry(1, 3, 2, &[3])]);
    mirror.persist();
    let actions = mirror.append(2, at(1, 1), 1, vec![entry(2, 2, 1, &[9])]);
    assert!(actions.contains(&Action::Write(Write::Truncate { from: Index(2), aside: false })));
    assert_eq!(reported(&actions), []);
    assert_eq!(mirror.replica.last(), at(2, 2));
    // It is not enough that the epoch is on disk.
    assert_eq!(reported(&mirror.step(Event::Persisted(3))), []);
    assert_eq!(reported(&mirror.persist()), [(2, 2)]);
}

/// §5.2: a delayed, reordered append must not truncate later entries.
#[test]
fn a_late_append_truncates_nothing() {
    let mut mirror = Harness::empty();
    let entries = [entry(1, 1, 0, &[1]), entry(1, 2, 1, &[2])];
    mirror.append(1, at(0, 0), 0, entries.to_vec());
    mirror.persist();
    assert_eq!(reported(&mirror.append(1, at(0, 0), 0, entries[..1].to_vec())), [(1, 2)]);
    assert_eq!(mirror.replica.last(), at(1, 2));
}

/// §5.2: applied entries are never undone. If the leader has committed other entries in their place, the operator is
/// notified, and the log stays unchanged until it is set aside.
#[test]
fn a_conflict_with_committed_entries_is_reported() {
    let mut mirror = Harness::empty();
    mirror.append(1, at(0, 0), 1, vec![entry(1, 1, 0, &[1])]);
    mirror.persist();
    mirror.append(1, at(1, 1), 1, Vec::new());
    mirror.step(assigned(2, 2, process(B), &[B], 1));
    let actions = mirror.append(2, at(0, 0), 1, vec![entry(2, 1, 0, &[9])]);
    assert!(matches!(actions[..], [Action::Conflict(Index(1), Conflict::Forked), Action::Send { .. }]));
    assert!(diverged(&mirror.append(2, at(1, 1), 1, Vec::new())));
    assert_eq!(mirror.replica.last(), at(1, 1));
}

/// §5.4: an entry that fails its checksum is not stored, and is requested again.
#[test]
fn a_damaged_entry_is_requested_again() {
    let mut mirror = Harness::empty();
    let mut bytes = entry(1, 2, 1, &[2]).to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let actions = mirror.append(1, at(0, 0), 0, vec![entry(1, 1, 0, &[1]), bytes.into()]);
    assert!(diverged(&actions));
    assert_eq!(mirror.replica.last(), at(1, 1));
    assert_eq!(reported(&mirror.persist()), [(1, 1)]);
}

/// The message that a leader sends to a mirror whose log ends before the leader's base.
pub(super) fn install() -> MirrorMessage {
    install_in(1)
}

/// Like [`install`], from the leader of this epoch. All committed entries are of epoch 1.
fn install_in(epoch: u64) -> MirrorMessage {
    let settings = Settings { checkpoint_entries: 2, ..unbatched() };
    let mut leader = Harness::empty();
    leader.replica = Replica::new(process(A), Recovery::empty(QueueId(1)), settings);
    leader.step(assigned(1, 1, process(A), &[A], 1));
    leader.propose(publish(1, 0, &[1, 2]));
    leader.persist();
    leader.propose(Proposal::Settle { offsets: vec![Offset(0), Offset(1)], exit: Exit::Acknowledged });
    leader.persist();
    leader.propose(publish(3, 2, &[3]));
    leader.persist();
    leader.propose(publish(3, 3, &[4]));
    leader.persist();
    if epoch > 1 {
        leader.step(assigned(epoch, 2, process(A), &[A], 2));
        leader.persist();
    }
    let empty = MirrorMessage::Diverged {
        epoch: Epoch(epoch),
        last: at(0, 0),
        base: Index(0),
        committed: at(0, 0),
        left_behind: false,
        history: Vec::new(),
    };
    let actions = leader.receive_from(process(C), empty);
    let sent = actions.into_iter().find_map(|action| match action {
        Action::Send { message: message @ MirrorMessage::Install { .. }, .. } => Some(message),
        _ => None,
    });
    sent.expect("the log that the mirror needs is released")
}

/// §6.3: a log that a leader has rebuilt is no evidence of the messages that existed before that leader's election.
#[test]
pub(crate) fn a_rebuilt_replica_is_no_witness() {
    let message = install_in(2);
    let MirrorMessage::Install { checkpoint, .. } = &message else { panic!("{message:?}") };
    let complete_at = Checkpoint::decode(QueueId(1), checkpoint).unwrap().completion.at.index.0;
    let mut mirror = Harness::empty();
    mirror.step(assigned(2, 2, process(B), &[B], 1));
    mirror.receive_from(process(B), message);
    let base = mirror.replica.last().index.0;
    mirror.append(
        2,
        at(1, base),
        base,
        (base + 1..=complete_at).map(|index| entry(1, index, index, &[index])).collect(),
    );
    assert_eq!(mirror.replica.end_before(Epoch(2)), None);
    assert!(mirror.replica.end_before(Epoch(3)).is_some());
}

/// §5.3: only a replica outside the in-sync and eligible sets installs a checkpoint.
#[test]
fn a_member_of_the_in_sync_set_keeps_its_copy() {
    let message = install();
    let mut member = Harness::empty();
    member.step(assigned(1, 1, process(B), &[A, B], 1));
    assert_eq!(member.receive_from(process(B), message.clone()), []);

    let mut outsider = Harness::empty();
    outsider.step(assigned(1, 1, process(B), &[B], 1));
    let actions = outsider.receive_from(process(B), message.clone());
    assert!(actions.iter().any(|action| matches!(action, Action::Write(Write::Install { .. }))));
    assert_eq!(reported(&actions), []);
    let base = outsider.replica.last().index.0;
    assert!(base > 0);
    assert_eq!(reported(&outsider.persist()), [(1, base)]);
    // A duplicate of the message arrives after the mirror has appended more entries. They are kept.
    outsider.append(1, at(1, base), 0, vec![entry(1, base + 1, 9, &[9])]);
    let actions = outsider.receive_from(process(B), message);
    assert!(!actions.iter().any(|action| matches!(action, Action::Write(_))));
    assert_eq!(outsider.replica.last().index.0, base + 1);
}

/// §5.2: a rebuilt replica has the session table of the log that it was built from. If an unclean election has dropped
/// that log, the replica must be rebuilt again.
#[test]
fn a_rebuild_from_a_log_that_an_unclean_election_dropped_is_repeated() {
    let message = install();
    let MirrorMessage::Install { checkpoint, .. } = &message else { panic!("{message:?}") };
    let complete_at = Checkpoint::decode(QueueId(1), checkpoint).unwrap().completion.at.index.0;
    let mut mirror = Harness::empty();
    mirror.step(assigned(1, 1, process(B), &[B], 1));
    mirror.receive_from(process(B), message);
    let base = mirror.replica.last().index.0;
    let entries = (base + 1..=complete_at).map(|index| entry(1, index, index, &[index])).collect();
    mirror.append(1, at(1, base), base, entries);
    assert_eq!(reported(&mirror.persist()), [(1, complete_at)]);

    let after_takeover = MirrorMessage::Append {
        epoch: Epoch(2),
        version: LATEST_VERSION,
        prev: at(1, complete_at - 1),
        commit: Index(0),
        unclean: at(2, complete_at),
        proven: Some(true),
        entries: vec![entry(2, complete_at, 1 << 32, &[9])],
    };
    let actions = mirror.receive_from(process(C), after_takeover);
    let left_behind = |action: &Action| {
        matches!(action, Action::Send { message: MirrorMessage::Diverged { left_behind: true, .. }, .. })
    };
    assert!(actions.iter().any(left_behind), "{actions:?}");
    assert_eq!(mirror.replica.last(), at(1, complete_at));
}

/// §4.14 †: a compacted entry may lack the tombstone of a record that an outdated replica still has.
#[test]
fn an_outdated_stream_is_copied_again_instead_of_receiving_compacted_entries() {
    let compacted = || vec![record::edit(&entry(1, 2, 1, &[2]), |_, _| record::Edit::Remove).unwrap().unwrap()];
    let gives_up = |is_stream: bool, isr: &[u64], is_restarted: bool| {
        let mut recovery = Recovery::new(QueueId(1), Epoch(1), None).unwrap();
        if is_restarted {
            recovery.push(Index(1), entry(1, 1, 0, &[1])).unwrap();
        }
        let mut mirror = Harness::new(recovery);
        mirror.replica.set_stream(is_stream);
        mirror.step(assigned(1, 1, process(B), isr, 1));
        mirror.append(1, at(0, 0), 2, vec![entry(1, 1, 0, &[1])]);
        mirror.append(1, at(1, 1), 2, compacted());
        assert_eq!(mirror.replica.last() == at(1, 1), mirror.replica.damage().is_some());
        mirror.replica.damage().is_some_and(|damage| damage.lost && damage.entry == Index(0))
    };
    assert!(gives_up(true, &[B], true));
    assert!(!gives_up(true, &[B], false), "this copy began under the same leader");
    assert!(!gives_up(true, &[A, B], true), "the replicas keep tombstones for a member");
    assert!(!gives_up(false, &[B], true), "a queue's compaction removes only settled messages");
}
