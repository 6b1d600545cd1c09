//! A consumer: acknowledges its messages, records which messages it sees and measures their latency.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use warren_amqp::ShortStr;
use warren_amqp_client::{ClientError, Uri, socket};

use super::endpoints::Endpoints;
use super::protocol::{self, Protocol, Received, Receiver};
use super::{Deliveries, Gap, Latencies, LoadError, LoadFuture, Shared, Stamp};

/// The settings of a consumer.
#[derive(Clone, Debug)]
pub struct ConsumerPlan {
    /// The protocol that it speaks.
    pub protocol: Protocol,
    /// Where it connects; after a lost connection, it tries the next of these.
    pub uris: Vec<Uri>,
    /// Whether the queue is a stream, which it reads from the start.
    pub is_stream: bool,
    /// Whether it reconnects at all.
    pub reconnect: bool,
    /// The queue to consume from, or an MQTT topic filter.
    pub queue: ShortStr,
    /// Limit of unacknowledged messages; 0 is no limit.
    pub prefetch: u16,
    /// Whether it consumes without acknowledgements.
    pub no_ack: bool,
    /// Whether each message gets its own acknowledgement. Only AMQP 0-9-1 supports this.
    pub single_acks: bool,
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

/// A running consumer.
#[derive(Debug)]
pub struct Consumer {
    plan: ConsumerPlan,
    shared: Arc<Shared>,
    gaps: Vec<Arc<Gap>>,
    endpoints: Endpoints,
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
            unacknowledged: Vec::new(),
            outcome: ConsumerOutcome::default(),
        };
        let mut client = consumer.connect().await?;
        consumer.shared.consumers.fetch_add(1, Ordering::Relaxed);
        loop {
            let error = match consumer.consume(&mut *client).await {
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

    async fn connect(&mut self) -> Result<Box<dyn Receiver>, LoadError> {
        loop {
            let opened = protocol::receiver(&self.endpoints, &self.plan).await;
            if let Some(client) = self.endpoints.on_attempt(opened).await? {
                return Ok(client);
            }
        }
    }

    async fn consume(&mut self, client: &mut dyn Receiver) -> Result<(), LoadError> {
        let mut ticks = self.shared.ticks();
        while !self.shared.stop_consuming.load(Ordering::Relaxed) {
            self.take_deliveries(client)?;
            socket::turn(client.connection(), async { _ = ticks.tick().await }).await?;
            client.connection().keep_alive()?;
        }
        self.take_deliveries(client)
    }

    fn take_deliveries(&mut self, client: &mut dyn Receiver) -> Result<(), LoadError> {
        let now = self.shared.now();
        let taken = self.take(|| client.next());
        if let Some(groups) = &self.shared.groups {
            self.unacknowledged.drain(..).for_each(|stamp| groups.acknowledged(&stamp));
        }
        if client.acknowledge() {
            for gap in &self.gaps {
                gap.event(now);
            }
        }
        if taken? {
            self.outcome.cancelled += 1;
            let uri = client.connection().socket().uri().clone().into();
            return Err(ClientError::Unexpected { uri, method: "basic.cancel" }.into());
        }
        Ok(())
    }

    /// Processes all received events, including those before a connection error. Returns whether the broker cancelled
    /// the consumer.
    fn take(&mut self, mut next: impl FnMut() -> Result<Option<Received>, ClientError>) -> Result<bool, ClientError> {
        let now = self.shared.measuring.load(Ordering::Relaxed).then(|| self.shared.now());
        let mut fresh = 0;
        let taken = loop {
            match next() {
                Ok(Some(Received::Message { stamp, redelivered })) => {
                    fresh += u64::from(self.count(stamp, redelivered, now))
                }
                other => break other.map(|cancellation| cancellation.is_some()),
            }
        };
        self.shared.delivered.fetch_add(fresh, Ordering::Relaxed);
        taken
    }

    /// Counts a message; true if it is of this run and was not seen before.
    fn count(&mut self, stamp: Option<Stamp>, redelivered: bool, now: Option<u64>) -> bool {
        let Some(stamp) = stamp.filter(|stamp| stamp.run == self.shared.run) else {
            self.outcome.deliveries.foreign += 1;
            return false;
        };
        let is_fresh = self.outcome.deliveries.deliver(&stamp, redelivered);
        if let Some(groups) = &self.shared.groups {
            groups.delivered(&stamp);
            self.unacknowledged.push(stamp);
        }
        if let Some(now) = now {
            self.outcome.latencies.record(now.saturating_sub(stamp.intended));
        }
        is_fresh
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_before_a_disconnect_is_counted() {
        let plan = ConsumerPlan {
            protocol: Protocol::Amqp091,
            uris: Vec::new(),
            is_stream: false,
            reconnect: true,
            queue: ShortStr::default(),
            prefetch: 0,
            no_ack: false,
            single_acks: false,
            timeout: Duration::ZERO,
        };
        let mut consumer = Consumer {
            endpoints: Endpoints::new(&plan.uris, plan.reconnect, plan.timeout),
            plan,
            shared: Arc::new(Shared::new(7)),
            gaps: Vec::new(),
            unacknowledged: Vec::new(),
            outcome: ConsumerOutcome::default(),
        };
        let stamp = Some(Stamp { run: 7, publisher: 0, sequence: 0, intended: 0 });
        let mut message = Some(Received::Message { stamp, redelivered: false });
        let ended = || ClientError::Unexpected { uri: Box::new("amqp://localhost".parse().unwrap()), method: "end" };
        assert!(consumer.take(|| message.take().map(Some).ok_or_else(ended)).is_err());
        assert_eq!((consumer.shared.counts().delivered, consumer.outcome.deliveries.delivered()), (1, 1));
    }
}
