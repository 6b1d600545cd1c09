//! Probes the latency of this node's disk.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::PERIOD;
use super::gauge::Gauge;
use super::scheduling::RunQueue;
use crate::clock;
use crate::core::Core;

/// The interval while the store is idle and the disk is fast.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Probes until membership stops. A disk that fails or is full has no latency; the store deals with it.
pub(super) async fn probe(core: Arc<Core>) {
    let mut file = None;
    let mut written = 0;
    let mut due = Instant::now();
    loop {
        clock::tick(PERIOD).await;
        let sequence = core.database.rocksdb().latest_sequence_number();
        // After a restart, the catalog may be empty until it has a leader.
        let is_alone = core.liveness.links().borrow().is_empty() && core.voters().len() <= 1;
        if is_alone {
            continue;
        }
        let is_idle = sequence == written;
        written = sequence;
        if is_idle && Instant::now() < due {
            continue;
        }
        let database = file.is_none().then(|| core.database.clone());
        let gauge = Arc::clone(&core.health.disk);
        let measure = move || {
            let probe = file.or_else(|| database?.probe().ok())?;
            let mut run_queue = RunQueue::default();
            run_queue.take_wait();
            gauge.lock().begin();
            probe.sync().ok()?;
            let wait = run_queue.take_wait();
            let latency = gauge.lock().end_without(wait);
            Some((probe, latency))
        };
        let is_slow = if let Ok(Some((probe, latency))) = tokio::task::spawn_blocking(measure).await {
            file = Some(probe);
            latency > core.config.timing.tolerance
        } else {
            file = None;
            *core.health.disk.lock() = Gauge::default();
            false
        };
        due = Instant::now() + if is_slow { Duration::ZERO } else { IDLE_INTERVAL };
    }
}
