//! The leader's part in raising the number of partitions (§6.11).
//!
//! A leader refuses messages whose group belongs to another partition. Once those that it accepted under the old
//! count are gone, it reports that it is *clear*, and the new partitions may deliver their groups.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_message::{Codec, Message};
use warren_replication::mutation::{self, Mutation};
use warren_replication::types::{Moment, Offset};

use super::{Leader, Log};
use crate::step::CatalogRequest;

/// The time between two searches for moved groups, in microseconds.
const CHECK_INTERVAL: u64 = 100_000;
/// The time after which a request to the catalog is repeated, in microseconds.
const RETRY_INTERVAL: u64 = 1_000_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Resizing {
    /// Messages below this offset may have been accepted under an earlier count.
    accepted_below: Offset,
    next_attempt: Moment,
}

impl Leader {
    /// The partition's rules are about to change.
    pub(super) fn restart_resizing(&mut self, log: &Log<'_>) {
        self.resizing = Resizing { accepted_below: log.replica.next_offset(), next_attempt: log.clock.now };
    }

    /// Whether the catalog waits for a request of this leader.
    pub(super) fn is_resizing(&self) -> bool {
        !self.rules.standby && (self.rules.partition.wanted.is_some() || self.rules.partition.is_clearing)
    }

    /// The positions of the messages whose group belongs to another partition.
    pub(super) fn misrouted(&self, messages: &[(u64, Message)], codec: &dyn Codec) -> BTreeSet<usize> {
        let partition = self.rules.partition;
        if !partition.is_partitioned() || mutation::on(Mutation::AcceptMisrouted) {
            return BTreeSet::new();
        }
        let is_foreign = |message| self.rules.group_of(codec, message).is_some_and(|group| !partition.owns(group));
        (0..).zip(messages).filter(|(_, (_, message))| is_foreign(message)).map(|(nth, _)| nth).collect()
    }

    /// The request that adds partitions or reports this one as clear, if one is due.
    pub(super) fn resize_request(&mut self, log: &Log<'_>) -> Option<CatalogRequest> {
        let (partition, now) = (self.rules.partition, log.clock.now);
        if !self.is_resizing() || now < self.resizing.next_attempt {
            return None;
        }
        let is_clear = partition.is_clearing && self.is_clear(log);
        let clear = is_clear.then_some(CatalogRequest::PartitionClear(partition.count));
        let request = clear.or(partition.wanted.map(CatalogRequest::AddPartitions));
        self.resizing.next_attempt = now.plus_micros(if request.is_some() { RETRY_INTERVAL } else { CHECK_INTERVAL });
        request
    }

    fn is_clear(&self, log: &Log<'_>) -> bool {
        let partition = self.rules.partition;
        let is_committed = log.queue_state().next_offset() >= self.resizing.accepted_below;
        mutation::on(Mutation::ClearEarly)
            || is_committed && self.has_group(|group| !partition.owns(group)) == Some(false)
    }
}
