//! Damage that is found while a replica runs (§5.4).

use super::*;

/// A mirror that has applied four entries.
fn mirror() -> Harness {
    let mut mirror = Harness::empty();
    mirror.step(assigned(1, 1, process(B), &[A, B], 1));
    mirror.append(1, Position::default(), 4, (1..=4).map(|index| entry(1, index, index - 1, &[index])).collect());
    mirror.persist();
    mirror
}

#[test]
fn each_repair_has_its_own_timeout() {
    let mut mirror = mirror();
    for index in [2, 3] {
        mirror.step(Event::Damaged(Index(index)));
        mirror.step(Event::Tick);
        assert_eq!(mirror.replica.damage().map(|damage| (damage.entry, damage.lost)), Some((Index(index), false)));
        mirror.receive_from(process(B), MirrorMessage::Fetched { entries: vec![entry(1, index, index - 1, &[index])] });
        mirror.persist();
        mirror.pass(Settings::default().catch_up_timeout);
    }
}

#[test]
fn a_checkpoint_is_rewritten_from_memory_unless_the_replica_is_lost() {
    let actions = mirror().collect(Replica::rewrite_checkpoint);
    let [Action::Write(Write::Checkpoint { checkpoint, release: Index(0) })] = &actions[..] else {
        unreachable!("{actions:?}")
    };
    let state = Recovery::new(QueueId(1), Epoch(1), Some(checkpoint.clone())).unwrap().state_at_end();
    assert_eq!(state.as_ref(), Some(mirror().replica.queue_state()));

    let lost = Recovery::new(QueueId(1), Epoch(1), Some(Bytes::from_static(b"nonsense"))).unwrap();
    assert_eq!(Harness::new(lost).collect(Replica::rewrite_checkpoint), []);
}
