//! Checks that a stored history exposes its mutation, and records histories that do.
//!
//! A change of the product can shift the timing of a run, so that the stored jitter misses the mutation. Other jitters
//! are then tried with the same configuration and faults. If all of them miss, the test fails. `WARREN_RECORD=1`
//! updates the file instead: with a jitter that works, or else with a new history from the generator's seeds, starting
//! at `WARREN_FROM`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use crate::{History, Violation, file, shrink};

/// The number of jitters that are tried before a history counts as outdated.
const JITTERS: u64 = 1_000;
/// The number of seeds that a recording searches, unless `WARREN_SEEDS` sets another.
const SEEDS: u64 = 20_000;
/// A removal that changes the run is kept only if two of this many jitters still expose the mutation.
const SAMPLE: u64 = 8;

/// One mutation of one simulator.
pub struct Proof<'a, H, K> {
    /// The directory of the simulator's histories.
    pub directory: &'a str,
    /// The name of the mutation, and of its file.
    pub name: String,
    /// The violations that the mutation must cause. Other violations and panics do not count.
    pub expected: &'a [K],
    /// Derives a history from a seed. Only a recording calls it.
    pub generate: &'a dyn Fn(u64) -> H,
    /// Runs a history with the mutation.
    pub mutated: &'a dyn Fn(&H) -> Outcome<K>,
    /// Runs a history without the mutation.
    pub intact: &'a dyn Fn(&H) -> Outcome<K>,
}

type Outcome<K> = Result<(), Violation<K>>;

/// Counts the outcomes of the runs that missed the mutation.
type Misses = BTreeMap<String, u64>;

impl<H: History, K: Debug + PartialEq> Proof<'_, H, K> {
    /// Panics unless the stored history causes an expected violation with the mutation, and none without it.
    pub fn check(&self) {
        if std::env::var_os("WARREN_RECORD").is_some() {
            let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
            let from = number("WARREN_FROM").unwrap_or(0);
            self.record(from..from + number("WARREN_SEEDS").unwrap_or(SEEDS));
        }
        match self.verify() {
            Ok(violation) => println!("{}: {violation}", self.name),
            Err(error) => panic!("{}: {error}", self.path().display()),
        }
    }

    fn path(&self) -> PathBuf {
        Path::new(self.directory).join(&self.name).with_extension("json")
    }

    fn verify(&self) -> Result<Violation<K>, String> {
        let (history, violation) =
            self.replay().map_err(|error| format!("{error}; record it with `make histories RULE={}`", self.name))?;
        match (self.intact)(&history) {
            Ok(()) => Ok(violation),
            Err(violation) => Err(format!("fails without the mutation: {violation}\n{}", file::to_text(&history))),
        }
    }

    /// The stored history with a jitter that exposes the mutation.
    fn replay(&self) -> Result<(H, Violation<K>), String> {
        let stored: H = file::read(&self.path())?;
        let others = (0..JITTERS).map(|jitter| stored.with_jitter(jitter));
        self.first_exposing(std::iter::once(stored.clone()).chain(others))
    }

    fn first_exposing(&self, histories: impl Iterator<Item = H>) -> Result<(H, Violation<K>), String> {
        let mut misses = Misses::new();
        for history in histories {
            match self.expose(&history) {
                Ok(violation) => {
                    if !misses.is_empty() {
                        println!("{}: exposed after these other outcomes: {misses:?}", self.name);
                    }
                    return Ok((history, violation));
                }
                Err(outcome) => *misses.entry(outcome).or_default() += 1,
            }
        }
        Err(format!("no run causes one of {:?}; the outcomes were {misses:?}", self.expected))
    }

    /// The expected violation, or the name of what happened instead.
    fn expose(&self, history: &H) -> Result<Violation<K>, String> {
        match catch_unwind(AssertUnwindSafe(|| (self.mutated)(history))) {
            Ok(Err(violation)) if self.expected.contains(&violation.kind) => Ok(violation),
            Ok(Err(violation)) => Err(format!("{:?}", violation.kind)),
            Ok(Ok(())) => Err("no violation".to_owned()),
            Err(_) => Err("panic".to_owned()),
        }
    }

    fn record(&self, seeds: std::ops::Range<u64>) {
        let history = self.replay().map(|(history, _)| history).unwrap_or_else(|_| {
            let found = self.first_exposing(seeds.map(self.generate));
            let (history, violation) = found.unwrap_or_else(|error| panic!("{}: {error}", self.name));
            self.shrunk(history, violation)
        });
        std::fs::write(self.path(), file::to_text(&history)).expect("the directory of histories is writable");
    }

    /// Shrinks a history, but not so far that it exposes the mutation only by luck.
    fn shrunk(&self, history: H, mut last: Violation<K>) -> H {
        // If the whole history needs luck, a sample of a smaller one would succeed only by chance.
        let is_reliable = (0..SAMPLE).any(|jitter| self.expose(&history.with_jitter(jitter)).is_ok());
        shrink(history, |smaller| {
            let (smaller, violation) = match self.expose(&smaller) {
                Ok(violation) if violation == last => (smaller, violation),
                _ if !is_reliable => return None,
                _ => {
                    let sample = (0..SAMPLE).map(|jitter| smaller.with_jitter(jitter));
                    sample.filter_map(|other| self.expose(&other).ok().map(|found| (other, found))).nth(1)?
                }
            };
            catch_unwind(AssertUnwindSafe(|| (self.intact)(&smaller))).ok()?.ok()?;
            last = violation;
            Some(smaller)
        })
    }
}

/// Panics unless exactly the `required` mutations are declared, and each file in `directory` belongs to one of them.
pub fn check_declarations<M: Debug, K>(directory: &str, declared: &[(M, &[K])], required: impl Iterator<Item = M>) {
    let declared: BTreeSet<String> = declared.iter().map(|(mutation, _)| format!("{mutation:?}.json")).collect();
    assert_eq!(declared, required.map(|mutation| format!("{mutation:?}.json")).collect());
    let files = std::fs::read_dir(directory).expect("the directory of histories exists").flatten();
    assert_eq!(declared, files.map(|file| file.file_name().to_string_lossy().into_owned()).collect());
}

#[cfg(test)]
mod tests;
