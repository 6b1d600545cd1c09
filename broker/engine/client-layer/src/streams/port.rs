//! The connection between one client's stream operations and the shards. A task passes each answer to the future that
//! waits for it.
//!
//! Shards must never wait for a client, so the channels have no capacity. Their contents are bounded nevertheless:
//!
//! - The channel from the shards carries one answer per append or request, because a port's consumers get no deliveries.
//!   The publish budget limits the appends, and each protocol limits its pending requests and the bytes that they
//!   fetch. The task never waits for the client, and drops the answers to withdrawn requests.
//! - A subscriber's channel carries one activation and one deactivation until the subscriber steps down. Only a failover
//!   or a reconnect between nodes adds another pair.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use warren_broker::delivery::events;
use warren_broker::shard::used_queues::UsedQueues;
use warren_memory::Purpose;
use warren_message::Message;
use warren_queue_messages::{ConsumerKey, ConsumerSpec};
use warren_shard::step::{Local, ToChannel};
use warren_types::{Confirm, Offset, QueueId, Session};

use crate::clients::Clients;

/// The port is a connection of its own, with this one channel.
const CHANNEL: u16 = 1;
/// The bytes that each message costs the budget in addition to its own size.
const OVERHEAD: usize = 128;

/// A stream's answer to an append.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Appended {
    /// The offset of the first message, if the confirm had one.
    pub(super) offset: Option<Offset>,
    /// Whether any message was refused or timed out.
    pub(super) is_refused: bool,
}

struct Append {
    first: u64,
    /// The number of sequence numbers without an answer.
    unanswered: u64,
    bytes: usize,
    result: Appended,
    done: oneshot::Sender<Appended>,
}

#[derive(Default)]
struct State {
    last_sequence: u64,
    /// By their last sequence numbers.
    appends: BTreeMap<u64, Append>,
    unconfirmed_bytes: usize,
    unconfirmed_messages: u64,
    requests: FxHashMap<u64, oneshot::Sender<ToChannel>>,
    subscribers: FxHashMap<u64, mpsc::UnboundedSender<ToChannel>>,
    /// The queues to notify when the port closes.
    queues: UsedQueues,
}

#[derive(Default)]
struct Answers {
    state: Mutex<State>,
    has_room: Notify,
}

pub(super) struct Port {
    clients: Arc<Clients>,
    session: Session,
    answers: Arc<Answers>,
}

/// A request that is under way. Dropping it withdraws the request.
pub(super) struct Request {
    clients: Arc<Clients>,
    answers: Arc<Answers>,
    place: (QueueId, u64),
    number: u64,
    deadline: Instant,
    answer: oneshot::Receiver<ToChannel>,
}

impl Port {
    pub(super) fn open(clients: Arc<Clients>) -> Self {
        let session = Session::new(clients.broker.process(), clients.next_connection_id(), CHANNEL, 0);
        let (sender, mut events) = events::channel(Some(clients.settings.memory.pool(Purpose::Deliveries)));
        clients.broker.register(session.connection, sender);
        let answers = Arc::<Answers>::default();
        let shared = Arc::clone(&answers);
        warren_tasks::spawn("stream-port", async move {
            while let Some(events) = events.recv().await {
                let mut state = shared.state.lock();
                events.into_iter().for_each(|(_, event)| state.on_event(event));
                shared.has_room.notify_waiters();
            }
            // The port is closed or the node is stopping. All waiting futures fail.
            *shared.state.lock() = State::default();
            shared.has_room.notify_waiters();
        });
        Self { clients, session, answers }
    }

    pub(super) fn has_room(&self) -> bool {
        let state = self.answers.state.lock();
        let settings = &self.clients.settings;
        state.unconfirmed_bytes < settings.publish_budget
            && state.unconfirmed_messages < settings.publish_budget_messages as u64
    }

    pub(super) fn unconfirmed_bytes(&self) -> usize {
        self.answers.state.lock().unconfirmed_bytes
    }

    /// Waits for a condition that confirms bring about.
    pub(super) async fn until(&self, condition: fn(&Self) -> bool) {
        loop {
            let notified = self.answers.has_room.notified();
            if condition(self) {
                return;
            }
            notified.await;
        }
    }

    /// Publishes at least one message. The entry node's side of the stream always answers, at the latest by a timeout.
    pub(super) fn append(&self, queue: QueueId, messages: Vec<Message>) -> oneshot::Receiver<Appended> {
        let (done, appended) = oneshot::channel();
        let bytes = messages.iter().map(|message| message.weight() + OVERHEAD).sum();
        self.note_use(queue);
        // The lock is held until the submit, so that sequence numbers reach the shard in order.
        let mut state = self.answers.state.lock();
        let first = state.last_sequence + 1;
        let numbered = messages.into_iter().map(|message| {
            let sequence = state.last_sequence + 1;
            state.last_sequence += message.span();
            (sequence, message)
        });
        let messages = numbered.collect();
        let last = state.last_sequence;
        let unanswered = state.last_sequence + 1 - first;
        state.unconfirmed_bytes += bytes;
        state.unconfirmed_messages += unanswered;
        state.appends.insert(last, Append { first, unanswered, bytes, result: Appended::default(), done });
        self.clients.broker.submit(vec![(queue, Local::Publish { session: self.session, messages })]);
        appended
    }

    /// Sends the request that `make` builds from a connection, a channel and a number. Its answer may take `wait` longer
    /// than usual.
    pub(super) fn ask(&self, queue: QueueId, wait: Duration, make: impl FnOnce(u64, u16, u64) -> Local) -> Request {
        let number = self.clients.next_request_id();
        let (sender, answer) = oneshot::channel();
        self.note_use(queue);
        self.answers.state.lock().requests.insert(number, sender);
        self.clients.broker.submit(vec![(queue, make(self.session.connection, CHANNEL, number))]);
        let clients = Arc::clone(&self.clients);
        let answers = Arc::clone(&self.answers);
        let deadline = Instant::now() + wait + clients.settings.queue_timeout;
        Request { clients, answers, place: (queue, self.session.connection), number, deadline, answer }
    }

    /// Attaches the consumer that `make` describes. The receiver gets its events until [`Self::detach`].
    pub(super) fn attach(
        &self,
        queue: QueueId,
        make: impl FnOnce(ConsumerKey) -> ConsumerSpec,
    ) -> (ConsumerKey, mpsc::UnboundedReceiver<ToChannel>) {
        let Session { process, connection, .. } = self.session;
        let number = self.clients.next_request_id();
        let key = ConsumerKey { process, connection, channel: CHANNEL, number };
        let (sender, events) = mpsc::unbounded_channel();
        self.note_use(queue);
        self.answers.state.lock().subscribers.insert(number, sender);
        self.clients
            .broker
            .submit(vec![(queue, Local::Consume { spec: Box::new(make(key)), cancel_on_failover: false })]);
        (key, events)
    }

    pub(super) fn detach(&self, queue: QueueId, key: ConsumerKey) {
        self.answers.state.lock().subscribers.remove(&key.number);
        self.clients.broker.submit(vec![(queue, Local::Cancel(key))]);
    }

    fn note_use(&self, queue: QueueId) {
        self.answers.state.lock().queues.add(queue, |queue| self.clients.broker.catalog().queue(queue).is_some());
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        let session = self.session;
        let queues = std::mem::take(&mut self.answers.state.lock().queues);
        let closed = queues.into_queues().map(|(queue, ())| (queue, Local::ChannelClosed { session }));
        self.clients.broker.submit(closed.collect());
        self.clients.broker.unregister(session.connection);
    }
}

impl State {
    fn on_event(&mut self, event: ToChannel) {
        match event {
            ToChannel::Confirmed(_, confirms) => confirms.into_iter().for_each(|confirm| self.answer(confirm, false)),
            ToChannel::Refused(_, ranges, _) | ToChannel::Missed(_, ranges) => {
                ranges.into_iter().for_each(|(first, last)| self.answer(Confirm { first, last, offset: None }, true));
            }
            ToChannel::Consuming { consumer, .. }
            | ToChannel::Activity { consumer, .. }
            | ToChannel::Cancelled { consumer }
            | ToChannel::Gone { request: consumer }
                if self.subscribers.contains_key(&consumer) =>
            {
                // The subscriber may just be dropping.
                let _ = self.subscribers[&consumer].send(event);
            }
            ToChannel::Named { request, .. } | ToChannel::Fetched { request, .. } | ToChannel::Gone { request } => {
                if let Some(waiting) = self.requests.remove(&request) {
                    // The future may just have been dropped.
                    let _ = waiting.send(event);
                }
            }
            _ => {}
        }
    }

    /// Applies the answer to a range of sequence numbers, each of which is answered once.
    fn answer(&mut self, answered: Confirm, is_refused: bool) {
        let mut next = answered.first;
        while let Some((&last, append)) = self.appends.range_mut(next..).next().filter(|_| next <= answered.last) {
            let count = (last.min(answered.last) + 1).saturating_sub(append.first.max(next)).min(append.unanswered);
            if (next..=answered.last).contains(&append.first) {
                append.result.offset = answered.offset_of(append.first);
            }
            append.result.is_refused |= is_refused && count > 0;
            append.unanswered -= count;
            self.unconfirmed_messages -= count;
            next = last + 1;
            if append.unanswered == 0
                && let Some(append) = self.appends.remove(&last)
            {
                self.unconfirmed_bytes -= append.bytes;
                // An append continues even if its future was dropped.
                let _ = append.done.send(append.result);
            }
        }
    }
}

impl Request {
    /// The answer; `None` after the timeout. Cancel safe.
    pub(super) async fn answer(&mut self) -> Option<ToChannel> {
        timeout_at(self.deadline, &mut self.answer).await.ok()?.ok()
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        let (queue, connection) = self.place;
        let request = self.number;
        if self.answers.state.lock().requests.remove(&request).is_some() {
            self.clients.broker.submit(vec![(queue, Local::Withdraw { connection, channel: CHANNEL, request })]);
        }
    }
}
