//! Records in the log which messages are leaving, before their transfers begin (§4.7).
//!
//! The next leader could otherwise decide differently, and deliver a message that has reached its dead-letter queue: it
//! may have a consumer with room or another clock, and a rejection is lost with the consumer's node. A delayed message
//! needs no note, because no leader delivers it.

use std::collections::BTreeMap;

use warren_queue::{Capability, Reason, Rules};
use warren_ranges::RangeSet;
use warren_replication::notes::{Note, REFUSED};
use warren_replication::step::Proposal;
use warren_types::Index;

use super::Retirement;
use crate::leader::Log;

/// The reasons for which a message is removed. A reason's position here is its code in the log.
const LEAVING: [Reason; 6] =
    [Reason::Rejected, Reason::Expired, Reason::MaxLength, Reason::DeliveryLimit, Reason::Acknowledged, Reason::Purged];

const _: () = assert!(matches!(LEAVING[REFUSED as usize], Reason::MaxLength));

/// The reason that a code in the log stands for.
pub(crate) fn leaving_reason(code: u8) -> Option<Reason> {
    LEAVING.get(usize::from(code)).copied()
}

impl Retirement {
    /// The site has stepped down, so its transfers wait. The site that takes over learns of them from the notes.
    pub(crate) fn note_transfers(&self, rules: &Rules, log: &mut Log<'_>) {
        // An uncommitted entry may have the notes already, and its commit causes another turn.
        if !log.replica.has_uncommitted() {
            note_leaving(self.transfers.in_transit(), rules, log);
        }
    }
}

/// Proposes notes for the messages that have no committed one. Returns the entry that holds the last, if any.
pub(super) fn note_leaving(
    messages: impl IntoIterator<Item = (u64, Reason)>,
    rules: &Rules,
    log: &mut Log<'_>,
) -> Option<Index> {
    let mut leaving = BTreeMap::<u8, RangeSet>::new();
    let state = log.queue_state();
    for (offset, reason) in messages.into_iter().filter(|_| rules.supports(Capability::Notes)) {
        let mut noted = state.notes().into_iter().flat_map(|notes| notes.leaving());
        if let Some(code) = LEAVING.iter().position(|listed| *listed == reason)
            && state.live().contains(offset)
            && !noted.any(|(_, offsets)| offsets.contains(offset))
        {
            leaving.entry(code as u8).or_default().insert_one(offset);
        }
    }
    let mut entry = None;
    for (reason, offsets) in leaving {
        entry = Some(log.propose(Proposal::Note(Note::Leaving { reason, offsets })));
    }
    entry
}
