//! Proves that the tests notice broken rules. Each rule of [`Mutation`] is broken alone, and the
//! simulation, the model checker or a scenario has to fail. docs/PROOF.md contains the resulting
//! table. `WARREN_PROOF=FILE` writes it (`make proof`), and `WARREN_RULE=name` tries a single rule.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::fmt::Write;

use crate::model;
use crate::mutation::{self, Mutation};
use crate::scenarios;
use crate::sim;

/// The maximum number of simulation seeds tried for a rule.
const SEEDS: u64 = 10_000;

/// The table in docs/PROOF.md is between these two lines.
const BEGIN: &str = "<!-- rules: written by `make proof` -->\n\n";
const END: &str = "\n<!-- end of rules -->";

/// The bounds of the models in which a violation is searched for, small ones first.
const BOUNDS: [&str; 4] = [
    "messages=1,ticks=1,minimum=1",
    "messages=1,elections=1,minimum=1",
    "messages=1,elections=1",
    "messages=1,crashes=1,ticks=1,minimum=1",
];

/// The scenario that fails if the rule is broken. It is for rules whose violation is unlikely to
/// occur in the simulation and the model.
fn scenario(rule: Mutation) -> Option<(&'static str, fn())> {
    macro_rules! named {
        ($part:ident::$name:ident) => {
            Some((stringify!($name), scenarios::$part::$name as fn()))
        };
    }
    match rule {
        Mutation::CountOldCopy => named!(leading::a_report_of_an_earlier_copy_does_not_count),
        Mutation::CountForeignEpoch => named!(leading::a_durable_index_of_an_older_epoch_does_not_count),
        Mutation::VouchForDamaged => {
            named!(damaging::a_damaged_copy_leads_nothing_and_a_leader_that_finds_damage_resigns)
        }
        Mutation::MakeRoomInSync => named!(damaging::a_lost_copy_makes_room_only_once_it_does_not_count),
        Mutation::KeepUnsynced => {
            named!(receiving::a_copy_that_may_have_lost_what_it_received_does_not_count)
        }
        Mutation::CountReceived => {
            named!(receiving::what_was_received_does_not_count_where_the_disk_is_asked_for)
        }
        Mutation::LeadAgain => named!(leading::a_leader_whose_disk_stalls_resigns_for_good),
        _ => None,
    }
}

/// Breaks the rule and runs its scenario. Returns the scenario's name if it fails.
fn told(rule: Mutation) -> Option<String> {
    let (name, test) = scenario(rule)?;
    mutation::set(Some(rule));
    let failed = std::panic::catch_unwind(test).is_err();
    mutation::set(None);
    failed.then(|| format!("`{name}`"))
}

/// Breaks the rule and runs the model checker. Returns how it finds a violation, if it does.
fn modelled(rule: Mutation) -> Option<String> {
    BOUNDS.iter().find_map(|bound| {
        let verdict = model::check(&bound.parse().unwrap(), Some(rule));
        let (_, _, steps) = verdict.violation?;
        Some(format!("{} steps, {} states of `{bound}`", steps.len(), verdict.unique))
    })
}

/// A rule is tested only if the tests fail when it is broken.
#[test]
fn broken_rules_are_noticed() {
    let only = std::env::var("WARREN_RULE").ok();
    let file = std::env::var("WARREN_PROOF").ok();
    let mut table =
        "| Mutation | Section | Simulation | Model checker | Scenario |\n| --- | --- | --- | --- | --- |\n".to_owned();
    let mut missed = Vec::new();
    for rule in Mutation::REPLICA.iter().copied().filter(|rule| only.as_ref().is_none_or(|o| *o == format!("{rule:?}")))
    {
        let (section, instead) = rule.about();
        let told = told(rule);
        // A rule with a scenario does not need the simulation, unless it was asked for or the table
        // is written.
        let seeds = if told.is_some() && only.is_none() && file.is_none() { 0 } else { SEEDS };
        let simulated = sim::caught(rule, seeds).map(|(seed, what)| {
            println!("{rule:?}: seed {seed}: {}", what.lines().next().unwrap_or_default());
            format!("seed {seed}")
        });
        // The model checker takes longer. It runs for the table, and for rules that nothing else
        // notices.
        let unseen = simulated.is_none() && told.is_none();
        let modelled = if unseen || file.is_some() { modelled(rule) } else { None };
        if let Some(found) = &modelled {
            println!("{rule:?}: {found}");
        }
        if unseen && modelled.is_none() {
            missed.push(rule);
        }
        let dash = || "–".to_owned();
        let [simulated, modelled, told] = [simulated, modelled, told].map(|found| found.unwrap_or_else(dash));
        writeln!(table, "| `{rule:?}`: {instead} | {section} | {simulated} | {modelled} | {told} |").unwrap();
    }
    if let Some(file) = file {
        let page = std::fs::read_to_string(&file).unwrap_or_else(|_| [BEGIN, END].concat());
        let (before, rest) = page.split_once(BEGIN).unwrap();
        let (_, after) = rest.split_once(END).unwrap();
        std::fs::write(file, [before, BEGIN, &table, END, after].concat()).unwrap();
    }
    assert!(missed.is_empty(), "unnoticed: {missed:?}");
}
