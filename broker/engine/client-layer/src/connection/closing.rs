//! Closes a connection: returns its messages to their queues and deletes its exclusive queues.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use rustc_hash::FxHashMap;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{debug, warn};
use warren_broker::monitoring::events;
use warren_broker::ports::{Broker, ProposalError};
use warren_catalog::{Command, Owner};

use super::Connection;
use crate::channel::{Barrier, Channel, ClosingChannel};
use crate::context::{Answer, Context, ProposalResult};

/// The bounds of the exponential backoff between attempts to delete exclusive queues.
const MIN_RETRY: Duration = Duration::from_millis(200);
const MAX_RETRY: Duration = Duration::from_secs(5);
/// The channel number on the requests of the connection itself. Their answers are recognized by the request's number.
const NO_CHANNEL: u16 = 0;

/// A connection whose channels are closed. It stays in the registry until it is dropped.
pub struct ClosingConnection {
    context: Context,
    channels: FxHashMap<u16, ClosingChannel>,
    /// Waits for the dead letters of the exclusive queues.
    dead_letters: Barrier,
    /// The task that deletes the exclusive queues.
    cleanup: Option<JoinHandle<()>>,
}

impl Connection {
    /// Closes the connection with its `open` channels and those that are already `closing`.
    pub fn close(self, open: Vec<Channel>, mut closing: Vec<ClosingChannel>) -> ClosingConnection {
        let mut context = self.context;
        context.is_closing = true;
        context.stop_tracing();
        if let Some(streams) = &context.streams {
            streams.charge_until_confirmed();
        }
        closing.extend(open.into_iter().map(|channel| channel.close(&mut context)));
        let dead_letters = match context.owns_queues {
            true => Barrier::of_exclusive_queues(&mut context, NO_CHANNEL),
            false => Barrier::default(),
        };
        if let Some(events) = context.events() {
            events.connection_closed();
        }
        context.counters.connections_closed += 1;
        context.flush();
        let channels = closing.into_iter().map(|channel| (channel.number(), channel)).collect();
        let mut connection = ClosingConnection { context, channels, dead_letters, cleanup: None };
        // Barriers still need the results of pending proposals, so the cleanup cannot take them yet.
        if connection.context.proposals.is_empty() && connection.dead_letters.is_done() {
            connection.start_cleanup();
        }
        connection
    }
}

impl ClosingConnection {
    /// Waits until the queues have processed the closing of all channels, or the barriers time out.
    pub async fn wait_for_queues(&mut self) {
        let Self { context, channels, dead_letters, .. } = self;
        loop {
            channels.retain(|_, channel| !channel.is_closed());
            context.flush();
            // During an outage no answer would come, and the client must know before its queues are deleted elsewhere.
            if channels.is_empty() && dead_letters.is_done() || context.is_closed_by_outage {
                break;
            }
            let deadline = context.barrier_deadline.unwrap_or_else(Instant::now);
            match timeout_at(deadline, context.next_answer()).await {
                Ok(Some(Answer::Queues(events))) => {
                    for (number, event) in events {
                        dead_letters.on_event(context, NO_CHANNEL, &event);
                        if let Some(channel) = channels.get_mut(&number) {
                            channel.on_event(context, &event);
                        }
                    }
                }
                Ok(Some(Answer::Proposal(result))) => {
                    dead_letters.on_proposal(context, NO_CHANNEL, &result);
                    if let Some(channel) = channels.get_mut(&result.channel) {
                        channel.on_proposal(context, &result);
                    }
                }
                Ok(None) | Err(_) => break,
            }
        }
        self.start_cleanup();
    }

    /// Waits until the exclusive queues are deleted, for at most the close timeout. A protocol calls this after
    /// [`ClosingConnection::wait_for_queues`] and before it confirms the close to its client.
    pub async fn wait_for_cleanup(&mut self) {
        if let Some(cleanup) = self.cleanup.take().filter(|_| !self.context.is_closed_by_outage) {
            // After a timeout, the task continues in the background.
            let _ = timeout(self.context.settings().close_timeout, cleanup).await;
        }
    }

    fn start_cleanup(&mut self) {
        let context = &mut self.context;
        if std::mem::take(&mut context.owns_queues) {
            let broker = Arc::clone(&context.clients.broker);
            let proposals = std::mem::take(&mut context.proposals);
            self.cleanup = Some(tokio::spawn(warren_tasks::inherited(delete_exclusive_queues(
                broker,
                proposals,
                context.owner(),
            ))));
        }
    }
}

/// Deletes a connection's exclusive queues after its pending proposals, which may still create one. Retries until the
/// cluster agrees. If the process exits first, the queues are deleted when the node registers again.
async fn delete_exclusive_queues(broker: Arc<dyn Broker>, mut proposals: JoinSet<ProposalResult>, owner: Owner) {
    while proposals.join_next().await.is_some() {}
    for delay in
        ExponentialBuilder::new().with_min_delay(MIN_RETRY).with_max_delay(MAX_RETRY).without_max_times().build()
    {
        match broker.propose(events::BROKER, Command::DropOwned { owner }).await {
            Ok(_) => return,
            Err(ProposalError::Refused(refusal)) => {
                warn!(%refusal, "cannot delete the exclusive queues of a closed connection");
                return;
            }
            Err(ProposalError::Unavailable(why)) => {
                debug!(why, "cannot delete the exclusive queues of a closed connection yet");
                tokio::time::sleep(delay).await;
            }
        }
    }
}
