//! A channel for messages that the broker moves itself: events, exchange history, moves and restores. It addresses
//! queues by ID and checks no permissions, so client protocols use `warren-client-layer` instead. That layer's
//! channels accept only names, which keeps clients from bypassing authorization.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustc_hash::FxHashSet;
use warren_message::Message;
use warren_queue_messages::{ConsumerKey, ConsumerSpec, NamedAnswer, NamedRequest, ReadFrom, Reading};
use warren_replication::keys::Key;
use warren_replication::stream_state::StreamState;
use warren_shard::step::{Local, Refusal, ToChannel};
use warren_types::{Confirm, Offset, QueueId, Session, SessionKind};

use crate::delivery::events;
use crate::operations::Published;
use crate::ports::Broker;
use crate::shard::batch::Batch;
use crate::shard::used_queues::UsedQueues;

/// The first connection number of local channels. Client connections count up from 1 and never reach it.
const FIRST_CONNECTION: u64 = 1 << 60;
/// Separates the numbers of requests and consumers in the same way.
const FIRST_REQUEST: u64 = 1 << 62;
/// The channel number; each local connection has only one channel.
const CHANNEL: u16 = 1;

/// The last number assigned to a local connection or request in this process.
static LAST_NUMBER: AtomicU64 = AtomicU64::new(0);

/// An open channel, which is closed when it is dropped.
pub struct LocalChannel {
    broker: Arc<dyn Broker>,
    session: Session,
    events: events::Receiver,
    /// Events that were received but not processed yet.
    buffered: Vec<ToChannel>,
    queues: UsedQueues,
    sequence: u64,
}

/// A queue's answer to a publish, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    Confirmed,
    /// The message is a schedule command that matched no delayed message.
    Missed,
    /// The leader has refused the message, so it is not stored.
    Refused,
    /// The queue was deleted, or has not answered in time and may still store the message.
    Unconfirmed,
}

impl From<Answer> for Published {
    fn from(answer: Answer) -> Self {
        match answer {
            Answer::Confirmed => Self::Confirmed,
            Answer::Missed => Self::Returned,
            Answer::Refused | Answer::Unconfirmed => Self::Rejected,
        }
    }
}

/// The error for a queue that was deleted before it answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the queue was deleted during the request")]
pub struct Gone;

impl LocalChannel {
    /// Opens a channel.
    #[must_use]
    pub(crate) fn open(broker: Arc<dyn Broker>) -> Self {
        Self::of_kind(broker, SessionKind::Client)
    }

    /// Opens a channel for restoring messages from a backup. Each message carries its origin
    /// (`warren_convert::view::origin`), by which queues drop duplicates.
    #[must_use]
    pub fn restoring(broker: Arc<dyn Broker>) -> Self {
        Self::of_kind(broker, SessionKind::Restore)
    }

    pub(super) fn of_kind(broker: Arc<dyn Broker>, kind: SessionKind) -> Self {
        let connection = FIRST_CONNECTION + next();
        let (to, events) = events::channel(None);
        broker.register(connection, to);
        let session = Session { kind, ..Session::new(broker.process(), connection, CHANNEL, 0) };
        Self { broker, session, events, buffered: Vec::new(), queues: UsedQueues::default(), sequence: 0 }
    }

    /// Publishes messages, each to its own queues, and returns the outcome of each.
    pub async fn publish_each(&mut self, messages: Vec<(Vec<QueueId>, Message)>) -> Vec<Published> {
        self.publish(messages).await.into_iter().map(Published::from).collect()
    }

    /// Publishes messages, each to its own queues, and returns the worst answer to each.
    pub(super) async fn publish(&mut self, messages: Vec<(Vec<QueueId>, Message)>) -> Vec<Answer> {
        let mut batch = Batch::default();
        let mut unconfirmed = FxHashSet::default();
        let mut sequences = Vec::with_capacity(messages.len());
        let mut outcomes = vec![Answer::Confirmed; messages.len()];
        for (queues, message) in messages {
            let sequence = self.sequence + 1;
            self.sequence += message.span();
            sequences.push(sequence);
            for queue in queues {
                batch.publish(queue, self.session, sequence, message.clone());
                unconfirmed.insert((queue, sequence));
                self.note_use(queue);
            }
        }
        self.broker.submit(batch.take());
        while !unconfirmed.is_empty() {
            // The event channel closes only when the node is stopping.
            let Some((queue, outcome, answered)) = self.next(publish_answer).await else {
                return vec![Answer::Unconfirmed; outcomes.len()];
            };
            for sequence in answered {
                if unconfirmed.remove(&(queue, sequence))
                    && let Some(worst) =
                        sequences.binary_search(&sequence).ok().and_then(|place| outcomes.get_mut(place))
                {
                    *worst = outcome.max(*worst);
                }
            }
        }
        outcomes
    }

    /// Restores the producers and positions of a stream whose messages are restored. Returns whether they are committed.
    pub async fn restore_state(&mut self, stream: QueueId, state: &StreamState) -> bool {
        let mut encoded = bytes::BytesMut::new();
        state.encode(&mut encoded);
        self.store(stream, NamedRequest::Restore(encoded.freeze())).await
    }

    /// Restores deduplication keys of a queue or partition, each with its expiry. Returns whether they are committed.
    pub async fn restore_keys(&mut self, queue: QueueId, keys: Vec<(Key, u64)>) -> bool {
        self.store(queue, NamedRequest::RestoreKeys(keys)).await
    }

    async fn store(&mut self, queue: QueueId, named: NamedRequest) -> bool {
        let request = FIRST_REQUEST | next();
        let Session { connection, channel, .. } = self.session;
        let answer = self.ask(queue, request, Local::Named { connection, channel, request, named: named.into() }).await;
        matches!(answer, Ok(ToChannel::Named { answer: NamedAnswer::Stored, .. }))
    }

    /// The number of ready messages in a queue, after all earlier requests of this channel have taken effect.
    ///
    /// # Errors
    /// The queue is gone.
    pub(crate) async fn count(&mut self, queue: QueueId) -> Result<u64, Gone> {
        let request = FIRST_REQUEST | next();
        let Session { connection, channel, .. } = self.session;
        match self.ask(queue, request, Local::Count { connection, channel, request }).await? {
            ToChannel::Counted { ready, .. } => Ok(ready),
            _ => Err(Gone),
        }
    }

    /// Reads at least one and at most `max` messages of a stream. Waits if there is none yet.
    ///
    /// # Errors
    /// The stream is gone.
    pub(crate) async fn read(
        &mut self,
        stream: QueueId,
        from: ReadFrom,
        max: u32,
    ) -> Result<Vec<(Offset, Message)>, Gone> {
        let number = FIRST_REQUEST | next();
        let Session { process, connection, channel, .. } = self.session;
        let key = ConsumerKey { process, connection, channel, number };
        let spec = ConsumerSpec {
            prefetch: max,

            reading: Some(Reading { from, unacked: 0, filter: None, subscriber: None }),
            ..ConsumerSpec::new(key)
        };
        self.note_use(stream);
        self.broker.submit(vec![(stream, Local::Consume { spec: Box::new(spec), cancel_on_failover: false })]);
        let answer = self.next(|event| match event {
            ToChannel::Read { consumer, messages, .. } if *consumer == number => Some(Ok(messages.clone())),
            ToChannel::Cancelled { consumer: of } | ToChannel::Gone { request: of } if *of == number => Some(Err(Gone)),
            _ => None,
        });
        let messages = answer.await.ok_or(Gone)?;
        self.broker.submit(vec![(stream, Local::Cancel(key))]);
        messages
    }

    async fn ask(&mut self, queue: QueueId, number: u64, message: Local) -> Result<ToChannel, Gone> {
        self.note_use(queue);
        self.broker.submit(vec![(queue, message)]);
        let answer = self.next(|event| match event {
            ToChannel::Counted { request, .. } | ToChannel::Named { request, .. } | ToChannel::Gone { request }
                if *request == number =>
            {
                Some(event.clone())
            }
            _ => None,
        });
        answer.await.filter(|answer| !matches!(answer, ToChannel::Gone { .. })).ok_or(Gone)
    }

    fn note_use(&mut self, queue: QueueId) {
        self.queues.add(queue, |queue| self.broker.catalog().queue(queue).is_some());
    }

    /// Waits for the first event that `find` accepts and drops the ones before it; `None` if the node stops.
    async fn next<T>(&mut self, find: impl Fn(&ToChannel) -> Option<T>) -> Option<T> {
        loop {
            while !self.buffered.is_empty() {
                if let Some(found) = find(&self.buffered.remove(0)) {
                    return Some(found);
                }
            }
            self.buffered.extend(self.events.recv().await?.into_iter().map(|(_, event)| event));
        }
    }
}

impl Drop for LocalChannel {
    fn drop(&mut self) {
        let session = self.session;
        let closed =
            std::mem::take(&mut self.queues).into_queues().map(|(queue, ())| (queue, Local::ChannelClosed { session }));
        self.broker.submit(closed.collect());
        self.broker.unregister(session.connection);
    }
}

/// The queue, the outcome and the sequence numbers of an event that answers publishes.
pub(super) fn publish_answer(event: &ToChannel) -> Option<(QueueId, Answer, impl Iterator<Item = u64> + use<>)> {
    let (queue, outcome, ranges) = match event {
        ToChannel::Refused(queue, ranges, Refusal::Full) => (queue, Answer::Refused, ranges.clone()),
        ToChannel::Refused(queue, ranges, Refusal::Unavailable) => (queue, Answer::Unconfirmed, ranges.clone()),
        ToChannel::Missed(queue, ranges) => (queue, Answer::Missed, ranges.clone()),
        ToChannel::Confirmed(queue, all) => (queue, Answer::Confirmed, all.iter().map(Confirm::range).collect()),
        _ => return None,
    };
    Some((*queue, outcome, ranges.into_iter().flat_map(|(first, last)| first..=last)))
}

/// The next number for a connection or a request.
fn next() -> u64 {
    LAST_NUMBER.fetch_add(1, Relaxed) + 1
}
