//! Sends the Raft leader's heartbeats; Raft's own heartbeat timer is disabled.
//!
//! That timer would also wake the followers, and it ignores the [rounds](crate::lease::rounds) that renew leases. A round
//! sends the same request to every voter, so it replaces a heartbeat. In a [quiet](crate::heartbeats) cluster, it replaces all.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::Raft;
use crate::clock;
use crate::config::TICK;
use crate::core::Core;

/// Sends heartbeats whenever this node leads, until Raft stops.
pub(crate) async fn run(core: Arc<Core>) {
    let Some(raft) = core.raft() else { return };
    let mut metrics = raft.server_metrics();
    while metrics.wait_for(|metrics| metrics.state.is_leader()).await.is_ok() {
        if core.is_quiet() {
            clock::tick(TICK).await;
            if core.config.timing.renewal() <= TICK && !has_learners(raft) {
                continue;
            }
        } else {
            until_due(core.config.timing.heartbeat, || core.grants.rounds().last_start()).await;
        }
        // Raft ignores this if the node no longer leads.
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

fn has_learners(raft: &Raft) -> bool {
    raft.server_metrics().borrow().membership_config.membership().learner_ids().next().is_some()
}

/// Waits for the next heartbeat. Rounds postpone it only once, because they do not reach learners.
async fn until_due(interval: Duration, last_round: impl FnOnce() -> Option<Instant>) {
    sleep(interval).await;
    if let Some(due) = last_round().map(|start| start + interval).filter(|due| *due > Instant::now()) {
        sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the first heartbeats, if a round starts at each multiple of `round_period`. All are milliseconds.
    async fn heartbeats(round_period: Option<u64>) -> Vec<u64> {
        let start = Instant::now();
        let mut times = Vec::new();
        let now = || clock::micros(start.elapsed()) / 1_000;
        let last_round = || round_period.map(|period| start + Duration::from_millis(now() / period * period));
        for _ in 0..4 {
            until_due(Duration::from_millis(75), last_round).await;
            times.push(now());
        }
        times
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_replace_some_heartbeats_but_never_all() {
        assert_eq!(heartbeats(None).await, [75, 150, 225, 300]);
        assert_eq!(heartbeats(Some(200)).await, [75, 150, 275, 350]);
        assert_eq!(heartbeats(Some(1)).await, [150, 300, 450, 600]);
    }
}
