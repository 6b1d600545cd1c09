//! The relay, which sends groups, retries, and the messages that processes have left. Every process runs these tasks, but
//! they read rows only while the process is [elected](super::election).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::{MAX_BATCH, MAX_BATCH_BYTES, Shared, Store, Wanted, after, election, groups};
use crate::stop::{Stopped, is_stopped, pause};

/// The interval between polls for due messages.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest pause after a slow poll.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The position of a sweep.
#[derive(Default)]
struct Cursor {
    /// The last number that the sweep has passed.
    last: Option<i64>,
    /// The table's highest number after the first page. A sweep that followed new rows would never return to retries and
    /// late commits.
    end: Option<i64>,
}

/// Runs until the outbox stops. The lease is released only after the messages in flight are settled, or the next relay
/// would send them again.
pub(super) async fn run<S: Store>(shared: Arc<Shared<S>>, stopped: Stopped) {
    let (finish, finished) = watch::channel(false);
    let send = async {
        tokio::join!(send_due(&shared, stopped.clone()), groups::run(&shared, stopped.clone()));
        finish.send_replace(true);
    };
    tokio::join!(send, election::run(&shared, finished));
}

async fn send_due<S: Store>(shared: &Arc<Shared<S>>, mut stopped: Stopped) {
    let mut batches = JoinSet::new();
    // A sweep continues here after an interruption, or the first rows could starve the others.
    let mut cursor = Cursor::default();
    while !is_stopped(&stopped) {
        let began = Instant::now();
        if sweep(shared, &mut batches, &mut cursor, &stopped).await == Some(true) {
            // New rows accumulate meanwhile, and make a larger batch.
            let _ = timeout(POLL_INTERVAL, batches.join_next()).await;
        } else {
            // Passing many rows that cannot be sent takes long, and must not keep the database busy.
            pause((4 * began.elapsed()).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL), &mut stopped).await;
        }
    }
    while batches.join_next().await.is_some() {}
}

/// Passes over the due rows once, by number, so that rows that cannot be sent hide no others. Returns whether any were
/// sent, or `None` if the database fails.
async fn sweep<S: Store>(
    shared: &Arc<Shared<S>>,
    batches: &mut JoinSet<()>,
    cursor: &mut Cursor,
    stopped: &Stopped,
) -> Option<bool> {
    let mut has_sent = false;
    loop {
        shared.window.until_room().await;
        if is_stopped(stopped) || !shared.is_relay.load(Relaxed) {
            return Some(has_sent);
        }
        let in_flight = shared.window.numbers_from(cursor.last.unwrap_or(i64::MIN));
        let stalled = shared.window.stalled();
        let wanted =
            Wanted::Due { now: after(Duration::ZERO), after: cursor.last, in_flight: &in_flight, stalled: &stalled };
        let mut due =
            shared.attempt("cannot look for due messages", shared.store.select(shared.selection(wanted))).await?;
        if due.is_empty() {
            break;
        }
        cursor.last = due.last().map(|row| row.id.number);
        let bytes: usize = due.iter().map(|versioned| versioned.row.weight()).sum();
        let is_full = due.len() as i64 >= MAX_BATCH || bytes >= MAX_BATCH_BYTES;
        // A store without versions also returns rows in flight, which may be settled by now.
        due.retain(|row| in_flight.binary_search(&row.id.number).is_err());
        let admitted = shared.admit(due).await?;
        has_sent |= !admitted.is_empty();
        let flights = shared.begin_batch(admitted, shared.broker.send_timeout()).await;
        while batches.try_join_next().is_some() {}
        batches.spawn(Arc::clone(shared).finish_batch(flights));
        if is_full && cursor.end.is_none() {
            cursor.end = Some(shared.attempt("cannot find the last message", shared.store.last_number()).await?);
        }
        if !is_full || cursor.last >= cursor.end {
            break;
        }
    }
    *cursor = Cursor::default();
    Some(has_sent)
}
