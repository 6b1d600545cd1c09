//! A shard's mailbox. The channel is unbounded, but its contents are bounded: publishes and settlements by their
//! connection's budget, a peer's messages by that peer's window, and disk completions by the shard's own requests. All
//! other items are a few small inputs from membership.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use warren_queue_messages::QueueMessage;
use warren_shard::Shard;
use warren_shard::step::{Input, QueueStatus};
use warren_types::{NodeId, Process, QueueId};

use super::reader::Completed;
use crate::peer::LinkHandle;
use crate::ports::Events;

/// An item in a shard's mailbox.
pub(super) enum Mail {
    /// A single input.
    Input(Input),
    /// The inputs for this shard from one read of a connection.
    Inputs(Vec<Input>),
    /// Messages from a peer, and their share of its window.
    Peer(Process, Vec<(QueueId, QueueMessage)>, Arc<OwnedSemaphorePermit>),
    /// The result of a read of the log.
    Read(Box<Completed>),
    /// The link to a process is up.
    LinkUp(Process, LinkHandle),
    /// The link to a node broke.
    LinkDown(NodeId),
    /// Where to send the events of a connection.
    Register(u64, Events),
    /// The connection has ended.
    Unregister(u64),
    /// A request for the status of these queues, or of all.
    Status(Option<Vec<QueueId>>, oneshot::Sender<Vec<QueueStatus>>),
    /// Runs a closure on the shard, after all earlier items have taken effect.
    Inspect(Box<dyn FnOnce(&mut Shard) + Send>),
    /// Stops the task.
    Stop,
}

/// The sending end of a shard's mailbox.
#[derive(Clone)]
pub(super) struct Mailbox {
    sender: mpsc::UnboundedSender<Mail>,
}

impl Mailbox {
    pub(super) fn new() -> (Self, mpsc::UnboundedReceiver<Mail>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self { sender }, receiver)
    }

    /// Adds an item without blocking. The item is dropped if the shard has stopped.
    pub(super) fn put(&self, mail: Mail) {
        let _ = self.sender.send(mail);
    }

    /// Runs a query on the shard; `None` if it has stopped. The request is sent before the future is
    /// polled.
    pub(super) fn inspect<T, F>(&self, query: F) -> impl Future<Output = Option<T>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut Shard) -> Option<T> + Send + 'static,
    {
        let (answer, answered) = oneshot::channel();
        self.put(Mail::Inspect(Box::new(|shard| drop(answer.send(query(shard))))));
        async { answered.await.ok()? }
    }

    pub(super) async fn closed(&self) {
        self.sender.closed().await;
    }
}
