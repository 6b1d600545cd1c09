//! The coordinator of one staging queue: an AMQP client of the local broker that consumes the queue and executes the
//! steps of [`Undecided`].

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

use super::error::CoordinatorError;
use super::memory::Share;
use super::message::{self, Identity, Message, Request};
use super::publisher::{Address, PendingPublishes};
use super::read_progress::ReadProgress;
use super::undecided::{Capacity, Purpose, Step, Ticket, Undecided};

/// The limit on the messages that a coordinator keeps in memory, unless its [`Share`] is less.
const CAPACITY: Capacity = Capacity { messages: 100_000, bytes: 64 << 20 };
/// Publishing and reading pause while this many bytes are unsent.
const MAX_UNSENT: usize = 512 * 1024;
/// How often timers are checked.
const TICK: Duration = Duration::from_millis(250);
/// How long a stopping coordinator waits for outstanding confirms, and then for its connection to close.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(2))
    .without_max_times();
/// A run that lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// After a queue moves, the previous coordinator briefly remains its exclusive consumer. This many failures are
/// therefore logged only at debug level.
const EXPECTED_FAILURES: u32 = 5;
/// The minimum time between two warnings about messages.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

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
    memory: Share,
    is_blocked: IsBlocked,
    stop: CancellationToken,
) {
    let mut failures = 0_u32;
    let mut delays = RECONNECT.build();
    while !stop.is_cancelled() {
        let started = Instant::now();
        let opened = tokio::select! {
            opened = open(&plan, &connector) => opened,
            () = stop.cancelled() => return,
        };
        let result = match opened {
            Ok(client) => Run::new(&plan, &membership, client, memory.sibling()).run(&is_blocked, &stop).await,
            Err(error) => Err(error),
        };
        let Err(error) = result else { return };
        if started.elapsed() >= STABLE_AFTER {
            failures = 0;
            delays = RECONNECT.build();
        }
        failures += 1;
        if failures > EXPECTED_FAILURES && failures.is_power_of_two() {
            warn!(of = %plan, %error, failures, "prepared-message coordinator interrupted");
        } else {
            debug!(of = %plan, %error, failures, "prepared-message coordinator interrupted");
        }
        stop.run_until_cancelled(sleep(delays.next().unwrap_or_default())).await;
    }
}

/// Connects, and consumes with unlimited prefetch, because any number of messages may precede a decision.
async fn open(plan: &Plan, connector: &Connector) -> Result<Client, CoordinatorError> {
    let mut client = connector.connect(&Uri::local(&plan.vhost), &plan.to_string()).await?;
    let Method::ConfirmSelectOk(_) = client.call(CHANNEL, &confirm::Select::default()).await? else {
        return Err(client.unexpected("reply to confirm.select").into());
    };
    // Exclusive, as only one client can match messages with their decisions.
    let consume = basic::Consume { queue: ShortStr::truncated(&plan.queue), exclusive: true, ..Default::default() };
    let Method::BasicConsumeOk(_) = client.call(CHANNEL, &consume).await? else {
        return Err(client.unexpected("reply to basic.consume").into());
    };
    Ok(client)
}

/// The coordinator's state for one connection.
struct Run<'a> {
    plan: &'a Plan,
    membership: &'a Membership,
    client: Client,
    publisher: PendingPublishes,
    read_progress: ReadProgress,
    undecided: Undecided,
    memory: Share,
    last_warning: Option<Instant>,
}

impl<'a> Run<'a> {
    fn new(plan: &'a Plan, membership: &'a Membership, client: Client, memory: Share) -> Self {
        Self {
            plan,
            membership,
            client,
            publisher: PendingPublishes::default(),
            read_progress: ReadProgress::default(),
            undecided: Undecided::new(plan.settings.clone(), CAPACITY, Instant::now()),
            memory,
            last_warning: None,
        }
    }

    async fn run(mut self, is_blocked: &IsBlocked, stop: &CancellationToken) -> Result<(), CoordinatorError> {
        info!(of = %self.plan, exchange = self.plan.settings.exchange, "prepared-message coordinator running");
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut drain_deadline: Option<Instant> = None;
        loop {
            let capacity = self.memory.update(self.undecided.bytes());
            self.undecided.limit_bytes(capacity.min(CAPACITY.bytes));
            while let Some(event) = self.client.next_event()? {
                self.on_event(event, drain_deadline.is_some())?;
            }
            if is_blocked(&self.plan.vhost) {
                self.undecided.on_alarm(Instant::now());
            }
            if drain_deadline.is_none() {
                self.execute_steps();
            }
            while let Some(tag) = self.undecided.next_ack() {
                self.client.out.ack(CHANNEL, tag, false);
            }
            if drain_deadline.is_some_and(|deadline| self.publisher.is_idle() || Instant::now() >= deadline) {
                break;
            }
            let mut turn = Turn::new(self.client.out.len() >= MAX_UNSENT);
            tokio::select! {
                biased;
                () = stop.cancelled(), if drain_deadline.is_none() => drain_deadline = Some(Instant::now() + DRAIN_TIMEOUT),
                turned = poll_fn(|cx| self.client.poll_turn(&mut turn, cx)) => turned?,
                _ = ticks.tick() => self.on_tick(),
            }
        }
        // An orderly close makes sure that the acknowledgements take effect.
        if !matches!(timeout(DRAIN_TIMEOUT, self.client.close()).await, Ok(Ok(()))) {
            debug!(of = %self.plan, "the coordinator's connection did not close cleanly");
        }
        Ok(())
    }

    /// While the coordinator drains, deliveries are left unacknowledged for its successor.
    fn on_event(&mut self, event: Event, is_draining: bool) -> Result<(), CoordinatorError> {
        match event {
            Event::Delivery(basic::Deliver { delivery_tag: tag, .. }, content) if !is_draining => {
                self.read_progress.on_delivery();
                match message::read(content.properties, content.body) {
                    Request::Prepared(message) => self.undecided.on_prepared(tag, message, Instant::now()),
                    Request::Decision(id, decision) => self.undecided.on_decision(tag, &id, decision),
                    Request::Invalid(message, reason) => self.undecided.on_invalid(tag, message, reason),
                }
            }
            Event::Return(basic::Return { exchange, routing_key: key, .. }, content) => {
                let id = Properties::parse(&content.properties).map(|properties| Identity::of(&properties));
                self.publisher.on_return(Address { exchange, key, id: id.unwrap_or_default() });
            }
            Event::Method(Method::BasicAck(ack)) => self.on_confirm(ack.delivery_tag, ack.multiple, true),
            Event::Method(Method::BasicNack(nack)) => self.on_confirm(nack.delivery_tag, nack.multiple, false),
            Event::Method(Method::QueueDeclareOk(ok)) if !is_draining => {
                self.read_progress.on_length(ok.message_count.into())
            }
            Event::Method(Method::BasicCancel(_)) => return Err(CoordinatorError::Cancelled),
            _ => {}
        }
        Ok(())
    }

    fn on_confirm(&mut self, sequence: u64, multiple: bool, is_ack: bool) {
        let now = Instant::now();
        for (ticket, is_enqueued) in self.publisher.on_confirm(sequence, multiple, is_ack) {
            self.on_publish_result(ticket, is_enqueued, now);
        }
    }

    fn on_publish_result(&mut self, ticket: Ticket, is_enqueued: bool, now: Instant) {
        if !is_enqueued {
            let Prepared { exchange, check_queue, .. } = &self.plan.settings;
            match ticket.purpose {
                Purpose::Commit => {
                    self.warn(&format!("no queue bound to exchange '{exchange}' accepts a committed message"))
                }
                Purpose::CheckBack(_) => self.warn(&format!("queue '{check_queue}' does not accept a check-back")),
                Purpose::Hold(_) => self.warn(&format!("queue '{}{HELD}' does not accept a message", self.plan.queue)),
            }
        }
        self.undecided.on_publish_result(ticket, is_enqueued, now);
    }

    /// Executes pending steps until the output buffer is full.
    fn execute_steps(&mut self) {
        if let Some(time) = self.read_progress.progress() {
            self.undecided.read_up_to(time);
        }
        while self.client.out.len() < MAX_UNSENT {
            match self.undecided.next(Instant::now()) {
                Some(Step::Publish(ticket, message)) => self.publish(ticket, &message),
                Some(Step::Requeue(tag)) => {
                    self.client.out.nack(CHANNEL, tag, false, true);
                    self.read_progress.on_requeue();
                }
                None => break,
            }
        }
    }

    fn publish(&mut self, ticket: Ticket, message: &Message) {
        let Prepared { exchange, check_queue, .. } = &self.plan.settings;
        let (exchange, key, properties) = match ticket.purpose {
            Purpose::Commit => {
                // Publishing to a missing exchange would close the channel.
                if !self.can_publish_to(exchange) {
                    return self.on_publish_result(ticket, false, Instant::now());
                }
                (ShortStr::truncated(exchange), message.key.clone(), message.committed())
            }
            Purpose::CheckBack(number) => {
                (ShortStr::EMPTY, ShortStr::truncated(check_queue), message.check_back(number))
            }
            Purpose::Hold(reason) => {
                let name = format!("{}{HELD}", self.plan.queue);
                self.warn(&format!("a message is moved to queue '{name}': {reason}"));
                self.ensure_queue(&name);
                (ShortStr::EMPTY, ShortStr::truncated(&name), message.held(reason))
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
        self.publisher.on_publish(ticket, Address { exchange, key, id: message.id.clone() });
    }

    fn can_publish_to(&self, exchange: &str) -> bool {
        self.membership.state().exchange(&self.plan.vhost, exchange).is_ok_and(|exchange| !exchange.internal)
    }

    /// Declares a queue if it is missing. An existing queue may have any arguments.
    fn ensure_queue(&mut self, name: &str) {
        if self.membership.state().queue_named(&self.plan.vhost, name).is_err() {
            let queue = ShortStr::truncated(name);
            let declare = queue::Declare { queue, durable: true, nowait: true, ..Default::default() };
            self.client.out.arguments(CHANNEL, &declare);
        }
    }

    fn on_tick(&mut self) {
        let now = Instant::now();
        if self.undecided.needs_read_progress(now) && self.read_progress.request_length(now) {
            let queue = ShortStr::truncated(&self.plan.queue);
            let declare = queue::Declare { queue, passive: true, ..Default::default() };
            self.client.out.arguments(CHANNEL, &declare);
        }
        if self.undecided.is_full() {
            self.warn("the limit of undecided messages is reached: further messages wait in the queue");
        }
    }

    /// Logs a rate-limited warning.
    fn warn(&mut self, text: &str) {
        if self.last_warning.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.last_warning = Some(Instant::now());
            warn!(of = %self.plan, "{text}");
        }
    }
}
