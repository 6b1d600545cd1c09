//! A publisher: keeps its window of unconfirmed messages full, or a fixed rate, and records which
//! messages were confirmed. After a lost connection it sends unconfirmed messages again, with the
//! same stamps.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use warren_amqp::ShortStr;
use warren_amqp_client::{ClientError, Uri, socket};

use super::deliveries::BitSet;
use super::endpoints::Endpoints;
use super::protocol::{self, Protocol, Sender};
use super::{Bodies, Gap, Latencies, LoadError, LoadFuture, Pace, Shared, Stamp};

/// The settings of a publisher.
#[derive(Clone, Debug)]
pub struct PublisherPlan {
    /// Its number, from 0.
    pub id: u32,
    /// The protocol that it speaks.
    pub protocol: Protocol,
    /// Where it connects; after a lost connection, it tries the next of these.
    pub uris: Vec<Uri>,
    /// Whether it reconnects at all.
    pub reconnect: bool,
    /// The exchange to publish to, with the queue's name as the routing key. Only AMQP 0-9-1 supports another than the
    /// default one.
    pub exchange: ShortStr,
    /// The queue to publish to.
    pub queue: ShortStr,
    /// Size of a body in bytes.
    pub size: usize,
    /// Limit of unconfirmed messages; 0 publishes without confirms.
    pub window: usize,
    /// Whether messages are persistent.
    pub persistent: bool,
    /// How many messages to send; `None` means until [`Shared::stop_publishing`] is set.
    pub messages: Option<u64>,
    /// Messages per second, and the phase; see [`Pace::new`].
    pub rate: Option<(f64, f64)>,
    /// How long it keeps trying to reconnect, and waits for confirms after the last message.
    pub timeout: Duration,
}

/// The results of a publisher.
#[derive(Debug, Default)]
pub struct PublisherOutcome {
    /// Its number.
    pub id: u32,
    /// Messages sent, not counting repetitions.
    pub attempted: u64,
    /// The messages that were confirmed.
    pub confirmed: BitSet,
    /// Messages refused by a nack.
    pub refused: u64,
    /// Connections lost.
    pub connections_lost: u64,
    /// Time from when a message should have been sent to its confirm, recorded while
    /// [`Shared::measuring`] is set.
    pub latencies: Latencies,
}

/// Publishing pauses while more than this many bytes are unsent.
const MAX_UNSENT: usize = 256 * 1024;
/// How often a publisher checks whether it has finished, after its last message.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
struct Pending {
    sequence: u64,
    intended: u64,
    answered: bool,
}

/// A running publisher.
#[derive(Debug)]
pub struct LoadPublisher {
    plan: PublisherPlan,
    shared: Arc<Shared>,
    gaps: Vec<Arc<Gap>>,
    endpoints: Endpoints,
    bodies: Bodies,
    /// Messages by delivery tag, beginning with the first unanswered one; its tag is `first_tag`.
    pending: VecDeque<Pending>,
    first_tag: u64,
    /// How many of `pending` have no answer yet.
    unanswered: usize,
    outcome: PublisherOutcome,
}

impl LoadPublisher {
    /// Publishes until all is sent and answered, and reports each batch of confirms to `gaps`.
    ///
    /// # Errors
    /// The connection was lost and [`PublisherPlan::reconnect`] is off, or no connection could be
    /// made.
    pub fn run(plan: PublisherPlan, shared: Arc<Shared>, gaps: Vec<Arc<Gap>>) -> LoadFuture<'static, PublisherOutcome> {
        Box::pin(Self::drive(plan, shared, gaps))
    }

    async fn drive(
        plan: PublisherPlan,
        shared: Arc<Shared>,
        gaps: Vec<Arc<Gap>>,
    ) -> Result<PublisherOutcome, LoadError> {
        let mut publisher = Self {
            endpoints: Endpoints::new(&plan.uris, plan.reconnect, plan.timeout),
            bodies: Bodies::new(plan.size),
            pending: VecDeque::with_capacity(plan.window.min(1 << 20)),
            first_tag: 1,
            unanswered: 0,
            outcome: PublisherOutcome { id: plan.id, ..Default::default() },
            plan,
            shared,
            gaps,
        };
        let mut client = publisher.connect().await?;
        let pace = publisher.plan.rate.map(|(rate, phase)| Pace::new(&publisher.shared, rate, phase));
        loop {
            let error = match publisher.publish_all(&mut *client, pace.as_ref()).await {
                Ok(()) => break,
                Err(error) => error,
            };
            publisher.outcome.connections_lost += 1;
            if !publisher.plan.reconnect {
                return Err(error);
            }
            publisher.endpoints.lost();
            client = publisher.connect().await?;
        }
        // Everything is counted already, so an error on closing does not matter.
        let _ = client.close().await;
        Ok(publisher.outcome)
    }

    /// Connects, and sends unconfirmed messages again.
    async fn connect(&mut self) -> Result<Box<dyn Sender>, LoadError> {
        let mut client = loop {
            let opened = protocol::sender(&self.endpoints, &self.plan, self.shared.groups.as_ref()).await;
            if let Some(client) = self.endpoints.on_attempt(opened).await? {
                break client;
            }
        };
        self.pending.retain(|pending| !pending.answered);
        self.first_tag = 1;
        for pending in self.pending.clone() {
            self.send(&mut *client, pending.sequence, pending.intended)?;
        }
        Ok(client)
    }

    fn send(&mut self, client: &mut dyn Sender, sequence: u64, intended: u64) -> Result<(), ClientError> {
        let stamp = Stamp { run: self.shared.run, publisher: self.plan.id, sequence, intended };
        client.send(sequence, self.bodies.stamped(&stamp))
    }

    async fn publish_all(&mut self, client: &mut dyn Sender, pace: Option<&Pace>) -> Result<(), LoadError> {
        let mut over_since = None;
        let mut ticks = self.shared.ticks();
        loop {
            let over = self.fill(client, pace)?;
            let left = if self.plan.window > 0 { self.unanswered } else { client.unsent() };
            if over {
                let since = *over_since.get_or_insert_with(|| self.shared.now());
                let waited = self.shared.now() - since;
                if left == 0 || waited > self.plan.timeout.as_nanos() as u64 {
                    return Ok(());
                }
            }
            let was_full = client.unsent() >= MAX_UNSENT;
            socket::write_some(client.connection()).await?;
            match pace {
                _ if was_full && client.unsent() < MAX_UNSENT => {
                    socket::turn(client.connection(), tokio::task::yield_now()).await?
                }
                Some(pace) if !over => socket::turn(client.connection(), pace.next()).await?,
                None if !over => socket::turn(client.connection(), async { _ = ticks.tick().await }).await?,
                _ => socket::turn(client.connection(), tokio::time::sleep(POLL_INTERVAL)).await?,
            }
            self.take_confirms(client)?;
            client.connection().keep_alive()?;
        }
    }

    /// Sends as many messages as the window and the rate allow. Returns whether publishing is finished.
    fn fill(&mut self, client: &mut dyn Sender, pace: Option<&Pace>) -> Result<bool, ClientError> {
        let messages = self.plan.messages.unwrap_or(u64::MAX);
        let window = if self.plan.window == 0 { usize::MAX } else { self.plan.window };
        let before = self.outcome.attempted;
        let mut over = self.shared.stop_publishing.load(Ordering::Relaxed);
        let mut now = self.shared.now();
        while !over && self.unanswered < window && client.unsent() < MAX_UNSENT {
            let sequence = self.outcome.attempted;
            if sequence >= messages {
                over = true;
                break;
            }
            if !client.has_credit() {
                break;
            }
            let intended = match pace {
                Some(pace) => {
                    let intended = pace.intended(sequence);
                    if intended > now {
                        break;
                    }
                    intended
                }
                None => {
                    // Reading the clock for every eighth message is enough.
                    if sequence.is_multiple_of(8) {
                        now = self.shared.now();
                    }
                    now
                }
            };
            self.send(client, sequence, intended)?;
            self.outcome.attempted += 1;
            if self.plan.window > 0 {
                self.pending.push_back(Pending { sequence, intended, answered: false });
                self.unanswered += 1;
            } else {
                self.outcome.confirmed.insert(sequence);
            }
        }
        let sent = self.outcome.attempted - before;
        if sent > 0 {
            self.shared.attempted.fetch_add(sent, Ordering::Relaxed);
            if self.plan.window == 0 {
                self.shared.confirmed.fetch_add(sent, Ordering::Relaxed);
            }
        }
        Ok(over)
    }

    fn take_confirms(&mut self, client: &mut dyn Sender) -> Result<(), LoadError> {
        let before = self.outcome.confirmed.len();
        let now = self.shared.now();
        let measuring = self.shared.measuring.load(Ordering::Relaxed);
        while let Some((tags, is_confirm)) = client.next_answer()? {
            self.answer(&tags, (measuring && is_confirm).then_some(now), is_confirm);
        }
        let confirmed = self.outcome.confirmed.len() - before;
        if confirmed > 0 && self.plan.window > 0 {
            self.shared.confirmed.fetch_add(confirmed, Ordering::Relaxed);
            for gap in &self.gaps {
                gap.event(now);
            }
        }
        Ok(())
    }

    fn answer(&mut self, tags: &RangeInclusive<u64>, now: Option<u64>, confirmed: bool) {
        let Some(last) = tags.end().checked_sub(self.first_tag).and_then(|index| usize::try_from(index).ok()) else {
            return;
        };
        let first = tags.start().saturating_sub(self.first_tag) as usize;
        for index in first..=last.min(self.pending.len().saturating_sub(1)) {
            let Some(pending) = self.pending.get_mut(index).filter(|pending| !pending.answered) else { continue };
            pending.answered = true;
            self.unanswered -= 1;
            if confirmed {
                self.outcome.confirmed.insert(pending.sequence);
            } else {
                self.outcome.refused += 1;
            }
            if let Some(now) = now {
                self.outcome.latencies.record(now.saturating_sub(pending.intended));
            }
        }
        while self.pending.front().is_some_and(|pending| pending.answered) {
            self.pending.pop_front();
            self.first_tag += 1;
        }
    }
}
