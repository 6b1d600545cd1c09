//! Runs the [`Regulator`] of the leases' extension while this node leads the catalog (§6.7).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use warren_catalog::Command;
use warren_catalog::lease_extension::Regulator;

use crate::clock;
use crate::config::TICK;
use crate::core::Core;

/// The shortest time by which an extension outlasts the delays.
const MIN_HOLD: Duration = Duration::from_secs(2);

/// Observes this node's pauses and regulates the extension, until membership stops.
pub(crate) async fn run(core: Arc<Core>) {
    let mut regulator = None;
    loop {
        tick(&core).await;
        let Some(command) = decide(&core, &mut regulator) else { continue };
        // A failed command is decided again.
        let mut commit = pin!(core.commit(vec![command]));
        loop {
            tokio::select! {
                _ = &mut commit => break,
                () = tick(&core) => {}
            }
        }
    }
}

async fn tick(core: &Core) {
    clock::tick(TICK).await;
    core.delays.tick();
}

fn decide(core: &Core, regulator: &mut Option<Regulator>) -> Option<Command> {
    if core.leading().is_none() || !core.catalog.is_current() || core.is_stopping() {
        *regulator = None;
        return None;
    }
    let state = core.catalog.state();
    let now = clock::now();
    let lease = clock::micros(core.config.timing.lease);
    let regulator = regulator.get_or_insert_with(|| Regulator::new(lease, clock::micros(MIN_HOLD), now));
    let command = regulator.next(&state, clock::micros(core.delays.own_allowance()), now)?;
    if let Command::ExtendLeases { by } = command {
        tracing::info!(extension_ms = by / 1_000, "adapting leases and timeouts to the observed delays");
    }
    Some(command)
}
