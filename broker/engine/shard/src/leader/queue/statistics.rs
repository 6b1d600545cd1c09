//! Reads the log for the statistics that need message contents: the total size of inherited messages,
//! and the timestamp of the next message.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue::Queue;
use warren_queue_messages::ConsumerKey;
use warren_replication::record;
use warren_replication::replica::Replica;
use warren_types::{Moment, Offset};

use super::gauges::{Arrivals, Capacity};
use crate::bodies::Bodies;
use crate::seek::{ReadTarget, Seek};

/// The log is read at most this often, in microseconds.
const INTERVAL: u64 = 1_000_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Statistics {
    /// A message that was the next one when the log was last read, and its property `timestamp`.
    head: Option<(u64, Option<u64>)>,
    not_before: Moment,
    pub(super) arrivals: Arrivals,
    pub(super) capacity: Capacity,
    pub(super) seek: Seek,
}

impl Statistics {
    /// The property `timestamp` of the message that is delivered next.
    pub(super) fn head_timestamp(&self, queue: &Queue<ConsumerKey>, bodies: &Bodies) -> Option<u64> {
        let offset = queue.head()?;
        match self.head {
            Some((read, timestamp)) if read == offset => timestamp,
            _ => bodies.get(offset)?.envelope().timestamp,
        }
    }

    /// The message to read next, and the earliest time for that.
    pub(super) fn missing(&self, queue: &Queue<ConsumerKey>, bodies: &Bodies) -> Option<(u64, Moment)> {
        let is_unknown = |head: &u64| self.head.is_none_or(|(read, _)| read != *head) && !bodies.contains(*head);
        // A consumer with room is about to take the next message.
        let head = || queue.head().filter(|head| !queue.has_room() && is_unknown(head));
        let missing = queue.unweighed().first().or_else(head).filter(|_| !self.seek.is_reading());
        missing.map(|offset| (offset, self.not_before))
    }

    /// The part of the log to read now, if any.
    pub(super) fn wanted(&mut self, queue: &Queue<ConsumerKey>, bodies: &Bodies, now: Moment) -> Option<ReadTarget> {
        self.seek.next().or_else(|| {
            let (offset, _) = self.missing(queue, bodies).filter(|(_, not_before)| *not_before <= now)?;
            self.not_before = now.plus_micros(INTERVAL);
            Some(ReadTarget::Offset(offset))
        })
    }

    /// Handles the answer to a read.
    pub(super) fn read(&mut self, request: u64, entries: &[Bytes], queue: &mut Queue<ConsumerKey>, replica: &Replica) {
        let Some(want) = self.seek.answered(request) else { return };
        let messages: Vec<(Offset, Message)> =
            entries.iter().filter_map(|entry| record::messages(entry).ok()).flatten().collect();
        if messages.last().is_none_or(|(last, _)| last.0 < want) {
            let last = entries.last().and_then(|entry| record::position(entry).ok());
            return self.seek.fell_short(last.map(|position| position.index), want);
        }
        if let Some((offset, message)) = messages.iter().find(|(offset, _)| Some(offset.0) == queue.head()) {
            self.head = Some((offset.0, message.envelope().timestamp));
        }
        let holds_head =
            |entry: &&Bytes| record::offsets(entry).is_ok_and(|it| queue.head().is_some_and(|head| it.contains(&head)));
        if let Some(entry) = entries.iter().find(holds_head)
            && let (Ok(offsets), Ok(time)) = (record::offsets(entry), record::time(entry))
        {
            self.arrivals.inherited(offsets.start, time);
        }
        if !queue.unweighed().is_empty() {
            let sample: Vec<(u64, u32)> =
                messages.iter().map(|(at, message)| (at.0, crate::leader::weight(message))).collect();
            let mean = mean_beyond(&sample, entries.iter().map(|entry| entry.len() as u64).sum(), queue, replica);
            queue.weigh(&sample, u32::try_from(mean).unwrap_or(u32::MAX));
        }
    }
}

/// Estimates the mean size of the messages after the sample, which took `log_bytes` of the log.
fn mean_beyond(sample: &[(u64, u32)], log_bytes: u64, queue: &Queue<ConsumerKey>, replica: &Replica) -> u64 {
    let sampled = sample.len().max(1) as u64;
    let bytes = sample.iter().map(|(_, size)| u64::from(*size)).sum::<u64>();
    let end = sample.last().map_or(0, |(offset, _)| offset + 1);
    let unweighed = queue.unweighed();
    let next = replica.next_offset().0;
    // The size of the remaining log is a better estimate than the sample, unless most of it is settled.
    let is_dense = (unweighed.len() - unweighed.len_below(end)) * 2 > next.saturating_sub(end);
    match replica.parts(Offset(end)).find(|(first, ..)| (end..next).contains(&first.0)) {
        Some((first, remaining, _)) if is_dense => {
            (remaining / (next - first.0) + bytes / sampled).saturating_sub(log_bytes / sampled)
        }
        _ => bytes / sampled,
    }
}
