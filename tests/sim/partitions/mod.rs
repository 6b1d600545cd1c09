//! Simulates a partitioned queue whose number of partitions is raised under load, while nodes crash, apply the
//! catalog late and lose their lease, links break and leaders move.
//!
//! The seed variables of `main.rs` apply.

mod clients;

use warren_message::GroupKey;
use warren_queue::Rules;
use warren_replication::mutation::{self, Mutation};

use crate::cluster::{Cluster, MS, NODES, QUEUE};
use crate::rng::Rng;
use crate::runner::Seeds;
use clients::{CLIENTS, Clients};

/// The number of runs unless the environment asks for another.
const SEEDS: u64 = 100;
const STEPS: u64 = 150;
/// The simulated time within which the queue must be empty and settled after the last step.
const DRAIN: u64 = 120_000 * MS;

/// Counts events, to show that the runs reach them.
#[derive(Debug, Default)]
struct Coverage {
    raises: u64,
    acknowledged: u64,
}

fn run(seed: u64) -> Result<Coverage, String> {
    let mut rng = Rng::new(seed);
    let rules = Rules { groups: Some(GroupKey::Id), format_3: true, ..Rules::default() };
    let mut cluster = Cluster::new(seed, true, rules, false, Clients::new(seed));
    let (mut coverage, mut count) = (Coverage::default(), 1);
    // Half of the runs have no crashes, and so must not deliver any acknowledged message again.
    let has_crashes = seed % 2 == 1;
    for _ in 0..STEPS {
        let node = rng.below(NODES as u64) as usize;
        match rng.below(100) {
            0..3 if count < 8 => {
                // Publishes of a node that lags are routed under the old count.
                let lag = rng.between(0, 250) * MS;
                cluster.stall(node, lag);
                count += rng.between(1, 3) as u32;
                cluster.want_partitions(count);
                coverage.raises += 1;
                for _ in 0..rng.below(12) {
                    act(&mut cluster, node, false);
                    cluster.run_until(cluster.now + lag / 10);
                }
            }
            3 if has_crashes && (0..NODES).all(|node| cluster.is_up(node)) => {
                cluster.clients.crashed(node);
                cluster.crash(node, rng.between(50, 1_500) * MS);
            }
            4 => cluster.break_link(node, (node + 1) % NODES),
            5 | 6 => cluster.hand_over(QUEUE.with_partition(rng.below(count.into()) as u16), node),
            7 => cluster.lose_lease_once(node),
            _ => (0..rng.between(1, 4)).for_each(|_| act(&mut cluster, rng.below(CLIENTS as u64) as usize, false)),
        }
        let pause = rng.pick(&[100, 500, 2 * MS, 20 * MS]).unwrap_or(MS);
        cluster.run_until(cluster.now + pause);
        cluster.clients.verdict()?;
    }
    let deadline = cluster.now + DRAIN;
    while !(cluster.clients.is_done() && cluster.is_resized(count)) {
        (0..CLIENTS).for_each(|client| act(&mut cluster, client, true));
        cluster.run_until(cluster.now + 10 * MS);
        cluster.clients.verdict()?;
        if cluster.now > deadline {
            return Err(format!("no progress with {count} partitions: {}", cluster.clients.outstanding()));
        }
    }
    Ok(Coverage { acknowledged: cluster.clients.acknowledged(), ..coverage })
}

fn act(cluster: &mut Cluster<Clients>, client: usize, is_draining: bool) {
    let node = client % NODES;
    if cluster.is_up(node) {
        let process = cluster.process(node);
        for (queue, request) in cluster.clients.act(client, process, is_draining) {
            cluster.request(node, queue, request);
        }
    }
}

#[test]
fn partitions_keep_the_order_of_groups() {
    let check = |seed| run(seed).map(drop).map_err(|failure| format!("seed {seed}: {failure}"));
    let failures = Seeds::from_environment(SEEDS).run(check);
    assert!(failures.is_empty(), "{} seeds failed: {}", failures.len(), failures.join("\n"));
}

/// The report of a lowered share overtook a delivery that was held back for lack of a lease.
#[test]
fn a_prefetch_holds_when_a_leader_loses_its_lease() {
    run(211).unwrap();
}

#[test]
fn runs_raise_the_count_under_load() {
    let runs: Vec<Coverage> = (0..10).map(|seed| run(seed).unwrap()).collect();
    assert!(runs.iter().filter(|run| run.raises >= 2 && run.acknowledged >= 200).count() >= 5, "{runs:?}");
}

#[test]
fn broken_rules_of_partitions_are_noticed() {
    for &rule in Mutation::PARTITIONS {
        mutation::set(Some(rule));
        let caught = (0..1_000).find_map(|seed| Some((seed, run(seed).err()?)));
        mutation::set(None);
        println!("{rule:?}: {caught:?}");
        assert!(caught.is_some(), "{rule:?} was not noticed");
    }
}
