//! The open fetches of a stream (§4.13). A fetch is answered as soon as there is a message for it, or when its wait
//! ends.

use std::collections::{BTreeMap, BTreeSet};

use warren_queue_messages::{Bounds, Fetch, Fetched, Isolation, Start, Stored, ToEntry};
use warren_replication::replica::Replica;
use warren_types::{Moment, NodeId, Offset, Process};

use super::burst::Burst;
use super::last::Last;
use super::searches::{Searcher, Searches, Target};
use super::{bounds, filter};
use crate::leader::Outboxes;
use crate::pages::Pages;
use crate::settings::Settings;

/// How long pages are kept after the last fetch, in microseconds.
const LINGER: u64 = 2_000_000;
/// The largest answer, beside its first message, and the largest read of the log, in multiples of `read_bytes`.
const MAX_ANSWER: usize = 32;
const MAX_READ: usize = 4;
/// A fetch that skips messages reports its progress after this many reads, so that it does not time out.
const MAX_READS: u32 = 16;

/// An entry node, and its number for the request.
pub(super) type FetchKey = (Process, u64);

#[derive(Debug)]
struct Open {
    fetch: Fetch,
    /// `None` until the start has been found.
    next: Option<u64>,
    deadline: Moment,
    reads: u32,
}

/// The next step of a fetch.
enum Step {
    Answer(Fetched),
    Search(Target),
    Wait,
}

/// The parts of a stream that serve fetches.
pub(super) struct Source<'a> {
    pub(super) replica: &'a Replica,
    pub(super) pages: &'a mut Pages,
    pub(super) searches: &'a mut Searches,
    pub(super) settings: &'a Settings,
    pub(super) burst: Burst<'a>,
    /// Whether the cache has room for pages that no fetch has asked for yet.
    pub(super) may_read_ahead: bool,
    /// Whether an offset before the stream's start is a gap like any other, instead of being out of range.
    pub(super) is_trimmed: bool,
    /// The wall clock, in milliseconds since 1970.
    pub(super) wall: u64,
}

/// Entry nodes send each fetch once per link, which bounds them.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    open: BTreeMap<FetchKey, Open>,
    /// Fetches that may be able to proceed.
    runnable: Vec<FetchKey>,
    /// Fetches at the end of the stream, by deadline.
    waiting: BTreeSet<(Moment, FetchKey)>,
    /// The bounds at which they began to wait.
    bounds: Bounds,
    /// Until when pages are kept for further fetches.
    lingers: Option<Moment>,
}

impl Fetches {
    pub(super) fn start(&mut self, key: FetchKey, fetch: Fetch, now: Moment) {
        let deadline = now.plus_micros(u64::from(fetch.wait_ms) * 1_000);
        self.open.insert(key, Open { fetch, next: None, deadline, reads: 0 });
        self.runnable.push(key);
    }

    pub(super) fn cancel(&mut self, key: FetchKey, searches: &mut Searches) {
        if let Some(open) = self.open.remove(&key)
            && !self.waiting.remove(&(open.deadline, key))
        {
            self.runnable.retain(|other| *other != key);
            searches.forget(Searcher::Fetch(key));
        }
    }

    /// Cancels the fetches of these processes.
    pub(super) fn forget(&mut self, is_affected: impl Fn(Process) -> bool, searches: &mut Searches) {
        let keys: Vec<FetchKey> = self.open.keys().copied().filter(|(process, _)| is_affected(*process)).collect();
        keys.into_iter().for_each(|key| self.cancel(key, searches));
    }

    /// The search of a fetch has ended at this offset.
    pub(super) fn found(&mut self, key: FetchKey, offset: u64) {
        if let Some(open) = self.open.get_mut(&key) {
            open.next = open.next.max(Some(offset));
            self.runnable.push(key);
        }
    }

    /// Whether there are fetches, or were a moment ago.
    pub(super) fn is_active(&self) -> bool {
        !self.open.is_empty() || self.lingers.is_some()
    }

    /// When [`Self::serve`] has to be called next.
    pub(super) fn due_at(&self) -> Option<Moment> {
        self.waiting.first().map(|(deadline, _)| *deadline).into_iter().chain(self.lingers).min()
    }

    /// Advances all fetches that can proceed. Returns the number of messages in the answers.
    pub(super) fn serve(&mut self, now: Moment, source: &mut Source<'_>, outboxes: &mut Outboxes) -> u64 {
        self.lingers.take_if(|until| *until <= now);
        if self.open.is_empty() {
            return 0;
        }
        let bounds = bounds(source.replica.queue_state());
        let has_changed = std::mem::replace(&mut self.bounds, bounds) != bounds;
        while let Some(&(_, key)) = self.waiting.first().filter(|(deadline, _)| has_changed || *deadline <= now) {
            self.waiting.pop_first();
            self.runnable.push(key);
        }
        let mut delivered = 0;
        for key in std::mem::take(&mut self.runnable) {
            let Some(open) = self.open.get_mut(&key) else { continue };
            let read_bytes = source.settings.read_bytes;
            let bytes = (open.fetch.max_bytes as usize).clamp(read_bytes, read_bytes * MAX_READ);
            match open.step(key.0.node, now, bounds, source) {
                Step::Wait => drop(self.waiting.insert((open.deadline, key))),
                Step::Search(target) => {
                    open.reads += 1;
                    source.searches.start(Searcher::Fetch(key), target, bytes, source.pages, source.replica);
                }
                Step::Answer(fetched) => {
                    if open.fetch.max_bytes as usize >= read_bytes {
                        source.read_ahead(fetched.next.0, bytes, bounds);
                    }
                    self.open.remove(&key);
                    self.lingers = Some(now.plus_micros(LINGER));
                    delivered += fetched.messages.iter().map(|stored| stored.message.span()).sum::<u64>();
                    outboxes.to(key.0).named.push(ToEntry::Fetched { request: key.1, fetched: Box::new(fetched) });
                }
            }
        }
        delivered
    }
}

impl Source<'_> {
    /// Reads the page that a sequential reader at `next` will miss first, while its answer is on the way.
    fn read_ahead(&mut self, next: u64, bytes: usize, bounds: Bounds) {
        let missing = self.pages.from(next).map_or(next, |(_, end)| end);
        let is_sequential = self.pages.entry_after(missing).is_some() && self.pages.from(missing).is_none();
        if self.may_read_ahead && is_sequential && missing < bounds.end.0 && self.searches.is_idle() {
            self.searches.start(Searcher::ReadAhead, Target::Offset(missing), bytes, self.pages, self.replica);
        }
    }
}

impl Open {
    fn step(&mut self, node: NodeId, now: Moment, bounds: Bounds, source: &mut Source<'_>) -> Step {
        let limit = bounds.limit(self.fetch.isolation).0;
        let next = match (self.next, self.fetch.from) {
            (Some(next), _) => next,
            (None, Start::First) => 0,
            (None, Start::Last) if self.fetch.isolation == Isolation::Visible && bounds.first.0 < limit => {
                return Step::Search(Target::Last(Last::message(limit)));
            }
            (None, Start::Last) => limit.saturating_sub(1),
            (None, Start::Next) => limit,
            (None, Start::Offset(next)) if (bounds.first..=bounds.end).contains(&next) => next.0,
            (None, Start::Offset(next)) if next < bounds.first && source.is_trimmed => bounds.first.0,
            (None, Start::Offset(next)) => return Step::Answer(Fetched { next, bounds, ..Fetched::default() }),
            (None, Start::Timestamp(time)) if time > bounds.max_timestamp => bounds.end.0,
            (None, Start::Timestamp(time)) => return Step::Search(Target::Timestamp(time)),
            (None, Start::Appended(time)) => return Step::Search(Target::Appended { time, wall: source.wall }),
            (None, Start::Change(known)) if known == bounds.version() && now < self.deadline => return Step::Wait,
            (None, Start::Change(_)) => {
                return Step::Answer(Fetched { next: Offset(limit), bounds, ..Fetched::default() });
            }
        };
        let mut fetched = Fetched { next: Offset(next).max(bounds.first), bounds, ..Fetched::default() };
        if self.fetch.max_bytes == 0 {
            return Step::Answer(fetched);
        }
        if source.burst.allows(node) {
            self.collect(&mut fetched, limit, source);
        }
        self.next = Some(fetched.next.0);
        // Only a reader that can continue at `next` is answered early. Kafka's clients advance by batches alone.
        let is_slow = self.reads >= MAX_READS && self.fetch.isolation == Isolation::Visible;
        match fetched.next.0 < limit {
            _ if !fetched.messages.is_empty() || is_slow => Step::Answer(fetched),
            true => Step::Search(Target::Offset(fetched.next.0)),
            false if now < self.deadline => Step::Wait,
            false => Step::Answer(fetched),
        }
    }

    /// Adds the messages before `limit` that are in memory.
    fn collect(&self, fetched: &mut Fetched, limit: u64, source: &mut Source<'_>) {
        let Fetch { max_bytes, isolation, ref filter, .. } = self.fetch;
        let state = source.replica.queue_state();
        let settings = source.settings;
        let is_wanted = |stored: &&Stored| {
            (isolation != Isolation::Visible || filter::is_visible(state, stored))
                && filter::matches(filter.as_deref(), &stored.message)
        };
        let mut room = (max_bytes as usize).min(settings.read_bytes * MAX_ANSWER);
        while fetched.next.0 < limit
            && let Some((messages, end)) = source.pages.from(fetched.next.0)
        {
            for stored in messages.iter().take_while(|stored| stored.offset.0 < limit).filter(is_wanted) {
                let weight = stored.message.weight().max(1);
                if weight > room && !fetched.messages.is_empty() {
                    fetched.next = stored.offset;
                    return;
                }
                room = room.saturating_sub(weight);
                source.burst.spend(weight);
                let aborted = filter::aborted(state, stored).filter(|_| isolation == Isolation::Committed);
                fetched.aborted.extend(aborted.filter(|aborted| !fetched.aborted.contains(aborted)));
                fetched.messages.push(stored.clone());
            }
            fetched.next = Offset(end.min(limit));
        }
    }
}
