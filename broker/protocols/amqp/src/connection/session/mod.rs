//! Runs an open connection turn by turn. A turn takes whatever has arrived (octets from the client,
//! events from queues, answers from the catalog) and processes it. The results leave at the end of
//! the turn: one batch to the shards, and one vectored write to the client.

mod channels;
mod end;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustc_hash::FxHashMap;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tracing::{debug, warn};
use warren_amqp::{Arguments, Frame, Method, Payload, ReplyCode, ShortStr, connection};
use warren_broker::auth::{self, Grants, TokenError};
use warren_broker::clients::{ChannelReport, ConnectionReport, Introduction};
use warren_broker::direct::{Inbox, Reply};
use warren_broker::operations::Routes;
use warren_broker::tally::Tally;
use warren_shard::step::ToChannel;

use super::context::{Agreed, Context, Unanswered};
use super::fault::Fault;
use super::handshake::Opened;
use super::leaving::Leaving;
use super::quiet::Quiet;
use super::registry::Request;
use super::source::Source;
use super::{AmqpServer, Wire};
use crate::channel::Channel;
use end::End;

/// How often a connection without heartbeats checks its time limits.
const IDLE_TICK: Duration = Duration::from_secs(30);
/// How often to check whether a client that is held back is still connected.
const LOOK: Duration = Duration::from_secs(5);
/// A client is considered dead after this many silent ticks. A tick is half a heartbeat interval.
const SILENT_TICKS: u32 = 4;
/// The longest wait for a token to expire at a time.
const LONGEST_SLEEP: Duration = Duration::from_secs(24 * 60 * 60);

/// A connection whose vhost is open.
pub(super) struct Session<R, W> {
    wire: Wire<R, W>,
    ctx: Context,
    channels: FxHashMap<u16, Slot>,
    channel_max: u16,
    events: mpsc::UnboundedReceiver<Vec<(u16, ToChannel)>>,
    alarm: Alarm,
    /// Of a token of its own, so that connections share no lock.
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
    ticks: Interval,
    heartbeat: Heartbeat,
    /// Set when the client wants to close: how long to wait for its earlier commands.
    closing: Option<Instant>,
    /// When the client's access token expires.
    expires: Option<Instant>,
    /// A new access token that is being checked. What the client has sent after it waits.
    renewing: Option<Renewal>,
    /// The client, and how many octets it has sent.
    who: Arc<Introduction>,
    received: u64,
    quiet: Quiet,
}

/// The check of a new access token.
type Renewal = Pin<Box<dyn Future<Output = Result<Grants, TokenError>> + Send>>;

/// A channel number in use.
enum Slot {
    Open(Box<Channel>),
    /// The channel has ended, but the client has not been told yet.
    Leaving(Box<Leaving>),
    /// The broker has closed the channel, but the client has not answered yet.
    Closing,
}

/// Whether an alarm holds back publishers, and whether the client was told.
struct Alarm {
    reason: watch::Receiver<Option<Arc<str>>>,
    told: bool,
    /// The client has disconnected. The rest of its input is read in spite of the alarm, because it
    /// is no more than the socket holds and its memory is only freed that way.
    is_over: bool,
}

impl Alarm {
    fn holds_back(&self) -> bool {
        !self.is_over && self.reason.borrow().is_some()
    }
}

/// Signs of life in both directions since the last tick.
struct Heartbeat {
    wanted: bool,
    heard: bool,
    silent_ticks: u32,
    written: u64,
}

/// What starts a turn.
enum Event {
    Read(io::Result<usize>),
    Wrote(io::Result<()>),
    Told(Vec<(u16, ToChannel)>),
    Agreed(Agreed),
    Replied(Reply),
    Renewed(Result<Grants, TokenError>),
    Alarm,
    Tick,
    /// Time to check consumer timeouts between two ticks.
    Check,
    Quiet,
    /// Time to check whether a client that is held back has disconnected.
    Look,
    /// The time to wait for queues is over.
    Late,
    /// Someone other than the client has a request.
    Requested(Request),
    Stop,
}

impl<R, W> Session<R, W>
where
    R: Source,
    W: AsyncWrite + Unpin + Send,
{
    pub(super) fn new(
        server: Arc<AmqpServer>,
        wire: Wire<R, W>,
        number: u64,
        opened: Opened,
        stop: CancellationToken,
    ) -> Self {
        let (to, events) = mpsc::unbounded_channel();
        server.broker.register(number, to);
        let interval = Duration::from_secs(u64::from(opened.heartbeat));
        let tick = match (interval / 2, server.settings.consumer_timeout / 4) {
            (Duration::ZERO, Duration::ZERO) => IDLE_TICK,
            (Duration::ZERO, patience) => IDLE_TICK.min(patience),
            (beats, _) => beats,
        };
        let mut ticks = tokio::time::interval_at(Instant::now() + tick, tick);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let expires = opened.access.token().map(expiry);
        let ctx = Context {
            process: server.broker.process(),
            connection: number,
            access: opened.access,
            slot: opened.slot,
            tally: Tally { connections: 1, ..Tally::default() },
            capabilities: opened.capabilities,
            frame_max: opened.frame_max,
            out: Default::default(),
            batch: Default::default(),
            routes: Routes::new(server.broker.routing(), server.broker.exchange_tallies()),
            proposals: JoinSet::new(),
            replies: Vec::new(),
            inbox: None,
            unanswered: Unanswered::default(),
            deferred: 0,
            publishes: false,
            owns_queues: false,
            barriers_until: None,
            next_check: None,
            is_ending: false,
            confirming: Vec::new(),
            first_sequence: 1,
            firehose: None,
            opened: 0,
            last_proposal: 0,
            server: Arc::clone(&server),
        };
        Self {
            wire,
            ctx,
            channels: FxHashMap::default(),
            channel_max: opened.channel_max,
            events,
            alarm: Alarm { reason: server.broker.blocked(), told: false, is_over: false },
            stop: Box::pin(stop.child_token().cancelled_owned()),
            ticks,
            heartbeat: Heartbeat { wanted: !interval.is_zero(), heard: true, silent_ticks: 0, written: 0 },
            closing: None,
            expires,
            renewing: None,
            who: opened.who,
            received: 0,
            quiet: Quiet::default(),
        }
    }

    pub(super) async fn run(mut self: Box<Self>) {
        let end = match self.turns().await {
            Ok(never) => match never {},
            Err(end) => end,
        };
        Box::pin(self.finish(end)).await;
    }

    async fn turns(&mut self) -> Result<std::convert::Infallible, End> {
        self.ctx.tell_opened(&self.who);
        self.ctx.follow_tracing(&self.who);
        // Frames that the client sent together with its `connection.open`.
        self.on_frames()?;
        loop {
            self.conclude_turn();
            if self.may_close() {
                return Err(End::Asked);
            }
            match self.next_event().await {
                Event::Read(Ok(0)) => return Err(End::Gone("client unexpectedly closed TCP connection".to_owned())),
                Event::Read(Ok(octets)) => {
                    self.received += octets as u64;
                    self.heartbeat.heard = true;
                    self.refresh();
                    self.on_frames()?;
                }
                Event::Read(Err(error)) | Event::Wrote(Err(error)) => return Err(End::Gone(error.to_string())),
                Event::Wrote(Ok(())) => self.ctx.out.tell_written(&mut self.ctx.batch),
                Event::Told(events) => self.on_events(events)?,
                Event::Agreed(agreed) => {
                    self.refresh();
                    if let Some(Slot::Leaving(channel)) = self.channels.get_mut(&agreed.channel) {
                        channel.on_agreed(&mut self.ctx, &agreed);
                        self.after_leaving(agreed.channel);
                    } else {
                        self.on_channel(agreed.channel, |channel, ctx| channel.on_agreed(ctx, agreed))?;
                    }
                }
                Event::Replied(reply) => self.on_replies(reply)?,
                Event::Renewed(renewed) => {
                    self.on_renewed(renewed)?;
                    self.on_frames()?;
                }
                Event::Alarm => {
                    self.tell_alarm();
                    // Frames that were held back during the alarm.
                    self.on_frames()?;
                }
                Event::Tick => self.on_tick()?,
                Event::Check => self.check_channels()?,
                Event::Quiet => {
                    self.wire.frames.rest();
                    self.ctx.out.rest();
                }
                Event::Look => {
                    self.alarm.is_over = self.wire.reader.has_ended();
                    self.on_frames()?;
                }
                Event::Late => self.on_late_barriers()?,
                Event::Requested(Request::Close(reason)) => {
                    let end = if self.ctx.access.visitor.is_some() { End::SentOn } else { End::Fault };
                    return Err(end(Fault::new(ReplyCode::ConnectionForced, reason)));
                }
                // The receiver may be gone.
                Event::Requested(Request::Report(to)) => drop(to.send(self.report())),
                Event::Stop => {
                    let text = "broker forced connection closure with reason 'shutdown'";
                    return Err(Fault::new(ReplyCode::ConnectionForced, text).into());
                }
            }
        }
    }

    async fn next_event(&mut self) -> Event {
        // The socket usually takes what a turn has made, so nothing else has to be waited for.
        if !self.ctx.out.is_empty() {
            tokio::select! {
                biased;
                wrote = self.ctx.out.write(&mut self.wire.writer) => return Event::Wrote(wrote),
                () = std::future::ready(()) => {}
            }
        }
        let may_read = self.may_read();
        let is_held_back = self.ctx.publishes && self.alarm.holds_back();
        let Self { wire, ctx, events, alarm, stop, ticks, closing, expires, renewing, quiet, received, .. } = self;
        let moved = *received + ctx.out.written();
        let until = closing.or(*expires);
        let (look, late) = (is_held_back.then(|| Instant::now() + LOOK), ctx.barriers_until);
        let check = ctx.next_check;
        let has_room = ctx.out.len() < ctx.server.settings.outbox_budget;
        tokio::select! {
            read = wire.reader.read_buf(wire.frames.buffer()), if may_read => Event::Read(read),
            wrote = ctx.out.write(&mut wire.writer), if !ctx.out.is_empty() => Event::Wrote(wrote),
            Some(told) = events.recv() => Event::Told(told),
            Some(Ok(agreed)) = ctx.proposals.join_next(), if !ctx.proposals.is_empty() => Event::Agreed(agreed),
            reply = next_reply(&mut ctx.inbox), if has_room && ctx.inbox.is_some() => Event::Replied(reply),
            Ok(()) = alarm.reason.changed() => Event::Alarm,
            _ = ticks.tick() => Event::Tick,
            () = quiet.fallen(moved) => Event::Quiet,
            () = at(look) => Event::Look,
            () = at(check) => Event::Check,
            () = at(until) => Event::Tick,
            renewed = next_renewal(renewing), if renewing.is_some() => Event::Renewed(renewed),
            () = at(late) => Event::Late,
            request = ctx.slot.request(), if closing.is_none() => Event::Requested(request),
            () = stop => Event::Stop,
        }
    }

    /// Empties the cache of routes if they have changed.
    fn refresh(&mut self) {
        if self.ctx.routes.refresh() {
            self.ctx.follow_tracing(&self.who);
        }
    }

    /// The connection as it is now, for operators.
    fn report(&self) -> ConnectionReport {
        let state = match (self.alarm.holds_back(), self.ctx.publishes) {
            (false, _) => "running",
            (true, false) => "blocking",
            (true, true) => "blocked",
        };
        let open = self.channels.values().filter_map(|slot| match slot {
            Slot::Open(channel) => Some(channel.report(&self.ctx)),
            _ => None,
        });
        let mut channels: Vec<ChannelReport> = open.collect();
        channels.sort_by_key(|channel| channel.number);
        ConnectionReport {
            who: Arc::clone(&self.who),
            state,
            received: self.received,
            sent: self.ctx.out.written(),
            pending: self.ctx.out.len() as u64,
            channels,
        }
    }

    /// Whether more input may be read. The limits are described in the module above.
    fn may_read(&self) -> bool {
        let (ctx, settings) = (&self.ctx, &self.ctx.server.settings);
        self.closing.is_none()
            && self.renewing.is_none()
            && ctx.unanswered.bytes < settings.publish_budget
            && ctx.unanswered.messages < settings.publish_budget_messages
            && ctx.out.len() < settings.outbox_budget
            && ctx.deferred < settings.deferred_budget
            && !(ctx.publishes && self.alarm.holds_back())
    }

    /// Whether the client has asked to close, and its earlier commands are done.
    fn may_close(&self) -> bool {
        self.closing.is_some_and(|give_up| {
            let waits = |slot: &Slot| match slot {
                Slot::Open(channel) => channel.is_waiting(),
                Slot::Leaving(_) => true,
                Slot::Closing => false,
            };
            Instant::now() >= give_up || !self.channels.values().any(waits)
        })
    }

    /// Sends the results of a turn.
    fn conclude_turn(&mut self) {
        let ctx = &mut self.ctx;
        while let Some(number) = ctx.confirming.pop() {
            if let Some(Slot::Open(channel)) = self.channels.get_mut(&number) {
                channel.send_confirms(ctx);
            }
        }
        ctx.out.mark();
        ctx.server.tallies.take(&mut ctx.tally);
        ctx.routes.tell();
        if !ctx.batch.is_empty() {
            let batch = ctx.batch.take();
            ctx.server.broker.submit(batch);
        }
        if !ctx.replies.is_empty() {
            ctx.server.broker.direct().send(std::mem::take(&mut ctx.replies));
        }
        if ctx.publishes && !self.alarm.told && self.alarm.reason.borrow().is_some() {
            self.tell_alarm();
        }
    }

    /// Processes the frames that were read. During an alarm this stops, as in RabbitMQ, after the
    /// first content header. So a connection is held back from its first publish on.
    fn on_frames(&mut self) -> Result<(), End> {
        let alarmed = self.alarm.holds_back();
        while self.closing.is_none() && self.renewing.is_none() && !(alarmed && self.ctx.publishes) {
            let Some(frame) = self.wire.frames.next_frame().map_err(Fault::from)? else { break };
            match frame {
                Frame { channel: 0, payload } => self.on_connection_frame(payload)?,
                Frame { channel, payload } => {
                    self.ctx.publishes |= matches!(payload, Payload::Header(_));
                    self.on_channel_frame(channel, payload)?;
                }
            }
        }
        Ok(())
    }

    fn on_connection_frame(&mut self, payload: Payload) -> Result<(), Fault> {
        match payload {
            Payload::Heartbeat => Ok(()),
            Payload::Method(Method::ConnectionClose(close)) => {
                debug!(code = close.reply_code, text = %close.reply_text, "the client is closing the connection");
                self.closing = Some(Instant::now() + self.ctx.server.settings.close_timeout);
                Ok(())
            }
            Payload::Method(Method::ConnectionUpdateSecret(update)) => {
                if self.ctx.access.token().is_none() {
                    // Passwords do not expire, so as in RabbitMQ there is nothing to update.
                    self.ctx.reply(0, false, &connection::UpdateSecretOk);
                    return Ok(());
                }
                let (server, token) = (Arc::clone(&self.ctx.server), update.new_secret);
                self.renewing = Some(Box::pin(async move { auth::renew(&*server.broker, &token).await }));
                Ok(())
            }
            Payload::Method(method) => {
                let fault = Fault::channel_error("unexpected method in connection state running");
                Err(fault.in_method(method.id()))
            }
            Payload::Header(_) | Payload::Body(_) => Err(Fault::unexpected_frame("content on channel 0")),
        }
    }

    /// Lets the client go on with a new access token, which counts for everything that it does from
    /// now on.
    fn on_renewed(&mut self, renewed: Result<Grants, TokenError>) -> Result<(), Fault> {
        self.renewing = None;
        let access = &mut self.ctx.access;
        let why = match renewed {
            Ok(grants) if grants.user == access.user => {
                self.expires = Some(expiry(&grants));
                access.renew(grants);
                let may_enter = access.check_vhost(&self.ctx.server.broker.catalog()).is_ok();
                (!may_enter).then(|| format!("the token grants no access to vhost '{}'", access.vhost))
            }
            Ok(grants) => Some(format!("the token belongs to user '{}'", grants.user)),
            Err(error) => Some(error.to_string()),
        };
        if let Some(why) = why {
            warn!(user = access.user, why, "rejected a new access token");
            let fault = Fault::not_allowed("New secret was refused by one of the backends");
            return Err(fault.in_method(connection::UpdateSecret::ID));
        }
        self.ctx.routes.renew();
        self.ctx.reply(0, false, &connection::UpdateSecretOk);
        Ok(())
    }

    fn tell_alarm(&mut self) {
        let reason = self.alarm.reason.borrow().clone();
        let (ctx, told) = (&mut self.ctx, self.alarm.told);
        let quiet = !ctx.capabilities.connection_blocked;
        match reason {
            Some(reason) if ctx.publishes && !told => {
                ctx.reply(0, quiet, &connection::Blocked { reason: ShortStr::truncated(&reason) });
                self.alarm.told = true;
            }
            None if told => {
                ctx.reply(0, quiet, &connection::Unblocked);
                self.alarm.told = false;
            }
            _ => {}
        }
    }

    fn check_channels(&mut self) -> Result<(), End> {
        let now = Instant::now();
        self.ctx.next_check = None;
        let open = self.channels.iter().filter(|(_, slot)| matches!(slot, Slot::Open(_)));
        let numbers: Vec<u16> = open.map(|(number, _)| *number).collect();
        for number in numbers {
            self.on_channel(number, |channel, ctx| channel.on_tick(ctx, now))?;
        }
        Ok(())
    }

    fn on_tick(&mut self) -> Result<(), End> {
        let now = Instant::now();
        if let (Some(grants), true) = (self.ctx.access.token(), self.expires.is_some_and(|at| at <= now)) {
            if grants.is_over() {
                return Err(Fault::new(ReplyCode::ConnectionForced, "the access token has expired").into());
            }
            // The clock was put back.
            self.expires = Some(expiry(grants));
        }
        self.check_channels()?;
        if !self.heartbeat.wanted {
            return Ok(());
        }
        let written = self.ctx.out.written();
        if written == self.heartbeat.written && self.ctx.out.is_empty() {
            self.ctx.out.frames.heartbeat();
        }
        let is_heard = std::mem::take(&mut self.heartbeat.heard);
        // While nothing is read, the client cannot be heard.
        if is_heard || !self.may_read() {
            self.heartbeat.silent_ticks = 0;
        } else {
            self.heartbeat.silent_ticks += 1;
        }
        self.heartbeat.written = written;
        if self.heartbeat.silent_ticks >= SILENT_TICKS {
            return Err(End::Gone("missed heartbeats from client".to_owned()));
        }
        Ok(())
    }
}

/// When a token expires, by the clock that time-outs use.
fn expiry(grants: &Grants) -> Instant {
    let left = grants.until.duration_since(SystemTime::now()).unwrap_or_default();
    // Sleeps end a little early now and then.
    Instant::now() + left.min(LONGEST_SLEEP) + Duration::from_millis(1)
}

/// Waits until that time, forever if there is none. Timers are rare here, and so are kept out of the task.
async fn at(time: Option<Instant>) {
    match time {
        Some(time) => Box::pin(tokio::time::sleep_until(time)).await,
        None => std::future::pending().await,
    }
}

/// Waits until a new access token is checked, forever if there is none.
async fn next_renewal(renewing: &mut Option<Renewal>) -> Result<Grants, TokenError> {
    match renewing {
        Some(renewing) => renewing.await,
        None => std::future::pending().await,
    }
}

/// Waits for the next direct reply, forever if there is no inbox.
async fn next_reply(inbox: &mut Option<Inbox>) -> Reply {
    match inbox {
        Some(inbox) => inbox.next().await,
        None => std::future::pending().await,
    }
}
