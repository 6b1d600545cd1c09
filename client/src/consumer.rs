//! Consumers: a queue's messages are handled by an async function, several at a time. What it returns
//! decides whether a message is acknowledged, tried again or put aside.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tracing::Instrument;
use warren_amqp::{Method, Payload, ShortStr, basic};
use warren_amqp_client::{CHANNEL, Client, ClientError};

use crate::backoff::Backoff;
use crate::inbox::AdmitError;
use crate::message::{Delivery, Fields, Message, short};
use crate::nodes::Pace;
use crate::observe::{self, Watch};
use crate::outage::is_outage;
use crate::stop::{Stopped, is_stopped, pause, until_stopped};
use crate::topology::QUEUE;
use crate::{BodyError, Broker, SendError, Topology, trace};

/// How often a quiet consumer looks after its connection.
const TICK: Duration = Duration::from_millis(500);
/// The headers of a parked message.
const FAILURE: &str = "x-failure";
const FROM_QUEUE: &str = "x-failed-in";
/// Characters of a reason that are kept at most: headers must fit into a frame.
const REASON: usize = 1000;

/// Why a message was not handled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// It may work later: the message is tried again.
    Later(String),
    /// What the handler needs is not there for now, whatever the message is: it is tried until it
    /// is, however often.
    Unavailable(String),
    /// It never will: the message is put aside at once.
    Never(String),
}

impl Failure {
    /// Puts the message aside without another attempt.
    #[must_use]
    pub fn never(reason: impl std::fmt::Display) -> Self {
        Self::Never(reason.to_string())
    }

    fn reason(&self) -> &str {
        let (Self::Later(reason) | Self::Unavailable(reason) | Self::Never(reason)) = self;
        reason
    }
}

/// So that `?` works in handlers. Errors are taken for passing ones, except for a body that cannot be
/// read and for what an inbox will never admit. A database or broker that cannot be reached is no
/// failure of the message.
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

/// A consumer to be started. [`Broker::consumer`](crate::Broker::consumer) begins it.
#[derive(Clone, Debug)]
pub struct Consumer {
    broker: Broker,
    queue: String,
    concurrency: usize,
    prefetch: u16,
    attempts: u32,
    backoff: Backoff,
    /// `None`: what cannot be handled is rejected.
    parking: Option<String>,
}

/// What becomes of a message.
#[derive(Debug)]
enum Outcome {
    Done,
    /// It goes to the queue's dead-letter exchange.
    Rejected,
    /// It goes back to its queue, when the connection is closed.
    Left,
}

/// A running consumer. Dropping it stops it as [`Running::stop`] does, without waiting.
#[derive(Debug)]
#[must_use = "the consumer stops when this is dropped"]
pub struct Running {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Running {
    /// Takes no more messages, waits for those that are being handled, and ends.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        // A task that has panicked has ended, too.
        let _ = self.task.await;
    }
}

impl Consumer {
    pub(crate) fn new(broker: Broker, queue: String) -> Self {
        let backoff = Backoff { first: Duration::from_millis(200), longest: Duration::from_secs(60) };
        let parking = Some(format!("{queue}.parked"));
        Self { broker, queue, concurrency: 1, prefetch: 100, attempts: 5, backoff, parking }
    }

    /// Handles that many messages at the same time. Default: 1, which keeps their order.
    #[must_use]
    pub fn concurrency(mut self, messages: usize) -> Self {
        self.concurrency = messages.max(1);
        self
    }

    /// Has the broker send that many messages ahead. Default: 100.
    #[must_use]
    pub fn prefetch(mut self, messages: u16) -> Self {
        self.prefetch = messages.max(1);
        self
    }

    /// Tries a message that many times, with these waits in between. Default: five times, after
    /// 0.2 s, 0.4 s and so on.
    #[must_use]
    pub fn attempts(mut self, attempts: u32, backoff: Backoff) -> Self {
        (self.attempts, self.backoff) = (attempts.max(1), backoff);
        self
    }

    /// Puts messages that cannot be handled into that queue, with the reason in the header
    /// `x-failure`. It is declared if it is missing. Default: the queue's name with `.parked`.
    #[must_use]
    pub fn park_in(mut self, queue: impl Into<String>) -> Self {
        self.parking = Some(queue.into());
        self
    }

    /// Rejects messages that cannot be handled, instead: they go to the queue's dead-letter
    /// exchange, or are lost if it has none.
    #[must_use]
    pub fn reject(mut self) -> Self {
        self.parking = None;
        self
    }

    /// Starts handling messages. The connection is made again whenever it is lost, after handlers have
    /// ended; what was not acknowledged then comes again. A handler that panics has failed.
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
        let (this, mut pace) = (Arc::new(self), Pace::new());
        while !is_stopped(&stopped) {
            let connected = tokio::select! {
                connected = this.broker.nodes().connect_at_last(0) => connected,
                () = until_stopped(&mut stopped) => return,
            };
            pace.begin();
            let ended = match connected {
                Ok(client) => {
                    let session = Session::new(client, Arc::clone(&this), Arc::clone(&handler));
                    session.run(queue.clone(), &mut stopped).await
                }
                Err(error) => Err(error),
            };
            let Err(error) = ended else { return };
            tracing::warn!(queue = this.queue, %error, "a consumer was interrupted");
            pause(pace.wait(), &mut stopped).await;
        }
    }

    /// Handles one message, again if need be, but not once it is told to stop.
    async fn handle<F, R>(&self, handler: &F, delivery: Delivery, mut stopped: Stopped) -> Outcome
    where
        F: Fn(Delivery) -> R,
        R: Future<Output = Result<(), Failure>>,
    {
        let (mut attempt, mut outages) = (1, 0);
        loop {
            let watch = Watch::handling(&delivery);
            let handling = trace::within(&delivery, attempt_at(handler, delivery.clone()));
            let handled = handling.instrument(observe::handling(&delivery, attempt)).await;
            watch.handled(handled.is_ok());
            let Err(failure) = handled else { return Outcome::Done };
            let (queue, id, reason) = (&self.queue, delivery.message_id(), failure.reason());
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

    /// Keeps a message that cannot be handled. It is only acknowledged once its copy is confirmed.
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

/// One call of a handler. That it panics must not leave its message unanswered for as long as the
/// connection lasts.
async fn attempt_at<F, R>(handler: &F, delivery: Delivery) -> Result<(), Failure>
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

/// The message for the parking queue. It stays there until somebody sees to it, and may then go back
/// to a queue that knows it.
fn parked(queue: &str, delivery: Delivery, reason: &str) -> Message {
    let mut message = Message::to_queue(queue).body(delivery.body);
    message.fields = Fields { expiration: None, transient: false, ..delivery.fields };
    let reason: String = reason.chars().take(REASON).collect();
    message.header(FAILURE, reason).header(FROM_QUEUE, delivery.queue).with_a_key_of_its_own()
}

/// One connection of a consumer.
struct Session<F> {
    client: Client,
    consumer: Arc<Consumer>,
    handler: Arc<F>,
    /// The delivery that is being read: its method, properties, body so far, and missing octets.
    reading: Option<(basic::Deliver, Bytes, BytesMut, u64)>,
    /// Read and waiting for a free place; as many as the broker sends ahead.
    waiting: VecDeque<(u64, Delivery)>,
    handling: JoinSet<(u64, Outcome)>,
    /// Tells handlers not to try again.
    stop: watch::Sender<bool>,
}

impl<F, R> Session<F>
where
    F: Fn(Delivery) -> R + Send + Sync + 'static,
    R: Future<Output = Result<(), Failure>> + Send + 'static,
{
    fn new(client: Client, consumer: Arc<Consumer>, handler: Arc<F>) -> Self {
        let (waiting, handling) = Default::default();
        Self { client, consumer, handler, reading: None, waiting, handling, stop: watch::Sender::new(false) }
    }

    async fn run(mut self, queue: ShortStr, stopped: &mut Stopped) -> Result<(), ClientError> {
        let ended = self.serve(queue, stopped).await;
        let Self { client, mut handling, stop, .. } = self;
        // What waits here goes back to the queue.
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

    /// Ends when the connection is lost, or when it is told to stop and all handlers have ended.
    async fn serve(&mut self, queue: ShortStr, stopped: &mut Stopped) -> Result<(), ClientError> {
        let prefetch_count = self.consumer.prefetch.max(u16::try_from(self.consumer.concurrency).unwrap_or(u16::MAX));
        self.client.call(CHANNEL, &basic::Qos { prefetch_count, ..Default::default() }).await?;
        // Deliveries may come with the answer.
        self.client.out.arguments(CHANNEL, &basic::Consume { queue, ..Default::default() });
        loop {
            let is_stopping = *self.stop.borrow();
            if is_stopping && self.handling.is_empty() {
                return Ok(());
            }
            let (handling, mut handled, mut stop) = (&mut self.handling, None, false);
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
            // Nobody ends it but the runtime, when that ends itself.
            Err(error) => tracing::error!(queue = self.consumer.queue, %error, "a handler was ended"),
        }
    }

    fn start(&mut self) {
        while !*self.stop.borrow() && self.handling.len() < self.consumer.concurrency {
            let Some((tag, delivery)) = self.waiting.pop_front() else { return };
            let (consumer, handler) = (Arc::clone(&self.consumer), Arc::clone(&self.handler));
            let stopped = self.stop.subscribe();
            self.handling.spawn(async move { (tag, consumer.handle(&*handler, delivery, stopped).await) });
        }
    }

    fn read(&mut self) -> Result<(), ClientError> {
        while let Some(frame) = self.client.next_frame()? {
            match (frame.payload, self.reading.take()) {
                (Payload::Method(Method::BasicDeliver(deliver)), _) => {
                    self.reading = Some((deliver, Bytes::new(), BytesMut::new(), u64::MAX));
                }
                (Payload::Header(header), Some((deliver, ..))) => {
                    let body =
                        BytesMut::with_capacity(usize::try_from(header.body_size.min(1 << 20)).unwrap_or_default());
                    self.reading = Some((deliver, header.properties, body, header.body_size));
                }
                (Payload::Body(part), Some((deliver, properties, mut body, missing))) => {
                    body.extend_from_slice(&part);
                    self.reading = Some((deliver, properties, body, missing.saturating_sub(part.len() as u64)));
                }
                // The queue was deleted, or has another leader.
                (Payload::Method(Method::BasicCancel(_)), _) => {
                    return Err(self.client.unexpected("end of the consumer"));
                }
                (_, reading) => self.reading = reading,
            }
            if let Some((deliver, properties, body, 0)) = self.reading.take_if(|(.., missing)| *missing == 0) {
                let (exchange, key) = (deliver.exchange.as_str(), deliver.routing_key.as_str());
                let content = (properties, body.freeze());
                let delivery = Delivery::new(&self.consumer.queue, exchange, key, deliver.redelivered, content);
                self.waiting.push_back((deliver.delivery_tag, delivery));
            }
        }
        Ok(())
    }
}
