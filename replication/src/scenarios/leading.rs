//! The leader's commits, confirms and membership proposals (§4).

use super::*;
use crate::entry_builder::{MAX_LINGER, MAX_PAUSE};

/// §4.1: acknowledgements wait briefly to share an fsync. Other proposals do not wait while no entry is in flight.
#[test]
fn acknowledgements_wait_to_share_an_entry() {
    let appended = |actions: &[Action]| actions.iter().any(|action| matches!(action, Action::Write(_)));
    let settle = |exit| Proposal::Settle { offsets: vec![Offset(0)], exit };
    let mut harness = Harness::leader(&[A], 1);
    assert!(appended(&harness.propose(publish(1, 0, &[1, 2]))));
    assert!(!appended(&harness.propose(settle(Exit::Acknowledged))));
    assert!(!harness.replica.is_quiet(), "the driver's ticks seal it");
    assert!(appended(&harness.propose(publish(1, 2, &[3]))), "the acknowledgement shares this entry");
    assert!(!appended(&harness.propose(settle(Exit::Acknowledged))));
    harness.now = harness.now.plus_micros(Settings::default().gather_delay);
    assert!(appended(&harness.seal()), "waited long enough");
    assert!(appended(&harness.propose(settle(Exit::Purged))), "a client waits for this one");
}

/// A leader that has committed two messages, `interval` microseconds apart.
fn after_two_publishes(interval: u64) -> Harness {
    let mut leader = Harness::with(Recovery::empty(QueueId(1)), Settings::default());
    leader.step(assigned(1, 1, process(A), &[A, B, C], 1));
    leader.persist();
    leader.durable(C, 1, 1);
    leader.durable(B, 1, 1);
    for sequence in 1..=2 {
        leader.now = leader.now.plus_micros(interval);
        leader.propose(publish(sequence, sequence - 1, &[sequence]));
        leader.persist();
        leader.durable(C, 1, sequence + 1);
        assert_eq!(committed(&leader.durable(B, 1, sequence + 1)).len(), 1);
    }
    leader
}

/// The microseconds until a tick has an effect that `is_awaited` accepts, in steps of 10 ms.
fn time_until(leader: &mut Harness, is_awaited: impl Fn(&Action) -> bool) -> u64 {
    let began = leader.now;
    while leader.now.micros_since(began) < 2 * MAX_LINGER {
        leader.now = leader.now.plus_micros(10_000);
        if leader.step(Event::Tick).iter().chain(&leader.seal()).any(&is_awaited) {
            break;
        }
    }
    leader.now.micros_since(began)
}

/// §4.1: one acknowledgement waits for as long as the next publish is likely.
#[test]
fn a_single_acknowledgement_lingers_for_twice_the_interval_of_publishes() {
    for (interval, acknowledged, lingering, expected) in [
        (200_000, vec![1], Some(1), 400_000),
        (900_000, vec![1], Some(1), MAX_LINGER),
        (MAX_LINGER, vec![1], Some(1), 10_000),
        (200_000, vec![0, 1], Some(1), 10_000),
        (200_000, vec![1], Some(0), 10_000),
        (200_000, vec![1], None, 10_000),
    ] {
        let mut leader = after_two_publishes(interval);
        let offsets = acknowledged.iter().copied().map(Offset).collect();
        leader.propose(Proposal::Settle { offsets, exit: Exit::Acknowledged });
        leader.replica.let_linger(lingering.map(Offset));
        let waited = time_until(&mut leader, |action| matches!(action, Action::Write(_)));
        assert_eq!(waited, expected, "{interval} {acknowledged:?} {lingering:?}");
    }
}

/// §4.1: a mirror learns the commit index from the next entry, or from an empty append once no entry is likely.
#[test]
fn the_commit_index_waits_for_the_next_publish() {
    for (interval, expected) in [(10_000, 130_000), (200_000, 400_000), (MAX_LINGER, 130_000)] {
        let mut leader = after_two_publishes(interval);
        assert_eq!(time_until(&mut leader, |action| matches!(action, Action::Send { .. })), expected, "{interval}");
        assert!(leader.replica.is_quiet());
    }
}

/// §4.1: proposals that arrive while an entry is in flight share the next entry, if the commit is expected soon.
#[test]
fn small_entries_wait_for_the_one_before_them() {
    let appended = |actions: &[Action]| actions.iter().any(|action| matches!(action, Action::Write(_)));
    let mut harness = Harness::with(Recovery::empty(QueueId(1)), Settings::default());
    harness.step(assigned(1, 1, process(A), &[A], 1));
    assert!(!appended(&harness.propose(publish(1, 0, &[1]))), "the first entry of the epoch is not committed yet");
    harness.persist();
    assert!(appended(&harness.seal()));
    assert!(!appended(&harness.propose(publish(1, 1, &[2]))));
    assert!(!appended(&harness.propose(publish(1, 2, &[3]))));
    assert_eq!((harness.replica.last().index, harness.replica.last_awaited()), (Index(2), Index(3)));
    assert_eq!(committed(&harness.persist()).len(), 1);
    assert!(appended(&harness.seal()), "both in one");
    assert_eq!((harness.replica.last().index, harness.replica.last_awaited()), (Index(3), Index(3)));

    let many: Vec<u64> = (4..=4_000).collect();
    assert!(appended(&harness.propose(publish(1, 3, &many))), "large enough on its own");
    assert!(!appended(&harness.propose(publish(1, 4_000, &[4_001]))));
    let Proposal::Publish { session, floor, prev, messages, .. } = publish(1, 4_001, &[4_002]) else { return };
    let terms = Some(Box::new(Terms { keys: vec![vec![(7, 500)]], max_keys: 9, ..Terms::default() }));
    let keyed = Proposal::Publish { session, floor, prev, messages, terms };
    assert!(appended(&harness.propose(keyed)), "its key counts from the time of its entry on");
    assert!(!appended(&harness.propose(publish(1, 4_002, &[4_003]))));
    harness.now = harness.now.plus_micros(Settings::default().gather_delay);
    assert!(appended(&harness.seal()), "waited long enough");
    harness.persist();
    harness.now = harness.now.plus_micros(MAX_PAUSE);
    assert!(appended(&harness.propose(publish(1, 4_003, &[4_004]))));
    harness.now = harness.now.plus_micros(MAX_PAUSE);
    assert!(appended(&harness.propose(publish(1, 4_004, &[4_005]))), "the last one took too long to wait for the next");
}

/// §4.1: only publishers with several publishes in flight see a pause between entries.
#[test]
fn a_publisher_that_awaits_each_confirm_is_not_delayed() {
    let appended = |actions: &[Action]| actions.iter().any(|action| matches!(action, Action::Write(_)));
    let mut harness = Harness::with(Recovery::empty(QueueId(1)), Settings::default());
    harness.step(assigned(1, 1, process(A), &[A], 1));
    harness.persist();
    let mut sealed = harness.now;
    assert!(appended(&harness.propose(publish(1, 0, &[1]))));
    harness.now = harness.now.plus_micros(600);
    harness.persist();
    assert!(!appended(&harness.propose(publish(1, 1, &[2]))), "its publisher did not wait for the first one either");
    assert_eq!(harness.replica.due(), Some(sealed.plus_micros(1_200)), "as long as the first one took");
    harness.now = sealed.plus_micros(1_200);
    assert!(appended(&harness.seal()));
    assert_eq!(harness.replica.due(), None);

    harness.now = harness.now.plus_micros(600);
    harness.persist();
    assert!(!appended(&harness.propose(publish(2, 2, &[3]))));
    sealed = harness.now;
    assert!(appended(&harness.propose(publish(4, 3, &[4]))), "all before it was answered");
    harness.now = harness.now.plus_micros(1_500);
    harness.persist();
    assert!(!appended(&harness.propose(publish(4, 4, &[5]))));
    assert_eq!(harness.replica.due(), Some(sealed.plus_micros(MAX_PAUSE)), "the pause is capped");
    let purge = Proposal::Settle { offsets: vec![Offset(0)], exit: Exit::Purged };
    assert!(appended(&harness.propose(purge)), "a client waits for this one");
}

/// §4.3 †: the removal of a dead mirror is committed before any entry that it lacks.
#[test]
fn nothing_is_confirmed_before_the_removal_of_a_silent_mirror_is_applied() {
    let mut leader = Harness::leader(&[A, B, C], 1);
    leader.propose(publish(1, 0, &[1]));
    leader.persist();
    assert_eq!(committed(&leader.durable(B, 1, 2)).len(), 0);
    leader.now = leader.now.plus_micros(Settings::default().mirror_timeout);
    let asked = leader.step(Event::Tick);
    assert_eq!(proposed(&asked), [[A, B]]);
    assert_eq!((committed(&asked).len(), leader.replica.commit()), (0, Index(0)));
    let output = leader.step(assigned(1, 2, process(A), &[A, B], 1));
    assert_eq!(committed(&output).len(), 2);
}

/// §4.3: an addition counts from the moment it is proposed.
#[test]
fn commits_wait_for_a_mirror_as_soon_as_it_is_proposed() {
    let mut leader = Harness::leader(&[A], 1);
    assert_eq!(proposed(&leader.durable(B, 1, 1)), [[A, B]]);
    leader.propose(publish(1, 0, &[1]));
    assert_eq!(committed(&leader.persist()).len(), 0);
    assert_eq!(committed(&leader.durable(B, 1, 2)).len(), 1);
}

/// §4.4: the previous leader may have committed inherited entries that are uncommitted here.
#[test]
pub(crate) fn a_mirror_joins_only_with_all_inherited_entries() {
    let mut leader = Harness::empty();
    leader.append(1, at(0, 0), 0, vec![entry(1, 1, 0, &[1]), entry(1, 2, 1, &[2])]);
    leader.persist();
    leader.step(assigned(2, 2, process(A), &[A, B], 1));
    leader.persist();
    assert_eq!(proposed(&leader.durable(C, 2, 1)).len(), 0);
    assert_eq!(proposed(&leader.durable(C, 2, 2)), [[A, B, C]]);
}

/// A leader with an empty log after an unclean election, below `min-in-sync`, and its actions so far.
fn unclean_leader() -> (Harness, Vec<Action>) {
    let mut election = assigned(2, 2, process(A), &[A], 2);
    if let Event::Assigned(assignment) = &mut election {
        Arc::make_mut(assignment).unclean = Epoch(2);
    }
    let mut leader = Harness::empty();
    let mut actions = leader.step(election);
    actions.extend(leader.persist());
    (leader, actions)
}

/// §6.3: the marker shows mirrors that their applied entries may have been dropped.
#[test]
pub(crate) fn an_unclean_leader_marks_its_first_entry() {
    let first = unclean_leader().1.into_iter().find_map(|action| match action {
        Action::Write(Write::Append { entries, .. }) => Entry::decode(&entries[0]).ok(),
        _ => None,
    });
    assert!(matches!(first.unwrap().records[0], Record::EpochStart { unclean: true, .. }));
}

/// §6.3: a mirror without the marked entry may still have the log that the election has abandoned.
#[test]
pub(crate) fn a_mirror_joins_an_unclean_leader_only_with_its_first_entry() {
    let (mut leader, _) = unclean_leader();
    assert_eq!(proposed(&leader.durable(B, 2, 0)).len(), 0);
    assert_eq!(proposed(&leader.durable(B, 2, 1)), [[A, B]]);
}

/// §6.5: a member that the leader did not remove itself may be shutting down. It is not proposed again immediately,
/// because commits would wait for it.
#[test]
fn an_externally_removed_member_is_not_proposed_again_immediately() {
    let mut leader = Harness::leader(&[A, B], 1);
    leader.durable(B, 1, 1);
    assert_eq!(proposed(&leader.step(assigned(1, 2, process(A), &[A], 1))).len(), 0);
    assert_eq!(proposed(&leader.durable(B, 1, 1)).len(), 0);
    let half = Settings::default().mirror_timeout / 2;
    assert_eq!(proposed(&leader.pass(half - 1)).len(), 0);
    assert_eq!(proposed(&leader.pass(1)), [[A, B]]);
}

/// §4.3 †: a proposal is repeated until a higher (epoch, version) resolves it.
#[test]
fn a_proposal_is_repeated_until_a_higher_version_is_applied() {
    let mut leader = Harness::leader(&[A], 1);
    assert_eq!(proposed(&leader.durable(B, 1, 1)).len(), 1);
    for _ in 0..5 {
        assert_eq!(proposed(&leader.pass(Settings::default().proposal_retry)), [[A, B]]);
    }
    assert_eq!(proposed(&leader.step(assigned(1, 1, process(A), &[A], 1))).len(), 0);
    // The proposal was refused, with a higher version, so the leader may propose again.
    assert_eq!(proposed(&leader.step(assigned(1, 2, process(A), &[A], 1))), [[A, B]]);
    leader.step(assigned(1, 3, process(A), &[A, B], 1));
    assert_eq!(proposed(&leader.pass(Settings::default().proposal_retry)).len(), 0);
}

/// §4.4 †: below `min-in-sync` EpochStart cannot be committed, so mirrors must be able to return
/// without that.
#[test]
fn a_mirror_is_added_although_nothing_can_be_committed() {
    let mut leader = Harness::leader(&[A], 2);
    leader.propose(publish(1, 0, &[1]));
    assert_eq!(committed(&leader.persist()).len(), 0);
    assert_eq!(proposed(&leader.durable(B, 1, 2)), [[A, B]]);
    // §1 †: the applied in-sync set counts for the minimum.
    assert_eq!(leader.replica.commit(), Index(0));
    assert_eq!(committed(&leader.step(assigned(1, 2, process(A), &[A, B], 2))).len(), 2);
}

/// §4.4 †: a new member needs the log up to the last index at takeover. Otherwise it could lack
/// inherited entries that were committed before.
#[test]
fn a_mirror_is_not_added_before_it_has_the_inherited_log() {
    let mut harness = Harness::empty();
    harness.append(1, at(0, 0), 0, vec![entry(1, 1, 0, &[1]), entry(1, 2, 1, &[2])]);
    harness.persist();
    harness.step(assigned(2, 2, process(A), &[A], 2));
    harness.persist();
    assert_eq!(proposed(&harness.durable(B, 2, 1)).len(), 0);
    assert_eq!(proposed(&harness.durable(B, 2, 2)), [[A, B]]);
}

/// §1: durable indices count only in the epoch in which they were reported.
#[test]
pub(crate) fn a_durable_index_of_an_older_epoch_does_not_count() {
    let mut harness = Harness::leader(&[A, B], 1);
    harness.durable(B, 1, 1);
    harness.step(assigned(2, 2, process(A), &[A, B], 1));
    harness.persist();
    assert_eq!(committed(&harness.durable(B, 1, 2)).len(), 0);
    assert_eq!(harness.replica.commit(), Index(1));
    assert_eq!(committed(&harness.durable(B, 2, 2)).len(), 1);
}

/// §6.6: a mirror's report about an earlier replica, which it may have dropped since, does not count for the current
/// one.
#[test]
pub(crate) fn a_report_of_an_earlier_copy_does_not_count() {
    let replicas = |version, nodes: &[u64]| match assigned(1, version, process(A), &[A, B], 1) {
        Event::Assigned(mut assignment) => {
            Arc::make_mut(&mut assignment).replicas = nodes.iter().copied().map(NodeId).collect();
            Event::Assigned(assignment)
        }
        other => other,
    };
    let mut leader = Harness::leader(&[A, B], 1);
    leader.durable(B, 1, 1);
    leader.step(replicas(2, &[A, B]));
    leader.step(replicas(3, &[A, B, C]));
    let durable = |version| MirrorMessage::Durable {
        epoch: Epoch(1),
        version: Version(version),
        index: Index(1),
        received: false,
    };
    assert_eq!(proposed(&leader.receive_from(process(C), durable(1))).len(), 0);
    assert_eq!(proposed(&leader.receive_from(process(C), durable(3))), [[A, B, C]]);
}

/// §1, §4.4: another disk of the same node is not in sync.
#[test]
fn a_replaced_disk_does_not_count_and_is_removed() {
    let mut leader = Harness::leader(&[A, B], 1);
    leader.durable(B, 1, 1);
    let replaced = Process { incarnation: Incarnation(99), boot: Boot(2), ..process(B) };
    assert_eq!(proposed(&leader.step(Event::LinkUp(replaced))), [[A]]);
    leader.propose(publish(1, 0, &[1]));
    leader.persist();
    let message = MirrorMessage::Durable { epoch: Epoch(1), version: LATEST_VERSION, index: Index(2), received: false };
    assert_eq!(committed(&leader.receive_from(replaced, message)).len(), 0);
}

/// §4.0 †: a process does not lead the epoch of another run of its node.
#[test]
fn an_epoch_that_names_another_boot_is_not_led() {
    let mut harness = Harness::empty();
    harness.step(assigned(1, 1, Process { boot: Boot(7), ..process(A) }, &[A], 1));
    assert!(!harness.replica.is_leading());
}

/// §4.0 †, §4.6: a stalled leader resigns, repeats this until it is answered, and never leads its
/// epoch again.
#[test]
pub(crate) fn a_leader_whose_disk_stalls_resigns_permanently() {
    let mut leader = Harness::leader(&[A], 1);
    leader.propose(publish(1, 0, &[1]));
    let actions = leader.pass(Settings::default().disk_stall_timeout);
    assert!(actions.contains(&Action::Resign) && actions.contains(&Action::Stepped));
    assert!(leader.pass(Settings::default().proposal_retry).contains(&Action::Resign));
    leader.step(assigned(1, 2, process(A), &[A, B], 1));
    assert!(!leader.replica.is_leading());
    leader.step(assigned(2, 3, process(A), &[A, B], 1));
    assert!(leader.replica.is_leading());
}

/// §5.1: fencing, on both the mirror and the leader.
#[test]
fn an_older_leader_is_fenced_and_a_fenced_leader_stops() {
    let mut mirror = Harness::empty();
    mirror.step(assigned(3, 1, process(C), &[A, C], 1));
    let actions = mirror.append(2, at(0, 0), 0, vec![entry(2, 1, 0, &[1])]);
    assert_eq!(actions, [Action::Send { to: NodeId(B), message: MirrorMessage::Fenced { epoch: Epoch(3) } }]);

    let mut leader = Harness::leader(&[A], 1);
    leader.propose(publish(1, 0, &[1]));
    assert_eq!(leader.receive_from(process(B), MirrorMessage::Fenced { epoch: Epoch(2) }), [Action::Stepped]);
    assert_eq!(leader.persist(), []);
    assert_eq!(leader.propose(publish(1, 1, &[2])), []);
}

/// A mirror near the commit index gets in sync even if the load never pauses.
#[test]
fn commits_wait_briefly_for_a_mirror_that_has_nearly_caught_up() {
    let mut leader = Harness::leader(&[A, B], 1);
    leader.durable(B, 1, 1);
    leader.propose(publish(1, 0, &[1]));
    leader.persist();
    leader.durable(B, 1, 2);
    assert_eq!(proposed(&leader.durable(C, 1, 1)).len(), 0);
    let mut asked = Vec::new();
    for index in 3..50 {
        leader.now = leader.now.plus_micros(1_000);
        leader.propose(publish(1, index - 2, &[index - 1]));
        leader.persist();
        leader.durable(B, 1, index);
        // The mirror is always one entry late.
        asked = proposed(&leader.durable(C, 1, index - 1));
        if !asked.is_empty() {
            break;
        }
    }
    assert_eq!(asked, [[A, B, C]]);
}

/// Answers reads of the store with one entry each. Returns how many entries are sent as a result.
fn serve(harness: &mut Harness, log: &mut Vec<Bytes>, mut actions: Vec<Action>) -> usize {
    let mut sent = 0;
    while !actions.is_empty() {
        let mut next = Vec::new();
        for action in actions {
            match action {
                Action::Write(Write::Append { entries, .. }) => log.extend(entries),
                Action::Send { message: MirrorMessage::Append { entries, .. }, .. } => sent += entries.len(),
                Action::Read { reader, first, .. } => {
                    let entries = log.get(first.0 as usize - 1).cloned().into_iter().collect();
                    next.extend(harness.step(Event::LogRead { reader, first, entries }));
                }
                _ => {}
            }
        }
        actions = next;
    }
    sent
}

/// §5.3: an out-of-sync mirror gets a small window for committed entries, but still receives them faster than new ones
/// are appended.
#[test]
fn catch_up_is_throttled_but_outpaces_new_entries() {
    let settings = Settings { catch_up_bytes: 1, catch_up_percent: 200, batch_bytes: 1, read_bytes: 1, ..unbatched() };
    let mut harness = Harness::empty();
    harness.replica = Replica::new(process(A), Recovery::empty(QueueId(1)), settings);
    let mut log = Vec::new();
    let begun = harness.step(assigned(1, 1, process(A), &[A], 1));
    serve(&mut harness, &mut log, begun);
    harness.step(Event::LinkDown(NodeId(B)));
    harness.step(Event::LinkDown(NodeId(C)));
    let publish_one = |harness: &mut Harness, log: &mut Vec<Bytes>, sequence: u64| {
        let mut actions = harness.propose(publish(1, sequence - 1, &[sequence]));
        actions.extend(harness.persist());
        serve(harness, log, actions)
    };
    for sequence in 1..=20 {
        assert_eq!(publish_one(&mut harness, &mut log, sequence), 0);
    }
    let back = harness.step(Event::LinkUp(process(C)));
    serve(&mut harness, &mut log, back);
    let message = MirrorMessage::Diverged {
        epoch: Epoch(1),
        last: at(0, 0),
        base: Index(0),
        committed: at(0, 0),
        left_behind: false,
        history: Vec::new(),
    };
    let compared = harness.receive_from(process(C), message);
    assert_eq!(serve(&mut harness, &mut log, compared), 1);
    let agreed = harness.durable(C, 1, 1);
    assert_eq!(serve(&mut harness, &mut log, agreed), 1, "one at a time while nothing comes in");
    assert_eq!(publish_one(&mut harness, &mut log, 21), 1);
    assert_eq!(publish_one(&mut harness, &mut log, 22), 2, "twice what came since");
}

/// §3: a queue whose consumers keep up releases its log early. A backlog gets only a few early checkpoints.
#[test]
fn a_short_queue_takes_early_checkpoints() {
    let checkpoints = |is_consumed: bool| {
        let settings = Settings { checkpoint_bytes: 512 << 10, gather_delay: 0, ..unbatched() };
        let mut harness = Harness::with(Recovery::empty(QueueId(1)), settings);
        let mut actions = harness.step(assigned(1, 1, process(A), &[A], 1));
        for sequence in 1..=1_500 {
            let (_, message) = message(sequence);
            let messages = vec![(sequence, Message { body: vec![0; 128].into(), ..message })];
            let floor = sequence;
            let prev = sequence - 1;
            actions.extend(harness.propose(Proposal::Publish {
                session: session(),
                floor,
                prev,
                messages,
                terms: None,
            }));
            actions.extend(harness.persist());
            if is_consumed {
                let offsets = vec![Offset(sequence - 1)];
                actions.extend(harness.propose(Proposal::Settle { offsets, exit: Exit::Acknowledged }));
            }
        }
        actions.iter().filter(|action| matches!(action, Action::Write(Write::Checkpoint { .. }))).count()
    };
    assert!((11..=24).contains(&checkpoints(true)), "{}", checkpoints(true));
    assert!((1..=4).contains(&checkpoints(false)), "{}", checkpoints(false));
}
