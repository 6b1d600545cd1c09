//! What the channels of one connection share.

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio::time::Instant;
use warren_amqp::Arguments;
use warren_broker::batch::Batch;
use warren_broker::direct::{Address, Inbox};
use warren_broker::history;
use warren_broker::operations::{Access, OperationError, Operations, Routes};
use warren_broker::ports::{Broker, ProposalError};
use warren_broker::tally::Tally;
use warren_catalog::{Command, Outcome, Owner};
use warren_queue_messages::ConsumerKey;
use warren_replication::message::Message;
use warren_replication::types::{Process, QueueId};

use super::AmqpServer;
use super::fault::Fault;
use super::firehose::Firehose;
use super::handshake::Capabilities;
use super::outbox::Outbox;
use super::registry::ConnectionSlot;

/// The connection, as its channels see it.
pub struct Context {
    /// The node's AMQP server.
    pub server: Arc<AmqpServer>,
    /// The current process of this node.
    pub process: Process,
    /// The connection's number, which is never reused within this process.
    pub connection: u64,
    /// The user and the vhost.
    pub access: Access,
    /// The connection's entry in the registry, which counts its channels.
    pub slot: ConnectionSlot,
    /// The counts of this turn.
    pub tally: Tally,
    /// What the client supports.
    pub capabilities: Capabilities,
    /// The negotiated size limit of frames, overhead included.
    pub frame_max: u32,
    /// Frames for the client.
    pub out: Outbox,
    /// Requests to queues.
    pub batch: Batch,
    /// The cached routes of publishes.
    pub routes: Routes,
    /// Direct replies from this connection to requesters.
    pub replies: Vec<(Address, Message)>,
    /// Direct replies for this connection's own requesters, once there are any.
    pub inbox: Option<Inbox>,
    /// Commands that the cluster has not answered yet.
    pub proposals: JoinSet<Agreed>,
    /// Publishes of all channels that queues have not answered yet.
    pub unanswered: Unanswered,
    /// Octets of commands that wait for an earlier one of their channel.
    pub deferred: usize,
    /// Whether this connection publishes. Alarms only hold back those that do.
    pub publishes: bool,
    /// Whether it has exclusive queues, or may have some soon.
    pub owns_queues: bool,
    /// When all waits for queues end in any case ([`crate::channel::barrier`]).
    pub barriers_until: Option<Instant>,
    /// When to check the consumer timeouts of the channels, if one of them cannot wait for a tick.
    pub next_check: Option<Instant>,
    /// The connection is ending, and its exclusive queues are about to be deleted.
    pub is_ending: bool,
    /// Channels that have confirms to send at the end of the turn.
    pub confirming: Vec<u16>,
    /// The first sequence number of the next channel. It is above all that were used before, so
    /// that late answers to an earlier channel with the same number do not match.
    pub first_sequence: u64,
    /// Set while the virtual host is traced.
    pub firehose: Option<Box<Firehose>>,
    /// How many channels have been opened.
    pub opened: u32,
    /// The number of the last proposal.
    pub last_proposal: u64,
}

/// Publishes that wait for queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unanswered {
    /// Their number.
    pub messages: usize,
    /// Their size in octets.
    pub bytes: usize,
}

/// The answer to a proposal.
#[derive(Debug)]
pub struct Agreed {
    /// The channel that proposed.
    pub channel: u16,
    /// The proposal's number.
    pub proposal: u64,
    /// The cluster's answer.
    pub result: Result<Outcome, ProposalError>,
}

impl Context {
    /// The node's broker.
    #[must_use]
    pub fn broker(&self) -> &dyn Broker {
        &*self.server.broker
    }

    /// Whether a queue still exists.
    pub(crate) fn has_queue(&self, queue: QueueId) -> bool {
        self.broker().catalog().queue(queue).is_some()
    }

    /// Runs an operation on exchanges, queues or bindings as this connection's user.
    ///
    /// # Errors
    /// The operation is refused, which closes the channel.
    pub fn operate<T>(&self, operation: impl FnOnce(Operations<'_>) -> Result<T, OperationError>) -> Result<T, Fault> {
        let catalog = self.broker().catalog();
        Ok(operation(Operations { catalog: &catalog, access: &self.access, owner: self.owner() })?)
    }

    /// This connection as the owner of exclusive queues.
    #[must_use]
    pub fn owner(&self) -> Owner {
        Owner { process: self.process, connection: self.connection }
    }

    /// The next number for a consumer, a get or a request.
    pub fn next_number(&self) -> u64 {
        self.server.next_number()
    }

    /// The key of a consumer or get of this connection.
    #[must_use]
    pub fn consumer_key(&self, channel: u16, number: u64) -> ConsumerKey {
        ConsumerKey { process: self.process, connection: self.connection, channel, number }
    }

    /// Sends a method, unless the client wants no answer (`no-wait`).
    pub fn reply<M: Arguments>(&mut self, channel: u16, nowait: bool, method: &M) {
        if !nowait {
            self.out.frames.arguments(channel, method);
        }
    }

    /// Proposes a command to the cluster. The answer comes as [`Agreed`] with the returned number.
    pub fn propose(&mut self, channel: u16, command: Command) -> u64 {
        let answer = history::propose(&self.server.broker, &self.access.user, command);
        self.expect(channel, answer)
    }

    /// Waits for an answer in the same way as for that to a proposal.
    pub fn expect(
        &mut self,
        channel: u16,
        answer: impl Future<Output = Result<Outcome, ProposalError>> + Send + 'static,
    ) -> u64 {
        self.last_proposal += 1;
        let proposal = self.last_proposal;
        self.proposals.spawn(async move { Agreed { channel, proposal, result: answer.await } });
        proposal
    }
}
