//! The messages for which the coordinator has no room. They stay unacknowledged, and only their tags and fingerprints
//! are kept. They are returned to the queue in order, as many as fit, so each is delivered at most twice.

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
    /// The messages that had the id of an earlier one. That one may be decided and gone when they return.
    pub(super) ambiguous: PackedSet<Fingerprint>,
    /// The number and the total size of the returned messages with each fingerprint, until they arrive again.
    returned: FxHashMap<Fingerprint, (usize, usize)>,
    /// The sums of those.
    pub(super) expected: (usize, usize),
}

impl Parked {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.returned.is_empty()
    }

    /// Whether a message with this fingerprint is parked and has not been returned.
    pub(super) fn contains(&self, fingerprint: Fingerprint) -> bool {
        self.fingerprints.first_from(fingerprint) == Some(fingerprint)
    }

    /// Whether a message with the same id is parked and has not been returned.
    pub(super) fn contains_id(&self, (id, _): Fingerprint) -> bool {
        self.fingerprints.first_from((id, 0)).is_some_and(|(found, _)| found == id)
    }

    pub(super) fn park(&mut self, tag: u64, fingerprint: Fingerprint, size: usize) {
        self.waiting.push_back((tag, fingerprint, size));
        self.fingerprints.insert(fingerprint);
    }

    /// The tag of the oldest message, which the caller returns to the queue.
    pub(super) fn give_back(&mut self) -> Option<u64> {
        let (tag, fingerprint, size) = self.waiting.pop_front()?;
        self.fingerprints.remove(fingerprint);
        for (count, bytes) in [self.returned.entry(fingerprint).or_default(), &mut self.expected] {
            (*count, *bytes) = (*count + 1, *bytes + size);
        }
        Some(tag)
    }

    /// Whether a message that arrives was returned, so that room is reserved for it.
    pub(super) fn arrives(&mut self, fingerprint: Fingerprint) -> bool {
        let Some((count, bytes)) = self.returned.remove(&fingerprint) else { return false };
        let size = bytes / count;
        if count > 1 {
            self.returned.insert(fingerprint, (count - 1, bytes - size));
        }
        self.expected = (self.expected.0 - 1, self.expected.1 - size);
        true
    }

    /// Stops waiting for the returned messages. They may have expired.
    pub(super) fn forget_returned(&mut self) {
        for (fingerprint, _) in std::mem::take(&mut self.returned) {
            if !self.contains(fingerprint) {
                self.ambiguous.remove(fingerprint);
            }
        }
        self.expected = (0, 0);
    }
}
