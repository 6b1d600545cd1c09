//! Keeps the recent events of messages in traced queues, so that operators can locate a message. The leaders on this
//! node report the events. The oldest events are dropped when the buffer is full.

use std::collections::VecDeque;
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use rustc_hash::FxHashSet;
use warren_shard::step::Trace;
use warren_types::QueueId;

/// The maximum number of events that a node retains: about 20 MB.
const MAX_EVENTS: usize = 100_000;

/// A recorded event of one or more messages in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRecord {
    /// When it was recorded.
    pub at: SystemTime,
    /// The queue.
    pub queue: QueueId,
    /// The event.
    pub trace: Trace,
}

/// The trace events of a node.
#[derive(Debug, Default)]
pub struct Traces(Mutex<VecDeque<TraceRecord>>);

impl Traces {
    /// Adds the events of one turn.
    pub(crate) fn add(&self, traces: Vec<(QueueId, Trace)>) {
        let at = SystemTime::now();
        let mut events = self.0.lock();
        events.extend(traces.into_iter().map(|(queue, trace)| TraceRecord { at, queue, trace }));
        let excess = events.len().saturating_sub(MAX_EVENTS);
        events.drain(..excess);
    }

    /// The events of the messages with this `message-id`, in order.
    #[must_use]
    pub fn of(&self, id: &[u8]) -> Vec<TraceRecord> {
        let events = self.0.lock();
        let is_named = |recorded: &TraceRecord| recorded.trace.id.as_ref().is_some_and(|known: &Bytes| known == id);
        let known: FxHashSet<(QueueId, u64)> = events
            .iter()
            .filter(|recorded| is_named(recorded) && !recorded.trace.offsets.is_empty())
            .map(|recorded| (recorded.queue, recorded.trace.offsets.start))
            .collect();
        let is_match = |recorded: &&TraceRecord| {
            let offsets = &recorded.trace.offsets;
            is_named(recorded)
                || recorded.trace.id.is_none()
                    && known.iter().any(|(queue, offset)| *queue == recorded.queue && offsets.contains(offset))
        };
        events.iter().filter(is_match).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use warren_replication::message::SettleReason;
    use warren_shard::step::TraceEvent;

    use super::*;

    fn trace(offsets: std::ops::Range<u64>, id: Option<&'static str>, event: TraceEvent) -> Trace {
        Trace { offsets, id: id.map(Bytes::from), event }
    }

    #[test]
    fn events_are_found_by_message_id_and_by_offset() {
        let traces = Traces::default();
        let purged = TraceEvent::Leaves(SettleReason::Purged);
        traces.add(vec![
            (QueueId(1), trace(7..8, Some("a"), TraceEvent::Returned)),
            (QueueId(1), trace(8..9, Some("b"), TraceEvent::Returned)),
            (QueueId(2), trace(0..20, None, purged.clone())),
            (QueueId(1), trace(0..8, None, purged.clone())),
        ]);
        let found: Vec<(QueueId, TraceEvent)> =
            traces.of(b"a").into_iter().map(|recorded| (recorded.queue, recorded.trace.event)).collect();
        assert_eq!(found, [(QueueId(1), TraceEvent::Returned), (QueueId(1), purged)]);
        traces.add(
            (0..MAX_EVENTS as u64)
                .map(|offset| (QueueId(1), trace(offset..offset + 1, None, TraceEvent::Returned)))
                .collect(),
        );
        assert_eq!((traces.of(b"a").len(), traces.0.lock().len()), (0, MAX_EVENTS));
    }
}
