//! Simulates a stream with idempotent and transactional producers, fetches, consumers and conditional positions, while
//! nodes crash, links break and leaders move. Every request may be repeated through another node before it is answered.
//! Half of the runs compact the stream.
//!
//! The seed variables of `main.rs` apply.

mod batch;
mod clients;

use std::collections::BTreeMap;

use warren_history::Rng;
use warren_queue::{FORMAT_3, FORMAT_6, KeyCompaction, Kind, Rules, StreamRules};
use warren_queue_messages::{Fetch, Isolation, NamedRequest, Start};
use warren_types::Offset;

use crate::cluster::{Cluster, MS, NODES, QUEUE};
use crate::runner::Seeds;
use batch::Record;
use clients::{ACTORS, Clients, Probe};

/// The number of runs unless the environment asks for another.
const SEEDS: u64 = 40;
const STEPS: u64 = 600;
/// In milliseconds. No reader of a run needs this long for the log.
const TOMBSTONE_RETENTION: u64 = 20_000;

/// Counts events, to show that the runs reach them.
#[derive(Debug, Default)]
struct Coverage {
    committed: usize,
    aborted: usize,
    removed: usize,
}

fn run(seed: u64) -> Result<Coverage, String> {
    let mut rng = Rng::new(seed);
    let is_compacted = seed % 2 == 1;
    let compaction =
        is_compacted.then_some(KeyCompaction { tombstone_retention: TOMBSTONE_RETENTION, ..KeyCompaction::default() });
    let expires_aborts = is_compacted && seed % 4 == 1;
    let rules = Rules {
        kind: Kind::Stream(StreamRules { compaction, ..StreamRules::default() }),
        cluster_version: if expires_aborts { FORMAT_6 } else { FORMAT_3 },
        ..Rules::default()
    };
    let mut cluster = Cluster::with_settings(seed, true, rules, false, Clients::new(seed), |settings| {
        settings.codec = &batch::BatchCodec;
        settings.cleaner_delay = 200 * MS;
        settings.cleaner_bytes = 2_000;
        settings.cleaner_keys = rng.pick(&[8, 1_000]).unwrap_or(8);
        settings.read_bytes = rng.pick(&[300, 20_000]).unwrap_or(300);
        settings.queue_cache = 4 * settings.read_bytes;
    });
    for _ in 0..STEPS {
        let node = rng.below(NODES as u64) as usize;
        match rng.below(200) {
            0 if (0..NODES).all(|node| cluster.is_up(node)) => cluster.crash(node, rng.between(50, 1_500) * MS),
            1 | 2 => cluster.break_link(node, (node + 1) % NODES),
            3 | 4 => cluster.hand_over(QUEUE, node),
            _ => act(&mut cluster, rng.below(ACTORS as u64) as usize, node),
        }
        let pause = rng.pick(&[100, MS, 3 * MS, 20 * MS]).unwrap_or(MS);
        cluster.run_until(cluster.now + pause);
        cluster.clients.verdict()?;
    }
    cluster.clients.is_draining = true;
    let deadline = cluster.now + 60_000 * MS;
    while !cluster.clients.is_done() {
        (0..ACTORS).for_each(|actor| act(&mut cluster, actor, actor % NODES));
        cluster.run_until(cluster.now + 50 * MS);
        cluster.clients.verdict()?;
        if cluster.now > deadline {
            return Err(format!("no progress: {}", cluster.clients.outstanding()));
        }
    }
    cluster.clients.check_readers(is_compacted)?;
    let mut expected = cluster.clients.committed.clone();
    let coverage = Coverage { committed: expected.len(), aborted: cluster.clients.aborted, removed: 0 };
    // Restarts reset the time of tombstones, which then last for up to twice their retention.
    cluster.run_until(cluster.now + if is_compacted { 3 * TOMBSTONE_RETENTION } else { 2_000 } * MS);
    let end = probe(&mut cluster, 0, Probe::Fetch(Fetch::new(Start::Next)))?.next;
    if is_compacted {
        let newest: BTreeMap<u8, u64> = expected.iter().map(|(offset, record)| (record.key, *offset)).collect();
        expected.retain(|offset, it| newest[&it.key] == *offset && (!it.is_tombstone || offset + 1 == end.0));
    }
    for node in 0..NODES {
        cluster.hand_over(QUEUE, node);
        cluster.run_until(cluster.now + 1_000 * MS);
        let found = read_all(&mut cluster, &mut rng)?;
        if found != expected {
            return Err(format!("node {node} has {found:?} instead of {expected:?}"));
        }
        let aborted = cluster.status().map(|status| status.tables.aborted);
        if expires_aborts && aborted != Some(0) {
            return Err(format!("node {node} remembers {aborted:?} aborted transactions"));
        }
    }
    if !is_compacted {
        search_and_truncate(&mut cluster, &mut rng, end)?;
    }
    Ok(Coverage { removed: coverage.committed - expected.len(), ..coverage })
}

fn act(cluster: &mut Cluster<Clients>, actor: usize, node: usize) {
    let node = Clients::home(actor).unwrap_or(node);
    if cluster.is_up(node) {
        let process = cluster.process(node);
        let now = cluster.now;
        cluster.clients.act(actor, process, now).into_iter().for_each(|(queue, it)| cluster.request(node, queue, it));
    }
}

fn probe(cluster: &mut Cluster<Clients>, node: usize, probe: Probe) -> Result<warren_queue_messages::Fetched, String> {
    let request = cluster.clients.probe(probe);
    cluster.request(node, QUEUE, request);
    for _ in 0..2_000 {
        cluster.run_until(cluster.now + 5 * MS);
        if let Some(fetched) = cluster.clients.probed.take() {
            return Ok(fetched);
        }
    }
    Err("a request is not answered".to_owned())
}

fn read_all(cluster: &mut Cluster<Clients>, rng: &mut Rng) -> Result<BTreeMap<u64, Record>, String> {
    let mut found = BTreeMap::new();
    let mut from = Start::First;
    loop {
        let fetched = probe(cluster, rng.below(NODES as u64) as usize, Probe::Fetch(Fetch::new(from)))?;
        found.extend(fetched.messages.iter().flat_map(|stored| batch::records(stored.offset, &stored.message)));
        if fetched.next == fetched.bounds.end {
            return Ok(found);
        }
        from = Start::Offset(fetched.next);
    }
}

/// Compares searches by timestamp with a scan, before and after the oldest messages are removed.
fn search_and_truncate(cluster: &mut Cluster<Clients>, rng: &mut Rng, end: Offset) -> Result<(), String> {
    for first in [Offset(0), Offset(rng.below(end.0 + 1))] {
        let bounds = probe(cluster, 1, Probe::Named(NamedRequest::Truncate(first)))?.bounds;
        if (bounds.first, bounds.stable, bounds.end) != (first, end, end) {
            return Err(format!("{bounds:?} after truncating at {first}"));
        }
        for _ in 0..5 {
            let time = rng.below(bounds.max_timestamp + 10);
            let fetch = Fetch { max_bytes: 1, isolation: Isolation::Visible, ..Fetch::new(Start::Timestamp(time)) };
            let mut fetched = probe(cluster, 2, Probe::Fetch(fetch.clone()))?;
            // The search may end at an aborted batch.
            while fetched.messages.first().is_none_or(|it| it.timestamp() < time) && fetched.next < end {
                fetched =
                    probe(cluster, 2, Probe::Fetch(Fetch { from: Start::Offset(fetched.next), ..fetch.clone() }))?;
            }
            let found = fetched.messages.first().filter(|it| it.timestamp() >= time).map(|it| it.offset.max(first).0);
            let mut retained = cluster.clients.committed.range(first.0..);
            let expected = retained.find(|(_, record)| record.timestamp >= time).map(|(offset, _)| *offset);
            if found != expected {
                return Err(format!("timestamp {time} is found at {found:?} instead of {expected:?}"));
            }
        }
    }
    Ok(())
}

#[test]
fn a_stream_has_exactly_the_committed_records() {
    let check = |seed| run(seed).map(drop).map_err(|failure| format!("seed {seed}: {failure}"));
    let failures = Seeds::from_environment(SEEDS).run(check);
    assert!(failures.is_empty(), "{} seeds failed: {}", failures.len(), failures.join("\n"));
}

#[test]
fn runs_commit_abort_and_compact() {
    let runs: Vec<Coverage> = (0..4).map(|nth| run(2 * nth + 1).unwrap()).collect();
    assert!(
        runs.iter().filter(|run| run.committed >= 100 && run.aborted >= 3 && run.removed >= 50).count() >= 2,
        "{runs:?}"
    );
}
