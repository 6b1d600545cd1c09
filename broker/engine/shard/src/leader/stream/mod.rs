//! The leader side of a stream. It turns requests of entry nodes into proposals for the log, and sends messages to
//! readers. Readers hold no messages, so claims only state their positions. Deliveries need no lease, because a
//! committed message stays committed in every later epoch (§6.8). An acknowledgement only reopens the reader's window,
//! and is not logged.
//!
//! - `searches` finds and reads the log entries that readers need next; `crate::pages` caches them for all readers
//! - `fetches` answers single reads, and `serving` delivers to consumers
//! - `subscribers` elects the single active consumers among those that fetch
//! - `filter` selects the messages that a reader gets
//! - `last` finds the newest message that readers see
//! - `retention` removes the messages that exceed the limits, and the emptied start of a compacted stream
//! - `producers` forgets idle producers
//! - `overlaps` splits the batches that repeat some of their producer's messages
//! - `late` keeps the records of a former active site from superseding newer ones

mod burst;
mod fetches;
mod filter;
mod last;
mod late;
mod overlaps;
mod producers;
mod retention;
mod searches;
mod serving;
mod subscribers;

use std::collections::BTreeSet;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use warren_message::Message;
use warren_queue::stream::{Readers, Retention};
use warren_queue::{Kind, RetentionMode, Rules, StreamRules};
use warren_queue_messages::{
    Bounds, Closing, ConsumeOutcome, ConsumerKey, ConsumerSpec, ReadFrom, StreamFilter, ToEntry, ToLeader,
};
use warren_replication::queue_state::QueueState;
use warren_replication::replica::Replica;
use warren_replication::step::{Committed, Proposal, Terms};
use warren_selector::Selector;
use warren_types::{Clock, Index, Moment, Offset, Process, SessionKind};

use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::leader::{Common, Disconnect, Log, moves, with_senders};
use crate::pages::Pages;
use crate::settings::Settings;
use crate::wakeup::Wakeup;
use crate::{dedup_keys, standby};
use burst::Burst;
use fetches::Fetches;
use last::Last;
use late::{Late, Publish, is_late};
use producers::IdleProducers;
use retention::{Expiry, MessagesEnd, RETENTION_INTERVAL};
use searches::{Searcher, Searches, Target};
use subscribers::Subscribers;

#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) common: Common,
    /// The log's last index when this epoch began, including the epoch's own first entry.
    inherited: Index,
    rules: Arc<Rules>,
    retention: Retention,
    /// Exists while messages expire by Kafka's rules.
    expiry: Option<Box<Expiry>>,
    late: Option<Box<Late>>,
    /// Exists once the inherited log is committed.
    readers: Option<Readers<ConsumerKey>>,
    filters: FxHashMap<ConsumerKey, (Option<Box<StreamFilter>>, Option<Selector>)>,
    pages: Pages,
    /// Whether a read of the log has completed since the last pump.
    has_read: bool,
    searches: Searches,
    fetches: Fetches,
    subscribers: Subscribers,
    /// Counts of a history that wait until the earlier publishes, which end at this offset, are committed.
    /// A new binding would otherwise miss a message that was routed just before it.
    pending_counts: Vec<(Process, u64, Offset)>,
    /// The number of named producers at the last turn.
    named_producers: usize,
    idle_producers: IdleProducers,
    /// When retention was last checked, and whether the log has grown since.
    retention_checked_at: Option<Moment>,
    grown: bool,
    /// The bytes of the messages that were committed since that check, if the stream has a size limit.
    growth: u64,
    messages_end: MessagesEnd,
    /// The end of the last accepted move. All messages up to it were within the size limit.
    moved_until: Offset,
    /// The removal of all messages below this offset has been proposed.
    kept_from: u64,
}

/// The offset of the oldest message.
fn first(queue_state: &QueueState) -> u64 {
    queue_state.live().first().unwrap_or(queue_state.next_offset().0)
}

/// The committed extent of a stream.
pub(crate) fn bounds(state: &QueueState) -> Bounds {
    let first = Offset(first(state));
    let noted = state.notes().and_then(|notes| notes.max_timestamp());
    let stable = state.stable_offset().max(first);
    let end = state.next_offset();
    Bounds { first, stable, end, max_timestamp: noted.unwrap_or(state.time()) }
}

impl Stream {
    pub(crate) fn new(common: Common, inherited: Index, rules: &Arc<Rules>, max_age: Option<u64>) -> Self {
        Self {
            inherited,
            rules: Arc::clone(rules),
            retention: Retention { max_bytes: rules.max_bytes, max_age },
            expiry: None,
            late: None,
            named_producers: 0,
            idle_producers: IdleProducers::default(),
            readers: None,
            filters: FxHashMap::default(),
            pages: Pages::default(),
            has_read: false,
            searches: Searches::default(),
            fetches: Fetches::default(),
            subscribers: Subscribers::new(common.epoch),
            pending_counts: Vec::new(),
            retention_checked_at: None,
            grown: true,
            growth: 0,
            messages_end: MessagesEnd::InLastPart,
            moved_until: Offset(0),
            kept_from: 0,
            common,
        }
    }

    /// The rules may have changed.
    pub(crate) fn adopt(&mut self, rules: &Arc<Rules>) {
        self.rules = Arc::clone(rules);
        if let Kind::Stream(StreamRules { max_age, .. }) = rules.kind {
            if max_age != self.retention.max_age || rules.stream().retention != RetentionMode::Kafka {
                // Messages that were too old may be young enough now.
                self.expiry = None;
                self.searches.forget(Searcher::Retention);
            }
            self.retention = Retention { max_bytes: rules.max_bytes, max_age };
            self.grown = true;
        }
    }

    /// The numbers of readers and of their unacknowledged messages, once the inherited log is committed.
    pub(crate) fn counts(&self) -> Option<(u32, u64)> {
        self.readers.as_ref().map(|readers| ((readers.len() + self.subscribers.len()) as u32, readers.unacked()))
    }

    pub(crate) fn is_bounded(&self) -> bool {
        self.retention.is_bounded() || matches!(self.rules.stream().retention, RetentionMode::History(_))
    }

    pub(crate) fn wakeup(&self, clock: Clock) -> Wakeup {
        let needs_check = self.retention.max_age.is_some() || (self.grown && self.is_bounded());
        let next_check = self.retention_checked_at.map_or(clock.now, |at| at.plus_micros(RETENTION_INTERVAL));
        Wakeup::ticks_if(self.readers.is_none() || self.subscribers.is_waiting() || self.late.is_some())
            .or_at((needs_check && !self.rules.standby).then_some(next_check))
            .or_at(self.fetches.due_at())
            .or_at(self.idle_producers.due_at().filter(|_| !self.rules.standby))
    }

    pub(crate) fn disconnected(&mut self, disconnect: Disconnect<'_>) {
        if let Disconnect::Link(node) = disconnect {
            // Readers hold no messages, so even a claim is obsolete.
            self.common.waiting.retain(|(from, _)| from.node != node);
            self.pending_counts.retain(|(from, ..)| from.node != node);
        }
        self.detach(|process| disconnect.affects(process));
    }

    fn detach(&mut self, is_affected: impl Fn(Process) -> bool) {
        self.fetches.forget(&is_affected, &mut self.searches);
        self.subscribers.detach(&is_affected);
        let Some(readers) = &mut self.readers else { return };
        for key in readers.keys() {
            if is_affected(key.process) {
                readers.detach(&key);
                self.searches.forget(Searcher::Reader(key));
                self.filters.remove(&key);
            }
        }
    }

    /// Handles a message that an entry node has sent to this epoch's leader.
    pub(crate) fn message(&mut self, from: Process, message: ToLeader, log: &mut Log<'_>, settings: &Settings) {
        match message {
            ToLeader::Publish { session, floor, prev, messages } if self.rules.standby => {
                log.propose(Proposal::Publish { session, floor, prev, messages, terms: Some(standby::refusal()) });
            }
            ToLeader::Publish { session, floor, prev, messages } if session.kind == SessionKind::Restore => {
                let is_late =
                    self.rules.stream().compaction.is_some() && messages.first().is_some_and(|(_, it)| is_late(it));
                let publish = Publish { session, floor, prev, messages };
                match is_late {
                    true => self.hold_late(publish, log.replica, settings),
                    false => self.restore(publish, BTreeSet::new(), log),
                }
            }
            ToLeader::Publish { session, floor, prev, mut messages } => {
                let mut senders = self.common.senders.take(&mut messages, log);
                overlaps::split(&mut messages, &mut senders, log.replica.newest_producers(), settings.codec);
                if let Some(late) = &mut self.late {
                    messages.iter().for_each(|(_, message)| late.add(message, settings));
                }
                let mut terms = with_senders(self.terms(&messages), senders);
                if session.kind == SessionKind::Move {
                    moves::into_stream(terms.get_or_insert_default(), &messages, &self.rules, log);
                }
                let start = log.replica.next_offset();
                log.propose(Proposal::Publish { session, floor, prev, messages, terms });
                if session.kind == SessionKind::Move && log.replica.next_offset() > start {
                    self.moved_until = log.replica.next_offset();
                }
            }
            ToLeader::EndSession { session } => log.end_session(session),
            ToLeader::Named { request, named } => self.common.named_request((from, request, *named), &self.rules, log),
            // Requests keep their order, because a late claim would undo those that followed it.
            message if self.readers.is_none() || !self.common.waiting.is_empty() => {
                self.common.waiting.push_back((from, message))
            }
            message => self.take(from, message, log),
        }
    }

    /// The terms for new messages, if the stream deduplicates.
    fn terms(&self, messages: &[(u64, Message)]) -> Option<Box<Terms>> {
        dedup_keys::is_enabled(&self.rules).then(|| {
            let mut terms = Box::<Terms>::default();
            dedup_keys::terms(&self.rules, messages, &mut terms);
            terms
        })
    }

    /// Proposes the messages of a restore, except for those at the `unwanted` positions.
    fn restore(&mut self, publish: Publish, unwanted: BTreeSet<usize>, log: &mut Log<'_>) {
        let Publish { session, floor, prev, mut messages } = publish;
        let senders = self.common.senders.take(&mut messages, log);
        let terms = Terms { senders, unwanted, copies_stream: true, ..*self.terms(&messages).unwrap_or_default() };
        log.propose(Proposal::Publish { session, floor, prev, messages, terms: Some(Box::new(terms)) });
        self.common.limits.exempt(log.replica.next_offset(), &self.rules, log);
    }

    fn take(&mut self, from: Process, message: ToLeader, log: &Log<'_>) {
        let Some(readers) = &mut self.readers else { return };
        let replica = &*log.replica;
        match message {
            ToLeader::Fetch { request, fetch } => {
                self.fetches.cancel((from, request), &mut self.searches);
                fetch.into_iter().for_each(|fetch| self.fetches.start((from, request), fetch, log.clock.now));
            }
            ToLeader::Written { consumer, messages } => readers.written(&consumer, messages),
            ToLeader::Acknowledged { consumer, messages } => {
                readers.acked(&consumer, messages);
                self.subscribers.stepped_down(&consumer);
            }
            ToLeader::Flow { consumer, received, flow } => {
                readers.grant(&consumer, received, flow.credit);
                self.common.drains.update(consumer, &flow);
            }
            ToLeader::Claim { consumers, .. } => {
                self.detach(|process| process == from);
                self.subscribers.claimed(from);
                for spec in &consumers {
                    self.attach(spec, replica, log.clock.wall);
                }
            }
            ToLeader::Consume { spec } => {
                self.attach(&spec, replica, log.clock.wall);
                let message = ToEntry::Consuming { consumer: spec.key, outcome: ConsumeOutcome::Attached };
                self.common.outboxes.to(from).consuming.push(message);
            }
            ToLeader::Cancel { consumer, .. } => {
                readers.detach(&consumer);
                self.subscribers.leave(&consumer);
                self.searches.forget(Searcher::Reader(consumer));
                self.filters.remove(&consumer);
            }
            ToLeader::Count { request } if matches!(self.rules.stream().retention, RetentionMode::History(_)) => {
                self.pending_counts.push((from, request, replica.next_offset()));
            }
            ToLeader::Count { request } => {
                let ready = replica.queue_state().live().len();
                let consumers = (readers.len() + self.subscribers.len()) as u32;
                self.common.outboxes.to(from).answers.push(ToEntry::Counted { request, ready, consumers });
            }
            // Streams ignore the conditions `if-unused` and `if-empty`.
            ToLeader::Close { request, .. } => {
                let messages = replica.queue_state().live().len();
                let Some(at) = replica.assignment().map(|now| (now.epoch, now.version)) else { return };
                let closing = Closing::Closed { at, messages };
                self.common.outboxes.to(from).answers.push(ToEntry::Closed { request, closing });
            }
            // Channels refuse the client requests that lead to these messages.
            ToLeader::Get { key } => self.common.outboxes.to(from).answers.push(ToEntry::Empty { key, ready: 0 }),
            ToLeader::Purge { request } => {
                self.common.outboxes.to(from).answers.push(ToEntry::Purged { request, messages: 0 });
            }
            ToLeader::Settle { offsets, .. } => self.common.outboxes.to(from).settled.extend(offsets),
            ToLeader::Return { offsets, .. } => {
                self.common.outboxes.to(from).returned.extend(offsets.into_iter().map(|(offset, _)| offset));
            }
            // A channel-wide prefetch that is set later is enforced by the channel alone.
            ToLeader::Share { .. } | ToLeader::Release { .. } | ToLeader::Annotate { .. } | ToLeader::Decline(_) => {}
            ToLeader::Publish { .. } | ToLeader::Block(_) | ToLeader::EndSession { .. } | ToLeader::Named { .. } => {}
        }
    }

    /// Attaches a new reader, or one that resumes at the position that its entry node has kept.
    fn attach(&mut self, spec: &ConsumerSpec, replica: &Replica, wall: u64) {
        if let Some(subscriber) = spec.subscriber() {
            return self.subscribers.join(spec.key, subscriber, spec.standing);
        }
        let Some(readers) = &mut self.readers else { return };
        let reading = spec.reading.as_ref();
        let (from, unacked) = reading.map_or((ReadFrom::Next, 0), |reading| (reading.from, reading.unacked));
        let filter = reading.and_then(|reading| reading.filter.clone());
        if filter.is_some() || spec.selector.is_some() {
            self.filters.insert(spec.key, (filter, spec.selector.clone()));
        }
        let first = first(replica.queue_state());
        let end = readers.end();
        let next = match from {
            ReadFrom::First => Ok(first),
            ReadFrom::Last if first < end => Err(Target::Last(Last::batch(end))),
            ReadFrom::Last | ReadFrom::Next => Ok(end),
            ReadFrom::Offset(offset) => Ok(offset.0.max(first)),
            ReadFrom::Time(time) => Err(Target::Appended { time, wall }),
        };
        self.searches.forget(Searcher::Reader(spec.key));
        readers.attach(spec.key, next.ok(), spec.prefetch, unacked);
        if let Some(flow) = &spec.flow {
            readers.grant(&spec.key, 0, flow.credit);
            self.common.drains.update(spec.key, flow);
        }
        if let Err(target) = next {
            // The page that has the position need not be large.
            self.searches.start(Searcher::Reader(spec.key), target, 1 << 16, &self.pages, replica);
        }
        // Sends the position to the entry node, so that the next leader can resume there even if this node fails before
        // the first delivery. Until the last batch is found, the last offset ensures that no later message is missed.
        let position = match (from, next) {
            (ReadFrom::Offset(_) | ReadFrom::Time(_), _) => return,
            (_, next) => next.unwrap_or(end.saturating_sub(1)),
        };
        self.common.outboxes.to(spec.key.process).read(spec.key, position, Vec::new());
    }

    /// An entry is committed.
    pub(crate) fn committed(
        &mut self,
        committed: Committed,
        queue_state: &QueueState,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        let Committed { index, weights, entry, .. } = committed;
        self.grown |= !weights.is_empty();
        if self.retention.max_bytes.is_some() {
            self.growth += weights.iter().copied().map(u64::from).sum::<u64>();
        }
        let Some(readers) = &mut self.readers else {
            if index >= self.inherited {
                self.common.limits.inherit(queue_state);
                self.readers = Some(Readers::new(settings.window, bounds(queue_state).stable.0));
            }
            return;
        };
        if !weights.is_empty() {
            let is_moved = queue_state.next_offset() <= self.moved_until;
            self.messages_end = if is_moved { MessagesEnd::InLastPart } else { MessagesEnd::Advanced };
        }
        if let Some(entry) = entry.filter(|_| readers.has_reader_at_end() || self.fetches.is_active()) {
            self.pages.append(index, &entry, budget, settings);
        }
        readers.extend(bounds(queue_state).stable.0);
    }

    /// Does all work that has become possible.
    pub(crate) fn pump(&mut self, log: &mut Log<'_>, budget: &mut Budget, cluster: &Cluster) {
        self.common.expire_sessions(log, cluster);
        if self.readers.is_none() {
            return;
        }
        for (from, message) in std::mem::take(&mut self.common.waiting) {
            self.take(from, message, log);
        }
        let end = log.queue_state().next_offset();
        let ready = log.queue_state().live().len();
        for (from, request, _) in self.pending_counts.extract_if(.., |(.., awaited)| *awaited <= end) {
            self.common.outboxes.to(from).answers.push(ToEntry::Counted { request, ready, consumers: 0 });
        }
        if self.rules.standby {
            self.common.limits.exempt_all(&self.rules, log);
        } else {
            self.idle_producers.expire(log);
            self.resume_late(log, &cluster.settings);
            self.retain(log, cluster);
        }
        for (consumer, standing) in self.subscribers.elect(cluster.now, &cluster.live, cluster.reattach_grace()) {
            self.common.outboxes.to(consumer.process).consuming.push(ToEntry::Standing { consumer, standing });
        }
        let mut burst = Burst::new(cluster, std::mem::take(&mut self.has_read));
        // Fetches also serve operators and the broker itself, so the protocols apply a pause to theirs.
        if !self.rules.paused {
            self.serve_readers(log.replica, &mut burst, cluster);
        }
        self.serve_fetches(log.replica, burst, budget, cluster);
        if let Some(readers) = &mut self.readers {
            if self.rules.paused {
                self.common.drains.consumers().for_each(|reader| readers.revoke(reader));
            }
            self.common.drains.report(&mut self.common.outboxes, |reader| readers.drain(reader));
        }
        if self.readers.as_ref().is_none_or(Readers::is_empty) && !self.fetches.is_active() {
            self.pages.clear(budget);
        }
    }

    /// A log message if the stream has evicted named publishers since the last call. Their repeated messages are no
    /// longer recognized.
    pub(crate) fn eviction_notice(&mut self, replica: &Replica) -> Option<String> {
        let named = replica.newest_producers()?.named();
        let before = std::mem::replace(&mut self.named_producers, named);
        (named < before && !self.rules.standby).then(|| {
            let limit = replica.table_limits().named_producers;
            format!("the stream has more than {limit} named publishers, and has forgotten the idlest sixteenth")
        })
    }

    /// Ends the epoch for this process, and frees its pages.
    pub(crate) fn end(mut self, budget: &mut Budget) {
        self.pages.clear(budget);
    }
}
