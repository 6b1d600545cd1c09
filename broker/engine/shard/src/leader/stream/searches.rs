//! Finds the log entries that hold a reader's next messages. A reader that continues after a page knows its next entry.
//! Other positions are looked up in the log's sparse map, and then by a binary search between two marks of the map, one
//! entry per read. The number of reads at a time is limited, and readers that need the same part share one.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_message::Codec;
use warren_queue_messages::{ConsumerKey, Stored};
use warren_replication::record::Entry;
use warren_replication::replica::Replica;
use warren_types::{Index, Offset};

use super::bounds;
use super::fetches::FetchKey;
use super::last::{Last, Scanned};
use crate::pages::{Page, Pages};
use crate::step::Outlet;

/// The maximum number of concurrent reads per stream: of the store, and separately of the bucket.
const MAX_READS: usize = 4;
/// Up to this many entries are read in order instead of by binary search.
const MAX_LINEAR_SEARCH: u64 = 8;

/// The requester of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Searcher {
    Reader(ConsumerKey),
    Fetch(FetchKey),
    /// The page is read for a fetch that is expected.
    ReadAhead,
    /// The page is read for the keys that supersede late records.
    Late,
    /// The search finds the first message that has not expired.
    Retention,
}

impl Searcher {
    fn outlet(self) -> Option<Outlet> {
        match self {
            Self::Reader(ConsumerKey { process, .. }) | Self::Fetch((process, _)) => {
                Some(Outlet::Clients(process.node))
            }
            Self::ReadAhead | Self::Late | Self::Retention => None,
        }
    }
}

/// The message that a search looks for: the first one with at least this value, or the newest visible one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Offset(u64),
    /// `wall` is the wall clock at the start of the search.
    Appended {
        time: u64,
        wall: u64,
    },
    Timestamp(u64),
    Last(Last),
}

impl Target {
    /// Whether no entry before this one has the message.
    fn is_from(self, entry: &Entry) -> bool {
        match self {
            Self::Offset(offset) | Self::Last(Last { from: offset, .. }) => entry.first_offset.0 <= offset,
            Self::Appended { time, .. } => entry.time < time,
            Self::Timestamp(time) => entry.max_timestamp() < time,
        }
    }

    /// Where reading begins, if that is in the page. `first` is the oldest retained offset.
    fn find(self, page: &Page, first: u64) -> Option<u64> {
        let is_wanted = |stored: &&Stored| match self {
            Self::Offset(_) | Self::Last(_) => true,
            Self::Appended { time, .. } => stored.time >= time,
            Self::Timestamp(time) => stored.timestamp() >= time,
        };
        if let Self::Offset(offset) = self {
            return Some(offset.max(first).max(page.offsets.start)).filter(|next| *next < page.offsets.end);
        }
        let mut retained = page.messages.iter().filter(|stored| stored.end().0 > first);
        retained.find(is_wanted).map(|stored| stored.offset.0.max(first))
    }
}

#[derive(Debug)]
struct Search {
    by: Searcher,
    target: Target,
    /// The message is in one of these entries, or behind them if they are few and none of them has it.
    among: Range<Index>,
    /// The size of the page to read.
    bytes: usize,
}

impl Search {
    /// The entry to read next, and whether that is a probe.
    fn next_read(&mut self, offloaded: &Range<Index>) -> (Index, bool) {
        self.among.start = self.among.start.max(offloaded.start);
        // The first local entry shows whether the search needs the bucket at all.
        if offloaded.contains(&self.among.start) && self.among.contains(&offloaded.end) {
            return (offloaded.end, true);
        }
        let span = self.among.end.0.saturating_sub(self.among.start.0);
        let is_probe = span > MAX_LINEAR_SEARCH;
        (Index(self.among.start.0 + if is_probe { span / 2 } else { 0 }), is_probe)
    }
}

#[derive(Debug)]
struct Read {
    first: Index,
    /// A step of a binary search, which needs only the head of one entry.
    is_probe: bool,
    is_from_bucket: bool,
    searches: Vec<Search>,
}

#[derive(Debug, Default)]
pub(super) struct Searches {
    /// Searches that have no read in progress.
    waiting: VecDeque<Search>,
    reads: FxHashMap<u64, Read>,
}

impl Searches {
    /// Starts a search that ends with a page of about this many bytes.
    pub(super) fn start(&mut self, by: Searcher, target: Target, bytes: usize, pages: &Pages, replica: &Replica) {
        let among = match target {
            Target::Offset(offset) => {
                pages.entry_after(offset).map_or_else(|| replica.around(Offset(offset)), |index| index..index)
            }
            Target::Last(last) => replica.around(Offset(last.from)),
            Target::Appended { time, wall } => replica.around_time(time, wall),
            Target::Timestamp(_) => replica.locate(bounds(replica.queue_state()).first)..replica.commit().next(),
        };
        self.waiting.push_back(Search { by, target, among, bytes });
    }

    /// Whether no search is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.reads.is_empty()
    }

    /// Ignores the answers to the reads in progress, and asks again.
    pub(super) fn repeat_reads(&mut self) {
        self.waiting.extend(self.reads.drain().flat_map(|(_, read)| read.searches));
    }

    /// Ends the search of a reader or fetch that is gone, or has started again.
    pub(super) fn forget(&mut self, by: Searcher) {
        self.waiting.retain(|search| search.by != by);
        self.reads.values_mut().for_each(|read| read.searches.retain(|search| search.by != by));
    }

    /// Starts reads for waiting searches, up to the limit. `ask` gets the first entry, the number of bytes and the
    /// outlet, and returns the number of the request.
    pub(super) fn read(&mut self, replica: &Replica, mut ask: impl FnMut(Index, usize, Option<Outlet>) -> u64) {
        let offloaded = replica.offloaded();
        let mut blocked = Vec::new();
        while self.has_room(false)
            && let Some(mut search) = self.waiting.pop_front()
        {
            let (first, is_probe) = search.next_read(&offloaded);
            let is_from_bucket = offloaded.contains(&first);
            let has_room = self.has_room(is_from_bucket);
            match self.reads.values_mut().find(|read| (read.first, read.is_probe) == (first, is_probe)) {
                Some(read) => read.searches.push(search),
                None if !has_room => blocked.push(search),
                None => {
                    // At least one entry is returned, so one byte asks for exactly one entry.
                    let request = ask(first, if is_probe { 1 } else { search.bytes }, search.by.outlet());
                    self.reads.insert(request, Read { first, is_probe, is_from_bucket, searches: vec![search] });
                }
            }
        }
        blocked.into_iter().rev().for_each(|search| self.waiting.push_front(search));
    }

    fn has_room(&self, is_from_bucket: bool) -> bool {
        self.reads.values().filter(|read| read.is_from_bucket == is_from_bucket).count() < MAX_READS
    }

    /// Handles the answer to a read, and returns its page. `found` gets the offset for each search that has ended; it
    /// is the end of the stream if there is no such message yet.
    pub(super) fn answered(
        &mut self,
        request: u64,
        entries: &[Bytes],
        replica: &Replica,
        codec: &dyn Codec,
        mut found: impl FnMut(Searcher, Target, u64),
    ) -> Option<Page> {
        let Read { first, is_probe, searches, .. } = self.reads.remove(&request)?;
        if entries.is_empty() && replica.offloaded().contains(&first) {
            // The entry exists, so the searches ask again, unless retention has removed its messages meanwhile.
            let oldest = replica.locate(bounds(replica.queue_state()).first);
            for mut search in searches.into_iter().filter(|search| search.by != Searcher::ReadAhead) {
                search.among.start = search.among.start.max(oldest);
                self.waiting.push_back(search);
            }
            return None;
        }
        if is_probe {
            let entry = entries.first().and_then(|entry| Entry::decode(entry).ok());
            for mut search in searches {
                match &entry {
                    Some(entry) if search.target.is_from(entry) => search.among.start = first,
                    // If the entry was released meanwhile, the next read begins after the base.
                    _ => search.among.end = first,
                }
                self.waiting.push_back(search);
            }
            return None;
        }
        let page = Page::of(entries, replica.commit());
        let bounds = bounds(replica.queue_state());
        let then = page.as_ref().map_or(first, |page| page.then);
        let at_end = (then > replica.commit()).then_some(bounds.end.0);
        for mut search in searches {
            search.among = then..then;
            let offset = match &mut search.target {
                Target::Last(last) => match last.scan(page.as_ref(), at_end.is_some(), replica.queue_state(), codec) {
                    Scanned::Found(offset) => Some(offset),
                    Scanned::Continues => None,
                    Scanned::Restarts => {
                        search.among = replica.around(Offset(last.from));
                        None
                    }
                },
                target => page.as_ref().and_then(|page| target.find(page, bounds.first.0)).or(at_end),
            };
            match offset {
                Some(offset) => found(search.by, search.target, offset),
                None => self.waiting.push_back(search),
            }
        }
        page
    }
}
