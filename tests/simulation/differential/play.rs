//! Runs one program, and records what clients and operators can see after each step.

use std::collections::BTreeSet;

use bytes::Bytes;
use warren_queue::Reason;
use warren_replication::exit::Exit;
use warren_shard::step::{QueueStatus, Totals};

use super::clients::{Client, Seen};
use super::program::{Disturbance, NODE_OF, Operation, Program, STEP, VICTIM, VICTIM_CLIENT};
use crate::cluster::QUEUE;

type Cluster = crate::cluster::Cluster<Vec<Client>>;

/// The time of the first operation, and of the observation within each step, in microseconds.
const FIRST_STEP: u64 = 3_000_000;
const OBSERVATION: u64 = 58_000_000;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Observation {
    /// The events of each client in this step. Answers to publishes come last, as they race with deliveries.
    /// Deliveries are sorted by message group, as different groups race too.
    clients: Vec<Vec<Seen>>,
    dead_letters: BTreeSet<(Bytes, Reason)>,
    /// `None` if the queue no longer exists.
    statistics: Option<Statistics>,
    has_counter_fallen: bool,
}

/// A part of an observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// The deliveries and replies that clients receive.
    Clients,
    /// Whether the queue exists.
    Existence,
    /// The single active consumer.
    SoleConsumer,
    /// The numbers of ready, unacknowledged and deferred messages.
    Gauges,
    Counters,
}

impl Observation {
    pub(super) fn differs_in(&self, other: &Self, part: Part) -> bool {
        let both = self.statistics.as_ref().zip(other.statistics.as_ref());
        match part {
            Part::Clients => self.clients != other.clients,
            Part::Existence => self.statistics.is_some() != other.statistics.is_some(),
            Part::SoleConsumer => both.is_some_and(|(one, two)| one.sole_consumer != two.sole_consumer),
            Part::Gauges => both.is_some_and(|(one, two)| {
                (one.ready, one.unacked, one.deferred) != (two.ready, two.unacked, two.deferred)
            }),
            Part::Counters => both.is_some_and(|(one, two)| one.counters != two.counters),
        }
    }
}

/// The queue's gauges and counters.
#[derive(Debug, PartialEq, Eq)]
struct Statistics {
    state: &'static str,
    ready: u64,
    unacked: u64,
    deferred: u64,
    bytes: u64,
    consumers: u32,
    sole_consumer: Option<String>,
    head_timestamp: Option<u64>,
    /// Without those of deliveries and gets: a delivery that is lost with its leader is repeated, and a crash
    /// loses the counts that are in no entry yet. They are checked never to fall instead.
    counters: Totals,
}

impl From<QueueStatus> for Statistics {
    fn from(status: QueueStatus) -> Self {
        let QueueStatus { state: (state, _), ready, unacked, deferred, bytes, consumers, head_timestamp, .. } = status;
        let sole_consumer = status.sole_consumer.map(|consumer| consumer.tag);
        let Totals { published, settled, mut exits, .. } = status.totals;
        // Only a failure makes a sender repeat a message.
        exits[Exit::Repeated] = 0;
        let counters = Totals { published, settled, exits, ..Totals::default() };
        Self { state, ready, unacked, deferred, bytes, consumers, sole_consumer, head_timestamp, counters }
    }
}

/// Returns one observation per step, up to the one in which the queue is deleted.
pub(super) fn play(program: &Program, is_disturbed: bool) -> Vec<Observation> {
    let clients = (0..NODE_OF.len()).map(Client::new).collect();
    let mut cluster =
        Cluster::new(program.seed, is_disturbed, program.queue.rules.clone(), program.queue.auto_delete, clients);
    let mut observations: Vec<Observation> = Vec::new();
    let mut counted = [0; 5];
    for (number, step) in program.steps.iter().enumerate() {
        let start = FIRST_STEP + number as u64 * STEP * 1_000;
        let disturbances = step.disturbances.iter().filter(|_| is_disturbed).map(|(at, event)| (*at, Some(*event)));
        let mut events: Vec<(i64, Option<Disturbance>)> = disturbances.chain([(0, None)]).collect();
        events.sort_by_key(|(at, _)| *at);
        for (at, event) in events {
            cluster.run_until(start.saturating_add_signed(at));
            match event {
                Some(disturbance) => disturb(&mut cluster, disturbance),
                None => operate(&mut cluster, number, &step.operation, is_disturbed),
            }
        }
        cluster.run_until(start + OBSERVATION);
        let clients = cluster.clients.iter_mut().map(|client| {
            client.seen.sort_by_key(|seen| match seen {
                Seen::Confirmed(sequence) | Seen::Refused(sequence) => (*sequence, None),
                Seen::Delivered { group, .. } => (0, *group),
                _ => (0, None),
            });
            std::mem::take(&mut client.seen)
        });
        let clients = clients.collect();
        let dead_letters = std::mem::take(&mut cluster.target.new);
        let status = cluster.status();
        let has_counter_fallen = status.as_ref().is_some_and(|QueueStatus { totals, .. }| {
            let now = [totals.delivered, totals.delivered_no_ack, totals.redelivered, totals.got, totals.got_nothing];
            std::mem::replace(&mut counted, now).iter().zip(now).any(|(before, now)| now < *before)
        });
        let statistics = status.map(Statistics::from);
        let is_deleted = statistics.is_none();
        observations.push(Observation { clients, dead_letters, statistics, has_counter_fallen });
        if is_deleted {
            break;
        }
    }
    observations
}

fn disturb(cluster: &mut Cluster, disturbance: Disturbance) {
    match disturbance {
        Disturbance::Handover(node) => cluster.hand_over(QUEUE, node),
        Disturbance::Crash(_) if cluster.clients[VICTIM_CLIENT].is_consuming() => {}
        Disturbance::Crash(millis) => cluster.crash(VICTIM, millis * 1_000),
        Disturbance::BreakLink(node) => cluster.break_link(node, (node + 1) % 3),
    }
}

fn operate(cluster: &mut Cluster, step: usize, operation: &Operation, is_disturbed: bool) {
    match *operation {
        Operation::Wait => {}
        Operation::Policy(setting) => cluster.change_rules(|rules| setting.apply(rules)),
        Operation::TargetFull(is_full) => cluster.target.is_full = is_full,
        Operation::Disconnect => {
            let process = cluster.process(VICTIM);
            let close = cluster.clients[VICTIM_CLIENT].close(process);
            if is_disturbed { cluster.crash(VICTIM, 1_000_000) } else { cluster.request(VICTIM, QUEUE, close) }
        }
        Operation::Publish { client, .. }
        | Operation::Consume { client, .. }
        | Operation::Flow { client, .. }
        | Operation::Cancel { client }
        | Operation::Answer { client, .. }
        | Operation::Get { client }
        | Operation::Count { client }
        | Operation::Purge { client }
        | Operation::CloseChannel { client } => {
            let node = NODE_OF[client];
            // A client connects only to a running node.
            while !cluster.is_up(node) {
                cluster.run_until(cluster.now + 100_000);
            }
            let process = cluster.process(node);
            if let Some(request) = cluster.clients[client].start(process, step, operation) {
                cluster.request(node, QUEUE, request);
            }
        }
    }
}
