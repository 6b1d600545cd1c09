//! A link and its channel.
//!
//! An attach is [planned](plan) as a role and a sequence of [steps], such as declaring a queue and starting a
//! consumer. The client gets its answer after the last step. A detach can have steps too.

mod consumer;
mod coordinator;
mod filters;
mod inbound;
mod plan;
mod publisher;
mod report;
mod sink;
mod steps;
mod subscriptions;
mod window;

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::time::Instant;
use warren_amqp10::transport::{self, Attach, Flow, Transfer};
use warren_amqp10::{condition, messaging};
use warren_broker::delivery::direct;
use warren_catalog::{Capability, DeprecatedFeature};
use warren_client_layer::ChannelError;
use warren_client_layer::channel::{Channel, ClosingChannel, Disposition};
use warren_client_layer::context::{Context, ProposalResult, QueueEvent};
use warren_client_layer::report::LinkReport;

use crate::activemq::{Destination, Resolver};
use crate::address::Address;
use crate::connection::{Delays, Shared};
use crate::fault::Fault;
use crate::jms;
use crate::management::Management;
use crate::session::Transport;
use consumer::Consumer;
use coordinator::Coordinator;
pub(crate) use inbound::Inbound;
use inbound::Received;
use publisher::PublishingLink;
pub(crate) use sink::{Completed, Encoder};
use steps::{Restart, Step};

/// The state of the connection and the session that a link works with.
pub(crate) struct Turn<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) shared: &'a mut Shared,
    pub(crate) transport: &'a mut Transport,
}

impl Turn<'_> {
    /// See [`Resolver::resolve`].
    fn resolve(&self, address: &str, marked: Option<jms::Kind>) -> Result<Destination, Fault> {
        let catalog = self.ctx.broker().catalog();
        let destination = Resolver { catalog: &catalog, vhost: &self.ctx.info().vhost }.resolve(address, marked)?;
        // The name of a JMS destination is not an address.
        let is_address = destination.kind.is_none() || address.starts_with('/');
        if is_address && !Address::is_v2(address) && catalog.denies(DeprecatedFeature::AmqpAddressV1) {
            let text = format_args!("Attach refused: {{amqp_address_v1_not_permitted,{{utf8,<<\"{address}\">>}}}}");
            return Err(Fault::link(condition::INVALID_FIELD, text));
        }
        Ok(destination)
    }
}

/// An input for a link that is not a frame.
pub(crate) enum Input<'a> {
    Events(&'a mut dyn Iterator<Item = QueueEvent>),
    Proposal(ProposalResult),
    DirectReply(direct::Reply),
    /// Outcomes or credit may be due.
    Confirm,
    /// Checks the timeouts and the permissions.
    CheckTimeouts,
    PollBarrier,
    /// The connection has deleted a queue.
    QueueDeleted,
    /// The client is closing the connection.
    ClosedByClient,
}

/// The node's role on a link.
pub(crate) enum Role {
    /// The attach has not been planned, or the link only looks up a subscription.
    None,
    Publisher(Box<PublishingLink>),
    Consumer(Consumer),
    /// The link of a pair that carries management requests. The responses use a [`Role::Consumer`].
    Management(Box<Management>),
    Coordinator(Box<Coordinator>),
}

enum Phase {
    Attaching {
        /// The answer to the client's attach. It lacks the address of a dynamic node.
        answer: Box<Attach>,
        /// The last flow that the client has sent meanwhile.
        flow: Option<Box<Flow>>,
        restart: Restart,
    },
    Attached,
    /// The client has sent `detach`, or the session is ending.
    Detaching {
        closed: bool,
    },
}

pub(crate) struct Link {
    channel: Channel,
    /// The channel's number.
    number: u16,
    handle: u32,
    name: String,
    role: Role,
    phase: Phase,
    /// The remaining steps of the attach or the detach.
    steps: VecDeque<Step>,
    /// The steps of the detach.
    cleanup: Vec<Step>,
    /// The further steps if the detach closes the link.
    on_close: Vec<Step>,
    /// The queue that the steps refer to; empty until the node has generated the name of a new one.
    queue: String,
    /// The result of the channel's last operation, until it is processed.
    completed: Option<Completed>,
    /// Set when the link is attached.
    description: Option<Box<LinkReport>>,
}

/// The answer to an attach that fails. A detach must follow (part 2.6.3).
pub(crate) fn refusal(attach: &Attach) -> Attach {
    refuse(plan::answer(attach))
}

fn refuse(answer: Attach) -> Attach {
    match answer.role {
        transport::Role::Sender => Attach { source: None, ..answer },
        transport::Role::Receiver => Attach { target: None, ..answer },
    }
}

/// Passes on the result of a channel's operation. `None` means that the operation must be repeated when the channel no
/// longer waits; see [`Channel::must_repeat`].
#[inline]
pub(crate) fn decided<T>(
    channel: &mut Channel,
    ctx: &mut Context,
    result: Result<T, ChannelError>,
) -> Option<Result<T, ChannelError>> {
    (!ctx.may_repeat() || !channel.must_repeat(ctx, result.is_err())).then_some(result)
}

impl Link {
    /// Creates a link that [`Link::attach`] must be called on.
    pub(crate) fn new(number: u16, channel: Channel, attach: &Attach) -> Self {
        Self {
            channel,
            number,
            handle: attach.handle,
            name: attach.name.clone(),
            role: Role::None,
            phase: Phase::Attaching { answer: Box::new(plan::answer(attach)), flow: None, restart: Restart::default() },
            steps: VecDeque::new(),
            cleanup: Vec::new(),
            on_close: Vec::new(),
            queue: String::new(),
            completed: None,
            description: None,
        }
    }

    pub(crate) fn channel(&self) -> &Channel {
        &self.channel
    }

    pub(crate) fn into_channel(self) -> Channel {
        self.channel
    }

    pub(crate) fn number(&self) -> u16 {
        self.number
    }

    /// Calls the channel with the link's sink.
    #[inline]
    fn call<T>(
        &mut self,
        turn: &mut Turn<'_>,
        call: impl FnOnce(&mut Channel, &mut Context, &mut Encoder<'_>) -> T,
    ) -> T {
        let (ctx, mut sink) = Encoder::split(turn, &mut self.completed);
        match &mut self.role {
            Role::Publisher(publisher) => sink.confirms = Some(&mut publisher.confirms),
            Role::Consumer(consumer) => sink.consumer = Some(consumer),
            Role::None | Role::Management(_) | Role::Coordinator(_) => {}
        }
        call(&mut self.channel, ctx, &mut sink)
    }

    pub(crate) fn on_input(&mut self, turn: &mut Turn<'_>, input: Input<'_>) -> Result<(), Fault> {
        // As in RabbitMQ, a link that has not published yet can still use a new queue with the same name.
        if let (Input::QueueDeleted, Role::Publisher(publisher)) = (&input, &self.role)
            && publisher.confirms.has_any()
        {
            publisher.check_queue(turn)?;
        }
        let result = self.call(turn, |channel, ctx, sink| match input {
            Input::Events(mut events) => (&mut events).try_for_each(|event| channel.on_event(ctx, sink, event)),
            Input::Proposal(result) => channel.on_proposal(ctx, sink, result),
            Input::DirectReply(reply) => {
                channel.on_direct_reply(sink, reply);
                Ok(())
            }
            Input::Confirm => {
                channel.send_confirms(ctx, sink);
                Ok(())
            }
            Input::CheckTimeouts => channel.check_timeouts(ctx, Instant::now()),
            Input::PollBarrier => channel.poll_barrier(ctx, sink),
            Input::ClosedByClient if sink.consumer.as_ref().is_some_and(|it| it.is_jms) => {
                channel.release_all(ctx, sink)
            }
            Input::ClosedByClient | Input::QueueDeleted => Ok(()),
        });
        match (result, &mut self.role) {
            (Err(error), Role::Management(management)) if !self.channel.is_waiting() => management.fail(error),
            (Err(error), Role::Coordinator(coordinator)) => coordinator.fail(error),
            (result, _) => result.or_else(|error| self.restart_or_fail(error)),
        }
    }

    #[inline]
    pub(crate) fn on_transfer(&mut self, turn: &mut Turn<'_>, transfer: Transfer, payload: Bytes) -> Result<(), Fault> {
        match &mut self.role {
            Role::Publisher(publisher) => publisher.on_transfer(&mut self.channel, turn, transfer, payload),
            Role::Management(management) => management.on_transfer(turn, transfer, payload),
            Role::Coordinator(coordinator) => coordinator.on_transfer(turn, transfer, payload),
            Role::None | Role::Consumer(_) => {
                Err(Fault::link(condition::NOT_ALLOWED, "the client is the link's receiver"))
            }
        }
    }

    pub(crate) fn on_flow(&mut self, turn: &mut Turn<'_>, flow: &Flow) -> Result<(), Fault> {
        match (&mut self.phase, &mut self.role) {
            (Phase::Attaching { flow: early, .. }, _) => *early = Some(Box::new(flow.clone())),
            (Phase::Attached, Role::Consumer(consumer)) => {
                if let Some(credit) = consumer.on_flow(turn, flow) {
                    self.call(turn, |channel, ctx, sink| channel.grant(ctx, sink, credit, flow.drain));
                }
            }
            (Phase::Attached, Role::Publisher(publisher)) if flow.echo => publisher.inbound.send_flow(turn),
            (Phase::Attached, Role::Management(management)) if flow.echo => management.inbound.send_flow(turn),
            (Phase::Attached, Role::Coordinator(coordinator)) if flow.echo => coordinator.inbound.send_flow(turn),
            _ => {}
        }
        Ok(())
    }

    /// Settles a delivery to the client, and with `multiple` all earlier ones.
    #[inline]
    pub(crate) fn settle(
        &mut self,
        turn: &mut Turn<'_>,
        tag: u64,
        multiple: bool,
        disposition: Disposition,
    ) -> Result<(), Fault> {
        if let Role::Consumer(consumer) = &mut self.role {
            consumer.settled(tag, multiple);
        }
        Ok(self.call(turn, |channel, ctx, sink| channel.settle(ctx, sink, tag, multiple, disposition))?)
    }

    /// Settles a delivery to the client when a transaction commits.
    pub(crate) fn settle_in(
        &mut self,
        turn: &mut Turn<'_>,
        id: &Bytes,
        tag: u64,
        disposition: Disposition,
    ) -> Result<(), Fault> {
        if let Role::Consumer(consumer) = &mut self.role {
            consumer.settled(tag, false);
        }
        Ok(turn.in_transaction(id, |turn, work| {
            self.call(turn, |channel, ctx, sink| channel.settle_in(ctx, sink, work, tag, disposition))
        })??)
    }

    /// Whether the link receives from one of RabbitMQ's addresses, and not for a JMS client.
    pub(crate) fn has_rabbitmq_source(&self) -> bool {
        let address = self.description.as_ref().and_then(|report| report.address.as_deref());
        matches!(&self.role, Role::Consumer(consumer) if !consumer.is_jms)
            && address.is_some_and(|it| it.starts_with('/'))
    }

    /// Adds annotations to a delivery before it is settled.
    pub(crate) fn annotate(&mut self, turn: &mut Turn<'_>, tag: u64, annotations: Vec<warren_message::Annotation>) {
        self.channel.annotate(turn.ctx, tag, annotations);
    }

    /// Records in the message that the client is about to return it in a way that its queue does not count. In a
    /// transaction, that happens at the commit.
    pub(crate) fn count_release(
        &mut self,
        turn: &mut Turn<'_>,
        tag: u64,
        transaction: Option<&Bytes>,
    ) -> Result<(), Fault> {
        let Role::Consumer(consumer) = &self.role else { return Ok(()) };
        // Older nodes would not hide the record.
        let is_supported = turn.ctx.broker().catalog().supports(Capability::MessageHistory);
        let Some(counts) = consumer.released(tag).filter(|_| is_supported) else { return Ok(()) };
        match transaction {
            Some(id) => {
                turn.in_transaction(id, |_, work| self.channel.annotate_in(work, tag, counts.to_annotation()))?
            }
            None => self.annotate(turn, tag, vec![counts.to_annotation()]),
        }
        Ok(())
    }

    /// The later frames of the connection that must wait for this link.
    #[inline]
    pub(crate) fn delays(&self) -> Option<Delays> {
        let is_incomplete = match (&self.phase, &self.role) {
            (Phase::Attached, Role::Publisher(publisher)) => publisher.has_deferred(),
            (Phase::Attached, Role::Management(management)) => management.has_changes(),
            // The last step starts the consumer, and the queue handles later requests after that anyway.
            (Phase::Attaching { .. }, Role::Consumer(_)) => !self.steps.is_empty(),
            (Phase::Attaching { .. }, _) => true,
            (Phase::Detaching { .. }, Role::Consumer(_) | Role::None) => return Some(Delays::Attaches),
            (Phase::Attached | Phase::Detaching { .. }, _) => false,
        };
        is_incomplete.then_some(Delays::Commands)
    }

    /// Continues to deliver after the session's window has reopened.
    pub(crate) fn resume(&mut self, turn: &mut Turn<'_>) -> Result<(), Fault> {
        self.call(turn, |channel, ctx, sink| channel.resume(ctx, sink));
        Ok(())
    }

    /// If the node sends on this link: the position of its last delivery in the session, and its handle.
    pub(crate) fn last_delivery(&self) -> Option<(u64, u32)> {
        if let Role::Consumer(consumer) = &self.role { Some((consumer.last_delivery, self.handle)) } else { None }
    }

    /// Does the work that the last call has made possible.
    #[inline]
    pub(crate) fn advance(&mut self, turn: &mut Turn<'_>) -> Result<(), Fault> {
        if !matches!(self.phase, Phase::Attached) {
            self.run_steps(turn)?;
        }
        match (&self.phase, &mut self.role) {
            (Phase::Attached, Role::Publisher(publisher)) => publisher.advance(&mut self.channel, turn),
            (Phase::Attached, Role::Management(management)) => {
                management.advance(&mut self.channel, turn, &mut self.completed)
            }
            (Phase::Attached, Role::Coordinator(coordinator)) => coordinator.advance(&mut self.channel, turn),
            (_, Role::Consumer(_)) => self.advance_consumer(turn),
            _ => Ok(()),
        }
    }

    fn advance_consumer(&mut self, turn: &mut Turn<'_>) -> Result<(), Fault> {
        while let Role::Consumer(consumer) = &mut self.role {
            if let Some(fault) = consumer.fault.take() {
                return Err(fault);
            }
            // Acknowledging the messages of a stream can release further ones.
            let Some(tag) = consumer.sent_settled.take() else { break };
            self.settle(turn, tag, true, Disposition::Ack)?;
        }
        Ok(())
    }

    /// Sends the answer to the attach, after its last step.
    fn finish_attach(&mut self, turn: &mut Turn<'_>) -> Result<(), Fault> {
        let Phase::Attaching { mut answer, flow, .. } = std::mem::replace(&mut self.phase, Phase::Attached) else {
            return Ok(());
        };
        let queue = self.channel.reply_address().unwrap_or_else(|| self.queue.clone());
        let address = || Some(warren_convert::amqp10::queue_address(queue.as_bytes()));
        match (&mut self.role, &mut answer.source, &mut answer.target) {
            (Role::Consumer(_), Some(source), _) if source.dynamic => source.address = address(),
            (Role::Publisher(publisher), _, Some(messaging::TargetOrCoordinator::Target(target)))
                if target.dynamic && !publisher.has_address() =>
            {
                target.address = address();
                publisher.set_queue(&queue);
            }
            _ => {}
        }
        turn.shared.frames.frame(turn.transport.channel, &*answer);
        self.description = Some(Box::new(report::of_answer(&answer)));
        flow.map_or(Ok(()), |flow| self.on_flow(turn, &flow))
    }

    /// Begins to detach. The link is closed when it [is finished](Link::is_finished).
    pub(crate) fn detach(&mut self, turn: &mut Turn<'_>, closed: bool) -> Result<(), Fault> {
        match std::mem::replace(&mut self.phase, Phase::Detaching { closed }) {
            Phase::Attaching { answer, .. } => {
                self.steps.clear();
                // The client may have assumed success, so this is not a refusal.
                turn.shared.frames.frame(turn.transport.channel, &*answer);
            }
            Phase::Attached => {
                self.steps.extend(self.cleanup.drain(..).chain(self.on_close.drain(..).filter(|_| closed)))
            }
            Phase::Detaching { .. } => {}
        }
        Ok(())
    }

    /// Whether the steps of a detach are done.
    #[inline]
    pub(crate) fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Detaching { .. }) && self.steps.is_empty() && !self.channel.is_waiting()
    }

    /// Set if the client has sent `detach`: whether it closes the link.
    pub(crate) fn requested_detach(&self) -> Option<bool> {
        if let Phase::Detaching { closed } = self.phase { Some(closed) } else { None }
    }

    /// Sends the outcomes that are known, and closes the channel, which requeues the unsettled deliveries.
    pub(crate) fn close(mut self, turn: &mut Turn<'_>) -> ClosingChannel {
        self.call(turn, |channel, ctx, sink| channel.send_confirms(ctx, sink));
        if let Phase::Attaching { answer, .. } = self.phase {
            turn.shared.frames.frame(turn.transport.channel, &refuse(*answer));
        }
        if let Role::Publisher(publisher) = &mut self.role {
            publisher.discard_deferred(turn);
        }
        turn.shared.transactions.on_link_closed(turn.ctx, self.number);
        turn.shared.publishers -= usize::from(matches!(self.role, Role::Publisher(_)));
        self.channel.close(turn.ctx)
    }

    #[inline]
    pub(crate) fn has_responses(&self) -> bool {
        matches!(&self.role, Role::Management(management) if !management.responses.is_empty())
    }

    /// The link's name and its management responses.
    pub(crate) fn take_responses(&mut self) -> (String, Vec<Bytes>) {
        let responses =
            if let Role::Management(it) = &mut self.role { std::mem::take(&mut it.responses) } else { Vec::new() };
        (self.name.clone(), responses)
    }

    /// Whether the link carries the responses of the pair with this name.
    pub(crate) fn responds_to(&self, name: &str) -> bool {
        self.name == name
            && matches!(&self.role, Role::Consumer(consumer) if consumer.kind == consumer::Kind::Responses)
    }

    pub(crate) fn respond(&mut self, turn: &mut Turn<'_>, response: Bytes) -> Result<(), Fault> {
        if let Role::Consumer(consumer) = &mut self.role { consumer.respond(turn, response) } else { Ok(()) }
    }
}
