//! The leader's part in offloading (§7.7): the messages that must stay local, and the reads of message indexes.

use std::ops::Range;

use bytes::Bytes;
use warren_queue_messages::ToLeader;
use warren_replication::queue_state::QueueState;
use warren_replication::replica::Replica;
use warren_types::{Index, Moment, Offset};

use super::{Leader, Shared, Stage};
use crate::local_queue::Reader;
use crate::message_index::IndexRequest;
use crate::seek::ReadTarget;

impl Leader {
    /// The first message that is known to have to stay local.
    pub(crate) fn first_pinned(&self, state: &QueueState) -> Option<Offset> {
        match self.shared.rules.archive?.is_indexed {
            true => self.shared.intake.first_pinned().map(Offset),
            // A leader of release 0.5.0 looks for special messages only on its disk.
            false => state.expiring().first().map(Offset),
        }
    }

    /// The first message that may turn out to be pinned when it is examined.
    pub(crate) fn first_unknown_special(&self, state: &QueueState) -> Option<Offset> {
        let unknown = if self.shared.stage == Stage::Inheriting { 0 } else { self.shared.intake.first_awaited()? };
        state.expiring().first_from(unknown).map(Offset)
    }

    /// Whether deliveries wait for the metadata of offloaded messages.
    pub(crate) fn awaits_bucket(&self) -> bool {
        self.shared.intake.awaits_bucket()
    }

    /// The intake has started a read of message indexes.
    pub(crate) fn asked_bucket(&mut self) {
        self.shared.intake.asked_bucket();
    }

    /// Postpones the offloaded messages if a publish, a count, a purge or a delete would otherwise wait for the bucket.
    pub(crate) fn unblock_requests(&mut self) {
        let Shared { common, queries, intake, .. } = &mut self.shared;
        if !intake.is_held_by_bucket() {
            return;
        }
        let needs_no_order = |(_, request): &(_, ToLeader)| {
            matches!(request, ToLeader::Count { .. } | ToLeader::Purge { .. } | ToLeader::Close { .. })
        };
        if self.admission.is_holding() || queries.has_non_gets() || common.waiting.iter().any(needs_no_order) {
            intake.skip_bucket();
        }
    }

    /// Starts the search for a local message at a local entry, because the log's nearest mark may be offloaded.
    pub(crate) fn avoid_bucket(&self, wanted: ReadTarget, replica: &Replica) -> ReadTarget {
        let (known, offset) = wanted.parts();
        ReadTarget::Index(known.max(self.shared.intake.entry_before(offset, replica)), offset)
    }

    /// The entries for which this reader wants message indexes.
    pub(crate) fn indexed_entries(&self, reader: Reader, replica: &Replica) -> Range<Index> {
        if let Reader::Intake = reader { self.shared.intake.indexed_entries(replica) } else { Range::default() }
    }

    /// Handles the answer to a read of message indexes from the entry `first` on.
    pub(crate) fn read_indexes(
        &mut self,
        request: u64,
        first: Index,
        indexes: &[Bytes],
        replica: &Replica,
        now: Moment,
    ) {
        let Shared { queue, intake, rules, .. } = &mut self.shared;
        let Some(mut offset) = intake.seek.answered(request) else { return };
        // An object may extend beyond its run, and another leader may have replaced those entries.
        let last = replica.archive().and_then(|archive| archive.run_of(first)).map_or(Index(0), |run| run.last);
        let wanted = IndexRequest::of(rules);
        let mut next = first;
        for index in indexes {
            for entry in wanted.entries(index, next) {
                if entry.position.index != next || next > last || !replica.holds(entry.position) {
                    break;
                }
                intake.examine_indexed(&entry, queue);
                self.retirement.add_bodiless(entry.gone, replica.queue_state());
                offset = entry.offsets.end;
                next = next.next();
            }
        }
        intake.seek.fell_short(Some(next.before()), offset);
        intake.bucket_answered(next > first, queue, now);
    }
}
