//! The index from a group to the transactions that may hold offsets for it, so that a fetch of stable offsets reads
//! those records instead of the whole table.
//!
//! The index is in the coordinator's memory, and is valid for one term. It is complete because offsets are staged in
//! three steps: the write of the record, the insertion here, and a proof that the term still lasts. Offsets that were
//! acknowledged in this term are therefore in the index, and those of earlier terms are in the listing that loads it.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use warren_kafka::ErrorCode;

use crate::Coordinator;
use crate::ports::Term;
use crate::records::Records;
use crate::transaction::Transaction;

/// The index of each virtual host that this node coordinates.
pub(crate) type Indexes = Mutex<HashMap<String, Arc<StagingIndex>>>;

/// The index of one term. It may name transactions that have ended since.
pub(crate) struct StagingIndex {
    pub(crate) term: Term,
    loaded: OnceCell<()>,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    /// The transactional IDs of each group, with the number of their last insertion.
    by_group: HashMap<String, HashMap<String, u64>>,
    insertions: u64,
}

impl StagingIndex {
    /// Records that a transaction's stored record has offsets of a group.
    pub(crate) fn insert(&self, group: &str, transactional_id: &str) {
        let mut entries = self.entries.lock();
        entries.insertions += 1;
        let number = entries.insertions;
        entries.by_group.entry(group.to_owned()).or_default().insert(transactional_id.to_owned(), number);
    }

    /// The number of insertions so far, for [`Self::prune`].
    pub(crate) fn insertions(&self) -> u64 {
        self.entries.lock().insertions
    }

    /// Removes the entries of transactions that no longer hold offsets of the group. `has_offsets(id, group)` answers from a
    /// listing that began after the first `insertions`, so it cannot judge later entries.
    pub(crate) fn prune(&self, insertions: u64, has_offsets: impl Fn(&str, &str) -> bool) {
        self.entries.lock().by_group.retain(|group, ids| {
            ids.retain(|id, number| *number > insertions || has_offsets(id, group));
            !ids.is_empty()
        });
    }

    /// The transactional IDs that may hold offsets of a group. The first call of a term lists the table.
    pub(crate) async fn candidates(&self, records: Records<'_>, group: &str) -> Result<Vec<String>, ErrorCode> {
        let load = || async {
            for (id, stored) in records.list::<Transaction>().await? {
                stored.state.offsets.keys().for_each(|group| self.insert(group, &id));
            }
            Ok::<_, ErrorCode>(())
        };
        self.loaded.get_or_try_init(load).await?;
        Ok(self.entries.lock().by_group.get(group).into_iter().flat_map(HashMap::keys).cloned().collect())
    }
}

impl Coordinator {
    /// The index of the current term, if this node is the coordinator.
    pub(crate) fn staging_index(&self, vhost: &str) -> Option<Arc<StagingIndex>> {
        let term = self.cluster.term(vhost)?;
        let mut indexes = self.staging.lock();
        if let Some(index) = indexes.get(vhost).filter(|index| index.term == term) {
            return Some(Arc::clone(index));
        }
        let index = Arc::new(StagingIndex { term, loaded: OnceCell::new(), entries: Mutex::default() });
        indexes.insert(vhost.to_owned(), Arc::clone(&index));
        Some(index)
    }

    /// Proves that an index has been the authoritative one until now.
    pub(crate) async fn confirm_index(&self, vhost: &str, index: &Arc<StagingIndex>) -> Result<(), ErrorCode> {
        let is_leader = self.cluster.confirm_term(vhost, index.term).await?;
        // A lease that lapses and returns within a term replaces the index.
        let is_same = self.staging_index(vhost).is_some_and(|current| Arc::ptr_eq(&current, index));
        if is_leader && is_same { Ok(()) } else { Err(ErrorCode::NOT_COORDINATOR) }
    }
}
