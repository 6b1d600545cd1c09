//! The leader's part in raising the number of partitions (§6.11).
//!
//! A leader refuses messages whose group belongs to another partition. Once those that it accepted under the old
//! count are gone, it reports that it is *clear*, and the new partitions may deliver their groups.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_message::{Codec, Message};
use warren_queue::Rules;
use warren_types::{Moment, Offset, mutate};

use crate::leader::Log;
use crate::leader::queue::Shared;
use crate::step::CatalogRequest;

/// The time between two searches for moved groups, in microseconds.
const CHECK_INTERVAL: u64 = 100_000;
/// The time after which a request to the catalog is repeated, in microseconds.
const RETRY_INTERVAL: u64 = 1_000_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::leader::queue) struct Resizing {
    /// Messages below this offset may have been accepted under an earlier count.
    accepted_below: Offset,
    next_attempt: Moment,
}

/// Whether the catalog waits for a request of this leader.
pub(super) fn is_pending(rules: &Rules) -> bool {
    !rules.standby && (rules.partition.wanted.is_some() || rules.partition.is_clearing)
}

/// The positions of the messages whose group belongs to another partition.
pub(super) fn misrouted(messages: &[(u64, Message)], rules: &Rules, codec: &dyn Codec) -> BTreeSet<usize> {
    mutate!(AcceptMisrouted: return BTreeSet::new());
    if !rules.partition.is_partitioned() {
        return BTreeSet::new();
    }
    let is_foreign = |message| rules.group_of(codec, message).is_some_and(|group| !rules.partition.owns(group));
    (0..).zip(messages).filter(|(_, (_, message))| is_foreign(message)).map(|(nth, _)| nth).collect()
}

impl Resizing {
    /// The partition's rules have changed.
    pub(crate) fn restart(&mut self, log: &Log<'_>) {
        *self = Self { accepted_below: log.replica.next_offset(), next_attempt: log.clock.now };
    }

    /// The request that adds partitions or reports this one as clear, if one is due.
    pub(crate) fn request(&mut self, shared: &Shared, log: &Log<'_>) -> Option<CatalogRequest> {
        let partition = shared.rules.partition;
        let now = log.clock.now;
        if !is_pending(&shared.rules) || now < self.next_attempt {
            return None;
        }
        let are_groups_known = log.queue_state().next_offset() >= self.accepted_below && !shared.intake.has_more();
        let has_no_foreign = || are_groups_known && !shared.queue.any_group(|group| !partition.owns(group));
        let is_clear = partition.is_clearing && has_no_foreign();
        mutate!(ClearEarly: let is_clear = partition.is_clearing);
        let clear = is_clear.then_some(CatalogRequest::PartitionClear(partition.count));
        let request = clear.or(partition.wanted.map(CatalogRequest::AddPartitions));
        self.next_attempt = now.plus_micros(if request.is_some() { RETRY_INTERVAL } else { CHECK_INTERVAL });
        request
    }
}
