//! What this node tells the others about its clients, for placement and for cluster-wide limits;
//! and which of its clients it disconnects.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use warren_amqp_server::connection::AmqpServer;
use warren_broker::authorization::Principal;
use warren_broker::operations::Access;
use warren_catalog::State;
use warren_links::OwnBroker;
use warren_membership::{Load, Usage, clock};
use warren_service::Cluster;

use super::handle::Node;

/// How often this node's load is reported.
const LOAD: Duration = Duration::from_secs(2);
/// How often clients' use of limited resources is checked.
const USAGE: Duration = Duration::from_millis(250);
/// How often to check whether this node is in touch with its cluster, and after how long without
/// contact the links of other clusters are sent to another node. A busy machine may lose its
/// lease for less than that.
const TOUCH: Duration = Duration::from_millis(500);
const OUT_OF_TOUCH: Duration = Duration::from_secs(3);

/// Lets links that run here connect to this node's own broker. Their connections close at `stop`.
pub(super) struct Door {
    pub(super) server: Arc<AmqpServer>,
    pub(super) stop: CancellationToken,
}

impl OwnBroker for Door {
    fn serve_link(&self, stream: UnixStream, owner: Principal, origins: bool) {
        tokio::spawn(Arc::clone(&self.server).serve_link(stream, owner, origins, self.stop.clone()));
    }
}

/// Tells the other nodes this node's load, for placement and display.
pub(super) async fn report_load(node: Arc<Node>, server: Arc<AmqpServer>) {
    let mut ticks = tokio::time::interval(LOAD);
    loop {
        ticks.tick().await;
        let queues_led = node.membership.state().led_by(node.membership.process().node) as u64;
        node.membership.set_load(Load { queues_led, connections: server.registry.connections() as u64 });
    }
}

/// Tells the other nodes how much of the limited resources clients use here.
pub(super) async fn report_usage(node: Arc<Node>, server: Arc<AmqpServer>) {
    let mut ticks = tokio::time::interval(USAGE);
    let mut told = Usage::default();
    loop {
        ticks.tick().await;
        let usage = server.registry.usage(&*server.broker);
        if usage != told {
            node.membership.set_usage(usage.clone());
            told = usage;
        }
    }
}

/// Closes the connections of deleted users and vhosts, as RabbitMQ does, and those of vhosts
/// whose primary is another node by now.
pub(super) async fn evict(node: Arc<Node>, server: Arc<AmqpServer>, mut changed: watch::Receiver<()>) {
    while changed.changed().await.is_ok() {
        let catalog = node.membership.state();
        let (cluster, here) = (&server.settings.cluster_name, node.membership.process().node);
        server.registry.close(|access| gone(&catalog, access).or_else(|| access.turned_away(&catalog, cluster, here)));
    }
}

/// Logs when the node cannot serve clients because other nodes are missing, and why, and when it
/// serves them again.
pub(super) async fn tell_outages(node: Arc<Node>) {
    let mut ticks = tokio::time::interval(TOUCH);
    let (mut seen, mut told): (Option<String>, Option<String>) = (None, None);
    loop {
        ticks.tick().await;
        let outage = node.outage();
        // An outage that is over at the next check is not worth a line.
        if outage == seen && outage != told {
            match &outage {
                Some(why) => warn!("node is unavailable: {why}"),
                None => info!("node is available again"),
            }
            told.clone_from(&outage);
        }
        seen = outage;
    }
}

/// Closes the connections of other clusters' links while this node is out of touch with its own
/// cluster. They would get neither messages nor confirms here, and know the other nodes. (Clients
/// may know this node only, so they keep their connections.)
pub(super) async fn send_links_on(node: Arc<Node>, server: Arc<AmqpServer>) {
    let lease = node.membership.lease();
    let mut ticks = tokio::time::interval(TOUCH);
    let mut touched = Instant::now();
    loop {
        ticks.tick().await;
        if lease.borrow().micros_since(clock::now()) > 0 {
            touched = Instant::now();
        } else if touched.elapsed() >= OUT_OF_TOUCH {
            let text = "this node has lost contact with its cluster: connect to another node";
            server.registry.close(|access| access.visitor.map(|_| text.to_owned()));
        }
    }
}

/// Why a connection has to be closed, if its user or vhost was deleted.
fn gone(catalog: &State, access: &Access) -> Option<String> {
    // Links stop when their owner loses its rights, and users of access tokens are not in the catalog.
    if !access.is_link() && access.token().is_none() && catalog.user(&access.user).is_none() {
        return Some(format!("user '{}' is deleted", access.user));
    }
    catalog.vhost(&access.vhost).is_err().then(|| format!("vhost '{}' is deleted", access.vhost))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_broker::auth::Identity;
    use warren_catalog::Command;

    use super::*;

    #[test]
    fn links_stay_when_users_change_and_go_with_their_vhost() {
        let mut catalog = State::default();
        catalog.apply(&Command::PutVhost { name: "/".into() }).0.unwrap();
        let client = Access::of(Identity { name: "gone".into(), grants: None }, "/");
        assert_eq!(gone(&catalog, &client).as_deref(), Some("user 'gone' is deleted"));
        assert_eq!(gone(&catalog, &Access::link(Principal::Operator, "/")), None);
        assert_eq!(gone(&catalog, &Access::link(Principal::Operator, "v")).as_deref(), Some("vhost 'v' is deleted"));
    }
}
