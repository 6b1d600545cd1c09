//! A channel: an ordered sequence of publishes, deliveries and other operations of one client. It does no I/O.
//!
//! Publishing and settling never wait. An operation that needs a queue or the catalog ends with one
//! [`Sink::reply`] or an error, either immediately or from a later call of [`Channel::on_event`],
//! [`Channel::on_proposal`] or [`Channel::poll_barrier`]. Until then [`Channel::is_waiting`] is true, and the protocol
//! must defer the channel's further operations. Deliveries, confirms and other channels continue meanwhile.
//!
//! A refused publish or topology change leaves the channel usable. After any other error, the protocol must close the
//! channel, unless [`Channel::must_repeat`] returns true.

mod authorization;
mod barrier;
mod closing;
mod consume;
mod credit;
mod deliver;
mod direct_reply;
mod intercept;
mod links;
mod positions;
mod prefetch;
mod publish;
mod revocation;
mod schedule_commands;
mod settle;
mod shared_transaction;
mod sink;
mod stream_consumers;
mod timeouts;
mod topology;
mod transaction;
mod unacked;

use bytes::BytesMut;
use rustc_hash::FxHashMap;
use warren_broker::delivery::parked::Parked;
use warren_broker::monitoring::counters::Counters;
use warren_broker::operations::PublishRouter;
use warren_broker::shard::used_queues::UsedQueues;
pub use warren_convert::view::Publish;
use warren_fields::ShortStr;
use warren_shard::shares::Shares;
use warren_shard::step::ToChannel;
use warren_types::{Offset, Session};

pub(crate) use self::unacked::Stamp;
pub use crate::confirms::Confirm;
use crate::confirms::ConfirmTracker;
use crate::context::{Context, ProposalResult, QueueEvent};
use crate::error::{ChannelError, LimitError};
use crate::report::{ChannelReport, ConsumerReport};
pub(crate) use barrier::Barrier;
pub use closing::ClosingChannel;
use consume::{Cancellation, Consumer};
pub use consume::{Consume, unique_name};
use credit::Credit;
use deliver::Arrival;
use direct_reply::Requester;
pub use positions::{PositionAnswer, PositionRequest};
pub(crate) use publish::Batch;
use schedule_commands::ScheduleCommands;
pub use settle::Disposition;
pub use shared_transaction::SharedTransaction;
pub use sink::{Delivery, Fetched, Place, Rejection, Reply, Sink};
use stream_consumers::StreamConsumers;
use timeouts::Timeouts;
use topology::{AfterCount, AfterProposal, Deletion};
pub use topology::{Declare, Delete};
use transaction::{Commit, Transaction};
use unacked::Unacked;

/// An open channel. It must be ended with [`Channel::close`], which returns its messages to their queues.
pub struct Channel {
    number: u16,
    session: Session,
    /// IDs of consumers and requests below this one belong to an earlier channel with the same number.
    first_request_id: u64,
    pending: Option<Pending>,
    /// How often the current operation has waited for an authorization backend.
    authorization_waits: u16,
    queues: UsedQueues<bool>,
    timeouts: Timeouts,
    counters: Counters,

    router: PublishRouter,
    confirms: ConfirmTracker,
    /// Whether the channel is listed in [`Context::confirming`].
    is_confirming: bool,
    /// See [`Channel::ignore_deleted_queues`].
    ignores_deleted_queues: bool,
    /// See [`Channel::is_echoed`].
    is_echoed: bool,
    /// See [`Channel::authorize_target`].
    target: Option<Box<revocation::Target>>,
    schedule_commands: ScheduleCommands,
    /// Set if the channel is transactional.
    transaction: Option<Box<Transaction>>,

    consumers: FxHashMap<u64, Consumer>,
    consumer_tags: FxHashMap<ShortStr, u64>,
    /// Consumers of a queue that the client is deleting. Their cancellation is reported after the reply.
    cancelled: Vec<u64>,
    /// Whether any consumer has asked for the origins of its messages.
    marks_origins: bool,
    /// Set if deliveries get the time at which they are sent: the size in bytes that their properties may then have.
    sent_time_limit: Option<usize>,
    requester: Option<Requester>,
    streams: StreamConsumers,
    unacked: Unacked,
    /// The prefetch limit of each new consumer; 0 means none.
    prefetch: u32,
    /// The prefetch limit of the whole channel; 0 means none.
    channel_prefetch: u32,
    /// Set while `channel_prefetch` is not 0.
    shares: Option<Box<Shares>>,
    /// Set if the channel's consumer needs credit.
    credit: Option<Credit>,
    position_request: Option<Box<positions::PendingPosition>>,
    /// Deliveries that exceed `channel_prefetch` or the credit, or that the sink is not ready for. The delivery windows
    /// bound their number.
    parked: Parked<Arrival>,
    /// A buffer for envelopes and rewritten properties.
    scratch: BytesMut,
}

/// The answer that the channel's current operation waits for.
#[derive(Debug)]
enum Pending {
    Proposal {
        proposal: u64,
        then: AfterProposal,
    },
    Attach {
        consumer: u64,
    },
    Get {
        request: u64,
        no_ack: bool,
        queue: String,
    },
    Purge {
        request: u64,
        queue: String,
    },
    Count {
        request: u64,
        then: AfterCount,
    },
    CloseQueue {
        request: u64,
        deletion: Deletion,
    },
    Commit(Box<Commit>),
    Cancel {
        cancellation: Cancellation,
        barrier: Barrier,
    },
    /// Queues have yet to process the messages that were settled or requeued.
    Settle(Barrier),
}

impl Pending {
    fn barrier(&mut self) -> Option<&mut Barrier> {
        match self {
            Self::Commit(commit) => Some(&mut commit.barrier),
            Self::Cancel { barrier, .. } | Self::Settle(barrier) => Some(barrier),
            _ => None,
        }
    }

    /// The ID of the request that a single queue has to answer.
    fn request(&self) -> Option<u64> {
        match self {
            Self::Attach { consumer: request }
            | Self::Get { request, .. }
            | Self::Purge { request, .. }
            | Self::Count { request, .. }
            | Self::CloseQueue { request, .. } => Some(*request),
            _ => None,
        }
    }
}

impl Channel {
    /// Opens a channel. `number` must not be 0 or in use on the connection.
    ///
    /// # Errors
    /// The user's channel limit is reached.
    pub fn open(ctx: &mut Context, number: u16) -> Result<Self, LimitError> {
        if let Some(registration) = &mut ctx.registration {
            registration.open_channel(ctx.clients.broker(), ctx.clients.settings().max_channels)?;
            ctx.counters.channels += 1;
        }
        if let Some(events) = ctx.events() {
            events.channel_created(number);
        }
        Ok(Self::new(ctx, number))
    }

    /// Creates a channel without registering it.
    pub(crate) fn new(ctx: &mut Context, number: u16) -> Self {
        Self {
            number,
            session: ctx.start_session(number),
            first_request_id: ctx.clients.next_request_id(),
            pending: None,
            authorization_waits: 0,
            queues: UsedQueues::default(),
            timeouts: Timeouts::default(),
            counters: Counters::default(),
            router: PublishRouter::default(),
            confirms: ConfirmTracker::new(ctx.first_sequence),
            is_confirming: false,
            ignores_deleted_queues: false,
            is_echoed: false,
            target: None,
            schedule_commands: ScheduleCommands::default(),
            transaction: None,
            consumers: FxHashMap::default(),
            consumer_tags: FxHashMap::default(),
            cancelled: Vec::new(),
            marks_origins: false,
            sent_time_limit: intercept::sent_time_limit(ctx),
            requester: None,
            streams: StreamConsumers::default(),
            unacked: Unacked::default(),
            prefetch: 0,
            channel_prefetch: 0,
            shares: None,
            credit: None,
            position_request: None,
            parked: Parked::default(),
            scratch: BytesMut::new(),
        }
    }

    /// Whether an operation waits for a queue or the catalog.
    #[must_use]
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.pending.is_some()
    }

    /// Handles an event from a queue.
    ///
    /// # Errors
    /// The current operation has failed, or a consumer has lost its permission.
    pub fn on_event(&mut self, ctx: &mut Context, sink: &mut impl Sink, event: QueueEvent) -> Result<(), ChannelError> {
        if let Some(barrier) = self.pending.as_mut().and_then(Pending::barrier) {
            barrier.on_event(ctx, self.number, &event);
        }
        // The messages of a consumer that this removes are requeued below.
        let permitted = match &event {
            ToChannel::Deliver { consumer, .. } | ToChannel::Read { consumer, .. } => {
                self.check_permission(ctx, *consumer)
            }
            _ => Ok(()),
        };
        match event {
            ToChannel::Confirmed(queue, confirms) => {
                confirms.iter().for_each(|confirm| self.on_publish_answer(ctx, queue, &[confirm.range()], true));
            }
            ToChannel::Drained { consumer } => self.on_drained(ctx, consumer),
            ToChannel::Named { request, answer } => self.on_position(sink, request, Some(answer)),
            ToChannel::Activity { consumer, is_active } if self.consumers.contains_key(&consumer) => {
                sink.activity(is_active)
            }
            // No channel has fetches.
            ToChannel::Activity { .. } | ToChannel::Fetched { .. } => {}
            ToChannel::Refused(queue, ranges, why) => {
                self.confirms.note_refusal(queue, &ranges, why);
                self.on_publish_answer(ctx, queue, &ranges, false);
            }
            ToChannel::Missed(queue, ranges) => self.on_missed(ctx, sink, queue, &ranges),
            ToChannel::Deliver { queue, consumer, offset, floor, redelivered, reservation, count, mut message } => {
                let redelivered = sink.is_redelivered(&message, redelivered);
                if self.marks_origins {
                    // A reserved message is identified by the number of its reservation (REPLICATION.md §4.9).
                    let (number, lowest) =
                        reservation.map_or((offset, floor), |to| (Offset(to.number), Offset(to.floor)));
                    self.prepare_for(sink, consumer, &mut message, count, (queue, number, lowest));
                } else {
                    sink.prepare(&mut message, count, &mut self.scratch);
                }
                self.on_arrival(
                    ctx,
                    sink,
                    Arrival { consumer, queue, offset, floor, redelivered, count, is_in_window: true, message },
                );
            }
            ToChannel::Read { consumer, messages, .. } => self.on_stream_read(ctx, sink, consumer, messages),
            ToChannel::Got { get, queue, count, found } => self.on_got(ctx, sink, get, queue, count, found),
            ToChannel::Consuming { consumer, attached } => self.on_attached(ctx, sink, consumer, attached)?,
            ToChannel::Demand { consumer, limit, has_backlog } => self.on_demand(ctx, consumer, limit, has_backlog),
            ToChannel::Cancelled { consumer } => {
                self.unacked.mark_requeued(consumer);
                if self.is_deleting_queue_of(consumer) {
                    self.cancelled.push(consumer);
                } else {
                    self.on_cancelled(ctx, sink, consumer);
                }
            }
            ToChannel::Purged { request, messages } => {
                if self.take_request(request).is_some() {
                    sink.reply(Reply::Purged(messages));
                }
            }
            ToChannel::Counted { request, ready, consumers } => self.on_counted(ctx, sink, request, ready, consumers),
            ToChannel::Closed { request, closing } => self.on_queue_closed(ctx, request, closing)?,
            ToChannel::Gone { request } => {
                self.on_position(sink, request, None);
                self.on_queue_deleted(ctx, sink, request)?;
            }
        }
        permitted?;
        self.finish_drain(sink);
        self.poll_barrier(ctx, sink)
    }

    /// Handles the catalog's answer to a proposal.
    ///
    /// # Errors
    /// The current operation has failed.
    pub fn on_proposal(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        answer: ProposalResult,
    ) -> Result<(), ChannelError> {
        if let Some(barrier) = self.pending.as_mut().and_then(Pending::barrier) {
            barrier.on_proposal(ctx, self.number, &answer);
        }
        let is_awaited =
            |pending: &mut _| matches!(pending, Pending::Proposal { proposal, .. } if *proposal == answer.proposal);
        if let Some(Pending::Proposal { then, .. }) = self.pending.take_if(is_awaited) {
            self.after_proposal(ctx, sink, then, answer.result)?;
        }
        self.poll_barrier(ctx, sink)
    }

    /// Continues the current operation if its barrier has completed or timed out.
    ///
    /// # Errors
    /// The current operation has failed.
    #[inline]
    pub fn poll_barrier(&mut self, ctx: &mut Context, sink: &mut impl Sink) -> Result<(), ChannelError> {
        match self.pending.take_if(|pending| pending.barrier().is_some_and(|barrier| barrier.is_done())) {
            Some(Pending::Commit(commit)) => self.continue_commit(ctx, sink, commit)?,
            Some(Pending::Cancel { cancellation, .. }) => self.continue_cancel(ctx, sink, cancellation),
            Some(Pending::Settle(_)) => {
                sink.reply(Reply::Done);
                self.release_parked(ctx, sink);
            }
            _ => {}
        }
        Ok(())
    }

    /// Takes the pending operation if it waits for this request. Other answers are for barriers or earlier channels.
    fn take_request(&mut self, request: u64) -> Option<Pending> {
        self.pending.take_if(|pending| pending.request() == Some(request))
    }

    /// Updates the counters of the channel and of the node.
    #[inline]
    fn count(&mut self, ctx: &mut Context, update: impl Fn(&mut Counters)) {
        update(&mut self.counters);
        update(&mut ctx.counters);
    }

    pub(crate) fn report(&self, ctx: &Context) -> ChannelReport {
        let holdings = self.unacked.holdings();
        let report = |(number, consumer): (&u64, &Consumer)| ConsumerReport {
            holdings: holdings.get(number).copied(),
            ..consumer.report(*number, self.consumer_timeout(ctx, consumer.queue, Some(*number)))
        };
        let mut consumers: Vec<ConsumerReport> = self.consumers.iter().map(report).collect();
        consumers.sort_by_key(|consumer| consumer.number);
        ChannelReport {
            number: self.number,
            confirms: self.confirms.is_enabled(),
            is_transactional: self.transaction.is_some(),
            prefetch: self.prefetch,
            channel_prefetch: self.channel_prefetch,
            unacked: self.unacked.len() as u64,
            unconfirmed: self.confirms.waiting() as u64,
            uncommitted: self.transaction.as_ref().map_or((0, 0), |transaction| transaction.counts()),
            counters: self.counters,
            consumers,
        }
    }
}
