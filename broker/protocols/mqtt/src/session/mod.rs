//! The state machine of an open connection.
//!
//! Publishes and acknowledgements never wait for each other. Everything else is a sequence of [`Step`]s, and the next
//! packet is taken when they have run. A change of the subscriptions first waits for the publishes before it.

mod closing;
mod deliver;
mod publish;
mod resend;
mod steps;
mod subscribe;

use std::future::poll_fn;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use warren_broker::delivery::mqtt::Subscriber;
use warren_broker::operations::Operations;
use warren_client_layer::ChannelError;
use warren_client_layer::channel::Channel;
use warren_client_layer::connection::{Connection, Event};
use warren_client_layer::context::Context;
use warren_client_layer::driver::{Driver, Input, Lost, StateMachine};
use warren_convert::mqtt::publisher_id;
use warren_mqtt::{Packet, Reason};
use warren_mqtt_state::{Claim, Eviction};

use crate::MqttServer;
use crate::fault::Fault;
use crate::handshake::Opened;
use crate::keep_alive::KeepAlive;
use crate::outbound::{Awaited, MAX_IN_FLIGHT, Outbound};
use crate::progress::Progress;
use crate::subscriptions::{Subscriptions, is_shared};
use crate::wire::Wire;
use closing::{Closing, End};
use deliver::{Encoder, State};
use publish::Inbound;
use steps::{OnFailure, Step};

/// The connection's only channel.
const CHANNEL: u16 = 1;
/// The socket is not read while this many packets wait for their answers.
const MAX_UNANSWERED: usize = 65_536;

/// A step that waits for the catalog or for other nodes. It returns the steps that follow it.
type Task = BoxFuture<'static, Result<Vec<Step>, Fault>>;

/// An open connection.
pub(crate) struct Session {
    server: Arc<MqttServer>,
    wire: Wire,
    connection: Connection,
    claim: Claim,
    client_id: Box<str>,
    /// Whether the session outlives the connection.
    is_persistent: bool,
    /// Whether `CONNECT` asked for that, so that `DISCONNECT` may change the expiry.
    may_change_expiry: bool,
    has_queue: bool,
    /// See [`crate::bindings::Bindings::has_foreign_keys`].
    has_foreign_keys: bool,
    /// See [`warren_mqtt::Connect::is_bridge`].
    is_bridge: bool,
    /// The state of the permissions when the subscriptions were last checked.
    authorized_at: u64,
    /// Opened for the first publish or consumer.
    channel: Option<Box<Channel>>,
    on_failure: OnFailure,
    /// Set while the session has direct subscriptions.
    subscriber: Option<Box<Subscriber>>,
    state: State,
    inbound: Inbound,
    task: Option<Task>,
    keep_alive: KeepAlive,
    closing: Option<Box<Closing>>,
}

/// The result of waiting for anything but the socket and the client layer.
pub(crate) enum Work {
    Task(Result<Vec<Step>, Fault>),
    /// A direct message has arrived, or a retained message is committed or found.
    Progress,
    Evicted(Eviction),
}

impl StateMachine for Session {
    type Buffers = Wire;
    type Work = Work;
    /// The reason is in [`Closing`], because turns continue while the connection drains.
    type End = ();

    fn sources(&mut self) -> (&mut Connection, &mut Wire, impl Future<Output = Work> + Send) {
        let has_room = self.state.may_send(&self.wire.out) && self.state.held_run.is_none();
        let is_open = self.closing.is_none();
        let Self { wire, connection, claim, subscriber, state, inbound, task, .. } = self;
        let work = async move {
            tokio::select! {
                Some(()) = async { subscriber.as_mut()?.ready(has_room).map(Some).await } => Work::Progress,
                () = poll_fn(|context| state.replays.poll_search(context)) => Work::Progress,
                () = poll_fn(|context| inbound.poll_retained(context)) => Work::Progress,
                Some(result) = async { Some(task.as_mut()?.await) } => Work::Task(result),
                eviction = poll_fn(|context| claim.poll_evicted(context)), if is_open => Work::Evicted(eviction),
            }
        };
        (connection, wire, work)
    }

    fn may_read(&self) -> bool {
        self.closing.is_none()
            && !self.is_waiting()
            && self.connection.may_read()
            && self.inbound.held_bytes() < self.connection.context.settings().publish_budget
            && self.state.acks.len() + self.state.gated.len() < MAX_UNANSWERED
    }

    fn deadline(&self) -> Option<Instant> {
        if let Some(closing) = &self.closing {
            return Some(closing.deadline);
        }
        let sys = self.state.sys.as_ref().filter(|_| self.state.may_send(&self.wire.out));
        self.keep_alive.deadline.into_iter().chain(sys.map(|sys| sys.next_update())).min()
    }

    fn reads_before(&self, work: &Work) -> bool {
        matches!(work, Work::Evicted(eviction) if self.reads_before_eviction(eviction))
    }

    fn deferred_bytes(&self) -> usize {
        self.inbound.held_bytes()
    }

    fn on_input(&mut self, input: Input<Work>) -> Result<(), ()> {
        self.wire.out.spooled = self.connection.spooled();
        if let Err(fault) = self.check_subscriptions() {
            self.fail(fault);
        }
        if let Err(fault) = self.apply(input) {
            self.fail(fault);
        }
        if self.is_aborted() { self.advance() } else { Ok(()) }
    }

    fn advance(&mut self) -> Result<(), ()> {
        self.wire.out.spooled = self.connection.spooled();
        // Each failure may leave work that closing completes, such as answers that are due.
        while let Err(fault) = self.try_advance() {
            if !self.fail(fault) {
                break;
            }
        }
        self.state.outbound.spool_blocked(|| self.connection.context.claim_spool());
        self.claim.count_packets(std::mem::take(&mut self.inbound.received), std::mem::take(&mut self.wire.out.sent));
        for (place, cause) in std::mem::take(&mut self.state.skipped) {
            self.connection.context.broker().incidents().skipped(place.queue, place.offset, "an MQTT session", cause);
        }
        if std::mem::take(&mut self.state.has_deliveries) && self.wire.out.unwritten() == 0 {
            self.connection.skip_deliveries();
        }
        if self.may_finish() { Err(()) } else { Ok(()) }
    }

    fn finish(self: Box<Self>, driver: Driver, (): ()) -> impl Future<Output = ()> + Send {
        self.release(driver)
    }
}

impl Session {
    pub(crate) fn new(server: Arc<MqttServer>, wire: Wire, opened: Opened) -> Self {
        let Opened { connection, connect, claim, is_persistent, subscriptions } = opened;
        let config = &server.config;
        let properties = &connect.properties;
        let publisher = publisher_id(&connect.client_id);
        let quota = properties.receive_maximum().unwrap_or(u16::MAX).min(config.prefetch).clamp(1, MAX_IN_FLIGHT);
        let aliases = properties.topic_alias_maximum().unwrap_or(0).min(config.topic_alias_maximum);
        let outbound = Outbound::new(quota, aliases, publisher, claim.first_unsent());
        let mut state = State::new(Subscriptions::new(publisher), outbound, Progress::new(is_persistent));
        state.resends_expired = claim.has_same_queue();
        if let Some(subscriptions) = &subscriptions {
            state.steps.extend([Step::ConsumeSession, Step::LoadProgress]);
            state.is_paused = true;
            state.has_revoked = subscriptions.has_revoked;
            for (filter, options) in &subscriptions.permitted {
                if state.subscribe(filter, *options).is_none() && is_shared(filter) {
                    state.steps.push_back(Step::Join(filter.clone()));
                }
            }
            claim.charge_subscriptions(state.subscriptions.memory());
        }
        Self {
            wire,
            connection,
            claim,
            client_id: connect.client_id.as_str().into(),
            is_persistent,
            may_change_expiry: properties.session_expiry().is_some_and(|seconds| seconds > 0),
            has_queue: subscriptions.is_some(),
            has_foreign_keys: subscriptions.is_some_and(|resumed| resumed.has_foreign_keys),
            is_bridge: connect.is_bridge,
            authorized_at: 0,
            channel: None,
            on_failure: OnFailure::Close,
            subscriber: None,
            state,
            inbound: Inbound::new(publisher),
            task: None,
            keep_alive: KeepAlive::new(connect.keep_alive, Instant::now()),
            closing: None,
            server,
        }
    }

    /// Fails if the user may no longer make one of the subscriptions. The next `CONNECT` removes it from the session.
    fn check_subscriptions(&mut self) -> Result<(), Fault> {
        let ctx = &mut self.connection.context;
        let subscriptions = &self.state.subscriptions;
        if subscriptions.len() == 0 || self.closing.is_some() {
            return Ok(());
        }
        ctx.refresh();
        let exchange = &self.server.config.exchange;
        let check = |it: Operations<'_>| subscriptions.check_each(|filter| it.check_subscription(exchange, filter));
        ctx.revocation(&mut self.authorized_at, check).map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    fn apply(&mut self, input: Input<Work>) -> Result<(), Fault> {
        match input {
            Input::Read(_) => self.keep_alive.on_activity(Instant::now()),
            Input::Written if self.is_output_full() => self.keep_alive.on_activity(Instant::now()),
            Input::Written | Input::Heartbeat | Input::Work(Work::Progress) => {}
            // The input is still processed after a failed write, because it may end with `DISCONNECT`.
            Input::Lost(Lost::Write(_)) => {}
            Input::Lost(lost) => self.close(End::Lost(lost)),
            Input::Event(event) => self.on_event(event)?,
            Input::Work(Work::Task(result)) => {
                self.task = None;
                self.state.push_steps(result?);
            }
            Input::Work(Work::Evicted(eviction)) => self.on_evicted(eviction)?,
            Input::Deadline if self.closing.is_some() => self.abort(),
            Input::Deadline => self.check_keep_alive()?,
        }
        Ok(())
    }

    /// Whether the current step waits.
    #[inline]
    fn is_waiting(&self) -> bool {
        self.task.is_some()
            || self.is_channel_waiting()
            || self.state.progress.is_loading()
            || self.is_next_step_waiting()
    }

    #[inline]
    fn is_channel_waiting(&self) -> bool {
        self.channel.as_ref().is_some_and(|channel| channel.is_waiting())
    }

    fn is_output_full(&self) -> bool {
        self.wire.out.unwritten() >= self.connection.context.settings().output_budget
    }

    /// Does everything that is possible without waiting.
    fn try_advance(&mut self) -> Result<(), Fault> {
        if self.is_aborted() {
            return Ok(());
        }
        self.state.fault.take().map_or(Ok(()), Err)?;
        self.route_held()?;
        loop {
            self.take_packets()?;
            self.route_held()?;
            self.send_answers()?;
            // No event follows if this has completed the publishes that a step waits for.
            if self.state.steps.is_empty() || self.is_waiting() {
                break;
            }
        }
        self.send_messages()?;
        self.store_progress()?;
        // A write that turns out to be unnecessary releases its packets immediately.
        self.state.send_gated(&mut self.wire.out);
        // It also releases a step, and no event follows.
        if matches!(self.state.steps.front(), Some(Step::AwaitStored(_))) && !self.is_waiting() {
            return self.try_advance();
        }
        Ok(())
    }

    /// Runs steps, and processes further packets, until a step waits or the buffer is exhausted.
    fn take_packets(&mut self) -> Result<(), Fault> {
        while !self.is_waiting() {
            if let Some(step) = self.state.steps.pop_front() {
                self.run_step(step)?;
                continue;
            }
            if self.wire.packets.is_publish_next() {
                self.connection.mark_publisher();
            }
            if self.closing.is_some() || self.connection.is_paused() {
                break;
            }
            let Some(packet) = self.wire.packets.next_packet()? else { break };
            self.on_packet(packet)?;
        }
        Ok(())
    }

    #[inline]
    fn on_packet(&mut self, packet: Packet) -> Result<(), Fault> {
        let received = &mut self.inbound.received;
        *(if matches!(packet, Packet::Publish(_)) { &mut received.publishes } else { &mut received.others }) += 1;
        match packet {
            Packet::Publish(publish) => self.on_publish(publish)?,
            Packet::PubRel(ack) => self.on_release(ack.id),
            Packet::PubAck(ack) => self.on_completed(ack.id, Awaited::Ack)?,
            Packet::PubRec(ack) if ack.reason.is_error() => self.on_completed(ack.id, Awaited::Rec)?,
            Packet::PubRec(ack) => self.on_received(ack.id)?,
            Packet::PubComp(ack) => self.on_completed(ack.id, Awaited::Comp)?,
            Packet::Subscribe(subscribe) => self.on_subscribe(&subscribe)?,
            Packet::Unsubscribe(unsubscribe) => self.on_unsubscribe(unsubscribe),
            Packet::PingReq => self.wire.out.send(&Packet::PingResp),
            Packet::Disconnect(status) => self.on_disconnect(&status)?,
            other => return Err(Fault::protocol(format_args!("unexpected {}", other.name()))),
        }
        Ok(())
    }

    /// Calls the channel, which is opened first if necessary.
    #[inline]
    fn with_channel<T>(
        &mut self,
        call: impl FnOnce(&mut Channel, &mut Context, &mut Encoder<'_>) -> Result<T, ChannelError>,
    ) -> Result<Result<T, ChannelError>, Fault> {
        let ctx = &mut self.connection.context;
        let channel = opened(&mut self.channel, ctx, &self.state)?;
        Ok(call(channel, ctx, &mut Encoder { out: &mut self.wire.out, state: &mut self.state }))
    }

    /// Passes an event to the channel, if it is open.
    #[inline]
    fn notify_channel(
        &mut self,
        call: impl FnOnce(&mut Channel, &mut Context, &mut Encoder<'_>) -> Result<(), ChannelError>,
    ) -> Result<(), Fault> {
        if self.channel.is_none() {
            return Ok(());
        }
        self.with_channel(call)?.or_else(|error| self.on_step_failed(error))
    }

    fn on_event(&mut self, event: Event) -> Result<(), Fault> {
        match event {
            Event::Queues(events) => {
                for (_, event) in events {
                    // A connection that drains after a fault still needs the remaining events.
                    if self.connection.context.must_confirm_before(&event)
                        && let Err(fault) = self.send_answers()
                        && !self.fail(fault)
                    {
                        break;
                    }
                    self.notify_channel(|channel, ctx, sink| channel.on_event(ctx, sink, event))?;
                }
            }
            Event::Proposal(result) => {
                self.notify_channel(|channel, ctx, sink| channel.on_proposal(ctx, sink, result))?
            }
            // MQTT has no packet that announces an alarm or renews a token, and no direct reply-to.
            Event::Alarm | Event::Probe | Event::TokenRenewed(_) | Event::DirectReply(_) => {}
            Event::Tick | Event::CheckTimeouts => {
                if let Some(channel) = &mut self.channel {
                    channel.check_timeouts(&mut self.connection.context, Instant::now())?;
                }
                self.check_keep_alive()?;
            }
            Event::BarrierTimeout => self.notify_channel(|channel, ctx, sink| channel.poll_barrier(ctx, sink))?,
            Event::Idle => {
                self.wire.shrink();
                self.state.shrink();
                self.inbound.shrink();
            }
            Event::Report(request) => self.connection.send_report(request, self.channel.as_deref().into_iter()),
            Event::Close(reason) => return Err(reason.into()),
        }
        Ok(())
    }

    fn check_keep_alive(&mut self) -> Result<(), Fault> {
        let now = Instant::now();
        // Silence does not count while the broker is not reading, unless the client has caused that.
        if (!self.may_read() || self.connection.waits_for_memory()) && !self.is_output_full() {
            self.keep_alive.on_activity(now);
        }
        match self.keep_alive.has_expired(now) && self.closing.is_none() {
            true => Err(Fault::new(Reason::KEEP_ALIVE_TIMEOUT, "the client has missed its keep alive")),
            false => Ok(()),
        }
    }
}

/// The channel, which is opened if necessary.
#[inline]
fn opened<'a>(
    channel: &'a mut Option<Box<Channel>>,
    ctx: &mut Context,
    state: &State,
) -> Result<&'a mut Channel, Fault> {
    Ok(match channel {
        Some(channel) => channel,
        None => channel.insert(open_channel(ctx, state.outbound.quota())?),
    })
}

#[cold]
fn open_channel(ctx: &mut Context, prefetch: u16) -> Result<Box<Channel>, Fault> {
    let mut channel = Box::new(Channel::open(ctx, CHANNEL)?);
    channel.enable_confirms()?;
    channel.ignore_deleted_queues();
    channel.set_consumer_prefetch(prefetch.into());
    Ok(channel)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_connection_stays_small() {
        let task = warren_client_layer::driver::serve::<Session>(std::future::pending());
        // An idle connection has 10 KiB in all, most of which the socket, the runtime and the registry take.
        let size = size_of::<Session>() + size_of_val(&*task);
        assert!(size <= 3584, "{size} bytes");
    }
}
