//! Differential simulation: a failover, a handover, the restart of one node, a broken link and sleep
//! must not be observable by clients of other nodes, except as latency and the `redelivered` flag.
//!
//! A seed determines a program of client operations over all queue features. The program runs once
//! undisturbed and once with those events. After each step, both runs must agree on the deliveries,
//! the answers, the dead letters, the queue's existence and its statistics.
//!
//! The seed variables of `main.rs` apply. A failing program is reduced to the steps that it needs.

mod clients;
mod play;
mod program;
mod regressions;

use std::fmt::Write;

use warren_types::mutation::{self, Mutation};

use crate::runner::Seeds;
use play::{Observation, Part, play};
use program::Program;

/// The number of programs unless the environment asks for another.
const SEEDS: u64 = 500;

/// The first step after which the two runs differ, with the undisturbed and the disturbed result.
fn difference(program: &Program) -> Option<(usize, Observation, Observation)> {
    let steps = play(program, false).into_iter().zip(play(program, true)).enumerate();
    steps.map(|(step, (calm, disturbed))| (step, calm, disturbed)).find(|(_, calm, disturbed)| calm != disturbed)
}

/// Removes steps, disturbances and rules without which the runs still differ.
fn shrink(mut program: Program) -> Program {
    // Starting over after each success would take quadratic time.
    let mut at = 0;
    while let Some(smaller) = program.smaller().into_iter().nth(at) {
        if difference(&smaller).is_some() { program = smaller } else { at += 1 }
    }
    program
}

fn report(seed: u64) -> Option<String> {
    let program = Program::of(seed);
    let (step, ..) = difference(&program)?;
    let program = shrink(Program { steps: program.steps[..=step].to_vec(), ..program });
    let (step, calm, disturbed) = difference(&program)?;
    let mut text = format!("seed {seed}: {:?}\n", program.queue);
    for (number, step) in program.steps.iter().enumerate() {
        writeln!(text, "  {number}: {:?} {:?}", step.operation, step.disturbances).unwrap();
    }
    Some(format!("{text}  after step {step}\n    undisturbed: {calm:?}\n    disturbed:   {disturbed:?}"))
}

#[test]
fn disturbances_are_not_observable() {
    let failures = Seeds::from_environment(SEEDS).run(|seed| report(seed).map_or(Ok(()), Err));
    assert!(failures.is_empty(), "{} seeds differ", failures.len());
}

/// The comparison is worthless unless the programs reach every kind of result.
#[test]
fn programs_cover_all_results() {
    let seen: Vec<Observation> = (0..50).flat_map(|seed| play(&Program::of(seed), true)).collect();
    let text = format!("{seen:?}");
    let kinds = ["Delivered", "Confirmed", "Refused", "Empty", "Counted", "Expired", "MaxLength", "DeliveryLimit"];
    for kind in kinds.into_iter().chain([
        "Rejected",
        "Drained",
        "Purged",
        "statistics: None",
        "deferred: 1",
        "group: Some",
        "sole_consumer: Some",
    ]) {
        assert!(text.contains(kind), "no program results in {kind}");
    }
}

/// The part of the first differing observation that a mutation must affect.
fn expected(rule: Mutation) -> Part {
    match rule {
        Mutation::ForgetNotes => Part::Gauges,
        Mutation::ForgetUsage => Part::Existence,
        Mutation::ForgetStanding => Part::SoleConsumer,
        Mutation::ForgetCounters => Part::Counters,
        Mutation::ForgetTurns | Mutation::ForgetPurges | Mutation::RefuseEarly => Part::Clients,
        _ => panic!("{rule:?} declares no effect"),
    }
}

#[test]
fn broken_rules_are_observable() {
    for &rule in Mutation::OBSERVABLE {
        let part = expected(rule);
        let exposes = |seed: &u64| {
            difference(&Program::of(*seed)).is_some_and(|(_, calm, disturbed)| calm.differs_in(&disturbed, part))
        };
        let caught = mutation::with(rule, || (0..SEEDS).find(exposes));
        println!("{rule:?}: seed {caught:?}");
        assert!(caught.is_some(), "{rule:?} never changes {part:?}");
    }
}
