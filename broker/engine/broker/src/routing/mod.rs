//! Finds the queues for an exchange and a routing key. The routing table is compiled from the
//! applied catalog and is updated incrementally, so that a declaration costs the same with a hundred
//! thousand queues as with one.
//!
//! - `table.rs`: the exchanges of all vhosts
//! - `direct.rs`, `fanout.rs`, `topic.rs`, `headers.rs`, `hashed.rs`, `one_of.rs`, `jms_topic.rs`: the kinds of
//!   exchange; `locality.rs`: which queues are on this node
//! - `message.rs`: the parts of a message that exchanges read; `copies.rs`: routing keys in `CC` and `BCC`
//! - `targets.rs`: the destinations of bindings

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use warren_catalog::{Change, State};
use warren_types::NodeId;

use crate::delivery::mqtt::Subscribers;
use crate::ports::{Addressed, Route, Routing};

pub mod copies;
mod direct;
mod fanout;
mod hashed;
mod headers;
mod jms_topic;
mod locality;
mod message;
mod one_of;
mod table;
mod targets;
mod topic;

use locality::Localities;
use table::Table;

/// The routing table of all vhosts, compiled from the catalog as this node has applied it.
///
/// Connections cache routes under the generation that they read *before* a lookup, and the
/// generation grows *after* the table has changed. So a route from an old table is never cached
/// under a new generation.
#[derive(Default)]
pub struct Routes {
    table: RwLock<Table>,
    localities: RwLock<Localities>,
    subscribers: Arc<Subscribers>,
    generation: AtomicU64,
}

impl Routes {
    /// Creates an empty table for which no queue is local.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the empty table of a node.
    #[must_use]
    pub fn of_node(node: NodeId) -> Self {
        Self { localities: RwLock::new(Localities::new(node)), ..Self::default() }
    }

    /// Compiles a whole state: at the start, and after a snapshot.
    pub fn reset(&self, state: &State) {
        self.localities.write().reset(state);
        let table = Table::of(state);
        *self.table.write() = table;
        self.changed();
    }

    /// Applies the changes of a batch of commands.
    pub fn applied(&self, state: &State, changes: &[Change]) {
        let mut localities = self.localities.write();
        changes.iter().for_each(|change| localities.apply(state, change));
        drop(localities);
        if !changes.iter().any(Table::is_affected_by) {
            return;
        }
        let mut table = self.table.write();
        for change in changes {
            table.apply(state, change);
        }
        drop(table);
        self.changed();
    }

    fn changed(&self) {
        self.generation.fetch_add(1, Ordering::Release);
    }
}

impl Routing for Routes {
    fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire) + self.subscribers.generation()
    }

    fn is_traced(&self, vhost: &str) -> bool {
        self.table.read().is_traced(vhost)
    }

    fn reads_properties(&self, vhost: &str, exchange: &str) -> bool {
        self.table.read().reads_properties(vhost, exchange)
    }

    fn route_message(&self, vhost: &str, exchange: &str, message: Addressed<'_>) -> Option<Route> {
        self.table.read().route(vhost, exchange, message, &self.localities, &self.subscribers)
    }

    fn subscribers(&self) -> &Arc<Subscribers> {
        &self.subscribers
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests;
