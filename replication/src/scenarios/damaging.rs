//! Detection and repair of unreadable entries (§5.4).

use warren_message::{Envelope, Part, Transactional};
use warren_types::Damage;

use super::*;
use crate::notes::Note;
use crate::record::Layout;

/// An entry with a bit flipped.
fn flipped(entry: &Bytes) -> Bytes {
    let mut bytes = entry.to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    bytes.into()
}

fn log() -> [Bytes; 4] {
    [1, 2, 3, 4].map(|index| entry(1, index, index - 1, &[index]))
}

/// A replica that finds this log on its disk.
fn found(entries: &[Bytes]) -> Harness {
    let mut recovery = Recovery::new(QueueId(1), Epoch(1), None).unwrap();
    for (index, entry) in (1..).zip(entries) {
        recovery.push(Index(index), entry.clone()).unwrap();
    }
    Harness::new(recovery)
}

fn damage(entry: u64, lost: bool) -> Option<Damage> {
    Some(Damage { entry: Index(entry), lost, unsynced: false })
}

/// The requests for entries: the node asked, the first position and the last index.
fn fetched(actions: &[Action]) -> Vec<(u64, Position, u64)> {
    let asked = actions.iter().filter_map(|action| match action {
        Action::Send { to, message: MirrorMessage::Fetch { first, last } } => Some((to.0, *first, last.0)),
        _ => None,
    });
    asked.collect()
}

/// The assignment after this process has reported its damage to the catalog.
fn with_damage(mut event: Event, damage: Option<Damage>) -> Event {
    if let Event::Assigned(assignment) = &mut event {
        Arc::make_mut(assignment).damaged.extend(damage.map(|damage| (process(A), damage)));
    }
    event
}

/// §5.4: a flipped bit damages one entry, which any other replica can supply. Until then, no entry from there on is
/// reported as durable.
#[test]
fn a_damaged_entry_is_repaired_from_any_other_replica() {
    let [one, two, three, four] = log();
    let mut mirror = found(&[one.clone(), flipped(&two), three.clone(), four.clone()]);
    assert_eq!(mirror.replica.damage(), damage(2, false));
    mirror.step(with_damage(assigned(1, 1, process(B), &[A, B], 1), damage(2, false)));
    mirror.append(1, at(1, 4), 4, Vec::new());
    mirror.persist();
    assert_eq!((mirror.replica.last(), mirror.replica.commit()), (at(1, 4), Index(1)));
    let asked = mirror.pass(Settings::default().resend);
    assert_eq!(fetched(&asked), [(B, at(1, 2), 2), (C, at(1, 2), 2)]);

    // A replica that has the position replies, regardless of its role. A replica without it does not.
    let mut holder = found(&[one.clone(), two.clone()]);
    let read = holder.receive_from(process(B), MirrorMessage::Fetch { first: at(1, 2), last: Index(2) });
    assert!(read.contains(&Action::Read { reader: NodeId(B), first: Index(2), max_bytes: 1 << 20 }));
    let answer = holder.step(Event::LogRead { reader: NodeId(B), first: Index(2), entries: vec![two.clone(), three] });
    let message = MirrorMessage::Fetched { entries: vec![two.clone()] };
    assert_eq!(answer, [Action::Send { to: NodeId(B), message: message.clone() }]);
    let mut diverged_replica = found(&[one, entry(2, 2, 1, &[9])]);
    let read = diverged_replica.receive_from(process(B), MirrorMessage::Fetch { first: at(1, 2), last: Index(2) });
    assert!(!read.iter().any(|action| matches!(action, Action::Read { .. })));

    // The reply is verified, and counts once it is on disk.
    assert_eq!(mirror.receive_from(process(C), MirrorMessage::Fetched { entries: vec![entry(2, 2, 1, &[9])] }), []);
    let back = mirror.receive_from(process(C), message);
    assert_eq!(back, [Action::Write(Write::Rewrite { entries: vec![(Index(2), two)], over: None })]);
    assert_eq!(mirror.replica.damage(), damage(2, false));
    assert_eq!(reported(&mirror.persist()), [(1, 4)]);
    assert_eq!((mirror.replica.damage(), mirror.replica.commit()), (None, Index(4)));
    assert!(mirror.pass(Settings::default().proposal_retry).contains(&Action::Damaged(None)));
}

/// §4.14 †: the replica that asks may have forgotten that the transaction was aborted.
#[test]
fn a_compacted_stream_supplies_no_aborted_data() {
    let part = |part| {
        let transaction = Some(Transactional { producer: 7, epoch: 0, part });
        Message { envelope: Envelope { transaction, ..Envelope::default() }.encode(), ..Message::default() }
    };
    let messages = [part(Part::Data), part(Part::Abort), part(Part::Data), part(Part::Commit)];
    let records = [
        Record::Publish { session: session(), floor: 1, runs: vec![(1, 4)] },
        Record::Note(Note::Aborted { producer: 7, first: Offset(0), marker: Offset(1) }),
    ];
    let stored = Entry::encode(Layout::Block, at(1, 1), Offset(0), 0, &records, &messages);
    for (compacts_keys, expected) in [(false, vec![0, 1, 2, 3]), (true, vec![1, 2, 3])] {
        let mut holder = found(std::slice::from_ref(&stored));
        holder.replica.set_key_compaction(compacts_keys);
        holder.step(assigned(1, 1, process(B), &[A, B], 1));
        holder.append(1, at(1, 1), 1, Vec::new());
        holder.persist();
        holder.receive_from(process(B), MirrorMessage::Fetch { first: at(1, 1), last: Index(1) });
        let answer = holder.step(Event::LogRead { reader: NodeId(B), first: Index(1), entries: vec![stored.clone()] });
        let [Action::Send { message: MirrorMessage::Fetched { entries }, .. }] = &answer[..] else {
            panic!("{answer:?}")
        };
        let offsets: Vec<u64> = record::messages(&entries[0]).unwrap().iter().map(|(offset, _)| offset.0).collect();
        assert_eq!(offsets, expected);
    }
}

/// §5.4: a repair of entries on both sides of the checkpoint puts each one into its own place.
#[test]
fn a_repaired_entry_from_before_the_checkpoint_does_not_replace_a_later_one() {
    let [one, two, three, four] = log();
    let mut earlier = Harness::with(Recovery::empty(QueueId(1)), Settings { checkpoint_entries: 2, ..unbatched() });
    earlier.step(assigned(1, 1, process(B), &[A, B], 1));
    earlier.append(1, at(0, 0), 2, vec![one.clone(), two.clone()]);
    let checkpoint = earlier.persist().into_iter().find_map(|action| match action {
        Action::Write(Write::Checkpoint { checkpoint, .. }) => Some(checkpoint),
        _ => None,
    });
    let mut recovery = Recovery::new(QueueId(1), Epoch(1), checkpoint).unwrap();
    assert_eq!(recovery.first(), Index(3));
    for (index, entry) in (1..).zip([Bytes::new(), Bytes::new(), Bytes::new(), four]) {
        recovery.push(Index(index), entry).unwrap();
    }
    let mut mirror = Harness::new(recovery);
    mirror.step(with_damage(assigned(1, 1, process(B), &[A, B], 1), damage(1, false)));
    mirror.receive_from(process(B), MirrorMessage::Fetched { entries: vec![one, two, three] });
    mirror.append(1, at(1, 4), 4, Vec::new());
    mirror.persist();
    assert_eq!((mirror.replica.damage(), mirror.replica.queue_state().live().len()), (None, 4));
}

/// §5.4: an intact entry with the wrong index or epoch is damage, both at startup and on a read.
#[test]
fn a_misplaced_or_stale_entry_is_damage() {
    let [one, two, three, four] = log();
    assert_eq!(found(&[one.clone(), four.clone(), three.clone()]).replica.damage(), damage(2, false));
    let later = [1, 2, 3].map(|index| entry(2, index, index - 1, &[index]));
    assert_eq!(found(&[later[0].clone(), two.clone(), later[2].clone()]).replica.damage(), damage(2, false));

    for wrong in [four, later[1].clone()] {
        let mut mirror = found(&[one.clone(), two.clone(), three.clone()]);
        mirror.step(assigned(1, 1, process(B), &[A, B], 1));
        mirror.persist();
        mirror.receive_from(process(B), MirrorMessage::Fetch { first: at(1, 1), last: Index(2) });
        let answer =
            mirror.step(Event::LogRead { reader: NodeId(B), first: Index(1), entries: vec![one.clone(), wrong] });
        assert_eq!(mirror.replica.damage(), damage(2, false));
        let message = MirrorMessage::Fetched { entries: vec![one.clone()] };
        assert!(answer.contains(&Action::Send { to: NodeId(B), message }));
    }
}

/// §5.4 †: a process with a damaged replica never leads, even if it is elected.
#[test]
pub(crate) fn a_damaged_replica_never_leads_and_a_leader_that_finds_damage_resigns() {
    let [one, two, three, four] = log();
    let mut harness = found(&[one, flipped(&two), three, four]);
    let actions = harness.step(assigned(2, 2, process(A), &[A, B], 1));
    assert!(actions.contains(&Action::Resign) && !actions.contains(&Action::Leading));

    let mut leader = Harness::leader(&[A, B], 1);
    leader.propose(publish(1, 0, &[1]));
    leader.persist();
    let actions = leader.step(Event::Damaged(Index(2)));
    assert!(actions.contains(&Action::Stepped) && actions.contains(&Action::Resign));
    assert!(actions.contains(&Action::Damaged(damage(2, false))));
    assert_eq!(fetched(&actions), [(B, at(1, 2), 2), (C, at(1, 2), 2)]);
}

/// §5.4 †: a replica that cannot identify its missing entries must leave the sets before it drops anything. The last
/// replica that could lead never leaves them.
#[test]
pub(crate) fn a_lost_replica_discards_its_log_only_after_leaving_the_sets() {
    let [one, two, ..] = log();
    let mut mirror = found(&[one, flipped(&two)]);
    let lost = damage(2, true);
    assert_eq!(mirror.replica.damage(), lost);
    // The catalog knows of the damage, but has kept the replica because it is the last one.
    mirror.step(with_damage(assigned(1, 2, process(B), &[A], 1), lost));
    assert_eq!(mirror.append(1, at(1, 1), 1, vec![two.clone()]), []);
    // The replica has left the sets, but the leader may not know that yet.
    mirror.step(with_damage(assigned(1, 3, process(B), &[B], 1), lost));
    let late = |version| MirrorMessage::Append {
        epoch: Epoch(1),
        version: Version(version),
        prev: at(1, 1),
        commit: Index(1),
        unclean: Position::default(),
        proven: Some(true),
        entries: vec![two.clone()],
    };
    assert_eq!(mirror.receive_from(process(B), late(2)), []);
    let actions = mirror.receive_from(process(B), late(3));
    let append = Write::Append { first: Index(2), entries: vec![two.clone()] };
    assert_eq!(actions, [Write::Truncate { from: Index(2), aside: false }, append].map(Action::Write));
    assert_eq!(reported(&mirror.persist()), [(1, 2)]);
}

/// §5.4: a damaged checkpoint means that the whole replica is lost.
#[test]
fn a_damaged_checkpoint_makes_the_replica_lost() {
    let mut recovery = Recovery::new(QueueId(1), Epoch(1), Some(Bytes::from_static(b"nonsense"))).unwrap();
    recovery.push(Index(7), entry(1, 7, 0, &[1])).unwrap();
    let mut mirror = Harness::new(recovery);
    assert_eq!(mirror.replica.damage(), damage(0, true));
    mirror.step(with_damage(assigned(1, 3, process(B), &[B], 1), damage(0, true)));
    let actions = mirror.append(1, at(1, 9), 9, Vec::new());
    assert!(matches!(actions[..], [Action::Write(Write::Install { .. }), Action::Send { .. }]) && diverged(&actions));
}

/// §5.4 †: reports from a lost replica do not count for its replacement.
#[test]
fn a_leader_discards_the_reports_of_a_lost_replica() {
    let mut leader = Harness::leader(&[A, B], 1);
    leader.durable(B, 1, 1);
    let durable = |version| MirrorMessage::Durable {
        epoch: Epoch(1),
        version: Version(version),
        index: Index(1),
        received: false,
    };
    let Event::Assigned(mut assignment) = assigned(1, 2, process(A), &[A], 1) else { unreachable!() };
    Arc::make_mut(&mut assignment).damaged.insert(process(B), Damage { entry: Index(0), lost: true, unsynced: false });
    assert_eq!(proposed(&leader.step(Event::Assigned(assignment))).len(), 0);
    leader.pass(Settings::default().mirror_timeout);
    assert_eq!(proposed(&leader.receive_from(process(B), durable(1))).len(), 0);
    assert_eq!(proposed(&leader.receive_from(process(B), durable(2))), [[A, B]]);
}

/// §5.4: a damaged entry that is no longer needed is released instead of repaired.
#[test]
fn damage_before_all_live_messages_is_released() {
    let settle = [Record::Settle { ranges: vec![(0, 1)], reason: SettleReason::Acked }];
    let [one, two, ..] = log();
    let settled = Entry::encode(Layout::Table, at(1, 3), Offset(2), 1_000, &settle, &[]);
    let mut mirror = found(&[one, two, settled.clone()]);
    mirror.step(assigned(1, 1, process(B), &[A, B], 1));
    mirror.append(1, at(1, 3), 3, Vec::new());
    mirror.persist();
    assert_eq!(mirror.replica.commit(), Index(3));
    mirror.step(Event::Damaged(Index(1)));
    assert_eq!(mirror.replica.damage(), damage(1, false));
    let actions = mirror.step(Event::Tick);
    assert!(actions.iter().any(|action| matches!(action, Action::Write(Write::Checkpoint { release: Index(3), .. }))));
    assert_eq!(mirror.replica.damage(), None);
}
