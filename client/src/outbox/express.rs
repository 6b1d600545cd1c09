//! The fast path: sends the messages that this process has saved as soon as their transactions commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{GRACE, MAX_BATCH, Shared, Store, Wanted, one_batch};
use crate::stop::{Stopped, until_stopped};

/// The delays between polls for a commit.
const POLL: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(1))
    .with_max_delay(Duration::from_millis(50))
    .without_max_times();
/// The minimum time between polls, so that a busy database gets fewer, larger queries. An isolated message is not
/// delayed.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The number of messages from which a poll counts as busy.
const BUSY_MESSAGES: usize = 8;
/// The minimum time after a busy poll. Each poll costs three queries and a sync on every replica.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The maximum number of messages that are polled together.
const MAX_WAITING: usize = 1000;

/// A row that this process has inserted.
#[derive(Debug)]
pub(super) struct Saved {
    pub(super) number: i64,
    /// The size of the body and the properties, in bytes.
    pub(super) size: usize,
}

/// A saved row whose transaction is not known to have committed.
struct Waiting {
    size: usize,
    since: Instant,
}

/// Runs until the outbox stops. A message is dropped from the fast path if its transaction has not committed within the
/// grace period. If it commits later, the relay sends the message.
///
/// Only row numbers and sizes are kept in memory, and messages are read from the table, because a database may reuse
/// the number of a row that was rolled back.
pub(super) async fn run<S: Store>(shared: Arc<Shared<S>>, mut saved: mpsc::Receiver<Saved>, mut stopped: Stopped) {
    let mut waiting: BTreeMap<i64, Waiting> = BTreeMap::new();
    // The first number of the next poll. It passes large rows whose transactions are still open.
    let mut first = 0;
    let mut batches = JoinSet::new();
    let mut delays = POLL.build();
    let mut next_poll = Instant::now();
    loop {
        let mut new = Vec::new();
        tokio::select! {
            count = saved.recv_many(&mut new, MAX_WAITING) => {
                if count == 0 {
                    break;
                }
                delays = POLL.build();
            }
            () = tokio::time::sleep(delays.next().unwrap_or_default()), if !waiting.is_empty() => {}
            () = until_stopped(&mut stopped) => break,
        }
        tokio::time::sleep_until(next_poll).await;
        shared.window.until_room().await;
        while new.len() < MAX_WAITING
            && let Ok(row) = saved.try_recv()
        {
            new.push(row);
        }
        let now = Instant::now();
        next_poll = now + MIN_POLL_INTERVAL;
        for Saved { number, size } in new {
            waiting.insert(number, Waiting { size, since: now });
        }
        waiting.retain(|_, row| row.since.elapsed() < GRACE);
        // The oldest were probably rolled back.
        while waiting.len() > MAX_WAITING {
            waiting.pop_first();
        }
        let candidates = waiting.range(first..).chain(waiting.range(..first));
        let numbers: Vec<i64> = one_batch(candidates.map(|(number, row)| (*number, row.size))).collect();
        let select = shared.store.select(shared.selection(Wanted::Untried(&numbers)));
        let Some(committed) = shared.attempt("cannot look for commits", select).await else { continue };
        if committed.is_empty() {
            first = numbers.last().map_or(0, |last| last + 1);
            continue;
        }
        first = 0;
        // After a full batch, more rows are waiting.
        if (BUSY_MESSAGES..MAX_BATCH as usize).contains(&committed.len()) {
            next_poll = now + BUSY_POLL_INTERVAL;
        }
        for row in &committed {
            waiting.remove(&row.id.number);
        }
        while batches.try_join_next().is_some() {}
        // After the grace period, the relay takes over, also for the rows that are not admitted.
        let admitted = shared.admit(committed).await.unwrap_or_default();
        let flights = shared.begin_batch(admitted, GRACE).await;
        batches.spawn(Arc::clone(&shared).finish_batch(flights));
        delays = POLL.build();
    }
    while batches.join_next().await.is_some() {}
}
