//! Proves that the simulation notices mistakes: each rule of the shards is broken by itself, and
//! that must be noticed. `WARREN_PROOF=FILE` writes the table of docs/PROOF.md (`make proof`).
//! `WARREN_RULE=name` tries one rule, which may also be one of the replicas', and `WARREN_RULE=all`
//! includes the rules that take many seeds.

use std::fmt::Write;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};

use warren_replication::mutation::{self, Mutation};

use crate::runner::Case;

/// The most seeds that are tried for a rule.
const SEEDS: u64 = 20_000;

/// Rules of the replicas that do harm only in clusters.
const OF_REPLICAS: [Mutation; 2] = [Mutation::LeadAgain, Mutation::CountOldCopy];

/// Rules that do harm so rarely that finding a seed takes minutes.
const RARE: [Mutation; 5] = [
    Mutation::ServeBeforeInherited,
    Mutation::CountForeignReturn,
    Mutation::HandOutUnleased,
    Mutation::CountOldCopy,
    Mutation::LeadAgain,
];

/// The table in docs/PROOF.md is between these.
const BEGIN: &str = "<!-- clusters: written by `make proof` -->\n\n";
const END: &str = "\n<!-- end of clusters -->";

/// The first seed in which the broken rule does harm, and the report of it.
fn caught(rule: Mutation) -> Option<(u64, String)> {
    mutation::set(Some(rule));
    let caught = (0..SEEDS).find_map(|seed| {
        // With a broken rule the product may contradict itself, and panic.
        let told = catch_unwind(|| Case::of(seed).run().err()).unwrap_or_else(|_| Some("a panic".to_owned()));
        told.map(|what| (seed, what))
    });
    mutation::set(None);
    caught
}

/// A rule that can be broken without notice is not tested.
#[test]
fn broken_rules_are_noticed() {
    let only = std::env::var("WARREN_RULE").ok();
    let file = std::env::var("WARREN_PROOF").ok();
    let of_clusters = Mutation::SHARD.iter().copied().chain(OF_REPLICAS);
    let rules: Vec<Mutation> = match only.as_deref() {
        None if file.is_none() => of_clusters.filter(|rule| !RARE.contains(rule)).collect(),
        None | Some("all") => of_clusters.collect(),
        Some(only) => {
            let all = Mutation::SHARD.iter().chain(Mutation::REPLICA).copied();
            all.filter(|rule| format!("{rule:?}") == only).collect()
        }
    };
    let next = AtomicUsize::new(0);
    let work = || {
        let mut found = Vec::new();
        while let Some(rule) = rules.get(next.fetch_add(1, Ordering::Relaxed)) {
            let caught = caught(*rule);
            println!("{rule:?}: {}", caught.as_ref().map_or("not noticed", |(_, what)| what.lines().next().unwrap()));
            found.push((*rule, caught.map(|(seed, _)| seed)));
        }
        found
    };
    let mut found: Vec<_> = std::thread::scope(|scope| {
        let threads = [scope.spawn(work), scope.spawn(work)];
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    found.sort_by_key(|(rule, _)| rules.iter().position(|listed| listed == rule));
    if let Some(file) = file {
        let mut table = "| Mutation | Section | First failing seed |\n| --- | --- | --- |\n".to_owned();
        for (rule, seed) in &found {
            let (section, instead) = rule.about();
            let seed = seed.map_or("–".to_owned(), |seed| seed.to_string());
            writeln!(table, "| `{rule:?}`: {instead} | {section} | {seed} |").unwrap();
        }
        let page = std::fs::read_to_string(&file).unwrap();
        let (before, rest) = page.split_once(BEGIN).unwrap();
        let (_, after) = rest.split_once(END).unwrap();
        std::fs::write(file, [before, BEGIN, &table, END, after].concat()).unwrap();
    }
    let missed: Vec<_> = found.iter().filter(|(_, seed)| seed.is_none()).collect();
    assert!(!found.is_empty() && missed.is_empty(), "unnoticed: {missed:?}");
}
