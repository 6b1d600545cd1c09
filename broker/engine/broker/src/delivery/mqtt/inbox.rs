//! The buffer of one direct subscriber.
//!
//! An inbox fills for one of two reasons. If the client's socket is full, the inbox is *blocked*, and new messages are
//! dropped at its capacity. If the connection's task is only waiting for a CPU, the inbox is *lagging*, and publishers
//! pause. So a publisher adapts to the speed of the node, but never to that of a client.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Run;
use super::run::Waiting;
use crate::storage::spool::Spool;

/// An inbox that is not blocked lags when more than this fraction of its capacity is used.
const LAG_DIVISOR: usize = 4;
/// An inbox that is not blocked takes this multiple of its capacity, because each publisher completes a turn before it pauses.
const BURST_FACTOR: usize = 8;
/// The slots that an empty inbox keeps.
const SPARE: usize = 4;

#[derive(Debug)]
pub(super) struct Inbox {
    /// In bytes.
    capacity: usize,
    spool: Spool,
    state: Mutex<State>,
    caught_up: Notify,
}

#[derive(Debug, Default)]
struct State {
    runs: VecDeque<Waiting>,
    /// The number of leading runs that the memory budget accounts for.
    accounted: usize,
    bytes: usize,
    dropped: u64,
    is_blocked: bool,
    waker: Option<Waker>,
}

impl State {
    #[inline]
    fn limit_if_blocked(&mut self, spool: &Spool) {
        if self.is_blocked {
            self.runs.range_mut(self.accounted..).for_each(|run| run.limit(spool));
            self.accounted = self.runs.len();
        }
    }
}

/// The result of [`Inbox::push`].
pub(super) struct Pushed {
    pub(super) is_dropped: bool,
    pub(super) is_lagging: bool,
}

impl Inbox {
    pub(super) fn new(capacity: usize, spool: Spool) -> Self {
        Self { capacity, spool, state: Mutex::default(), caught_up: Notify::new() }
    }

    /// Adds a run, or drops it if the inbox is full. The last run may exceed the capacity, so that any message fits.
    pub(super) fn push(&self, run: &Arc<Run>) -> Pushed {
        let mut state = self.state.lock();
        let is_full = state.bytes > self.capacity.saturating_mul(if state.is_blocked { 1 } else { BURST_FACTOR });
        let is_dropped = is_full || state.is_blocked && self.spool.is_exhausted();
        if is_dropped {
            state.dropped += run.count() as u64;
        } else {
            state.bytes += run.weight();
            state.runs.push_back(Waiting::InMemory(Arc::clone(run)));
            state.limit_if_blocked(&self.spool);
        }
        let waker = state.waker.take();
        let is_lagging = self.is_lagging(&state);
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        Pushed { is_dropped, is_lagging }
    }

    pub(super) fn take(&self) -> Option<Arc<Run>> {
        self.change(|state| {
            state.is_blocked = false;
            let run = state.runs.pop_front()?.into_run();
            state.accounted = state.accounted.saturating_sub(1);
            state.bytes -= run.weight();
            if state.runs.is_empty() {
                state.runs.shrink_to(SPARE);
            }
            Some(run)
        })
    }

    pub(super) fn poll_ready(&self, context: &Context<'_>, has_room: bool) -> Poll<()> {
        self.change(|state| {
            state.is_blocked = !has_room;
            state.limit_if_blocked(&self.spool);
            if has_room && !state.runs.is_empty() {
                return Poll::Ready(());
            }
            state.waker = has_room.then(|| context.waker().clone());
            Poll::Pending
        })
    }

    /// Lets publishers continue until the connection polls the inbox again.
    pub(super) fn block(&self) {
        self.change(|state| state.is_blocked = true);
    }

    /// Waits until the inbox no longer lags.
    pub(super) async fn caught_up(&self) {
        // `notify_waiters` also reaches a future that was created but not yet polled.
        let notified = self.caught_up.notified();
        if self.is_lagging(&self.state.lock()) {
            notified.await;
        }
    }

    /// The number of messages that were dropped.
    pub(super) fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }

    fn is_lagging(&self, state: &State) -> bool {
        !state.is_blocked && state.bytes > self.capacity / LAG_DIVISOR
    }

    /// Changes the state, and resumes the publishers if the lag ends.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let was_lagging = self.is_lagging(&state);
        let result = change(&mut state);
        if was_lagging && !self.is_lagging(&state) {
            drop(state);
            self.caught_up.notify_waiters();
        }
        result
    }
}
