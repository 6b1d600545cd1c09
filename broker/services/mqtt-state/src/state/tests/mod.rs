mod simulation;
mod snapshots;

use bytes::Bytes;
use warren_convert::mqtt::{Expiry, Publication};
use warren_types::{Boot, Incarnation, NodeId, Process};

use super::connection::TAKEOVER_TIMEOUT;
use super::*;
use crate::record::{Ended, Id, Lineage, Opened, Owner, StoredWill, User};

fn owner(node: usize, boot: u64) -> Owner {
    let process = Process { node: NodeId(node as u64), incarnation: Incarnation(1), boot: Boot(boot) };
    Owner { lineage: Lineage(7), process }
}

fn id(number: u64) -> Id {
    Id { owner: owner(0, 1), number }
}

fn opened(client_id: &str, user: &str, session_expiry: u32, will_delay: Option<u32>) -> Opened {
    Opened {
        client_id: client_id.into(),
        user: Some(User { name: user.into(), is_in_catalog: true }),
        clean_start: false,
        session_expiry,
        will: will_delay
            .map(|delay| Box::new(StoredWill { publication: "will".into(), delay, identity: Bytes::new() })),
    }
}

fn steps(state: &State, now: u64) -> Vec<Step> {
    state.sessions.steps(now, &|_| false, &|_| true).collect()
}

/// A state in which the first connection ends abnormally after one second.
fn after_failure(session_expiry: u32, will_delay: u32) -> State {
    let mut state = State::default();
    state.apply(0, 0, Record::Opened(id(1), opened("c", "ann", session_expiry, Some(will_delay))));
    state.apply(1, 1_000, Record::Ended(id(1), Ended { publishes_will: true, session_expiry, unsent: None }));
    state
}

#[test]
fn a_will_is_due_after_its_delay_or_with_the_end_of_the_session() {
    for (expiry, delay, due, ends_session) in [
        (0, 0, 1_000, true),
        (0, 9, 1_000, true),
        (5, 9, 6_000, true),
        (9, 5, 6_000, false),
        (u32::MAX, 0, 1_000, false),
    ] {
        let mut state = after_failure(expiry, delay);
        assert_eq!(steps(&state, due - 1), []);
        let step = steps(&state, due).pop().unwrap();
        assert_eq!((step.will.is_some(), step.ends_session), (true, ends_session), "{expiry} {delay}");
        step.records.into_iter().for_each(|record| _ = state.apply(2, due, record));
        let later: Vec<_> = steps(&state, u64::MAX).iter().map(|it| (it.will.is_some(), it.ends_session)).collect();
        assert_eq!(later, if expiry == 9 { vec![(false, true)] } else { vec![] }, "{expiry} {delay}");
    }
}

#[test]
fn only_a_timely_resumption_by_the_same_user_cancels_a_will() {
    let resuming = || opened("c", "ann", 9, None);
    let namesake = Some(User { name: "ann".into(), is_in_catalog: false });
    for (delay, time, next, publishes, ends_session) in [
        (5, 5_999, resuming(), false, false),
        (5, 6_000, resuming(), true, false),
        (5, 10_000, resuming(), true, true),
        (0, 500, resuming(), true, false),
        (5, 2_000, Opened { clean_start: true, ..resuming() }, true, true),
        (5, 2_000, opened("c", "bob", 9, None), true, true),
        (5, 2_000, Opened { user: namesake, ..resuming() }, true, true),
    ] {
        let mut state = after_failure(9, delay);
        state.apply(2, time, Record::Opened(id(2), next.clone()));
        assert_eq!(state.sessions.standing(id(2)), Some(Standing::Waiting));
        let step = steps(&state, time).pop().unwrap();
        assert_eq!((step.will.is_some(), step.ends_session), (publishes, ends_session), "{delay} {time} {next:?}");
        step.records.into_iter().for_each(|record| _ = state.apply(3, time, record));
        assert_eq!(
            state.sessions.standing(id(2)),
            Some(Standing::Admitted { epoch: 2, resumes: !ends_session, unsent: None, has_same_queue: !ends_session })
        );
    }
}

#[test]
fn a_takeover_waits_for_a_live_owner_until_the_timeout() {
    let mut state = State::default();
    state.apply(0, 0, Record::Opened(id(1), opened("c", "ann", 0, None)));
    state.apply(1, 5, Record::Opened(id(2), opened("c", "ann", 0, None)));
    assert_eq!(state.sessions.standing(id(1)), Some(Standing::Evicted(Eviction::TakenOver)));
    assert_eq!(steps(&state, 4 + TAKEOVER_TIMEOUT), []);
    assert_eq!(steps(&state, 5 + TAKEOVER_TIMEOUT).len(), 1);
    assert_eq!(state.sessions.steps(5, &|_| false, &|_| false).count(), 1);
}

#[test]
fn the_expiry_of_a_retained_message_never_deletes_its_successor() {
    let publication = |payload, expiry| Publication { topic: "t", payload, expiry, ..Publication::default() };
    let mut state = State::default();
    let expiring = publication(b"old", Some(Expiry { seconds: 1, since: 0 }));
    Record::retain(&expiring, id(1)).into_iter().for_each(|record| _ = state.apply(0, 0, record));
    assert!(state.retained.get("t", 999).is_some() && state.retained.get("t", 1_000).is_none());
    let deletions: Vec<Record> = state.garbage(1_000).collect();
    assert_eq!(deletions.len(), 1);
    let records = Record::retain(&publication(b"new", None), id(2)).into_iter().chain(deletions);
    records.for_each(|record| _ = state.apply(1, 1_000, record));
    assert_eq!(state.retained.get("t", 2_000).unwrap().publication().payload, b"new");

    let limit = state.retained.bytes();
    assert!(state.retained.has_room_for(&publication(b"any", None), limit));
    assert!(!state.retained.has_room_for(&publication(b"more", None), limit));
    assert!(state.retained.has_room_for(&publication(b"", None), 0));
}
