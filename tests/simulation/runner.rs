//! Runs many seeds in parallel, for a given number or time, and finds the shortest failing
//! history of one that fails.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::generator::{Family, generate};
use crate::history::History;
use crate::violation::Violation;
use crate::world::World;

/// How often progress is printed.
const PROGRESS: Duration = Duration::from_secs(10);

/// The default number of seeds. In that many, everything that is counted must occur.
const ENOUGH: u64 = 500;

/// A count with its name.
type Count = (&'static str, fn(&World) -> u64);

/// Counts that show that the seeds really test something.
const SEEN: [Count; 21] = [
    ("runs cut short", |world| world.counts.is_cut_short.into()),
    ("turns", |world| world.counts.turns),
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
    ("restarts from a stored catalog", |world| world.counts.restarts),
    ("replicas moved", |world| world.counts.retired),
    ("rebuilds on other nodes", |world| world.counts.evacuations),
    ("impairments", |world| world.counts.impairments),
    ("corrupt entries", |world| world.counts.corruptions),
    ("lost tails", |world| world.counts.lost_tails),
    ("runs with a restart, a move and damage", |World { counts, .. }| {
        u64::from(counts.restarts > 0 && counts.retired > 0 && counts.corruptions + counts.lost_tails > 0)
    }),
];

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// Runs one history.
pub(crate) fn play(history: &History) -> Result<World, Violation> {
    let mut world = World::new(history);
    world.run();
    if std::env::var_os("WARREN_TRACE").is_some() {
        world.note_shards();
        world.trace().for_each(|line| println!("{line}"));
    }
    match world.oracle.violation.take() {
        Some(violation) => Err(violation.at(format!("at {} µs", world.now))),
        None => Ok(world),
    }
}

/// Prints the events of a history, without the messages between the nodes.
pub(crate) fn print_events(history: &History) {
    let mut world = World::telling(history);
    world.run();
    world.trace().for_each(|line| println!("{line}"));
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
        let began = Instant::now();
        let told = AtomicU64::new(0);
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
    let ran = AtomicU64::new(0);
    let totals = SEEN.map(|_| AtomicU64::new(0));
    let failures = Seeds::from_environment(ENOUGH).run(|seed| {
        let world = play(&generate(seed, Family::of(seed))).map_err(|violation| format!("seed {seed}, {violation}"))?;
        ran.fetch_add(1, Ordering::Relaxed);
        for (total, (_, seen)) in totals.iter().zip(SEEN) {
            total.fetch_add(seen(&world), Ordering::Relaxed);
        }
        Ok(())
    });
    let ran = ran.into_inner();
    let totals = totals.map(AtomicU64::into_inner);
    let seen: Vec<String> = SEEN.iter().zip(totals).map(|((what, _), total)| format!("{total} {what}")).collect();
    println!("{}", seen.join(", "));
    assert!(ran < ENOUGH || totals[0] < ran / 5, "{} of {ran} runs were cut short", totals[0]);
    let nothing = SEEN.iter().zip(totals).skip(1).find(|(_, total)| *total == 0);
    assert!(ran < ENOUGH || !failures.is_empty() || nothing.is_none(), "in {ran} seeds there were no {nothing:?}");
    failures
}

/// Prints the shortest history that could be found for a failure.
pub(crate) fn tell(failure: &str) {
    let seed = failure.strip_prefix("seed ").and_then(|rest| rest.split(',').next()).and_then(|n| n.parse().ok());
    let Some(seed) = seed else { return };
    let history = generate(seed, Family::of(seed));
    let kind = |history: &History| {
        // A history without one of its nodes is invalid, and panics.
        catch_unwind(|| play(history).err()).ok().flatten().map(|violation| violation.kind)
    };
    let original = kind(&history);
    let shortest = warren_history::shrink(history, |smaller| (kind(&smaller) == original).then_some(smaller));
    print_events(&shortest);
    println!("the shortest history of seed {seed}; replay it with WARREN_HISTORY=FILE");
    println!("{}", warren_history::to_text(&shortest));
}
