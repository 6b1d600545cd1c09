//! Copies of a node's events for operators. A watcher that falls behind loses the oldest events, and delays nothing.

use std::sync::Arc;

use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, broadcast};

use super::Event;

/// The maximum number of watchers. Each holds one of the control socket's few connections.
pub const MAX_WATCHERS: usize = 8;
/// The number of events by which a watcher may fall behind.
const CAPACITY: usize = 4096;

#[derive(Debug)]
pub(super) struct Watchers {
    events: broadcast::Sender<Arc<Event>>,
    places: Arc<Semaphore>,
}

impl Default for Watchers {
    fn default() -> Self {
        Self { events: broadcast::Sender::new(CAPACITY), places: Arc::new(Semaphore::new(MAX_WATCHERS)) }
    }
}

impl Watchers {
    pub(super) fn exist(&self) -> bool {
        self.places.available_permits() < MAX_WATCHERS
    }

    pub(super) fn add(&self) -> Option<Watcher> {
        let place = Arc::clone(&self.places).try_acquire_owned().ok()?;
        Some(Watcher { events: self.events.subscribe(), _place: place })
    }

    pub(super) fn send(&self, event: &Event) {
        if self.exist() {
            // The last watcher may have just left.
            let _ = self.events.send(Arc::new(event.clone()));
        }
    }
}

/// Receives a node's events until it is dropped.
#[derive(Debug)]
pub struct Watcher {
    events: broadcast::Receiver<Arc<Event>>,
    _place: OwnedSemaphorePermit,
}

impl Watcher {
    /// Waits for the next event. It is cancel-safe.
    ///
    /// # Errors
    /// The number of events that were lost because the watcher has fallen behind. The next call continues after them.
    pub async fn next(&mut self) -> Result<Arc<Event>, u64> {
        match self.events.recv().await {
            Ok(event) => Ok(event),
            Err(RecvError::Lagged(lost)) => Err(lost),
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn watchers_and_their_backlog_are_bounded() {
        let watchers = Watchers::default();
        let mut all: Vec<Watcher> = std::iter::from_fn(|| watchers.add()).collect();
        assert_eq!(all.len(), MAX_WATCHERS);
        (0..CAPACITY + 3).for_each(|_| watchers.send(&Event::new("queue.created", [])));
        assert_eq!(all[0].next().await, Err(3));
        assert_eq!(all[0].next().await.unwrap().key, "queue.created");
        all.clear();
        assert!(!watchers.exist());
    }
}
