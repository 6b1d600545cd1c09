//! Sends clients to other nodes while this one cannot serve them (§6.13). Client libraries try another address only when
//! a connection is closed or refused.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use warren_client_layer::{Clients, Outage};
use warren_membership::clock;
use warren_service::Cluster;

use super::handle::Node;

/// The time between two checks.
const INTERVAL: Duration = Duration::from_millis(250);
/// An exclusion is an outage once it has lasted this long. A node that returns learns of its exclusion just before the end.
const EXCLUDED_AFTER: Duration = Duration::from_secs(1);
/// A shorter outage is not logged.
const LOG_AFTER: Duration = Duration::from_millis(500);
/// If no other node can serve either, the grace period is this many times as long. Closing a connection would then only
/// delete its exclusive queues, but its client may know another cluster.
const NOWHERE_TO_GO: u32 = 6;

struct OutageOf(Weak<Node>);

impl Outage for OutageOf {
    fn reason(&self) -> Option<String> {
        let why = self.0.upgrade()?.outage()?;
        Some(format!("this node cannot serve clients ({why}): connect to another node"))
    }
}

/// Watches the node until the task is dropped.
pub(super) async fn watch(node: Arc<Node>, clients: Arc<Clients>) {
    let membership = &node.membership;
    let mut ticks = clock::ticks(INTERVAL);
    let times_dropped = || membership.state().times_dropped(&membership.process());
    let mut excluded_since = None;
    let mut outage_since = None;
    let mut logged = None;
    let mut drops = times_dropped();
    let since = |before: Option<Instant>, now: bool| now.then(|| before.unwrap_or_else(Instant::now));
    let own: Arc<dyn Outage> = Arc::new(OutageOf(Arc::downgrade(&node)));
    let grace = node.config.cluster.outage_grace.get();
    loop {
        let checked_at = Instant::now();
        ticks.tick().await;
        // A node that was paused for the whole grace period has had no chance to recover.
        if checked_at.elapsed() > grace + INTERVAL {
            outage_since = None;
        }
        let exclusion = membership.exclusion();
        excluded_since = since(excluded_since, exclusion.is_some());
        *node.exclusion.lock() = exclusion.filter(|_| excluded_since.is_some_and(|it| it.elapsed() >= EXCLUDED_AFTER));
        let outage = node.outage();
        outage_since = since(outage_since, outage.is_some());
        let lasts = |time| outage_since.is_some_and(|since| since.elapsed() >= time);
        if outage.is_some() != logged.is_some() && (outage.is_none() || lasts(LOG_AFTER)) {
            match &outage {
                Some(why) => warn!("node is unavailable: {why}"),
                None => info!("node is available again"),
            }
            logged.clone_from(&outage);
        }

        let has_alternative = membership.may_serve_elsewhere();
        let is_over_grace = lasts(if has_alternative { grace } else { grace * NOWHERE_TO_GO });
        clients.set_outage((outage.is_some() && (has_alternative || is_over_grace)).then(|| Arc::clone(&own)));
        if let Some(reason) = outage.and_then(|_| own.reason()) {
            // The links of other clusters know the other nodes, and lose nothing with their connections.
            let is_due = |access: &warren_broker::operations::Access| is_over_grace || access.visitor.is_some();
            node.registry.close(|_, access| (is_due(access) && !access.is_link()).then(|| reason.clone()));
        }
        let before = std::mem::replace(&mut drops, times_dropped());
        if drops != before {
            let reason = "the other nodes could not reach this node, and deleted its exclusive and transient queues";
            let connections = node.registry.close(|_, access| (!access.is_link()).then(|| reason.to_owned()));
            warn!(connections, "closing the connections of clients: {reason}");
        }
    }
}
