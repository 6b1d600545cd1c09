//! The kill schedule, which is deterministic for a seed.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

/// The interval between kills, and the downtime of a killed process.
const INTERVAL: std::ops::Range<Duration> = Duration::from_millis(500)..Duration::from_millis(1500);
const DOWNTIME: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(1500);

/// One kill.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Kill {
    /// The index of the process.
    pub(crate) index: usize,
    /// How long it stays down.
    pub(crate) down: Duration,
    /// The time until the next kill.
    pub(crate) pause: Duration,
}

/// An endless schedule. Each round kills one process of every kind, so that short runs cover all kinds.
pub(crate) struct Kills {
    random: StdRng,
    /// The process indices of each kind.
    kinds: Vec<Vec<usize>>,
    round: Vec<usize>,
}

impl Kills {
    /// `processes` lists the kind of each process.
    pub(crate) fn new(seed: u64, processes: &[&str]) -> Self {
        let mut kinds: Vec<(&str, Vec<usize>)> = Vec::new();
        for (index, process) in processes.iter().enumerate() {
            match kinds.iter_mut().find(|(kind, _)| kind == process) {
                Some((_, indices)) => indices.push(index),
                None => kinds.push((process, vec![index])),
            }
        }
        let kinds = kinds.into_iter().map(|(_, indices)| indices).collect();
        Self { random: StdRng::seed_from_u64(seed), kinds, round: Vec::new() }
    }
}

impl Iterator for Kills {
    type Item = Kill;

    fn next(&mut self) -> Option<Kill> {
        if self.round.is_empty() {
            self.round = (0..self.kinds.len()).collect();
            self.round.shuffle(&mut self.random);
        }
        let indices = self.kinds.get(self.round.pop()?)?;
        let index = *indices.get(self.random.random_range(0..indices.len()))?;
        Some(Kill { index, down: self.random.random_range(DOWNTIME), pause: self.random.random_range(INTERVAL) })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const PROCESSES: [&str; 6] = ["postgres", "node", "node", "node", "consumer", "consumer"];

    #[test]
    fn a_seed_chooses_the_kills() {
        let kills = |seed| Kills::new(seed, &PROCESSES).take(30).collect::<Vec<_>>();
        assert_eq!(kills(1), kills(1));
        assert_ne!(kills(1), kills(2));
    }

    #[test]
    fn each_round_covers_all_kinds_and_every_process_is_eventually_killed() {
        let indices = Vec::from_iter(Kills::new(1, &PROCESSES).take(60).map(|kill| kill.index));
        for round in indices.chunks(3) {
            assert_eq!(BTreeSet::from_iter(round.iter().map(|index| PROCESSES[*index])).len(), 3, "{round:?}");
        }
        assert_eq!(BTreeSet::from_iter(indices).len(), PROCESSES.len());
    }
}
