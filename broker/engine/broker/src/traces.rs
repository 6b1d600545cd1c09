//! Remembers what happened lately to the messages of traced queues, to answer where a message is.
//! The leaders on this node report it. The oldest notes are dropped when there are too many.

use std::collections::VecDeque;
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use rustc_hash::FxHashSet;
use warren_replication::types::QueueId;
use warren_shard::step::Trace;

/// The maximum number of notes that a node retains: about 20 MB.
const MOST: usize = 100_000;

/// Something that happened to messages of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Noted {
    /// When it was noted.
    pub at: SystemTime,
    /// The queue.
    pub queue: QueueId,
    /// The event.
    pub trace: Trace,
}

/// All notes of a node.
#[derive(Debug, Default)]
pub struct Traces(Mutex<VecDeque<Noted>>);

impl Traces {
    /// Adds the notes of one turn.
    pub(crate) fn add(&self, traces: Vec<(QueueId, Trace)>) {
        let at = SystemTime::now();
        let mut notes = self.0.lock();
        notes.extend(traces.into_iter().map(|(queue, trace)| Noted { at, queue, trace }));
        let excess = notes.len().saturating_sub(MOST);
        notes.drain(..excess);
    }

    /// The events of the messages with this `message-id`, in order.
    #[must_use]
    pub fn of(&self, id: &[u8]) -> Vec<Noted> {
        let notes = self.0.lock();
        let is_named = |noted: &Noted| noted.trace.id.as_ref().is_some_and(|known: &Bytes| known == id);
        let known: FxHashSet<(QueueId, u64)> = notes
            .iter()
            .filter(|noted| is_named(noted) && !noted.trace.offsets.is_empty())
            .map(|noted| (noted.queue, noted.trace.offsets.start))
            .collect();
        let is_meant = |noted: &&Noted| {
            let offsets = &noted.trace.offsets;
            is_named(noted)
                || noted.trace.id.is_none()
                    && known.iter().any(|(queue, offset)| *queue == noted.queue && offsets.contains(offset))
        };
        notes.iter().filter(is_meant).cloned().collect()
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
    fn notes_are_found_by_id_and_by_what_is_known_of_it() {
        let traces = Traces::default();
        let purged = TraceEvent::Leaves(SettleReason::Purged);
        traces.add(vec![
            (QueueId(1), trace(7..8, Some("a"), TraceEvent::Returned)),
            (QueueId(1), trace(8..9, Some("b"), TraceEvent::Returned)),
            (QueueId(2), trace(0..20, None, purged.clone())),
            (QueueId(1), trace(0..8, None, purged.clone())),
        ]);
        let found: Vec<(QueueId, TraceEvent)> =
            traces.of(b"a").into_iter().map(|noted| (noted.queue, noted.trace.event)).collect();
        assert_eq!(found, [(QueueId(1), TraceEvent::Returned), (QueueId(1), purged)]);
        traces.add(
            (0..MOST as u64)
                .map(|offset| (QueueId(1), trace(offset..offset + 1, None, TraceEvent::Returned)))
                .collect(),
        );
        assert_eq!((traces.of(b"a").len(), traces.0.lock().len()), (0, MOST));
    }
}
