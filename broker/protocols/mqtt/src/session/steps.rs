//! The operations that may have to wait. The next step runs when the previous one has completed.

use bytes::Bytes;
use futures_util::FutureExt;
use tracing::warn;
use warren_broker::delivery::mqtt::Subscriber;
use warren_client_layer::ChannelError;
use warren_client_layer::channel::{Channel, Consume, Delete};
use warren_client_layer::context::Context;
use warren_convert::mqtt::Publication;
use warren_mqtt::{Packet, Unsubscribe};
use warren_mqtt_state::queues;

use super::Session;
use super::deliver::{Encoder, SESSION_TAG};
use super::subscribe::Request;
use crate::acks::Answer;
use crate::bindings::Bindings;
use crate::fault::Fault;
use crate::progress::Ticket;
use crate::replays::Replay;
use crate::subscriptions::{Options, Path, group_tag, is_shared};

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Updates this node's retained messages if they leave no room for this one, and then prepares it.
    Retain(Answer, Bytes),
    /// Starts the commits of a retained or QoS 2 publish.
    Prepare(Answer, Bytes),
    /// Waits until the earlier publishes are retained and routed.
    AwaitRouted,
    /// Also waits until their queues have confirmed them.
    AwaitConfirmed,
    /// Waits until this change of the session's progress is stored.
    AwaitStored(Ticket),
    /// Stores the options of these filters before their bindings change, if messages may be resent.
    RecordHistory(Vec<String>),
    CreateQueue,
    LoadProgress,
    /// Consumes from the session's queue, which exists.
    ConsumeSession,
    /// Deletes the queue of this shared filter if its group has no members, so that a new group starts empty.
    DropAbandonedGroup(String),
    /// Authorizes the subscriptions, and stores those that need a queue.
    Subscribe(Box<Request>),
    Unsubscribe(Vec<Unsubscribe>),
    /// Creates the queue of this shared filter if it is missing, and consumes from it.
    Join(String),
    ConsumeGroup(String),
    /// Cancels the consumer of this shared filter.
    Leave(String),
    Add(String, Options),
    Remove(Vec<String>),
    /// Waits until all nodes route to the direct subscriptions.
    AwaitRoutes,
    /// Waits until this node has all retained messages that are committed.
    AwaitRetained,
    /// Queues the retained messages of these filters.
    Replay(Vec<String>),
    /// Sends `SUBACK` or `UNSUBACK`, and resumes the deliveries.
    Reply(Packet),
    /// Handles a packet that was read ahead.
    Packet(Box<Packet>),
    /// Logs a rejected subscription.
    Log(Fault),
    Fail(Fault),
}

/// The reaction to an error of the channel's current operation.
#[derive(Debug, Default)]
pub(super) enum OnFailure {
    #[default]
    Close,
    Ignore,
    /// Joins this shared filter again if its queue was deleted meanwhile.
    Rejoin(String),
}

impl Session {
    pub(super) fn run_step(&mut self, step: Step) -> Result<(), Fault> {
        match step {
            Step::Retain(answer, publication) => {
                if Publication::parse(&publication).is_none_or(|it| self.claim.has_room_for(&it)) {
                    self.prepare(answer, publication)?;
                } else {
                    self.state.push_steps([Step::AwaitRetained, Step::Prepare(answer, publication)]);
                }
            }
            Step::Prepare(answer, publication) => self.prepare(answer, publication)?,
            // See `is_next_step_waiting`.
            Step::AwaitRouted | Step::AwaitConfirmed | Step::AwaitStored(_) => {}
            Step::RecordHistory(filters) => self.record_history(filters),
            Step::CreateQueue => {
                let bindings = self.bindings(true);
                let is_persistent = self.is_persistent;
                self.start(async move {
                    Ok(bindings.create_queue(is_persistent).await.map(|()| vec![Step::ConsumeSession])?)
                });
            }
            Step::LoadProgress => {
                let request = self.state.progress.load();
                self.request_position(request)?;
            }
            Step::ConsumeSession => {
                self.has_queue = true;
                let consume =
                    Consume { queue: queues::session_queue(&self.client_id), tag: SESSION_TAG, ..Consume::default() };
                self.operate(step, OnFailure::Close, |channel, ctx, sink| channel.consume(ctx, sink, consume))?;
            }
            Step::DropAbandonedGroup(ref filter) if self.is_abandoned(filter) => {
                // The condition protects a member that has joined meanwhile.
                let delete = Delete { name: queues::group_queue(filter), if_unused: true, ..Delete::default() };
                self.operate(step, OnFailure::Ignore, |channel, ctx, sink| channel.delete_queue(ctx, sink, delete))?;
            }
            Step::Subscribe(request) => {
                let bindings = self.bindings(request.needs_queue());
                self.start(request.run(bindings));
            }
            Step::Unsubscribe(packets) => self.unsubscribe(&packets)?,
            Step::Join(filter) if self.state.subscriptions.get(&filter).is_some() => {
                let bindings = self.bindings(false);
                self.start(async move {
                    Ok(bindings.create_group(&filter).await.map(|()| vec![Step::ConsumeGroup(filter)])?)
                });
            }
            Step::DropAbandonedGroup(_) | Step::Join(_) => {}
            Step::ConsumeGroup(ref filter) => {
                let consume =
                    Consume { queue: queues::group_queue(filter), tag: group_tag(filter), ..Consume::default() };
                let on_failure = OnFailure::Rejoin(filter.clone());
                self.operate(step, on_failure, |channel, ctx, sink| channel.consume(ctx, sink, consume))?;
            }
            Step::Leave(filter) => self.with_channel(|channel, ctx, sink| {
                channel.cancel(ctx, sink, &group_tag(&filter));
                Ok(())
            })??,
            Step::Add(filter, options) => {
                let previous = self.state.subscriptions.get(&filter);
                if previous.is_some_and(|previous| previous.path != options.path) {
                    self.finish_direct(&filter);
                }
                self.state.subscribe(&filter, options);
                self.update_subscriber(&filter, options.path);
                if previous.is_none() && is_shared(&filter) {
                    self.state.steps.push_front(Step::ConsumeGroup(filter));
                }
            }
            Step::Remove(filters) => {
                // Deliveries have continued while the bindings were removed.
                self.record_history(filters.clone());
                for filter in &filters {
                    self.finish_direct(filter);
                    self.state.subscriptions.remove(filter);
                    self.update_subscriber(filter, Path::Queue);
                }
                self.state.replays.retain(|filter| self.state.subscriptions.get(filter).is_some());
            }
            Step::AwaitRoutes => {
                if let Some(installed) = self.subscriber.as_deref().map(Subscriber::installed) {
                    self.start(installed.map(|()| Ok(Vec::new())));
                }
            }
            Step::AwaitRetained => self.start(self.claim.sync().map(|result| Ok(result.map(|()| Vec::new())?))),
            Step::Replay(filters) => {
                if let Some(sys) = &mut self.state.sys {
                    filters.iter().for_each(|filter| sys.request(filter));
                }
                self.state.replays.extend(filters.into_iter().map(|filter| Replay { filter, after: None }).collect());
            }
            Step::Reply(packet) => {
                self.wire.out.send(&packet);
                self.state.is_paused = false;
                self.claim.charge_subscriptions(self.state.subscriptions.memory());
            }
            Step::Packet(packet) => self.on_packet(*packet)?,
            Step::Log(fault) => {
                if self.connection.context.may_log() {
                    warn!(%fault, "subscription rejected");
                }
            }
            Step::Fail(fault) => return Err(fault),
        }
        Ok(())
    }

    /// Whether the next step waits for earlier publishes, or for a write of the session's progress.
    #[inline]
    pub(super) fn is_next_step_waiting(&self) -> bool {
        let is_holding = self.inbound.held_bytes() > 0;
        match self.state.steps.front() {
            Some(Step::AwaitRouted) => is_holding,
            Some(Step::AwaitConfirmed) => {
                is_holding || self.state.acks.len() > 0 || self.channel.as_ref().is_some_and(|it| it.unconfirmed() > 0)
            }
            Some(Step::AwaitStored(ticket)) => *ticket > self.state.progress.stored(),
            _ => false,
        }
    }

    pub(super) fn start(&mut self, task: impl Future<Output = Result<Vec<Step>, Fault>> + Send + 'static) {
        self.task = Some(task.boxed());
    }

    /// With `may_create_queue`, the connection of a clean session deletes that queue when it closes.
    pub(super) fn bindings(&mut self, may_create_queue: bool) -> Bindings {
        let topology = self.connection.context.topology(may_create_queue && !self.is_persistent && !self.has_queue);
        Bindings {
            topology,
            exchange: self.server.config.exchange.clone(),
            queue: queues::session_queue(&self.client_id),
            has_foreign_keys: self.has_foreign_keys,
        }
    }

    /// Starts an operation of the channel. The step is put back if it has to wait for an authorization backend.
    fn operate(
        &mut self,
        step: Step,
        on_failure: OnFailure,
        operation: impl FnOnce(&mut Channel, &mut Context, &mut Encoder<'_>) -> Result<(), ChannelError>,
    ) -> Result<(), Fault> {
        self.on_failure = on_failure;
        let result = self.with_channel(operation)?;
        if self.must_repeat(result.is_err())? {
            self.state.steps.push_front(step);
            return Ok(());
        }
        result.or_else(|error| self.on_step_failed(error))
    }

    /// See [`Channel::must_repeat`].
    #[inline]
    pub(super) fn must_repeat(&mut self, has_failed: bool) -> Result<bool, Fault> {
        if !self.connection.context.may_repeat() {
            return Ok(false);
        }
        Ok(self.with_channel(|channel, ctx, _| Ok(channel.must_repeat(ctx, has_failed)))??)
    }

    #[cold]
    pub(super) fn on_step_failed(&mut self, error: ChannelError) -> Result<(), Fault> {
        let is_missing = match &error {
            ChannelError::Operation(error) => error.is_not_found(),
            error => matches!(error, ChannelError::QueueDeleted(_)),
        };
        match std::mem::take(&mut self.on_failure) {
            OnFailure::Ignore => {}
            OnFailure::Rejoin(filter) if is_missing => self.state.steps.push_front(Step::Join(filter)),
            _ => return Err(error.into()),
        }
        Ok(())
    }

    fn is_abandoned(&self, filter: &str) -> bool {
        let ctx = &self.connection.context;
        let catalog = ctx.broker().catalog();
        let vhost = &ctx.access().vhost;
        catalog.queue_named(vhost, &queues::group_queue(filter)).is_ok()
            && !queues::has_members(&catalog, vhost, &self.server.config.exchange, filter)
    }

    /// Starts or stops the direct delivery for a filter.
    fn update_subscriber(&mut self, filter: &str, path: Path) {
        self.claim.note_direct(filter, path == Path::Direct);
        if !self.state.subscriptions.has_direct() || self.closing.is_some() {
            return self.subscriber = None;
        }
        let ctx = &self.connection.context;
        let config = &self.server.config;
        let subscriber = self.subscriber.get_or_insert_with(|| {
            let vhost = &ctx.access().vhost;
            let buffer = config.subscriber_buffer.get() as usize;
            let spool = ctx.settings().spool.clone();
            Box::new(Subscriber::new(ctx.broker().routing().subscribers(), vhost, &config.exchange, buffer, spool))
        });
        match path {
            Path::Direct => subscriber.subscribe(filter),
            Path::Queue => subscriber.unsubscribe(filter),
        }
    }
}
