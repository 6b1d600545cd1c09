//! The records that a former active site hands over to a compacted stream. They are older than everything that was
//! written since the takeover, but get higher offsets. A late record whose key was written since is therefore left out,
//! as key compaction would have removed it.
//!
//! The leader holds late publishes back while it reads those keys from its log, from the watermark on, which marks the
//! end of the copy. It adds the keys of new publishes until the handover has ended.

use std::collections::BTreeSet;

use rustc_hash::FxHashSet;
use warren_message::Message;
use warren_replication::keys::Key;
use warren_replication::replica::Replica;
use warren_types::{Moment, Session};

use super::searches::{Searcher, Target};
use super::{Stream, filter, first};
use crate::dedup_keys::hash;
use crate::leader::Log;
use crate::settings::Settings;

/// How long the keys are kept after the last late publish, in microseconds.
const LINGER: u64 = 10_000_000;

/// A publish of a restore session.
#[derive(Debug)]
pub(super) struct Publish {
    pub(super) session: Session,
    pub(super) floor: u64,
    pub(super) prev: u64,
    pub(super) messages: Vec<(u64, Message)>,
}

/// A handover in progress.
#[derive(Debug, Default)]
pub(super) struct Late {
    /// The publishes that wait for the log to be read, and their size in bytes.
    held: Vec<Publish>,
    held_bytes: usize,
    /// The offsets that are still to be read.
    unread: std::ops::Range<u64>,
    is_reading: bool,
    /// The keys that were written since the takeover.
    written: FxHashSet<Key>,
    /// Set if there are too many. `written` then is complete only for `wanted`, and the log is read again for later
    /// publishes.
    is_partial: bool,
    /// The number of publishes that were held when reading began, and their keys.
    covered: usize,
    wanted: FxHashSet<Key>,
    pub(super) expires: Moment,
}

pub(super) fn is_late(message: &Message) -> bool {
    message.envelope.decode().is_some_and(|envelope| envelope.annotations.is_late)
}

/// Visits the position and key of each record that has a key. Records that cannot be read supersede nothing.
fn each_key(message: &Message, settings: &Settings, mut visit: impl FnMut(u32, Key)) {
    let _ = settings
        .codec
        .visit_keys(message, &mut |nth, key, _| key.into_iter().for_each(|key| visit(nth, hash(key.iter()))));
}

impl Late {
    /// Starts to read the log for these publishes.
    fn new(held: Vec<Publish>, replica: &Replica, settings: &Settings) -> Self {
        let mut wanted = FxHashSet::default();
        let mut held_bytes = 0;
        for (_, message) in held.iter().flat_map(|publish| &publish.messages) {
            each_key(message, settings, |_, key| _ = wanted.insert(key));
            held_bytes += message.weight();
        }
        let unread = replica.queue_state().watermark().0..replica.next_offset().0;
        Self { covered: held.len(), held, held_bytes, unread, wanted, ..Self::default() }
    }

    /// Adds the keys of a message that was written since the takeover.
    pub(super) fn add(&mut self, message: &Message, settings: &Settings) {
        each_key(message, settings, |_, key| {
            if self.written.len() < settings.cleaner_keys || self.wanted.contains(&key) {
                self.written.insert(key);
            } else {
                self.is_partial = true;
            }
        });
    }

    /// The search has found the next offset to read.
    pub(super) fn found(&mut self, offset: u64) {
        self.unread.start = self.unread.start.max(offset);
        self.is_reading = false;
    }

    /// Removes the superseded records from batches. Returns the positions of the messages that have no other records.
    fn supersede(&self, messages: &mut [(u64, Message)], settings: &Settings) -> BTreeSet<usize> {
        let mut unwanted = BTreeSet::new();
        for (position, (_, message)) in messages.iter_mut().enumerate() {
            let mut removed = Vec::new();
            let mut has_others = false;
            let read = settings.codec.visit_keys(message, &mut |nth, key, _| match key
                .is_some_and(|key| self.written.contains(&hash(key.iter())))
            {
                true => removed.push(nth),
                false => has_others = true,
            });
            if read.is_err() || removed.is_empty() {
                continue;
            }
            if !has_others {
                unwanted.insert(position);
            } else if let Ok(body) = settings.codec.retain_records(message, &|nth| removed.binary_search(&nth).is_err())
            {
                message.body = body;
            }
        }
        unwanted
    }
}

impl Stream {
    /// Holds a late publish back. Beyond a limit it is dropped, and the former site sends it again.
    pub(super) fn hold_late(&mut self, publish: Publish, replica: &Replica, settings: &Settings) {
        match &mut self.late {
            None => self.late = Some(Box::new(Late::new(vec![publish], replica, settings))),
            Some(late) if late.held_bytes >= settings.early_bytes => {}
            Some(late) => {
                late.held_bytes += publish.messages.iter().map(|(_, message)| message.weight()).sum::<usize>();
                late.held.push(publish);
            }
        }
    }

    /// Continues to read, and proposes the held publishes as soon as all newer keys are known.
    pub(super) fn resume_late(&mut self, log: &mut Log<'_>, settings: &Settings) {
        while let Some(mut late) = self.late.take() {
            if !self.read_keys(&mut late, log.replica, settings) {
                self.late = Some(late);
                return;
            }
            let uncovered = if late.is_partial { late.held.split_off(late.covered) } else { Vec::new() };
            for mut publish in std::mem::take(&mut late.held) {
                let unwanted = late.supersede(&mut publish.messages, settings);
                self.restore(publish, unwanted, log);
                late.expires = log.clock.now.plus_micros(LINGER);
            }
            late.held_bytes = 0;
            late.covered = 0;
            if uncovered.is_empty() {
                self.late = (!late.is_partial && log.clock.now < late.expires).then_some(late);
                return;
            }
            self.late = Some(Box::new(Late::new(uncovered, log.replica, settings)));
        }
    }

    /// Collects the keys of the pages in memory, and requests the next page. Returns whether the log has been read.
    fn read_keys(&mut self, late: &mut Late, replica: &Replica, settings: &Settings) -> bool {
        let state = replica.queue_state();
        late.unread.start = late.unread.start.max(first(state));
        while !late.is_reading && late.unread.start < late.unread.end.min(state.next_offset().0) {
            let Some((page, end)) = self.pages.from(late.unread.start) else {
                let target = Target::Offset(late.unread.start);
                self.searches.start(Searcher::Late, target, settings.read_bytes, &self.pages, replica);
                late.is_reading = true;
                break;
            };
            let newer = page.iter().filter(|stored| filter::is_visible(state, stored) && !is_late(&stored.message));
            newer.for_each(|stored| late.add(&stored.message, settings));
            late.unread.start = end;
        }
        late.unread.is_empty() && !late.is_reading
    }
}
