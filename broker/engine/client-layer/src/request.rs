//! A channel for one request of a protocol that has no connections, such as HTTP.
//!
//! A request has the same permissions, size limits, message statistics and tracing as a connection. It is not listed as a
//! connection or channel and does not count against their limits. An alarm fails its publish instead of blocking it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, timeout_at};
use warren_broker::operations::alarm::{self, Blocked};
use warren_broker::operations::{Access, OperationError, Published};
use warren_fields::{FieldTable, ShortStr, Value};
use warren_message::Message;

use crate::channel::{
    Batch, Channel, Confirm, Consume, Delete, Delivery, Disposition, Fetched, Publish, Rejection, Reply, Sink,
};
use crate::clients::Clients;
use crate::context::{Answer, Context};
use crate::error::ChannelError;
use crate::quota::Exceeded;
use crate::report::{ConnectionInfo, Protocol, Tuning};

/// The number of a request's only channel.
const CHANNEL: u16 = 1;
/// The longest time that a request waits for a quota.
const MAX_QUOTA_WAIT: Duration = Duration::from_secs(1);

/// A channel whose operations are awaited one at a time. Drop it after an error. Dropping it requeues the messages that
/// were fetched and not settled.
pub struct RequestChannel {
    context: Context,
    channel: Channel,
    results: Results,
    timeout: Duration,
}

/// Why a message was not published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The publish was refused or timed out.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// A quota holds the publish back for longer than a request waits.
    #[error(transparent)]
    Quota(#[from] Exceeded),
    /// A resource alarm is in effect.
    #[error(transparent)]
    Blocked(#[from] Blocked),
}

/// The output of the current operation.
#[derive(Default)]
struct Results {
    fetched: Option<Fetched>,
    /// The number of messages that a browser has received, and the last of them.
    browsed: Option<(u32, Message)>,
    /// Whether the browser may receive more.
    is_browsing: bool,
    is_returned: bool,
    is_rejected: bool,
    /// Whether a queue has rejected a publish because of its limit.
    is_full: bool,
}

impl Sink for Results {
    fn reply(&mut self, reply: Reply<'_>) {
        if let Reply::Fetched(fetched) = reply {
            self.fetched = fetched;
        }
    }

    /// Nacks go to [`Self::reject`].
    fn confirm(&mut self, _: Confirm) {}

    fn reject(&mut self, _: u64, cause: Rejection<'_>) {
        self.is_rejected = true;
        self.is_full |= cause.is_full;
    }

    fn return_unroutable(&mut self, _: Message) {
        self.is_returned = true;
    }

    fn deliver(&mut self, delivery: Delivery<'_>) {
        let count = self.browsed.as_ref().map_or(0, |(count, _)| *count);
        self.browsed = Some((count + 1, delivery.message));
    }

    fn drained(&mut self) {
        self.is_browsing = false;
    }

    fn consumer_cancelled(&mut self, _: ShortStr) {
        self.is_browsing = false;
    }
}

impl RequestChannel {
    /// Opens a channel for an authenticated user. `name` stands for the connection in the firehose, and `timeout` limits
    /// each wait for a queue.
    #[must_use]
    pub fn open(
        clients: Arc<Clients>,
        protocol: &'static Protocol,
        name: String,
        access: Access,
        timeout: Duration,
    ) -> Self {
        let info = Arc::new(ConnectionInfo {
            id: clients.next_connection_id(),
            protocol,
            name,
            user: access.user.clone(),
            vhost: access.vhost.clone(),
            addresses: None,
            mechanism: String::new(),
            tls: None,
            properties: FieldTable::default(),
            since: SystemTime::now(),
            tuning: Tuning::default(),
        });
        let mut context = Context::new(clients, info, access, None);
        let channel = Channel::new(&mut context, CHANNEL);
        Self { context, channel, results: Results::default(), timeout }
    }

    /// Publishes a message and waits for its confirm.
    ///
    /// # Errors
    /// An alarm or a quota is in effect, a queue is unavailable, or see [`Channel::publish`].
    pub async fn publish(&mut self, publish: Publish) -> Result<Published, PublishError> {
        self.publish_all(&[publish]).await
    }

    /// Publishes messages in order and waits for all confirms. The worst outcome is returned. If one message is
    /// refused, none is published.
    ///
    /// # Errors
    /// See [`Self::publish`].
    pub async fn publish_all(&mut self, publishes: &[Publish]) -> Result<Published, PublishError> {
        publishes.iter().try_for_each(|publish| self.check_size(publish)).map_err(ChannelError::from)?;
        let frees_memory = |it: &Publish| {
            self.channel.frees_memory(&self.context, (it.exchange.as_str(), it.routing_key.as_str()), &it.properties)
        };
        match alarm::check(self.context.broker()) {
            Err(blocked) if blocked.is_memory_only() && publishes.iter().all(frees_memory) => {}
            checked => checked?,
        }
        if let Some(exceeded) = self.context.account.exceeded(!publishes.iter().all(frees_memory)) {
            let until = exceeded.until.filter(|_| exceeded.retry_after() <= MAX_QUOTA_WAIT);
            tokio::time::sleep_until(until.ok_or(exceeded)?).await;
        }
        self.channel.enable_confirms()?;
        let mut batch = Batch::new(publishes);
        let results = self.run(|channel, context, results| channel.publish_batch(context, results, &mut batch)).await?;
        Ok(match results {
            Results { is_full: true, .. } => Published::Rejected,
            Results { is_rejected: true, .. } => return Err(ChannelError::QueueTimeout.into()),
            Results { is_returned: true, .. } => Published::Returned,
            _ => Published::Confirmed,
        })
    }

    /// An oversized message is reported before an alarm, because a retry cannot succeed. No frame size limits the
    /// properties of a request.
    fn check_size(&self, publish: &Publish) -> Result<(), OperationError> {
        let settings = self.context.settings();
        OperationError::check_size("message", publish.body.len() as u64, settings.max_message_size)?;
        OperationError::check_size("properties", publish.properties.len() as u64, settings.max_properties_size as u64)
    }

    /// Fetches the next message of a queue, which stays unacknowledged. Returns `None` if the queue is empty.
    ///
    /// # Errors
    /// The queue timed out or was deleted, or see [`Channel::get`].
    pub async fn get(&mut self, queue: &str) -> Result<Option<Fetched>, ChannelError> {
        Ok(self.run(|channel, context, _| channel.get(context, queue, false)).await?.fetched)
    }

    /// A copy of the ready message at a position of a queue, where the oldest has position 1. The queue stays unchanged.
    /// Returns `None` if it has fewer messages. The messages before that position are read too, one window at a time.
    ///
    /// # Errors
    /// The queue timed out, or see [`Channel::consume`].
    pub async fn peek(mut self, queue: &str, position: u32) -> Result<Option<Message>, ChannelError> {
        self.attach_browser(queue).await?;
        self.browse(position).await
    }

    /// Attaches a browser without credit.
    pub(crate) async fn attach_browser(&mut self, queue: &str) -> Result<(), ChannelError> {
        let arguments = [("x-browse", Value::Bool(true))].into();
        let browser = Consume { queue: queue.to_owned(), no_ack: true, arguments, ..Consume::default() };
        self.channel.enable_credit();
        self.run(|channel, context, results| channel.consume(context, results, browser.clone())).await.map(drop)
    }

    /// Lets the browser read up to a position, and returns the message there.
    pub(crate) async fn browse(mut self, position: u32) -> Result<Option<Message>, ChannelError> {
        // The cancellation may have arrived together with the attachment, and then no drain would complete.
        self.results.is_browsing = self.channel.consumer_count() > 0;
        self.channel.grant(&mut self.context, &mut self.results, position, true);
        self.complete().await?;
        Ok(self.results.browsed.take().filter(|(count, _)| *count == position).map(|(_, message)| message))
    }

    /// Settles all fetched messages, and waits until that is visible to other clients.
    ///
    /// # Errors
    /// A queue that receives firehose copies timed out.
    pub async fn settle_all(&mut self, disposition: Disposition) -> Result<(), ChannelError> {
        let settle = |channel: &mut Channel, context: &mut Context, results: &mut Results| match disposition {
            Disposition::Requeue | Disposition::Return => channel.recover(context, results),
            Disposition::Ack | Disposition::Reject | Disposition::Release | Disposition::Decline { .. } => {
                channel.settle_all(context, results, disposition)
            }
        };
        self.run(settle).await.map(drop)
    }

    /// Removes the ready messages of a queue.
    ///
    /// # Errors
    /// The queue timed out or was deleted, or see [`Channel::purge_queue`].
    pub async fn purge_queue(&mut self, queue: &str) -> Result<(), ChannelError> {
        self.run(|channel, context, _| channel.purge_queue(context, queue)).await.map(drop)
    }

    /// Deletes a queue.
    ///
    /// # Errors
    /// The queue timed out, the catalog is unavailable, or see [`Channel::delete_queue`].
    pub async fn delete_queue(&mut self, delete: Delete) -> Result<(), ChannelError> {
        self.run(|channel, context, results| channel.delete_queue(context, results, delete.clone())).await.map(drop)
    }

    async fn run(
        &mut self,
        mut start: impl FnMut(&mut Channel, &mut Context, &mut Results) -> Result<(), ChannelError>,
    ) -> Result<Results, ChannelError> {
        loop {
            self.context.refresh();
            let started = start(&mut self.channel, &mut self.context, &mut self.results);
            if !self.channel.must_repeat(&mut self.context, started.is_err()) {
                break started?;
            }
            self.complete().await?;
        }
        self.complete().await?;
        Ok(std::mem::take(&mut self.results))
    }

    /// Drives the channel until its operation has completed and all publishes, including firehose copies, are answered.
    async fn complete(&mut self) -> Result<(), ChannelError> {
        let Self { context, channel, results, timeout } = self;
        loop {
            if context.next_confirming_channel().is_some() {
                channel.send_confirms(context, results);
            }
            // There is no socket, so a browser's deliveries count as written immediately.
            context.written.end_turn(0..0);
            context.written.report(0, &mut context.batch);
            context.flush();
            if !channel.is_waiting() && !results.is_browsing && context.unconfirmed.messages == 0 {
                context.barrier_deadline = None;
                return Ok(());
            }
            let barrier = context.barrier_deadline;
            // A proposal has its own timeout, whose error explains more.
            let answer = match context.proposals.is_empty() {
                true => timeout_at(barrier.unwrap_or(Instant::now() + *timeout), context.next_answer()).await,
                false => Ok(context.next_answer().await),
            };
            match answer {
                Ok(Some(Answer::Queues(events))) => {
                    events.into_iter().try_for_each(|(_, event)| channel.on_event(context, results, event))?;
                }
                Ok(Some(Answer::Proposal(result))) => channel.on_proposal(context, results, result)?,
                Err(_) if barrier.is_some() => {
                    context.barrier_deadline = None;
                    channel.poll_barrier(context, results)?;
                }
                Ok(None) | Err(_) => return Err(ChannelError::QueueTimeout),
            }
        }
    }
}

impl Drop for RequestChannel {
    fn drop(&mut self) {
        self.channel.release(&mut self.context);
    }
}
