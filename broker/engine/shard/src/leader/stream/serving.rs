//! Passes a stream's messages to its consumers and fetches, and reads the pages that they need.

use bytes::Bytes;
use warren_replication::replica::Replica;
use warren_types::Index;

use super::burst::Burst;
use super::fetches::Source;
use super::searches::{Searcher, Target};
use super::{Stream, filter, first};
use crate::allowance::Allowance;
use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::leader::weight;
use crate::settings::Settings;
use crate::step::Outlet;

impl Stream {
    /// Gives consumers messages that are in memory. The others wait until theirs are read from the log.
    pub(super) fn serve_readers(&mut self, replica: &Replica, burst: &mut Burst<'_>, cluster: &Cluster) {
        let settings = &cluster.settings;
        let state = replica.queue_state();
        let Some(readers) = &mut self.readers else { return };
        let mut allowance = Allowance::new(settings.scan_steps);
        while let Some(turn) = readers.turn() {
            let from = turn.next.max(first(state));
            let limit = readers.end();
            if from >= limit {
                readers.sent(&turn.key, std::iter::empty(), from, false);
                continue;
            }
            let Some((page, end)) = self.pages.from(from).filter(|_| burst.allows(turn.key.process.node)) else {
                readers.sent(&turn.key, std::iter::empty(), from, true);
                let by = Searcher::Reader(turn.key);
                self.searches.start(by, Target::Offset(from), settings.read_bytes, &self.pages, replica);
                continue;
            };
            let (values, selector) =
                self.filters.get(&turn.key).map_or((None, None), |it| (it.0.as_deref(), it.1.as_ref()));
            let mut messages = Vec::new();
            let mut bytes = 0;
            let mut next = end.min(limit);
            let mut is_postponed = false;
            allowance.begin_run();
            for stored in page.iter().take_while(|stored| stored.offset.0 < limit) {
                is_postponed = selector.is_some() && allowance.is_spent();
                if messages.len() >= turn.messages || bytes >= turn.bytes || is_postponed {
                    next = stored.offset.0.max(from);
                    break;
                }
                if filter::is_visible(state, stored)
                    && filter::matches(values, &stored.message)
                    && selector.is_none_or(|selector| allowance.selects(selector, &stored.message, cluster))
                {
                    bytes += stored.message.weight() as u64;
                    self.common.totals.delivered += stored.message.span();
                    let mut message = stored.message.clone();
                    message.skip_to(stored.offset.0, from);
                    messages.push((stored.offset, message));
                }
            }
            readers.sent(&turn.key, messages.iter().map(|(_, message)| weight(message)), next, is_postponed);
            burst.spend(bytes as usize);
            if is_postponed {
                // The read only causes another turn.
                let by = Searcher::Reader(turn.key);
                self.searches.start(by, Target::Offset(next), settings.read_bytes, &self.pages, replica);
            }
            self.common.outboxes.to(turn.key.process).read(turn.key, next, messages);
        }
    }

    pub(super) fn serve_fetches(&mut self, replica: &Replica, burst: Burst<'_>, budget: &Budget, cluster: &Cluster) {
        let is_trimmed = self.is_trimmed();
        let pages = &mut self.pages;
        let searches = &mut self.searches;
        let settings = &cluster.settings;
        let may_read_ahead = budget.cached < settings.shard_cache / 2;
        let mut source =
            Source { replica, pages, searches, settings, burst, may_read_ahead, is_trimmed, wall: cluster.wall };
        self.common.totals.delivered += self.fetches.serve(cluster.now, &mut source, &mut self.common.outboxes);
    }

    /// Asks for the parts of the log that readers wait for. `ask` gets the first entry, the
    /// number of bytes and the outlet, and returns the number of the request.
    pub(crate) fn read_log(&mut self, replica: &Replica, ask: impl FnMut(Index, usize, Option<Outlet>) -> u64) {
        self.searches.read(replica, ask);
    }

    pub(crate) fn has_cache(&self) -> bool {
        !self.pages.is_empty()
    }

    pub(crate) fn evict_cache(&mut self, budget: &mut Budget) {
        self.pages.evict_all(budget);
    }

    /// A pass of key compaction is in the store. Pages must not keep a record longer than the log keeps its tombstone,
    /// and a read that is in progress may return such a record.
    pub(crate) fn compacted(&mut self, budget: &mut Budget) {
        self.searches.repeat_reads();
        self.expiry.iter_mut().for_each(|expiry| expiry.compacted());
        self.pages.clear(budget);
    }

    /// A part of the log has been read.
    pub(crate) fn on_read(
        &mut self,
        request: u64,
        entries: &[Bytes],
        replica: &Replica,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        let Some(readers) = &mut self.readers else { return };
        self.has_read = true;
        let mut unexpired = None;
        let page = self.searches.answered(request, entries, replica, settings.codec, |by, target, offset| {
            match (by, target) {
                (Searcher::Reader(key), Target::Offset(_)) => readers.fetched(&key, offset),
                (Searcher::Reader(key), _) => {
                    readers.found(&key, offset);
                    self.common.outboxes.to(key.process).read(key, offset, Vec::new());
                }
                (Searcher::Fetch(key), _) => self.fetches.found(key, offset),
                (Searcher::ReadAhead, _) => {}
                (Searcher::Late, _) => self.late.iter_mut().for_each(|late| late.found(offset)),
                (Searcher::Retention, _) => unexpired = Some(offset),
            }
        });
        if let (Some(offset), Some(expiry)) = (unexpired, &mut self.expiry) {
            let found = page.iter().flat_map(|page| &page.messages).find(|stored| stored.end().0 > offset);
            expiry.found(offset, found.map(|stored| stored.timestamp()));
        }
        if let Some(page) = page {
            self.pages.insert(page, budget, settings);
        }
    }
}
