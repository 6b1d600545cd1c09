//! Wakes a transactional producer of librdkafka that waits for a coordinator that has left the cluster.
//!
//! librdkafka caches a group's coordinator separately from that of its transactions. If the cached node has vanished from
//! the metadata, the client sends `AddOffsetsToTxn` to the new coordinator, but never `TxnOffsetCommit`. It looks up the
//! group's coordinator again only when one of its connections opens or closes, so this node closes one. Listing dead nodes
//! in the metadata would help too, but would fail the requests that clients send to all brokers.

use std::future::poll_fn;
use std::task::{Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use warren_coordinator::Coordinator;

use crate::dispatch::Boxed;

/// The time between the two requests after which a producer counts as stuck. librdkafka reacts only after one second.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(3);

/// Watches the first `AddOffsetsToTxn` of a connection. A change of the coordinator always leads to a new connection.
#[derive(Default)]
pub(crate) struct Watchdog(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    Unused,
    /// The future tells whether the producer is stuck.
    Watching(Boxed<bool>),
    Done,
}

impl Watchdog {
    /// Records that a producer has announced offsets of a group.
    pub(super) fn start(&self, coordinator: &Coordinator, vhost: &str, transactional_id: String, group: String) {
        let mut state = self.0.lock();
        if matches!(*state, State::Unused) {
            let (coordinator, vhost) = (coordinator.clone(), vhost.to_owned());
            *state = State::Watching(Box::pin(async move {
                coordinator.transaction(&vhost, &transactional_id).lacks_offsets_for(&group, OFFSETS_TIMEOUT).await
            }));
        }
    }

    /// Completes if the producer is stuck. [`Self::start`] does not wake it, so call it again after each response. Cancel safe.
    pub(crate) async fn expired(&self) {
        poll_fn(|cx| {
            let mut state = self.0.lock();
            let State::Watching(watch) = &mut *state else { return Poll::Pending };
            let is_stuck = ready!(watch.as_mut().poll(cx));
            *state = State::Done;
            if is_stuck { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}
