//! Consumers, which pass a queue's messages to an async handler, several at a time. The handler's result decides
//! whether a message is acknowledged, retried or parked.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tracing::Instrument;
use warren_amqp::{Method, ShortStr, basic};
use warren_amqp_client::{CHANNEL, Client, ClientError, Content, Event};

use crate::backoff::Backoff;
use crate::inbox::AdmitError;
use crate::message::{DELAY_REQUIRED, Delivery, Fields, Message, short};
use crate::nodes::ReconnectBackoff;
use crate::observe::{self, Measurement};
use crate::outage::is_outage;
use crate::stop::{Stopped, is_stopped, pause, until_stopped};
use crate::topology::QUEUE;
use crate::{BodyError, Broker, SendError, Topology, trace};

/// How often an idle consumer checks its connection's heartbeats.
const TICK: Duration = Duration::from_millis(500);
/// The headers of a parked message.
const FAILURE: &str = "x-failure";
const FROM_QUEUE: &str = "x-failed-in";
/// The maximum length of a failure reason in characters, because the headers must fit into one frame.
const MAX_REASON_CHARS: usize = 1000;

/// The error of a handler. Its variant decides whether the message is retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A transient failure. The message is retried, up to the consumer's [attempts](Consumer::attempts).
    Later(String),
    /// A dependency of the handler is unavailable, regardless of the message. The message is retried without limit.
    Unavailable(String),
    /// A permanent failure. The message is parked immediately.
    Never(String),
}

impl Failure {
    /// Creates a permanent failure, which parks the message without a retry.
    #[must_use]
    pub fn never(reason: impl std::fmt::Display) -> Self {
        Self::Never(reason.to_string())
    }

    fn reason(&self) -> &str {
        let (Self::Later(reason) | Self::Unavailable(reason) | Self::Never(reason)) = self;
        reason
    }
}

/// Lets handlers use `?` with any error.
///
/// A [`BodyError`], or a message that an inbox can never admit, becomes [`Failure::Never`]. An unavailable database or
/// broker becomes [`Failure::Unavailable`]. All other errors become [`Failure::Later`].
impl<E: std::error::Error + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        let reason = error.to_string();
        let error: &(dyn std::error::Error + 'static) = &error;
        if error.is::<BodyError>() {
            return Self::Never(reason);
        }
        match error.downcast_ref() {
            Some(AdmitError::NoId | AdmitError::OtherBody(_)) => Self::Never(reason),
            _ if is_outage(error) => Self::Unavailable(reason),
            _ => Self::Later(reason),
        }
    }
}

/// A builder for a consumer, created by [`Broker::consumer`](crate::Broker::consumer).
#[derive(Clone, Debug)]
pub struct Consumer {
    broker: Broker,
    queue: String,
    concurrency: usize,
    prefetch: u16,
    attempts: u32,
    backoff: Backoff,
    /// The queue for failed messages. With `None`, they are rejected.
    parking: Option<String>,
}

/// How a delivery is settled.
#[derive(Debug)]
enum Outcome {
    Done,
    /// It is rejected, and goes to the queue's dead-letter exchange.
    Rejected,
    /// It stays unacknowledged, and is requeued when the connection closes.
    Left,
}

/// A running consumer. Dropping it stops the consumer like [`Running::stop`], but without waiting.
#[derive(Debug)]
#[must_use = "the consumer stops when this is dropped"]
pub struct Running {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Running {
    /// Stops taking new messages, and waits for the running handlers to finish.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        // A task that has panicked has stopped too.
        let _ = self.task.await;
    }
}

impl Consumer {
    pub(crate) fn new(broker: Broker, queue: String) -> Self {
        let backoff = Backoff { first: Duration::from_millis(200), longest: Duration::from_secs(60) };
        let parking = Some(format!("{queue}.parked"));
        Self { broker, queue, concurrency: 1, prefetch: 100, attempts: 5, backoff, parking }
    }

    /// Sets the number of messages that are handled concurrently. Default: 1, which preserves their order.
    #[must_use]
    pub fn concurrency(mut self, messages: usize) -> Self {
        self.concurrency = messages.max(1);
        self
    }

    /// Sets the maximum number of unacknowledged messages that the broker sends. It is raised to the
    /// [concurrency](Self::concurrency) if that is higher. Default: 100.
    #[must_use]
    pub fn prefetch(mut self, messages: u16) -> Self {
        self.prefetch = messages.max(1);
        self
    }

    /// Sets the maximum number of attempts per message, and the delays between them. Default: 5 attempts, with delays
    /// that double from 0.2 s.
    #[must_use]
    pub fn attempts(mut self, attempts: u32, backoff: Backoff) -> Self {
        self.attempts = attempts.max(1);
        self.backoff = backoff;
        self
    }

    /// Sets the parking queue, which receives the messages whose handling has failed, with the reason in the header
    /// `x-failure`. The queue is declared if it is missing. Default: the consumed queue's name followed by `.parked`.
    #[must_use]
    pub fn park_in(mut self, queue: impl Into<String>) -> Self {
        self.parking = Some(queue.into());
        self
    }

    /// Rejects failed messages instead of parking them. They go to the queue's dead-letter exchange, or are lost if it
    /// has none.
    #[must_use]
    pub fn reject(mut self) -> Self {
        self.parking = None;
        self
    }

    /// Starts the consumer, which calls `handler` for each message. A panic in the handler counts as
    /// [`Failure::Later`].
    ///
    /// If the connection is lost, the consumer waits for the running handlers and reconnects. Unacknowledged messages
    /// are then redelivered.
    pub fn run<F, R>(self, handler: F) -> Running
    where
        F: Fn(Delivery) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let (stop, stopped) = watch::channel(false);
        let task = tokio::spawn(self.consume(Arc::new(handler), stopped));
        Running { stop, task }
    }

    async fn consume<F, R>(self, handler: Arc<F>, mut stopped: Stopped)
    where
        F: Fn(Delivery) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let queue = match short(QUEUE, &self.queue) {
            Ok(queue) => queue,
            Err(error) => return tracing::error!(queue = self.queue, %error, "there can be no such consumer"),
        };
        let this = Arc::new(self);
        let mut reconnect = ReconnectBackoff::new();
        while !is_stopped(&stopped) {
            let connected = tokio::select! {
                connected = this.broker.nodes().connect_with_retry(0) => connected,
                () = until_stopped(&mut stopped) => return,
            };
            reconnect.begin();
            let ended = match connected {
                Ok(client) => {
                    let session = Session::new(client, Arc::clone(&this), Arc::clone(&handler));
                    session.run(queue.clone(), &mut stopped).await
                }
                Err(error) => Err(error),
            };
            let Err(error) = ended else { return };
            tracing::warn!(queue = this.queue, %error, "a consumer was interrupted");
            pause(reconnect.wait(), &mut stopped).await;
        }
    }

    /// Handles one message, with retries until the consumer is stopped.
    async fn handle<F, R>(&self, handler: &F, delivery: Delivery, mut stopped: Stopped) -> Outcome
    where
        F: Fn(Delivery) -> R,
        R: Future<Output = Result<(), Failure>>,
    {
        let mut attempt = 1;
        let mut outages = 0;
        loop {
            let watch = Measurement::handling(&delivery);
            let handling = trace::within(&delivery, call_handler(handler, delivery.clone()));
            let handled = handling.instrument(observe::handling(&delivery, attempt)).await;
            watch.handled(handled.is_ok());
            let Err(failure) = handled else { return Outcome::Done };
            let queue = &self.queue;
            let id = delivery.message_id();
            let reason = failure.reason();
            let wait = match &failure {
                Failure::Unavailable(_) => {
                    tracing::warn!(queue, id, reason, "a message cannot be handled for now");
                    outages += 1;
                    self.backoff.after(outages)
                }
                Failure::Later(_) if attempt < self.attempts => {
                    tracing::debug!(queue, id, attempt, reason, "tried again soon");
                    attempt += 1;
                    self.backoff.after(attempt - 1)
                }
                Failure::Later(_) | Failure::Never(_) => {
                    tracing::warn!(queue, id, attempt, reason, "a message is put aside");
                    return self.park(delivery, failure, stopped).await;
                }
            };
            if !pause(wait, &mut stopped).await {
                return Outcome::Left;
            }
        }
    }

    /// Parks or rejects a failed message. The original is acknowledged only after its parked copy is confirmed.
    async fn park(&self, delivery: Delivery, failure: Failure, mut stopped: Stopped) -> Outcome {
        let Some(parking) = &self.parking else { return Outcome::Rejected };
        let message = parked(parking, delivery, failure.reason());
        let mut failed = 0;
        loop {
            let error = match self.broker.send(message.clone()).await {
                Ok(()) => return Outcome::Done,
                Err(SendError::Unroutable) => match self.broker.declare(&Topology::new().queue(parking)).await {
                    Ok(()) => "its queue was missing".to_owned(),
                    Err(error) => error.to_string(),
                },
                Err(error) => error.to_string(),
            };
            tracing::warn!(queue = parking, error, "cannot park a message yet");
            failed += 1;
            if !pause(self.backoff.after(failed), &mut stopped).await {
                return Outcome::Left;
            }
        }
    }
}

/// Calls the handler once. A panic is caught, because it would leave the message unacknowledged until the connection
/// closes.
async fn call_handler<F, R>(handler: &F, delivery: Delivery) -> Result<(), Failure>
where
    F: Fn(Delivery) -> R,
    R: Future<Output = Result<(), Failure>>,
{
    let mut call = pin!(async { handler(delivery).await });
    poll_fn(|cx| {
        let polled = catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(cx)));
        polled.unwrap_or_else(|_| Poll::Ready(Err(Failure::Later("the handler has panicked".to_owned()))))
    })
    .await
}

/// Builds the copy for the parking queue. It is persistent and does not expire, so that it waits for an operator. It
/// gets a new deduplication key, so that its original queue accepts it if it is moved back.
fn parked(queue: &str, delivery: Delivery, reason: &str) -> Message {
    let mut message = Message::to_queue(queue).body(delivery.body);
    message.fields = Fields { expiration: None, transient: false, ..delivery.fields };
    message.fields.headers.remove(DELAY_REQUIRED);
    let reason: String = reason.chars().take(MAX_REASON_CHARS).collect();
    message.header(FAILURE, reason).header(FROM_QUEUE, delivery.queue).with_new_deduplication_key()
}

/// One connection of a consumer.
struct Session<F> {
    client: Client,
    consumer: Arc<Consumer>,
    handler: Arc<F>,
    /// Deliveries that wait for a free handler. The prefetch bounds their number.
    waiting: VecDeque<(u64, Delivery)>,
    handling: JoinSet<(u64, Outcome)>,
    /// Signals handlers to stop retrying.
    stop: watch::Sender<bool>,
}

impl<F, R> Session<F>
where
    F: Fn(Delivery) -> R + Send + Sync + 'static,
    R: Future<Output = Result<(), Failure>> + Send + 'static,
{
    fn new(client: Client, consumer: Arc<Consumer>, handler: Arc<F>) -> Self {
        let (waiting, handling) = Default::default();
        Self { client, consumer, handler, waiting, handling, stop: watch::Sender::new(false) }
    }

    async fn run(mut self, queue: ShortStr, stopped: &mut Stopped) -> Result<(), ClientError> {
        let ended = self.serve(queue, stopped).await;
        let Self { client, mut handling, stop, .. } = self;
        // Closing the connection requeues the waiting deliveries.
        let closed = match ended {
            Ok(()) => client.close().await,
            Err(error) => {
                drop(client);
                Err(error)
            }
        };
        stop.send_replace(true);
        while handling.join_next().await.is_some() {}
        closed
    }

    /// Runs until the connection is lost, or until the consumer is stopped and all handlers have finished.
    async fn serve(&mut self, queue: ShortStr, stopped: &mut Stopped) -> Result<(), ClientError> {
        let prefetch_count = self.consumer.prefetch.max(u16::try_from(self.consumer.concurrency).unwrap_or(u16::MAX));
        self.client.call(CHANNEL, &basic::Qos { prefetch_count, ..Default::default() }).await?;
        // Deliveries may arrive together with the reply.
        self.client.out.arguments(CHANNEL, &basic::Consume { queue, ..Default::default() });
        loop {
            let is_stopping = *self.stop.borrow();
            if is_stopping && self.handling.is_empty() {
                return Ok(());
            }
            let handling = &mut self.handling;
            let mut handled = None;
            let mut stop = false;
            let wake = async {
                tokio::select! {
                    Some(done) = handling.join_next() => handled = Some(done),
                    () = until_stopped(stopped), if !is_stopping => stop = true,
                    () = tokio::time::sleep(TICK) => {}
                }
            };
            self.client.turn(wake).await?;
            if stop {
                self.stop.send_replace(true);
            }
            while let Some(done) = handled.or_else(|| self.handling.try_join_next()) {
                self.settle(done);
                handled = None;
            }
            self.read()?;
            self.start();
            self.client.keep_alive()?;
        }
    }

    fn settle(&mut self, done: Result<(u64, Outcome), JoinError>) {
        match done {
            Ok((tag, Outcome::Done)) => self.client.out.ack(CHANNEL, tag, false),
            Ok((tag, Outcome::Rejected)) => self.client.out.nack(CHANNEL, tag, false, false),
            Ok((_, Outcome::Left)) => {}
            // Only a shutdown of the runtime cancels a handler's task.
            Err(error) => tracing::error!(queue = self.consumer.queue, %error, "a handler was cancelled"),
        }
    }

    fn start(&mut self) {
        while !*self.stop.borrow() && self.handling.len() < self.consumer.concurrency {
            let Some((tag, delivery)) = self.waiting.pop_front() else { return };
            let consumer = Arc::clone(&self.consumer);
            let handler = Arc::clone(&self.handler);
            let stopped = self.stop.subscribe();
            self.handling.spawn(async move { (tag, consumer.handle(&*handler, delivery, stopped).await) });
        }
    }

    fn read(&mut self) -> Result<(), ClientError> {
        while let Some(event) = self.client.next_event()? {
            match event {
                Event::Delivery(deliver, Content { properties, body }) => {
                    // The application may retain the body, which must not keep the whole read buffer allocated.
                    let body = if body.is_unique() { body } else { Bytes::copy_from_slice(&body) };
                    let exchange = deliver.exchange.as_str();
                    let key = deliver.routing_key.as_str();
                    let delivery =
                        Delivery::new(&self.consumer.queue, exchange, key, deliver.redelivered, (properties, body));
                    self.waiting.push_back((deliver.delivery_tag, delivery));
                }
                // The queue was deleted, or has a new leader.
                Event::Method(Method::BasicCancel(_)) => return Err(self.client.unexpected("basic.cancel")),
                _ => {}
            }
        }
        Ok(())
    }
}
