//! Key compaction of a stream (§4.14). Each replica removes the records that a later record with the same key
//! supersedes from its own log. This module schedules the passes, and `pass` runs them.
//!
//! Progress is not stored. After a restart, the replica scans its whole log again.

mod aborts;
mod pass;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use warren_queue::{Capability, KeyCompaction, Rules};
use warren_queue_messages::Bounds;
use warren_replication::replica::Replica;
use warren_types::{Clock, Index, Moment, Offset, Position};

use crate::leader::Log;
use crate::leader::stream::bounds;
use crate::settings::Settings;
use pass::{Outcome, Pass, Progress, Remains};

/// A log with few changes waits this much longer for its next pass per clean byte: about 16 s per MiB.
const MICROS_PER_BYTE: u64 = 16;
/// The longest such wait, in microseconds.
const MAX_DELAY: u64 = 3_600_000_000;

/// Allows one pass per shard, which bounds the memory for keys.
#[derive(Debug, Default)]
pub(crate) struct CleanerSlot(Weak<()>);

impl CleanerSlot {
    /// Takes the slot until the result is dropped.
    fn take(&mut self) -> Option<Arc<()>> {
        let taken = (self.0.strong_count() == 0).then(Arc::default)?;
        self.0 = Arc::downgrade(&taken);
        Some(taken)
    }
}

/// The parts of compaction that wait until all nodes are upgraded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Features {
    /// Earlier releases cannot read a batch of the stream protocol from which messages were removed.
    compacts_batches: bool,
    /// Earlier releases include aborted data in a repair (§5.4).
    expires_aborts: bool,
}

impl Features {
    pub(crate) fn of(rules: &Rules) -> Self {
        Self {
            compacts_batches: rules.supports(Capability::BatchCompaction),
            expires_aborts: rules.supports(Capability::MergedEntries),
        }
    }
}

/// The end of the part of the log in which no key has several records.
#[derive(Clone, Copy, Debug, Default)]
struct Clean {
    last: Position,
    end: Offset,
}

#[derive(Debug, Default)]
pub(crate) struct Cleaner {
    /// Only a job locks the pass for long, and the cleaner does not use it meanwhile.
    pass: Option<(Arc<Mutex<Pass>>, Arc<()>)>,
    /// The number of the pending read or job.
    reading: Option<u64>,
    is_examining: bool,
    clean: Clean,
    /// When the last pass ended, or the cleaner was created.
    idle_since: Option<Moment>,
    /// The last pass stopped early, because it had too many keys.
    is_behind: bool,
    /// The ordinal of the last pass's last write. The next pass must read the result.
    written: u64,
    /// Whether the end of the last pass has yet to be reported.
    is_unreported: bool,
    /// There are tombstones before this offset, and their older records were removed at this time.
    tombstones: Option<(Offset, Moment)>,
    /// Tombstones before this offset may be removed.
    expired: Offset,
    /// Whether expired tombstones stay because a replica is out of sync.
    pub(crate) awaits_replicas: bool,
    /// The result of the last pass that has rewritten the log, with the last entry of that pass.
    remains: Option<(Remains, Position)>,
    /// When to consider a pass again.
    due: Option<Moment>,
    /// The features that the cluster supports now.
    pub(crate) features: Features,
    /// Those with which `clean` was reached.
    used_features: Features,
}

/// The time between two passes that are not urgent, in microseconds. `clean` and `dirty` are the sizes of the compacted
/// and the compactable part of the log.
fn delay(rules: KeyCompaction, (clean, dirty): (u64, u64), settings: &Settings) -> u64 {
    let is_reached = |per_mille: u16| dirty.saturating_mul(1_000) >= (clean + dirty).saturating_mul(per_mille.into());
    if rules.dirty_per_mille.is_some_and(is_reached) {
        return settings.cleaner_delay;
    }
    // A record that the last pass found too young has already waited for up to `min_lag`.
    let longest = rules.max_lag.map_or(u64::MAX, |max| max.saturating_sub(rules.min_lag).saturating_mul(1_000));
    let usual = settings.cleaner_delay + clean.saturating_mul(MICROS_PER_BYTE).min(MAX_DELAY);
    usual.min(longest).max(settings.cleaner_delay)
}

fn lock(pass: &Mutex<Pass>) -> MutexGuard<'_, Pass> {
    pass.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cleaner {
    /// When [`Self::next_read`] has to be called even if nothing happens.
    pub(crate) fn due_at(&self) -> Option<Moment> {
        self.due
    }

    /// The entry from which the log has to be read next, if any. Begins a pass when one is due.
    pub(crate) fn next_read(
        &mut self,
        clock: Clock,
        (rules, settings): (KeyCompaction, &Settings),
        replica: &Replica,
        slot: &mut CleanerSlot,
    ) -> Option<Index> {
        if self.pass.is_none() && self.due.is_none_or(|due| due <= clock.now) {
            self.consider(clock, (rules, settings), replica, slot);
        }
        self.pass.as_ref().filter(|_| self.reading.is_none()).map(|(pass, _)| lock(pass).next(replica))
    }

    /// Returns true once after each pass, as soon as reads return its result.
    pub(crate) fn take_finished(&mut self, replica: &Replica) -> bool {
        replica.has_stored(self.written) && std::mem::take(&mut self.is_unreported)
    }

    /// The contents that the last pass has left, unless the log has been replaced since.
    pub(crate) fn remains(&self, replica: &Replica) -> Option<Remains> {
        let (remains, last) = self.remains?;
        (replica.holds(last) && last.index <= replica.commit()).then_some(remains)
    }

    /// The offset before which compaction has removed every record.
    pub(crate) fn start(&self, replica: &Replica) -> Option<Offset> {
        self.remains(replica)?.start()
    }

    /// The read or job was started under this number.
    pub(crate) fn asked(&mut self, request: u64) {
        self.reading = Some(request);
    }

    fn consider(
        &mut self,
        clock: Clock,
        (rules, settings): (KeyCompaction, &Settings),
        replica: &Replica,
        slot: &mut CleanerSlot,
    ) {
        let Bounds { first, stable, .. } = bounds(replica.queue_state());
        if !replica.holds(self.clean.last) || replica.commit() < self.clean.last.index {
            (self.clean, self.tombstones, self.expired) = Default::default();
        }
        if std::mem::replace(&mut self.used_features, self.features) != self.features {
            // The passes before the upgrade have left messages that may now be removed.
            self.clean = Clean::default();
        }
        let size = |from: Offset| replica.parts(from).next().map_or(0, |(_, bytes, _)| bytes);
        let is_dirty = stable > self.clean.end.max(first);
        let newest = clock.wall.saturating_sub(rules.min_lag);
        let mut parts = replica.dated_parts(self.clean.end.max(first), clock.wall);
        let exempt =
            parts.find(|(offset, _, time)| *offset >= stable || *time > newest).map_or(0, |(_, bytes, _)| bytes);
        let unclean = size(self.clean.end.max(first));
        let clean = size(first).saturating_sub(unclean);
        let dirty = unclean.saturating_sub(exempt);
        // By default, both conditions bound the work to a multiple of what is published, or to a low rate.
        let delay = delay(rules, (clean, dirty), settings);
        let since = *self.idle_since.get_or_insert(clock.now);
        let is_urgent = self.is_behind || dirty >= clean.max(settings.cleaner_bytes);
        let earliest = since.plus_micros(if is_urgent { 0 } else { delay });
        let expiry = self.tombstones.map(|(_, at)| at.plus_micros(rules.tombstone_retention.saturating_mul(1_000)));
        let has_expired = expiry.is_some_and(|expiry| expiry <= clock.now);
        self.awaits_replicas = has_expired && !replica.is_fully_replicated();
        let Some(due) = is_dirty.then_some(earliest).or(expiry.map(|expiry| expiry.max(earliest))) else {
            self.due = None;
            return;
        };
        // A growing log may become urgent, and the slot may become free.
        let poll = clock.now.plus_micros(settings.cleaner_delay / 16);
        self.due = Some(if is_dirty || due <= clock.now {
            poll
        } else {
            due.min(clock.now.plus_micros(settings.cleaner_delay))
        });
        let expires = has_expired && !self.awaits_replicas;
        if due > clock.now || !(is_dirty || expires) || !replica.may_rewrite(self.written) {
            return;
        }
        let Some(taken) = slot.take() else { return };
        if let Some((expired, _)) = self.tombstones.take_if(|_| expires) {
            // A tombstone is removed only by a pass that has also seen it as a key. Repairs (§5.4) may have brought
            // back older records.
            self.expired = expired;
            self.clean = Clean::default();
        }
        let old_parts = replica.dated_parts(first, clock.wall).take_while(|(.., time)| *time <= newest);
        let aged = old_parts.last().map_or(Offset(0), |(offset, ..)| offset);
        let pass = Pass::new(self.clean, self.expired, newest, aged, self.features, replica);
        self.pass = Some((Arc::new(pass.into()), taken));
        self.due = None;
    }

    /// Continues the pass with the answer to a read or a job. Returns the work for a new job, if there is any.
    pub(crate) fn on_read(
        &mut self,
        request: u64,
        entries: &[Bytes],
        log: &mut Log<'_>,
        settings: &Settings,
    ) -> Option<Box<dyn FnOnce() + Send>> {
        self.reading.take_if(|asked| *asked == request)?;
        let pass = Arc::clone(&self.pass.as_ref()?.0);
        if !std::mem::take(&mut self.is_examining) {
            lock(&pass).load(entries, log.replica);
            let pass = Arc::clone(&pass);
            let codec = settings.codec;
            let max_keys = settings.cleaner_keys;
            let work = move || lock(&pass).examine(codec, max_keys);
            if settings.has_jobs {
                self.is_examining = true;
                return Some(Box::new(work));
            }
            work();
        }
        let progress = lock(&pass).apply(log);
        match progress {
            Progress::Continues => {}
            Progress::Failed => self.end_pass(None, log, settings),
            Progress::Done(result) => self.end_pass(Some(result), log, settings),
        }
        None
    }

    fn end_pass(&mut self, result: Option<Outcome>, log: &Log<'_>, settings: &Settings) {
        let now = log.clock.now;
        self.pass = None;
        self.written = log.replica.writes();
        self.idle_since = Some(now);
        self.is_unreported = true;
        self.is_behind = result.as_ref().is_some_and(|result| result.is_full);
        self.remains = result.and_then(|result| Some((result.remains?, result.clean.last))).or(self.remains);
        match result {
            Some(result) if result.clean.end > self.clean.end || result.is_full => {
                self.clean = result.clean;
                if result.has_tombstones && !result.is_full {
                    self.tombstones.get_or_insert((result.clean.end, now));
                }
            }
            // Urgency must not repeat a pass that cannot progress.
            _ => self.due = Some(now.plus_micros(settings.cleaner_delay)),
        }
    }
}
