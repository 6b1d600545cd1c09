//! Deduplication for queues whose keys hold only while their message is queued
//! ([`Rules::releases_keys`]).
//!
//! The leader indexes the keys of the messages in the queue. The index is derived from the messages alone, so a new
//! leader rebuilds it and holds publishes back until then. It takes about 55 bytes per key.

use serde::{Deserialize, Serialize};
use warren_message::Annotations;
use warren_queue::Rules;
use warren_ranges::PackedSet;
use warren_replication::keys::{Key, PackedKey, pack};
use warren_replication::step::Terms;

use super::{Leader, Log};
use crate::dedup_keys;

/// The keys of the messages in the queue, at most `x-cache-size` of them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct QueuedKeys {
    by_offset: PackedSet<(u64, PackedKey)>,
    by_key: PackedSet<(PackedKey, u64)>,
}

impl QueuedKeys {
    pub(super) fn insert(&mut self, rules: &Rules, offset: u64, annotations: &Annotations) {
        let Some(limits) = rules.deduplicate.filter(|_| rules.releases_keys) else { return };
        let Some(key) = dedup_keys::queue_key(rules, annotations).map(pack) else { return };
        self.by_offset.insert((offset, key));
        self.by_key.insert((key, offset));
        if self.by_offset.len() > limits.values as usize
            && let Some((oldest, key)) = self.by_offset.pop_first()
        {
            self.by_key.remove((key, oldest));
        }
    }

    pub(super) fn remove(&mut self, offset: u64) {
        if let Some((_, key)) = self.by_offset.take_from((offset, (0, 0)), |(found, _)| *found == offset) {
            self.by_key.remove((key, offset));
        }
    }

    /// The messages with this key. All but one are usually leaving.
    fn offsets(&self, key: Key) -> impl Iterator<Item = u64> {
        self.by_key.iter_from((pack(key), 0)).map_while(move |(found, offset)| (found == pack(key)).then_some(offset))
    }
}

impl Leader {
    /// Adds to `terms` which of the queue's own keys a queued message has.
    pub(super) fn find_queued_keys(&self, terms: &mut Terms, log: &Log<'_>) {
        let Some(queue) = self.queue.as_ref().filter(|_| self.rules.releases_keys) else { return };
        // A dead letter releases its key before it is settled, because it may be routed back here first.
        let is_queued = |offset: u64| !queue.is_leaving(offset) && !log.queue_state().refused().contains(offset);
        let own = terms.keys.iter().filter_map(|keys| keys.first()).map(|(key, _)| *key);
        terms.queued = Some(own.filter(|key| self.intake.keys.offsets(*key).any(is_queued)).collect());
    }
}
