//! The checks that automatic remedies keep enough copies in sync, and that leaders return after a fault.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use warren_http_client::Client;
use warren_http_client::model::{BalanceView, QueueRow};
use warren_types::plural;

use super::run::Run;
use crate::local::last_rebalance;
use crate::{DrillError, Evidence};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);

/// The queues and partitions of a site at one time, by their queue's ID and their number.
struct Placement(BTreeMap<(u64, usize), QueueRow>);

/// The number of in-sync copies that slowness must leave: a majority, and so both of a pair.
fn min_copies(replicas: usize) -> usize {
    replicas / 2 + 1
}

impl Placement {
    fn read(client: &Client) -> Result<Self, String> {
        let queues: Vec<QueueRow> = client.get("/api/queues", &[]).map_err(|error| error.to_string())?;
        let mut parts = BTreeMap::new();
        for queue in &queues {
            parts.extend(queue.parts().enumerate().map(|(number, part)| ((queue.id, number), part.clone())));
        }
        Ok(Self(parts))
    }

    /// The earlier and the later state of each queue that exists at both times.
    fn pairs<'a>(&'a self, later: &'a Self) -> impl Iterator<Item = (&'a QueueRow, &'a QueueRow)> {
        self.0.iter().filter_map(|(key, before)| Some((before, later.0.get(key)?)))
    }

    fn check_copies(&self, later: &Self) -> Result<(), DrillError> {
        for (before, now) in self.pairs(later).filter(|(before, _)| !before.is_moving()) {
            let replicas = before.mirrors.len() + 1;
            if now.in_sync.len() < min_copies(replicas) {
                return Err(DrillError::Violation(format!(
                    "slowness has left only {:?} of the {replicas} replicas of {} in sync: {}",
                    now.in_sync, now.name, now.why
                )));
            }
        }
        Ok(())
    }

    /// Returns the number of queues, if all have the same leader as before.
    fn check_leaders(&self, later: &Self) -> Result<usize, String> {
        let Some((before, now)) = self.pairs(later).find(|(before, now)| before.leader != now.leader) else {
            return Ok(self.pairs(later).count());
        };
        let [home, leader] = [before, now].map(|row| row.leader.as_deref().unwrap_or("no node"));
        Err(format!("{} is led by {leader} instead of {home}", now.name))
    }
}

/// The placement and the number of the last rebalance, if no replica or leader is about to move.
fn at_rest(client: &Client) -> Result<(Placement, u64), String> {
    let view: BalanceView = client.get("/api/balance", &[]).map_err(|error| error.to_string())?;
    if view.displaced > 0 || !view.moves.is_empty() {
        return Err(format!("{} leaders are displaced, and {} queues move", view.displaced, view.moves.len()));
    }
    Ok((Placement::read(client)?, last_rebalance(&view)))
}

impl Run<'_> {
    /// Runs `work`, which may only slow nodes down, and fails if a queue has too few in-sync copies meanwhile.
    pub(super) fn keeping_copies(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), DrillError>,
    ) -> Result<(), DrillError> {
        let client = Client::with_timeout(self.sites[0].responsive(0).target(), self.chaos.timeout);
        let before = self.chaos.await_value("the queues", || Placement::read(&client))?;
        let (end, ended) = mpsc::channel::<()>();
        let watch = move || {
            let mut samples = 0_usize;
            while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Ok(now) = Placement::read(&client) {
                    before.check_copies(&now)?;
                    samples += 1;
                }
            }
            Ok::<_, DrillError>(samples)
        };
        let (result, samples) = std::thread::scope(|scope| {
            let watcher = scope.spawn(watch);
            let result = work(self);
            drop(end);
            (result, watcher.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        // Missing copies may be the cause of another failure.
        let samples = samples?;
        result?;
        if samples == 0 {
            return Err(DrillError::Violation("a slow cluster has not listed its queues".to_owned()));
        }
        let observed = format!("all queues have enough copies in sync in {}", plural(samples, "sample"));
        self.sites[0].record(Evidence { fault: "slowness".to_owned(), observed });
        Ok(())
    }

    /// Runs `work` on a settled cluster, repairs its faults, and waits until every queue has its earlier leader.
    pub(super) fn keeping_balance(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), DrillError>,
    ) -> Result<(), DrillError> {
        let client = self.sites[0].client(0);
        let (before, earlier_rebalance) = self.chaos.await_value("earlier moves to end", || at_rest(&client))?;
        work(self)?;
        self.settle()?;
        let observed = self.chaos.await_value("the leaders to return", || {
            let (now, rebalance) = at_rest(&client)?;
            if rebalance != earlier_rebalance {
                // It follows an earlier join.
                return Ok(format!("rebalance {rebalance} has placed the leaders"));
            }
            let queues = before.check_leaders(&now)?;
            let moved = before.pairs(&now).filter(|(before, now)| before.epoch != now.epoch).count();
            Ok(format!("all {queues} queues have their earlier leader, {moved} of them in a new epoch"))
        })?;
        self.sites[0].record(Evidence { fault: "repair".to_owned(), observed });
        Ok(())
    }
}
