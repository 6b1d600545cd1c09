//! Sends the messages of groups in order.
//!
//! A message is sent only when all earlier rows of its group are confirmed or deleted. Sending ahead would let a message
//! overtake one that the broker refuses. The relay sweeps over the groups, and starts a *run* for each that can proceed:
//! a task that sends the group's first rows one after another.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::window::OVERDUE;
use super::{GroupedRow, MAX_BATCH, Outcome, Shared, Store, VersionedRow, Wanted, after, one_batch};
use crate::broker::Deadline;
use crate::stop::{Stopped, is_stopped, until_stopped};

/// The pause after a sweep. It doubles from the first value to the second while sweeps find nothing.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// The size of the rows that wait in runs at which no further run starts.
const MAX_WAITING_BYTES: usize = 16 << 20;

/// Runs until the outbox stops, and finishes the messages in flight.
pub(super) async fn run<S: Store>(shared: &Arc<Shared<S>>, mut stopped: Stopped) {
    let mut groups =
        Groups { shared, runs: JoinSet::new(), busy: HashSet::new(), waiting_bytes: Arc::default(), after: Vec::new() };
    let idle = ExponentialBuilder::new().with_min_delay(2 * MIN_PAUSE).with_max_delay(MAX_PAUSE).without_max_times();
    let mut delays = idle.build();
    while !is_stopped(&stopped) {
        let began = Instant::now();
        let has_progress = groups.sweep(&stopped).await == Some(true);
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
    /// The groups whose runs are not settled.
    busy: HashSet<Vec<u8>>,
    waiting_bytes: Arc<AtomicUsize>,
    /// The last group that the sweep has passed; empty at its start.
    after: Vec<u8>,
}

/// A run that has ended.
struct Finished {
    group: Vec<u8>,
    outcomes: Vec<Outcome>,
}

/// The rows that a run has yet to send. They count towards [`MAX_WAITING_BYTES`] until this is dropped.
struct Waiting {
    rows: std::vec::IntoIter<VersionedRow>,
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Waiting {
    fn new(rows: Vec<VersionedRow>, total: &Arc<AtomicUsize>) -> Self {
        let bytes = rows.iter().map(|versioned| versioned.row.weight()).sum();
        total.fetch_add(bytes, Relaxed);
        Self { rows: rows.into_iter(), bytes, total: Arc::clone(total) }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

impl<S: Store> Groups<'_, S> {
    /// Continues the sweep until it ends or memory is used up. Returns whether a run has begun or ended, or `None`
    /// if the database fails.
    async fn sweep(&mut self, stopped: &Stopped) -> Option<bool> {
        let mut has_progress = self.settle(None).await;
        while self.may_send() && !is_stopped(stopped) {
            // The other senders refill the window as soon as it has room, so polling would rarely find any.
            if timeout(MAX_PAUSE, self.shared.window.until_room()).await.is_err() {
                break;
            }
            let page = self.page().await?;
            let sendable = sendable(&page, &self.busy, after(Duration::ZERO));
            let batch: Vec<&GroupedRow> = one_batch(sendable.iter().map(|row| (*row, row.size))).collect();
            let last = if batch.len() < sendable.len() {
                batch.last().copied()
            } else if page.len() as i64 == MAX_BATCH {
                page.last()
            } else {
                None
            };
            let started = self.start(&batch, stopped).await;
            self.after = last.map(|row| row.group.clone()).unwrap_or_default();
            has_progress |= started?;
            if self.after.is_empty() {
                break;
            }
            has_progress |= self.settle(None).await;
        }
        Some(has_progress)
    }

    fn may_send(&self) -> bool {
        self.shared.has_groups()
            && self.shared.is_relay.load(Relaxed)
            && self.waiting_bytes.load(Relaxed) < MAX_WAITING_BYTES
    }

    async fn page(&self) -> Option<Vec<GroupedRow>> {
        let shared = self.shared;
        shared.attempt("cannot look for groups", shared.store.grouped(&shared.name, &self.after, MAX_BATCH)).await
    }

    /// Starts a run for each group of these rows that can proceed. Returns whether there are any.
    async fn start(&mut self, batch: &[&GroupedRow], stopped: &Stopped) -> Option<bool> {
        if batch.is_empty() {
            return Some(false);
        }
        let shared = self.shared;
        let numbers: Vec<i64> = batch.iter().map(|row| row.number).collect();
        let select = shared.store.select(shared.selection(Wanted::Numbers(&numbers)));
        let selected = shared.attempt("cannot read the messages of groups", select).await?;
        let admitted = shared.admit(selected).await?;
        if admitted.is_empty() {
            return Some(false);
        }
        let mut admitted: HashMap<i64, VersionedRow> = admitted.into_iter().map(|row| (row.id.number, row)).collect();
        // After a failover since the page was read, its numbers would belong to other rows.
        let page = self.page().await?;
        let current: HashMap<&[u8], &[GroupedRow]> =
            page.chunk_by(|a, b| a.group == b.group).map(|rows| (&rows[0].group[..], rows)).collect();
        let mut has_started = false;
        for run in batch.chunk_by(|a, b| a.group == b.group) {
            let group = run[0].group.clone();
            let Some(current) = current.get(&group[..]) else { continue };
            let mut rows = Vec::new();
            for (before, now) in run.iter().zip(*current) {
                if *before != now {
                    break;
                }
                // No row may overtake one that was not admitted.
                let Some(row) = admitted.remove(&before.number) else { break };
                rows.push(row);
            }
            if rows.is_empty() {
                continue;
            }
            has_started = true;
            self.busy.insert(group.clone());
            let waiting = Waiting::new(rows, &self.waiting_bytes);
            self.runs.spawn(send(Arc::clone(shared), group, waiting, stopped.clone()));
        }
        Some(has_started)
    }

    /// Records the results of `first` and all other runs that have ended. Returns whether any were recorded.
    async fn settle(&mut self, first: Option<Finished>) -> bool {
        let mut outcomes = Vec::new();
        // Only a shutdown of the runtime cancels a run.
        for finished in first.into_iter().chain(std::iter::from_fn(|| self.runs.try_join_next()?.ok())) {
            self.busy.remove(&finished.group);
            outcomes.extend(finished.outcomes);
        }
        !outcomes.is_empty() && self.shared.settle(&outcomes).await
    }
}

/// The rows of a page that runs may send. A row that has failed is retried alone, so that a stuck group holds little
/// memory.
fn sendable<'a>(page: &'a [GroupedRow], busy: &HashSet<Vec<u8>>, now: i64) -> Vec<&'a GroupedRow> {
    let mut sendable = Vec::new();
    for rows in page.chunk_by(|a, b| a.group == b.group) {
        let first = &rows[0];
        if busy.contains(&first.group) {
            continue;
        }
        match first.retry_at {
            Some(time) if time <= now => sendable.push(first),
            Some(_) => {}
            None => sendable.extend(rows.iter().take_while(|row| row.retry_at.is_none())),
        }
    }
    sendable
}

/// Sends rows one after another, until one fails or is overdue, or this process stops relaying.
async fn send<S: Store>(shared: Arc<Shared<S>>, group: Vec<u8>, waiting: Waiting, stopped: Stopped) -> Finished {
    let name = String::from_utf8_lossy(&group).into_owned();
    let mut waiting = Some(waiting);
    let mut outcomes = Vec::new();
    while let Some(row) = waiting.as_mut().and_then(|waiting| waiting.rows.next()) {
        let mut flight = shared.begin(row, Some(&name), Deadline::after(shared.broker.send_timeout())).await;
        let outcome = loop {
            match shared.outcome(&mut flight, Instant::now() + OVERDUE).await {
                Some(outcome) => break outcome,
                // Other groups need the memory.
                None => waiting = None,
            }
        };
        let has_failed = outcome.failed.is_some();
        outcomes.push(outcome);
        if has_failed || is_stopped(&stopped) || !shared.is_relay.load(Relaxed) {
            break;
        }
    }
    Finished { group, outcomes }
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
