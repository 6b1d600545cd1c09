//! Listings, deletions and statistics for operators.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use tokio::time::timeout;
use warren_broker::authorization::Principal;
use warren_broker::operations::Access;
use warren_catalog::{Bind, Command, DestinationName, Owner, State, Verb};
use warren_http_client::model::{MqttRetained, MqttSession, MqttSubscription};
use warren_membership::clock;
use warren_mqtt::topic;

use crate::claim::{Claim, Ending};
use crate::error::StateError;
use crate::follower::Follower;
use crate::queues::{find_session_queue, group_queue, session_queue, subscriptions};
use crate::record::{Id, Key, Opened, Record, User};
use crate::service::MqttState;
use crate::state::{Connection, Retained};

/// How long a listing waits for the newest records, before it shows the state that the node has.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// The most deletions in one append.
const BATCH: usize = 1024;

/// The sessions that a request may see or delete.
#[derive(Clone, Debug)]
pub struct Owners(Option<User>);

impl Owners {
    /// All sessions.
    pub const ALL: Self = Self(None);

    /// The sessions of this user.
    #[must_use]
    pub fn only(principal: &Principal) -> Self {
        Self(User::of(principal))
    }

    /// An operator's deletion in progress has no user, and is never shown.
    fn includes(&self, connection: &Connection) -> bool {
        connection.opened.user.as_ref().is_some_and(|user| self.0.as_ref().is_none_or(|only| only == user))
    }
}

/// The statistics of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// The virtual hosts whose state streams this node leads.
    pub vhosts: Vec<Totals>,
    /// The limit of [`Totals::retained_bytes`].
    pub retained_limit: u64,
    /// The limit of [`Totals::session_bytes`].
    pub session_limit: u64,
    /// Local connections that were closed for a newer one with the same client ID.
    pub takeovers: u64,
    /// Wills that this node has published.
    pub wills_published: u64,
    /// Wills that lacked a permission or had a reserved topic, or that a queue has rejected.
    pub wills_dropped: u64,
    /// Retained messages that exceeded the limit.
    pub retained_rejected: u64,
}

/// The totals of one virtual host in the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The virtual host.
    pub vhost: String,
    /// Sessions, with or without a connection.
    pub sessions: u64,
    /// The bytes that they count for in the limit.
    pub session_bytes: u64,
    /// Open connections.
    pub connected: u64,
    /// Retained messages.
    pub retained: u64,
    /// The bytes that they count for in the limit.
    pub retained_bytes: u64,
}

fn no_session(vhost: &str, client_id: &str) -> StateError {
    StateError::NotFound(format!("MQTT session '{client_id}' in vhost '{vhost}'"))
}

fn check_filter(filter: &str) -> Result<(), StateError> {
    topic::check_filter(filter)
        .map_err(|error| StateError::Invalid(format!("invalid topic filter '{filter}': {error}")))
}

impl MqttState {
    /// The follower with a recent state; `None` if the virtual host has no state.
    async fn recent(&self, vhost: &str) -> Result<Option<Arc<Follower>>, StateError> {
        let Some(follower) = self.follower(vhost) else { return Ok(None) };
        // An unavailable stream must not hide the state that this node has.
        let _ = timeout(SYNC_TIMEOUT, follower.sync()).await;
        let is_loaded = follower.applied.borrow().is_some();
        match is_loaded {
            true => Ok(Some(follower)),
            false => Err(StateError::unavailable(format!("this node is loading the state of vhost '{vhost}'"))),
        }
    }

    /// The follower of a virtual host that has this session.
    async fn with_session(&self, vhost: &str, client_id: &str, owners: &Owners) -> Result<Arc<Follower>, StateError> {
        let has_session =
            |it: &Arc<Follower>| it.state.read().sessions.get(client_id).is_some_and(|it| owners.includes(it));
        self.recent(vhost).await?.filter(has_session).ok_or_else(|| no_session(vhost, client_id))
    }

    /// The sessions of a virtual host by client ID, or only the named one.
    ///
    /// # Errors
    /// The node has not loaded the state yet.
    pub async fn sessions(
        &self,
        vhost: &str,
        client_id: Option<&str>,
        owners: &Owners,
    ) -> Result<Vec<MqttSession>, StateError> {
        let Some(follower) = self.recent(vhost).await? else { return Ok(Vec::new()) };
        let mut rows =
            follower.for_sessions(client_id, owners, |catalog, it| Some(session_row(catalog, &follower, it)));
        rows.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(rows)
    }

    /// The subscriptions that have a queue, of all sessions or of the named one.
    ///
    /// # Errors
    /// The node has not loaded the state yet.
    pub async fn queued_subscriptions(
        &self,
        vhost: &str,
        client_id: Option<&str>,
        owners: &Owners,
    ) -> Result<Vec<MqttSubscription>, StateError> {
        let Some(follower) = self.recent(vhost).await? else { return Ok(Vec::new()) };
        Ok(follower.for_sessions(client_id, owners, |catalog, connection| {
            let client_id = &*connection.opened.client_id;
            let queue = find_session_queue(catalog, vhost, client_id);
            let found = queue
                .into_iter()
                .flat_map(|queue| subscriptions(catalog, (vhost, &self.node().settings.exchange), queue));
            let rows = found.map(|(_, it)| {
                let is_shared = it.filter.starts_with("$share/");
                let queue = Some(if is_shared { group_queue(&it.filter) } else { session_queue(client_id) });
                MqttSubscription {
                    vhost: vhost.to_owned(),
                    client_id: client_id.to_owned(),
                    name: it.filter,
                    qos: it.qos,
                    queue,
                }
            });
            rows.collect::<Vec<_>>()
        }))
    }

    /// The subscriptions without a queue of the clients that are connected to this node.
    #[must_use]
    pub fn direct_subscriptions(&self, vhost: &str, client_id: Option<&str>, owners: &Owners) -> Vec<MqttSubscription> {
        let Some(follower) = self.follower(vhost) else { return Vec::new() };
        follower.for_sessions(client_id, owners, |_, connection| {
            let Id { owner, number } = connection.id;
            let client_id = &connection.opened.client_id;
            let slot = (owner == follower.owner).then(|| follower.slots.lock().get(&number).cloned()).flatten();
            let row = |name| MqttSubscription {
                vhost: vhost.to_owned(),
                client_id: client_id.to_string(),
                name,
                qos: 0,
                queue: None,
            };
            slot.into_iter().flat_map(|slot| slot.direct_filters()).map(row).collect::<Vec<_>>()
        })
    }

    /// Closes a session's connection, publishes its will, and deletes its subscriptions and messages.
    ///
    /// # Errors
    /// The session does not exist, or the state is unavailable.
    pub async fn delete_session(&self, vhost: &str, client_id: &str, owners: &Owners) -> Result<(), StateError> {
        let follower = self.with_session(vhost, client_id, owners).await?;
        follower.delete_session(client_id.into()).await
    }

    /// Deletes the sessions of a user who is not in the catalog, so that a new user with that name cannot resume them.
    /// Does nothing once the catalog has such a user.
    ///
    /// # Errors
    /// The state of a virtual host with such a session is unavailable.
    pub async fn delete_orphaned_sessions(&self, name: &str) -> Result<(), StateError> {
        let owners = Owners(Some(User { name: name.into(), is_in_catalog: true }));
        for follower in self.followers() {
            let orphans = follower.for_sessions(None, &owners, |_, it| Some(it.opened.client_id.clone()));
            for chunk in orphans.chunks(BATCH) {
                follower.sync().await?;
                // The user may have been created again, and another user may have taken over a client ID.
                let is_orphan = |client_id: &str| {
                    let is_owned = follower.state.read().sessions.get(client_id).is_some_and(|it| owners.includes(it));
                    is_owned && self.node().broker.catalog().user(name).is_none()
                };
                let deletions =
                    chunk.iter().filter(|id| is_orphan(id)).map(|id| Arc::clone(&follower).delete_session(id.clone()));
                join_all(deletions.collect::<Vec<_>>()).await.into_iter().collect::<Result<(), _>>()?;
            }
        }
        Ok(())
    }

    /// Deletes a subscription that has a queue. The client is not notified, and queued messages stay.
    ///
    /// # Errors
    /// The session or such a subscription does not exist, or the catalog is unavailable.
    pub async fn delete_subscription(
        &self,
        access: &Access,
        (client_id, filter): (&str, &str),
        owners: &Owners,
    ) -> Result<(), StateError> {
        let vhost = &access.vhost;
        let node = self.node();
        self.with_session(vhost, client_id, owners).await?;
        let find = |catalog: &State| {
            let queue = find_session_queue(catalog, vhost, client_id)?;
            let exchange = &node.settings.exchange;
            let (binding, _) = subscriptions(catalog, (vhost, exchange), queue).find(|(_, it)| it.filter == filter)?;
            Some(Bind {
                vhost: vhost.clone(),
                exchange: exchange.clone(),
                destination: DestinationName::Queue(session_queue(client_id)),
                routing_key: binding.routing_key.clone(),
                arguments: binding.arguments.clone(),
                // The queue of a clean session is exclusive to its connection.
                owner: catalog
                    .queue(queue)?
                    .exclusive
                    .unwrap_or(Owner { process: node.broker.process(), connection: 0 }),
            })
        };
        let bind = find(&node.broker.catalog());
        let missing =
            || StateError::NotFound(format!("subscription '{filter}' with a queue in MQTT session '{client_id}'"));
        node.broker.propose(&access.user, Command::Unbind(bind.ok_or_else(missing)?)).await?;
        Ok(())
    }

    /// The retained messages that match a filter and that the user may read, by topic.
    ///
    /// # Errors
    /// The filter is invalid, or the node has not loaded the state yet.
    pub async fn retained(&self, access: &Access, filter: Option<&str>) -> Result<Vec<MqttRetained>, StateError> {
        filter.map(check_filter).transpose()?;
        let Some(follower) = self.recent(&access.vhost).await? else { return Ok(Vec::new()) };
        let found = follower.search(filter.map(str::to_owned)).await;
        let permitted = self.permitted(access, Verb::Read, &found).await;
        Ok(permitted.iter().map(|message| retained_row(&access.vhost, message)).collect())
    }

    /// A topic's retained message with its payload.
    ///
    /// # Errors
    /// The user may not read the topic, there is no such message, or the node has not loaded the state yet.
    pub async fn retained_message(&self, access: &Access, topic: &str) -> Result<MqttRetained, StateError> {
        access.principal().resolve(|| self.check(access, Verb::Read, Some(topic))).await?;
        let found = self.recent(&access.vhost).await?.and_then(|it| it.state.read().retained.get(topic, clock::wall()));
        let missing = || StateError::NotFound(format!("retained message on '{topic}' in vhost '{}'", access.vhost));
        let message = found.ok_or_else(missing)?;
        let payload = message.publication().payload;
        let (payload, encoding) = match std::str::from_utf8(payload) {
            Ok(text) => (text.to_owned(), "string"),
            Err(_) => (STANDARD.encode(payload), "base64"),
        };
        Ok(MqttRetained {
            payload: Some(payload),
            payload_encoding: Some(encoding.to_owned()),
            ..retained_row(&access.vhost, &message)
        })
    }

    /// Deletes the retained messages that match a filter, and returns their number. Subscribers are not notified.
    ///
    /// # Errors
    /// The filter is invalid, the user may not write to one of the topics, or the state is unavailable. Only in the last
    /// case may some messages have been deleted.
    pub async fn delete_retained(&self, access: &Access, filter: &str) -> Result<u64, StateError> {
        check_filter(filter)?;
        access.principal().resolve(|| self.check(access, Verb::Write, None)).await?;
        let Some(follower) = self.follower(&access.vhost) else { return Ok(0) };
        follower.sync().await?;
        let found = Arc::clone(&follower).search(Some(filter.to_owned())).await;
        if self.permitted(access, Verb::Write, &found).await.len() < found.len() {
            // The topic is not named, because the user may not be allowed to read it.
            let user = &access.user;
            return Err(StateError::NotAuthorized(format!(
                "user '{user}' may not write to all topics that match '{filter}'"
            )));
        }
        for chunk in found.chunks(BATCH) {
            let deletion = |message: &Arc<Retained>| Record::Deleted(Key::Retained(message.publication().topic.into()));
            follower.append(&chunk.iter().map(deletion).collect::<Vec<_>>()).await?;
        }
        Ok(found.len() as u64)
    }

    /// Checks a permission for the exchange and, if one is given, for a topic.
    fn check(&self, access: &Access, verb: Verb, topic: Option<&str>) -> Result<(), StateError> {
        let catalog = self.node().broker.catalog();
        let exchange = &self.node().settings.exchange;
        access.check(&catalog, verb, &access.exchange(exchange))?;
        Ok(topic.map_or(Ok(()), |topic| access.check_topic(&catalog, verb, exchange, &topic::to_key(topic)))?)
    }

    async fn permitted<'a>(
        &self,
        access: &Access,
        verb: Verb,
        messages: &'a [Arc<Retained>],
    ) -> Vec<&'a Arc<Retained>> {
        let is_permitted =
            |message: &&Arc<Retained>| self.check(access, verb, Some(message.publication().topic)).is_ok();
        access.principal().resolve(|| messages.iter().filter(is_permitted).collect()).await
    }

    /// This node's statistics.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        let counters = &self.node().counters;
        let vhosts: Vec<Totals> =
            self.followers().iter().filter(|it| it.leader_epoch().is_some()).map(|it| it.totals()).collect();
        let most_retained = vhosts.iter().map(|totals| totals.retained_bytes).max().unwrap_or(0);
        Statistics {
            vhosts,
            retained_limit: self.node().retained_limit(most_retained),
            session_limit: self.node().settings.max_sessions_size,
            takeovers: counters.takeovers.load(Relaxed),
            wills_published: counters.wills_published.load(Relaxed),
            wills_dropped: counters.wills_dropped.load(Relaxed),
            retained_rejected: counters.retained_rejected.load(Relaxed),
        }
    }

    /// The bytes that a virtual host's retained messages count for in their limit, according to this node's copy.
    #[must_use]
    pub fn retained_bytes(&self, vhost: &str) -> u64 {
        self.follower(vhost).map_or(0, |follower| follower.state.read().retained.bytes())
    }
}

impl Follower {
    pub(crate) fn totals(&self) -> Totals {
        let state = self.state.read();
        Totals {
            vhost: self.vhost.clone(),
            sessions: state.sessions.len() as u64,
            session_bytes: state.sessions.bytes(),
            connected: state.sessions.owners().map(|(_, count)| count as u64).sum(),
            retained: state.retained.len() as u64,
            retained_bytes: state.retained.bytes(),
        }
    }

    /// A takeover with a clean start closes the connection, publishes its will and deletes its queue, in the right order.
    async fn delete_session(self: Arc<Self>, client_id: Box<str>) -> Result<(), StateError> {
        let opened = Opened { client_id, user: None, clean_start: true, session_expiry: 0, will: None };
        Claim::acquire(self, opened).await?.end(Ending { publishes_will: false, session_expiry: None }).await;
        Ok(())
    }

    /// Collects rows for all sessions of these owners, or for the named one.
    fn for_sessions<I: IntoIterator>(
        &self,
        client_id: Option<&str>,
        owners: &Owners,
        rows: impl Fn(&State, &Connection) -> I,
    ) -> Vec<I::Item> {
        let state = self.state.read();
        let named = client_id.and_then(|client_id| state.sessions.get(client_id));
        let all = client_id.is_none().then(|| state.sessions.iter());
        let selected = named.into_iter().chain(all.into_iter().flatten()).filter(|it| owners.includes(it));
        // The catalog is locked for one session at a time, so that a long listing does not hold up its changes.
        selected.flat_map(|connection| rows(&self.node.broker.catalog(), connection)).collect()
    }
}

fn session_row(catalog: &State, follower: &Follower, connection: &Connection) -> MqttSession {
    let opened = &connection.opened;
    let owner = connection.id.owner;
    let connected = connection.ended_at().is_none();
    let node = catalog.node(owner.process.node).filter(|_| connected && owner.lineage == follower.owner.lineage);
    let will = connection.will().and_then(|will| warren_convert::mqtt::Publication::parse(&will.publication));
    MqttSession {
        vhost: follower.vhost.clone(),
        name: opened.client_id.to_string(),
        user: opened.user.as_ref().map(|user| user.name.to_string()).unwrap_or_default(),
        connected,
        node: node.map(|node| node.name.clone()),
        connected_at: connection.opened_at,
        disconnected_at: connection.ended_at(),
        session_expiry: Some(connection.session_expiry()).filter(|expiry| *expiry != u32::MAX),
        expires_at: connection.expires_at(),
        will_topic: will.map(|will| will.topic.to_owned()),
        queue: find_session_queue(catalog, &follower.vhost, &opened.client_id)
            .map(|_| session_queue(&opened.client_id)),
    }
}

fn retained_row(vhost: &str, message: &Retained) -> MqttRetained {
    let publication = message.publication();
    MqttRetained {
        vhost: vhost.to_owned(),
        name: publication.topic.to_owned(),
        qos: publication.qos,
        payload_bytes: publication.payload.len() as u64,
        stored_at: message.time,
        expires_at: message.expires_at(),
        ..MqttRetained::default()
    }
}
