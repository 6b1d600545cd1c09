//! The relay, which sends groups, retries, and the messages that processes have left. Every process runs these tasks, but
//! they read rows only while the process is [elected](super::election).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::watch;

use super::{MAX_BATCH, Shared, Store, after, election, groups};
use crate::stop::{Stopped, is_stopped, pause};

/// The interval between polls for due messages.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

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

async fn send_due<S: Store>(shared: &Shared<S>, mut stopped: Stopped) {
    while !is_stopped(&stopped) {
        if !(shared.is_relay.load(Relaxed) && send_batch(shared).await) {
            pause(POLL_INTERVAL, &mut stopped).await;
        }
    }
}

/// Sends one batch of due messages. Returns whether to poll again immediately.
async fn send_batch<S: Store>(shared: &Shared<S>) -> bool {
    let (store, now) = (&shared.store, after(Duration::ZERO));
    let due = match shared.has_groups() {
        true => store.due_without_group(&shared.name, now, MAX_BATCH).await,
        false => store.due(&shared.name, now, MAX_BATCH).await,
    };
    let Some(due) = shared.note("cannot look for due messages", due).filter(|due| !due.is_empty()) else {
        return false;
    };
    let begun = shared.begin(&due, None, shared.broker.send_timeout()).await;
    // If the table cannot be written, the same messages would be resent in a tight loop.
    shared.settle(shared.end(begun).await).await
}
