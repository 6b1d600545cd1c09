//! Background tasks for this node's clients: they gossip its load and its usage of limits, and close the connections
//! that it must no longer serve.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use warren_broker::authorization::Principal;
use warren_broker::operations::Access;
use warren_catalog::State;
use warren_client_layer::Clients;
use warren_client_layer::listener::{self, Handler};
use warren_links::OwnBroker;
use warren_membership::{Load, clock};

use super::handle::Node;

/// How often the node's load is reported.
const LOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Connects the links that run on this node to its own broker. Their connections close at `stop`.
pub(super) struct LocalBroker {
    pub(super) clients: Arc<Clients>,
    pub(super) amqp: Arc<dyn Handler>,
    pub(super) stop: CancellationToken,
}

impl OwnBroker for LocalBroker {
    fn serve_link(&self, stream: UnixStream, owner: Principal, origins: bool) {
        listener::spawn_link(
            Arc::clone(&self.clients),
            Arc::clone(&self.amqp),
            stream,
            owner,
            origins,
            self.stop.clone(),
        );
    }
}

/// Gossips this node's load, for placement and display.
pub(super) async fn report_load(node: Arc<Node>) {
    let mut ticks = clock::ticks(LOAD_INTERVAL);
    loop {
        ticks.tick().await;
        let queues_led = node.membership.state().led_by(node.membership.process().node) as u64;
        node.membership.set_load(Load { queues_led, connections: node.registry.connections() as u64 });
    }
}

/// Closes the connections of deleted users and vhosts, as RabbitMQ does, and those of vhosts
/// whose primary is now another node.
pub(super) async fn evict(node: Arc<Node>, mut changed: watch::Receiver<()>) {
    while changed.changed().await.is_ok() {
        let catalog = node.membership.state();
        let cluster = &node.config.cluster.name;
        let here = node.membership.process().node;
        node.registry
            .close(|_, access| deleted(&catalog, access).or_else(|| access.rejection(&catalog, cluster, here)));
    }
}

/// Why a connection has to be closed, if its user or vhost was deleted.
fn deleted(catalog: &State, access: &Access) -> Option<String> {
    // Links stop when their owner loses its rights, and users of other backends are not in the catalog.
    let is_in_catalog = matches!(access.principal(), Principal::User(user) if user.is_in_catalog());
    if !access.is_link() && is_in_catalog && catalog.user(&access.user).is_none() {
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
    fn links_are_closed_for_a_deleted_vhost_but_not_a_deleted_user() {
        let mut catalog = State::default();
        catalog.apply(&Command::PutVhost { name: "/".into() }).0.unwrap();
        let client = Access::of(Identity::internal("gone"), "/");
        assert_eq!(deleted(&catalog, &client).as_deref(), Some("user 'gone' is deleted"));
        assert_eq!(deleted(&catalog, &Access::link(Principal::Operator, "/")), None);
        assert_eq!(deleted(&catalog, &Access::link(Principal::Operator, "v")).as_deref(), Some("vhost 'v' is deleted"));
    }
}
