//! The operations that frames are translated into.

use warren_broker::operations::Consuming;
use warren_catalog::{Arguments, Bind, Verb};
use warren_client_layer::ChannelError;
use warren_client_layer::channel::{Channel, Consume, Declare, Delete, Disposition, Publish};
use warren_fields::ShortStr;
use warren_stomp::{Command, Frame};

use super::sink::Encoder;
use super::{COMMIT_CHANNEL, Session};
use crate::fault::Fault;
use crate::subscriptions::MessageId;

/// One operation. The next step runs when the channel no longer waits.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Translates the current frame, which had to wait for the steps before this one.
    Translate,
    /// Waits until all earlier publishes are confirmed, and all earlier receipts are written.
    AwaitConfirms,
    /// Reports the failure of the current frame.
    Fail(Box<Fault>),
    /// Publishes the current frame's message.
    Publish(Publish),
    Settle(MessageId, Disposition),
    /// Checks that the user may declare this queue, bind it and consume from it, before any of that is done.
    CheckNewConsumer(String, Option<Box<Bind>>),
    /// Checks a consumer's arguments before this queue is declared for it.
    CheckArguments {
        declare: Box<Declare>,
        arguments: Arguments,
        no_ack: bool,
        prefetch: u32,
    },
    /// Checks that the user may declare this queue and publish to it.
    CheckNewTarget(String),
    Declare(Box<Declare>),
    Bind(Box<Bind>),
    /// Starts a consumer with this prefetch limit. Without a queue, it consumes from the last declared one.
    Consume(Box<Consume>, u32),
    Cancel(ShortStr),
    /// Removes a subscription that has no consumer, and requeues its messages.
    Forget(ShortStr),
    Delete(String),
    /// Authorizes and routes a publish of a transaction, without sending it.
    Stage(Publish),
    /// Sends the staged publishes, and waits for their confirms.
    Commit,
    /// Adds a receipt, which all later deliveries wait for.
    Receipt(Vec<u8>),
}

impl Step {
    /// The step for a frame's receipt, if it has one.
    pub(super) fn receipt(frame: &Frame) -> Option<Self> {
        frame.header("receipt").map(|id| Self::Receipt(id.to_vec()))
    }

    /// Whether the step only completes or answers a frame. An alarm must not stop it, because deliveries may wait for it.
    pub(super) fn ignores_alarms(&self) -> bool {
        matches!(self, Self::AwaitConfirms | Self::Fail(_) | Self::Settle(..) | Self::Forget(_) | Self::Receipt(_))
    }
}

impl Session {
    /// Runs a step. It is put back if it has to wait for the authorization backend.
    ///
    /// # Errors
    /// The connection must be closed now.
    #[inline]
    pub(super) fn run_step(&mut self, step: Step) -> Result<(), Fault> {
        match step {
            Step::Translate => self.translate().unwrap_or_else(|fault| self.reject(fault)),
            Step::Fail(fault) if fault.is_fatal => return Err(*fault),
            Step::Fail(fault) => fault.write(&mut self.wire.out),
            step => {
                if matches!(step, Step::Stage(_)) && self.committer.is_none() {
                    let channel = Channel::open(&mut self.connection.context, COMMIT_CHANNEL);
                    let channel = channel.map_err(|error| self.with_receipt(error.into()))?;
                    self.committer.insert(Box::new(channel)).enable_transactions()?;
                }
                self.execute_authorized(step).unwrap_or_else(|error| self.on_step_failed(error));
            }
        }
        Ok(())
    }

    #[inline]
    fn execute_authorized(&mut self, step: Step) -> Result<(), ChannelError> {
        if !self.connection.context.may_repeat() {
            return self.execute(step);
        }
        let result = self.execute(step.clone());
        if self.main.must_repeat(&mut self.connection.context, result.is_err()) {
            self.state.steps.push_front(step);
            return Ok(());
        }
        result
    }

    #[cold]
    pub(super) fn on_step_failed(&mut self, error: ChannelError) {
        if !self.restart_subscribe(&error) {
            self.reject(error.into());
        }
    }

    fn execute(&mut self, step: Step) -> Result<(), ChannelError> {
        let Self { main, committer, state, current, .. } = self;
        let ctx = &mut self.connection.context;
        let sink = &mut Encoder { out: &mut self.wire.out, state };
        let receipt = || current.as_ref().and_then(|frame| frame.header("receipt"));
        match step {
            Step::Translate | Step::AwaitConfirms | Step::Fail(_) => {}
            Step::Publish(publish) => {
                main.publish(ctx, sink, publish)?;
                sink.state.receipts.on_publish(receipt(), main.is_echoed());
            }
            Step::Settle(id, disposition) => {
                while let Some(tag) = sink.state.subscriptions.release_next(&id) {
                    main.settle(ctx, sink, tag, false, disposition)?;
                }
            }
            Step::CheckNewConsumer(queue, bind) => {
                let source = bind.as_ref().map(|bind| (&*bind.exchange, &*bind.routing_key));
                ctx.operate(|it| it.check_new_consumer(&queue, source))?;
            }
            Step::CheckArguments { declare, arguments, no_ack, prefetch } => {
                let consuming =
                    Consuming { queue: &declare.name, arguments: &arguments, no_ack, prefetch, shares_prefetch: false };
                ctx.operate(|it| it.check_consumer_arguments(declare.command(ctx, declare.name.clone()), consuming))?;
            }
            Step::CheckNewTarget(queue) => ctx.operate(|it| {
                it.access.check(it.catalog, Verb::Configure, &it.access.queue(&queue))?;
                it.access.check_publish(it.catalog, "").map(drop)
            })?,
            Step::Declare(declare) => main.declare_queue(ctx, *declare)?,
            Step::Bind(bind) => main.change_topology(ctx, sink, |operations| operations.bind(*bind))?,
            Step::Consume(mut consume, prefetch) => {
                if consume.queue.is_empty() {
                    consume.queue.clone_from(&sink.state.declared);
                }
                if let Some(subscription) = sink.state.subscriptions.get(&consume.tag) {
                    subscription.queue.clone_from(&consume.queue);
                }
                let is_subscribe = current.as_ref().is_some_and(|frame| frame.command == Command::Subscribe);
                sink.state.attach_receipt = receipt().filter(|_| is_subscribe).map(<[u8]>::to_vec);
                main.set_consumer_prefetch(prefetch);
                main.consume(ctx, sink, *consume)?;
            }
            Step::Cancel(tag) => main.cancel(ctx, sink, &tag),
            Step::Forget(tag) => {
                for held in sink.state.subscriptions.remove(&tag) {
                    main.settle(ctx, sink, held, false, Disposition::Requeue)?;
                }
            }
            Step::Delete(name) => main.delete_queue(ctx, sink, Delete { name, ..Delete::default() })?,
            Step::Stage(publish) => {
                committer.as_mut().map_or(Ok(()), |channel| channel.publish(ctx, sink, publish).map(drop))?
            }
            Step::Commit => {
                sink.state.is_committing = sink.state.steps.iter().any(|step| matches!(step, Step::Receipt(_)));
                committer.as_mut().map_or(Ok(()), |channel| channel.commit(ctx, sink))?;
            }
            Step::Receipt(id) => {
                sink.state.is_committing = false;
                sink.state.receipts.push(&id, true);
            }
        }
        Ok(())
    }
}
