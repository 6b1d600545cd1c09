//! A connection's direct subscriptions.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;

use warren_peer::subscribers::Scope;

use super::inbox::Inbox;
use super::{Run, Subscribers};
use crate::storage::spool::Spool;

/// Receives the messages that reach an exchange and match its filters, each at most once. Dropping it unsubscribes.
pub struct Subscriber {
    subscribers: Arc<Subscribers>,
    scope: Arc<Scope>,
    inbox: Arc<Inbox>,
    filters: BTreeSet<Box<str>>,
}

impl Subscriber {
    /// Creates a subscriber without filters. New messages are dropped while its output is full and more than
    /// `buffer_bytes` wait for it. Otherwise eight times as many may wait.
    #[must_use]
    pub fn new(subscribers: &Arc<Subscribers>, vhost: &str, exchange: &str, buffer_bytes: usize, spool: Spool) -> Self {
        Self {
            subscribers: Arc::clone(subscribers),
            scope: Arc::new(Scope { vhost: vhost.to_owned(), exchange: exchange.to_owned() }),
            inbox: Arc::new(Inbox::new(buffer_bytes, spool)),
            filters: BTreeSet::new(),
        }
    }

    /// Adds a valid filter, which takes effect on this node immediately; see [`Self::installed`]. The caller must have called
    /// [`check_subscription`](crate::operations::Operations::check_subscription).
    pub fn subscribe(&mut self, filter: &str) {
        if self.filters.insert(filter.into()) {
            self.subscribers.subscribe(&self.scope, filter, &self.inbox);
        }
    }

    /// Removes a filter. Messages that already wait are still delivered.
    pub fn unsubscribe(&mut self, filter: &str) {
        if self.filters.remove(filter) {
            self.subscribers.unsubscribe(&self.scope, [filter], &self.inbox);
        }
    }

    /// Waits until the current filters are in effect on every node that is connected to this one.
    pub fn installed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.subscribers.sync()
    }

    /// Waits until [`Self::take`] returns messages. Cancel safe.
    ///
    /// While the connection's output is full, poll it with `has_room` set to false. It then stays pending, and publishers do
    /// not wait for this subscriber.
    pub async fn ready(&self, has_room: bool) {
        poll_fn(|context| self.inbox.poll_ready(context, has_room)).await;
    }

    /// Takes the oldest waiting messages.
    #[must_use]
    pub fn take(&self) -> Option<Arc<Run>> {
        self.inbox.take()
    }

    /// The number of messages that were dropped because the buffer was full.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.inbox.dropped()
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        if !self.filters.is_empty() {
            self.subscribers.unsubscribe(&self.scope, self.filters.iter().map(|filter| &**filter), &self.inbox);
        }
        self.inbox.block();
    }
}
