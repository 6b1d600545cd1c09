//! One channel and its client's commands, in order. A channel is plain state within its
//! connection's task; `connection` passes it frames, events and answers.
//!
//! - `content.rs` assembles commands from frames; `publish.rs` sends messages to
//!   queues; `confirms.rs` returns the answers
//! - `consume.rs` handles consumers, gets and deliveries; `unacked.rs` and `settle.rs` what clients
//!   hold and acknowledge
//! - `prefetch.rs` applies `basic.qos`; `shares.rs` divides a channel-wide prefetch among consumers
//! - `barrier.rs` makes sure that something is done before the answer says so; `patience.rs` limits
//!   how long commands and deliveries may take
//! - `reply.rs` handles direct reply-to; `orders.rs` publishes that change delayed messages
//! - `streams.rs` handles what is different for streams
//! - `topology.rs` declares and deletes exchanges, queues and bindings
//! - `tx.rs` keeps publishes and acknowledgements of transactions until the commit
//! - `used.rs` remembers the queues to tell when the channel closes
//!
//! A command may have to wait for the catalog or for a queue's answer. It then sets
//! [`Channel::waiting`], and all later commands of this channel are deferred until it is done.
//! Other channels go on. Deferred commands count against the connection's budget.

use std::collections::VecDeque;

use rustc_hash::{FxHashMap, FxHashSet};
use warren_amqp::{Arguments as _, Method, MethodId, Payload, ShortStr, access, basic, channel, confirm};
use warren_broker::clients::{ChannelReport, ConsumerReport};
use warren_broker::operations::Publisher;
use warren_broker::tally::Tally;
use warren_replication::types::{Offset, QueueId, Session};
use warren_shard::step::{Local, ToChannel};

use crate::connection::context::{Agreed, Context};
use crate::connection::fault::Fault;

pub(crate) mod barrier;
pub mod confirms;
pub mod consume;
pub mod content;
mod orders;
mod patience;
mod prefetch;
pub mod publish;
mod reply;
pub mod settle;
mod shares;
pub mod streams;
pub mod topology;
mod tx;
pub mod unacked;
mod used;

use barrier::{Barrier, Left};
use confirms::{Answer, ConfirmBook};
use consume::{Cancelling, Consumer, Parked};
use content::{Command, Incoming};
use orders::Orders;
use patience::Patience;
use reply::Requester;
use shares::Shares;
use topology::{AfterAgreement, AfterCount, Deletion};
use tx::{Commit, Transaction};
use unacked::Unacked;
use used::UsedQueues;

/// An open channel.
pub struct Channel {
    number: u16,
    session: Session,
    /// The first number of a consumer, get or request since the channel was opened.
    first_number: u64,
    incoming: Incoming,
    confirms: ConfirmBook,
    orders: Orders,
    /// Whether the connection has been told that confirms are due.
    is_confirming: bool,
    unacked: Unacked,
    /// After `tx.select`: what the next commit will do.
    transaction: Option<Box<Transaction>>,
    consumers: FxHashMap<u64, Consumer>,
    tags: FxHashMap<ShortStr, u64>,
    /// Consumers of the queue that the client is deleting. They are cancelled after the answer.
    cancelled: Vec<u64>,
    /// Whether a consumer has asked for the origin of its messages.
    says_origins: bool,
    /// The channel's consumer of direct replies.
    requester: Option<Requester>,
    /// The prefetch of consumers that are still to come (`basic.qos`).
    prefetch: u32,
    /// The prefetch of the whole channel (`basic.qos` with `global`); 0 means no limit.
    channel_prefetch: u32,
    /// Set while `channel_prefetch` is not 0.
    shares: Option<Box<Shares>>,
    /// Deliveries that exceed `channel_prefetch`. The delivery windows bound them.
    parked: VecDeque<Parked>,
    /// The streams that the channel consumes from, with their names for error texts.
    streams: FxHashMap<QueueId, String>,
    /// A buffer for properties whose headers are changed.
    scratch: bytes::BytesMut,
    /// The last declared queue: an empty queue name means this one.
    last_queue: String,
    queues: UsedQueues,
    publisher: Publisher,
    waiting: Option<Waiting>,
    patience: Patience,
    /// The last method that was executed, for error texts.
    method: MethodId,
    deferred: VecDeque<Command>,
    /// The client has closed it.
    is_closed: bool,
    /// What its client has done.
    tally: Tally,
}

/// What the channel's next command is waiting for.
#[derive(Debug)]
pub(crate) enum Waiting {
    Agreement {
        proposal: u64,
        then: AfterAgreement,
    },
    Attach {
        consumer: u64,
        nowait: bool,
    },
    Get {
        get: u64,
        no_ack: bool,
        queue: String,
    },
    Purge {
        request: u64,
        nowait: bool,
        queue: String,
    },
    Count {
        request: u64,
        then: AfterCount,
    },
    Close {
        request: u64,
        deletion: Deletion,
    },
    /// The publishes and returns of a commit.
    Commit(Box<Commit>),
    Cancel {
        cancelling: Cancelling,
        barrier: Barrier,
    },
    /// `basic.recover-ok`, if it is wanted.
    Recover {
        wants_answer: bool,
        barrier: Barrier,
    },
}

impl Waiting {
    /// The queues that have to process everything sent to them first.
    fn barrier(&mut self) -> Option<&mut Barrier> {
        match self {
            Self::Commit(commit) => Some(&mut commit.barrier),
            Self::Cancel { barrier, .. } | Self::Recover { barrier, .. } => Some(barrier),
            _ => None,
        }
    }
}

impl Channel {
    /// Opens a channel.
    pub fn open(ctx: &mut Context, number: u16) -> Self {
        ctx.opened += 1;
        ctx.tally.channels += 1;
        let session =
            Session { process: ctx.process, connection: ctx.connection, channel: number, opened: ctx.opened - 1 };
        Self {
            number,
            session,
            first_number: ctx.next_number(),
            incoming: Incoming::default(),
            confirms: ConfirmBook::new(ctx.first_sequence),
            orders: Orders::default(),
            is_confirming: false,
            unacked: Unacked::default(),
            transaction: None,
            consumers: FxHashMap::default(),
            tags: FxHashMap::default(),
            cancelled: Vec::new(),
            says_origins: false,
            requester: None,
            prefetch: 0,
            channel_prefetch: 0,
            shares: None,
            parked: VecDeque::new(),
            streams: FxHashMap::default(),
            scratch: bytes::BytesMut::new(),
            last_queue: String::new(),
            queues: UsedQueues::default(),
            publisher: Publisher::default(),
            waiting: None,
            patience: Patience::default(),
            method: MethodId::default(),
            deferred: VecDeque::new(),
            is_closed: false,
            tally: Tally::default(),
        }
    }

    /// The channel as it is now, for operators.
    pub(crate) fn report(&self, ctx: &Context) -> ChannelReport {
        let timeout = |number: u64, queue| self.timeout(ctx, queue, Some(number));
        let mut consumers: Vec<ConsumerReport> = self
            .consumers
            .iter()
            .map(|(number, consumer)| consumer.report(*number, timeout(*number, consumer.queue())))
            .collect();
        consumers.sort_by_key(|consumer| consumer.number);
        ChannelReport {
            number: self.number,
            confirms: self.confirms.is_selected(),
            is_transactional: self.transaction.is_some(),
            prefetch: self.prefetch,
            channel_prefetch: self.channel_prefetch,
            unacked: self.unacked.len() as u64,
            unconfirmed: self.confirms.waiting() as u64,
            uncommitted: self.transaction.as_ref().map_or((0, 0), |transaction| transaction.counts()),
            tally: self.tally,
            consumers,
        }
    }

    /// Counts something for the channel and for the node.
    fn tell(&mut self, ctx: &mut Context, count: impl Fn(&mut Tally)) {
        count(&mut self.tally);
        count(&mut ctx.tally);
    }

    /// Handles a frame of this channel.
    ///
    /// # Errors
    /// What closes the channel or the connection.
    pub fn on_frame(&mut self, ctx: &mut Context, payload: Payload) -> Result<(), Fault> {
        let max_size = ctx.server.settings.max_message_size;
        let Some(command) = self.incoming.on_frame(payload, max_size)? else { return Ok(()) };
        if self.waiting.is_none() {
            return self.execute(ctx, command);
        }
        ctx.deferred += command.weight();
        self.deferred.push_back(command);
        Ok(())
    }

    /// Handles an event from a queue.
    ///
    /// # Errors
    /// What closes the channel or the connection.
    pub fn on_event(&mut self, ctx: &mut Context, event: ToChannel) -> Result<(), Fault> {
        let method = self.method;
        if let Some(barrier) = self.waiting.as_mut().and_then(Waiting::barrier) {
            barrier.on_event(ctx, self.number, &event);
        }
        match event {
            ToChannel::Confirmed(queue, ranges) => self.on_answered(ctx, queue, &ranges, true),
            ToChannel::Refused(queue, ranges) => self.on_answered(ctx, queue, &ranges, false),
            ToChannel::Missed(queue, ranges) => self.on_missed(ctx, queue, &ranges),
            ToChannel::Deliver { queue, consumer, offset, floor, redelivered, reservation, count, mut message } => {
                self.prepare(&mut message, count);
                if self.says_origins {
                    // Reserved messages are identified by their reservation's number (§4.9).
                    let place = reservation.map_or((offset, floor), |to| (Offset(to.number), Offset(to.floor)));
                    self.say_origin(&mut message, consumer, place);
                }
                self.on_delivery(ctx, consumer, Parked { consumer, queue, offset, redelivered, message });
                Ok(())
            }
            ToChannel::Read { queue, consumer, messages } => {
                self.on_read(ctx, queue, consumer, messages);
                Ok(())
            }
            ToChannel::Consuming { consumer, attached } => self.on_consuming(ctx, consumer, attached),
            ToChannel::Demand { consumer, limit, has_backlog } => {
                self.on_demand(ctx, consumer, limit, has_backlog);
                Ok(())
            }
            ToChannel::Cancelled { consumer } => {
                self.unacked.lose(consumer);
                if self.is_deleting_queue_of(consumer) {
                    self.cancelled.push(consumer);
                    Ok(())
                } else {
                    self.on_cancelled(ctx, consumer)
                }
            }
            ToChannel::Got { get, queue, count, mut found } => {
                if let Some((_, _, message, _)) = &mut found {
                    self.prepare(message, count);
                }
                self.on_got(ctx, get, queue, found)
            }
            ToChannel::Purged { request, messages } => self.on_purged(ctx, request, messages),
            ToChannel::Counted { request, ready, consumers } => self.on_counted(ctx, request, ready, consumers),
            ToChannel::Closed { request, closing } => self.on_closed(ctx, request, closing),
            ToChannel::Gone { request } => self.on_gone(ctx, request),
        }
        .and_then(|()| self.pass_barrier(ctx))
        .map_err(|fault| fault.in_method(method))?;
        self.resume(ctx)
    }

    /// Checks whether the channel has waited too long for a queue.
    ///
    /// # Errors
    /// What closes the channel or the connection.
    pub(crate) fn on_late_barrier(&mut self, ctx: &mut Context) -> Result<(), Fault> {
        let method = self.method;
        self.pass_barrier(ctx).map_err(|fault| fault.in_method(method))?;
        self.resume(ctx)
    }

    /// Continues a command whose queues have all answered.
    fn pass_barrier(&mut self, ctx: &mut Context) -> Result<(), Fault> {
        if self.waiting.as_mut().and_then(Waiting::barrier).is_none_or(|barrier| !barrier.is_over()) {
            return Ok(());
        }
        match self.waiting.take() {
            Some(Waiting::Commit(commit)) => self.go_on_committing(ctx, commit)?,
            Some(Waiting::Cancel { cancelling, .. }) => self.go_on_cancelling(ctx, cancelling),
            Some(Waiting::Recover { wants_answer, .. }) => {
                ctx.reply(self.number, !wants_answer, &basic::RecoverOk);
                self.release_parked(ctx);
            }
            other => self.waiting = other,
        }
        Ok(())
    }

    /// Handles the catalog's answer to a proposal.
    ///
    /// # Errors
    /// What closes the channel or the connection.
    pub fn on_agreed(&mut self, ctx: &mut Context, agreed: Agreed) -> Result<(), Fault> {
        let method = self.method;
        if let Some(barrier) = self.waiting.as_mut().and_then(Waiting::barrier) {
            barrier.on_agreed(ctx, self.number, &agreed);
        }
        match self.waiting.take() {
            Some(Waiting::Agreement { proposal, then }) if proposal == agreed.proposal => {
                self.after_agreement(ctx, then, agreed.result).map_err(|fault| fault.in_method(method))?;
            }
            other => self.waiting = other,
        }
        self.pass_barrier(ctx).map_err(|fault| fault.in_method(method))?;
        self.resume(ctx)
    }

    /// Whether some command is waiting.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Whether the client has closed it and nothing is left to do.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Closes the channel, for whatever reason. Its queues take back the messages that it holds.
    /// Returns the queues that others may look at to see whether they have done so.
    pub(crate) fn close(mut self, ctx: &mut Context) -> Vec<Left> {
        self.cancel_replies(ctx, None);
        ctx.slot.close_channel();
        ctx.slot.count_consumers(-(self.consumers.len() as i64));
        for consumer in self.consumers.values() {
            consumer.tell_gone(ctx, self.number);
        }
        ctx.tell_channel_closed(self.number);
        ctx.tally.channels_closed += 1;
        ctx.tally.publishers_gone += self.tally.publishers;
        ctx.unanswered.messages -= self.confirms.waiting();
        ctx.unanswered.bytes -= self.confirms.weight();
        ctx.deferred -= self.deferred.iter().map(Command::weight).sum::<usize>();
        ctx.first_sequence = ctx.first_sequence.max(self.confirms.next_sequence());
        let consumed: FxHashSet<QueueId> = self.consumers.values().map(Consumer::queue).collect();
        let publishes = self.confirms.waiting() > 0;
        let mut left = Vec::new();
        for (queue, taken_from) in self.queues.all() {
            ctx.batch.push(queue, Local::ChannelClosed { session: self.session });
            if publishes || taken_from {
                left.push(Left { queue, consumed: consumed.contains(&queue) });
            }
        }
        left
    }

    /// Sends all confirms that are due.
    pub fn send_confirms(&mut self, ctx: &mut Context) {
        self.is_confirming = false;
        let (confirmed, nacked) = self.confirms.due();
        self.tell(ctx, |tally| {
            tally.confirmed += confirmed;
            tally.nacked += nacked;
        });
        let (number, frames) = (self.number, &mut ctx.out.frames);
        self.confirms.answers(|answer| match answer {
            Answer::Ack { tag, multiple } => frames.ack(number, tag, multiple),
            Answer::Nack { tag } => frames.nack(number, tag, false, false),
        });
    }

    /// Runs the deferred commands, up to the next one that has to wait.
    fn resume(&mut self, ctx: &mut Context) -> Result<(), Fault> {
        while self.waiting.is_none() && !self.is_closed {
            let Some(command) = self.deferred.pop_front() else { break };
            ctx.deferred -= command.weight();
            self.execute(ctx, command)?;
        }
        Ok(())
    }

    fn execute(&mut self, ctx: &mut Context, command: Command) -> Result<(), Fault> {
        match command {
            Command::Publish(publish) => {
                self.publish(ctx, publish).map_err(|fault| fault.in_method(basic::Publish::ID))
            }
            Command::Method(method) => {
                let id = method.id();
                self.method = id;
                self.on_method(ctx, method).map_err(|fault| fault.in_method(id))
            }
        }
    }

    fn on_method(&mut self, ctx: &mut Context, method: Method) -> Result<(), Fault> {
        match method {
            Method::BasicAck(ack) => self.settle(ctx, ack.delivery_tag, ack.multiple, settle::Fate::Acked),
            Method::BasicNack(nack) => {
                self.settle(ctx, nack.delivery_tag, nack.multiple, settle::Fate::rejected(nack.requeue))
            }
            Method::BasicReject(reject) => {
                self.settle(ctx, reject.delivery_tag, false, settle::Fate::rejected(reject.requeue))
            }
            Method::BasicRecover(recover) => self.recover(ctx, recover.requeue, true),
            Method::BasicRecoverAsync(recover) => self.recover(ctx, recover.requeue, false),
            Method::BasicQos(qos) => self.qos(ctx, &qos),
            Method::BasicConsume(consume) => self.consume(ctx, consume),
            Method::BasicCancel(cancel) => self.cancel(ctx, &cancel),
            Method::BasicGet(get) => self.get(ctx, &get),
            Method::ExchangeDeclare(declare) => self.declare_exchange(ctx, &declare),
            Method::ExchangeDelete(delete) => self.delete_exchange(ctx, &delete),
            Method::ExchangeBind(bind) => self.bind_exchange(ctx, &bind),
            Method::ExchangeUnbind(unbind) => self.unbind_exchange(ctx, &unbind),
            Method::QueueDeclare(declare) => self.declare_queue(ctx, &declare),
            Method::QueueDelete(delete) => self.delete_queue(ctx, &delete),
            Method::QueueBind(bind) => self.bind_queue(ctx, &bind),
            Method::QueueUnbind(unbind) => self.unbind_queue(ctx, &unbind),
            Method::QueuePurge(purge) => self.purge_queue(ctx, &purge),
            Method::ConfirmSelect(_) if self.transaction.is_some() => {
                Err(Fault::precondition_failed("cannot switch from tx to confirm mode"))
            }
            Method::ConfirmSelect(select) => {
                self.confirms.select();
                ctx.reply(self.number, select.nowait, &confirm::SelectOk);
                Ok(())
            }
            Method::TxSelect(_) => self.select_transactions(ctx),
            Method::TxCommit(_) => self.commit(ctx),
            Method::TxRollback(_) => self.roll_back(ctx),
            Method::ChannelFlow(channel::Flow { active: true }) => {
                ctx.reply(self.number, false, &channel::FlowOk { active: true });
                Ok(())
            }
            Method::ChannelFlow(channel::Flow { active: false }) => Err(Fault::not_implemented("active=false")),
            Method::AccessRequest(_) => {
                ctx.reply(self.number, false, &access::RequestOk { ticket: 1 });
                Ok(())
            }
            Method::ChannelClose(_) => {
                self.is_closed = true;
                Ok(())
            }
            Method::ChannelOpen(_) => Err(Fault::channel_error("second 'channel.open' seen")),
            _ => Err(Fault::command_invalid("unimplemented method")),
        }
    }

    /// The queue that the client means by a name: an empty name is the last declared queue.
    fn queue_name<'a>(&'a self, name: &'a ShortStr) -> Result<&'a str, Fault> {
        match (name.as_str(), self.last_queue.as_str()) {
            ("", "") => Err(Fault::not_found("no previously declared queue")),
            ("", last) => Ok(last),
            (name, _) => Ok(name),
        }
    }
}
