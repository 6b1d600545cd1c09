//! A drill's clients: two publishers with confirms, and a consumer.
//!
//! Publisher 0 and the consumer connect to nodes without faults, if there are any, and must notice
//! at most a pause. Publisher 1 connects to a node with faults. It reconnects and sends unconfirmed
//! messages again, so some of its messages may arrive twice, but none may be lost.
//!
//! Each extra queue has one more publisher and consumer on the nodes without faults.
//!
//! If backups refuse clients, all of these clients connect to the primary, and follow it when
//! another node takes over.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use warren_amqp::ShortStr;
use warren_amqp::uri::Uri;
use warren_load::{
    Consumer, ConsumerOutcome, ConsumerPlan, Gap, Groups, LoadError, LoadPublisher, Protocol, PublisherOutcome,
    PublisherPlan, Shared, Topology, outcome,
};
use warren_local_cluster::Interrupts;

use super::plan::{Consume, Load as LoadPlan, Plan, Roles};
use super::{Detour, DrillError, Side};

/// How often conditions are checked.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the consumer keeps running after the last message, to catch late duplicates.
const LINGER: Duration = Duration::from_millis(500);

/// Heartbeat in seconds of clients that follow a primary. It is short, so that they soon notice a
/// silent primary and look for the new one.
const HEARTBEAT: u16 = 1;
/// After this long without a delivery, the drill asks the cluster whether the queue still has
/// messages.
const SILENCE: Duration = Duration::from_secs(1);

/// The publisher on a node without faults.
pub(super) const STEADY: u32 = 0;
/// The publisher on a node with faults.
pub(super) const AFFECTED: u32 = 1;
/// The publisher of the first extra queue. The publishers of [`super::Step::Publish`] follow the last one.
const EXTRA: u32 = 2;

/// Where clients connect: to nodes without faults (`steady`) and to those with faults (`affected`).
#[derive(Clone, Debug)]
pub(super) struct Endpoints {
    pub(super) steady: Vec<Uri>,
    pub(super) affected: Vec<Uri>,
    /// See [`Detour`].
    pub(super) far: Option<(Side, Vec<Uri>)>,
    exchange: ShortStr,
}

impl Endpoints {
    /// Sorts nodes by whether they get faults. `only_leader` means that only the leader's node serves clients.
    pub(super) fn new(
        plan: &Plan,
        roles: &Roles,
        nodes: Vec<(String, Uri)>,
        only_leader: bool,
        detour: Detour,
    ) -> Self {
        let following = |uris: Vec<Uri>| {
            uris.into_iter().map(|uri| Uri { heartbeat: uri.heartbeat.or(Some(HEARTBEAT)), ..uri }).collect()
        };
        let uris = |nodes: Vec<(String, Uri)>| nodes.into_iter().map(|(_, uri)| uri).collect::<Vec<_>>();
        let (steady, affected) = match detour.shared {
            Some(shared) => (Vec::new(), following(shared)),
            // The operator may fault any node, and its clients must find another one.
            None if plan.involves_operator() || only_leader && roles.moves(&plan.step) => {
                (Vec::new(), following(uris(nodes)))
            }
            None if only_leader => {
                (uris(nodes.into_iter().filter(|(name, _)| *name == roles.leader).collect()), Vec::new())
            }
            None => {
                let affected = roles.affected(&plan.step);
                let (affected, steady) = nodes.into_iter().partition(|(name, _)| affected.contains(name));
                (uris(steady), uris(affected))
            }
        };
        Self { steady, affected, far: detour.far, exchange: detour.exchange.unwrap_or_default() }
    }

    /// The nodes that the consumer, the steady publisher and the other publisher connect to, in the
    /// order in which they try them.
    fn lists(&self) -> [Vec<Uri>; 3] {
        let all = |from: usize| {
            let mut uris: Vec<Uri> = self.steady.iter().chain(&self.affected).cloned().collect();
            let from = from % uris.len().max(1);
            uris.rotate_left(from);
            uris
        };
        let affected: Vec<Uri> = self.affected.iter().take(1).chain(self.steady.iter().rev()).cloned().collect();
        let [consumer, steady, affected] = match self.steady.as_slice() {
            [] => [all(1), all(0), all(2)],
            [one] => [vec![one.clone()], vec![one.clone()], affected],
            [one, other, ..] => [vec![other.clone()], vec![one.clone()], affected],
        };
        match self.far.clone() {
            None => [consumer, steady, affected],
            Some((Side::Consumer, far)) => [far, steady, affected],
            Some((Side::Publishers, far)) => [consumer, far.clone(), far],
        }
    }
}

/// The running clients.
pub(super) struct Clients {
    pub(super) shared: Arc<Shared>,
    pub(super) gaps: Gaps,
    publishers: Vec<JoinHandle<Result<PublisherOutcome, LoadError>>>,
    bulk: Vec<PublisherOutcome>,
    consumers: Vec<JoinHandle<Result<ConsumerOutcome, LoadError>>>,
    /// The consumers that have not started yet.
    consumes: Vec<(ConsumerPlan, Arc<Gap>)>,
    publishes: PublisherPlan,
    interrupts: Interrupts,
}

/// The longest times without a confirm or a delivery.
#[derive(Clone)]
pub(super) struct Gaps {
    /// One for each queue, like `deliveries`.
    pub(super) confirms: Vec<Arc<Gap>>,
    pub(super) affected_confirms: Arc<Gap>,
    pub(super) deliveries: Vec<Arc<Gap>>,
}

/// What the clients published and consumed.
pub(super) struct Done {
    pub(super) published: Vec<PublisherOutcome>,
    pub(super) consumed: ConsumerOutcome,
    pub(super) shared: Arc<Shared>,
}

impl Clients {
    pub(super) fn start(
        load_plan: &LoadPlan,
        timeout: Duration,
        runtime: &Runtime,
        run: u32,
        topology: &Topology,
        endpoints: &Endpoints,
        interrupts: &Interrupts,
    ) -> Self {
        // The publishers of `Step::Publish` have higher numbers, and their order is not checked.
        let publishers = (EXTRA + load_plan.extra_queues) as usize;
        let groups = load_plan.groups.map(|count| Groups::new(count.get().into(), publishers));
        let shared = Arc::new(Shared::new(run).with_groups(groups));
        let per_queue = || (0..topology.queues).map(|_| Arc::default()).collect();
        let gaps = Gaps { confirms: per_queue(), affected_confirms: Arc::default(), deliveries: per_queue() };
        let [consumer, steady, affected] = endpoints.lists();
        let plan = |id: u32, uris: Vec<Uri>| PublisherPlan {
            protocol: Protocol::Amqp091,
            id,
            uris,
            reconnect: true,
            exchange: endpoints.exchange.clone(),
            queue: topology.queue_of(0),
            size: load_plan.size,
            window: load_plan.window,
            persistent: true,
            messages: None,
            rate: (load_plan.rate > 0).then(|| (f64::from(load_plan.rate), f64::from(id) / 2.0)),
            timeout,
        };
        let publisher = |plan: PublisherPlan, gap: &Arc<Gap>| {
            runtime.spawn(LoadPublisher::run(plan, Arc::clone(&shared), vec![Arc::clone(gap)]))
        };
        let mut publishers = vec![publisher(plan(AFFECTED, affected), &gaps.affected_confirms)];
        let mut consumes = Vec::new();
        for (nth, (confirms, deliveries)) in (0_u32..).zip(gaps.confirms.iter().zip(&gaps.deliveries)) {
            let queue = topology.queue_of(nth as usize);
            let mut publishes = PublisherPlan { queue: queue.clone(), ..plan(STEADY, steady.clone()) };
            if nth > 0 {
                let extra = f64::from(load_plan.extra_queues);
                publishes.id = EXTRA + nth - 1;
                publishes.rate = publishes.rate.map(|(rate, _)| (rate / extra, f64::from(nth - 1) / extra));
            }
            publishers.push(publisher(publishes, confirms));
            let plan = ConsumerPlan {
                protocol: Protocol::Amqp091,
                uris: consumer.clone(),
                is_stream: false,
                reconnect: true,
                queue,
                prefetch: load_plan.prefetch,
                no_ack: false,
                single_acks: false,
                timeout,
            };
            let consumers = if load_plan.groups.is_some() { 2 } else { 1 };
            consumes.extend(std::iter::repeat_n((plan, Arc::clone(deliveries)), consumers));
        }
        let mut clients = Self {
            publishes: plan(EXTRA + load_plan.extra_queues, steady),
            publishers,
            bulk: Vec::new(),
            consumers: Vec::new(),
            consumes,
            shared,
            gaps,
            interrupts: interrupts.clone(),
        };
        if load_plan.consume == Consume::Always {
            clients.consume(runtime);
        }
        clients
    }

    fn consume(&mut self, runtime: &Runtime) {
        for (plan, gap) in self.consumes.drain(..) {
            self.consumers.push(runtime.spawn(Consumer::run(plan, Arc::clone(&self.shared), vec![gap])));
        }
    }

    /// Publishes this many messages, and waits until they are confirmed.
    pub(super) fn publish(&mut self, messages: u64, runtime: &Runtime) -> Result<(), DrillError> {
        let id = self.publishes.id + u32::try_from(self.bulk.len()).unwrap_or_default();
        let plan = PublisherPlan { id, messages: Some(messages), rate: None, ..self.publishes.clone() };
        let publisher = runtime.spawn(LoadPublisher::run(plan, Arc::clone(&self.shared), Vec::new()));
        while !publisher.is_finished() {
            self.wait(POLL_INTERVAL)?;
        }
        self.bulk.push(runtime.block_on(async { outcome(publisher.await) })?);
        Ok(())
    }

    /// Whether messages flow. Also true if a client has given up, which [`Self::wait`] then
    /// reports.
    pub(super) fn flows(&self) -> bool {
        let counts = self.shared.counts();
        self.ended() || counts.confirmed > 0 && (self.consumers.is_empty() || counts.delivered > 0)
    }

    /// Waits for this long, but fails as soon as a client has given up.
    pub(super) fn wait(&self, time: Duration) -> Result<(), DrillError> {
        let until = Instant::now() + time;
        loop {
            self.check()?;
            if self.ended() {
                return Err(DrillError::ClientStopped);
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
    }

    fn check(&self) -> Result<(), DrillError> {
        if self.interrupts.count() > 0 { Err(DrillError::Interrupted) } else { Ok(()) }
    }

    fn ended(&self) -> bool {
        self.consumers.iter().any(JoinHandle::is_finished) || self.publishers.iter().any(JoinHandle::is_finished)
    }

    /// Forgets pauses from before the first fault.
    pub(super) fn restart_gaps(&self) {
        for gap in self.gaps.confirms.iter().chain(&self.gaps.deliveries).chain([&self.gaps.affected_confirms]) {
            gap.restart(self.shared.now());
        }
    }

    /// Ends all clients immediately, so that no load runs while an interrupted drill repairs its faults.
    pub(super) fn abort(&self) {
        self.publishers.iter().for_each(JoinHandle::abort);
        self.consumers.iter().for_each(JoinHandle::abort);
    }

    /// Stops the publishers first. The consumer stops when it has all confirmed messages, when
    /// nothing has come for `timeout`, or when the queue is empty (`is_left` returns false).
    pub(super) fn stop(
        mut self,
        timeout: Duration,
        runtime: &Runtime,
        is_left: impl Fn() -> bool,
    ) -> Result<Done, DrillError> {
        self.shared.stop_publishing.store(true, Ordering::Relaxed);
        while !self.publishers.iter().all(JoinHandle::is_finished) {
            self.check()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        let mut published = Vec::new();
        for publisher in std::mem::take(&mut self.publishers) {
            published.push(runtime.block_on(async { outcome(publisher.await) }));
        }
        self.consume(runtime);
        let mut last = self.shared.counts();
        while !self.ended() && last.delivered < self.shared.counts().confirmed {
            self.check()?;
            let now = self.shared.counts();
            if now.delivered != last.delivered {
                last = now;
            }
            let silence = Duration::from_nanos(now.at.saturating_sub(last.at));
            if silence > timeout || silence > SILENCE && !is_left() {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        std::thread::sleep(LINGER);
        self.shared.stop_consuming.store(true, Ordering::Relaxed);
        let mut consumed = ConsumerOutcome::default();
        for consumer in self.consumers {
            let one = runtime.block_on(async { outcome(consumer.await) })?;
            consumed.deliveries.merge(&one.deliveries);
            consumed.connections_lost += one.connections_lost;
        }
        let mut published = published.into_iter().collect::<Result<Vec<_>, LoadError>>()?;
        published.extend(self.bulk);
        Ok(Done { published, consumed, shared: self.shared })
    }
}
