//! Tracks the transfers in flight, and the queues that have yet to confirm them. It has no task and no clock of its
//! own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustc_hash::{FxHashMap, FxHashSet};
use smallvec::SmallVec;
use tracing::warn;
use warren_catalog::{Capability, Queue, State};
use warren_convert::view::{delay, mark};
use warren_convert::{CODEC, Metadata, Original};
use warren_message::{Message, Origin, RemoteQueue};
use warren_policy::QueueType;
use warren_queue::{DeadLetter, Reason};
use warren_replication::exit::Exit;
use warren_shard::step::{Deferral, Input, Local, Obstacle, Progress, ToChannel, Transfer, Transfers, exit_of};
use warren_types::{Epoch, Offset, QueueId, Session};

use super::local_channel::publish_answer;
use super::{Moves, Reports, death, exempt_from_deduplication, notice};
use crate::delivery::mqtt::Outbox;
use crate::operations::Published;
use crate::ports::{Addressed, Routing};
use crate::routing::copies;
use crate::shard::batch::Batch;

/// The same warning is logged at most once in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A transfer in flight.
#[derive(Debug)]
struct Moving {
    source: QueueId,
    epoch: Epoch,
    dead_letter: Option<Arc<DeadLetter>>,
    transfer: Transfer,
    original: Original,
    /// The message itself has arrived, or had no target. The notification for its publisher is now in flight.
    is_notice: bool,
    /// As in [`Progress::dropped`].
    dropped: Option<Exit>,
    /// Target queues that have not answered yet.
    waits: SmallVec<[QueueId; 2]>,
    /// As in [`Progress::routed`], with the targets of this attempt.
    routed: SmallVec<[QueueId; 2]>,
    obstacles: Vec<Obstacle>,
}

impl Moving {
    /// The identity by which a target deduplicates this attempt if the source's next leader repeats it. It includes the
    /// purpose, because a message, its final notification and its `waiting` notification may all go to one queue.
    fn origin(&self) -> Option<Origin> {
        let Transfer { offset, floor, reason, .. } = self.transfer;
        let purpose = match reason {
            _ if !self.is_notice => *b"transfer",
            Reason::Waiting => *b"waiting ",
            _ => *b"outcome ",
        };
        let session = u128::from(u64::from_be_bytes(purpose)) << 64 | u128::from(self.source.0);
        // Positions count from 1.
        Some(Origin { queue: RemoteQueue::session(session), sequence: offset.0 + 1, floor: floor?.0 + 1 })
    }

    /// Whether the transfer is complete if this attempt succeeds.
    fn is_last(&self) -> bool {
        self.transfer.resumption.as_ref().is_none_or(|resumption| resumption.is_last)
    }

    /// The target whose backlog this attempt comes from.
    fn retried_target(&self) -> Option<QueueId> {
        match self.transfer.resumption.as_ref()?.obstacle {
            Obstacle::Queue(target) => Some(target),
            Obstacle::NoRoute => None,
        }
    }

    /// Reduces the message's routes to the targets of this attempt. A retry goes only to its own
    /// target. If that was deleted or unbound, it goes to the queues that are new among the routes.
    fn select(&mut self, routes: &mut Vec<QueueId>) {
        let retried = self.retried_target();
        self.routed.retain(|routed| Some(*routed) != retried);
        match retried.filter(|target| routes.contains(target)) {
            Some(target) => *routes = vec![target],
            None => routes.retain(|route| !self.routed.contains(route)),
        }
        self.routed.extend_from_slice(routes);
    }

    /// Records that a target cannot accept the message now. Returns whether other messages would fail too.
    fn obstructed(&mut self, catalog: &State, target: QueueId) -> bool {
        // A message that can never fit must not wait at the head of the target's backlog.
        let limit = catalog.queue(target).and_then(|queue| largest_body(catalog, queue)).filter(|_| !self.is_notice);
        let fits = limit.is_none_or(|limit| CODEC.payload_size(&self.transfer.message) <= limit);
        if !fits {
            self.routed.retain(|routed| *routed != target);
        }
        self.obstacles.push(if fits { Obstacle::Queue(target) } else { Obstacle::NoRoute });
        fits
    }
}

/// A queue that this node leads.
#[derive(Debug)]
struct Source {
    /// Transfers of other epochs are abandoned.
    epoch: Epoch,
    /// Targets that have refused a message or were unavailable. New messages for them are deferred without a publish,
    /// so they neither overtake the backlog nor occupy the leader's window.
    blocked: FxHashSet<QueueId>,
}

/// The message to publish, with at least one target queue. The error holds the reason to discard it, or `None` if it
/// needed no target.
type Routed = Result<(Message, Vec<QueueId>), Option<Exit>>;

/// The mover's pending output.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    /// Publishes to the target queues.
    pub(super) publishes: Vec<(QueueId, Local)>,
    /// Messages for direct MQTT subscribers.
    pub(super) outbox: Outbox,
    pub(super) reports: Reports,
}

/// The transfers of all leaders on this node.
pub(super) struct Mover {
    session: Session,
    routing: Arc<dyn Routing>,
    /// The maximum size of a message's properties, in bytes.
    max_properties_size: usize,
    /// The last sequence used (§4.8).
    sequence: u64,
    sources: FxHashMap<QueueId, Source>,
    moving: FxHashMap<u64, Moving>,
    batch: Batch,
    outbox: Outbox,
    arrived: FxHashMap<(QueueId, Epoch, Option<Exit>), Vec<Offset>>,
    deferred: FxHashMap<(QueueId, Epoch), Vec<Deferral>>,
    last_warned: FxHashMap<&'static str, Instant>,
}

impl Mover {
    pub(super) fn new(session: Session, routing: Arc<dyn Routing>, max_properties_size: usize) -> Self {
        Self {
            session,
            routing,
            max_properties_size,
            sequence: 0,
            sources: FxHashMap::default(),
            moving: FxHashMap::default(),
            batch: Batch::default(),
            outbox: Outbox::default(),
            arrived: FxHashMap::default(),
            deferred: FxHashMap::default(),
            last_warned: FxHashMap::default(),
        }
    }

    /// Starts the transfers that leaders request.
    pub(super) fn moves(&mut self, catalog: &State, now: Instant, moves: Vec<Moves>) {
        for Moves { queue, dead_letter, transfers } in moves {
            let (epoch, transfers) = match transfers {
                Transfers::Move(epoch, transfers) => (epoch, transfers),
                Transfers::Unblocked(target) => {
                    self.sources.entry(queue).and_modify(|source| _ = source.blocked.remove(&target));
                    continue;
                }
                Transfers::Over => {
                    self.sources.remove(&queue);
                    continue;
                }
            };
            self.sources.entry(queue).or_insert_with(|| Source { epoch, blocked: FxHashSet::default() }).epoch = epoch;
            let dead_letter = dead_letter.map(Arc::new);
            for mut transfer in transfers {
                let original = Original::take(&mut transfer.message);
                let progress = transfer.resumption.as_ref().map(|resumption| &resumption.progress);
                let moving = Moving {
                    source: queue,
                    epoch,
                    dead_letter: dead_letter.clone(),
                    is_notice: progress.is_some_and(|progress| progress.is_notice),
                    dropped: progress.and_then(|progress| progress.dropped),
                    routed: progress.map(|progress| SmallVec::from_slice(&progress.routed)).unwrap_or_default(),
                    transfer,
                    original,
                    waits: SmallVec::new(),
                    obstacles: Vec::new(),
                };
                self.start(catalog, now, moving);
            }
        }
    }

    /// Handles the confirms and refusals of target queues.
    pub(super) fn answers(&mut self, catalog: &State, now: Instant, answers: Vec<(u16, ToChannel)>) {
        for (queue, outcome, sequences) in answers.iter().filter_map(|(_, event)| publish_answer(event)) {
            for sequence in sequences {
                self.answered(catalog, sequence, queue, Published::from(outcome) == Published::Rejected, now);
            }
        }
    }

    /// Takes the output that has accumulated since the last call.
    pub(super) fn take(&mut self) -> Outgoing {
        let arrived = self.arrived.drain();
        let arrived =
            arrived.map(|((queue, epoch, dropped), all)| (queue, Input::Transferred(queue, epoch, all, dropped)));
        let deferred = self.deferred.drain().map(|((queue, epoch), all)| (queue, Input::Deferred(queue, epoch, all)));
        let reports = arrived.chain(deferred).collect();
        Outgoing { reports, publishes: self.batch.take(), outbox: std::mem::take(&mut self.outbox) }
    }

    /// The message's queue, if its leader still waits for the result.
    fn source(&mut self, moving: &Moving) -> Option<&mut Source> {
        self.sources.get_mut(&moving.source).filter(|source| source.epoch == moving.epoch)
    }

    /// Publishes a message to those of its targets that can be expected to take it.
    fn start(&mut self, catalog: &State, now: Instant, mut moving: Moving) {
        let routed = if moving.is_notice {
            self.notice(catalog, &moving).ok_or(None)
        } else {
            self.route(catalog, now, &moving)
        };
        let (mut message, mut targets) = match routed {
            Ok(routed) => routed,
            Err(why) => return self.without_route(catalog, now, moving, why),
        };
        moving.select(&mut targets);
        let Some(source) = self.source(&moving) else { return };
        targets.retain(|target| {
            let is_blocked = source.blocked.contains(target) && moving.retried_target() != Some(*target);
            let waits = is_blocked || catalog.queue(*target).is_some_and(is_unavailable);
            if waits && moving.obstructed(catalog, *target) {
                source.blocked.insert(*target);
            }
            !waits
        });
        let Some((last, others)) = targets.split_last() else { return self.finish(catalog, now, moving) };
        if let Some(origin) = moving.origin() {
            let mut envelope = CODEC.bare_envelope(&message.properties);
            envelope.annotations.sender.origin = Some(origin);
            // A delayed message reaches its first queue, whose deduplication applies as to any publish.
            if !moving.is_notice && moving.transfer.reason.is_death() && catalog.supports(Capability::MessageHistory) {
                exempt_from_deduplication(&mut envelope);
            }
            message.envelope = envelope.encode();
        }
        if !moving.is_notice {
            message = moving.original.restore(message);
        }
        self.sequence += 1;
        for target in others {
            self.batch.publish(*target, self.session, self.sequence, message.clone());
        }
        self.batch.publish(*last, self.session, self.sequence, message);
        moving.waits = targets.into();
        self.moving.insert(self.sequence, moving);
    }

    /// Drops a message that has no target, unless its queue keeps such dead letters.
    fn without_route(&mut self, catalog: &State, now: Instant, mut moving: Moving, why: Option<Exit>) {
        if why.is_some() && moving.dead_letter.as_ref().is_some_and(|to| to.at_least_once) {
            // Former targets may be bound again, and not all of them have the message.
            moving.routed.clear();
            moving.obstacles.push(Obstacle::NoRoute);
        } else if why.is_some() && moving.is_last() {
            moving.dropped = why;
        }
        self.finish(catalog, now, moving);
    }

    fn route(&mut self, catalog: &State, now: Instant, moving: &Moving) -> Routed {
        let queue = catalog.queue(moving.source).ok_or(None)?;
        let Transfer { reason, message, count, .. } = &moving.transfer;
        // As in RabbitMQ, only quorum queues pass their count on. It lacks the delivery that caused the death.
        let failures = match queue.kind() == QueueType::Quorum && catalog.supports(Capability::MessageHistory) {
            true => count.saturating_add(matches!(reason, Reason::Rejected | Reason::DeliveryLimit).into()),
            false => 0,
        };
        let (exchange, mut message) = match (reason, &queue.hidden_queue_of, &moving.dead_letter) {
            (Reason::Due, Some(exchange), _) => (exchange.as_str(), due(message)),
            (_, _, Some(to)) if reason.is_death() => (
                std::str::from_utf8(&to.exchange).or(Err(Some(Exit::Unroutable)))?,
                death::of(message, &queue.name, *reason, failures, to, seconds(), self.max_properties_size),
            ),
            _ => return Err(reason.is_death().then(|| exit_of(*reason))),
        };
        let keeps = moving.dead_letter.as_ref().is_some_and(|to| to.at_least_once);
        let metadata = Metadata::parse(&message.properties).unwrap_or_default();
        let selected = metadata.headers.as_ref().and_then(|headers| copies::keys(headers).ok()).unwrap_or_default();
        let keys = std::iter::once(&message.routing_key).chain(&selected);
        let keys: SmallVec<[&str; 2]> = keys.filter_map(|key| std::str::from_utf8(key).ok()).collect();
        let addressed = Addressed { keys: &keys, topic: moving.original.topic(&message), metadata: Some(&metadata) };
        let route = self.routing.route_message(&queue.vhost, exchange, addressed);
        drop(keys);
        let (routes, audience) = route.map(|route| (route.queues, route.audience)).unzip();
        if let Some(audience) = audience.filter(|audience| !audience.is_empty()) {
            // Direct subscribers confirm nothing, so they get only the first attempt, and do not satisfy `at-least-once`.
            if moving.transfer.resumption.is_none() {
                self.outbox.push(audience, &moving.original.restore(message.clone()));
            }
            if !keeps && routes.as_ref().is_some_and(Vec::is_empty) {
                return Err(None);
            }
        }
        let example = || format!("{} to exchange '{exchange}'", queue.resource());
        if keeps && routes.as_ref().is_none_or(Vec::is_empty) {
            self.warn_throttled(now, "dead letters have no route and are kept until they have one", example);
        } else if routes.is_none() {
            self.warn_throttled(now, "dead letters are dropped: their exchange does not exist", example);
        }
        let mut targets = routes.filter(|routes| !routes.is_empty()).ok_or(Some(Exit::Unroutable))?;
        if !matches!(reason, Reason::Due | Reason::Rejected) {
            let deaths = death::deaths(&metadata);
            targets.retain(|target| {
                let Some(to) = catalog.queue(*target).filter(|to| death::is_cycle(&to.name, &deaths)) else {
                    return true;
                };
                let warning = match keeps {
                    true => "dead letters are not routed to a queue that would form a cycle",
                    false => "dead letters are dropped: their route forms a cycle",
                };
                self.warn_throttled(now, warning, || format!("{} to {}", queue.resource(), to.resource()));
                false
            });
        }
        // A cycle through another site is not among the targets. The message's hops end it.
        let has_circled = || {
            let before = Metadata::parse(&moving.transfer.message.properties).unwrap_or_default();
            *reason != Reason::Rejected && death::is_cycle(&queue.name, &death::deaths(&before))
        };
        if reason.is_death()
            && crate::sites::reaches_other_sites(catalog, &queue.vhost, exchange, &targets)
            && !has_circled()
        {
            death::forget_hops(&mut message);
        }
        if targets.is_empty() { Err(Some(Exit::Cycle)) } else { Ok((message, targets)) }
    }

    /// The notice for the message's publisher, and its target queue.
    fn notice(&self, catalog: &State, moving: &Moving) -> Option<(Message, Vec<QueueId>)> {
        let queue = catalog.queue(moving.source)?;
        let notice = notice::of(&moving.transfer.message, &queue.name, moving.transfer.reason)?;
        let to = std::str::from_utf8(&notice.routing_key).ok()?;
        let targets = self.routing.route(&queue.vhost, "", &[to], None)?;
        Some((notice, targets))
    }

    fn answered(&mut self, catalog: &State, sequence: u64, queue: QueueId, refused: bool, now: Instant) {
        let Some(moving) = self.moving.get_mut(&sequence) else { return };
        let Some(place) = moving.waits.iter().position(|waited| *waited == queue) else { return };
        moving.waits.swap_remove(place);
        // A deleted queue also refuses. The retry then uses the remaining routes.
        if refused
            && moving.obstructed(catalog, queue)
            && let Some(source) = self.sources.get_mut(&moving.source).filter(|source| source.epoch == moving.epoch)
        {
            source.blocked.insert(queue);
        }
        if moving.waits.is_empty()
            && let Some(moving) = self.moving.remove(&sequence)
        {
            self.finish(catalog, now, moving);
        }
    }

    /// Completes an attempt. The notification is sent last, so that a queue that refuses notifications does not delay
    /// dead letters.
    fn finish(&mut self, catalog: &State, now: Instant, moving: Moving) {
        if self.source(&moving).is_none() {
            return;
        }
        let leader = (moving.source, moving.epoch);
        let Transfer { offset, reason, message, .. } = &moving.transfer;
        if !moving.obstacles.is_empty() {
            let Moving { is_notice, dropped, .. } = moving;
            let progress = Progress { is_notice, routed: moving.routed.as_slice().into(), dropped };
            let deferral = Deferral { offset: *offset, obstacles: moving.obstacles, progress };
            self.deferred.entry(leader).or_default().push(deferral);
        } else if !moving.is_notice && moving.is_last() && *reason != Reason::Due && mark::is_set(&message.properties) {
            self.start(catalog, now, Moving { is_notice: true, routed: SmallVec::new(), ..moving });
        } else {
            self.arrived.entry((moving.source, moving.epoch, moving.dropped)).or_default().push(*offset);
        }
    }

    /// Logs a warning, unless the same one was logged within [`WARNING_INTERVAL`].
    fn warn_throttled(&mut self, now: Instant, what: &'static str, which: impl FnOnce() -> String) {
        let is_recent = |at: &Instant| now.duration_since(*at) < WARNING_INTERVAL;
        if !self.last_warned.get(what).is_some_and(is_recent) {
            self.last_warned.insert(what, now);
            warn!(example = which(), "{what}");
        }
    }
}

/// Whether a publish to this queue would stay unanswered until the confirm timeout.
fn is_unavailable(queue: &Queue) -> bool {
    let assignment = &queue.assignment;
    assignment.leader.is_none() || assignment.isr.len() < assignment.min_in_sync as usize
}

/// The size in bytes of the largest body that the queue can ever accept. A quorum queue accepts any while it is not
/// above its limit.
fn largest_body(catalog: &State, queue: &Queue) -> Option<u64> {
    catalog.limits_in_force(queue).max_length_bytes.filter(|_| queue.kind() == QueueType::Classic)
}

/// Rewrites the headers of a message whose delay has elapsed.
fn due(message: &Message) -> Message {
    let properties = delay::negate(&message.properties);
    Message { properties: properties.unwrap_or_else(|| message.properties.clone()), ..message.clone() }
}

/// Seconds since 1970.
fn seconds() -> u64 {
    warren_membership::clock::wall() / 1_000
}
