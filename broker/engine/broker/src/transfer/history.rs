//! Replays the history of an `x-recent-history` exchange to the destination of a new binding. The
//! binding is created first, so a message that is published meanwhile can arrive twice, and ahead of
//! older messages.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use warren_catalog::{Bind, Command, DestinationName, history};
use warren_convert::{Metadata, mqtt};
use warren_message::Message;
use warren_queue_messages::ReadFrom;
use warren_types::{Offset, QueueId};

use crate::delivery::mqtt::Outbox;
use crate::ports::{Addressed, Broker, Proposal, ProposalError};
use crate::transfer::local_channel::{Gone, LocalChannel};

/// The maximum number of messages that are replayed at a time. The stream's delivery window limits their size.
const BATCH: u32 = 256;
/// The timeout for a request to the history's stream. It covers a failover.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Proposes a client's command. A binding to a recent-history exchange completes when the destination has received the
/// history.
pub fn propose(broker: &Arc<dyn Broker>, by: &str, command: Command) -> Proposal {
    let replay = if let Command::Bind(bind) = &command { Replay::of(broker, bind) } else { None };
    let proposal = broker.propose(by, command);
    let Some(replay) = replay else { return proposal };
    // The binding outlives a client that disconnects, so the replay has its own task.
    let task = tokio::spawn(warren_tasks::inherited(async move {
        let outcome = proposal.await?;
        match replay.run().await {
            Ok(()) | Err(Stopped::Deleted) => Ok(outcome),
            Err(Stopped::Timeout) => Err(ProposalError::Unavailable(format!(
                "the binding was created, but the history of exchange '{}' is unavailable",
                replay.bind.exchange
            ))),
        }
    }));
    Box::pin(async move { task.await.unwrap_or_else(|error| Err(ProposalError::Unavailable(error.to_string()))) })
}

/// Why a replay is incomplete.
enum Stopped {
    Deleted,
    Timeout,
}

struct Replay {
    broker: Arc<dyn Broker>,
    bind: Bind,
    stream: QueueId,
    length: u64,
}

impl Replay {
    /// Returns `None` if the source has no history, or if the binding comes from a link, which rebinds on every
    /// connection.
    fn of(broker: &Arc<dyn Broker>, bind: &Bind) -> Option<Self> {
        if bind.arguments.contains_key(warren_catalog::links::BOUND_FROM) {
            return None;
        }
        let catalog = broker.catalog();
        let source = catalog.exchange(&bind.vhost, &bind.exchange).ok()?;
        let stream = source.history()?;
        let length = history::length(&source.arguments);
        Some(Self { broker: Arc::clone(broker), bind: bind.clone(), stream, length })
    }

    async fn run(&self) -> Result<(), Stopped> {
        let mut channel = LocalChannel::open(Arc::clone(&self.broker));
        if with_timeout(channel.count(self.stream)).await? == 0 {
            return Ok(());
        }
        let newest = with_timeout(channel.read(self.stream, ReadFrom::Last, 1)).await?;
        let end = newest.last().map_or(0, |(offset, _)| offset.0 + 1);
        let mut next = end.saturating_sub(self.length);
        loop {
            let messages = with_timeout(channel.read(self.stream, ReadFrom::Offset(Offset(next)), BATCH)).await?;
            next = messages.last().map_or(end, |(offset, _)| offset.0 + 1);
            let messages = messages.into_iter().filter(|(offset, _)| offset.0 < end);
            let mut outbox = Outbox::default();
            let publishes: Vec<_> = messages.map(|(_, message)| (self.route(&message, &mut outbox), message)).collect();
            self.broker.routing().subscribers().publish_now(outbox);
            // A full queue refuses replayed messages like any others.
            channel.publish_each(publishes).await;
            if next >= end {
                return Ok(());
            }
            // The first batch ignores an alarm, because consumers must bind before they can relieve it.
            let _ = self.broker.blocked().wait_for(Option::is_none).await;
        }
    }

    /// The target queues of a message. It is added to the outbox if it has direct subscribers.
    fn route(&self, message: &Message, outbox: &mut Outbox) -> Vec<QueueId> {
        let (exchange, key) = match &self.bind.destination {
            DestinationName::Queue(queue) => ("", queue.as_str()),
            DestinationName::Exchange(exchange) => {
                (exchange.as_str(), std::str::from_utf8(&message.routing_key).unwrap_or_default())
            }
        };
        let metadata = Metadata::of(message);
        let addressed = Addressed { keys: &[key], topic: mqtt::topic_of(message), metadata: metadata.as_ref() };
        let route = self.broker.routing().route_message(&self.bind.vhost, exchange, addressed).unwrap_or_default();
        outbox.push(route.audience, message);
        // Exchanges can be bound in a cycle.
        route.queues.into_iter().filter(|target| *target != self.stream).collect()
    }
}

async fn with_timeout<T>(request: impl Future<Output = Result<T, Gone>>) -> Result<T, Stopped> {
    timeout(READ_TIMEOUT, request).await.map_err(|_| Stopped::Timeout)?.map_err(|Gone| Stopped::Deleted)
}
