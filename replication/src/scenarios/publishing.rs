//! Publishing: the log, sessions, deduplication keys and origins (§3, §4.8).

use super::*;
use crate::room::Room;

/// §4.1: in the steady state every mirror and the store get the same bytes, encoded once, in one
/// message per entry.
#[test]
fn store_and_mirrors_share_one_encoding() {
    let mut leader = Harness::leader(&[A, B, C], 1);
    let actions = leader.propose(publish(1, 0, &[1, 2, 3]));
    let places: BTreeSet<_> = actions
        .iter()
        .map(|action| match action {
            Action::Write(Write::Append { entries, .. })
            | Action::Send { message: MirrorMessage::Append { entries, .. }, .. } => {
                assert_eq!(entries.len(), 1);
                entries[0].as_ptr()
            }
            other => panic!("unexpected {other:?}"),
        })
        .collect();
    assert_eq!((actions.len(), places.len()), (3, 1));
}

/// §4.8: the reply to a resent sequence depends on its state.
#[test]
fn repeated_publishes_are_recognized() {
    let mut leader = Harness::leader(&[A], 1);
    leader.propose(publish(1, 0, &[1, 2]));
    // They are not committed yet, so they are answered later and not appended again.
    assert_eq!(leader.propose(publish(1, 0, &[1, 2])), []);
    let output = leader.persist();
    assert_eq!(committed(&output)[0].confirmed, [(session(), confirm(1, 2, Some(0)))]);
    let confirmed = Action::Repeated { session: session(), confirmed: confirm(1, 2, None), refused: Vec::new() };
    assert_eq!(leader.propose(publish(1, 0, &[1, 2])), [confirmed]);
    // Below the floor, the publisher no longer waits for a reply.
    assert_eq!(leader.propose(publish(3, 0, &[1, 2])), []);
}

/// §4.8: a publish is not accepted before its lost predecessor.
#[test]
fn a_publish_waits_for_its_predecessor() {
    let mut leader = Harness::leader(&[A], 1);
    leader.propose(publish(1, 0, &[1]));
    assert_eq!(leader.propose(publish(1, 4, &[7])), [Action::Again { session: session(), from: 2 }]);
    leader.propose(publish(1, 1, &[4, 7]));
    assert_eq!(leader.replica.next_offset(), Offset(3));
    // Skipped sequences count as refused: 5 and 6 never come.
    leader.persist();
    let refused = Action::Repeated { session: session(), confirmed: Vec::new(), refused: vec![(5, 5)] };
    assert_eq!(leader.propose(publish(1, 4, &[5])), [refused]);
}

/// §4.8 †, §6.4: a new leader knows the publishes in its inherited tail before they are committed.
/// They are confirmed when they are committed in the new epoch.
#[test]
fn the_inherited_tail_confirms_its_sessions_under_the_new_epoch() {
    let mut harness = Harness::empty();
    harness.append(1, at(0, 0), 0, vec![entry(1, 1, 0, &[1, 2])]);
    harness.persist();
    let actions = harness.step(assigned(2, 2, process(A), &[A, B], 2));
    assert!(actions.contains(&Action::Leading));
    assert_eq!(harness.propose(publish(1, 0, &[1, 2])), []);
    harness.persist();
    let output = harness.durable(B, 2, 2);
    let output = committed(&output);
    assert_eq!(output.len(), 2);
    assert_eq!(output[0].confirmed, [(session(), confirm(1, 2, Some(0)))]);
    assert!(output[0].entry.is_some());
    assert_eq!(output[0].weights, [9, 9]);
}

/// §3: the age of messages depends on entry times, which must be monotonic across failovers and clock changes.
#[test]
fn an_entry_is_never_earlier_than_the_one_before() {
    let times = |actions: &[Action]| -> Vec<u64> {
        let written = actions.iter().filter_map(|action| match action {
            Action::Write(Write::Append { entries, .. }) => Some(entries),
            _ => None,
        });
        written.flatten().map(|entry| record::time(entry).unwrap()).collect()
    };
    let mut harness = Harness::empty();
    harness.wall = 400;
    harness.append(1, Position::default(), 0, vec![entry(1, 1, 0, &[1])]);
    harness.persist();
    assert_eq!(times(&harness.step(assigned(2, 2, process(A), &[A], 1))), [1_000], "the last leader's clock was ahead");
    harness.wall = 1_700;
    assert_eq!(times(&harness.propose(publish(1, 1, &[2]))), [1_700]);
    harness.wall = 1_600;
    assert_eq!(times(&harness.propose(publish(1, 2, &[3]))), [1_700], "the clock was set back");
    let output = harness.persist();
    assert_eq!(committed(&output).iter().map(|output| output.time).collect::<Vec<_>>(), [1_000, 1_000, 1_700, 1_700]);
    assert_eq!(harness.replica.queue_state().time(), 1_700);
}

/// §4.8: an earlier leader may have accepted the publish, and its log can still win the next election.
#[test]
fn a_repeated_publish_is_refused_only_once_the_refusal_is_committed() {
    let mut leader = Harness::leader(&[A], 1);
    let without_room = || match publish(1, 0, &[1]) {
        Proposal::Publish { session, floor, prev, messages, .. } => {
            let terms = Some(Box::new(Terms { room: Some(Room::default()), ..Terms::default() }));
            Proposal::Publish { session, floor, prev, messages, terms }
        }
        other => other,
    };
    leader.propose(without_room());
    assert_eq!(leader.propose(without_room()), []);
    assert_eq!(committed(&leader.persist())[0].refused, [(session(), vec![(1, 1)])]);
    let refused = Action::Repeated { session: session(), confirmed: Vec::new(), refused: vec![(1, 1)] };
    assert_eq!(leader.propose(without_room()), [refused]);
}

/// §4.8: a refused publish stays refused, for the next leader too.
#[test]
fn a_refused_publish_stays_refused() {
    let mut leader = Harness::leader(&[A], 1);
    let on_terms = |proposal: Proposal, keep: bool| match proposal {
        Proposal::Publish { session, floor, prev, messages, .. } => {
            let terms = Some(Box::new(Terms {
                room: Some(Room { messages: 1, bytes: 100, ..Room::default() }),
                keep,
                ..Terms::default()
            }));
            Proposal::Publish { session, floor, prev, messages, terms }
        }
        other => other,
    };
    leader.propose(on_terms(publish(1, 0, &[1, 2]), false));
    let output = leader.persist();
    let output = committed(&output);
    assert_eq!(output[0].confirmed, [(session(), confirm(1, 1, Some(0)))]);
    assert_eq!(output[0].refused, [(session(), vec![(2, 2)])]);
    // After another election the leader still knows this, whether there is room or not.
    leader.step(assigned(2, 2, process(A), &[A], 1));
    leader.persist();
    let answers = leader.propose(publish(1, 0, &[1, 2, 3]));
    let repeated = Action::Repeated { session: session(), confirmed: confirm(1, 1, None), refused: vec![(2, 2)] };
    assert!(answers.contains(&repeated), "{answers:?}");
    leader.persist();
    // A refused message that is kept is stored, but only in order to be dead-lettered.
    leader.propose(on_terms(publish(1, 3, &[4, 5]), true));
    leader.persist();
    let queue_state = leader.replica.queue_state();
    assert_eq!((queue_state.live().len(), queue_state.refused().len(), queue_state.refused().first()), (4, 1, Some(3)));
}

/// A key deduplicates messages until it expires, including before its own message is committed and after that message
/// is settled. Duplicates are confirmed as if they had been accepted.
#[test]
fn a_duplicate_key_is_confirmed_but_not_stored() {
    let mut leader = Harness::leader(&[A], 1);
    let mut sequence = 0;
    let mut publish_key = |leader: &mut Harness, key: u128| {
        sequence += 1;
        let terms = Terms { keys: vec![vec![(key, 500)]], max_keys: 9, ..Terms::default() };
        leader.propose(Proposal::Publish {
            session: session(),
            floor: 1,
            prev: sequence - 1,
            messages: vec![message(sequence)],
            terms: Some(Box::new(terms)),
        });
    };
    publish_key(&mut leader, 7);
    publish_key(&mut leader, 7);
    publish_key(&mut leader, 8);
    let output = leader.persist();
    assert_eq!(committed(&output).iter().map(|output| output.confirmed.len()).sum::<usize>(), 3, "all are confirmed");
    assert_eq!(leader.replica.queue_state().live().len(), 2, "one was a duplicate");
    leader.propose(Proposal::Settle { offsets: vec![Offset(0)], exit: Exit::Purged });
    leader.persist();
    publish_key(&mut leader, 7);
    leader.persist();
    assert_eq!(leader.replica.queue_state().live().len(), 1, "it outlives its message");
    leader.wall += 500;
    publish_key(&mut leader, 7);
    leader.persist();
    assert_eq!(leader.replica.queue_state().live().len(), 2, "the key has expired");
}

/// Publishes from a link, with the positions of the messages at the other site.
fn link_publish(channel: u16, floor: u64, places: &[u64]) -> Proposal {
    let session = Session { channel, ..session() };
    let queue = RemoteQueue { cluster: 77, name: 1, queue: 5 };
    let sender = |place: &u64| Sender { origin: Some(Origin { queue, sequence: *place, floor }), ..Sender::default() };
    let senders = places.iter().map(sender).collect();
    let messages = places.iter().zip(1..).map(|(place, sequence)| (sequence, message(*place).1)).collect();
    let terms = Some(Box::new(Terms { senders, ..Terms::default() }));
    Proposal::Publish { session, floor: 1, prev: 0, messages, terms }
}

/// §4.8: a link that lost its connection resends all unanswered messages, in another session and possibly to another
/// leader. Messages that were accepted are confirmed, but not stored twice. Messages that were refused or routed
/// elsewhere may still arrive late.
#[test]
fn messages_that_a_link_resends_are_confirmed_but_not_stored() {
    let mut leader = Harness::leader(&[A], 1);
    leader.propose(link_publish(1, 1, &[1, 2, 4]));
    // Messages that are not committed yet count as well.
    leader.propose(link_publish(2, 1, &[2, 3, 3]));
    let output = leader.persist();
    let confirmed: u64 = committed(&output)
        .iter()
        .flat_map(|output| &output.confirmed)
        .flat_map(|(_, runs)| runs)
        .map(|r| r.last - r.first + 1)
        .sum();
    assert_eq!(confirmed, 6, "each publish is confirmed exactly once");
    assert_eq!(leader.replica.queue_state().live().len(), 4);
    leader.step(assigned(2, 2, process(A), &[A], 1));
    leader.persist();
    leader.propose(link_publish(3, 3, &[2, 4, 5]));
    leader.persist();
    assert_eq!(leader.replica.queue_state().live().len(), 5, "known to the next leader");
    // The queue at the other site was deleted and declared again, so its positions identify other messages.
    let Proposal::Publish { session, floor, prev, messages, terms } = link_publish(4, 1, &[1]) else { unreachable!() };
    let mut terms = terms.unwrap();
    let earlier = terms.senders[0].origin.unwrap().queue;
    let again = RemoteQueue { queue: 9, ..earlier };
    terms.senders[0].origin.as_mut().unwrap().queue = again;
    leader.propose(Proposal::Publish { session, floor, prev, messages, terms: Some(terms) });
    leader.persist();
    assert_eq!(leader.replica.queue_state().live().len(), 6);
    let outdated: Vec<RemoteQueue> = leader.replica.queue_state().sessions().outdated(&again).copied().collect();
    assert_eq!(outdated, [earlier]);
}

/// §4.8 †: only a record removes a session from the table.
#[test]
fn a_session_is_removed_only_by_its_committed_record() {
    let mut leader = Harness::leader(&[A], 1);
    leader.propose(publish(1, 0, &[1]));
    leader.persist();
    leader.propose(Proposal::EndSession(session()));
    assert!(leader.replica.queue_state().sessions().get(&session()).is_some());
    leader.persist();
    assert!(leader.replica.queue_state().sessions().get(&session()).is_none());
}

/// A backup may hold two messages with the same key from different times. Both are restored, and the key deduplicates
/// new messages again.
#[test]
fn restored_messages_are_accepted_regardless_of_their_keys() {
    let mut leader = Harness::leader(&[A], 1);
    let mut publish_key = |kind: SessionKind, sequence: u64| {
        let terms = Terms { keys: vec![vec![(7, 500)]], max_keys: 9, ..Terms::default() };
        leader.propose(Proposal::Publish {
            session: Session { kind, ..session() },
            floor: 1,
            prev: sequence - 1,
            messages: vec![message(sequence)],
            terms: Some(Box::new(terms)),
        });
        leader.persist();
        leader.replica.queue_state().live().len()
    };
    assert_eq!(
        [
            publish_key(SessionKind::Restore, 1),
            publish_key(SessionKind::Restore, 2),
            publish_key(SessionKind::Client, 1)
        ],
        [1, 2, 2]
    );
}

/// A leader may skip offsets, so that a restored message gets its original offset.
#[test]
fn offsets_can_be_skipped_and_are_never_reused() {
    let mut leader = Harness::leader(&[A], 1);
    leader.collect(|replica, now, out| {
        replica.propose(now, publish(1, 0, &[1, 2]), out);
        replica.propose(now, Proposal::SkipTo(Offset(10)), out);
        replica.propose(now, publish(1, 2, &[3]), out);
        replica.propose(now, Proposal::SkipTo(Offset(5)), out);
        replica.propose(now, publish(1, 3, &[4]), out);
        replica.seal(now, out);
    });
    leader.persist();
    let live: Vec<_> = leader.replica.queue_state().live().iter().collect();
    assert_eq!(live, [0..2, 10..12]);
}

/// Backups read the stored log, and derive the same state as the leader.
#[test]
fn a_stored_log_leads_to_the_same_state() {
    let mut leader = Harness::leader(&[A], 1);
    let mut log = vec![Entry::encode(Layout::Table, at(1, 1), Offset(0), 0, &[Record::Watermark(Offset(0))], &[])];
    for proposal in [
        publish(1, 0, &[1, 2, 3]),
        Proposal::Settle { offsets: vec![Offset(1)], exit: Exit::Acknowledged },
        Proposal::Return { offsets: vec![(Offset(0), 1)] },
        publish(1, 3, &[4]),
    ] {
        for action in leader.propose(proposal) {
            if let Action::Write(Write::Append { entries, .. }) = action {
                log.extend(entries);
            }
        }
    }
    let read = |log: &[Bytes]| {
        let mut recovery = Recovery::new(QueueId(1), Epoch(0), None).unwrap();
        (1..).zip(log).for_each(|(index, entry)| recovery.push(Index(index), entry.clone()).unwrap());
        recovery.state_at_end()
    };
    leader.persist();
    let here = leader.replica.queue_state();
    let there = read(&log).unwrap();
    assert_eq!((there.live(), there.next_offset(), there.applied()), (here.live(), here.next_offset(), here.applied()));
    assert!(there.counts().eq(here.counts()));
    *log.last_mut().unwrap() = Bytes::from_static(b"damaged");
    assert_eq!(read(&log), None, "the final state is unknown");
}
