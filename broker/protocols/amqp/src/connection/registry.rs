//! The open connections of a node, with their users, vhosts and numbers of channels. They are
//! counted here against the limits, and others can find them here to close them or ask for reports.
//!
//! The limits of vhosts and users apply to the whole cluster. What clients use on the other nodes
//! is known from gossip, so it can be a second old. If clients connect to several nodes at the same
//! moment, they can exceed a limit by that many connections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use warren_broker::clients::ConnectionReport;
use warren_broker::ports::Broker;
use warren_membership::Usage;

use super::fault::Fault;
use warren_broker::operations::Access;

/// All connections whose vhost is open.
#[derive(Debug, Default)]
pub struct Registry {
    open: Mutex<Open>,
    consumers: AtomicU64,
}

#[derive(Debug, Default)]
struct Open {
    connections: FxHashMap<u64, Entry>,
    /// Numbers and names of connections that have ended lately, because traces still refer to them.
    ended: VecDeque<(u64, Named)>,
    /// Connections by vhost. Vhosts without any are left out.
    vhosts: FxHashMap<String, u64>,
    /// Connections and channels by user. Users without a connection are left out.
    users: FxHashMap<String, (u64, u64)>,
    channels: u64,
}

#[derive(Debug)]
struct Entry {
    name: String,
    access: Access,
    requests: mpsc::Sender<Request>,
}

/// What identifies a connection to people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// Its name.
    pub name: String,
    /// Its user; empty for the node's own links.
    pub user: String,
}

/// A request to a connection from someone other than its client.
#[derive(Debug)]
pub enum Request {
    /// Close the connection, for this reason.
    Close(String),
    /// Report the connection's state.
    Report(oneshot::Sender<ConnectionReport>),
}

/// The most requests that may wait for a busy connection. The last place is reserved for a request to close.
const REQUESTS: usize = 8;

/// How many ended connections are remembered.
const ENDED: usize = 4096;

/// How long connections may take to report.
const PATIENCE: Duration = Duration::from_millis(500);

impl Registry {
    /// Adds a connection if the limits of its node, vhost and user allow it.
    ///
    /// # Errors
    /// A limit is reached. The error names it with RabbitMQ's text.
    pub fn enter(
        self: &Arc<Self>,
        broker: &dyn Broker,
        max_connections: usize,
        (number, name): (u64, &str),
        access: &Access,
    ) -> Result<ConnectionSlot, Fault> {
        let Access { user, vhost, .. } = access;
        // The limits apply to clients, not to the node's own links.
        let limited = !access.is_link();
        let (of_vhost, of_user) = {
            let catalog = broker.catalog();
            let of_vhost = catalog.vhost(vhost)?.limits.max_connections;
            let of_user = catalog.user(user).and_then(|user| user.limits.max_connections);
            (of_vhost.filter(|_| limited), of_user.filter(|_| limited))
        };
        let elsewhere = if of_vhost.or(of_user).is_some() { broker.usage_elsewhere() } else { Usage::default() };
        let mut open = self.open.lock();
        if limited && open.connections.len() >= max_connections {
            return Err(Fault::not_allowed(format_args!(
                "connection refused: node connection limit ({max_connections}) is reached"
            )));
        }
        let there = |known: Option<&u64>| known.copied().unwrap_or_default();
        let in_vhost = there(open.vhosts.get(vhost)) + there(elsewhere.vhosts.get(vhost));
        if let Some(limit) = of_vhost.filter(|limit| in_vhost >= *limit) {
            return Err(Fault::not_allowed(format_args!(
                "access to vhost '{vhost}' refused for user '{user}': connection limit ({limit}) is reached"
            )));
        }
        let by_user =
            open.users.get(user).map_or(0, |known| known.0) + elsewhere.users.get(user).map_or(0, |known| known.0);
        if let Some(limit) = of_user.filter(|limit| by_user >= *limit) {
            return Err(Fault::not_allowed(format_args!(
                "connection refused for user '{user}': user connection limit ({limit}) is reached"
            )));
        }
        *open.vhosts.entry(vhost.clone()).or_default() += 1;
        open.users.entry(user.clone()).or_default().0 += 1;
        let (to, requests) = mpsc::channel(REQUESTS);
        open.connections.insert(number, Entry { name: name.to_owned(), access: access.clone(), requests: to });
        Ok(ConnectionSlot { registry: Arc::clone(self), number, access: access.clone(), channels: 0, requests })
    }

    /// The number of open connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.open.lock().connections.len()
    }

    /// The number of open channels.
    #[must_use]
    pub fn channels(&self) -> u64 {
        self.open.lock().channels
    }

    /// The number of consumers.
    #[must_use]
    pub fn consumers(&self) -> u64 {
        self.consumers.load(Relaxed)
    }

    /// How many connections and channels clients have on this node, for vhosts and users with limits.
    #[must_use]
    pub fn usage(&self, broker: &dyn Broker) -> Usage {
        let catalog = broker.catalog();
        let open = self.open.lock();
        let is_limited = |vhost: &str| catalog.vhost(vhost).is_ok_and(|vhost| vhost.limits.max_connections.is_some());
        let vhosts = open.vhosts.iter().filter(|(vhost, _)| is_limited(vhost));
        let is_bound = |user: &str| catalog.user(user).is_some_and(|user| user.limits != Default::default());
        let users = open.users.iter().filter(|(user, _)| is_bound(user));
        Usage {
            vhosts: vhosts.map(|(vhost, count)| (vhost.clone(), *count)).collect(),
            users: users.map(|(user, counts)| (user.clone(), *counts)).collect(),
        }
    }

    /// Closes all connections for which `reason` returns a text (reply code 320).
    pub fn close(&self, reason: impl Fn(&Access) -> Option<String>) {
        self.close_named(|_, access| reason(access));
    }

    /// The same, where the reason can also depend on the connection's name. Returns how many are closed.
    pub fn close_named(&self, reason: impl Fn(&str, &Access) -> Option<String>) -> usize {
        let open = self.open.lock();
        let meant = open.connections.values().filter_map(|entry| Some((entry, reason(&entry.name, &entry.access)?)));
        // If the receiver is gone, the connection is already closing. If there is no room, it has
        // already been told to close.
        let close = |(entry, reason): &(&Entry, String)| {
            !matches!(entry.requests.try_send(Request::Close(reason.clone())), Err(TrySendError::Closed(_)))
        };
        meant.filter(close).count()
    }

    /// The name and user of the connection with this number, if it is open or has ended lately.
    #[must_use]
    pub fn named(&self, number: u64) -> Option<Named> {
        let open = self.open.lock();
        let live = open.connections.get(&number).map(Entry::named);
        live.or_else(|| Some(open.ended.iter().find(|(ended, _)| *ended == number)?.1.clone()))
    }

    /// Asks connections for reports. Those that are too busy to answer are left out. The requests are
    /// sent before the future is polled.
    pub fn reports(
        &self,
        is_wanted: &dyn Fn(&str, &Access) -> bool,
    ) -> impl Future<Output = Vec<ConnectionReport>> + Send + use<> {
        let asked: Vec<_> = {
            let open = self.open.lock();
            let ask = |entry: &Entry| {
                let (to, report) = oneshot::channel();
                // Nobody else can take the place meanwhile, because requests are sent under this lock.
                let has_room = entry.requests.capacity() > 1;
                (has_room && entry.requests.try_send(Request::Report(to)).is_ok()).then_some(report)
            };
            open.connections.values().filter(|entry| is_wanted(&entry.name, &entry.access)).filter_map(ask).collect()
        };
        async move {
            let until = Instant::now() + PATIENCE;
            let mut reports = Vec::with_capacity(asked.len());
            for report in asked {
                reports.extend(timeout_at(until, report).await.ok().and_then(Result::ok));
            }
            reports
        }
    }
}

/// An open connection's entry in the registry, which is removed when this is dropped.
#[derive(Debug)]
pub struct ConnectionSlot {
    registry: Arc<Registry>,
    number: u64,
    access: Access,
    channels: u64,
    requests: mpsc::Receiver<Request>,
}

impl ConnectionSlot {
    /// Counts a new channel, if the user may open another one.
    ///
    /// # Errors
    /// The limit is reached.
    pub fn open_channel(&mut self, broker: &dyn Broker) -> Result<(), Fault> {
        let user = &self.access.user;
        let limit = broker.catalog().user(user).and_then(|user| user.limits.max_channels);
        let elsewhere = limit.and_then(|_| broker.usage_elsewhere().users.get(user).copied()).unwrap_or_default();
        let mut open = self.registry.open.lock();
        if let Some(known) = open.users.get_mut(user) {
            if let Some(limit) = limit.filter(|limit| known.1 + elsewhere.1 >= *limit) {
                return Err(Fault::not_allowed(format_args!(
                    "number of channels opened for user '{user}' has reached the maximum allowed user limit of ({limit})"
                )));
            }
            known.1 += 1;
        }
        open.channels += 1;
        self.channels += 1;
        Ok(())
    }

    /// Counts a closed channel.
    pub fn close_channel(&mut self) {
        self.channels -= 1;
        self.registry.open.lock().close_channels(&self.access.user, 1);
    }

    /// Adds to the number of consumers, or subtracts from it if `more` is negative.
    pub fn count_consumers(&self, more: i64) {
        self.registry.consumers.fetch_add(more as u64, Relaxed);
    }

    /// Waits for the next request from someone other than the client.
    pub async fn request(&mut self) -> Request {
        match self.requests.recv().await {
            Some(request) => request,
            // This does not happen, because the sender lives as long as this slot.
            None => std::future::pending().await,
        }
    }
}

impl Entry {
    fn named(&self) -> Named {
        Named { name: self.name.clone(), user: self.access.user.clone() }
    }
}

impl Open {
    fn close_channels(&mut self, user: &str, channels: u64) {
        self.channels -= channels;
        if let Some(known) = self.users.get_mut(user) {
            known.1 -= channels;
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let Access { user, vhost, .. } = &self.access;
        let mut open = self.registry.open.lock();
        open.close_channels(user, self.channels);
        if let Some(entry) = open.connections.remove(&self.number) {
            if open.ended.len() >= ENDED {
                open.ended.pop_front();
            }
            open.ended.push_back((self.number, entry.named()));
        }
        if let Some(count) = open.vhosts.get_mut(vhost) {
            *count -= 1;
            if *count == 0 {
                open.vhosts.remove(vhost);
            }
        }
        if let Some(known) = open.users.get_mut(user) {
            known.0 -= 1;
            if known.0 == 0 {
                open.users.remove(user);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use warren_amqp::{channel, connection};
    use warren_catalog::{Command, UserLimits, VhostLimits};

    use super::*;
    use crate::connection::Settings;
    use crate::connection::testing::{Client, Node, short};

    fn limit_vhost(node: &Node, max_connections: Option<u64>) {
        let limits = VhostLimits { max_connections, ..VhostLimits::default() };
        node.broker.agree(Command::LimitVhost { name: "/".into(), limits });
    }

    fn limit_user(node: &Node, max_connections: Option<u64>, max_channels: Option<u64>) {
        let limits = UserLimits { max_connections, max_channels };
        node.broker.agree(Command::LimitUser { name: "guest".into(), limits });
    }

    async fn expect_no_room(node: &Node, text: &str) {
        let mut client = node.raw();
        client.login("guest", "guest", true).await;
        client.tune(connection::TuneOk { channel_max: 10, frame_max: 4096, heartbeat: 0 }).await;
        client.send(0, connection::Open { virtual_host: short("/"), ..Default::default() }).await;
        client.expect_close(530, text).await;
    }

    #[tokio::test]
    async fn connections_beyond_a_limit_are_refused_with_rabbitmqs_words() {
        let node = Node::with(Settings { max_connections: 3, ..Settings::default() });
        let first = node.connect().await;
        limit_vhost(&node, Some(1));
        let full = "NOT_ALLOWED - access to vhost '/' refused for user 'guest': connection limit (1) is reached";
        expect_no_room(&node, full).await;
        limit_vhost(&node, None);
        limit_user(&node, Some(1), None);
        let full = "NOT_ALLOWED - connection refused for user 'guest': user connection limit (1) is reached";
        expect_no_room(&node, full).await;
        limit_user(&node, None, None);
        let others = (node.connect().await, node.connect().await);
        expect_no_room(&node, "NOT_ALLOWED - connection refused: node connection limit (3) is reached").await;
        first.hang_up().await;
        drop((node.connect().await, others));
    }

    #[tokio::test]
    async fn what_clients_of_other_nodes_use_counts_as_well() {
        let node = Node::new();
        limit_vhost(&node, Some(3));
        let one = node.connect().await;
        let vhosts = [("/".to_owned(), 2)].into();
        node.broker.use_elsewhere(Usage { vhosts, ..Usage::default() });
        let full = "NOT_ALLOWED - access to vhost '/' refused for user 'guest': connection limit (3) is reached";
        expect_no_room(&node, full).await;
        assert_eq!(node.server.registry.usage(&*node.broker).vhosts, [("/".to_owned(), 1)].into());
        one.hang_up().await;
        assert_eq!(node.server.registry.usage(&*node.broker), Usage::default());
        node.connect().await;
    }

    #[tokio::test]
    async fn a_users_channels_are_counted_over_all_its_connections() {
        let node = Node::new();
        limit_user(&node, None, Some(2));
        let full = "NOT_ALLOWED - number of channels opened for user 'guest' has reached the maximum allowed user limit of (2)";
        let mut one = node.channel().await;
        let mut two = node.channel().await;
        two.send(2, channel::Open::default()).await;
        two.expect_close(530, full).await;
        one.open_channel(2).await;
        one.send(2, channel::Close::default()).await;
        assert!(matches!(one.method().await, (2, warren_amqp::Method::ChannelCloseOk(_))));
        one.open_channel(3).await;
        assert_eq!(node.server.registry.channels(), 2);
        one.hang_up().await;
        assert_eq!((node.server.registry.channels(), node.server.registry.connections()), (0, 0));
    }

    #[tokio::test]
    async fn connections_of_whoever_is_gone_are_closed() {
        let node = Node::new();
        let (mine, mut others): (Client, Client) = (node.channel().await, node.connect().await);
        node.server.registry.close(|_| None);
        others.open_channel(1).await;
        node.server.registry.close(|access| (access.user == "guest").then(|| "user 'guest' is deleted".to_owned()));
        mine.expect_close(320, "CONNECTION_FORCED - user 'guest' is deleted").await;
    }
}
