//! Subscribers: a stream's leader counts them as consumers, and elects one active member in each of their groups.

use std::task::{Context as TaskContext, Poll};

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;
use warren_queue_messages::{ConsumerKey, ConsumerSpec, ReadFrom, Reading};
use warren_shard::step::{Local, ToChannel};

use super::{Stream, StreamError, Verb};
use crate::context::Context;
use crate::report::SubscriptionReport;

/// A consumer that is attached to a stream until it is dropped. It reads with a [`Reader`](super::Reader).
pub struct Subscriber {
    stream: Stream,
    key: ConsumerKey,
    /// The module `port` explains what bounds this channel.
    events: mpsc::UnboundedReceiver<ToChannel>,
}

impl Stream {
    /// Attaches a consumer. Unless `group` is empty, the consumer is a member of that group, of which at most one is
    /// active in the cluster. `partition` is the stream's position in its super stream, or 0; it selects the active member
    /// in the order of joining. Members and the active member survive a failover.
    ///
    /// # Errors
    /// The user may not read the stream, or the stream was deleted or is unavailable.
    pub async fn subscribe(&self, group: Bytes, partition: u32) -> Result<Subscriber, StreamError> {
        self.check(Verb::Read)?;
        let subscriber = Some(Box::new(warren_queue_messages::Subscriber { group, partition }));
        let reading = Some(Reading { from: ReadFrom::Next, unacked: 0, filter: None, subscriber });
        let (key, events) = self.port().attach(self.0.id, |key| ConsumerSpec { reading, ..ConsumerSpec::new(key) });
        let mut subscriber = Subscriber { stream: self.clone(), key, events };
        match timeout(self.0.streams.0.clients.settings.queue_timeout, subscriber.events.recv()).await {
            Ok(Some(ToChannel::Consuming { .. })) => Ok(subscriber),
            Ok(Some(_)) => Err(self.not_found()),
            Ok(None) | Err(_) => Err(StreamError::Unavailable),
        }
    }
}

impl Subscriber {
    /// The next activation (true) or deactivation (false) of a group's member; `None` if the stream was deleted. A member
    /// starts inactive. After a deactivation it must discard what it has fetched, and call [`Self::step_down`].
    pub fn poll_activity(&mut self, cx: &mut TaskContext<'_>) -> Poll<Option<bool>> {
        self.events.poll_recv(cx).map(|event| match event {
            Some(ToChannel::Activity { is_active, .. }) => Some(is_active),
            _ => None,
        })
    }

    /// Confirms a deactivation, so that the next member can be activated.
    pub fn step_down(&self) {
        self.stream.0.streams.0.clients.broker.submit(vec![(self.stream.id(), Local::Acknowledged(self.key, 0))]);
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.stream.port().detach(self.stream.id(), self.key);
    }
}

impl Context {
    /// Counts a new subscription and publishes its event.
    pub fn on_subscribed(&mut self, subscription: &SubscriptionReport) {
        self.counters.consumers += 1;
        if let Some(events) = self.events() {
            events.subscription_created(subscription);
        }
    }

    /// Counts the end of a subscription and publishes its event.
    pub fn on_unsubscribed(&mut self, subscription: &SubscriptionReport) {
        self.counters.consumers_closed += 1;
        if let Some(events) = self.events() {
            events.consumer_deleted(0, &subscription.stream, &subscription.tag());
        }
    }
}
