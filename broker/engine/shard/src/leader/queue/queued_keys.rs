//! Deduplication for queues whose keys hold only while their message is queued ([`Rules::releases_keys`]).
//!
//! The leader indexes the keys of the messages in the queue. The index is derived from the messages alone, so a new
//! leader rebuilds it and holds publishes back until then. It takes about 55 bytes per key.

use serde::{Deserialize, Serialize};
use warren_message::Annotations;
use warren_queue::Rules;
use warren_ranges::PackedSet;
use warren_replication::keys::{Key, PackedKey, pack};

use crate::dedup_keys;

/// The keys of the messages in the queue, at most `x-cache-size` of them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct QueuedKeys {
    by_offset: PackedSet<(u64, PackedKey)>,
    by_key: PackedSet<(PackedKey, u64)>,
}

impl QueuedKeys {
    pub(super) fn insert(&mut self, rules: &Rules, offset: u64, annotations: &Annotations) {
        let Some(dedup) = rules.deduplicate.filter(|dedup| dedup.releases_keys) else { return };
        let Some(key) = dedup_keys::queue_key(rules, annotations).map(pack) else { return };
        self.by_offset.insert((offset, key));
        self.by_key.insert((key, offset));
        if self.by_offset.len() > dedup.cache.values as usize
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
    pub(super) fn offsets(&self, key: Key) -> impl Iterator<Item = u64> {
        self.by_key.iter_from((pack(key), 0)).map_while(move |(found, offset)| (found == pack(key)).then_some(offset))
    }
}
