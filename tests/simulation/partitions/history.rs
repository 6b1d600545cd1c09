//! The input of a run, and its generator. Nodes and clients count from 0.

use serde::{Deserialize, Serialize};
use warren_history::Rng;

use super::clients::CLIENTS;
use crate::cluster::{MS, NODES};

const ROUNDS: u64 = 150;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct History {
    /// Seeds the delays and the operations of the clients.
    pub(super) jitter: u64,
    /// Each step with the pause after it, in microseconds.
    pub(super) steps: Vec<(Step, u64)>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// One operation of this client.
    Act(usize),
    AddPartitions(u32),
    SlowCatalog {
        node: usize,
        ms: u64,
    },
    /// Skipped while a node is down.
    Crash {
        node: usize,
        ms: u64,
    },
    /// Breaks the link to the next node.
    BreakLink(usize),
    HandOver {
        partition: u16,
        to: usize,
    },
    LoseLease(usize),
}

impl warren_history::History for History {
    fn with_jitter(&self, jitter: u64) -> Self {
        Self { jitter, ..self.clone() }
    }
}

pub(super) fn generate(seed: u64) -> History {
    let mut rng = Rng::new(seed);
    let mut steps = Vec::new();
    let mut count = 1;
    // Half of the runs have no crashes, and so must not deliver any acknowledged message again.
    let has_crashes = seed % 2 == 1;
    for _ in 0..ROUNDS {
        let node = rng.below(NODES as u64) as usize;
        match rng.below(100) {
            0..3 if count < 8 => {
                // Publishes of a node that lags are routed under the old count.
                let ms = rng.between(0, 250);
                let more = rng.between(1, 3);
                count += more;
                steps.extend([(Step::SlowCatalog { node, ms }, 0), (Step::AddPartitions(more as u32), 0)]);
                steps.extend((0..rng.below(12)).map(|_| (Step::Act(node), ms * MS / 10)));
            }
            3 if has_crashes => steps.push((Step::Crash { node, ms: rng.between(50, 1_500) }, 0)),
            4 => steps.push((Step::BreakLink(node), 0)),
            5 | 6 => steps.push((Step::HandOver { partition: rng.below(count) as u16, to: node }, 0)),
            7 => steps.push((Step::LoseLease(node), 0)),
            _ => steps.extend((0..rng.between(1, 4)).map(|_| (Step::Act(rng.below(CLIENTS as u64) as usize), 0))),
        }
        if let Some((_, pause)) = steps.last_mut() {
            *pause += rng.one_of([100, 500, 2 * MS, 20 * MS]);
        }
    }
    History { jitter: seed, steps }
}
