//! The operations that an attach or a detach consists of. They refer to the link's queue.

use std::collections::VecDeque;

use warren_amqp10::condition;
use warren_broker::delivery::direct;
use warren_catalog::{Bind, Verb};
use warren_client_layer::channel::{Consume, Declare, Delete};
use warren_client_layer::{ChannelError, MAX_SUBSCRIPTION_RESTARTS};
use warren_fields::{FieldTable, ShortStr};

use super::{Completed, Link, Phase, Role, Turn, decided};
use crate::fault::Fault;
use crate::jms;

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Checks that the user may publish to this exchange.
    CheckExchange(ShortStr),
    /// Checks that the user may declare, bind and consume from a queue with this name, before any of that is done.
    CheckNewConsumer {
        queue: String,
        source: Option<(ShortStr, ShortStr)>,
    },
    /// Checks that the queue exists.
    CheckQueue,
    /// Declares a durable queue unless the queue exists, whatever its arguments are.
    EnsureQueue {
        is_jms: bool,
    },
    /// Checks that the queue exists, and that the user may delete it.
    CheckDeletable,
    /// Checks that the queue has no consumers.
    CheckUnused,
    /// Declares a queue, which becomes the link's queue.
    Declare(Declare),
    Bind {
        exchange: ShortStr,
        key: ShortStr,
    },
    /// Starts the consumer.
    Consume {
        arguments: FieldTable,
        exclusive: bool,
    },
    /// Waits until no delivery is under way.
    Pause,
    /// Requeues the unsettled messages without counting their deliveries.
    Release,
    Cancel,
    /// Starts to receive direct replies.
    ConsumeReplies,
    DeleteQueue,
    /// Fails if the queue has consumers.
    DeleteUnusedQueue,
}

/// The steps of an attach from the declaration of its queue on.
#[derive(Default)]
pub(super) struct Restart {
    steps: Vec<Step>,
    count: u8,
}

impl Restart {
    pub(super) fn of(steps: &VecDeque<Step>) -> Self {
        let rest = steps.iter().skip_while(|step| !matches!(step, Step::Declare(_) | Step::EnsureQueue { .. }));
        Self { steps: rest.cloned().collect(), count: 0 }
    }
}

impl Link {
    /// Fails with the error of a step, unless an attach can declare its queue again. The queue of a shared subscription
    /// is deleted when its last consumer leaves, which may happen between two steps.
    pub(super) fn restart_or_fail(&mut self, error: ChannelError) -> Result<(), Fault> {
        match &mut self.phase {
            Phase::Attaching { restart: Restart { steps, count }, .. }
                if error.is_missing_queue() && !steps.is_empty() && *count < MAX_SUBSCRIPTION_RESTARTS =>
            {
                *count += 1;
                self.steps = steps.iter().cloned().collect();
                Ok(())
            }
            _ => Err(error.into()),
        }
    }

    /// Runs steps until one has to wait, and answers the attach after the last.
    pub(super) fn run_steps(&mut self, turn: &mut Turn<'_>) -> Result<(), Fault> {
        while !self.channel.is_waiting() {
            if let Some(Completed::Declared { name, consumers, .. }) = self.completed.take() {
                if matches!(self.role, Role::None) && consumers > 0 {
                    return Err(Fault::link(condition::RESOURCE_LOCKED, "the subscription has a consumer"));
                }
                self.queue = name;
            }
            let Some(step) = self.steps.pop_front() else {
                return if matches!(self.phase, Phase::Attaching { .. }) { self.finish_attach(turn) } else { Ok(()) };
            };
            let result = self.start(turn, step.clone());
            match decided(&mut self.channel, turn.ctx, result) {
                Some(result) => result.or_else(|error| self.restart_or_fail(error))?,
                None => self.steps.push_front(step),
            }
        }
        Ok(())
    }

    fn start(&mut self, turn: &mut Turn<'_>, step: Step) -> Result<(), ChannelError> {
        let name = self.queue.clone();
        let tag = ShortStr::truncated(&self.name);
        let no_ack = matches!(&self.role, Role::Consumer(consumer) if consumer.is_browser);
        if let (Step::Consume { .. }, Role::Consumer(consumer)) = (&step, &mut self.role) {
            consumer.queue = Some(name.clone());
        }
        self.call(turn, |channel, ctx, sink| {
            let is_stream = ctx.operate(|it| Ok(it.catalog.queue_named(&it.access.vhost, &name)?.1.is_stream()));
            match step {
                Step::CheckExchange(exchange) => channel.authorize_target(ctx, &exchange),
                Step::CheckNewConsumer { queue, source } => {
                    let source = source.as_ref().map(|(exchange, key)| (exchange.as_str(), key.as_str()));
                    Ok(ctx.operate(|it| it.check_new_consumer(&queue, source))?)
                }
                Step::CheckQueue | Step::EnsureQueue { .. } if direct::Address::is_reserved(&name) => {
                    channel.declare_queue(ctx, Declare { name, passive: true, ..Declare::default() })
                }
                Step::EnsureQueue { is_jms: true } if is_stream.is_err() => {
                    channel.declare_queue(ctx, jms::declaration(ctx, name, true))
                }
                Step::EnsureQueue { .. } if is_stream.is_err() => {
                    channel.declare_queue(ctx, Declare { name, durable: true, ..Declare::default() })
                }
                Step::CheckQueue | Step::EnsureQueue { .. } => Ok(is_stream.map(drop)?),
                Step::CheckDeletable => Ok(ctx.operate(|it| it.queue(&name, Some(Verb::Configure)).map(drop))?),
                Step::CheckUnused => channel.declare_queue(ctx, Declare { name, passive: true, ..Declare::default() }),
                Step::Declare(declare) => channel.declare_queue(ctx, declare),
                Step::Bind { exchange, key } => {
                    let bind = Bind::queue(&ctx.info().vhost, exchange.as_str(), &name, key.as_str(), ctx.owner());
                    channel.change_topology(ctx, sink, |operations| operations.bind(bind))
                }
                Step::Consume { arguments, exclusive } => {
                    // A stream requires a prefetch limit, but only credit should limit the link.
                    channel.set_consumer_prefetch(if is_stream == Ok(true) { u32::MAX } else { 0 });
                    channel.enable_credit();
                    channel.consume(ctx, sink, Consume { queue: name, tag, no_ack, exclusive, arguments })
                }
                Step::ConsumeReplies => {
                    let consume = Consume { queue: direct::QUEUE.to_owned(), tag, no_ack: true, ..Consume::default() };
                    channel.consume(ctx, sink, consume)
                }
                Step::Pause => channel.pause(ctx, sink),
                Step::Release => channel.release_all(ctx, sink),
                Step::Cancel => {
                    channel.cancel(ctx, sink, &tag);
                    Ok(())
                }
                Step::DeleteUnusedQueue => {
                    channel.delete_queue(ctx, sink, Delete { name, if_unused: true, ..Delete::default() })
                }
                Step::DeleteQueue => channel.delete_queue(ctx, sink, Delete { name, ..Delete::default() }),
            }
        })
    }
}
