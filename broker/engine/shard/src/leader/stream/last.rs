//! Finds the newest visible message. A stream can end with any number of markers, aborted batches and offsets that key
//! compaction has emptied. The log is read only forwards, so the search scans ever longer ranges before its end.

use warren_message::Codec;
use warren_replication::queue_state::QueueState;

use super::{filter, first};
use crate::pages::Page;

/// The factor by which the distance from the end grows with each range.
const GROWTH: u64 = 8;

/// The state of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Last {
    /// The stable offset when the search began.
    limit: u64,
    /// The range that is being scanned. There is no visible message from its end up to `limit`.
    pub(super) from: u64,
    until: u64,
    newest: Option<u64>,
    /// Whether the result is the first offset of the message's batch.
    finds_batch: bool,
}

/// The result of examining a page.
pub(super) enum Scanned {
    /// The offset of the message or its batch, or the limit if there is none.
    Found(u64),
    /// The range continues in the next page.
    Continues,
    /// An earlier range begins at [`Last::from`].
    Restarts,
}

impl Last {
    /// Searches for the newest message before `limit`. A fetch from there returns the message's whole batch.
    pub(super) fn message(limit: u64) -> Self {
        Self { limit, from: limit.saturating_sub(1), until: limit, newest: None, finds_batch: false }
    }

    /// Searches for the start of that batch, because a consumer receives nothing from before its position.
    pub(super) fn batch(limit: u64) -> Self {
        Self { finds_batch: true, ..Self::message(limit) }
    }

    /// Examines the next page of the range. `is_at_end` is set if no committed entry follows.
    pub(super) fn scan(
        &mut self,
        page: Option<&Page>,
        is_at_end: bool,
        state: &QueueState,
        codec: &dyn Codec,
    ) -> Scanned {
        let first = first(state);
        let mut retained = page.iter().flat_map(|page| &page.messages).filter(|stored| stored.end().0 > first);
        if let Some(stored) = retained.rfind(|stored| stored.offset.0 < self.until && filter::is_visible(state, stored))
        {
            let delta = if self.finds_batch { 0 } else { codec.last_record(&stored.message) };
            self.newest = Some(stored.offset.0 + u64::from(delta));
        }
        if !is_at_end && page.is_none_or(|page| page.offsets.end < self.until) {
            return Scanned::Continues;
        }
        if self.newest.is_some() || self.from <= first {
            return Scanned::Found(self.newest.unwrap_or(self.limit).max(first));
        }
        let distance = (self.limit - self.from).saturating_mul(GROWTH);
        self.until = self.from;
        self.from = self.limit.saturating_sub(distance).max(first);
        Scanned::Restarts
    }
}
