//! Runs the [`Regulator`] of the leases' extension while this node leads the catalog (§6.7).

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use warren_catalog::Command;
use warren_catalog::lease_extension::Regulator;
use warren_types::NodeId;

use crate::clock;
use crate::config::TICK;
use crate::core::Core;

/// The shortest time by which an extension outlasts the delays.
const MIN_HOLD: Duration = Duration::from_secs(2);

/// Observes this node's pauses and regulates the extension, until membership stops.
pub(crate) async fn run(core: Arc<Core>) {
    let observe = async {
        loop {
            clock::tick(TICK).await;
            core.delays.tick();
        }
    };
    tokio::join!(observe, regulate(&core));
}

async fn regulate(core: &Core) {
    let lease = clock::micros(core.config.timing.lease);
    let mut regulator = None;
    loop {
        clock::tick(TICK).await;
        if core.leading().is_none() || !core.catalog.is_current() || core.lifecycle.is_stopping() {
            regulator = None;
            continue;
        }
        let regulator = regulator.get_or_insert_with(|| Regulator::new(lease, clock::micros(MIN_HOLD), clock::now()));
        let wanted = clock::micros(wanted(core).await);
        let Some(command) = regulator.next(&core.catalog.state(), wanted, clock::now()) else { continue };
        if let Command::ExtendLeases { by } = command {
            tracing::info!(extension_ms = by / 1_000, "adapting leases and timeouts to the observed delays");
        }
        // A failed command is decided again.
        let _ = core.commit(vec![command]).await;
    }
}

/// The extension that the delays call for. An extension slows the next failover, so a delay that is over needs none: all
/// live nodes then respond promptly, and a prompt renewal ends the allowance.
async fn wanted(core: &Core) -> Duration {
    let before = core.delays.own_allowance();
    if before.is_zero() {
        return before;
    }
    let echo = |node: NodeId| {
        let mut client = core.peers.client(node).ok()?;
        let request = core.peers.request_to(node);
        Some(async move { drop(client.echo(request).await) })
    };
    let others = core.liveness.live_list().into_iter().map(|process| process.node).filter(|node| *node != core.node());
    let mut echoes: JoinSet<()> = others.filter_map(echo).collect();
    sleep(core.delays.harmless).await;
    // A failed request shows a fault, which no extension would help with.
    while echoes.try_join_next().is_some() {}
    if echoes.is_empty() { before.min(core.delays.lasting_allowance()) } else { before }
}
