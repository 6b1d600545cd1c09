//! Simulates a partitioned queue whose number of partitions is raised under load, while nodes crash, apply the
//! catalog late and lose their lease, links break and leaders move.
//!
//! The seed variables of `main.rs` apply.

mod clients;
mod history;
mod proof;

use warren_history::violation;
use warren_message::GroupKey;
use warren_queue::{FORMAT_3, Rules};

use crate::cluster::{Cluster, MS, NODES, QUEUE};
use crate::runner::Seeds;
use clients::{CLIENTS, Clients};
use history::{History, Step, generate};

/// The number of runs unless the environment asks for another.
const SEEDS: u64 = 100;
/// The simulated time within which the queue must be empty and settled after the last step.
const DRAIN: u64 = 120_000 * MS;

/// Counts events, to show that the runs reach them.
#[derive(Debug, Default)]
struct Coverage {
    raises: u64,
    acknowledged: u64,
}

type Violation = warren_history::Violation<Kind>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A message overtakes an earlier one of its group, or two messages of a group are held at once.
    GroupOrder,
    /// A message is delivered again, although the node that acknowledged it has not crashed.
    Redelivered,
    PrefetchExceeded,
    PublishRefused,
    /// A client receives a reply that it cannot expect.
    WrongReply,
    /// After the last step, the queue does not drain or does not finish its resize.
    NoRecovery,
}

fn run(history: &History) -> Result<Coverage, Violation> {
    let rules = Rules { groups: Some(GroupKey::Id.into()), cluster_version: FORMAT_3, ..Rules::default() };
    let mut cluster = Cluster::new(history.jitter, true, rules, false, Clients::new(history.jitter));
    let mut coverage = Coverage::default();
    let mut count = 1;
    for &(step, pause) in &history.steps {
        match step {
            Step::Act(client) => act(&mut cluster, client, false),
            Step::AddPartitions(more) => {
                count += more;
                cluster.want_partitions(count);
                coverage.raises += 1;
            }
            Step::SlowCatalog { node, ms } => cluster.stall(node, ms * MS),
            Step::Crash { node, ms } if (0..NODES).all(|node| cluster.is_up(node)) => {
                cluster.clients.crashed(node);
                cluster.crash(node, ms * MS);
            }
            Step::Crash { .. } => {}
            Step::BreakLink(node) => cluster.break_link(node, (node + 1) % NODES),
            Step::HandOver { partition, to } => cluster.hand_over(QUEUE.with_partition(partition), to),
            Step::LoseLease(node) => cluster.lose_lease_once(node),
        }
        if pause > 0 {
            cluster.run_until(cluster.now + pause);
        }
        cluster.clients.verdict()?;
    }
    let deadline = cluster.now + DRAIN;
    while !(cluster.clients.is_done() && cluster.is_resized(count)) {
        (0..CLIENTS).for_each(|client| act(&mut cluster, client, true));
        cluster.run_until(cluster.now + 10 * MS);
        cluster.clients.verdict()?;
        if cluster.now > deadline {
            return Err(violation!(
                NoRecovery,
                "no progress with {count} partitions: {}",
                cluster.clients.outstanding()
            ));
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
    let check = |seed| run(&generate(seed)).map(drop).map_err(|failure| format!("seed {seed}: {failure}"));
    let failures = Seeds::from_environment(SEEDS).run(check);
    assert!(failures.is_empty(), "{} seeds failed: {}", failures.len(), failures.join("\n"));
}

#[test]
fn runs_raise_the_count_under_load() {
    let runs: Vec<Coverage> = (0..10).map(|seed| run(&generate(seed)).unwrap()).collect();
    assert!(runs.iter().filter(|run| run.raises >= 2 && run.acknowledged >= 200).count() >= 5, "{runs:?}");
}
