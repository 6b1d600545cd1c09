//! Deletes a queue because it is unused or empty: `queue.delete` with `if-unused` or `if-empty`, auto-delete, and
//! `x-expires`.
//!
//! The leader decides, and then *closes* the queue. Publishes stay unanswered, so their entry nodes repeat them or nack
//! them once the queue is deleted, and new consumers wait. The catalog deletes the queue only if its entry is still the
//! one on which the decision was based. A late deletion, or one from a former leader, therefore never deletes a message
//! that has arrived since.
//!
//! Dead letters and notifications in transit would be deleted with the queue, so the deletion waits for them. An
//! unconditional `queue.delete` closes a queue with a dead-letter exchange for this reason alone.
//!
//! The queue reopens when its catalog entry changes, which invalidates all earlier deletions. If the deletion does not
//! happen, the leader requests such a change itself.

mod suspects;
mod usage;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_queue::{Queue, Rules};
use warren_queue_messages::{Closing, ConsumerKey};
use warren_replication::notes::Notes;
use warren_replication::queue_state::QueueState;
use warren_types::{Clock, Index, Moment, Process, Version};

use super::queries::Close;
use super::{Part, Retirement, Shared};
use crate::cluster::Cluster;
use crate::leader::{Disconnect, Log};
use crate::step::CatalogRequest;
use crate::wakeup::Wakeup;
use suspects::Suspects;
use usage::Usage;

/// How long a queue stays closed before its leader requests a new catalog version, in microseconds.
const MAX_CLOSED: u64 = 10_000_000;
/// The interval between requests to delete an unused queue, in microseconds.
const DELETION_RETRY: u64 = 1_000_000;
/// How long a request to close the queue waits for transfers, in microseconds. They may never end, for example while the
/// bucket with their bodies is down, and an operator must still be able to delete the queue.
const MAX_TRANSFER_WAIT: u64 = 5_000_000;

#[derive(Debug, Serialize, Deserialize)]
struct Closed {
    /// The version of the catalog entry on which the decision was based.
    at: Version,
    since: Moment,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Lifecycle {
    usage: Usage,
    /// Whether the last consumer seems to have left permanently.
    is_abandoned: bool,
    suspects: Suspects,
    /// The uncommitted entry with the note for which the first consumer waits.
    first_consumer_note: Option<Index>,
    deletion_requested_at: Option<Moment>,
    closed: Option<Closed>,
}

impl Part for Lifecycle {
    fn wakeup(&self, shared: &Shared, _: Clock) -> Wakeup {
        let Self { usage, is_abandoned, suspects, first_consumer_note: _, deletion_requested_at: _, closed } = self;
        let due = usage.due(&shared.rules).filter(|_| suspects.is_empty());
        Wakeup::ticks_if(*is_abandoned || !suspects.is_empty() || closed.is_some()).or_at(due)
    }

    /// Consumers count as left only when [`Retirement::return_orphans`] gives up on their process.
    fn disconnected(&mut self, _: Disconnect<'_>, _: &mut Shared) {}

    fn inspects_publishes(&self, _: &Shared) -> bool {
        self.is_closed()
    }
}

/// Whether messages are in transit, or may be once their returns are committed.
fn has_transfers(retirement: &Retirement, shared: &Shared) -> bool {
    retirement.transfers.is_in_transit() || shared.queue.is_any_returning()
}

impl Lifecycle {
    pub(super) fn inherit(&mut self, state: &QueueState, is_continuous: bool, rules: &Rules, clock: Clock) {
        self.usage.inherit(state.notes().map(Notes::usage).unwrap_or_default(), is_continuous, rules, clock);
    }

    /// Whether the log's recipients may omit processes whose consumers must keep the queue. With a single active consumer, a
    /// process is listed only once it gets messages. Otherwise the note may not have been committed, which matters if the
    /// queue would now be deleted.
    pub(super) fn may_have_unlisted_consumers(&self, shared: &Shared) -> bool {
        shared.rules.single_active || self.usage.had_consumer() && shared.queue.consumer_count() == 0
    }

    /// The takeover is complete, although these processes have not claimed. The last consumer may have left meanwhile, or
    /// with the old leader's node.
    pub(super) fn took_over(&mut self, silent: Vec<Process>, rules: &Rules, cluster: &Cluster) {
        self.is_abandoned |= self.usage.had_consumer() && !self.is_noting_consumer();
        self.suspect(silent, rules, cluster);
    }

    /// The consumers of these processes were detached, because the processes are missing.
    pub(super) fn consumers_lost(&mut self, processes: Vec<Process>, rules: &Rules, cluster: &Cluster) {
        if !processes.is_empty() {
            self.is_abandoned = true;
            self.suspect(processes, rules, cluster);
        }
    }

    fn suspect(&mut self, processes: Vec<Process>, rules: &Rules, cluster: &Cluster) {
        if self.usage.auto_delete || rules.expires.is_some() {
            self.suspects.add(processes, cluster);
        }
    }

    /// A process has listed its consumers. `has_left` is true if it has lost one that was attached.
    pub(super) fn claimed(&mut self, process: Process, has_left: bool) {
        self.suspects.claimed(process);
        self.consumer_left(has_left);
    }

    pub(super) fn adopt(&mut self, old: &Rules, new: &Rules, now: Moment) {
        if old.standby {
            // Clients could not use the queue, and its earlier consumers were disconnected.
            self.usage.reset(now);
            self.is_abandoned = false;
        } else if old.expires != new.expires {
            self.usage.touch(now);
        }
    }

    pub(super) fn set_auto_delete(&mut self, auto_delete: bool) {
        self.usage.auto_delete = auto_delete;
    }

    /// Restarts the period of `x-expires`.
    pub(super) fn touch(&mut self, now: Moment) {
        self.usage.touch(now);
    }

    /// Notes the first consumer of a mirrored auto-delete queue before it is attached. A successor that lacks the note
    /// would keep the queue forever if the consumer's node fails together with this one.
    pub(super) fn expect_consumer(&mut self, shared: &Shared, log: &mut Log<'_>) {
        if shared.assignment.isr.len() > 1 && self.usage.expect_consumer() {
            self.first_consumer_note = self.usage.note(&shared.rules, log);
        }
    }

    /// Whether the note of [`Self::expect_consumer`] is not committed yet.
    pub(super) fn is_noting_consumer(&self) -> bool {
        self.first_consumer_note.is_some()
    }

    /// Everything up to this entry is committed.
    pub(super) fn committed(&mut self, index: Index) {
        self.first_consumer_note.take_if(|entry| *entry <= index);
    }

    pub(super) fn consumer_arrived(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        self.is_abandoned = false;
        self.note_usage(shared, log);
    }

    pub(super) fn consumer_left(&mut self, has_left: bool) {
        self.is_abandoned |= has_left;
    }

    /// Updates the queue's usage, and its note in the log.
    pub(super) fn note_usage(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        let has_consumers = shared.queue.consumer_count() > 0;
        self.is_abandoned &= !has_consumers;
        self.usage.set_consumers(has_consumers, log.clock.now);
        if let Some(entry) = self.usage.note(&shared.rules, log) {
            shared.queries.noting(entry);
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.is_some()
    }

    /// Whether the queue is closed, or about to be.
    pub(super) fn is_deleting(&self, queue: &Queue<ConsumerKey>) -> bool {
        let is_abandoned = self.is_abandoned && self.suspects.is_empty();
        self.is_closed() || self.usage.auto_delete && is_abandoned && queue.consumer_count() == 0
    }

    pub(super) fn reopen_if_changed(&mut self, version: Version) {
        self.closed.take_if(|closed| closed.at < version);
    }

    /// Closes the queue if the conditions hold. Uncommitted messages count. Returns `None` while it waits for transfers.
    pub(super) fn close(
        &mut self,
        Close { if_unused, if_empty, received_at, .. }: Close,
        retirement: &Retirement,
        shared: &Shared,
        log: &Log<'_>,
    ) -> Option<Closing> {
        let counts = shared.queue.counts();
        let version = shared.assignment.version;
        let now = log.clock.now;
        if if_unused && counts.consumers > 0 {
            return Some(Closing::InUse);
        }
        let is_arriving =
            log.replica.next_offset() > log.queue_state().next_offset() || shared.intake.first_awaited().is_some();
        let is_stored = counts.ready + retirement.transfers.deferred() > 0 || shared.queue.has_delayed();
        // A link may have cancelled its consumer and still hold messages.
        let is_held = shared.rules.is_link_buffer && counts.unacked > 0;
        if if_empty && (is_arriving || is_stored || is_held) {
            return Some(Closing::NotEmpty);
        }
        // Below `min-in-sync` no transfer can begin, which must not delay an unconditional deletion.
        let may_wait = if_unused || if_empty || !shared.assignment.is_short();
        if may_wait && has_transfers(retirement, shared) {
            if now.micros_since(received_at) < MAX_TRANSFER_WAIT {
                if !if_empty {
                    // New messages could keep the transfers from ending. With `if-empty`, they cause a refusal.
                    self.closed.get_or_insert(Closed { at: version, since: now });
                }
                return None;
            }
            if if_empty {
                return Some(Closing::NotEmpty);
            }
            if if_unused {
                return Some(Closing::InUse);
            }
        }
        self.closed.get_or_insert(Closed { at: version, since: now });
        // The entry node requests the deletion. If it fails to, the leader does so later.
        self.deletion_requested_at = Some(now);
        Some(Closing::Closed { at: (shared.common.epoch, version), messages: counts.ready })
    }

    /// The request to delete an unused queue, or to change the entry of one that has been closed for too long.
    pub(super) fn request(
        &mut self,
        retirement: &Retirement,
        shared: &Shared,
        cluster: &Cluster,
    ) -> Option<CatalogRequest> {
        let now = cluster.now;
        self.suspects.update(cluster);
        self.is_abandoned &= self.usage.auto_delete;
        if let Some(closed) = self.closed.as_mut().filter(|closed| now.micros_since(closed.since) >= MAX_CLOSED) {
            closed.since = now;
            let from = Arc::clone(&shared.assignment);
            return Some(CatalogRequest::Isr { isr: from.isr.clone(), trailing: from.trailing.clone(), from });
        }
        let is_requested = self.deletion_requested_at.is_some_and(|at| now.micros_since(at) < DELETION_RETRY);
        let has_expired = self.usage.expiry(&shared.rules).is_some_and(|expiry| expiry <= now);
        if is_requested || !self.suspects.is_empty() || !(self.is_abandoned || has_expired) {
            return None;
        }
        self.closed.get_or_insert(Closed { at: shared.assignment.version, since: now });
        if has_transfers(retirement, shared) {
            return None;
        }
        self.deletion_requested_at = Some(now);
        Some(CatalogRequest::DeleteUnused(Arc::clone(&shared.assignment)))
    }
}
