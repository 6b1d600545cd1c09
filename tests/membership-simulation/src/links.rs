//! A model of the replication links, as far as membership learns of them: which peers send keep-alives, and which links
//! have broken.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use warren_membership::clock;
use warren_types::Process;

use crate::kernel::{self, HostId, Traffic};
use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The silences after which a real link counts as stalled, and as broken.
const STALL: Duration = Duration::from_millis(1_250);
const TIMEOUT: Duration = Duration::from_secs(3);
/// A real link counts its checks instead of time, so a pause of the receiver adds only one interval to a silence.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
struct Link {
    peer: Process,
    /// The time that the receiver has counted since the last keep-alive; `None` if the peer has closed the link.
    silence: Option<Duration>,
}

/// The links of all nodes, by receiver and sender.
#[derive(Debug, Default)]
pub(crate) struct Links(BTreeMap<(HostId, HostId), Link>);

fn passes(from: HostId, to: HostId) -> bool {
    kernel::with(|kernel| kernel.passes_with_ack(from, to, Traffic::Replication, 0))
}

impl Links {
    /// Closes the links of a process. The peers notice that if the network lets them.
    pub(crate) fn close(&mut self, host: HostId) {
        self.0.retain(|(to, _), _| *to != host);
        for ((to, from), link) in &mut self.0 {
            if *from == host && passes(host, *to) {
                link.silence = None;
            }
        }
    }

    /// The processes from which data arrives at this machine.
    pub(crate) fn working(&self, host: HostId) -> BTreeSet<Process> {
        let own = self.0.iter().filter(|((to, _), _)| *to == host).map(|(_, link)| link);
        own.filter(|link| !link.is_silent_for(STALL)).map(|link| link.peer).collect()
    }
}

impl Link {
    fn is_silent_for(&self, limit: Duration) -> bool {
        self.silence.is_none_or(|silence| silence > limit)
    }
}

/// Sends the node's keep-alives, and reports the changes of its links to membership.
pub(crate) async fn run(node: Arc<Node>) {
    let membership = &node.membership;
    let mut reported = None;
    let mut polled_at = Instant::now();
    loop {
        exchange_keep_alives(&node, polled_at.elapsed().min(CHECK_INTERVAL));
        polled_at = Instant::now();
        let working = node.surroundings.links.lock().working(node.host);
        if reported.as_ref() != Some(&working) {
            membership.set_links(working.iter().map(|process| process.node).collect());
            reported = Some(working);
        }
        clock::tick(POLL_INTERVAL).await;
    }
}

fn exchange_keep_alives(node: &Node, counted: Duration) {
    let mut links = node.surroundings.links.lock();
    let keep_alive = Link { peer: node.membership.process(), silence: Some(Duration::ZERO) };
    for other in (0..node.surroundings.history.nodes).filter(|other| *other != node.host) {
        if passes(node.host, other) {
            links.0.insert((other, node.host), keep_alive);
        }
        let incoming = (node.host, other);
        let Some(link) = links.0.get_mut(&incoming) else { continue };
        link.silence = link.silence.map(|silence| silence + counted);
        if link.is_silent_for(TIMEOUT + node.membership.allowance()) {
            node.membership.suspect(link.peer);
            links.0.remove(&incoming);
        }
    }
}
