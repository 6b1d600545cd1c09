//! Messages beyond the coordinator's capacity. They stay unacknowledged, and only their tags and fingerprints are kept.
//! They are requeued in order as capacity becomes free, so each is delivered at most twice.

use std::hash::{BuildHasher, RandomState};

use rustc_hash::FxHashMap;
use warren_ranges::{PackedList, PackedSet};

use crate::message::{Identity, Message};

/// A keyed hash of 128 bits, which a publisher cannot make collide.
pub(super) type Fingerprint = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Fingerprinter(RandomState, RandomState);

impl Fingerprinter {
    pub(super) fn of_id(&self, id: &Identity) -> Fingerprint {
        (self.0.hash_one(id), self.1.hash_one(id))
    }

    /// Messages with the same id share the first half.
    pub(super) fn of_message(&self, message: &Message) -> Fingerprint {
        (self.0.hash_one(&message.id), self.1.hash_one((&message.id, &message.body)))
    }
}

#[derive(Debug, Default)]
pub(super) struct Parked {
    /// Tag, fingerprint and size in bytes, oldest first.
    waiting: PackedList<(u64, Fingerprint, usize)>,
    fingerprints: PackedSet<Fingerprint>,
    /// Messages with the id of an earlier message, which may be gone by the time they are redelivered.
    pub(super) ambiguous: PackedSet<Fingerprint>,
    /// The count and total size of the requeued messages per fingerprint, until they are redelivered.
    requeued: FxHashMap<Fingerprint, (usize, usize)>,
    /// The totals of `requeued`.
    pub(super) expected: (usize, usize),
}

impl Parked {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.requeued.is_empty()
    }

    /// Whether a message with this fingerprint is parked and has not been requeued.
    pub(super) fn contains(&self, fingerprint: Fingerprint) -> bool {
        self.fingerprints.first_from(fingerprint) == Some(fingerprint)
    }

    /// Whether a message with the same id is parked and has not been requeued.
    pub(super) fn contains_id(&self, (id, _): Fingerprint) -> bool {
        self.fingerprints.first_from((id, 0)).is_some_and(|(found, _)| found == id)
    }

    pub(super) fn park(&mut self, tag: u64, fingerprint: Fingerprint, size: usize) {
        self.waiting.push_back((tag, fingerprint, size));
        self.fingerprints.insert(fingerprint);
    }

    /// The tag of the oldest message, which the caller must requeue.
    pub(super) fn next_requeue(&mut self) -> Option<u64> {
        let (tag, fingerprint, size) = self.waiting.pop_front()?;
        self.fingerprints.remove(fingerprint);
        for (count, bytes) in [self.requeued.entry(fingerprint).or_default(), &mut self.expected] {
            *count += 1;
            *bytes += size;
        }
        Some(tag)
    }

    /// Releases the capacity reserved for a requeued message. Returns false if the message was not requeued.
    pub(super) fn take_reservation(&mut self, fingerprint: Fingerprint) -> bool {
        let Some((count, bytes)) = self.requeued.remove(&fingerprint) else { return false };
        let size = bytes / count;
        if count > 1 {
            self.requeued.insert(fingerprint, (count - 1, bytes - size));
        }
        self.expected = (self.expected.0 - 1, self.expected.1 - size);
        true
    }

    /// Stops waiting for the requeued messages. They may have expired.
    pub(super) fn forget_requeued(&mut self) {
        for (fingerprint, _) in std::mem::take(&mut self.requeued) {
            if !self.contains(fingerprint) {
                self.ambiguous.remove(fingerprint);
            }
        }
        self.expected = (0, 0);
    }
}
