//! Manual synchronization (§5.3): which mirrors are rebuilt, and when.

use super::*;

/// An assignment with manual synchronization and leader A. Only the nodes in `allowed` may be rebuilt.
fn manual(version: u64, isr: &[u64], allowed: Option<&[u64]>) -> Event {
    match assigned(1, version, process(A), isr, 1) {
        Event::Assigned(mut assignment) => {
            let allowed = allowed.map(|nodes| nodes.iter().map(|&node| process(node).member()).collect());
            Arc::make_mut(&mut assignment).manual = allowed;
            Event::Assigned(assignment)
        }
        other => other,
    }
}

fn leader(settings: Settings) -> Harness {
    let mut harness = Harness::empty();
    harness.replica = Replica::new(process(A), Recovery::empty(QueueId(1)), settings);
    harness.step(manual(1, &[A], Some(&[])));
    harness.persist();
    harness
}

/// The mirror reports where its log ends. It shares no later entry with the leader.
fn ends_at(harness: &mut Harness, node: u64, last: Position) -> Vec<Action> {
    let history = if last.index == Index(0) { Vec::new() } else { vec![last] };
    let message = MirrorMessage::Diverged {
        epoch: Epoch(1),
        last,
        base: Index(0),
        committed: at(0, 0),
        left_behind: false,
        history,
    };
    harness.receive_from(process(node), message)
}

/// The number of appends, checkpoints and reads for this node.
fn transfers(actions: &[Action], node: u64) -> usize {
    let sent = actions.iter().filter(|action| match action {
        Action::Send { to, message: MirrorMessage::Append { entries, .. } } => {
            *to == NodeId(node) && !entries.is_empty()
        }
        Action::Send { to, message: MirrorMessage::Install { .. } } => *to == NodeId(node),
        Action::Read { reader, .. } => *reader == NodeId(node),
        _ => false,
    });
    sent.count()
}

fn settle(offsets: &[u64]) -> Proposal {
    Proposal::Settle { offsets: offsets.iter().copied().map(Offset).collect(), exit: Exit::Purged }
}

fn state(harness: &Harness, node: u64) -> MirrorState {
    let mirrors = harness.replica.mirrors(harness.now);
    mirrors.into_iter().find(|mirror| mirror.node == NodeId(node)).map(|mirror| mirror.state).unwrap()
}

#[test]
fn a_rebuild_waits_for_the_operator_without_blocking_the_queue() {
    let mut harness = leader(unbatched());
    harness.propose(publish(1, 0, &[1, 2]));
    assert!(!committed(&harness.persist()).is_empty());
    assert_eq!(transfers(&ends_at(&mut harness, C, at(0, 0)), C), 0);
    assert_eq!(state(&harness, C), MirrorState::Waiting);
    // The waiting mirror is sent nothing, and the queue continues.
    assert_eq!(transfers(&harness.propose(publish(1, 2, &[3])), C), 0);
    assert!(!committed(&harness.persist()).is_empty());
    assert_eq!(transfers(&harness.pass(Settings::default().resend), C), 0);
    let message = harness.step(manual(2, &[A], Some(&[C])));
    assert_eq!(transfers(&message, C), 1);
    assert_ne!(state(&harness, C), MirrorState::Waiting);
    let last = harness.replica.last().index.0;
    assert_eq!(proposed(&harness.durable(C, 1, last)), [[A, C]]);
}

#[test]
fn revoking_the_permission_suspends_a_rebuild() {
    let settings = Settings { window_bytes: 1, batch_bytes: 1, read_bytes: 1, ..unbatched() };
    let mut harness = Harness::empty();
    harness.replica = Replica::new(process(A), Recovery::empty(QueueId(1)), settings);
    // Uncommitted entries are sent from memory.
    harness.step(manual(1, &[A, B], Some(&[])));
    for sequence in 1..=5 {
        harness.propose(publish(1, sequence - 1, &[sequence]));
    }
    harness.persist();
    ends_at(&mut harness, C, at(0, 0));
    assert_eq!(transfers(&harness.step(manual(3, &[A, B], Some(&[C]))), C), 1);
    assert_eq!(transfers(&harness.durable(C, 1, 1), C), 1);
    harness.step(manual(4, &[A, B], Some(&[])));
    assert_eq!((transfers(&harness.durable(C, 1, 2), C), state(&harness, C)), (0, MirrorState::Waiting));
    assert_eq!(transfers(&harness.step(manual(5, &[A, B], Some(&[C]))), C), 1, "the rebuild resumes");
    // A rebuild that the queue needs does not wait for an operator.
    harness.step(manual(6, &[A, B], Some(&[])));
    assert_ne!(transfers(&harness.step(manual(7, &[A, B], None)), C) + transfers(&harness.durable(C, 1, 3), C), 0);
}

#[test]
fn a_rebuild_starts_when_all_older_messages_are_settled() {
    let mut harness = leader(unbatched());
    harness.propose(publish(1, 0, &[1, 2]));
    harness.persist();
    ends_at(&mut harness, C, at(0, 0));
    harness.propose(publish(1, 2, &[3]));
    harness.persist();
    harness.propose(settle(&[0]));
    assert_eq!(transfers(&harness.persist(), C), 0);
    harness.propose(settle(&[1]));
    assert_eq!(transfers(&harness.persist(), C), 1, "the remaining message is newer than the mirror");
}

/// Entries that the leader has inherited but not committed yet count as old too.
#[test]
fn uncommitted_inherited_messages_also_suspend_a_rebuild() {
    let mut harness = Harness::empty();
    harness.append(1, at(0, 0), 0, vec![entry(1, 1, 0, &[1]), entry(1, 2, 1, &[2])]);
    harness.persist();
    let Event::Assigned(mut next) = manual(2, &[A, B], Some(&[])) else { panic!("assigned") };
    Arc::make_mut(&mut next).epoch = Epoch(2);
    harness.step(Event::Assigned(next));
    harness.persist();
    let message = MirrorMessage::Diverged {
        epoch: Epoch(2),
        last: at(0, 0),
        base: Index(0),
        committed: at(0, 0),
        left_behind: false,
        history: Vec::new(),
    };
    assert_eq!(transfers(&harness.receive_from(process(C), message), C), 0);
    assert_eq!(state(&harness, C), MirrorState::Waiting);
}

/// After a short absence, a mirror receives only the missed entries and needs no permission. It needs one if the leader
/// has released those entries.
#[test]
fn a_mirror_that_can_resume_from_its_log_needs_no_permission() {
    let mut harness = leader(Settings { checkpoint_entries: 3, ..unbatched() });
    harness.propose(publish(1, 0, &[1]));
    harness.propose(publish(1, 1, &[2]));
    harness.persist();
    assert_eq!(transfers(&ends_at(&mut harness, C, at(1, 2)), C), 1);
    harness.step(Event::LinkDown(NodeId(C)));
    // The log up to there is released. The next message stays.
    harness.propose(settle(&[0, 1]));
    harness.persist();
    for sequence in 3..=6 {
        harness.propose(publish(1, sequence - 1, &[sequence]));
        harness.persist();
    }
    assert!(harness.replica.base().index >= Index(3), "{:?}", harness.replica.base());
    let back = Process { boot: Boot(2), ..process(C) };
    harness.step(Event::LinkUp(back));
    let message = MirrorMessage::Diverged {
        epoch: Epoch(1),
        last: at(1, 2),
        base: Index(0),
        committed: at(0, 0),
        left_behind: false,
        history: vec![at(1, 2)],
    };
    assert_eq!((transfers(&harness.receive_from(back, message), C), state(&harness, C)), (0, MirrorState::Waiting));
}

/// A leader that waits for an operator needs no ticks (docs/ARCHITECTURE.md: an
/// idle queue costs nothing).
#[test]
fn a_leader_that_waits_for_an_operator_needs_no_ticks() {
    let mut harness = leader(unbatched());
    harness.propose(publish(1, 0, &[1]));
    harness.persist();
    harness.step(Event::LinkDown(NodeId(B)));
    let replicas = |version: u64| match manual(version, &[A], Some(&[])) {
        Event::Assigned(mut assignment) => {
            Arc::make_mut(&mut assignment).replicas = [A, C].map(NodeId).into();
            Event::Assigned(assignment)
        }
        other => other,
    };
    harness.step(replicas(2));
    ends_at(&mut harness, C, at(0, 0));
    assert!(harness.replica.is_quiet());
}
