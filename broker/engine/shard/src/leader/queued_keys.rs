//! Deduplication for queues whose keys hold only while their message is queued
//! ([`Rules::releases_keys`]).
//!
//! The log records such a key like any other and never releases it. The leader instead indexes the keys
//! of the messages in the queue, and overrides the log for every other key. The index is derived from
//! the messages alone, so a new leader rebuilds it and holds publishes back until then.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_message::Annotations;
use warren_queue::Rules;
use warren_replication::keys::Key;
use warren_replication::step::Terms;

use super::{Leader, Log};
use crate::dedup_keys;

/// The keys of the messages in the queue, at most `x-cache-size` of them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct QueuedKeys {
    by_offset: BTreeMap<u64, Key>,
    by_key: BTreeSet<(Key, u64)>,
}

impl QueuedKeys {
    pub(super) fn insert(&mut self, rules: &Rules, offset: u64, annotations: &Annotations) {
        let Some(limits) = rules.deduplicate.filter(|_| rules.releases_keys) else { return };
        let Some(key) = dedup_keys::own(rules, annotations) else { return };
        self.by_offset.insert(offset, key);
        self.by_key.insert((key, offset));
        if self.by_offset.len() > limits.values as usize
            && let Some((oldest, key)) = self.by_offset.pop_first()
        {
            self.by_key.remove(&(key, oldest));
        }
    }

    pub(super) fn remove(&mut self, offset: u64) {
        if let Some(key) = self.by_offset.remove(&offset) {
            self.by_key.remove(&(key, offset));
        }
    }

    /// The messages with this key, newest first. All but one are usually leaving.
    fn offsets(&self, key: Key) -> impl Iterator<Item = u64> {
        self.by_key.range((key, 0)..=(key, u64::MAX)).rev().map(|(_, offset)| *offset)
    }
}

impl Leader {
    /// Releases those of the queue's own keys in `terms` that no queued message has.
    pub(super) fn release_keys(&self, terms: &mut Terms, log: &Log<'_>) {
        let Some(queue) = self.queue.as_ref().filter(|_| self.rules.releases_keys) else { return };
        // A dead letter releases its key before it is settled, because it may be routed back here first.
        let is_queued = |offset: u64| !queue.is_leaving(offset) && !log.queue_state().doomed().contains(offset);
        let own = terms.keys.iter().filter_map(|keys| keys.first()).map(|(key, _)| *key);
        terms.released = own.filter(|key| !self.intake.keys.offsets(*key).any(is_queued)).collect();
    }
}
