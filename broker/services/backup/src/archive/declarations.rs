//! Detects the queues that are declared and deleted between two manifests, so that a restore can report their absence.
//!
//! Queue IDs are consecutive, which reveals every such queue. Each node also remembers recent declarations, in case it
//! becomes the controller: they provide the names, and rule out temporary queues, which are never archived.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use warren_catalog::State;
use warren_http_client::model::ShortLivedQueues;
use warren_replication::types::QueueId;

const MAX_DECLARATIONS: usize = 1_024;

/// The durable queues that were declared and deleted since the previous manifest.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Missed {
    /// The first ID of the period. It distinguishes the digests of manifests that miss queues with equal names.
    first: QueueId,
    pub(super) queues: ShortLivedQueues,
}

/// The recent declarations that this process has observed.
#[derive(Debug, Default)]
pub(super) struct Declarations {
    /// The IDs from `first` up to `next` that are not in `durable` belong to temporary queues.
    first: QueueId,
    next: Option<QueueId>,
    /// Each ID with its virtual host and name, unless the queue was deleted before it was observed.
    durable: VecDeque<(QueueId, Option<(String, String)>)>,
}

impl Declarations {
    /// Records the queues that were declared since the previous call.
    pub(super) fn observe(&mut self, catalog: &State) {
        let end = catalog.next_queue();
        let Some(start) = self.next.replace(end) else {
            self.first = end;
            return;
        };
        for id in (start.0..end.0).map(QueueId) {
            let queue = catalog.queue(id);
            if queue.is_none_or(|queue| queue.durable && queue.exclusive.is_none() && !queue.is_coordinator_stream()) {
                self.push(id, queue.map(|queue| (queue.vhost.clone(), queue.name.clone())));
            }
        }
    }

    fn push(&mut self, id: QueueId, name: Option<(String, String)>) {
        if self.durable.len() == MAX_DECLARATIONS
            && let Some((oldest, _)) = self.durable.pop_front()
        {
            self.first = oldest.next();
        }
        self.durable.push_back((id, name));
    }

    /// The deleted queues from the ID `first` up to the last observation, if any of them may have been durable.
    pub(super) fn missed(&self, first: QueueId, was_deleted: impl Fn(QueueId) -> bool) -> Option<Missed> {
        let has_unnamed = (first.0..self.first.0).map(QueueId).any(&was_deleted);
        let mut queues = ShortLivedQueues { has_unnamed, ..ShortLivedQueues::default() };
        for (_, name) in self.durable.iter().filter(|(id, _)| *id >= first && was_deleted(*id)) {
            queues.has_unnamed |= name.is_none();
            queues.named.extend(name.clone());
        }
        (queues.has_unnamed || !queues.named.is_empty()).then_some(Missed { first, queues })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_queue_is_missed_unless_it_is_known_to_be_temporary() {
        let mut declarations = Declarations::default();
        // Odd IDs are temporary queues. The declaration of ID 2 is evicted, and that of ID 6 was observed too late.
        for id in (1..=MAX_DECLARATIONS as u64 + 1).map(|nth| 2 * nth) {
            declarations.push(QueueId(id), (id != 6).then(|| ("/".to_owned(), id.to_string())));
        }
        let missed = |first, deleted| {
            let missed = declarations.missed(QueueId(first), |id| id == QueueId(deleted));
            missed.map(|missed| (missed.queues.named.len(), missed.queues.has_unnamed))
        };
        assert_eq!(missed(1, 4), Some((1, false)));
        assert_eq!([missed(1, 2), missed(1, 6)], [Some((0, true)); 2]);
        assert_eq!([missed(1, 5), missed(3, 2), missed(5, 4)], [None; 3]);
    }
}
