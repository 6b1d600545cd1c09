//! Model checking of the protocol with stateright. Within a stated bound, it covers every interleaving of three
//! replicas, their disks, the network and the catalog. The simulation samples long histories at random, whereas the
//! model checker explores all short ones.
//!
//! `WARREN_MODEL=messages=2,elections=1,…` checks other bounds (separated by `;`), and
//! `WARREN_MODEL=large` checks all of [`LARGE`] (`make model`).

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

pub(crate) mod bound;
mod recipients;
mod state;
mod steps;

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::sim::violation::Kind;
use bound::Bound;
use state::{Guarantee, State};
use steps::Step;
use warren_types::mutation::Mutation;

/// The protocol within a bound, with or without a broken rule.
#[derive(Clone, Debug)]
pub(crate) struct Protocol {
    bound: Bound,
    mutation: Option<Mutation>,
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::settled(&self.bound)]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        state.steps(&self.bound, steps);
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        // The mutation is set per thread, and the checker has several threads.
        warren_types::mutation::set(self.mutation);
        state.take(&self.bound, &step)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("every electable member has all committed entries", |_, state: &State| {
                state.violated_guarantee() != Some(Guarantee::Kept)
            }),
            Property::always("an epoch has one leader, and it has everything committed", |_, state: &State| {
                state.violated_guarantee() != Some(Guarantee::Leader)
            }),
            Property::always("entries are committed once, in order and permanently", |_, state: &State| {
                state.violated_guarantee() != Some(Guarantee::Committed)
            }),
            Property::always("replicas apply only committed entries", |_, state: &State| {
                state.violated_guarantee() != Some(Guarantee::Applied)
            }),
            Property::always("a takeover costs no more than max-lag allows, and was reported", |_, state: &State| {
                state.violated_guarantee() != Some(Guarantee::Bounded)
            }),
            Property::always("reported entries survive a power loss", |_, state: &State| {
                state.violated_guarantee() != Some(Guarantee::Answered)
            }),
            Property::always("no replica detects a violated invariant", |_, state: &State| {
                state.violated_guarantee() != Some(Guarantee::Broken)
            }),
        ]
    }
}

/// The result of a check.
pub(crate) struct Verdict {
    pub(crate) unique: usize,
    depth: usize,
    seconds: f64,
    /// The violated property, the details, and the steps that led to the violation.
    pub(crate) violation: Option<(&'static str, String, Vec<Step>)>,
}

pub(crate) fn check(bound: &Bound, mutation: Option<Mutation>) -> Verdict {
    let begun = Instant::now();
    let protocol = Protocol { bound: bound.clone(), mutation };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let checker = protocol.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let violation = checker.discoveries().into_iter().next().map(|(property, path)| {
        let what = path.last_state().violation().unwrap_or_default();
        (property, what, path.into_actions())
    });
    Verdict {
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        seconds: begun.elapsed().as_secs_f64(),
        violation,
    }
}

/// Panics with the shortest sequence of steps that violates a guarantee, if there is one.
fn holds(bound: &Bound) {
    let verdict = check(bound, None);
    if let Some((property, what, steps)) = verdict.violation {
        let trace: Vec<_> = steps.iter().map(|step| format!("  {step}")).collect();
        panic!("within {bound}: {property}: {what}\n{}", trace.join("\n"));
    }
    println!("{bound}: {} states, {} steps deep, {:.1} s", verdict.unique, verdict.depth, verdict.seconds);
}

/// The bounds of every ordinary test run. They take about half a minute.
const SMALL: [&str; 6] = [
    "messages=2,crashes=1,overtakes=1,doubles=1",
    "messages=1,elections=1",
    "messages=1,elections=1,minimum=1",
    "messages=1,crashes=1,ticks=1,minimum=1",
    "messages=1,crashes=1,disks=1,minimum=1",
    // A primary and a trailing backup.
    "messages=2,elections=2,minimum=1,lag=1,nodes=2",
];

/// The bounds of `make model`.
const LARGE: [&str; 5] = [
    "messages=1,elections=1,overtakes=1",
    "messages=2,elections=1",
    "messages=1,elections=1,crashes=1",
    "messages=2,elections=1,crashes=1,minimum=1,lag=1,nodes=2",
    "messages=1,elections=1,minimum=1,lag=1",
];

#[test]
fn promises_hold_in_every_interleaving() {
    let bounds: Vec<String> = match std::env::var("WARREN_MODEL").as_deref() {
        Err(_) => SMALL.map(str::to_owned).into(),
        Ok("large") => LARGE.map(str::to_owned).into(),
        Ok(bounds) => bounds.split(';').map(str::to_owned).collect(),
    };
    for bound in bounds {
        holds(&bound.parse().unwrap());
    }
}

/// Checks that the oracle detects broken rules of plans that allow loss.
#[test]
fn excessive_loss_in_a_takeover_is_detected() {
    let bound: Bound = "messages=2,elections=1,minimum=1,lag=1,nodes=2".parse().unwrap();
    for (mutation, kind) in [(Mutation::IgnoreLag, Kind::ExcessLoss), (Mutation::NoGap, Kind::OffsetReused)] {
        let violation = check(&bound, Some(mutation)).violation.map(|(_, what, _)| what).unwrap_or_default();
        assert!(violation.starts_with(&format!("{kind:?}:")), "{mutation:?} causes {violation:?}");
    }
    assert!(check(&bound, None).violation.is_none());
}
