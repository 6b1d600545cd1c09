//! Finds the causes that keep a leader's log from shrinking.

use serde::{Deserialize, Serialize};
use warren_queue::{Kind, Queue, RetentionMode, Rules};
use warren_queue_messages::ConsumerKey;
use warren_replication::replica::Replica;
use warren_types::Offset;

use crate::cleaner::Cleaner;
use crate::leader::stream::{Stream, bounds};
use crate::local_queue::LocalQueue;
use crate::step::{ArchiveStatus, Pin, PinCause};

/// Smaller pins are not reported.
const MIN_BYTES: u64 = 1 << 20;
/// A message or a transaction counts as a cause at this age, in milliseconds.
const MIN_AGE: u64 = 10_000;
/// The same for the oldest entry that waits for its upload.
const MIN_UPLOAD_AGE: u64 = 60_000;

/// The pins of a log, each with the time from which it is reported, in milliseconds since 1970. A sleeping queue caches
/// them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Pins(Vec<(Pin, u64)>);

/// The log from the part that holds an offset to its end.
struct Tail {
    bytes: u64,
    /// The time of its first entry, in milliseconds since 1970.
    since: u64,
}

impl Tail {
    fn of(replica: &Replica, from: Offset) -> Option<Self> {
        replica.parts(from).next().map(|(_, bytes, since)| Self { bytes, since })
    }
}

impl Pins {
    /// There are none unless this process leads the queue.
    pub(crate) fn of(local: &LocalQueue, archive: Option<ArchiveStatus>) -> Self {
        let mut pins = Self::default();
        let Some(copy) = local.copy().filter(|_| local.is_leading()) else { return pins };
        let replica: &Replica = &copy.replica;
        if let Some(stream) = local.stream() {
            pins.add_stream(stream, &local.rules, replica, copy.cleaner.as_deref());
        } else if let Some(queue) = local.leader().and_then(|leader| leader.queue()) {
            pins.add_queue(queue, &local.rules, replica);
        }
        if let Some(ArchiveStatus { unarchived_bytes, local_bytes, .. }) = archive {
            if let Some((.., since)) = replica.parts(Offset(0)).find(|(_, bytes, _)| *bytes <= unarchived_bytes) {
                pins.add(PinCause::StalledArchive, unarchived_bytes, since.saturating_add(MIN_UPLOAD_AGE));
            }
            // Offloaded entries take no space on the disk.
            pins.0.iter_mut().for_each(|(pin, _)| pin.bytes = pin.bytes.min(local_bytes));
            pins.0.retain(|(pin, _)| pin.bytes >= MIN_BYTES);
        }
        pins
    }

    /// The pins that are reported at this time, in milliseconds since 1970.
    pub(crate) fn at(&self, wall: u64) -> Vec<Pin> {
        self.0.iter().filter(|(_, from)| *from <= wall).map(|(pin, _)| *pin).collect()
    }

    fn add(&mut self, cause: PinCause, bytes: u64, from: u64) {
        if bytes >= MIN_BYTES {
            self.0.push((Pin { cause, bytes }, from));
        }
    }

    fn add_queue(&mut self, queue: &Queue<ConsumerKey>, rules: &Rules, replica: &Replica) {
        let state = replica.queue_state();
        let Some(oldest) = state.live().first() else { return };
        let Some(tail) = Tail::of(replica, Offset(oldest)) else { return };
        let offsets = state.next_offset().0.saturating_sub(oldest).max(1);
        let settled = offsets.saturating_sub(state.live().len());
        // No more than the tail's bytes, which are a u64.
        let share = (u128::from(tail.bytes) * u128::from(settled) / u128::from(offsets)) as u64;
        let cause = if queue.is_leaving(oldest) {
            PinCause::DeferredMessage
        } else if rules.kind == Kind::Delayed || queue.is_delayed(oldest) {
            PinCause::ScheduledMessage
        } else if queue.is_ready(oldest) {
            PinCause::WaitingMessage
        } else {
            PinCause::UnacknowledgedMessage
        };
        // Compaction shrinks the settled messages below their share.
        let bytes = share.min(tail.bytes.saturating_sub(queue.counts().bytes));
        self.add(cause, bytes, tail.since.saturating_add(MIN_AGE));
    }

    fn add_stream(&mut self, stream: &Stream, rules: &Rules, replica: &Replica, cleaner: Option<&Cleaner>) {
        let bounds = bounds(replica.queue_state());
        let Some(whole) = Tail::of(replica, bounds.first).filter(|_| bounds.first < bounds.end) else { return };
        let is_compacted = rules.stream().compaction.is_some();
        if !is_compacted && !stream.is_bounded() {
            return self.add(PinCause::NoRetention, whole.bytes, 0);
        }
        let awaits_transactions = is_compacted || rules.stream().retention == RetentionMode::Kafka;
        if awaits_transactions
            && bounds.stable < bounds.end
            && let Some(open) = Tail::of(replica, bounds.stable)
        {
            self.add(PinCause::OpenTransaction, open.bytes, open.since.saturating_add(MIN_AGE));
        }
        let Some(cleaner) = cleaner else { return };
        let remains = cleaner.remains(replica).unwrap_or_default();
        if cleaner.awaits_replicas {
            self.add(PinCause::LaggingReplica, whole.bytes, 0);
        }
        if remains.has_stuck_batch || !replica.offloaded().is_empty() {
            self.add(PinCause::BlockedCompaction, whole.bytes, 0);
        }
        self.add(PinCause::OldestRecord, remains.empty_bytes.min(whole.bytes), 0);
    }
}
