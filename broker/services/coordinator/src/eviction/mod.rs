//! Makes room at the [limits](crate::limits::Limits) of a virtual host. Unused state is evicted, and a new group or
//! transactional ID is refused only if all others are in use.
//!
//! Every deletion is conditional on the version that was judged, so state that a client uses meanwhile stays.
//!
//! - `transactions.rs`: which transactional IDs are unused, and the fencing of their producers
//! - `groups.rs`: empty groups, and the offsets of abandoned ones

mod groups;
mod transactions;

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use warren_kafka::ErrorCode;
use warren_types::QueueId;

use crate::limits::MAX_VHOST_BYTES;
use crate::records::{Record, Records, Summaries};
use crate::usage::{Kind, Level};
use crate::{Coordinator, concurrently};

/// For each virtual host and kind, the number of records that may be created before they are counted again.
pub(crate) type Allowances = Mutex<HashMap<(String, Kind), Arc<tokio::sync::Mutex<usize>>>>;

/// A record that may be evicted.
pub(crate) struct Unused<'a> {
    pub(crate) id: &'a str,
    pub(crate) version: u64,
}

/// A kind of record with a limit.
pub(crate) trait Evictable: Record + Send + Sync + 'static {
    /// The limit that applies.
    const LIMIT: Kind;
    /// The error if all records are in use.
    const FULL: ErrorCode;

    /// The part of a record that decides whether it is in use.
    type Summary: Send + Sync;

    fn summarize(&self) -> Self::Summary;

    /// The records that may be evicted, in the order of their eviction. `now` is in milliseconds since 1970.
    fn unused(all: &Summaries<Self::Summary>, now: u64) -> Vec<Unused<'_>>;

    /// Stores whatever must outlive these records.
    fn before_eviction<'a>(
        coordinator: &'a Coordinator,
        vhost: &'a str,
        records: Records<'a>,
        unused: &'a [Unused<'a>],
    ) -> BoxFuture<'a, Result<(), ErrorCode>>;
}

/// How many items are evicted below a limit, so that they are not listed for every new one.
fn batch_size(limit: usize) -> usize {
    limit.div_ceil(16)
}

fn exceeds_size(totals: Option<(u64, u64)>) -> bool {
    totals.is_some_and(|(_, bytes)| bytes >= MAX_VHOST_BYTES)
}

impl Coordinator {
    /// Permits the creation of one record, after evicting others if necessary.
    pub(crate) async fn make_room<T: Evictable>(
        &self,
        vhost: &str,
        records: Records<'_>,
        id: &str,
    ) -> Result<(), ErrorCode> {
        let totals = records.totals().await?;
        let is_too_large = exceeds_size(totals);
        if !is_too_large && totals.is_some_and(|(rows, _)| rows < self.limits.of(T::LIMIT) as u64) {
            return Ok(());
        }
        // A task holds the lock, because a connection stops polling its request while its client does not read.
        let taking = self.clone().take_allowance::<T>(vhost.to_owned(), records.stream, is_too_large);
        let taken = tokio::spawn(warren_tasks::inherited(taking)).await;
        if taken.unwrap_or(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))? {
            return Ok(());
        }
        if is_too_large {
            tracing::warn!(vhost, id, "rejected a Kafka {}: the virtual host's stored state is too large", T::NOUN);
        } else {
            tracing::warn!(vhost, id, "rejected a Kafka {}: all of kafka.max-{} are in use", T::NOUN, T::LIMIT.name());
        }
        Err(T::FULL)
    }

    async fn take_allowance<T: Evictable>(
        self,
        vhost: String,
        stream: QueueId,
        is_too_large: bool,
    ) -> Result<bool, ErrorCode> {
        let shared = Arc::clone(self.allowances.lock().entry((vhost.clone(), T::LIMIT)).or_default());
        let mut allowance = shared.lock().await;
        if *allowance == 0 || is_too_large {
            let records = Records { cluster: &*self.cluster, stream };
            *allowance = self.evict::<T>(&vhost, records, is_too_large).await?;
        }
        let is_allowed = *allowance > 0;
        *allowance = allowance.saturating_sub(1);
        Ok(is_allowed)
    }

    /// Counts the records, and evicts unused ones if they are at their limit. Returns the next allowance.
    async fn evict<T: Evictable>(
        &self,
        vhost: &str,
        records: Records<'_>,
        is_too_large: bool,
    ) -> Result<usize, ErrorCode> {
        let limit = self.limits.of(T::LIMIT);
        let mut all = Summaries::new();
        records.summarize(&mut all, T::summarize).await?;
        let mut count = all.len();
        if count >= limit || is_too_large {
            let mut unused = T::unused(&all, self.cluster.now());
            unused.truncate(count.saturating_sub(limit) + batch_size(limit));
            if !unused.is_empty() {
                T::before_eviction(self, vhost, records, &unused).await?;
                let deletions = unused.iter().map(|it| records.delete::<T>(it.id, it.version)).collect();
                let results = concurrently(deletions).await;
                let evicted = results.iter().filter(|result| **result == Ok(true)).count();
                self.usage.count_evicted(T::LIMIT, evicted);
                count -= evicted;
                if evicted == 0 || (evicted < unused.len() && count >= limit) {
                    // The records have changed, or the outcome is unknown, so there is no evidence for a refusal.
                    return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
                }
            }
        }
        if is_too_large && exceeds_size(records.totals().await?) {
            return Ok(0);
        }
        Ok(limit.saturating_sub(count).min(batch_size(limit)))
    }

    /// Updates the metrics from a listing.
    pub(crate) fn measure<T: Evictable>(&self, vhost: &str, all: &Summaries<T::Summary>) {
        let in_use = all.len() - T::unused(all, self.cluster.now()).len();
        self.usage.set(vhost, T::LIMIT, Level { stored: all.len(), in_use, limit: self.limits.of(T::LIMIT) });
    }
}
