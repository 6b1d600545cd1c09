//! Provides the bodies of the next messages, and the watermark below which messages may
//! be delivered.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue::Queue;
use warren_queue_messages::ConsumerKey;
use warren_replication::message::SettleReason;
use warren_replication::mutation::{self, Mutation};
use warren_replication::queue_state::QueueState;
use warren_replication::record;
use warren_replication::step::Proposal;
use warren_replication::types::Offset;

use super::Log;
use crate::bodies::{Bodies, Budget, Destination};
use crate::settings::Settings;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Supply {
    pub(crate) bodies: Bodies,
    /// The highest watermark proposed so far.
    watermark: u64,
    /// Live messages whose bodies are missing from the log.
    bodiless: Vec<Range<u64>>,
}

impl Supply {
    /// Starts with the inherited queue.
    pub(super) fn inherit(&mut self, queue: &Queue<ConsumerKey>) {
        self.watermark = queue.watermark();
    }

    /// Messages at or above the watermark are never delivered, so it is set well ahead of the next
    /// message. It is raised only while somebody wants more messages, because after a crash of this
    /// node everything below it counts as possibly delivered (§6.8).
    pub(super) fn raise_watermark(&mut self, queue: &mut Queue<ConsumerKey>, log: &mut Log<'_>, settings: &Settings) {
        self.raise_watermark_above(queue.head().unwrap_or(queue.next_offset()), queue, log, settings);
    }

    /// The same for the message with the offset `first`.
    pub(super) fn raise_watermark_above(
        &mut self,
        first: u64,
        queue: &mut Queue<ConsumerKey>,
        log: &mut Log<'_>,
        settings: &Settings,
    ) {
        if self.watermark < first + settings.watermark_ahead.div_ceil(2) {
            self.watermark = first + settings.watermark_ahead;
            log.propose(Proposal::Watermark(Offset(self.watermark)));
            if mutation::on(Mutation::DeliverAboveWatermark) {
                queue.set_watermark(self.watermark);
            }
        }
    }

    /// Looks for live messages without a body. They were settled by a leader that an unclean
    /// election has left behind, and then removed from the log here by compaction (§6.3).
    pub(super) fn find_bodiless(&mut self, entries: &[Bytes], queue_state: &QueueState) {
        for gone in entries.iter().filter_map(|entry| record::gone(entry).ok()).flatten() {
            let live = queue_state.live().iter_from(gone.start).take_while(|range| range.start < gone.end);
            self.bodiless.extend(live.map(|range| range.start..range.end.min(gone.end)));
        }
    }

    /// Settles the messages without a body again.
    pub(super) fn settle_bodiless(&mut self, log: &mut Log<'_>) {
        if !self.bodiless.is_empty() {
            let ranges = std::mem::take(&mut self.bodiless);
            log.propose(Proposal::SettleRanges { ranges, reason: SettleReason::Acked });
        }
    }

    /// The next message to deliver, if that is allowed and its body is in memory. Removes it from
    /// there.
    pub(super) fn next(&mut self, queue: &Queue<ConsumerKey>, budget: &mut Budget) -> Option<(Offset, Message)> {
        let offset = queue.deliverable()?;
        Some((Offset(offset), self.bodies.take(offset, Destination::Consumers, budget)?))
    }
}
