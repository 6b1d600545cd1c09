//! Sends what this process has saved, as soon as its transaction is committed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{AT_ONCE, GRACE, Shared, Store};
use crate::stop::{Stopped, until_stopped};

/// How soon after saving the first look for the commit is taken, and the longest pause between two.
const FIRST: Duration = Duration::from_millis(1);
const LONGEST: Duration = Duration::from_millis(50);
/// The shortest time between two looks, so that a busy database is asked less often, for more. A message
/// that comes alone does not wait.
const GATHER: Duration = Duration::from_millis(5);
/// The same after a look that found so many. Each look costs two queries and a sync on every replica.
const BUSY: (usize, Duration) = (8, Duration::from_millis(25));
/// Messages that are looked for together at most.
const WAITING: usize = 1000;
/// Messages that wait for their confirms at most. There are many, so that a queue without a leader
/// does not hold up the others.
const UNCONFIRMED: usize = 5000;

/// Runs until the outbox stops. A transaction that takes longer than the grace period, or is rolled
/// back, is forgotten here; the relay finds it if it is committed after all.
///
/// Only numbers are remembered, and what is sent is read from the table: databases give the number
/// of a row that was never committed to another one.
pub(super) async fn run<S: Store>(shared: Arc<Shared<S>>, mut saved: mpsc::Receiver<i64>, mut stopped: Stopped) {
    let mut waiting: BTreeMap<i64, Instant> = BTreeMap::new();
    let (mut batches, room) = (JoinSet::new(), Arc::new(Semaphore::new(UNCONFIRMED)));
    let mut pause = FIRST;
    let mut next_look = Instant::now();
    loop {
        let mut new = Vec::new();
        tokio::select! {
            count = saved.recv_many(&mut new, WAITING) => {
                if count == 0 {
                    break;
                }
                pause = FIRST;
            }
            () = tokio::time::sleep(pause), if !waiting.is_empty() => pause = (pause * 2).min(LONGEST),
            () = until_stopped(&mut stopped) => break,
        }
        tokio::time::sleep_until(next_look).await;
        while new.len() < WAITING
            && let Ok(number) = saved.try_recv()
        {
            new.push(number);
        }
        let now = Instant::now();
        next_look = now + GATHER;
        waiting.extend(new.into_iter().map(|number| (number, now)));
        waiting.retain(|_, since| since.elapsed() < GRACE);
        // The oldest were probably rolled back.
        while waiting.len() > WAITING {
            waiting.pop_first();
        }
        let numbers: Vec<i64> = waiting.keys().copied().collect();
        let committed = match shared.store.committed_in(&shared.name, &numbers, AT_ONCE).await {
            Ok(committed) => committed,
            Err(error) => {
                tracing::debug!(outbox = shared.name, %error, "cannot look for commits");
                continue;
            }
        };
        if committed.is_empty() {
            continue;
        }
        // After a full batch more is waiting.
        if (BUSY.0..AT_ONCE as usize).contains(&committed.len()) {
            next_look = now + BUSY.1;
        }
        for row in &committed {
            waiting.remove(&row.number);
        }
        while batches.try_join_next().is_some() {}
        let count = u32::try_from(committed.len()).unwrap_or_default();
        let taken = Arc::clone(&room).acquire_many_owned(count).await;
        // After that the relay sends them.
        let begun = shared.begin(&committed, GRACE).await;
        let shared = Arc::clone(&shared);
        batches.spawn(async move {
            shared.end(begun).await;
            drop(taken);
        });
        pause = FIRST;
    }
    while batches.join_next().await.is_some() {}
}
