//! The life cycle of a link: connecting, running, and reconnecting after failures.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use warren_amqp_client::socket;

use super::binder::Binder;
use super::connector::Connector;
use super::ends::{Source, Target, open_source, open_target, source_uri};
use super::error::LinkError;
use super::plan::{Extent, From, Kind, LinkPlan, offset};
use super::position::Bookmark;
use super::run::{DRAIN_TIMEOUT, Run, TICK};
use super::state::{Binding, Condition, LinkState};
use super::stream::last_offset;
use super::subscription::Subscription;
use super::{backoff, buffer};

/// After this many consecutive failures, a broker's refusal ends a one-off transfer.
const MAX_REFUSALS: u32 = 3;
/// An ordered link waits for its queue's first message, which a failed link may still hold. It retries this many times,
/// [`ORDER_RETRY_DELAY`] apart.
const ORDER_RETRIES: u32 = 60;
const ORDER_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Reports whether consumers wait for the messages that a link brings.
pub(super) trait Demand: Send + Sync {
    /// Asked every few hundred milliseconds. `all`: the source is drained, so its messages are
    /// wanted even if no consumer waits for them.
    fn wanted(&self, all: bool) -> Pin<Box<dyn Future<Output = bool> + Send + '_>>;
}

/// How a link ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It has moved all requested messages.
    Done,
    /// It was stopped.
    Stopped,
    /// A run failed, and the link does not reconnect.
    Failed,
}

/// Runs a standalone link, outside of a broker, until it is done or stopped.
pub async fn run(plan: &LinkPlan, connector: &Connector, state: &LinkState, stop: &CancellationToken) -> Ended {
    Link { plan, connector, state, stop, demand: None, subscription: None, bookmark: None }.run().await
}

/// One link.
pub(super) struct Link<'a> {
    pub(super) plan: &'a LinkPlan,
    pub(super) connector: &'a Connector,
    pub(super) state: &'a LinkState,
    pub(super) stop: &'a CancellationToken,
    /// `None`: messages are always wanted.
    pub(super) demand: Option<&'a dyn Demand>,
    /// The current subscription, if the source is a federated exchange.
    pub(super) subscription: Option<&'a watch::Receiver<Arc<Subscription>>>,
    /// Keeps the position of a shovel, in case its source is a stream.
    pub(super) bookmark: Option<&'a Bookmark>,
}

impl Link<'_> {
    /// Runs the link until it is done or stopped, or its lifetime is over.
    pub(super) async fn run(&self) -> Ended {
        let Some(lifetime) = self.plan.lifetime else { return self.run_with_reconnects().await };
        let over = self.stop.child_token();
        let link = Link { stop: &over, ..*self };
        let mut running = pin!(link.run_with_reconnects());
        tokio::select! {
            ended = &mut running => return ended,
            () = tokio::time::sleep(lifetime) => over.cancel(),
        }
        match running.await {
            Ended::Stopped if !self.stop.is_cancelled() => Ended::Done,
            ended => ended,
        }
    }

    async fn run_with_reconnects(&self) -> Ended {
        let key = &self.plan.key;
        let first_delay = self.plan.reconnect.unwrap_or_default();
        let mut delays = backoff::delays(first_delay);
        let mut failures = 0_u32;
        let mut attempts = Attempts::default();
        // Only the links between sites' exchanges keep the order.
        let order = if self.plan.key.kind == Kind::Site { ORDER_RETRIES } else { 0 };
        let mut order_retries = order;
        loop {
            self.state.set_condition(Condition::Starting);
            let before = self.state.total();
            let error = tokio::select! {
                result = self.attempt(&attempts, order_retries > 0) => match result {
                    Ok(ended) => {
                        self.state.set_condition(Condition::Terminated);
                        return ended;
                    }
                    Err(error) => error,
                },
                // A run normally drains and returns when it is stopped. This timeout covers a run that hangs.
                () = self.stopped_for(DRAIN_TIMEOUT + TICK) => return Ended::Stopped,
            };
            // The messages of a failed link are still being requeued.
            if let LinkError::OutOfOrder = error {
                order_retries -= 1;
                tokio::select! {
                    () = tokio::time::sleep(ORDER_RETRY_DELAY) => continue,
                    () = self.stop.cancelled() => return Ended::Stopped,
                }
            }
            order_retries = order;
            attempts.next(&error);
            if let Some(bookmark) = self.bookmark.filter(|_| !error.is_of_target()) {
                bookmark.source_failed();
            }
            if self.state.total() > before {
                delays = backoff::delays(first_delay);
                failures = 0;
            }
            self.state.failed(error.to_string());
            // A one-off transfer does not retry refusals indefinitely.
            let is_fatal = self.plan.extent.is_finite() && error.is_refusal() && failures >= MAX_REFUSALS;
            if self.plan.reconnect.is_none() || is_fatal {
                warn!(link = %key, %error, "link failed and will not reconnect");
                self.state.set_condition(Condition::Terminated);
                return Ended::Failed;
            }
            let wait = delays.next().unwrap_or(first_delay);
            failures = failures.saturating_add(1);
            // Retries are frequent, so repeated failures are logged at growing intervals.
            let again_in_ms = wait.as_millis();
            if failures.is_power_of_two() {
                warn!(link = %key, %error, again_in_ms, failures, "link interrupted");
            } else {
                debug!(link = %key, %error, again_in_ms, failures, "link interrupted");
            }
            self.state.set_condition(Condition::Waiting);
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.stop.cancelled() => return Ended::Stopped,
            }
        }
    }

    async fn stopped_for(&self, time: Duration) {
        self.stop.cancelled().await;
        tokio::time::sleep(time).await;
    }

    async fn attempt(&self, attempts: &Attempts, in_order: bool) -> Result<Ended, LinkError> {
        if let Some(refusal) = &self.plan.authority.refusal {
            return Err(LinkError::NotPermitted(refusal.clone()));
        }
        let located = async {
            let uri = &source_uri(self.plan, attempts.source)?;
            let begin = match self.bookmark {
                Some(bookmark) => Box::pin(bookmark.start(self.plan, (self.connector, uri), self.state)).await?,
                None => self.state.next(),
            };
            Ok::<_, LinkError>((Box::pin(buffer::locate(self.plan, self.connector, uri)).await?, begin))
        };
        let (mut plan, begin) = tokio::select! {
            located = located => located.inspect_err(|_| self.state.found(None))?,
            () = self.stop.cancelled() => return Ok(Ended::Stopped),
        };
        // Reading does not shorten a stream, so its length does not tell how many messages are left.
        if begin.is_some() && plan.extent == Extent::QueueLength {
            let marks = plan.confined_marks();
            let plan = plan.to_mut();
            plan.extent = Extent::ToEnd;
            plan.marks = marks;
        }
        Link { plan: &plan, ..*self }.connect_and_forward(attempts, in_order, begin).await
    }

    /// One run. `begin` is the offset at which to start, if the source is a stream.
    async fn connect_and_forward(
        &self,
        attempts: &Attempts,
        in_order: bool,
        begin: Option<u64>,
    ) -> Result<Ended, LinkError> {
        let opened = async {
            let last = match self.plan.extent {
                Extent::ToEnd => Some(last_offset(self.plan, self.connector, attempts.source).await?),
                _ => None,
            };
            Ok::<_, LinkError>((last, self.open(attempts, begin).await?))
        };
        let (last, (mut source, mut target)) = tokio::select! {
            opened = opened => opened?,
            () = self.stop.cancelled() => return Ok(Ended::Stopped),
        };
        let from = source.connection().socket().uri();
        let to = target.connection().socket().uri();
        info!(link = %self.plan.key, source = %from, target = %to, "link running");
        let run = Run::start(self, (source, target), last.flatten(), in_order, attempts.target);
        let (From::Federated(from), Some(wanted)) = (&self.plan.source.from, self.subscription.cloned()) else {
            return run.complete().await;
        };
        let uri = &source_uri(self.plan, attempts.source)?;
        let name = self.plan.key.to_string();
        self.state.found_buffer(&from.queue.name);
        self.state.bound(Binding::Pending);
        tokio::select! {
            ended = run.complete() => ended,
            never = Binder { connector: self.connector, uri, name, from, wanted, state: self.state }.run() => match never {},
        }
    }

    /// Connects both ends. The source comes first, so that the number of waiting messages is
    /// known while the target is away. It delivers nothing until the target is connected.
    async fn open(
        &self,
        attempts: &Attempts,
        begin: Option<u64>,
    ) -> Result<(Box<dyn Source>, Box<dyn Target>), LinkError> {
        let opened = open_source(self.plan, self.connector, attempts.source, begin.map(offset)).await;
        self.state.found(opened.as_ref().ok().and_then(|source| source.ready()));
        let mut source = opened?;
        let mut target = pin!(open_target(self.plan, self.connector, attempts.target));
        loop {
            tokio::select! {
                opened = &mut target => return Ok((source, opened?)),
                turned = socket::turn(source.connection(), tokio::time::sleep(TICK)) => turned.map_err(LinkError::source)?,
            }
            source.connection().keep_alive().map_err(LinkError::source)?;
        }
    }
}

/// Which URI to try at each end. After a failure, the end that failed moves on to its next one.
#[derive(Debug, Default)]
struct Attempts {
    source: usize,
    target: usize,
}

impl Attempts {
    fn next(&mut self, error: &LinkError) {
        if error.is_of_target() { self.target += 1 } else { self.source += 1 }
    }
}
