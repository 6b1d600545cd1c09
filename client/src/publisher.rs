//! A publishing connection. It pipelines many messages, and reports each result to its sender. After a lost connection,
//! all unconfirmed messages are resent in order with their original sequence numbers, so a queue that already has a
//! message does not store it twice.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use warren_amqp::{Method, Properties, Sequence, Value, basic, confirm};
use warren_amqp_client::{CHANNEL, Client, ClientError, Event};

use crate::message::Encoded;
use crate::nodes::{Nodes, ReconnectBackoff};
use crate::stop::{Stopped, until_stopped};
use crate::{MessageError, Stats};

/// No more messages are written while this many bytes are waiting for the socket.
const MAX_OUTPUT_BYTES: usize = 1 << 20;
/// The size of the buffer in which sequence numbers are added to properties, in bytes.
const SCRATCH: usize = 4096;
/// The interval for checking heartbeats and send timeouts.
const TICK: Duration = Duration::from_millis(500);
/// The maximum number of messages that are queued for a connection. Further senders wait.
pub(crate) const MAX_QUEUED: usize = 1024;
/// The number of unconfirmed outbox messages that do not count towards the window.
const OUTBOX_ALLOWANCE: usize = 16_384;
/// How long rapid messages wait for a connection during shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Reply codes that no message causes: the node is shutting down, is out of resources, or has failed.
const NODE_FAILURES: [u16; 3] = [320, 506, 541];

/// The reply codes for a missing permission, and for a missing exchange.
const ACCESS_REFUSED: u16 = 403;
const NOT_FOUND: u16 = 404;
/// The bytes of a header frame beside a message's properties, including a sequence number.
const HEADER_OVERHEAD: usize = 80;
/// The text of [`SendError::Unroutable`]. An outbox recognizes unroutable messages by it, so it must never change.
pub(crate) const UNROUTABLE: &str = "no queue is bound for the message";

/// An error from sending a message.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The message is invalid.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// No queue is bound for the message, so the broker has dropped it.
    #[error("{UNROUTABLE}")]
    Unroutable,
    /// A queue has refused the message, because the queue is full or was deleted.
    #[error("a queue refused the message: it is full, or was deleted")]
    Refused,
    /// The broker has rejected the publish: the exchange does not exist, the user lacks the permission, or the message
    /// is too large.
    #[error("the broker does not take the message: {0}")]
    NotAllowed(String),
    /// No confirm arrived within the timeout. The message may or may not have been stored; resend it with the same id.
    #[error("the message was not confirmed within {0:?}")]
    Unconfirmed(Duration),
    /// The broker has rejected the connection, or the application has closed it.
    #[error("no connection: {0}")]
    Connection(String),
}

impl SendError {
    /// Whether any other message would have failed too.
    pub(crate) const fn is_outage(&self) -> bool {
        matches!(self, Self::Unconfirmed(_) | Self::Connection(_))
    }

    /// The value of the metrics label `error.type`.
    #[cfg(feature = "metrics")]
    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::Message(_) => "message",
            Self::Unroutable => "unroutable",
            Self::Refused => "refused",
            Self::NotAllowed(_) => "not-allowed",
            Self::Unconfirmed(_) => "unconfirmed",
            Self::Connection(_) => "connection",
        }
    }
}

/// The sender of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Application,
    /// An outbox limits its messages itself. Those for an unavailable queue must not fill the connection's window.
    Outbox,
}

/// A message, and the channel for its result.
#[derive(Debug)]
pub(crate) struct PendingSend {
    pub(crate) message: Encoded,
    pub(crate) origin: Origin,
    /// Its sequence number in the session, once it has been sent.
    pub(crate) number: Option<u64>,
    /// Its timeout, and the resulting deadline. A periodic scan of all messages is much cheaper than a timer for each.
    pub(crate) send_timeout: Duration,
    pub(crate) until: Instant,
    /// `None` if no sender waits for the result. Such a message is never resent.
    pub(crate) answer: Option<oneshot::Sender<Result<(), SendError>>>,
}

impl PendingSend {
    fn end(self, result: Result<(), SendError>) {
        if let Some(answer) = self.answer {
            // The sender may have stopped waiting.
            let _ = answer.send(result);
        }
    }

    /// Fails the send if its deadline has passed, and returns whether it did.
    fn expire(&mut self, now: Instant) -> bool {
        let late = self.answer.take_if(|_| self.until <= now);
        if late.is_some() {
            // The message is never resent, and may stay unanswered for long.
            self.message.body = Bytes::new();
        }
        late.map(|answer| answer.send(Err(SendError::Unconfirmed(self.send_timeout)))).is_some()
    }

    /// Whether the sender has stopped waiting.
    fn is_abandoned(&self) -> bool {
        self.answer.as_ref().is_some_and(oneshot::Sender::is_closed)
    }
}

/// The task that runs one publishing connection of a [`Broker`](crate::Broker).
pub(crate) struct PublishingConnection {
    number: usize,
    nodes: Arc<Nodes>,
    inbox: mpsc::Receiver<PendingSend>,
    /// Set when no more messages can arrive.
    is_input_closed: bool,
    window: usize,
    stats: Arc<Counters>,
    /// The session, which outlives connections, and its last assigned sequence number.
    session: u128,
    numbered: u64,
    /// A buffer for adding sequence numbers to properties.
    scratch: BytesMut,
    /// The messages to send next.
    waiting: VecDeque<PendingSend>,
    /// The messages in flight, by delivery tag from `first_tag` on; `None` for those that were answered.
    sent: VecDeque<Option<PendingSend>>,
    first_tag: u64,
    unanswered: usize,
    unanswered_of_outboxes: usize,
    /// The number of messages to send one at a time, to find the one that made the broker close the channel.
    suspects: usize,
    /// Whether the broker has answered any message on this connection.
    has_answers: bool,
    /// The time of the last scan for timeouts.
    last_expiry_scan: Instant,
}

/// The counters that all publishing connections of a broker share.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    sent: AtomicU64,
    confirmed: AtomicU64,
    unroutable: AtomicU64,
    refused: AtomicU64,
    connections: AtomicU64,
}

impl Counters {
    pub(crate) fn read(&self) -> Stats {
        Stats {
            sent: self.sent.load(Relaxed),
            confirmed: self.confirmed.load(Relaxed),
            unroutable: self.unroutable.load(Relaxed),
            refused: self.refused.load(Relaxed),
            connections: self.connections.load(Relaxed),
        }
    }
}

impl PublishingConnection {
    pub(crate) fn new(
        number: usize,
        nodes: Arc<Nodes>,
        inbox: mpsc::Receiver<PendingSend>,
        window: usize,
        stats: Arc<Counters>,
    ) -> Self {
        Self {
            number,
            nodes,
            inbox,
            is_input_closed: false,
            window,
            stats,
            session: rand::random(),
            numbered: 0,
            scratch: BytesMut::with_capacity(SCRATCH),
            waiting: VecDeque::new(),
            sent: VecDeque::new(),
            first_tag: 1,
            unanswered: 0,
            unanswered_of_outboxes: 0,
            suspects: 0,
            has_answers: false,
            last_expiry_scan: Instant::now(),
        }
    }

    /// Runs until it is stopped or all senders are dropped, and all messages have their results.
    pub(crate) async fn run(mut self, mut stopped: Stopped) {
        let nodes = Arc::clone(&self.nodes);
        let mut reconnect = ReconnectBackoff::new();
        loop {
            let connected = tokio::select! {
                connected = nodes.connect_with_retry(self.number) => connected,
                () = self.until_drained(&mut stopped) => return,
            };
            match connected {
                Ok(mut client) => {
                    self.stats.connections.fetch_add(1, Relaxed);
                    reconnect.begin();
                    match self.publish(&mut client, &mut stopped).await {
                        // All messages have their results, so an error on closing is harmless.
                        Ok(()) => return drop(client.close().await),
                        Err(error) => {
                            if self.requeue_unanswered(&error) {
                                // The node is well, and a delay would hold up all other messages.
                                continue;
                            }
                        }
                    }
                }
                Err(error) => self.refuse(&error),
            }
            if std::mem::take(&mut self.has_answers) {
                reconnect.reset();
            }
            let delay = sleep(reconnect.wait());
            tokio::pin!(delay);
            while tokio::time::timeout(TICK, &mut delay).await.is_err() {
                self.expire();
            }
        }
    }

    /// Fails the sends that have timed out. A message in flight keeps its delivery tag, but is not resent.
    fn expire(&mut self) {
        let now = Instant::now();
        if now - self.last_expiry_scan < TICK {
            return;
        }
        self.last_expiry_scan = now;
        while self.waiting.len() < MAX_QUEUED
            && let Ok(sending) = self.inbox.try_recv()
        {
            self.waiting.push_back(sending);
        }
        self.sent.iter_mut().flatten().for_each(|sending| _ = sending.expire(now));
        self.waiting.retain_mut(|sending| !sending.expire(now));
    }

    /// Completes when no more messages can arrive and no sender waits for a queued one. Rapid messages get
    /// [`SHUTDOWN_GRACE`] to find a connection.
    async fn until_drained(&mut self, stopped: &mut Stopped) {
        while tokio::time::timeout(TICK, until_stopped(stopped)).await.is_err() {
            self.expire();
        }
        self.inbox.close();
        let closed = Instant::now();
        loop {
            while let Ok(sending) = self.inbox.try_recv() {
                self.waiting.push_back(sending);
            }
            self.expire();
            let is_in_grace = closed.elapsed() < SHUTDOWN_GRACE;
            self.waiting.retain(|sending| sending.answer.as_ref().map_or(is_in_grace, |answer| !answer.is_closed()));
            if self.waiting.is_empty() {
                return;
            }
            sleep(TICK).await;
        }
    }

    /// Fails all queued messages because the broker has rejected the connection. The task keeps retrying, because the
    /// cause, such as a wrong password, may be fixed.
    fn refuse(&mut self, error: &ClientError) {
        tracing::error!(%error, "the broker refuses the connection");
        while let Some(sending) = self.waiting.pop_front().or_else(|| self.inbox.try_recv().ok()) {
            sending.end(Err(SendError::Connection(error.to_string())));
        }
        self.suspects = 0;
    }

    /// Requeues the unanswered messages after a lost connection. Returns whether one of them has caused the loss.
    fn requeue_unanswered(&mut self, error: &ClientError) -> bool {
        tracing::warn!(%error, unconfirmed = self.unanswered, "connection lost");
        let mut unanswered: Vec<PendingSend> =
            self.sent.drain(..).flatten().filter(|sending| sending.answer.is_some()).collect();
        let mut has_culprit = false;
        if let ClientError::Closed { code, text, .. } = error
            && !NODE_FAILURES.contains(code)
        {
            has_culprit = !unanswered.is_empty();
            if self.suspects > 0 && unanswered.len() == 1 {
                self.refuse_with_its_like(unanswered.remove(0), *code, text.as_str());
                self.has_answers = true;
            } else {
                self.suspects = unanswered.len();
            }
        }
        unanswered.into_iter().rev().for_each(|sending| self.waiting.push_front(sending));
        self.first_tag = 1;
        self.unanswered = 0;
        self.unanswered_of_outboxes = 0;
        has_culprit
    }

    /// Fails a message that the broker has rejected, and the waiting ones that it would reject for the same reason. Each of
    /// those would cost another connection.
    fn refuse_with_its_like(&mut self, culprit: PendingSend, code: u16, reason: &str) {
        let Encoded { exchange, routing_key, .. } = culprit.message.clone();
        let is_alike = |other: &Encoded| {
            other.exchange == exchange
                && (code == NOT_FOUND || code == ACCESS_REFUSED && other.routing_key == routing_key)
        };
        let room = (MAX_QUEUED + self.window).saturating_sub(self.waiting.len());
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let waiting: Vec<_> = waiting.chain(std::iter::from_fn(|| self.inbox.try_recv().ok()).take(room)).collect();
        let suspects = std::mem::take(&mut self.suspects) - 1;
        culprit.end(Err(SendError::NotAllowed(reason.to_owned())));
        for (place, sending) in waiting.into_iter().enumerate() {
            if is_alike(&sending.message) {
                sending.end(Err(SendError::NotAllowed(reason.to_owned())));
            } else {
                self.suspects += usize::from(place < suspects);
                self.waiting.push_back(sending);
            }
        }
    }

    async fn publish(&mut self, client: &mut Client, stopped: &mut Stopped) -> Result<(), ClientError> {
        let Method::ConfirmSelectOk(_) = client.call(CHANNEL, &confirm::Select::default()).await? else {
            return Err(client.unexpected("reply to confirm.select"));
        };
        // Returned messages are identified by their properties.
        client.truncate_bodies();
        let resumes = client.server_properties().get(Sequence::OFFERED) == Some(true.into());
        loop {
            self.fill(client, resumes);
            while client.out.len() >= MAX_OUTPUT_BYTES {
                client.write_some().await?;
                if client.out.len() >= MAX_OUTPUT_BYTES {
                    break;
                }
                self.fill(client, resumes);
            }
            if self.is_input_closed && self.waiting.is_empty() && self.unanswered == 0 && client.out.is_empty() {
                return Ok(());
            }
            let wants_more = !self.is_input_closed && self.waiting.is_empty() && self.has_room();
            let is_open = !self.inbox.is_closed();
            let inbox = &mut self.inbox;
            let mut next = None;
            let mut stop = false;
            let wake = async {
                tokio::select! {
                    got = inbox.recv(), if wants_more => next = Some(got),
                    () = until_stopped(stopped), if is_open => stop = true,
                    () = sleep(TICK) => {}
                }
            };
            client.turn(wake).await?;
            if stop {
                // Messages that are already queued are still received.
                self.inbox.close();
            }
            match next {
                Some(Some(sending)) => self.waiting.push_back(sending),
                Some(None) => self.is_input_closed = true,
                None => {}
            }
            self.take_answers(client)?;
            self.expire();
            client.keep_alive()?;
        }
    }

    fn has_room(&self) -> bool {
        self.unanswered - self.unanswered_of_outboxes.min(OUTBOX_ALLOWANCE) < self.window
    }

    /// Writes as many messages as the window allows. `resumes` is true if the broker supports sessions.
    fn fill(&mut self, client: &mut Client, resumes: bool) {
        let frame_max = client.frame_max();
        let before = self.sent.len();
        while self.has_room() && (self.suspects == 0 || self.unanswered == 0) && client.out.len() < MAX_OUTPUT_BYTES {
            let next = self.waiting.pop_front().or_else(|| self.inbox.try_recv().ok());
            let Some(mut sending) = next else { break };
            if sending.is_abandoned() {
                self.suspects = self.suspects.saturating_sub(1);
                continue;
            }
            if let Err(error) = check_header_size(&sending.message, frame_max) {
                self.suspects = self.suspects.saturating_sub(1);
                sending.end(Err(error));
                continue;
            }
            let Encoded { exchange, routing_key, properties, body } = &sending.message;
            let mandatory = sending.answer.is_some();
            let exchange = exchange.clone();
            let routing_key = routing_key.clone();
            let publish = basic::Publish { exchange, routing_key, mandatory, ..Default::default() };
            let number = *sending.number.get_or_insert(self.numbered + 1);
            self.numbered = self.numbered.max(number);
            // Numbers are sent in ascending order, so the first message in flight has the lowest.
            let floor = self.sent.front().and_then(|first| first.as_ref()?.number).unwrap_or(number);
            let sequence = Sequence { session: self.session, number, floor };
            let numbered = (resumes && mandatory).then(|| sequence.write(properties, &mut self.scratch));
            client.out.publish(CHANNEL, &publish, numbered.as_ref().unwrap_or(properties), body, frame_max);
            if !mandatory {
                // It is never resent, so only its delivery tag is needed.
                sending.message = Encoded::default();
            }
            self.unanswered += 1;
            self.unanswered_of_outboxes += usize::from(sending.origin == Origin::Outbox);
            self.sent.push_back(Some(sending));
        }
        self.stats.sent.fetch_add((self.sent.len() - before) as u64, Relaxed);
    }

    fn take_answers(&mut self, client: &mut Client) -> Result<(), ClientError> {
        while let Some(event) = client.next_event()? {
            match event {
                Event::Method(Method::BasicAck(ack)) => self.answer(ack.delivery_tag, ack.multiple, true),
                Event::Method(Method::BasicNack(nack)) => self.answer(nack.delivery_tag, nack.multiple, false),
                Event::Return(returned, content) => self.returned(&returned, &content.properties),
                _ => {}
            }
        }
        Ok(())
    }

    /// Fails a message that the broker has returned as unroutable. Its confirm follows. A return has no delivery tag, so
    /// every message that it could refer to fails: a wrong guess would report a dropped message as sent.
    fn returned(&mut self, to: &basic::Return, properties: &Bytes) {
        let id = id_of(properties);
        let is_candidate = |message: &Encoded| {
            message.exchange == to.exchange && message.routing_key == to.routing_key && id_of(&message.properties) == id
        };
        let mut candidates: Vec<_> =
            self.sent.iter_mut().flatten().filter(|sending| is_candidate(&sending.message)).collect();
        if candidates.len() > 1 {
            let headers = returned_headers(properties);
            let is_equal = |sending: &PendingSend| returned_headers(&sending.message.properties) == headers;
            // None is equal if the broker has added a header.
            if candidates.iter().any(|sending| is_equal(sending)) {
                candidates.retain(|sending| sending.answer.is_some() && is_equal(sending));
            }
        }
        for answer in candidates.into_iter().filter_map(|sending| sending.answer.take()) {
            self.stats.unroutable.fetch_add(1, Relaxed);
            let _ = answer.send(Err(SendError::Unroutable));
        }
    }

    fn answer(&mut self, tag: u64, multiple: bool, is_confirmed: bool) {
        let Some(last) = tag.checked_sub(self.first_tag).and_then(|place| usize::try_from(place).ok()) else { return };
        let first = if multiple { 0 } else { last };
        self.has_answers = true;
        let mut answered = 0;
        for place in first..(last + 1).min(self.sent.len()) {
            let Some(sending) = self.sent[place].take() else { continue };
            self.unanswered -= 1;
            self.unanswered_of_outboxes -= usize::from(sending.origin == Origin::Outbox);
            self.suspects = self.suspects.saturating_sub(1);
            answered += u64::from(sending.answer.is_some());
            sending.end(if is_confirmed { Ok(()) } else { Err(SendError::Refused) });
        }
        let counter = if is_confirmed { &self.stats.confirmed } else { &self.stats.refused };
        counter.fetch_add(answered, Relaxed);
        while self.sent.pop_front_if(|slot| slot.is_none()).is_some() {
            self.first_tag += 1;
        }
    }
}

/// Rejects headers for which the broker would close the connection, which looks like an outage.
pub(crate) fn check_header_size(message: &Encoded, frame_max: u32) -> Result<(), SendError> {
    let size = message.properties.len() + HEADER_OVERHEAD;
    if size > frame_max as usize {
        return Err(SendError::NotAllowed(format!(
            "its headers need {size} bytes, and a frame has at most {frame_max}"
        )));
    }
    Ok(())
}

/// The headers, without those that a broker may remove before it returns a message.
fn returned_headers(properties: &Bytes) -> BTreeMap<Vec<u8>, Value> {
    let headers = Properties::parse(properties).ok().and_then(|properties| properties.headers()).unwrap_or_default();
    let mut headers: BTreeMap<_, _> = headers.iter().map(|(name, value)| (name.to_vec(), value)).collect();
    for removed in ["BCC", Sequence::HEADER] {
        headers.remove(removed.as_bytes());
    }
    headers
}

fn id_of(properties: &Bytes) -> Bytes {
    Properties::parse(properties).ok().and_then(|properties| properties.message_id()).unwrap_or_default()
}
