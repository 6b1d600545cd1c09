//! A mover: a consumer and a publisher that move messages from one queue to another, as an
//! application would without a shovel. It acknowledges a message when its copy is confirmed. The
//! benchmark compares shovels with it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use serde::Serialize;
use warren_amqp::{Method, Payload, ShortStr, basic, confirm};
use warren_amqp_client::{CHANNEL, Client, ClientError, Content, Event, Turn, Uri};

use super::endpoints::connect;
use super::{LoadError, LoadFuture};

/// The settings of a mover.
#[derive(Clone, Debug)]
pub struct MoverPlan {
    /// The broker; the mover opens one connection to consume and one to publish.
    pub uri: Uri,
    /// The queue to consume from.
    pub from: ShortStr,
    /// The queue to publish to.
    pub to: ShortStr,
    /// Limit of unacknowledged messages.
    pub prefetch: u16,
    /// How many messages to move.
    pub messages: u64,
    /// How long to wait for the next message or confirm.
    pub timeout: Duration,
}

/// The results of a mover.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Moved {
    /// Messages moved.
    pub messages: u64,
    /// Seconds from the first delivery to the last confirm.
    pub seconds: f64,
    /// Messages moved per second.
    pub rate: f64,
}

/// A running mover.
#[derive(Debug)]
pub struct Mover {
    source: Client,
    target: Client,
    publish: basic::Publish,
    /// Messages published. This is both the delivery tag at the source and the sequence number at
    /// the target of the last one, since both count from 1.
    published: u64,
    /// For each unacknowledged message, whether its copy is confirmed.
    confirmed: VecDeque<bool>,
}

impl Mover {
    /// Moves the planned number of messages.
    ///
    /// # Errors
    /// A connection was lost, the target refused a message, or nothing came in time.
    pub fn run(plan: &MoverPlan) -> LoadFuture<'_, Moved> {
        Box::pin(Self::drive(plan))
    }

    async fn drive(plan: &MoverPlan) -> Result<Moved, LoadError> {
        let mut target = connect(&plan.uri).await?;
        let Method::ConfirmSelectOk(_) = target.call(CHANNEL, &confirm::Select::default()).await? else {
            return Err(target.unexpected("reply to confirm.select").into());
        };
        let mut source = connect(&plan.uri).await?;
        let qos = basic::Qos { prefetch_count: plan.prefetch, ..Default::default() };
        let Method::BasicQosOk(_) = source.call(CHANNEL, &qos).await? else {
            return Err(source.unexpected("reply to basic.qos").into());
        };
        source.out.arguments(CHANNEL, &basic::Consume { queue: plan.from.clone(), nowait: true, ..Default::default() });
        let publish = basic::Publish { routing_key: plan.to.clone(), ..Default::default() };
        let mut mover = Self { source, target, publish, published: 0, confirmed: VecDeque::new() };
        let mut began = Instant::now();
        let mut moved = 0;
        while moved < plan.messages {
            if moved == 0 && mover.published == 0 {
                began = Instant::now();
            }
            match tokio::time::timeout(plan.timeout, mover.turn()).await {
                Ok(turned) => turned?,
                Err(_) => return Err(LoadError::Stalled { moved }),
            }
            mover.take_deliveries(plan.messages)?;
            moved += mover.take_confirms()?;
        }
        let seconds = began.elapsed().as_secs_f64();
        // Closed properly, so that the broker handles all acknowledgements.
        mover.source.close().await?;
        mover.target.close().await?;
        Ok(Moved { messages: moved, seconds, rate: moved as f64 / seconds.max(1e-9) })
    }

    /// Waits until either connection has something new.
    async fn turn(&mut self) -> Result<(), ClientError> {
        let mut source = Turn::new(false);
        let mut target = Turn::new(false);
        poll_fn(|cx| {
            let polled = (self.source.poll_turn(&mut source, cx), self.target.poll_turn(&mut target, cx));
            match polled {
                (Poll::Ready(Err(error)), _) | (_, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
                (Poll::Pending, Poll::Pending) => Poll::Pending,
                _ => Poll::Ready(Ok(())),
            }
        })
        .await
    }

    fn take_deliveries(&mut self, limit: u64) -> Result<(), ClientError> {
        while self.published < limit
            && let Some(event) = self.source.next_event()?
        {
            match event {
                Event::Delivery(_, content) => self.publish(&content),
                Event::Method(Method::BasicCancel(_)) => return Err(self.source.unexpected("basic.cancel")),
                _ => {}
            }
        }
        Ok(())
    }

    fn publish(&mut self, content: &Content) {
        let frame_max = self.target.frame_max();
        self.target.out.publish(CHANNEL, &self.publish, &content.properties, &content.body, frame_max);
        self.published += 1;
        self.confirmed.push_back(false);
    }

    /// Acknowledges messages up to the first unconfirmed one; returns how many.
    fn take_confirms(&mut self) -> Result<u64, ClientError> {
        while let Some(frame) = self.target.next_frame()? {
            match frame.payload {
                Payload::Method(Method::BasicAck(ack)) => {
                    let first = self.published + 1 - self.confirmed.len() as u64;
                    let last = usize::try_from((ack.delivery_tag + 1).saturating_sub(first)).unwrap_or(0);
                    let last = last.min(self.confirmed.len());
                    let from = if ack.multiple { 0 } else { last.saturating_sub(1) };
                    self.confirmed.range_mut(from..last).for_each(|confirmed| *confirmed = true);
                }
                Payload::Method(Method::BasicNack(_)) => return Err(self.target.unexpected("basic.nack")),
                _ => {}
            }
        }
        let done = self.confirmed.iter().take_while(|confirmed| **confirmed).count();
        self.confirmed.drain(..done);
        if done > 0 {
            self.source.out.ack(CHANNEL, self.published - self.confirmed.len() as u64, true);
        }
        Ok(done as u64)
    }
}
