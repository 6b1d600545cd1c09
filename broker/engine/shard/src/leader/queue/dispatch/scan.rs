//! Provides the messages that selectors and browsers examine. They may be anywhere in the queue, so they are read as
//! pages, apart from the cache of the messages that are delivered next.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_replication::record;
use warren_selector::Selector;
use warren_types::Index;

use crate::allowance::Allowance;
use crate::bodies::Bodies;
use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::pages::{Page, Pages};
use crate::seek::{ReadTarget, Seek};
use crate::settings::Settings;

/// The result of looking for a message.
pub(super) enum Found {
    Match(Message),
    /// The message does not match. Or the log has no such message, so it is about to be settled (§6.3).
    Other,
    /// The scan continues after a read of the log.
    Later,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Scan {
    pages: Pages,
    pub(crate) seek: Seek,
    /// The first message that was missing in this turn.
    missing: Option<u64>,
    /// The first message that had to wait because the allowance was spent. Reading it only causes another turn.
    postponed: Option<u64>,
    pub(super) allowance: Allowance,
}

impl Scan {
    pub(super) fn begin_turn(&mut self, settings: &Settings) {
        self.missing = None;
        self.postponed = None;
        self.allowance = Allowance::new(settings.scan_steps);
    }

    /// Examines a ready message. Without a selector, every message matches.
    pub(super) fn find(
        &mut self,
        offset: u64,
        selector: Option<&Selector>,
        bodies: &Bodies,
        cluster: &Cluster,
    ) -> Found {
        if self.allowance.is_spent() {
            self.postponed.get_or_insert(offset);
            return Found::Later;
        }
        let found = bodies.get(offset).map(Some).or_else(|| {
            let stored = self.pages.from(offset)?.0.first().filter(|stored| stored.offset.0 == offset);
            Some(stored.map(|stored| stored.message.clone()))
        });
        match (found, selector) {
            (Some(Some(message)), Some(selector)) => match self.allowance.selects(selector, &message, cluster) {
                true => Found::Match(message),
                false => Found::Other,
            },
            (Some(message), _) => {
                self.allowance.pass();
                message.map_or(Found::Other, Found::Match)
            }
            (None, _) => {
                self.missing.get_or_insert(offset);
                Found::Later
            }
        }
    }

    /// Keeps a committed entry, so that consumers at the end of the queue need no reads.
    pub(crate) fn committed(&mut self, index: Index, entry: &Bytes, budget: &mut Budget, settings: &Settings) {
        self.pages.append(index, entry, budget, settings);
    }

    /// The part of the log to read next, if any.
    pub(crate) fn wanted(&mut self) -> Option<ReadTarget> {
        if self.seek.is_reading() {
            return None;
        }
        self.seek.next().or_else(|| {
            let offset = self.missing.take().or(self.postponed.take())?;
            Some(
                self.pages
                    .entry_after(offset)
                    .map_or(ReadTarget::Offset(offset), |index| ReadTarget::Index(index, offset)),
            )
        })
    }

    /// Handles the answer to a read.
    pub(crate) fn read(
        &mut self,
        request: u64,
        entries: &[Bytes],
        commit: Index,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        let Some(want) = self.seek.answered(request) else { return };
        // Earlier entries would displace the pages of other selectors.
        let first = entries.iter().position(|entry| record::offsets(entry).is_ok_and(|offsets| offsets.end > want));
        match first {
            Some(first) => Page::of(&entries[first..], commit)
                .into_iter()
                .for_each(|page| self.pages.insert(page, budget, settings)),
            None => {
                let last = entries.last().and_then(|entry| record::position(entry).ok());
                self.seek.fell_short(last.map(|position| position.index).filter(|index| *index < commit), want);
            }
        }
    }

    /// Drops the pages.
    pub(crate) fn evict(&mut self, budget: &mut Budget) {
        self.pages.evict_all(budget);
    }
}
