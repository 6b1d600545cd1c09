//! The coordinator of one queue: an AMQP client of its own broker that reads the queue, and does
//! what [`Undecided`] says.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use warren_amqp::{Method, Properties, ShortStr, basic, confirm, queue};
use warren_amqp_client::{CHANNEL, Client, Event, Turn, Uri};
use warren_broker::catalog::staging::HELD;
use warren_links::Connector;
use warren_membership::Membership;
use warren_policy::Prepared;

use super::error::Failure;
use super::message::{self, Identity, Message, Request};
use super::publisher::{Address, PendingPublishes};
use super::read_progress::ReadProgress;
use super::undecided::{Purpose, Room, Step, Ticket, Undecided};

/// How much a coordinator holds in memory.
const ROOM: Room = Room { messages: 100_000, bytes: 64 << 20 };
/// Nothing more is published or read while this many bytes wait for the broker.
const BACKLOG: usize = 512 * 1024;
/// How often it looks whether an interval is over.
const TICK: Duration = Duration::from_millis(250);
/// How long a stopped coordinator waits for the answers to its last publishes, and for the end of
/// its connection.
const DRAIN: Duration = Duration::from_secs(2);
const RECONNECT: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(2))
    .without_max_times();
/// A run that lasted this long resets the backoff.
const WELL: Duration = Duration::from_secs(10);
/// When a queue moves, the last coordinator has it for a moment. Only failures after that are
/// worth a warning.
const USUAL: u32 = 5;
/// The least time between two warnings about messages.
const QUIET: Duration = Duration::from_secs(60);

/// Whether an alarm or a quota may be holding back the publishers of a virtual host.
pub type IsBlocked = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// A queue for prepared messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) vhost: String,
    pub(crate) queue: String,
    pub(crate) settings: Prepared,
}

impl Plan {
    /// The queue's vhost and name.
    pub(crate) fn key(&self) -> (String, String) {
        (self.vhost.clone(), self.queue.clone())
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "prepared messages of queue '{}' in vhost '{}'", self.queue, self.vhost)
    }
}

/// Runs the coordinator until `stop`.
pub(crate) async fn run(
    plan: Plan,
    membership: Membership,
    connector: Connector,
    is_blocked: IsBlocked,
    stop: CancellationToken,
) {
    let (mut failures, mut delays) = (0_u32, RECONNECT.build());
    while !stop.is_cancelled() {
        let begun = Instant::now();
        let opened = tokio::select! {
            opened = open(&plan, &connector) => opened,
            () = stop.cancelled() => return,
        };
        let ran = match opened {
            Ok(client) => Run::new(&plan, &membership, client).run(&is_blocked, &stop).await,
            Err(error) => Err(error),
        };
        let Err(error) = ran else { return };
        if begun.elapsed() >= WELL {
            (failures, delays) = (0, RECONNECT.build());
        }
        failures += 1;
        if failures > USUAL && failures.is_power_of_two() {
            warn!(of = %plan, %error, failures, "prepared-message coordinator interrupted");
        } else {
            debug!(of = %plan, %error, failures, "prepared-message coordinator interrupted");
        }
        stop.run_until_cancelled(sleep(delays.next().unwrap_or_default())).await;
    }
}

/// Connects, and consumes the queue without a limit: a decision may be behind any number of
/// messages.
async fn open(plan: &Plan, connector: &Connector) -> Result<Client, Failure> {
    let mut client = connector.connect(&Uri::local(&plan.vhost), &plan.to_string()).await?;
    let Method::ConfirmSelectOk(_) = client.call(CHANNEL, &confirm::Select::default()).await? else {
        return Err(client.unexpected("answer to confirm.select").into());
    };
    // Exclusive, as only one client can match messages with their decisions.
    let consume = basic::Consume { queue: ShortStr::truncated(&plan.queue), exclusive: true, ..Default::default() };
    let Method::BasicConsumeOk(_) = client.call(CHANNEL, &consume).await? else {
        return Err(client.unexpected("answer to basic.consume").into());
    };
    Ok(client)
}

/// One run over one connection.
struct Run<'a> {
    plan: &'a Plan,
    membership: &'a Membership,
    client: Client,
    publisher: PendingPublishes,
    reading: ReadProgress,
    undecided: Undecided,
    warned: Option<Instant>,
}

impl<'a> Run<'a> {
    fn new(plan: &'a Plan, membership: &'a Membership, client: Client) -> Self {
        Self {
            plan,
            membership,
            client,
            publisher: PendingPublishes::default(),
            reading: ReadProgress::default(),
            undecided: Undecided::new(plan.settings.clone(), ROOM, Instant::now()),
            warned: None,
        }
    }

    async fn run(mut self, is_blocked: &IsBlocked, stop: &CancellationToken) -> Result<(), Failure> {
        info!(of = %self.plan, exchange = self.plan.settings.exchange, "prepared-message coordinator running");
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut drained_by: Option<Instant> = None;
        loop {
            while let Some(event) = self.client.next_event()? {
                self.on_event(event, drained_by.is_some())?;
            }
            if is_blocked(&self.plan.vhost) {
                self.undecided.alarmed(Instant::now());
            }
            if drained_by.is_none() {
                self.act();
            }
            while let Some(tag) = self.undecided.acknowledge() {
                self.client.out.ack(CHANNEL, tag, false);
            }
            if drained_by.is_some_and(|by| self.publisher.is_idle() || Instant::now() >= by) {
                break;
            }
            let mut turn = Turn::new(self.client.out.len() >= BACKLOG);
            tokio::select! {
                biased;
                () = stop.cancelled(), if drained_by.is_none() => drained_by = Some(Instant::now() + DRAIN),
                turned = poll_fn(|cx| self.client.poll_turn(&mut turn, cx)) => turned?,
                _ = ticks.tick() => self.look_around(),
            }
        }
        // An orderly close makes sure that the acknowledgements take effect.
        if !matches!(timeout(DRAIN, self.client.close()).await, Ok(Ok(()))) {
            debug!(of = %self.plan, "the coordinator's connection did not close cleanly");
        }
        Ok(())
    }

    /// While the coordinator drains, deliveries are left unacknowledged for its successor.
    fn on_event(&mut self, event: Event, is_draining: bool) -> Result<(), Failure> {
        match event {
            Event::Delivery(basic::Deliver { delivery_tag: tag, .. }, content) if !is_draining => {
                self.reading.take();
                match message::read(content.properties, content.body) {
                    Request::Prepared(message) => self.undecided.prepared(tag, message, Instant::now()),
                    Request::Decision(id, decision) => self.undecided.decided(tag, &id, decision),
                    Request::Neither(message, why) => self.undecided.strange(tag, message, why),
                }
            }
            Event::Return(basic::Return { exchange, routing_key: key, .. }, content) => {
                let id = Properties::parse(&content.properties).map(|properties| Identity::of(&properties));
                self.publisher.returned(Address { exchange, key, id: id.unwrap_or_default() });
            }
            Event::Method(Method::BasicAck(ack)) => self.on_confirm(ack.delivery_tag, ack.multiple, true),
            Event::Method(Method::BasicNack(nack)) => self.on_confirm(nack.delivery_tag, nack.multiple, false),
            Event::Method(Method::QueueDeclareOk(ok)) if !is_draining => self.reading.length(ok.message_count.into()),
            Event::Method(Method::BasicCancel(_)) => return Err(Failure::Cancelled),
            _ => {}
        }
        Ok(())
    }

    fn on_confirm(&mut self, sequence: u64, multiple: bool, is_ack: bool) {
        let now = Instant::now();
        for (ticket, arrived) in self.publisher.answered(sequence, multiple, is_ack) {
            self.answer(ticket, arrived, now);
        }
    }

    fn answer(&mut self, ticket: Ticket, arrived: bool, now: Instant) {
        if !arrived {
            let Prepared { exchange, check_queue, .. } = &self.plan.settings;
            match ticket.purpose {
                Purpose::Commit => {
                    self.warn(&format!("no queue bound to exchange '{exchange}' accepts a committed message"))
                }
                Purpose::Question(_) => self.warn(&format!("queue '{check_queue}' does not accept a check-back")),
                Purpose::Hold(_) => self.warn(&format!("queue '{}{HELD}' does not accept a message", self.plan.queue)),
            }
        }
        self.undecided.answered(ticket, arrived, now);
    }

    /// Does what is to be done, as far as the broker takes it.
    fn act(&mut self) {
        if let Some(time) = self.reading.progress() {
            self.undecided.read_up_to(time);
        }
        while self.client.out.len() < BACKLOG {
            match self.undecided.next(Instant::now()) {
                Some(Step::Publish(ticket, message)) => self.publish(ticket, &message),
                Some(Step::Return(tag)) => {
                    self.client.out.nack(CHANNEL, tag, false, true);
                    self.reading.give_back();
                }
                None => break,
            }
        }
    }

    fn publish(&mut self, ticket: Ticket, message: &Message) {
        let Prepared { exchange, check_queue, .. } = &self.plan.settings;
        let (exchange, key, properties) = match ticket.purpose {
            Purpose::Commit => {
                // A publish to an exchange that is not there would end the connection.
                if !self.can_publish_to(exchange) {
                    return self.answer(ticket, false, Instant::now());
                }
                (ShortStr::truncated(exchange), message.key.clone(), message.committed())
            }
            Purpose::Question(number) => (ShortStr::EMPTY, ShortStr::truncated(check_queue), message.question(number)),
            Purpose::Hold(why) => {
                let name = format!("{}{HELD}", self.plan.queue);
                self.warn(&format!("a message is moved to queue '{name}': {why}"));
                self.ensure(&name);
                (ShortStr::EMPTY, ShortStr::truncated(&name), message.held(why))
            }
        };
        let publish = basic::Publish {
            exchange: exchange.clone(),
            routing_key: key.clone(),
            mandatory: true,
            ..Default::default()
        };
        let frame_max = self.client.frame_max();
        self.client.out.publish(CHANNEL, &publish, &properties, &message.body, frame_max);
        self.publisher.sent(ticket, Address { exchange, key, id: message.id.clone() });
    }

    fn can_publish_to(&self, exchange: &str) -> bool {
        self.membership.state().exchange(&self.plan.vhost, exchange).is_ok_and(|exchange| !exchange.internal)
    }

    /// Declares a queue unless it exists, whatever its arguments are then.
    fn ensure(&mut self, name: &str) {
        if self.membership.state().queue_named(&self.plan.vhost, name).is_err() {
            let queue = ShortStr::truncated(name);
            let declare = queue::Declare { queue, durable: true, nowait: true, ..Default::default() };
            self.client.out.arguments(CHANNEL, &declare);
        }
    }

    fn look_around(&mut self) {
        let now = Instant::now();
        if self.undecided.waits(now) && self.reading.ask(now) {
            let queue = ShortStr::truncated(&self.plan.queue);
            let declare = queue::Declare { queue, passive: true, ..Default::default() };
            self.client.out.arguments(CHANNEL, &declare);
        }
        if self.undecided.is_full() {
            self.warn("the limit of undecided messages is reached: further messages wait in the queue");
        }
    }

    /// Warns an operator, but not about every message.
    fn warn(&mut self, what: &str) {
        if self.warned.is_none_or(|at| at.elapsed() >= QUIET) {
            self.warned = Some(Instant::now());
            warn!(of = %self.plan, "{what}");
        }
    }
}
