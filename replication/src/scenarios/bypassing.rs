//! A leader's treatment of slow mirrors (§4.4, §6.13).

use super::*;
use crate::replica::MirrorState;

const SECOND: u64 = 1_000_000;

/// A leader with `min-in-sync` 1, whose mirrors have not reported its entries 2 and 3.
fn leader(isr: &[u64], floor: u32) -> Harness {
    let mut leader = Harness::leader(isr, 1);
    leader.replica.set_bypass(Vec::new(), floor);
    isr[1..].iter().for_each(|mirror| _ = leader.durable(*mirror, 1, 1));
    leader.propose(publish(1, 0, &[1]));
    leader.propose(publish(1, 1, &[2]));
    leader.persist();
    leader
}

#[test]
fn overdue_mirrors_leave_only_down_to_the_floor() {
    for (floor, reported, proposals) in [(1, 2, vec![vec![A]]), (2, 2, vec![]), (2, 3, vec![vec![A, B]])] {
        let mut leader = leader(&[A, B, C], floor);
        leader.durable(B, 1, reported);
        assert_eq!(proposed(&leader.pass(2 * SECOND)), proposals);
    }
}

#[test]
fn the_last_spare_copy_leaves_if_it_stalls_or_is_unreachable() {
    let mut stalling = leader(&[A, B], 2);
    assert_eq!(proposed(&stalling.pass(4 * SECOND)).len(), 0);
    stalling.durable(B, 1, 2);
    assert_eq!(proposed(&stalling.pass(4 * SECOND)).len(), 0);
    assert_eq!(proposed(&stalling.pass(SECOND)), [[A]]);

    let mut cut = leader(&[A, B], 2);
    cut.step(Event::LinkDown(NodeId(B)));
    assert_eq!(proposed(&cut.pass(Settings::default().link_timeout)), [[A]]);
}

#[test]
fn a_slow_mirror_that_is_needed_rejoins_under_steady_load() {
    for (floor, rejoins) in [(1, false), (2, true)] {
        let mut leader = leader(&[A], floor);
        let is_proposed = (4..10).any(|index| {
            leader.pass(SECOND * 3 / 4);
            leader.propose(publish(1, index - 2, &[index - 1]));
            leader.persist();
            !proposed(&leader.durable(B, 1, index - 2)).is_empty()
        });
        assert_eq!(is_proposed, rejoins);
    }
}

#[test]
fn an_avoided_mirror_is_reported_as_bypassed_only_while_it_keeps_up() {
    let mut leader = leader(&[A], 1);
    leader.replica.set_bypass(vec![process(B)], 1);
    let state = |leader: &Harness| leader.replica.mirrors(leader.now)[0].state;
    leader.durable(B, 1, 2);
    assert_eq!(state(&leader), MirrorState::Bypassed);
    leader.now = leader.now.plus_micros(2 * SECOND);
    assert_eq!(state(&leader), MirrorState::CatchingUp);
}
