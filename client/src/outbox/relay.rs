//! The relay, which sends due messages: retries, and messages left by processes that have exited. Only the process that
//! holds the outbox's lease runs it.

use std::sync::Arc;
use std::time::Duration;

use super::{DatabaseError, MAX_BATCH, Shared, Store, after};
use crate::Lease;
use crate::stop::{Stopped, is_stopped, pause, until_stopped};

/// The interval between polls for due messages.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay after an error from acquiring the lease.
const LEASE_RETRY: Duration = Duration::from_secs(5);
/// How often messages are counted for metrics.
#[cfg(feature = "metrics")]
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the outbox stops.
pub(super) async fn run<S: Store>(shared: Arc<Shared<S>>, mut stopped: Stopped) {
    let name = format!("outbox.{}", shared.name);
    while !is_stopped(&stopped) {
        let lease = tokio::select! {
            lease = Lease::acquire(&shared.broker, &name) => lease,
            () = until_stopped(&mut stopped) => return,
        };
        match lease {
            Ok(mut lease) => {
                tracing::debug!(outbox = shared.name, "this process relays");
                tokio::select! {
                    () = lease.lost() => {}
                    () = count(&shared) => {}
                    () = relay(&shared, &mut stopped) => return,
                }
            }
            Err(error) => {
                tracing::error!(outbox = shared.name, %error, "this process cannot relay");
                pause(LEASE_RETRY, &mut stopped).await;
            }
        }
    }
}

/// Periodically reports the message counts as metrics.
#[cfg(feature = "metrics")]
async fn count<S: Store>(shared: &Shared<S>) {
    loop {
        match shared.store.count(&shared.name).await {
            Ok(counts) => crate::observe::outbox(&shared.name, &counts),
            Err(error) => tracing::debug!(outbox = shared.name, %error, "cannot count messages"),
        }
        tokio::time::sleep(COUNT_INTERVAL).await;
    }
}

#[cfg(not(feature = "metrics"))]
async fn count<S: Store>(_: &Shared<S>) {
    std::future::pending().await
}

/// Runs until the outbox stops, and finishes the batch in flight.
async fn relay<S: Store>(shared: &Shared<S>, stopped: &mut Stopped) {
    while !is_stopped(stopped) {
        match send_due(shared).await {
            Ok(count) if count == MAX_BATCH => continue,
            Ok(_) => {}
            Err(error) => tracing::warn!(outbox = shared.name, %error, "cannot look for messages that are due"),
        }
        pause(POLL_INTERVAL, stopped).await;
    }
}

/// Sends one batch of due messages, and returns its size.
async fn send_due<S: Store>(shared: &Shared<S>) -> Result<i64, DatabaseError> {
    let due = shared.store.due(&shared.name, after(Duration::ZERO), MAX_BATCH).await?;
    if due.is_empty() {
        return Ok(0);
    }
    let begun = shared.begin(&due, shared.broker.send_timeout()).await;
    // Report no progress if the table cannot be written, or the same messages would be resent in a tight loop.
    if shared.end(begun).await { Ok(i64::try_from(due.len()).unwrap_or(MAX_BATCH)) } else { Ok(0) }
}
