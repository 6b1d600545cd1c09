//! An in-memory broker for the unit tests of the client layer and the protocols. It has the real catalog and routing, minimal
//! queues, the virtual host `/`, and the users `guest` and `poor`, whose passwords equal their names. Only `guest` has
//! permissions. A [`Node`] serves a protocol from it.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod node;
mod streams;
mod tokens;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use argon2::password_hash::SaltString;
use argon2::{Algorithm, Argon2, Params, PasswordHasher, Version};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::watch;
use tokio::time::timeout;
use warren_broker::auth::passwords::Passwords;
use warren_broker::delivery::direct::Direct;
use warren_broker::monitoring::counters::ExchangeStats;
use warren_broker::ports::{Broker, CatalogAccess, Events, Proposal, ProposalError, QueueAccess, Routing};
use warren_broker::routing::Routes;
use warren_catalog::{Addresses, Capability, Command, Outcome, Permissions, State};
use warren_membership::Usage;
use warren_message::Message;
use warren_oauth::Tokens;
use warren_queue_messages::{Closing, ConsumerKey, ConsumerSpec};
use warren_shard::step::{Input, Local, Refusal, ToChannel};
use warren_types::{Boot, Confirm, Epoch, Incarnation, NodeId, Offset, Process, QueueId};

pub use node::{Node, Pipe};
pub use tokens::token;

/// The process of the only node.
pub const PROCESS: Process = Process { node: NodeId(7), incarnation: Incarnation(1), boot: Boot(1) };
/// A test fails if a step takes longer than this.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A broker in memory.
pub struct FakeBroker {
    state: Arc<RwLock<State>>,
    routes: Arc<Routes>,
    queues: Mutex<Queues>,
    alarm: watch::Sender<Option<Arc<str>>>,
    direct: Direct,
    passwords: Passwords,
    tokens: Tokens,
    elsewhere: Mutex<Usage>,
    events: warren_broker::monitoring::events::Events,
    incidents: warren_broker::monitoring::incidents::Incidents,
}

#[derive(Default)]
struct Queues {
    to: BTreeMap<u64, Events>,
    queues: BTreeMap<QueueId, FakeQueue>,
    /// The streams that were declared under storage format 3.
    streams: streams::Streams,
    /// All requests so far, for tests that look at them.
    log: Vec<(QueueId, Local)>,
    /// While this is set, publishes are neither stored nor answered.
    is_stalled: bool,
    stalled: Vec<(QueueId, Local)>,
}

#[derive(Default)]
struct FakeQueue {
    next: u64,
    ready: BTreeMap<u64, (Message, bool)>,
    held: BTreeMap<u64, (ConsumerKey, Message)>,
    consumers: VecDeque<ConsumerSpec>,
    refuses: bool,
    misses: bool,
}

impl FakeBroker {
    /// Creates the broker.
    pub fn new() -> Arc<Self> {
        let broker = Arc::new(Self {
            state: Arc::default(),
            routes: Arc::default(),
            queues: Mutex::default(),
            alarm: watch::Sender::new(None),
            direct: Direct::new(PROCESS.node),
            passwords: Passwords::default(),
            tokens: tokens::verifier(),
            elsewhere: Mutex::default(),
            events: warren_broker::monitoring::events::Events::new().0,
            incidents: Default::default(),
        });
        let cheap = Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::new(8, 1, 1, None).unwrap());
        let salt = SaltString::encode_b64(b"a salt of some length").unwrap();
        let hash = |password: &str| cheap.hash_password(password.as_bytes(), &salt).unwrap().to_string();
        broker.agree(Command::Register {
            name: "one".to_owned(),
            process: PROCESS,
            nonce: 1,
            addresses: Addresses::default(),
            voter: true,
            damaged: Vec::new(),
        });
        broker.agree(Command::PutVhost { name: "/".to_owned() });
        for name in ["guest", "poor"] {
            let password_hash = hash(name);
            broker.agree(Command::PutUser { name: name.to_owned(), password_hash, tags: Default::default() });
        }
        let permissions = Permissions::all();
        broker.agree(Command::SetPermissions { user: "guest".to_owned(), vhost: "/".to_owned(), permissions });
        broker
    }

    /// Applies a command that must succeed.
    pub fn agree(&self, command: Command) {
        self.apply(&command).unwrap();
    }

    /// Applies a command to the catalog.
    pub fn apply(&self, command: &Command) -> Result<Outcome, ProposalError> {
        let mut state = self.state.write();
        let (result, changes) = state.apply(command);
        self.routes.applied(&state, &changes);
        let mut queues = self.queues.lock();
        let gone: Vec<QueueId> = queues.queues.keys().copied().filter(|id| state.queue(*id).is_none()).collect();
        for id in gone {
            let consumers = queues.queues.remove(&id).map(|queue| queue.consumers).unwrap_or_default();
            for spec in consumers {
                queues.tell(spec.key, ToChannel::Cancelled { consumer: spec.key.number });
            }
        }
        for (id, queue) in state.queues() {
            if queue.is_stream() && state.supports(Capability::StreamState) && !queues.streams.contains(id) {
                queues.streams.declare(id);
            }
            queues.queues.entry(id).or_default();
        }
        result.map_err(ProposalError::Refused)
    }

    /// The ID of a queue in `/`.
    pub fn queue(&self, name: &str) -> QueueId {
        self.state.read().queue_named("/", name).unwrap().0
    }

    /// Whether a queue exists in `/`.
    pub fn has_queue(&self, name: &str) -> bool {
        self.state.read().queue_named("/", name).is_ok()
    }

    /// The numbers of ready and unacknowledged messages.
    pub fn counts(&self, name: &str) -> (usize, usize) {
        let id = self.queue(name);
        let queues = self.queues.lock();
        (queues.queues[&id].ready.len(), queues.queues[&id].held.len())
    }

    /// Makes a queue reject all publishes.
    pub fn refuse(&self, name: &str) {
        let id = self.queue(name);
        self.queues.lock().queues.get_mut(&id).unwrap().refuses = true;
    }

    /// Makes a queue answer all publishes like schedule commands that match no message.
    pub fn miss(&self, name: &str) {
        let id = self.queue(name);
        self.queues.lock().queues.get_mut(&id).unwrap().misses = true;
    }

    /// Holds back publishes, counts and barriers, or releases them.
    pub fn stall(&self, is_stalled: bool) {
        let mut queues = self.queues.lock();
        queues.is_stalled = is_stalled;
        if !is_stalled {
            let stalled = std::mem::take(&mut queues.stalled);
            queues.take(stalled);
        }
    }

    /// Raises or clears an alarm.
    pub fn alarm(&self, reason: Option<&str>) {
        self.alarm.send_replace(reason.map(Arc::from));
    }

    /// Sets the connections and channels that other nodes report.
    pub fn use_elsewhere(&self, usage: Usage) {
        *self.elsewhere.lock() = usage;
    }

    /// All requests that queues have processed.
    pub fn requests(&self) -> Vec<(QueueId, Local)> {
        self.queues.lock().log.clone()
    }

    /// Waits until a condition holds.
    pub async fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let waited = timeout(TIMEOUT, async {
            while !holds(self) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        waited.await.unwrap_or_else(|_| panic!("never came true: {what}"));
    }
}

impl Queues {
    fn tell(&self, key: ConsumerKey, event: ToChannel) {
        self.tell_channel(key.connection, key.channel, event);
    }

    fn tell_channel(&self, connection: u64, channel: u16, event: ToChannel) {
        if let Some(to) = self.to.get(&connection) {
            to.send(vec![(channel, event)]);
        }
    }

    fn take(&mut self, batch: Vec<(QueueId, Local)>) {
        for (id, request) in batch {
            let waits = matches!(
                request,
                Local::Publish { .. } | Local::Count { .. } | Local::Barrier { .. } | Local::Close { .. }
            );
            if self.is_stalled && waits {
                self.stalled.push((id, request));
                continue;
            }
            self.log.push((id, request.clone()));
            self.on_request(id, request);
            self.deliver(id);
        }
    }

    fn on_request(&mut self, id: QueueId, request: Local) {
        let Some(queue) = self.queues.get_mut(&id) else {
            if let Local::Count { connection, channel, request } | Local::Barrier { connection, channel, request } =
                request
            {
                self.tell_channel(connection, channel, ToChannel::Gone { request });
            }
            return;
        };
        if self.streams.contains(id) {
            let events = self.streams.run(Input::Local(id, request));
            return events.into_iter().for_each(|(connection, channel, it)| self.tell_channel(connection, channel, it));
        }
        match request {
            Local::Publish { session, messages } => {
                let ranges: Vec<(u64, u64)> = messages.iter().map(|(sequence, _)| (*sequence, *sequence)).collect();
                let refuses = queue.refuses;
                let misses = queue.misses;
                for (_, message) in messages.into_iter().filter(|_| !refuses && !misses) {
                    queue.ready.insert(queue.next, (message, false));
                    queue.next += 1;
                }
                let event = match (refuses, misses) {
                    (true, _) => ToChannel::Refused(id, ranges, Refusal::Full),
                    (_, true) => ToChannel::Missed(id, ranges),
                    _ => ToChannel::Confirmed(
                        id,
                        ranges.into_iter().map(|(first, last)| Confirm { first, last, offset: None }).collect(),
                    ),
                };
                self.tell_channel(session.connection, session.channel, event);
            }
            Local::Annotate(..)
            | Local::Decline { .. }
            | Local::Flow { .. }
            | Local::Named { .. }
            | Local::Fetch { .. }
            | Local::Withdraw { .. } => {
                panic!("the fake broker does not support {request:?}")
            }
            Local::ChannelClosed { session } => {
                let mine = |key: &ConsumerKey| key.connection == session.connection && key.channel == session.channel;
                queue.consumers.retain(|spec| !mine(&spec.key));
                let back: Vec<u64> = queue.held.iter().filter(|(_, (key, _))| mine(key)).map(|(o, _)| *o).collect();
                queue.give_back(&back);
            }
            Local::Consume { spec, .. } => {
                let taken = queue.consumers.iter().any(|other| other.exclusive || spec.exclusive);
                let event = ToChannel::Consuming { consumer: spec.key.number, attached: !taken };
                if !taken {
                    queue.consumers.push_back((*spec).clone());
                }
                self.tell(spec.key, event);
            }
            Local::Cancel(key) => queue.consumers.retain(|spec| spec.key != key),
            Local::Written(key, messages) => {
                let mut left = messages as usize;
                let no_ack = queue.consumers.iter().any(|spec| spec.key == key && spec.no_ack);
                queue.held.retain(|_, (holder, _)| {
                    let goes = no_ack && *holder == key && left > 0;
                    left -= usize::from(goes);
                    !goes
                });
            }
            Local::Settle(offsets, _) => offsets.iter().for_each(|offset| drop(queue.held.remove(&offset.0))),
            Local::Return(offsets)
            | Local::Requeue(offsets)
            | Local::GiveBack(offsets)
            | Local::Recover(offsets)
            | Local::Release(offsets) => {
                queue.give_back(&offsets.iter().map(|offset| offset.0).collect::<Vec<_>>());
            }
            Local::Get(key) => {
                let found = queue.ready.pop_first().map(|(offset, (message, redelivered))| {
                    queue.held.insert(offset, (key, message.clone()));
                    (Offset(offset), redelivered, message, queue.ready.len() as u64)
                });
                self.tell(key, ToChannel::Got { get: key.number, queue: id, count: None, found });
            }
            // Only streams are acknowledged by count.
            Local::Acknowledged(..) => {}
            // Like the leader of an older release, so that channels have to park deliveries.
            Local::Share(..) => {}
            Local::Purge { connection, channel, request } => {
                let messages = std::mem::take(&mut queue.ready).len() as u64;
                self.tell_channel(connection, channel, ToChannel::Purged { request, messages });
            }
            Local::Close { connection, channel, request, if_unused, if_empty } => {
                let closing = if if_unused && !queue.consumers.is_empty() {
                    Closing::InUse
                } else if if_empty && !queue.ready.is_empty() {
                    Closing::NotEmpty
                } else {
                    Closing::Closed { at: (Epoch(1), warren_types::Version(1)), messages: queue.ready.len() as u64 }
                };
                self.tell_channel(connection, channel, ToChannel::Closed { request, closing });
            }
            Local::Count { connection, channel, request } | Local::Barrier { connection, channel, request } => {
                let ready = queue.ready.len() as u64;
                let consumers = queue.consumers.len() as u32;
                self.tell_channel(connection, channel, ToChannel::Counted { request, ready, consumers });
            }
        }
    }

    fn deliver(&mut self, id: QueueId) {
        loop {
            let Some(queue) = self.queues.get_mut(&id) else { return };
            let held = |key: ConsumerKey| queue.held.values().filter(|(holder, _)| *holder == key).count() as u32;
            let has_room = |spec: &ConsumerSpec| spec.no_ack || spec.prefetch == 0 || held(spec.key) < spec.prefetch;
            let Some(place) = queue.consumers.iter().position(has_room) else { return };
            let Some((offset, (message, redelivered))) = queue.ready.pop_first() else { return };
            let Some(spec) = queue.consumers.remove(place) else { return };
            let key = spec.key;
            queue.held.insert(offset, (key, message.clone()));
            queue.consumers.push_back(spec);
            let event = ToChannel::Deliver {
                queue: id,
                consumer: key.number,
                offset: Offset(offset),
                floor: Offset(0),
                redelivered,
                reservation: None,
                count: None,
                message,
            };
            self.tell(key, event);
        }
    }
}

impl FakeQueue {
    fn give_back(&mut self, offsets: &[u64]) {
        for offset in offsets {
            if let Some((_, message)) = self.held.remove(offset) {
                self.ready.insert(*offset, (message, true));
            }
        }
    }
}

impl CatalogAccess for FakeBroker {
    fn catalog(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn propose(&self, _: &str, command: Command) -> Proposal {
        let result = self.apply(&command);
        Box::pin(async move {
            // Never answer immediately, so that later commands of the channel have to wait.
            tokio::time::sleep(Duration::from_millis(1)).await;
            result
        })
    }

    fn live(&self) -> Vec<Process> {
        vec![PROCESS]
    }
}

impl QueueAccess for FakeBroker {
    fn submit(&self, batch: Vec<(QueueId, Local)>) {
        self.queues.lock().take(batch);
    }

    fn register(&self, connection: u64, to: Events) {
        self.queues.lock().to.insert(connection, to);
    }

    fn unregister(&self, connection: u64) {
        self.queues.lock().to.remove(&connection);
    }
}

impl Broker for FakeBroker {
    fn process(&self) -> Process {
        PROCESS
    }

    fn usage_elsewhere(&self) -> Usage {
        self.elsewhere.lock().clone()
    }

    fn routing(&self) -> Arc<dyn Routing> {
        Arc::clone(&self.routes) as _
    }

    fn exchange_stats(&self) -> Arc<ExchangeStats> {
        Arc::default()
    }

    fn passwords(&self) -> &Passwords {
        &self.passwords
    }

    fn tokens(&self) -> Option<&Tokens> {
        Some(&self.tokens)
    }

    fn direct(&self) -> &Direct {
        &self.direct
    }

    fn events(&self) -> &warren_broker::monitoring::events::Events {
        &self.events
    }

    fn incidents(&self) -> &warren_broker::monitoring::incidents::Incidents {
        &self.incidents
    }

    fn cluster_number(&self) -> u64 {
        1
    }

    fn blocked(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.alarm.subscribe()
    }
}
