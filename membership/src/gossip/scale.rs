//! Gossip in a large cluster: the production code on chitchat's in-memory transport, with simulated time.
//! `make scale` runs it at full size.

use chitchat::transport::ChannelTransport;
use warren_catalog::balance::Weight;
use warren_trust::Trust;
use warren_types::QueueId;

use super::*;
use crate::config::Timing;

/// The largest payload of a UDP datagram. The transport rejects longer messages.
const DATAGRAM: usize = 65_507;
/// How often a node publishes its samples and weights, in rounds.
const SAMPLE_ROUNDS: u64 = 50;

fn address(node: u64) -> SocketAddr {
    ([127, 0, 0, 1], 1 + u16::try_from(node).unwrap()).into()
}

async fn start(node: u64, transport: &ChannelTransport) -> Gossip {
    let name = format!("node-{node}");
    let at = address(node);
    let config = MembershipConfig {
        node_name: name.clone(),
        cluster_name: "scale".to_owned(),
        public_name: String::new(),
        joins_only: false,
        former_peers: Vec::new(),
        seeds: (0..3).map(|seed| address(seed).to_string()).collect(),
        expected_size: 3,
        founders: Vec::new(),
        listen: at,
        advertise: None,
        peer_address: at,
        zone: String::new(),
        amqp_address: at.to_string(),
        http_address: at.to_string(),
        listeners: Vec::new(),
        version: "0.0.0".to_owned(),
        trust: Trust::everybody(),
        timing: Timing::default(),
        balancing: Default::default(),
    };
    let id = warren_store::node_id(&name).0;
    let record = Record {
        name,
        node: id,
        incarnation: id.rotate_left(7),
        boot: 1,
        version: config.version.clone(),
        reads: warren_catalog::VERSION,
        catalog: at,
        peer: at,
        amqp: at.to_string(),
        http: at.to_string(),
        listeners: Vec::new(),
        cluster: Some(u64::MAX),
        in_maintenance: false,
        leaving: false,
        in_doubt: false,
        found: Some(1 << 30),
        starts: Vec::new(),
        joins_only: false,
        former_peers: Vec::new(),
    };
    // The real transport compresses the messages of a large cluster too.
    let delays = Delays::new(config.timing.lease, watch::Sender::default().subscribe());
    let evidence = Evidence { delays: delays.into(), heartbeats: Arc::default() };
    Gossip::start(&config, at, record, &Watermarks::default(), transport, ProtocolVersion::V1, evidence).await.unwrap()
}

struct Simulation {
    nodes: Vec<Gossip>,
    round: u64,
}

impl Simulation {
    /// Runs one gossip interval, in which every node publishes the updates of a busy node.
    async fn step(&mut self) {
        self.round += 1;
        for (node, gossip) in (0..).zip(&self.nodes) {
            let turn = self.round + node;
            let noise = |n: u64| (n + 1).wrapping_mul(turn | 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            if turn.is_multiple_of(2) {
                gossip.set_watermark(self.round << 10).await;
            }
            if turn.is_multiple_of(SAMPLE_ROUNDS) {
                let weigh =
                    |n| (QueueId(node * 10_000 + n), Weight { bytes: noise(n) >> 34, rate: noise(n + 500) >> 52 });
                gossip.set_weights(&Weights::summarize((0..200).map(weigh).collect())).await;
                gossip.set_keyed_report(METRICS, to_json(&(0..40).map(|n| noise(n) >> 40).collect::<Vec<_>>())).await;
                gossip.set_load(&Load { queues_led: 10_000, connections: noise(0) >> 54 }).await;
            }
        }
        tokio::time::sleep(Timing::default().gossip).await;
    }

    /// Counts the rounds until the rosters of all nodes satisfy a condition.
    async fn rounds_until(&mut self, what: &str, holds: impl Fn(&Roster) -> bool) {
        let first = self.round;
        while !self.nodes.iter().all(|gossip| holds(&gossip.roster.borrow())) {
            assert!(self.round < first + 100, "not all nodes {what}");
            self.step().await;
        }
        println!("rounds until all nodes {what:<32} {:>5}", self.round - first);
    }
}

async fn simulate(count: usize) {
    println!("gossip among {count} nodes, in rounds of {:?}", Timing::default().gossip);
    let transport = ChannelTransport::with_mtu(DATAGRAM);
    let mut simulation = Simulation { nodes: Vec::new(), round: 0 };
    for node in 0..count as u64 {
        simulation.nodes.push(start(node, &transport).await);
    }
    simulation.rounds_until("know each other", |roster| roster.len() == count).await;
    let all: BTreeSet<NodeId> = simulation.nodes[0].roster.borrow().keys().map(|process| process.node).collect();
    for gossip in &simulation.nodes {
        gossip.set_links(&all).await;
    }
    simulation
        .rounds_until("have all links", |roster| roster.values().all(|seen| seen.report.links.as_ref() == Some(&all)))
        .await;

    let before = transport.statistics();
    for _ in 0..SAMPLE_ROUNDS {
        simulation.step().await;
        assert!(simulation.nodes.iter().all(|gossip| gossip.roster.borrow().len() == count), "a false suspicion");
    }
    let after = transport.statistics();
    let bytes = after.num_bytes_total - before.num_bytes_total;
    let messages = after.num_messages_total - before.num_messages_total;
    let node_seconds = count as f64 * Timing::default().gossip.as_secs_f64() * SAMPLE_ROUNDS as f64;
    println!(
        "each node sends {:.0} messages and {:.0} kB per second; the mean message has {} B",
        messages as f64 / node_seconds,
        bytes as f64 / node_seconds / 1e3,
        bytes / messages,
    );

    simulation.nodes[count - 1].set_alarms(&["disk".to_owned()]).await;
    simulation.rounds_until("see an alarm", |roster| roster.values().any(|seen| !seen.alarms.is_empty())).await;
    simulation.nodes.pop();
    simulation.rounds_until("miss a silent node", |roster| roster.len() == count - 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_small_cluster() {
    simulate(8).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes without optimization: run `make scale`"]
async fn a_hundred_nodes() {
    simulate(100).await;
}
