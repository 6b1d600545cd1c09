//! Finds the log entries that hold a reader's next messages. A reader that continues after a page
//! knows its next entry. Other positions are looked up in the log's sparse map, and then by a
//! binary search between two marks of the map, one entry per read. The number of reads at a time is
//! limited, and readers that need the same part share one.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_queue::stream::Readers;
use warren_queue_messages::ConsumerKey;
use warren_replication::record;
use warren_replication::replica::Replica;
use warren_replication::types::{Index, Offset};

use super::pages::Page;
use crate::settings::Settings;

/// At most this many reads are under way for one stream.
const READS: usize = 4;
/// Up to this many entries are read in order instead of by binary search.
const NEAR: u64 = 8;

/// What is known about the entry with a reader's next message.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Place {
    /// The message is in one of these entries, or behind them if they are few and none of them has
    /// it.
    among: Range<Index>,
    /// Set if the reader wants the first message of this time or later, whose offset is not known.
    time: Option<u64>,
}

#[derive(Debug)]
struct Fetch {
    first: Index,
    /// A step of a binary search, which needs only the offset and time of one entry.
    probe: bool,
    who: Vec<ConsumerKey>,
}

#[derive(Debug, Default)]
pub(super) struct Fetching {
    places: FxHashMap<ConsumerKey, Place>,
    /// Readers that need messages and have no read under way.
    wanting: VecDeque<ConsumerKey>,
    fetches: FxHashMap<u64, Fetch>,
}

impl Fetching {
    /// A reader is gone or attached again, so what was read for it no longer counts.
    pub(super) fn forget(&mut self, key: &ConsumerKey) {
        self.places.remove(key);
        self.wanting.retain(|other| other != key);
        for fetch in self.fetches.values_mut() {
            fetch.who.retain(|other| other != key);
        }
    }

    /// The entry with the reader's next message is no longer known.
    pub(super) fn unplace(&mut self, key: &ConsumerKey) {
        self.places.remove(key);
    }

    /// The next message of a reader is in this entry, or after it.
    pub(super) fn place(&mut self, key: ConsumerKey, index: Index) {
        self.places.insert(key, Place { among: index..index.next(), time: None });
    }

    /// A reader wants its next message.
    pub(super) fn want(&mut self, key: ConsumerKey) {
        self.wanting.push_back(key);
    }

    /// A reader wants the first message of that time or later.
    pub(super) fn seek(&mut self, key: ConsumerKey, time: u64, replica: &Replica) {
        self.places.insert(key, Place { among: replica.around_time(time), time: Some(time) });
        self.wanting.push_back(key);
    }

    /// Starts reads for waiting readers, up to the limit.
    pub(super) fn ask(
        &mut self,
        readers: &Readers<ConsumerKey>,
        kept: u64,
        replica: &Replica,
        settings: &Settings,
        mut ask: impl FnMut(Index, usize) -> u64,
    ) {
        while self.fetches.len() < READS {
            let Some(key) = self.wanting.pop_front() else { return };
            let Some(next) = readers.next(&key) else { continue };
            let place = self
                .places
                .entry(key)
                .or_insert_with(|| Place { among: replica.around(Offset(next.max(kept))), time: None });
            let span = place.among.end.0.saturating_sub(place.among.start.0);
            let probe = span > NEAR;
            let first = if probe { Index(place.among.start.0 + span / 2) } else { place.among.start };
            if let Some(fetch) = self.fetches.values_mut().find(|fetch| fetch.first == first && fetch.probe == probe) {
                fetch.who.push(key);
                continue;
            }
            // At least one entry is returned, so one byte asks for exactly one entry.
            let request = ask(first, if probe { 1 } else { settings.read_bytes });
            self.fetches.insert(request, Fetch { first, probe, who: vec![key] });
        }
    }

    /// Handles the answer to a read. Readers whose next message is in it get another turn; for the
    /// others the search continues. Returns the page that was read. `found` is told the positions
    /// that were found by time.
    pub(super) fn answered(
        &mut self,
        request: u64,
        entries: &[Bytes],
        readers: &mut Readers<ConsumerKey>,
        kept: u64,
        commit: Index,
        mut found: impl FnMut(ConsumerKey, u64),
    ) -> Option<Page> {
        let fetch = self.fetches.remove(&request)?;
        if fetch.probe {
            self.halved(&fetch, entries.first(), readers, kept);
            return None;
        }
        let mut messages = Vec::new();
        let mut then = fetch.first;
        // For each entry with messages: the first offset, and the time.
        let mut times = Vec::new();
        for entry in entries {
            let (Ok(position), Ok(of_entry)) = (record::position(entry), record::messages(entry)) else { break };
            // Later entries are not committed and may still be removed from the log.
            if position.index > commit {
                break;
            }
            if let (Some((first, _)), Ok(time)) = (of_entry.first(), record::time(entry)) {
                times.push((first.0, time));
            }
            messages.extend(of_entry);
            then = position.index.next();
        }
        for key in fetch.who {
            let Some(next) = readers.next(&key) else { continue };
            let time = self.places.get(&key).and_then(|place| place.time);
            let begins = match time {
                Some(time) => times.iter().find(|(_, at)| *at >= time).map(|(first, _)| (*first).max(kept)),
                None => {
                    let next = next.max(kept);
                    let nth = messages.partition_point(|stored| super::pages::end(stored) <= next);
                    messages.get(nth).map(|(offset, _)| offset.0)
                }
            };
            match (begins, time) {
                (Some(begins), Some(_)) => {
                    self.places.remove(&key);
                    readers.found(&key, begins);
                    found(key, begins);
                }
                (Some(begins), None) => {
                    self.places.remove(&key);
                    readers.fetched(&key, begins);
                }
                // There is no message of that time yet, so the reader starts at the end.
                (None, Some(_)) if then > commit => {
                    self.places.remove(&key);
                    readers.found(&key, readers.end());
                    found(key, readers.end());
                }
                (None, _) if then > fetch.first => {
                    self.places.insert(key, Place { among: then..then.next(), time });
                    self.wanting.push_back(key);
                }
                // This part of the log has been removed meanwhile, so the oldest message is next.
                (None, Some(_)) => {
                    self.places.remove(&key);
                    readers.found(&key, kept);
                    found(key, kept);
                }
                (None, None) => {
                    self.places.remove(&key);
                    readers.fetched(&key, next.max(kept));
                }
            }
        }
        Page::new(messages, then)
    }

    /// One step of the binary search: continues before or behind this entry.
    fn halved(&mut self, fetch: &Fetch, entry: Option<&Bytes>, readers: &Readers<ConsumerKey>, kept: u64) {
        let said = entry.and_then(|entry| Some((record::offsets(entry).ok()?.start, record::time(entry).ok()?)));
        for key in &fetch.who {
            let (Some(next), Some(place)) = (readers.next(key), self.places.get_mut(key)) else { continue };
            match said {
                Some((first, at)) => {
                    let behind = place.time.map_or(first <= next.max(kept), |time| at < time);
                    if behind {
                        place.among.start = fetch.first;
                    } else {
                        place.among.end = fetch.first;
                    }
                }
                // The entry has been removed meanwhile, so the message is behind it.
                None => place.among.start = fetch.first.next(),
            }
            self.wanting.push_back(*key);
        }
    }
}
