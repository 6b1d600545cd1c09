//! One pass of key compaction. It collects the newest offset of each key in the entries after the clean part, and then
//! rewrites the log from its beginning up to the last of these entries.
//!
//! Each read takes three steps. [`Pass::load`] copies the facts that it needs from the replica, [`Pass::examine`]
//! unpacks the batches without the replica and so may run on another thread, and [`Pass::apply`] stores the result.

use std::collections::BTreeSet;

use bytes::Bytes;
use rustc_hash::{FxHashMap, FxHashSet};
use warren_message::{Codec, Format, Message, Part};
use warren_replication::Examined;
use warren_replication::keys::Key;
use warren_replication::notes::Notes;
use warren_replication::queue_state::QueueState;
use warren_replication::record::{self, Edit};
use warren_replication::replica::Replica;
use warren_types::{Index, Offset};

use super::aborts::AbortMarkers;
use super::{Clean, Features};
use crate::dedup_keys::hash;
use crate::leader::Log;
use crate::leader::stream::bounds;

/// The state of a pass after a read.
#[derive(Debug, Default)]
pub(super) enum Progress {
    Continues,
    /// The log has changed or cannot be read.
    #[default]
    Failed,
    Done(Outcome),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcome {
    pub(super) clean: Clean,
    /// The pass ended early, because it had too many keys.
    pub(super) is_full: bool,
    /// Whether tombstones, or markers without data, remain.
    pub(super) has_tombstones: bool,
    /// `None` if the pass had nothing to rewrite.
    pub(super) remains: Option<Remains>,
}

/// The contents of the log that a pass has left.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Remains {
    /// The oldest message that is not a transaction's marker.
    first_data: Option<Offset>,
    /// The newest message of any kind.
    last: Option<Offset>,
    /// The number of messages that are not markers.
    data: u64,
    /// The bytes of the entries after `first_data` that have no such message, and cannot be merged.
    pub(crate) empty_bytes: u64,
    /// Whether a batch cannot be read or rewritten, which keeps all later tombstones.
    pub(crate) has_stuck_batch: bool,
}

impl Remains {
    /// The offset before which no reader needs a message. A marker there follows no remaining data. One message always
    /// stays, because Kafka's clients advance only by batches.
    pub(super) fn start(self) -> Option<Offset> {
        self.first_data.or(self.last)
    }

    fn add(&mut self, offset: Offset, is_marker: bool) {
        self.last = Some(offset);
        if !is_marker {
            self.first_data.get_or_insert(offset);
            self.data += 1;
        }
    }
}

#[derive(Debug)]
pub(super) struct Pass {
    next: Index,
    /// The end of the clean part before this pass.
    from: Offset,
    /// Keys are collected up to this entry, and from entries of this time at the latest.
    last: Index,
    newest: u64,
    /// The messages before this offset are old enough, even if a wrong clock has stamped them (§6.12).
    aged: Offset,
    /// Set once the keys are collected: the first entry to rewrite.
    rewrites_from: Option<Index>,
    has_rewritten: bool,
    /// The newest offset of each key, by its hash.
    offsets: FxHashMap<Key, Offset>,
    /// Tombstones before this offset are removed.
    expired: Offset,
    /// The producers with a batch that stays, and whose marker has not been examined yet.
    awaits_marker: FxHashSet<u64>,
    abort_markers: AbortMarkers,
    /// Whether an expired abort marker has stayed so far.
    has_kept_abort: bool,
    features: Features,
    remains: Remains,
    outcome: Outcome,
    read: Read,
}

/// The entries of one read, the state of the replica at that time, and the result.
#[derive(Debug, Default)]
struct Read {
    entries: Vec<Bytes>,
    /// The offsets of the data and markers of aborted transactions.
    aborted: BTreeSet<Offset>,
    /// The entry with the oldest message.
    oldest: Index,
    first: Offset,
    stable: Offset,
    end: Offset,
    removes_tombstones: bool,
    /// Whether the replica merges the entries that have no messages left.
    merges: bool,
    examined: Vec<Examined>,
    progress: Progress,
}

impl Read {
    /// Whether the message is data of an aborted transaction; `None` for a marker.
    fn is_aborted(&self, offset: Offset, message: &Message) -> Option<bool> {
        message.envelope.transaction().is_none_or(|it| it.part == Part::Data).then(|| self.aborted.contains(&offset))
    }
}

fn aborted_in(entries: &[Bytes], state: &QueueState) -> BTreeSet<Offset> {
    let Some(notes) = state.notes().filter(|notes| notes.aborted_transactions() > 0) else { return BTreeSet::new() };
    let is_aborted = |(offset, message): &(Offset, Message)| notes.is_aborted(*offset, message);
    // An entry that cannot be decoded fails the pass when it is examined.
    entries.iter().flat_map(record::messages).flatten().filter(is_aborted).map(|(offset, _)| offset).collect()
}

impl Pass {
    pub(super) fn new(
        clean: Clean,
        expired: Offset,
        newest: u64,
        aged: Offset,
        features: Features,
        replica: &Replica,
    ) -> Self {
        Self {
            next: clean.last.index.next().max(replica.locate(bounds(replica.queue_state()).first)),
            // A record may supersede another only if it survives a crash, and a restore from the archive has it.
            last: replica.commit().min(replica.durable()).min(replica.rewrite_limit()),
            from: clean.end,
            newest,
            aged,
            rewrites_from: None,
            has_rewritten: false,
            offsets: FxHashMap::default(),
            expired,
            awaits_marker: FxHashSet::default(),
            abort_markers: AbortMarkers::default(),
            has_kept_abort: false,
            features,
            remains: Remains::default(),
            outcome: Outcome { clean, ..Outcome::default() },
            read: Read::default(),
        }
    }

    /// The entry to read next.
    pub(super) fn next(&self, replica: &Replica) -> Index {
        self.next.max(replica.local_base().next())
    }

    /// Whether the entries are still those of the replica's log, and the pass may still rewrite its part of that log.
    fn is_current(&self, entries: &[Bytes], replica: &Replica) -> bool {
        let is_held = |entry: &Bytes| record::position(entry).is_ok_and(|position| replica.holds(position));
        let may_rewrite = self.last <= replica.commit().min(replica.rewrite_limit()) && replica.offloaded().is_empty();
        !entries.is_empty() && entries.iter().all(is_held) && may_rewrite
    }

    pub(super) fn load(&mut self, entries: &[Bytes], replica: &Replica) {
        let entries = if self.is_current(entries, replica) { entries } else { &[] };
        if self.rewrites_from.is_some() && !replica.is_fully_replicated() {
            self.expired = Offset(0);
        }
        let state = replica.queue_state();
        let bounds = bounds(replica.queue_state());
        self.read = Read {
            entries: entries.to_vec(),
            aborted: aborted_in(entries, state),
            oldest: replica.locate(bounds.first),
            first: bounds.first,
            stable: bounds.stable,
            end: state.next_offset(),
            merges: replica.may_merge(),
            ..Read::default()
        };
    }

    pub(super) fn examine(&mut self, codec: &dyn Codec, max_keys: usize) {
        let progress = match self.rewrites_from {
            _ if self.read.entries.is_empty() => None,
            None => self.collect(codec, max_keys),
            Some(_) => self.rewrite(codec),
        };
        self.read.progress = progress.unwrap_or_default();
    }

    pub(super) fn apply(&mut self, log: &mut Log<'_>) -> Progress {
        let Read { entries, removes_tombstones, examined, mut progress, .. } = std::mem::take(&mut self.read);
        // The replica may have changed while the entries were examined.
        let is_valid =
            self.is_current(&entries, log.replica) && (!removes_tombstones || log.replica.is_fully_replicated());
        if !is_valid || matches!(progress, Progress::Failed) {
            return Progress::Failed;
        }
        if self.rewrites_from.is_some() && !self.outcome.is_full {
            self.abort_markers.finish(log.replica.queue_state());
        }
        if !examined.is_empty() {
            self.has_rewritten |= log.replica.rewrite(log.clock, examined, log.actions);
        }
        if let Progress::Done(outcome) = &mut progress
            && outcome.remains.is_some()
        {
            outcome.has_tombstones |= self.expire_aborts(log.replica);
        }
        if self.has_rewritten
            && matches!(progress, Progress::Done(_))
            && let Some(first) = self.rewrites_from
        {
            log.replica.finish_rewriting(log.clock, first..=self.last, log.actions);
        }
        progress
    }

    /// Forgets the aborted transactions whose markers have expired, and returns whether others have yet to expire. The pass
    /// that started their retention has removed their data, and this pass has begun after those writes were stored.
    fn expire_aborts(&self, replica: &mut Replica) -> bool {
        if !self.features.expires_aborts {
            return false;
        }
        let end = self.outcome.clean.end;
        if replica.is_fully_replicated() {
            replica.forget_aborted(self.expired.min(end));
        }
        replica.queue_state().notes().and_then(Notes::first_abort_marker).is_some_and(|marker| marker < end)
    }

    fn collect(&mut self, codec: &dyn Codec, max_keys: usize) -> Option<Progress> {
        let mut is_complete = false;
        for entry in &self.read.entries {
            let position = record::position(entry).ok()?;
            let offsets = record::offsets(entry).ok()?;
            let end = Offset(offsets.end);
            // A full pass leaves its tombstones to the next one, which begins only if there are further messages.
            self.outcome.is_full = self.offsets.len() >= max_keys && !offsets.is_empty();
            is_complete = self.outcome.is_full
                || position.index > self.last
                || end > self.read.stable
                || (end > self.aged && record::time(entry).ok()? > self.newest);
            if is_complete {
                break;
            }
            for (offset, message) in record::messages(entry).ok()? {
                self.abort_markers.visit(offset, &message, self.expired);
                if self.read.is_aborted(offset, &message) == Some(false) {
                    // Records that cannot be read supersede nothing.
                    let _ = codec.visit_keys(&message, &mut |nth, key, _| {
                        self.offsets.extend(key.map(|key| (hash(key.iter()), Offset(offset.0 + u64::from(nth)))));
                    });
                }
            }
            self.next = position.index.next();
            self.outcome.clean = Clean { last: position, end };
        }
        if is_complete || self.next > self.last {
            self.next = self.read.oldest;
            self.last = self.outcome.clean.last.index;
            self.rewrites_from = Some(self.next);
            if self.next > self.last || self.outcome.clean.end <= self.from {
                return Some(Progress::Done(self.outcome));
            }
        }
        Some(Progress::Continues)
    }

    fn rewrite(&mut self, codec: &dyn Codec) -> Option<Progress> {
        for entry in self.read.entries.clone() {
            let index = record::position(&entry).ok()?.index;
            self.next = index.next();
            if index > self.last {
                break;
            }
            let data = self.remains.data;
            let edited = record::edit(&entry, |offset, message| {
                let edit = self.edit(offset, message, codec);
                if edit != Edit::Remove && offset.0 + message.span() > self.read.first.0 {
                    let is_marker = self.read.is_aborted(offset, message).is_none();
                    self.remains.add(offset, is_marker);
                    self.awaits_marker
                        .extend(message.envelope.transaction().filter(|_| !is_marker).map(|it| it.producer));
                }
                edit
            });
            let compacted = edited.ok()?;
            let left = compacted.as_ref().unwrap_or(&entry);
            if data > 0 && data == self.remains.data && (!self.read.merges || record::has_messages(left).ok()?) {
                self.remains.empty_bytes += left.len() as u64;
            }
            self.read.examined.push(Examined { stored: entry, compacted });
        }
        let outcome = Outcome { remains: Some(self.remains), ..self.outcome };
        Some(if self.next > self.last { Progress::Done(outcome) } else { Progress::Continues })
    }

    /// A marker expires like a tombstone, once its transaction has no data left. Some abort markers stay (`aborts`).
    fn edit_marker(&mut self, offset: Offset, marker: &Message) -> Edit {
        let has_data = marker.envelope.transaction().is_none_or(|it| self.awaits_marker.remove(&it.producer));
        let is_kept_abort = self.read.aborted.contains(&offset) && !self.features.expires_aborts;
        if has_data || is_kept_abort || offset.0 + 1 == self.read.end.0 {
            return Edit::Keep;
        }
        if offset >= self.expired {
            self.outcome.has_tombstones = true;
            return Edit::Keep;
        }
        let is_abort = marker.envelope.transaction().is_some_and(|it| it.part == Part::Abort);
        if is_abort && !self.abort_markers.is_redundant(offset) {
            self.has_kept_abort = true;
            return Edit::Keep;
        }
        // Without this commit marker, the next pass may find an earlier abort marker redundant.
        self.outcome.has_tombstones |= self.has_kept_abort && !is_abort;
        self.read.removes_tombstones = true;
        Edit::Remove
    }

    fn edit(&mut self, first: Offset, message: &Message, codec: &dyn Codec) -> Edit {
        match self.read.is_aborted(first, message) {
            None => return self.edit_marker(first, message),
            Some(true) => return Edit::Remove,
            Some(false) => {}
        }
        let mut removed = Vec::new();
        let mut has_others = false;
        let read = codec.visit_keys(message, &mut |nth, key, is_tombstone| {
            let offset = Offset(first.0 + u64::from(nth));
            let newest = key.and_then(|key| self.offsets.get(&hash(key.iter()))).copied();
            // The stream's last record is kept, so that a reader can detect the end.
            let is_last = offset.0 + 1 == self.read.end.0;
            let has_expired = is_tombstone && newest == Some(offset) && offset < self.expired && !is_last;
            self.read.removes_tombstones |= has_expired;
            if newest > Some(offset) || has_expired {
                removed.push(nth);
            } else {
                has_others = true;
                self.outcome.has_tombstones |= is_tombstone && key.is_some() && !is_last;
            }
        });
        let keep = |nth| removed.binary_search(&nth).is_err();
        let edit = read.ok().and_then(|()| match (removed.is_empty(), has_others) {
            (true, _) => Some(Edit::Keep),
            _ if message.envelope.format() == Format::STREAM_BATCH && !self.features.compacts_batches => None,
            (false, false) => Some(Edit::Remove),
            (false, true) => codec.retain_records(message, &keep).map(Edit::ReplaceBody).ok(),
        });
        edit.unwrap_or_else(|| {
            // The batch may have a record that a later tombstone deletes.
            self.expired = Offset(0);
            self.remains.has_stuck_batch = true;
            Edit::Keep
        })
    }
}
