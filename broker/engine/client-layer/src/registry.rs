//! The open connections of a node and the statistics of its clients, for all protocols.
//!
//! The limits of virtual hosts and users apply to the whole cluster. The usage on other nodes comes from gossip and
//! can be a second old, so clients that connect to several nodes simultaneously can exceed a limit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::time::{Instant, timeout_at};
use warren_broker::monitoring::counters::{Counters, SharedCounters};
use warren_broker::operations::Access;
use warren_broker::ports::Broker;
use warren_membership::Usage;

use crate::error::LimitError;
use crate::mailbox;
use crate::quota::Quotas;
use crate::report::{ConnectionInfo, ConnectionReport, Protocol};

/// The number of closed connections whose names are retained.
const MAX_CLOSED: usize = 4096;
/// How long connections may take to send their reports.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// The open connections of a node, and the counters of each protocol.
#[derive(Debug, Default)]
pub struct Registry {
    state: Mutex<State>,
    counters: Mutex<BTreeMap<&'static str, Arc<SharedCounters>>>,
    quotas: Quotas,
}

#[derive(Debug, Default)]
struct State {
    connections: FxHashMap<u64, Entry>,
    /// The IDs, names and users of recently closed connections, because message traces still refer to them.
    closed: VecDeque<(u64, (String, String))>,
    /// Connections by virtual host. Entries are removed at zero.
    vhosts: FxHashMap<String, u64>,
    /// Connections and channels by user. An entry is removed with the user's last connection.
    users: FxHashMap<String, (u64, u64)>,
    channels: u64,
}

#[derive(Debug)]
struct Entry {
    info: Arc<ConnectionInfo>,
    access: Access,
    requests: mailbox::Sender,
}

impl Registry {
    /// Adds a protocol, so that its metrics exist before its first client connects.
    pub fn add_protocol(&self, protocol: &Protocol) {
        self.counters_of(protocol);
    }

    pub(crate) fn counters_of(&self, protocol: &Protocol) -> Arc<SharedCounters> {
        Arc::clone(self.counters.lock().entry(protocol.metrics_label).or_default())
    }

    /// The quotas of virtual hosts and users.
    #[must_use]
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// The counters since the node started, by [`Protocol::metrics_label`].
    #[must_use]
    pub fn counters(&self) -> BTreeMap<&'static str, Counters> {
        self.counters.lock().iter().map(|(label, shared)| (*label, shared.sum())).collect()
    }

    /// Adds a connection if the limits of its node, virtual host and user allow it. The node's own links are exempt.
    pub(crate) fn register(
        self: &Arc<Self>,
        broker: &dyn Broker,
        max_connections: usize,
        info: &Arc<ConnectionInfo>,
        access: &Access,
    ) -> Result<(Registration, mailbox::Receiver), LimitError> {
        let Access { user, vhost, .. } = access;
        let is_limited = !access.is_link();
        let (vhost_limit, user_limit) = {
            let catalog = broker.catalog();
            let of_vhost = catalog.vhost(vhost).ok().and_then(|vhost| vhost.limits.max_connections);
            let of_user = catalog.user(user).and_then(|user| user.limits.max_connections);
            (of_vhost.filter(|_| is_limited), of_user.filter(|_| is_limited))
        };
        let remote = if vhost_limit.or(user_limit).is_some() { broker.usage_elsewhere() } else { Usage::default() };
        let mut state = self.state.lock();
        if is_limited && state.connections.len() >= max_connections {
            return Err(LimitError::NodeConnections { limit: max_connections });
        }
        let of_vhost: u64 = [state.vhosts.get(vhost), remote.vhosts.get(vhost)].into_iter().flatten().sum();
        if let Some(limit) = vhost_limit.filter(|limit| of_vhost >= *limit) {
            return Err(LimitError::VhostConnections { vhost: vhost.clone(), user: user.clone(), limit });
        }
        let of_user: u64 =
            [state.users.get(user), remote.users.get(user)].into_iter().flatten().map(|used| used.0).sum();
        if let Some(limit) = user_limit.filter(|limit| of_user >= *limit) {
            return Err(LimitError::UserConnections { user: user.clone(), limit });
        }
        *state.vhosts.entry(vhost.clone()).or_default() += 1;
        state.users.entry(user.clone()).or_default().0 += 1;
        let receiver = mailbox::Receiver::default();
        let requests = receiver.sender();
        state.connections.insert(info.id, Entry { info: Arc::clone(info), access: access.clone(), requests });
        Ok((Registration { registry: Arc::clone(self), info: Arc::clone(info), channels: 0 }, receiver))
    }

    /// The number of open connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.state.lock().connections.len()
    }

    /// The number of open channels.
    #[must_use]
    pub fn channels(&self) -> u64 {
        self.state.lock().channels
    }

    /// The connections and channels on this node of the virtual hosts and users that have limits.
    #[must_use]
    pub fn usage(&self, broker: &dyn Broker) -> Usage {
        let catalog = broker.catalog();
        let state = self.state.lock();
        let has_limit = |vhost: &str| catalog.vhost(vhost).is_ok_and(|vhost| vhost.limits.max_connections.is_some());
        let vhosts = state.vhosts.iter().filter(|(vhost, _)| has_limit(vhost));
        let has_limit = |user: &str| {
            catalog.user(user).is_some_and(|user| user.limits.max_connections.or(user.limits.max_channels).is_some())
        };
        let users = state.users.iter().filter(|(user, _)| has_limit(user));
        Usage {
            vhosts: vhosts.map(|(vhost, count)| (vhost.clone(), *count)).collect(),
            users: users.map(|(user, counts)| (user.clone(), *counts)).collect(),
            ..Usage::default()
        }
    }

    /// Closes each connection for which `reason` returns a text, and returns their number.
    pub fn close(&self, reason: impl Fn(&ConnectionInfo, &Access) -> Option<String>) -> usize {
        let state = self.state.lock();
        let close = |entry: &&Entry| reason(&entry.info, &entry.access).is_some_and(|why| entry.requests.close(why));
        state.connections.values().filter(close).count()
    }

    /// The name and the user of a connection that is open or was closed recently.
    #[must_use]
    pub fn name_and_user(&self, id: u64) -> Option<(String, String)> {
        let state = self.state.lock();
        let open = state.connections.get(&id).map(|entry| (entry.info.name.clone(), entry.info.user.clone()));
        open.or_else(|| Some(state.closed.iter().find(|(closed, _)| *closed == id)?.1.clone()))
    }

    /// Collects the reports of the selected connections, omitting those that are too busy to answer. The requests are
    /// sent before the future is polled.
    pub fn reports(
        &self,
        is_selected: &dyn Fn(&ConnectionInfo) -> bool,
    ) -> impl Future<Output = Vec<ConnectionReport>> + Send + use<> {
        let pending: Vec<_> = self
            .state
            .lock()
            .connections
            .values()
            .filter(|entry| is_selected(&entry.info))
            .filter_map(|entry| entry.requests.report())
            .collect();
        async move {
            let deadline = Instant::now() + REPORT_TIMEOUT;
            let mut reports = Vec::with_capacity(pending.len());
            for report in pending {
                reports.extend(timeout_at(deadline, report).await.ok().and_then(Result::ok));
            }
            reports
        }
    }
}

/// A connection's entry in the registry. Dropping it removes the entry.
#[derive(Debug)]
pub(crate) struct Registration {
    registry: Arc<Registry>,
    info: Arc<ConnectionInfo>,
    channels: u64,
}

impl Registration {
    /// Counts a new channel if the node's and the user's limits allow it.
    pub(crate) fn open_channel(&mut self, broker: &dyn Broker, node_limit: Option<u64>) -> Result<(), LimitError> {
        let user = &self.info.user;
        let limit = broker.catalog().user(user).and_then(|user| user.limits.max_channels);
        let remote = limit.and_then(|_| broker.usage_elsewhere().users.get(user).copied()).unwrap_or_default();
        let mut state = self.registry.state.lock();
        if let Some(limit) = node_limit.filter(|limit| state.channels >= *limit) {
            return Err(LimitError::NodeChannels { limit });
        }
        if let Some((_, channels)) = state.users.get_mut(user) {
            if let Some(limit) = limit.filter(|limit| *channels + remote.1 >= *limit) {
                return Err(LimitError::UserChannels { user: user.clone(), limit });
            }
            *channels += 1;
        }
        state.channels += 1;
        self.channels += 1;
        Ok(())
    }

    pub(crate) fn close_channel(&mut self) {
        self.channels -= 1;
        self.registry.state.lock().close_channels(&self.info.user, 1);
    }
}

impl State {
    fn close_channels(&mut self, user: &str, count: u64) {
        self.channels -= count;
        if let Some((_, channels)) = self.users.get_mut(user) {
            *channels -= count;
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let ConnectionInfo { id, name, user, vhost, .. } = &*self.info;
        let mut state = self.registry.state.lock();
        state.close_channels(user, self.channels);
        state.connections.remove(id);
        if state.closed.len() >= MAX_CLOSED {
            state.closed.pop_front();
        }
        state.closed.push_back((*id, (name.clone(), user.clone())));
        if let Some(connections) = state.vhosts.get_mut(vhost) {
            *connections -= 1;
            if *connections == 0 {
                state.vhosts.remove(vhost);
            }
        }
        if let Some((connections, _)) = state.users.get_mut(user) {
            *connections -= 1;
            if *connections == 0 {
                state.users.remove(user);
            }
        }
    }
}
