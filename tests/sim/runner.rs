//! Runs many seeds in parallel, for a given number or time, and finds the shortest failing
//! history of one that fails.

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::world::{Mutation, World};

/// How often progress is printed.
const PROGRESS: Duration = Duration::from_secs(10);
/// The most histories that are tried to find a short one.
const TRIES: usize = 400;

/// The default number of seeds. In that many, everything that is counted must occur.
const ENOUGH: u64 = 500;

/// A count with its name.
type Count = (&'static str, fn(&World) -> u64);

/// Counts that show that the seeds really test something.
const SEEN: [Count; 13] = [
    ("turns", |world| world.turns),
    ("confirms", |world| world.oracle.confirms),
    ("deliveries", |world| world.oracle.deliveries),
    ("of them redelivered", |world| world.oracle.redeliveries),
    ("moved on", |world| world.oracle.moves),
    ("expired", |world| world.oracle.expired),
    ("dropped", |world| world.oracle.dropped),
    ("at other sites", |world| world.oracle.shared),
    ("taken back from lost ones", |world| world.oracle.taken_back),
    ("entries compacted", |world| world.oracle.compacted),
    ("leaders that may have lacked something", |world| world.oracle.takeovers),
    ("copies back that lacked nothing then", |world| world.oracle.witnessed),
    ("messages missing then", |world| world.oracle.missing),
];

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// One history, which is fully determined by these fields.
#[derive(Clone, Debug, Default)]
pub(crate) struct Case {
    pub(crate) seed: u64,
    pub(crate) mutation: Option<Mutation>,
    /// The numbers of faults that are left out.
    pub(crate) without: BTreeSet<u64>,
    /// Entries are sealed without waiting. Some seeds failed before entries waited, and replay
    /// only this way.
    pub(crate) is_prompt: bool,
}

impl Case {
    pub(crate) fn of(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Whether the policies in it may lose messages (§6.3), as in a quarter of all seeds.
    pub(crate) fn is_lossy(&self) -> bool {
        self.seed % 4 == 3
    }

    /// Whether that is because confirms only mean that all in-sync replicas have received a
    /// message (§5.7), as in a fifth of those seeds.
    pub(crate) fn is_memory(&self) -> bool {
        self.seed % 20 == 7
    }

    /// Runs the history. The error says what went wrong.
    pub(crate) fn run(&self) -> Result<World, String> {
        let mut world = World::new(self);
        world.run();
        if std::env::var_os("WARREN_TRACE").is_some() {
            world.note_shards();
            world.trace().for_each(|line| println!("{line}"));
        }
        match world.oracle.violation.take() {
            Some(what) => Err(format!("seed {}, at {} µs: {what}\n{:?}", self.seed, world.now, world.rules())),
            None => Ok(world),
        }
    }

    fn fails(&self) -> bool {
        let mut world = World::new(self);
        world.run();
        world.oracle.violation.is_some()
    }

    /// How many faults occur in the history.
    pub(crate) fn faults(&self) -> u64 {
        let mut world = World::new(self);
        world.run();
        world.faults
    }

    /// The same history with as few faults as could be found to still fail.
    pub(crate) fn shrunk(&self) -> Self {
        let mut kept: Vec<u64> = (0..self.faults()).collect();
        let (mut shortest, mut tries) = (self.clone(), 0);
        let mut size = kept.len().div_ceil(2);
        while size > 0 && tries < TRIES {
            let (mut at, before) = (0, kept.len());
            while at < kept.len() && tries < TRIES {
                tries += 1;
                let end = (at + size).min(kept.len());
                let mut shorter = shortest.clone();
                shorter.without.extend(&kept[at..end]);
                if shorter.fails() {
                    shortest = shorter;
                    kept.drain(at..end);
                } else {
                    at = end;
                }
            }
            // Once a later fault is left out, an earlier one may be needless, too.
            if size > 1 || kept.len() == before {
                size /= 2;
            }
        }
        shortest
    }

    /// What happened, without the messages between the nodes.
    fn timeline(&self) -> Vec<String> {
        let mut world = World::telling(self);
        world.run();
        let mut lines: Vec<String> = world.trace().cloned().collect();
        lines.extend(world.oracle.violation.take());
        lines
    }
}

/// The seeds that the environment asks for.
pub(crate) struct Seeds {
    range: Range<u64>,
    deadline: Option<Instant>,
}

impl Seeds {
    /// `count` seeds from 0, unless the environment says otherwise.
    pub(crate) fn from_environment(count: u64) -> Self {
        let deadline = number("WARREN_MINUTES").map(|minutes| Instant::now() + Duration::from_secs(60 * minutes));
        let from = number("WARREN_FROM").unwrap_or(0);
        let range = match (number("WARREN_SEED"), deadline) {
            (Some(seed), _) => seed..seed + 1,
            (None, Some(_)) => from..u64::MAX,
            (None, None) => from..from + number("WARREN_SEEDS").unwrap_or(count),
        };
        Self { range, deadline }
    }

    /// Checks the seeds on all cores, and returns the failures. Stops after a few of them.
    pub(crate) fn run(&self, check: impl Fn(u64) -> Result<(), String> + Sync) -> Vec<String> {
        let Range { start, end } = self.range;
        println!("seeds from {start}; replay one with WARREN_SEED=n");
        let next = AtomicU64::new(start);
        let (began, told) = (Instant::now(), AtomicU64::new(0));
        let work = || {
            let mut failures = Vec::new();
            loop {
                let late = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= end || late || failures.len() >= 5 {
                    return failures;
                }
                let result = catch_unwind(AssertUnwindSafe(|| check(seed)));
                if let Err(what) = result.unwrap_or_else(|_| Err(format!("seed {seed} panicked"))) {
                    println!("{what}");
                    failures.push(what);
                }
                let periods = (began.elapsed().as_secs() / PROGRESS.as_secs()).max(1);
                if told.fetch_max(periods, Ordering::Relaxed) < periods && periods > 1 {
                    println!("{:>6} s: {} seeds", began.elapsed().as_secs(), seed + 1 - start);
                }
            }
        };
        let failures: Vec<String> = std::thread::scope(|scope| {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        let ran = next.into_inner().min(end) - start;
        println!("about {ran} seeds in {} s, {} of them failed", began.elapsed().as_secs(), failures.len());
        failures
    }
}

/// Runs the histories that the environment asks for, and returns the failures.
pub(crate) fn run() -> Vec<String> {
    let (ran, totals) = (AtomicU64::new(0), SEEN.map(|_| AtomicU64::new(0)));
    let failures = Seeds::from_environment(ENOUGH).run(|seed| {
        let world = Case::of(seed).run()?;
        ran.fetch_add(1, Ordering::Relaxed);
        for (total, (_, seen)) in totals.iter().zip(SEEN) {
            total.fetch_add(seen(&world), Ordering::Relaxed);
        }
        Ok(())
    });
    let (ran, totals) = (ran.into_inner(), totals.map(AtomicU64::into_inner));
    let seen: Vec<String> = SEEN.iter().zip(totals).map(|((what, _), total)| format!("{total} {what}")).collect();
    println!("{}", seen.join(", "));
    let nothing = SEEN.iter().zip(totals).find(|(_, total)| *total == 0);
    assert!(ran < ENOUGH || !failures.is_empty() || nothing.is_none(), "in {ran} seeds there were no {nothing:?}");
    failures
}

/// Prints the shortest history that could be found for a failure.
pub(crate) fn tell(failure: &str) {
    let seed = failure.strip_prefix("seed ").and_then(|rest| rest.split(',').next()).and_then(|n| n.parse().ok());
    let Some(seed) = seed else { return };
    let shortest = Case::of(seed).shrunk();
    println!("the shortest history of seed {seed} that was found, without {} of its faults:", shortest.without.len());
    shortest.timeline().iter().for_each(|line| println!("{line}"));
}
