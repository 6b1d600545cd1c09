//! The filters of the cluster's direct subscribers, as one node knows them.
//!
//! Routing only asks whether any filter matches a topic, and connections cache the answer. The subscribers themselves are
//! looked up when messages are sent, so a further subscriber of a known filter empties no cache.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use warren_mqtt::topic::TopicTree;
use warren_peer::subscribers::{Notice, Scope};
use warren_types::NodeId;

use super::inbox::Inbox;
use super::peers::Peer;

/// The direct subscribers on this node, and the filters that the other nodes need.
#[derive(Default)]
pub struct Subscribers {
    pub(super) state: RwLock<State>,
    /// Grows after the set of filters has changed.
    generation: AtomicU64,
    /// Whether there is any filter. Without one, routing takes no lock.
    is_used: AtomicBool,
    pub(super) dropped: AtomicU64,
}

#[derive(Default)]
pub(super) struct State {
    /// By virtual host and exchange. Empty entries are removed.
    pub(super) filters: FxHashMap<String, FxHashMap<String, Filters>>,
    pub(super) peers: FxHashMap<NodeId, Peer>,
    /// The number of filters that this node has announced to its peers.
    pub(super) announced: u64,
    subscriptions: u64,
    /// Whether a filter was added or removed during the current change.
    has_changed: bool,
}

/// The filters of one exchange.
pub(super) struct Filters {
    pub(super) scope: Arc<Scope>,
    pub(super) tree: TopicTree<Interest>,
}

/// The subscribers of one filter.
#[derive(Default)]
pub(super) struct Interest {
    /// The subscribers on this node, by [`key`].
    pub(super) inboxes: BTreeMap<usize, Arc<Inbox>>,
    /// The other nodes with subscribers.
    pub(super) nodes: SmallVec<[NodeId; 2]>,
}

/// The identity of an inbox.
pub(super) fn key(inbox: &Arc<Inbox>) -> usize {
    Arc::as_ptr(inbox).addr()
}

/// The exchanges in which a message has matched the filter of a direct subscriber.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Audience(Option<Arc<[Arc<Scope>]>>);

impl Audience {
    pub(crate) fn new(scopes: Vec<Arc<Scope>>) -> Self {
        Self((!scopes.is_empty()).then(|| scopes.into()))
    }

    /// Whether the message reaches no direct subscriber.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn scopes(&self) -> &[Arc<Scope>] {
        self.0.as_deref().unwrap_or_default()
    }
}

/// The metrics of one node's direct subscribers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// The current number of subscriptions.
    pub subscriptions: u64,
    /// The messages that were dropped because a subscriber's buffer or the link to another node was full.
    pub dropped: u64,
}

impl Subscribers {
    /// This node's metrics.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        Statistics { subscriptions: self.state.read().subscriptions, dropped: self.dropped.load(Relaxed) }
    }

    /// A number that grows after the result of [`Self::find`] may have changed.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// The exchange's scope, if one of its filters matches the topic. `topic` is called only if the exchange has filters.
    #[inline]
    pub(crate) fn find<'a>(
        &self,
        vhost: &str,
        exchange: &str,
        topic: impl FnOnce() -> Option<&'a str>,
    ) -> Option<Arc<Scope>> {
        let state = self.is_used.load(Acquire).then(|| self.state.read())?;
        let filters = state.filters_of(vhost, exchange)?;
        let mut is_matched = false;
        filters.tree.for_matching_filters(topic()?, |_| is_matched = true);
        is_matched.then(|| Arc::clone(&filters.scope))
    }

    pub(super) fn subscribe(&self, scope: &Arc<Scope>, filter: &str, inbox: &Arc<Inbox>) {
        self.change(|state| {
            state.subscriptions += 1;
            let inboxes = &mut state.add(scope, filter).inboxes;
            inboxes.insert(key(inbox), Arc::clone(inbox));
            if inboxes.len() == 1 {
                state.announced += 1;
                state.broadcast(&Notice::Subscribe(Arc::clone(scope), vec![filter.to_owned()]));
            }
        });
    }

    pub(super) fn unsubscribe<'a>(
        &self,
        scope: &Arc<Scope>,
        filters: impl IntoIterator<Item = &'a str>,
        inbox: &Arc<Inbox>,
    ) {
        self.change(|state| {
            let mut unused = Vec::new();
            for filter in filters {
                state.subscriptions -= 1;
                state.reduce(scope, filter, |interest| {
                    interest.inboxes.remove(&key(inbox));
                    unused.extend(interest.inboxes.is_empty().then(|| filter.to_owned()));
                });
            }
            if !unused.is_empty() {
                state.broadcast(&Notice::Unsubscribe(Arc::clone(scope), unused));
            }
        });
    }

    /// Changes the state, and invalidates the cached routes if necessary.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.write();
        let result = change(&mut state);
        if std::mem::take(&mut state.has_changed) {
            self.is_used.store(!state.filters.is_empty(), Release);
            self.generation.fetch_add(1, Release);
        }
        result
    }
}

impl State {
    pub(super) fn filters_of(&self, vhost: &str, exchange: &str) -> Option<&Filters> {
        self.filters.get(vhost)?.get(exchange)
    }

    /// The subscribers of a filter, to which the caller must add one.
    pub(super) fn add(&mut self, scope: &Arc<Scope>, filter: &str) -> &mut Interest {
        let exchange = self.filters.entry(scope.vhost.clone()).or_default().entry(scope.exchange.clone());
        let filters = exchange.or_insert_with(|| Filters { scope: Arc::clone(scope), tree: TopicTree::default() });
        let interest = filters.tree.get_or_default(filter);
        self.has_changed |= interest.is_empty();
        interest
    }

    /// Lets `remove` take subscribers from a filter, and forgets the filter if none is left.
    pub(super) fn reduce(&mut self, scope: &Scope, filter: &str, remove: impl FnOnce(&mut Interest)) {
        let Some(exchanges) = self.filters.get_mut(&scope.vhost) else { return };
        let Some(Filters { tree, .. }) = exchanges.get_mut(&scope.exchange) else { return };
        let Some(interest) = tree.get_mut(filter) else { return };
        remove(interest);
        if !interest.is_empty() {
            return;
        }
        self.has_changed = true;
        tree.remove(filter);
        if tree.is_empty() {
            exchanges.remove(&scope.exchange);
        }
        if exchanges.is_empty() {
            self.filters.remove(&scope.vhost);
        }
    }

    fn broadcast(&self, notice: &Notice) {
        self.peers.values().for_each(|peer| peer.link.send_notices([notice.clone()]));
    }
}

impl Interest {
    fn is_empty(&self) -> bool {
        self.inboxes.is_empty() && self.nodes.is_empty()
    }
}
