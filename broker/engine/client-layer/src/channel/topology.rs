//! Declares, binds, purges and deletes. A request that changes nothing is answered from this node's copy of the catalog.

use warren_broker::delivery::direct::Address;
use warren_broker::operations::{Change, OperationError, Operations, Present};
use warren_broker::ports::ProposalError;
use warren_catalog::{Arguments, Command, DeclareQueue, Outcome, Refusal, State, Verb};
use warren_queue_messages::Closing;
use warren_shard::step::Local;
use warren_types::{Epoch, QueueId, Version};

use super::barrier::can_transfer_dead_letters;
use super::consume::unique_name;
use super::{Channel, Pending, Reply, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// A request to declare a queue.
#[derive(Clone, Debug, Default)]
pub struct Declare {
    /// The queue's name. The node generates a name if this is empty.
    pub name: String,
    /// Only check that the queue exists. The fields below are ignored.
    pub passive: bool,
    /// Whether the queue is durable.
    pub durable: bool,
    /// Whether the queue belongs to this connection and is deleted with it.
    pub exclusive: bool,
    /// Whether the queue is deleted with its last consumer.
    pub auto_delete: bool,
    /// The queue's arguments.
    pub arguments: Arguments,
}

impl Declare {
    /// The catalog command that declares the queue under this name.
    #[must_use]
    pub fn command(&self, ctx: &Context, name: String) -> DeclareQueue {
        DeclareQueue {
            vhost: ctx.access.vhost.clone(),
            name,
            server_named: self.name.is_empty(),
            durable: self.durable,
            exclusive: self.exclusive,
            auto_delete: self.auto_delete,
            arguments: self.arguments.clone(),
            owner: ctx.owner(),
            live: Vec::new(),
        }
    }
}

/// A request to delete a queue.
#[derive(Clone, Debug, Default)]
pub struct Delete {
    /// The queue's name.
    pub name: String,
    /// Fail if the queue has consumers.
    pub if_unused: bool,
    /// Fail if the queue has messages.
    pub if_empty: bool,
    /// Whether the reply needs the number of deleted messages, which costs a request to the queue's leader.
    pub count_messages: bool,
}

/// A deletion in progress.
#[derive(Debug)]
pub(super) struct Deletion {
    queue: QueueId,
    request: Delete,
}

/// How an operation continues when the catalog has answered.
#[derive(Debug)]
pub(super) enum AfterProposal {
    /// A removal also succeeds if the object no longer exists.
    Changed {
        is_removal: bool,
    },
    QueueDeclared {
        name: String,
        request: Box<Declare>,
    },
    /// An authorization backend has answered, or the wait for a lease has ended. The channel continues a declaration
    /// itself, so that a generated name stays the same. The protocol repeats any other operation.
    Authorized(Option<(String, Box<Declare>)>),
    /// An address of direct reply-to was declared.
    AddressFound(String),
    QueueDeleted {
        deletion: Deletion,
        messages: u64,
    },
}

/// How an operation continues when a queue has reported its size.
#[derive(Debug)]
pub(super) enum AfterCount {
    Declared { name: String, request: Box<Declare> },
    Delete(Deletion),
}

/// The request to a queue's leader that precedes its deletion.
enum LeaderRequest {
    Count,
    Close,
}

impl LeaderRequest {
    /// Returns `None` if the deletion does not involve the leader.
    fn before(delete: &Delete, queue: QueueId, catalog: &State) -> Option<Self> {
        if delete.if_unused || delete.if_empty || can_transfer_dead_letters(catalog, queue) {
            return Some(Self::Close);
        }
        let assignments = || catalog.partitions(queue).map(|(_, partition)| &partition.assignment);
        if !delete.count_messages || assignments().any(|assignment| assignment.leader.is_none()) {
            return None;
        }
        // Below `min-in-sync`, an automatic deletion may be waiting for transfers. The leader then answers no count.
        Some(if assignments().any(|assignment| assignment.is_short()) { Self::Close } else { Self::Count })
    }
}

impl Channel {
    /// Declares, deletes, binds or unbinds with one of the [`Operations`], and replies [`Reply::Done`] when all nodes
    /// have applied the change.
    ///
    /// # Errors
    /// The operation's error, or the catalog's refusal.
    pub fn change_topology(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        operation: impl FnOnce(Operations<'_>) -> Result<Change, OperationError>,
    ) -> Result<(), ChannelError> {
        match ctx.operate(operation)? {
            Some(command) => {
                let is_removal = matches!(command, Command::DeleteExchange { .. } | Command::Unbind(_));
                self.propose(ctx, command, AfterProposal::Changed { is_removal });
            }
            None => {
                ctx.require_lease()?;
                sink.reply(Reply::Done);
            }
        }
        Ok(())
    }

    /// Declares a queue, and replies [`Reply::QueueDeclared`].
    ///
    /// # Errors
    /// The declaration is invalid or not permitted, or conflicts with the existing queue.
    pub fn declare_queue(&mut self, ctx: &mut Context, request: Declare) -> Result<(), ChannelError> {
        if Address::is_reserved(&request.name) {
            self.declare_address(ctx, request.name);
            return Ok(());
        }
        let request = Box::new(request);
        if request.passive {
            let queue = ctx.operate(|operations| {
                operations.check_passive(&operations.access.queue(&request.name))?;
                operations.queue(&request.name, None)
            })?;
            ctx.await_current_names()?;
            self.count_messages(ctx, queue, AfterCount::Declared { name: request.name.clone(), request });
            return Ok(());
        }
        let name = if request.name.is_empty() { unique_name("amq.gen") } else { request.name.clone() };
        self.count(ctx, |counters| counters.queues_declared += 1);
        self.declare_named(ctx, name, request)
    }

    fn declare_named(&mut self, ctx: &mut Context, name: String, request: Box<Declare>) -> Result<(), ChannelError> {
        let command = request.command(ctx, name.clone());
        let present = match ctx.operate(|operations| operations.declare_queue(command)) {
            Ok(present) => present,
            Err(error) => {
                let is_waiting = self.wait_for_backend(ctx, AfterProposal::Authorized(Some((name, request))));
                return if is_waiting { Ok(()) } else { Err(error.into()) };
            }
        };
        self.authorization_waits = 0;
        match present {
            Present::Queue(queue, name) => self.count_messages(ctx, queue, AfterCount::Declared { name, request }),
            Present::No(command) => {
                ctx.owns_queues |= request.exclusive;
                let then = AfterProposal::QueueDeclared { name: command.name.clone(), request };
                let command = DeclareQueue { live: ctx.broker().live(), ..*command };
                self.propose(ctx, Command::DeclareQueue(command), then);
            }
        }
        Ok(())
    }

    /// Deletes a queue, and replies [`Reply::QueueDeleted`]. As in RabbitMQ, deleting a missing queue succeeds.
    ///
    /// # Errors
    /// The deletion is not permitted, or one of its conditions does not hold.
    pub fn delete_queue(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        request: Delete,
    ) -> Result<(), ChannelError> {
        let found = ctx.operate(|operations| {
            let queue = operations.queue(&request.name, Some(Verb::Configure))?;
            Ok((queue, LeaderRequest::before(&request, queue, operations.catalog)))
        });
        let (queue, leader_request) = match found {
            Err(error) if error.is_not_found() => {
                ctx.require_lease()?;
                sink.reply(Reply::QueueDeleted(0));
                return Ok(());
            }
            found => found?,
        };
        ctx.await_current_names()?;
        let deletion = Deletion { queue, request };
        match leader_request {
            Some(LeaderRequest::Close) => self.close_queue(ctx, deletion),
            Some(LeaderRequest::Count) => self.count_messages(ctx, queue, AfterCount::Delete(deletion)),
            None => self.propose_deletion(ctx, deletion, None, 0),
        }
        Ok(())
    }

    /// Removes the ready messages of a queue, and replies [`Reply::Purged`].
    ///
    /// # Errors
    /// The queue does not exist, is a stream, or may not be read.
    pub fn purge_queue(&mut self, ctx: &mut Context, name: &str) -> Result<(), ChannelError> {
        let queue = ctx.operate(|operations| operations.queue_to_take_from(name, "queue.purge"))?;
        ctx.await_current_names()?;
        let request = ctx.clients.next_request_id();
        self.pending = Some(Pending::Purge { request, queue: name.to_owned() });
        ctx.batch.push(queue, Local::Purge { connection: ctx.info.id, channel: self.number, request });
        Ok(())
    }

    fn count_messages(&mut self, ctx: &mut Context, queue: QueueId, then: AfterCount) {
        let request = ctx.clients.next_request_id();
        self.pending = Some(Pending::Count { request, then });
        ctx.batch.push(queue, Local::Count { connection: ctx.info.id, channel: self.number, request });
    }

    pub(super) fn on_counted(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        request: u64,
        messages: u64,
        consumers: u32,
    ) {
        let Some(Pending::Count { then, .. }) = self.take_request(request) else { return };
        match then {
            AfterCount::Declared { name, .. } => sink.reply(Reply::QueueDeclared { name: &name, messages, consumers }),
            AfterCount::Delete(deletion) => self.propose_deletion(ctx, deletion, None, messages),
        }
    }

    /// Asks the leader to finish its transfers and check the conditions of a deletion. If they hold, the leader closes the
    /// queue, so that they still hold when the catalog deletes it.
    fn close_queue(&mut self, ctx: &mut Context, deletion: Deletion) {
        let request = ctx.clients.next_request_id();
        let connection = ctx.info.id;
        let channel = self.number;
        let Delete { if_unused, if_empty, .. } = deletion.request;
        ctx.batch.push(deletion.queue, Local::Close { connection, channel, request, if_unused, if_empty });
        self.pending = Some(Pending::CloseQueue { request, deletion });
    }

    pub(super) fn on_queue_closed(
        &mut self,
        ctx: &mut Context,
        request: u64,
        closing: Closing,
    ) -> Result<(), ChannelError> {
        let Some(Pending::CloseQueue { deletion, .. }) = self.take_request(request) else { return Ok(()) };
        let resource = ctx.access.queue(&deletion.request.name);
        match closing {
            Closing::InUse => return Err(Refusal::InUse(resource).into()),
            Closing::NotEmpty => return Err(ChannelError::NotEmpty(resource)),
            Closing::Closed { at, messages } => self.propose_deletion(ctx, deletion, Some(at), messages),
        }
        Ok(())
    }

    fn propose_deletion(
        &mut self,
        ctx: &mut Context,
        deletion: Deletion,
        compared: Option<(Epoch, Version)>,
        messages: u64,
    ) {
        let command = Command::DeleteQueue { queue: deletion.queue, compared };
        self.propose(ctx, command, AfterProposal::QueueDeleted { deletion, messages });
    }

    fn propose(&mut self, ctx: &mut Context, command: Command, then: AfterProposal) {
        let proposal = ctx.propose(self.number, command);
        self.pending = Some(Pending::Proposal { proposal, then });
    }

    pub(super) fn after_proposal(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        then: AfterProposal,
        result: Result<Outcome, ProposalError>,
    ) -> Result<(), ChannelError> {
        match (then, result) {
            // The queue's assignment changed after its leader had checked the conditions, so check them again.
            (AfterProposal::QueueDeleted { deletion, .. }, Err(ProposalError::Refused(Refusal::Stale(_)))) => {
                self.close_queue(ctx, deletion);
            }
            (AfterProposal::Changed { is_removal: true }, Err(ProposalError::Refused(Refusal::NotFound(_))))
            | (AfterProposal::Changed { .. }, Ok(_)) => sink.reply(Reply::Done),
            (_, Err(error)) => return Err(error.into()),
            (AfterProposal::Authorized(None), Ok(_)) => {}
            (AfterProposal::Authorized(Some((name, request))), Ok(_)) => self.declare_named(ctx, name, request)?,
            (AfterProposal::AddressFound(name), Ok(_)) => {
                sink.reply(Reply::QueueDeclared { name: &name, messages: 0, consumers: 1 });
            }
            (AfterProposal::QueueDeclared { name, request }, Ok(Outcome::Queue { queue, created: false })) => {
                self.count_messages(ctx, queue, AfterCount::Declared { name, request });
            }
            (AfterProposal::QueueDeclared { name, .. }, Ok(_)) => {
                self.count(ctx, |counters| counters.queues_created += 1);
                sink.reply(Reply::QueueDeclared { name: &name, messages: 0, consumers: 0 });
            }
            (AfterProposal::QueueDeleted { messages, .. }, Ok(_)) => {
                // The churn statistics cover connections only.
                let is_connection = ctx.registration.is_some();
                self.count(ctx, |counters| counters.queues_deleted += u64::from(is_connection));
                sink.reply(Reply::QueueDeleted(messages));
                for consumer in std::mem::take(&mut self.cancelled) {
                    self.on_cancelled(ctx, sink, consumer);
                }
            }
        }
        Ok(())
    }

    /// Whether the channel is deleting this consumer's queue.
    pub(super) fn is_deleting_queue_of(&self, consumer: u64) -> bool {
        let Some(Pending::Proposal { then: AfterProposal::QueueDeleted { deletion, .. }, .. }) = &self.pending else {
            return false;
        };
        self.consumers.get(&consumer).is_some_and(|consumer| consumer.queue == deletion.queue)
    }

    /// Handles the answer that the queue of a request no longer exists.
    pub(super) fn on_queue_deleted(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        request: u64,
    ) -> Result<(), ChannelError> {
        let name = match self.take_request(request) {
            Some(Pending::Get { queue, .. } | Pending::Purge { queue, .. }) => queue,
            Some(Pending::Attach { consumer }) => {
                self.remove_consumer(ctx, consumer).map(|consumer| consumer.queue_name).unwrap_or_default()
            }
            Some(Pending::Count { then: AfterCount::Declared { name, request }, .. }) if request.passive => name,
            // A queue that is being deleted does not answer until it is gone. The declaration then creates a new one.
            Some(Pending::Count { then: AfterCount::Declared { request, .. }, .. }) => {
                return self.declare_queue(ctx, *request);
            }
            Some(Pending::Count { then: AfterCount::Delete(_), .. } | Pending::CloseQueue { .. }) => {
                sink.reply(Reply::QueueDeleted(0));
                return Ok(());
            }
            _ => return Ok(()),
        };
        Err(ChannelError::QueueDeleted(ctx.access.queue(&name)))
    }
}
