//! Removes messages from the queue, or returns them to it. Each removal is the leader's decision, and becomes final
//! when its record is committed (§4.7).
//!
//! - `acks` handles the settles, returns and purges of clients, and `departed` the messages of lost entry nodes.
//! - `returns` counts returns against the delivery limit, and `retry` delays the next delivery.
//! - `limits` enforces expiry and length limits.
//! - `transfers` passes dead letters and due messages to the mover in their `order`, and `backlogs` retries them.
//! - `notes` records the transfers for the next leader.
//!
//! A *retired* message is invisible to consumers. It is settled immediately unless it goes to an exchange, or its
//! publisher has requested a notification (`x-notify`). It then stays in the log until the mover has published it.

mod acks;
mod backlogs;
mod departed;
mod limits;
mod notes;
mod order;
mod retry;
mod returns;
mod transfers;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_queue::{Reason, Rules};
use warren_ranges::RangeSet;
use warren_replication::exit::Exit;
use warren_replication::queue_state::QueueState;
use warren_replication::record;
use warren_replication::step::Proposal;
use warren_types::{Clock, Offset, mutate};

use super::traces::only;
use super::{Part, Shared};
use crate::leader::{Disconnect, Log};
use crate::step::{TraceEvent, exit_of};
use crate::wakeup::Wakeup;
use acks::Acks;
use departed::Departed;
use limits::Enforcement;
pub(super) use notes::leaving_reason;
use retry::Retries;
use transfers::TransferQueue;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Retirement {
    pub(super) transfers: TransferQueue,
    pub(super) departed: Departed,
    acks: Acks,
    pub(super) retries: Retries,
    enforcement: Enforcement,
    /// Live messages whose bodies are missing from the log.
    bodiless: Vec<Range<u64>>,
}

impl Part for Retirement {
    fn wakeup(&self, shared: &Shared, clock: Clock) -> Wakeup {
        // The other fields advance with commits, reads and the takeover.
        let Self { transfers, departed, acks: _, retries: _, enforcement: _, bodiless: _ } = self;
        let next =
            [shared.next_due(), shared.queue.next_check(), shared.queue.next_delay_end()].into_iter().flatten().min();
        Wakeup::ticks_if(!departed.is_empty()).or_at(transfers.due()).or_at_wall(next, clock)
    }

    fn disconnected(&mut self, disconnect: Disconnect<'_>, shared: &mut Shared) {
        if let Disconnect::Gone(cluster) = disconnect {
            self.departed.detach(shared, cluster);
        }
    }

    fn inspects_publishes(&self, _: &Shared) -> bool {
        false
    }
}

fn goes_to_exchange(reason: Reason, rules: &Rules) -> bool {
    reason == Reason::Due || reason.is_death() && rules.dead_letter.is_some()
}

/// Commits the settles that were just proposed without delay if a message group may wait for them, and returns whether
/// that is so. An entry with only acknowledgements would otherwise wait for more records (§4.1).
fn expedite_settles(shared: &Shared, log: &mut Log<'_>) -> bool {
    let has_groups = shared.queue.group_count() > 0;
    if has_groups {
        log.propose(Proposal::Flush);
    }
    has_groups
}

/// Proposes to settle retired messages.
fn propose_exit(offsets: Vec<u64>, exit: Exit, log: &mut Log<'_>) {
    let offsets = offsets.into_iter().map(Offset).collect();
    log.propose(Proposal::Settle { offsets, exit });
}

impl Retirement {
    /// Drops the pending dead letters if the queue no longer has a dead-letter exchange.
    pub(super) fn adopt(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        if shared.rules.dead_letter.is_none() {
            for (reason, offsets) in self.transfers.give_up() {
                self.drop_ranges(offsets, reason, shared, log);
            }
        }
    }

    /// Transfers retired messages to their exchange if they have one for this reason, and settles them otherwise.
    pub(super) fn discard(&mut self, mut offsets: Vec<u64>, reason: Reason, shared: &mut Shared, log: &mut Log<'_>) {
        if offsets.is_empty() {
            return;
        }
        let is_transferred = goes_to_exchange(reason, &shared.rules);
        if !is_transferred && shared.queue.has_watched() {
            self.transfers.add(reason, offsets.extract_if(.., |offset| shared.queue.is_watched(*offset)));
        }
        let event =
            if is_transferred { TraceEvent::MovesOn(reason) } else { TraceEvent::Leaves(exit_of(reason).in_log()) };
        shared.traces.all(offsets.iter().copied().map(Offset).map(only), &event);
        if is_transferred {
            mutate!(SettleBeforeArrival: propose_exit(offsets.clone(), Exit::Moved, log));
            self.transfers.add(reason, offsets);
        } else if !offsets.is_empty() {
            offsets.sort_unstable();
            propose_exit(offsets, exit_of(reason), log);
        }
    }

    /// Settles ranges of retired messages that go to no exchange. Those with a notification go to the mover first.
    fn drop_ranges(&mut self, mut offsets: RangeSet, reason: Reason, shared: &mut Shared, log: &mut Log<'_>) {
        if shared.queue.has_watched() {
            self.transfers.add(reason, shared.queue.take_watched(&mut offsets).iter().flatten());
        }
        let ranges: Vec<_> = offsets.iter().collect();
        let exit = exit_of(reason);
        shared.traces.all(ranges.iter().cloned(), &TraceEvent::Leaves(exit.in_log()));
        log.propose(Proposal::SettleRanges { ranges, exit });
    }

    /// Settles messages whose targets have confirmed them and their notifications, or that the mover has `dropped`.
    pub(super) fn transferred(
        &mut self,
        offsets: Vec<Offset>,
        dropped: Option<Exit>,
        shared: &mut Shared,
        log: &mut Log<'_>,
    ) {
        let mut settled: BTreeMap<Exit, Vec<Offset>> = BTreeMap::new();
        for offset in offsets {
            let Some(reason) = self.transfers.arrived(offset.0).filter(|it| *it != Reason::Waiting) else { continue };
            let exit = dropped.unwrap_or(if reason.is_death() { Exit::Moved } else { exit_of(reason) });
            settled.entry(exit).or_default().push(offset);
        }
        for (exit, offsets) in settled {
            shared.traces.all(offsets.iter().copied().map(only), &TraceEvent::Leaves(exit.in_log()));
            log.propose(Proposal::Settle { offsets, exit });
            expedite_settles(shared, log);
        }
    }

    /// Finds live messages without a body in entries that were read. A leader that an unclean election has superseded
    /// had settled them, and compaction has then removed them from this log (§6.3).
    pub(super) fn find_bodiless(&mut self, entries: &[Bytes], state: &QueueState) {
        self.add_bodiless(entries.iter().filter_map(|entry| record::gone(entry).ok()).flatten(), state);
    }

    /// Compaction has removed the messages in these ranges.
    pub(super) fn add_bodiless(&mut self, ranges: impl IntoIterator<Item = Range<u64>>, state: &QueueState) {
        for gone in ranges {
            let live = state.live().iter_from(gone.start).take_while(|range| range.start < gone.end);
            self.bodiless.extend(live.map(|range| range.start..range.end.min(gone.end)));
        }
    }

    /// Settles the messages without a body again.
    pub(super) fn settle_bodiless(&mut self, log: &mut Log<'_>) {
        if !self.bodiless.is_empty() {
            let ranges = std::mem::take(&mut self.bodiless);
            log.propose(Proposal::SettleRanges { ranges, exit: Exit::Obsolete });
        }
    }
}
