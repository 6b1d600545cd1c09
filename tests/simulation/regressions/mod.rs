//! Stored histories at the limits of the guarantees, which the oracle must accept.

use crate::history::{Fault, History};
use crate::runner::play;
use crate::world::World;

fn parse(text: &str) -> History {
    warren_history::from_text(text).unwrap()
}

/// An earlier holder acknowledges a message that is on its way to a frozen node, and the queue then fails over.
#[test]
fn a_delivery_in_transit_may_arrive_after_its_settle_and_a_failover() {
    let history = parse(include_str!("settled_in_transit.json"));
    let world = play(&history).unwrap_or_else(|violation| panic!("{violation}"));
    assert!(world.oracle.overtaken > 0, "no delivery arrives that late");
    // With this timing, the successor commits the entry with the acknowledgement.
    play(&History { jitter: 326, ..history }).unwrap_or_else(|violation| panic!("{violation}"));
}

/// The only intact copy of an entry is in a replica that node 3 retains after a move.
#[test]
fn a_retained_replica_repairs_the_last_copy_once_its_node_is_listed_again() {
    let mut history = parse(include_str!("retained_entry.json"));
    history.faults.push((4_000, Fault::Policy(history.policy.clone())));
    let mut world = World::new(&history);
    world.run_until(3_900);
    assert!(world.is_beyond_guarantees(), "the queue has recovered without the first policy");
    world.run_until(4_900);
    world.run();
    assert!(world.oracle.violation.is_none() && !world.counts.is_cut_short, "{:?}", world.oracle.violation);
}
