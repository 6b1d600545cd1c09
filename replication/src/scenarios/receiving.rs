//! Memory plans: the meaning of a replica's reports, and when they count (§5.7).

use warren_types::{Assignment, Damage, Durability};

use super::*;

fn under(durability: Durability, mut event: Event) -> Event {
    if let Event::Assigned(assignment) = &mut event {
        Arc::make_mut(assignment).durability = durability;
    }
    event
}

fn marks(actions: &[Action]) -> Vec<Option<Boot>> {
    let marks = actions.iter().filter_map(|action| match action {
        Action::Write(Write::Received(by)) => Some(*by),
        _ => None,
    });
    marks.collect()
}

/// A replica whose previous process reported entries as durable on receipt.
fn found(unsynced: bool) -> Harness {
    let mut recovery = Recovery::new(QueueId(1), Epoch(1), None).unwrap().received(Some(Boot(0)), unsynced);
    for index in 1..=3 {
        recovery.push(Index(index), entry(1, index, index - 1, &[index])).unwrap();
    }
    Harness::new(recovery)
}

/// The reported indices, and whether each is only received.
fn received(actions: &[Action]) -> Vec<(u64, bool)> {
    let reports = actions.iter().filter_map(|action| match action {
        Action::Send { message: MirrorMessage::Durable { index, received, .. }, .. } => Some((index.0, *received)),
        _ => None,
    });
    reports.collect()
}

/// §5.7 †: received entries count only once the marker is on disk, so that a later process can detect their loss.
#[test]
fn received_entries_count_once_the_marker_is_durable() {
    let mut mirror = Harness::empty();
    let marked = mirror.step(under(Durability::Memory, assigned(1, 1, process(B), &[A, B], 2)));
    assert_eq!(marks(&marked), [Some(Boot(1))]);
    mirror.append(1, at(0, 0), 0, vec![entry(1, 1, 0, &[1])]);
    assert!(!mirror.replica.counts_received());
    assert_eq!(received(&mirror.persist()), [(1, true)]);
    assert!(mirror.replica.counts_received());

    let mut transient = Harness::empty();
    let marked = transient.step(under(Durability::Transient, assigned(1, 1, process(B), &[A, B], 2)));
    assert!(marks(&marked).is_empty() && transient.replica.counts_received(), "a transient queue needs no marker");
}

/// §5.7 †: a starting process reports if its predecessor may have lost acknowledged entries. It leads only after an
/// unclean election.
#[test]
pub(crate) fn a_replica_that_may_have_lost_received_entries_does_not_count() {
    assert_eq!(found(false).replica.damage(), None);
    let mut mirror = found(true);
    let lost = Damage { entry: Index(4), lost: true, unsynced: true };
    assert_eq!(mirror.replica.damage(), Some(lost));
    let mut event = under(Durability::Memory, assigned(2, 2, process(A), &[A, B], 1));
    let actions = mirror.step(event.clone());
    assert!(actions.contains(&Action::Resign) && marks(&actions).is_empty(), "the marker is kept");

    let mut last = found(true);
    if let Event::Assigned(assignment) = &mut event {
        Arc::make_mut(assignment).unclean = Epoch(2);
    }
    let actions = last.step(event);
    assert!(actions.contains(&Action::Leading));
    assert_eq!((marks(&actions), last.replica.damage()), (vec![Some(Boot(1))], None));
}

/// §5.7: after a crash, the session table of a rebuilt replica may be ahead of its log. Such a replica cannot lead, so
/// no election waits for it.
#[test]
fn an_incomplete_replica_cannot_lead_after_a_crash() {
    let MirrorMessage::Install { checkpoint, .. } = mirroring::install() else { panic!() };
    let recovery = Recovery::new(QueueId(1), Epoch(1), Some(checkpoint)).unwrap().received(Some(Boot(0)), true);
    let nothing = Damage { entry: Index(0), lost: true, unsynced: true };
    assert_eq!(Harness::new(recovery).replica.damage(), Some(nothing));

    let mut assignment = Assignment { isr: [process(A).member()].into(), ..Assignment::default() };
    assignment.durability = Durability::Memory;
    assignment.damaged.insert(process(A), nothing);
    assert_eq!(assignment.unsynced(|_| false), Some(Vec::new()));
    assignment.damaged.insert(process(A), Damage { entry: Index(4), ..nothing });
    assert_eq!(assignment.unsynced(|_| false), Some(vec![process(A)]));
}

/// §5.7 †: once a plan requires fsync, received entries do not count until they are synced, on the leader and on the
/// mirrors.
#[test]
pub(crate) fn received_entries_do_not_count_after_a_change_to_fsync() {
    let mut leader = Harness::empty();
    leader.step(under(Durability::Memory, assigned(1, 1, process(A), &[A, B], 2)));
    leader.persist();
    leader.propose(publish(1, 0, &[1]));
    let report = |leader: &mut Harness, index, received| {
        let message =
            MirrorMessage::Durable { epoch: Epoch(1), version: LATEST_VERSION, index: Index(index), received };
        committed(&leader.receive_from(process(B), message)).len()
    };
    assert_eq!(report(&mut leader, 2, true), 1, "its own disk has the first one only");
    // A mirror that had all entries does not count as lagging just because it must report again.
    leader.pass(2 * Settings::default().mirror_timeout);
    let actions = leader.step(under(Durability::Fsync, assigned(1, 2, process(A), &[A, B], 2)));
    assert_eq!((marks(&actions), proposed(&actions)), (vec![None], Vec::new()));
    assert_eq!(committed(&leader.persist()).len(), 0, "the earlier report no longer counts");
    assert_eq!(report(&mut leader, 2, true), 0);
    assert_eq!(report(&mut leader, 2, false), 1);
}
