//! A consumer: acknowledges in batches, records which messages it sees and measures their latency.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use warren_amqp::{FieldTable, Frame, Method, Payload, ShortStr, Value, basic};
use warren_amqp_client::{CHANNEL, Client, ClientError, Uri};

use super::endpoints::Endpoints;
use super::{Deliveries, Gap, Latencies, LoadError, LoadFuture, Shared, Stamp};

/// The settings of a consumer.
#[derive(Clone, Debug)]
pub struct ConsumerPlan {
    /// Where it connects; after a lost connection, it tries the next of these.
    pub uris: Vec<Uri>,
    /// Whether the queue is a stream, which it reads from the start.
    pub is_stream: bool,
    /// Whether it reconnects at all.
    pub reconnect: bool,
    /// The queue to consume from.
    pub queue: ShortStr,
    /// Limit of unacknowledged messages; 0 is no limit.
    pub prefetch: u16,
    /// Whether it consumes without acknowledgements.
    pub no_ack: bool,
    /// How long it keeps trying to reconnect.
    pub timeout: Duration,
}

/// The results of a consumer.
#[derive(Debug, Default)]
pub struct ConsumerOutcome {
    /// The messages seen.
    pub deliveries: Deliveries,
    /// Connections lost.
    pub connections_lost: u64,
    /// How often the broker cancelled the consumer.
    pub cancelled: u64,
    /// Time from when a message should have been sent to its delivery, recorded while
    /// [`Shared::measuring`] is set.
    pub latencies: Latencies,
}

/// How often a consumer checks whether to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running consumer.
#[derive(Debug)]
pub struct Consumer {
    plan: ConsumerPlan,
    shared: Arc<Shared>,
    gaps: Vec<Arc<Gap>>,
    endpoints: Endpoints,
    /// The delivery whose body is incomplete, and how many bytes are missing.
    current: Option<basic::Deliver>,
    missing: u64,
    stamped: bool,
    /// Delivery tag of the last complete message.
    last_tag: u64,
    /// With message groups: the deliveries of the current batch.
    unacknowledged: Vec<Stamp>,
    outcome: ConsumerOutcome,
}

impl Consumer {
    /// Consumes until [`Shared::stop_consuming`] is set, and reports each batch of deliveries to
    /// `gaps`.
    ///
    /// # Errors
    /// The connection was lost and [`ConsumerPlan::reconnect`] is off, or no connection could be
    /// made.
    pub fn run(plan: ConsumerPlan, shared: Arc<Shared>, gaps: Vec<Arc<Gap>>) -> LoadFuture<'static, ConsumerOutcome> {
        Box::pin(Self::drive(plan, shared, gaps))
    }

    async fn drive(plan: ConsumerPlan, shared: Arc<Shared>, gaps: Vec<Arc<Gap>>) -> Result<ConsumerOutcome, LoadError> {
        let mut consumer = Self {
            endpoints: Endpoints::new(&plan.uris, plan.reconnect, plan.timeout),
            plan,
            shared,
            gaps,
            current: None,
            missing: 0,
            stamped: false,
            last_tag: 0,
            unacknowledged: Vec::new(),
            outcome: ConsumerOutcome::default(),
        };
        let mut client = consumer.connect().await?;
        loop {
            let error = match consumer.consume(&mut client).await {
                Ok(()) => break,
                Err(error) => error,
            };
            consumer.outcome.connections_lost += 1;
            if !consumer.plan.reconnect {
                return Err(error);
            }
            consumer.endpoints.lost();
            client = consumer.connect().await?;
        }
        // Everything is counted already, so an error on closing does not matter.
        let _ = client.close().await;
        Ok(consumer.outcome)
    }

    async fn open(&self) -> Result<Client, LoadError> {
        let mut client = self.endpoints.connect().await?;
        let qos = basic::Qos { prefetch_count: self.plan.prefetch, ..Default::default() };
        let Method::BasicQosOk(_) = client.call(CHANNEL, &qos).await? else {
            return Err(client.unexpected("reply to basic.qos").into());
        };
        let (queue, no_ack) = (self.plan.queue.clone(), self.plan.no_ack);
        let start = self.plan.is_stream.then(|| FieldTable::from([("x-stream-offset", Value::from("first"))]));
        let consume = basic::Consume { queue, no_ack, arguments: start.unwrap_or_default(), ..Default::default() };
        let Method::BasicConsumeOk(_) = client.call(CHANNEL, &consume).await? else {
            return Err(client.unexpected("reply to basic.consume").into());
        };
        Ok(client)
    }

    async fn connect(&mut self) -> Result<Client, LoadError> {
        (self.current, self.missing, self.last_tag) = (None, 0, 0);
        loop {
            let opened = self.open().await;
            if let Some(client) = self.endpoints.tried(opened).await? {
                return Ok(client);
            }
        }
    }

    async fn consume(&mut self, client: &mut Client) -> Result<(), LoadError> {
        while !self.shared.stop_consuming.load(Ordering::Relaxed) {
            self.take_deliveries(client)?;
            client.turn(tokio::time::sleep(POLL_INTERVAL)).await?;
            client.keep_alive()?;
        }
        self.take_deliveries(client)
    }

    fn take_deliveries(&mut self, client: &mut Client) -> Result<(), LoadError> {
        let before = self.last_tag;
        let now = self.shared.now();
        let taken = self.take(|| client.next_frame());
        if let Some(groups) = &self.shared.groups {
            self.unacknowledged.drain(..).for_each(|stamp| groups.acknowledged(&stamp));
        }
        if self.last_tag > before {
            if !self.plan.no_ack {
                client.out.ack(CHANNEL, self.last_tag, true);
            }
            for gap in &self.gaps {
                gap.event(now);
            }
        }
        if taken? {
            self.outcome.cancelled += 1;
            return Err(client.unexpected("basic.cancel").into());
        }
        Ok(())
    }

    /// Handles all frames that have arrived; true if the broker cancelled the consumer. Deliveries
    /// before an error of the connection count, too.
    fn take(&mut self, mut next: impl FnMut() -> Result<Option<Frame>, ClientError>) -> Result<bool, ClientError> {
        let now = self.shared.measuring.load(Ordering::Relaxed).then(|| self.shared.now());
        let mut fresh = 0;
        let taken = loop {
            let frame = match next() {
                Ok(Some(frame)) => frame,
                Ok(None) => break Ok(false),
                Err(error) => break Err(error),
            };
            match frame.payload {
                Payload::Body(body) => fresh += u64::from(self.body(&body, now)),
                Payload::Header(header) => {
                    self.missing = header.body_size;
                    self.stamped = false;
                    if header.body_size == 0 {
                        self.complete();
                    }
                }
                Payload::Method(Method::BasicDeliver(deliver)) => self.current = Some(deliver),
                Payload::Method(Method::BasicCancel(_)) => break Ok(true),
                _ => {}
            }
        };
        self.shared.delivered.fetch_add(fresh, Ordering::Relaxed);
        taken
    }

    /// Handles a part of a body; true if it belongs to a message not seen before.
    fn body(&mut self, body: &[u8], now: Option<u64>) -> bool {
        let Some(deliver) = &self.current else { return false };
        let mut fresh = false;
        if !self.stamped {
            self.stamped = true;
            match Stamp::read(body).filter(|stamp| stamp.run == self.shared.run) {
                Some(stamp) => {
                    fresh = self.outcome.deliveries.deliver(&stamp, deliver.redelivered);
                    if let Some(groups) = &self.shared.groups {
                        groups.delivered(&stamp);
                        self.unacknowledged.push(stamp);
                    }
                    if let Some(now) = now {
                        self.outcome.latencies.record(now.saturating_sub(stamp.intended));
                    }
                }
                None => self.outcome.deliveries.foreign += 1,
            }
        }
        self.missing = self.missing.saturating_sub(body.len() as u64);
        if self.missing == 0 {
            self.complete();
        }
        fresh
    }

    fn complete(&mut self) {
        if let Some(deliver) = self.current.take() {
            self.last_tag = deliver.delivery_tag;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use warren_amqp::ContentHeader;

    use super::*;
    use crate::stamp::{Bodies, STAMP_SIZE};

    fn consumer(run: u32) -> Consumer {
        let plan = ConsumerPlan {
            uris: Vec::new(),
            is_stream: false,
            reconnect: true,
            queue: ShortStr::default(),
            prefetch: 0,
            no_ack: false,
            timeout: Duration::ZERO,
        };
        Consumer {
            endpoints: Endpoints::new(&plan.uris, plan.reconnect, plan.timeout),
            plan,
            shared: Arc::new(Shared::new(run)),
            gaps: Vec::new(),
            current: None,
            missing: 0,
            stamped: false,
            last_tag: 0,
            unacknowledged: Vec::new(),
            outcome: ConsumerOutcome::default(),
        }
    }

    #[test]
    fn a_partial_delivery_before_a_disconnect_is_counted() {
        let mut consumer = consumer(7);
        let stamp = Stamp { run: 7, publisher: 0, sequence: 0, intended: 0 };
        let body = Bodies::new(STAMP_SIZE + 10).stamped(&stamp);
        let deliver = basic::Deliver { delivery_tag: 1, ..Default::default() };
        let header = ContentHeader { class: 60, body_size: body.len() as u64, properties: bytes::Bytes::new() };
        let payloads = [
            Payload::Method(Method::BasicDeliver(deliver)),
            Payload::Header(header),
            Payload::Body(body.slice(..STAMP_SIZE)),
        ];
        let mut frames = payloads.into_iter().map(|payload| Frame { channel: 1, payload });
        let ended = || ClientError::Unexpected { uri: Box::new("amqp://localhost".parse().unwrap()), method: "end" };
        assert!(consumer.take(|| frames.next().map(Some).ok_or_else(ended)).is_err());
        assert_eq!(consumer.shared.counts().delivered, 1);
        assert_eq!((consumer.outcome.deliveries.delivered(), consumer.last_tag), (1, 0));
    }
}
