//! Which parts are killed, and when: always the same for the same seed.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

/// The time between two kills, and how long what was killed stays down.
const BETWEEN: std::ops::Range<Duration> = Duration::from_millis(500)..Duration::from_millis(1500);
const DOWN: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(1500);

/// One kill.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Kill {
    /// Which part.
    pub(crate) place: usize,
    /// How long it stays down.
    pub(crate) down: Duration,
    /// The time until the next one.
    pub(crate) pause: Duration,
}

/// All kills, without end. Each round has one of every kind, so that a short run has all of them.
pub(crate) struct Kills {
    random: StdRng,
    /// The places of each kind's parts.
    kinds: Vec<Vec<usize>>,
    round: Vec<usize>,
}

impl Kills {
    /// `parts` are the kinds of all parts.
    pub(crate) fn new(seed: u64, parts: &[&str]) -> Self {
        let mut kinds: Vec<(&str, Vec<usize>)> = Vec::new();
        for (place, part) in parts.iter().enumerate() {
            match kinds.iter_mut().find(|(kind, _)| kind == part) {
                Some((_, places)) => places.push(place),
                None => kinds.push((part, vec![place])),
            }
        }
        let kinds = kinds.into_iter().map(|(_, places)| places).collect();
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
        let places = self.kinds.get(self.round.pop()?)?;
        let place = *places.get(self.random.random_range(0..places.len()))?;
        Some(Kill { place, down: self.random.random_range(DOWN), pause: self.random.random_range(BETWEEN) })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const PARTS: [&str; 6] = ["postgres", "node", "node", "node", "consumer", "consumer"];

    #[test]
    fn a_seed_chooses_the_kills() {
        let kills = |seed| Kills::new(seed, &PARTS).take(30).collect::<Vec<_>>();
        assert_eq!(kills(1), kills(1));
        assert_ne!(kills(1), kills(2));
    }

    #[test]
    fn every_round_has_every_kind_and_in_time_every_part() {
        let places = Vec::from_iter(Kills::new(1, &PARTS).take(60).map(|kill| kill.place));
        for round in places.chunks(3) {
            assert_eq!(BTreeSet::from_iter(round.iter().map(|place| PARTS[*place])).len(), 3, "{round:?}");
        }
        assert_eq!(BTreeSet::from_iter(places).len(), PARTS.len());
    }
}
