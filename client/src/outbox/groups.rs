//! Sends the messages of groups in order.
//!
//! A message is sent only when all earlier rows of its group are confirmed or deleted. Sending ahead would let a message
//! overtake one that the broker refuses. The relay sweeps over the groups, and starts a *run* for each that can proceed:
//! a task that sends the group's first rows one after another.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::delivery::Results;
use super::{DatabaseError, GroupedRow, MAX_BATCH, MAX_IN_FLIGHT, MIN_SIZE, Row, Shared, Store, after, one_batch};
use crate::stop::{Stopped, is_stopped, until_stopped};

/// The pause after a sweep. It doubles from the first value to the second while sweeps find nothing.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// Runs until the outbox stops, and finishes the messages in flight.
pub(super) async fn run<S: Store>(shared: &Arc<Shared<S>>, mut stopped: Stopped) {
    let mut groups = Groups { shared, runs: JoinSet::new(), busy: HashSet::new(), bytes: 0, after: Vec::new() };
    let idle = ExponentialBuilder::new().with_min_delay(2 * MIN_PAUSE).with_max_delay(MAX_PAUSE).without_max_times();
    let mut delays = idle.build();
    while !is_stopped(&stopped) {
        let began = Instant::now();
        let has_progress = shared.note("cannot look for groups", groups.sweep(&stopped).await) == Some(true);
        let pause = if has_progress {
            delays = idle.build();
            MIN_PAUSE
        } else {
            delays.next().unwrap_or(MAX_PAUSE)
        };
        // A sweep over many blocked groups takes long, and must not keep the database busy.
        sleep(if has_progress { MIN_PAUSE } else { began.elapsed().clamp(MIN_PAUSE, 10 * MAX_PAUSE) }).await;
        tokio::select! {
            () = sleep(pause - MIN_PAUSE) => {}
            () = shared.saved_in_group.notified() => delays = idle.build(),
            () = until_stopped(&mut stopped) => {}
        }
    }
    while let Some(finished) = groups.runs.join_next().await {
        groups.settle(finished.ok()).await;
    }
}

struct Groups<'a, S> {
    shared: &'a Arc<Shared<S>>,
    runs: JoinSet<Finished>,
    /// The groups whose runs are not settled, and the sum of their sizes.
    busy: HashSet<Vec<u8>>,
    bytes: usize,
    /// The last group that the sweep has passed; empty at its start.
    after: Vec<u8>,
}

/// A run that has ended.
struct Finished {
    group: Vec<u8>,
    bytes: usize,
    results: Results,
}

impl<S: Store> Groups<'_, S> {
    /// Continues the sweep until it ends or memory is used up. Returns whether a run has begun or ended.
    async fn sweep(&mut self, stopped: &Stopped) -> Result<bool, DatabaseError> {
        let mut has_progress = self.settle(None).await;
        let may_send = |shared: &Shared<S>| shared.has_groups() && shared.is_relay.load(Relaxed);
        while may_send(self.shared) && self.bytes < MAX_IN_FLIGHT && !is_stopped(stopped) {
            let page = self.shared.store.grouped(&self.shared.name, &self.after, MAX_BATCH).await?;
            let sendable = sendable(&page, &self.busy, after(Duration::ZERO));
            let batch: Vec<&GroupedRow> = one_batch(sendable.iter().map(|row| (*row, row.size))).collect();
            let last = match batch.len() < sendable.len() {
                true => batch.last().copied(),
                false => page.last().filter(|_| page.len() as i64 == MAX_BATCH),
            };
            self.after = last.map(|row| row.group.clone()).unwrap_or_default();
            has_progress |= self.start(&batch, stopped).await?;
            if self.after.is_empty() {
                break;
            }
            has_progress |= self.settle(None).await;
        }
        Ok(has_progress)
    }

    /// Starts a run for each group of these rows. Returns whether there are any.
    async fn start(&mut self, batch: &[&GroupedRow], stopped: &Stopped) -> Result<bool, DatabaseError> {
        if batch.is_empty() {
            return Ok(false);
        }
        let numbers: Vec<i64> = batch.iter().map(|row| row.number).collect();
        let loaded = self.shared.store.load(&numbers).await?;
        let mut loaded: HashMap<i64, Row> = loaded.into_iter().map(|row| (row.number, row)).collect();
        for run in batch.chunk_by(|a, b| a.group == b.group) {
            let (group, bytes) = (run[0].group.clone(), run.iter().map(|row| row.size.max(MIN_SIZE)).sum());
            // A missing row was confirmed or discarded meanwhile.
            let rows = run.iter().filter_map(|row| loaded.remove(&row.number)).collect();
            self.busy.insert(group.clone());
            self.bytes += bytes;
            let (shared, stopped) = (Arc::clone(self.shared), stopped.clone());
            self.runs.spawn(async move {
                let results = send(&shared, &String::from_utf8_lossy(&group), rows, &stopped).await;
                Finished { group, bytes, results }
            });
        }
        Ok(true)
    }

    /// Records the results of `first` and all other runs that have ended. Returns whether any were recorded.
    async fn settle(&mut self, first: Option<Finished>) -> bool {
        let mut results = Results::default();
        // Only a shutdown of the runtime cancels a run.
        for finished in first.into_iter().chain(std::iter::from_fn(|| self.runs.try_join_next()?.ok())) {
            self.busy.remove(&finished.group);
            self.bytes -= finished.bytes;
            results.append(finished.results);
        }
        !(results.confirmed.is_empty() && results.failed.is_empty()) && self.shared.settle(results).await
    }
}

/// The rows of a page that runs may send. A row that has failed is retried alone, so that a stuck group holds little
/// memory.
fn sendable<'a>(page: &'a [GroupedRow], busy: &HashSet<Vec<u8>>, now: i64) -> Vec<&'a GroupedRow> {
    let run = |rows: &'a [GroupedRow]| match rows[0].retry_at {
        _ if busy.contains(&rows[0].group) => &[],
        Some(time) => &rows[..usize::from(time <= now)],
        None => &rows[..rows.iter().take_while(|row| row.retry_at.is_none()).count()],
    };
    page.chunk_by(|a, b| a.group == b.group).flat_map(run).collect()
}

/// Sends rows one after another, until one fails or this process stops relaying.
async fn send<S: Store>(shared: &Shared<S>, group: &str, rows: Vec<Row>, stopped: &Stopped) -> Results {
    let mut results = Results::default();
    for row in rows {
        let begun = shared.begin(&[row], Some(group), shared.broker.send_timeout()).await;
        results.append(shared.end(begun).await);
        if !results.failed.is_empty() || is_stopped(stopped) || !shared.is_relay.load(Relaxed) {
            break;
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_row_is_sendable_behind_one_that_waits() {
        let rows = [
            ("busy", None),
            ("due", Some(5)),
            ("due", None),
            ("free", None),
            ("free", None),
            ("free", Some(5)),
            ("free", None),
            ("waiting", Some(6)),
            ("waiting", None),
        ];
        let row = |(number, (group, retry_at)): (i64, (&str, _))| GroupedRow {
            number,
            group: group.into(),
            size: 1,
            retry_at,
        };
        let page: Vec<GroupedRow> = (0..).zip(rows).map(row).collect();
        let sendable = sendable(&page, &HashSet::from(["busy".into()]), 5);
        assert_eq!(Vec::from_iter(sendable.iter().map(|row| row.number)), [1, 3, 4]);
    }
}
