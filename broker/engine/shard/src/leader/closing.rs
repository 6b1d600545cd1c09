//! Deleting a queue because it is unused or empty: `queue.delete` with `if-unused` or `if-empty`,
//! auto-delete, and `x-expires`. The leader decides and then *closes* the queue: publishes stay
//! unanswered (their entry nodes repeat them, or nack them once the queue is gone) and new
//! consumers wait. The catalog deletes the queue only if its entry is still the one on which the
//! decision was based. So a deletion that is late, or comes from a former leader, never deletes
//! anything that has arrived since.
//!
//! The queue opens again when its catalog entry changes, as that invalidates all earlier deletions.
//! If the deletion does not happen, the leader has the entry changed itself.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_queue_messages::Closing;
use warren_replication::types::{Moment, Version};

use super::{Leader, Log};
use crate::step::CatalogRequest;

/// How long a queue may stay closed before its leader has the catalog entry changed, in
/// microseconds.
const MAX_CLOSED: u64 = 10_000_000;
/// How often the deletion of an unused queue is requested, in microseconds.
const DELETION_RETRY: u64 = 1_000_000;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Closed {
    /// The version of the catalog entry on which the decision was based.
    at: Version,
    since: Moment,
}

impl Leader {
    /// Whether the queue is closed.
    pub(super) fn is_closed(&self) -> bool {
        self.closed.is_some()
    }

    /// Opens the queue if its catalog entry has changed, as deletions decided before are invalid
    /// then.
    pub(super) fn reopen_if_changed(&mut self) {
        let version = self.assignment.version;
        self.closed.take_if(|closed| closed.at < version);
    }

    fn close_now(&mut self, now: Moment) {
        let at = self.assignment.version;
        self.closed.get_or_insert(Closed { at, since: now });
    }

    /// Closes the queue if it has no consumers and no messages, as far as the request demands that.
    /// Messages that are not committed yet count.
    pub(super) fn close(&mut self, if_unused: bool, if_empty: bool, log: &Log<'_>) -> Closing {
        let counts = self.queue.as_ref().map(|queue| queue.counts()).unwrap_or_default();
        let coming = log.replica.next_offset() > log.queue_state().next_offset();
        if if_unused && counts.consumers > 0 {
            return Closing::InUse;
        }
        let rests = self.queue.as_ref().is_some_and(|queue| queue.has_delayed());
        // A link may have cancelled its consumer and still hold messages.
        let is_held = self.rules.is_link_buffer && counts.unacked > 0;
        if if_empty
            && (is_held || counts.ready + self.transfers.deferred() > 0 || rests || coming || self.intake.has_more())
        {
            return Closing::NotEmpty;
        }
        self.close_now(log.clock.now);
        // The entry node that asked requests the deletion. If it does not, the leader does so
        // later.
        self.deletion_requested_at = Some(log.clock.now);
        Closing::Closed { at: (self.epoch, self.assignment.version), messages: counts.ready }
    }

    /// Brings the queue's usage, and the note of it, up to date.
    pub(super) fn note_usage(&mut self, log: &mut Log<'_>) {
        let has_consumers = self.queue.as_ref().is_some_and(|queue| queue.counts().consumers > 0);
        self.is_abandoned &= !has_consumers;
        self.usage.set_consumers(has_consumers, log.clock.now);
        if let Some(entry) = self.usage.note(&self.rules, log) {
            self.queries.noting(entry);
        }
    }

    /// What to ask of the catalog, if anything: to delete an unused queue, or to change the entry
    /// of one that has been closed for too long.
    pub(super) fn request(&mut self, now: Moment) -> Option<CatalogRequest> {
        self.is_abandoned &= self.usage.auto_delete;
        if let Some(closed) = self.closed.as_mut().filter(|closed| now.micros_since(closed.since) >= MAX_CLOSED) {
            closed.since = now;
            let from = Arc::clone(&self.assignment);
            return Some(CatalogRequest::Isr { isr: from.isr.clone(), trailing: from.trailing.clone(), from });
        }
        let is_requested = self.deletion_requested_at.is_some_and(|at| now.micros_since(at) < DELETION_RETRY);
        let has_expired = self.usage.expiry(&self.rules).is_some_and(|expiry| expiry <= now);
        if is_requested || !(self.is_abandoned || has_expired) {
            return None;
        }
        self.close_now(now);
        // Dead letters in transit would be deleted with the queue, and a returned message may become one.
        if self.transfers.is_in_transit() || self.queue.as_ref().is_some_and(|queue| queue.is_any_returning()) {
            return None;
        }
        self.deletion_requested_at = Some(now);
        Some(CatalogRequest::DeleteUnused(Arc::clone(&self.assignment)))
    }
}
