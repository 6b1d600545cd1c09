//! Derives a history from a seed.

use warren_history::Rng;

use crate::history::{Action, Direction, History, Step, Target};
use crate::kernel::Traffic;

const EPISODES: u64 = 8;

/// A history of episodes. Each has a few faults that overlap, and most end with a check and a repair.
pub(crate) fn generate(seed: u64) -> History {
    let mut rng = Rng::new(seed);
    let nodes = rng.one_of([3, 3, 5]);
    let mut steps = Vec::new();
    for _ in 0..EPISODES {
        if rng.percent(30) {
            steps.push(Step { action: Action::AwaitQuiet, wait: wait(&mut rng) });
        }
        for _ in 0..rng.between(1, 4) {
            let action = fault(&mut rng, nodes);
            steps.push(Step { action, wait: wait(&mut rng) });
        }
        if rng.percent(70) {
            steps.push(Step { action: Action::AwaitProgress, wait: wait(&mut rng) });
        }
        let action = match rng.below(10) {
            0 => Action::HealNetwork,
            1 => Action::Start(Target::All),
            _ => Action::Repair,
        };
        steps.push(Step { action, wait: wait(&mut rng) });
    }
    let snapshot_entries = rng.one_of([5, 20, 5_000]);
    let client_pause = rng.one_of([200, 1_000, 4_000]);
    History { jitter: seed, nodes, snapshot_entries, client_pause, steps }
}

/// Short waits let a fault meet the reaction to the previous one.
fn wait(rng: &mut Rng) -> u64 {
    let longest = rng.one_of([20, 500, 3_000, 10_000]);
    rng.below(longest)
}

fn fault(rng: &mut Rng, nodes: usize) -> Action {
    let one = if rng.percent(45) { Target::CatalogLeader } else { Target::Node(rng.below(nodes as u64) as usize) };
    let some = if rng.percent(35) { Target::All } else { one };
    match rng.below(17) {
        0 => Action::Kill(one),
        1 => Action::PowerOff(one),
        2 => Action::Stop(one),
        3 | 4 => Action::Restart(if rng.percent(15) { Target::All } else { one }),
        5 => Action::Start(Target::All),
        6 => Action::Freeze(some, wait(rng)),
        7 => Action::Starve { target: some, pause: rng.between(100, 1_600), run: rng.between(20, 200) },
        // Linux lets a time daemon slew a clock by 10 %.
        8 => Action::Drift(one, rng.one_of([-100, -10, 10, 100])),
        9 | 10 => Action::SlowDisk(some, rng.one_of([30, 150, 600, 1_200])),
        11 => Action::Delay(some, rng.one_of([5, 40, 100, 200])),
        12 => Action::Loss(some, rng.one_of([1, 10, 40])),
        _ => cut(rng, one, nodes),
    }
}

fn cut(rng: &mut Rng, target: Target, nodes: usize) -> Action {
    let is_isolated = rng.percent(50);
    let peers = (0..nodes).filter(|_| is_isolated || rng.percent(50)).collect();
    let traffic = match rng.percent(60) {
        true => Traffic::PROTOCOLS.to_vec(),
        false => vec![rng.one_of([Traffic::Gossip, Traffic::Catalog, Traffic::Replication, Traffic::LargePackets])],
    };
    let direction = rng.one_of([Direction::Both, Direction::Both, Direction::Sent, Direction::Received]);
    Action::Cut { target, peers, traffic, direction }
}
