//! Evens out disk use and traffic. A heavy queue trades places with a light one, so the numbers of replicas
//! and leaders stay as they are.

use super::super::load::NEGLIGIBLE;
use super::{Measures, Planner, Role};

/// A node within this fraction of the mean needs no moves.
const TOLERANCE: f64 = 0.1;
/// A trade must shift at least this fraction of the mean to be worth its moves.
const MIN_SHIFT: f64 = 0.01;
/// How many of a node's heaviest queues are considered, and how many partners for each.
const MAX_HEAVY: usize = 128;
const MAX_PARTNERS: usize = 32;
/// How many of a node's lightest queues are searched for partners.
const MAX_SEARCHED: usize = 2_048;
/// The number of the lightest nodes with which a node tries to trade.
const MAX_TARGETS: usize = 8;

/// The balancing of one measure.
struct Levelling {
    role: Role,
    measure: usize,
    mean: Measures,
    /// The movable queues of each node, lightest first.
    queues: Vec<Vec<usize>>,
}

impl Planner {
    pub(super) fn level_weights(&mut self, role: Role) {
        let mean = self.mean_weight(role);
        for (measure, negligible) in [NEGLIGIBLE.bytes, NEGLIGIBLE.rate].into_iter().enumerate() {
            // Leading a queue takes no disk space.
            if role == Role::Leader && measure == 0 {
                continue;
            }
            let mean = if role == Role::Leader { [0.0, mean[1]] } else { mean };
            let mut levelling = Levelling { role, measure, mean, queues: Vec::new() };
            let mut sources: Vec<usize> = self.available().collect();
            loop {
                let load = |host: &usize| self.hosts[*host].weights[role as usize][measure];
                let Some(from) = sources.iter().copied().max_by(|a, b| load(a).total_cmp(&load(b))) else { break };
                let is_outside_tolerance =
                    |host: &usize| (load(host) - mean[measure]).abs() > mean[measure] * TOLERANCE;
                let is_lighter = |to: &usize| {
                    load(&from) - load(to) > negligible as f64
                        && (is_outside_tolerance(&from) || is_outside_tolerance(to))
                };
                let mut targets: Vec<usize> = self.available().filter(is_lighter).collect();
                if targets.is_empty() || load(&from) <= mean[measure] {
                    break;
                }
                targets.sort_by(|a, b| load(a).total_cmp(&load(b)));
                if levelling.queues.is_empty() {
                    levelling.queues = self.by_weight(role, measure);
                }
                match targets.into_iter().take(MAX_TARGETS).find_map(|to| self.find_trade(&levelling, from, to)) {
                    Some((heavy, light, to)) => {
                        self.shift(role, heavy, from, to);
                        self.shift(role, light, to, from);
                    }
                    None => sources.retain(|host| *host != from),
                }
            }
        }
    }

    fn by_weight(&self, role: Role, measure: usize) -> Vec<Vec<usize>> {
        let weight = |item: &usize| self.items[*item].weight[measure];
        let mut lists = self.movable(role);
        lists.iter_mut().for_each(|items| items.sort_by(|a, b| weight(a).total_cmp(&weight(b))));
        lists
    }

    /// The best pair of queues for two nodes to trade, and the lighter node.
    fn find_trade(&self, levelling: &Levelling, from: usize, to: usize) -> Option<(usize, usize, usize)> {
        let Levelling { role, measure, mean, ref queues } = *levelling;
        let light = queues[to].iter().copied().filter(|item| self.items[*item].holds(role, to)).take(MAX_SEARCHED);
        let mut light: Vec<usize> = light.filter(|item| self.is_allowed(role, *item, to, from)).collect();
        light.sort_by_key(|item| !self.items[*item].held(role, from));
        light.truncate(MAX_PARTNERS);
        let heavy = queues[from].iter().rev().copied().filter(|item| self.is_allowed(role, *item, from, to));
        let pairs = heavy.take(MAX_HEAVY).flat_map(|heavy| light.iter().map(move |light| (heavy, *light)));
        let scored = pairs.filter_map(|(heavy, light)| {
            let a = &self.items[heavy];
            let b = &self.items[light];
            let shifted = |measure: usize| a.weight[measure] - b.weight[measure];
            // Half of the reduction in the sum of the squared loads. It is positive for every accepted trade, so the
            // loop terminates.
            let gain = |measure: usize| {
                let gap =
                    self.hosts[from].weights[role as usize][measure] - self.hosts[to].weights[role as usize][measure];
                if mean[measure] > 0.0 {
                    shifted(measure) * (gap - shifted(measure)) / mean[measure].powi(2)
                } else {
                    0.0
                }
            };
            let is_worthwhile = shifted(measure) >= mean[measure] * MIN_SHIFT
                && gain(measure).min(gain(0) + gain(1)) >= MIN_SHIFT * TOLERANCE / 2.0
                && (a.group.is_none() || a.group != b.group);
            let moves = 3 - u8::from(a.held(role, to)) - u8::from(b.held(role, from));
            is_worthwhile.then(|| ((gain(0) + gain(1)) / f64::from(moves), heavy, light))
        });
        scored.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, heavy, light)| (heavy, light, to))
    }
}
