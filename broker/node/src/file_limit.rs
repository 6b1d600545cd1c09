//! The alarm for a node that the system does not let open enough files for its clients. It does
//! not hold back publishers: connected clients are unaffected.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tracing::{info, warn};
use warren_broker::process::descriptors;
use warren_client_layer::Clients;
use warren_config::Config;
use warren_membership::clock;
use warren_types::plural;

/// How often open files are checked.
const LOOK: Duration = Duration::from_secs(1);

/// Warns at the start if there is room for fewer clients than configured, and watches until the
/// task is dropped.
pub(super) async fn watch(config: Config, clients: Arc<Clients>, raised: watch::Sender<Option<String>>) {
    let limit = descriptors::limit();
    let room = clients.settings().max_connections;
    let wanted = config.amqp.max_connections;
    if room < wanted {
        warn!(
            "the open file limit of {limit} allows {}, but amqp.max-connections is {wanted}; raise it with \
             `ulimit -n` or systemd's LimitNOFILE",
            plural(room, "connection")
        );
    }
    let mut is_short = false;
    loop {
        clock::tick(LOOK).await;
        let connections = clients.registry().connections();
        let open = descriptors::open().unwrap_or(0);
        // A raised alarm has lower limits, so that one client that leaves and returns does not
        // toggle it.
        let (room, limit) = if is_short { (room - room / 16, limit - limit / 8) } else { (room, limit - limit / 16) };
        let now = room < wanted && connections >= room || open >= limit;
        if now == is_short {
            continue;
        }
        is_short = now;
        let text = now.then(|| {
            let limit = descriptors::limit();
            format!("files: the open file limit ({limit}) is almost reached, new connections are refused")
        });
        match &text {
            Some(text) => warn!(alarm = text, "refusing new connections; raise `ulimit -n` or systemd's LimitNOFILE"),
            None => info!("file descriptor alarm cleared; accepting connections again"),
        }
        raised.send_replace(text);
    }
}
