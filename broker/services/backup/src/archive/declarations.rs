//! Detects the queues that are declared and deleted between two manifests, so that a restore can report their absence.
//!
//! Queue IDs are consecutive, which reveals every such queue. Each node also remembers recent declarations, in case it
//! becomes the controller: they provide the names, and rule out temporary queues, which are never archived. Their
//! times tell a restore when a queue has replaced another one of the same name.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use warren_catalog::State;
use warren_http_client::model::ShortLivedQueues;
use warren_types::{QueueId, WallTime};

use super::manifest::{ListedQueue, ScopedName};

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
    /// Ascending by ID.
    durable: VecDeque<Declaration>,
}

#[derive(Debug)]
struct Declaration {
    id: QueueId,
    /// `None` if the queue was deleted before it was observed.
    name: Option<ScopedName>,
    observed_at: WallTime,
}

impl Declarations {
    /// Records the queues that were declared since the previous call.
    pub(super) fn observe(&mut self, catalog: &State, now: WallTime) {
        let end = catalog.next_queue();
        let Some(start) = self.next.replace(end) else {
            self.first = end;
            return;
        };
        for id in (start.0..end.0).map(QueueId) {
            let queue = catalog.queue(id);
            if queue.is_none_or(|queue| queue.durable && queue.exclusive.is_none() && !queue.is_coordinator_stream()) {
                let name = queue.map(|queue| ScopedName { vhost: queue.vhost.clone(), name: queue.name.clone() });
                self.push(Declaration { id, name, observed_at: now });
            }
        }
    }

    fn push(&mut self, declaration: Declaration) {
        if self.durable.len() == MAX_DECLARATIONS
            && let Some(oldest) = self.durable.pop_front()
        {
            self.first = oldest.id.next();
        }
        self.durable.push_back(declaration);
    }

    /// Adds the times of the observed declarations to these queues.
    pub(super) fn date(&self, queues: &mut [ListedQueue]) {
        for queue in queues {
            let found = self.durable.binary_search_by_key(&queue.id, |declaration| declaration.id);
            queue.declared_by = found.ok().map(|nth| self.durable[nth].observed_at);
        }
    }

    /// The deleted queues from the ID `first` up to the last observation, if any of them may have been durable.
    pub(super) fn missed(&self, first: QueueId, was_deleted: impl Fn(QueueId) -> bool) -> Option<Missed> {
        let has_unnamed = (first.0..self.first.0).map(QueueId).any(&was_deleted);
        let mut queues = ShortLivedQueues { has_unnamed, ..ShortLivedQueues::default() };
        for Declaration { name, .. } in self.durable.iter().filter(|it| it.id >= first && was_deleted(it.id)) {
            match name {
                Some(ScopedName { vhost, name }) => {
                    queues.named.insert((vhost.clone(), name.clone()));
                }
                None => queues.has_unnamed = true,
            }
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
            let name = (id != 6).then(|| ScopedName { vhost: "/".to_owned(), name: id.to_string() });
            declarations.push(Declaration { id: QueueId(id), name, observed_at: WallTime::EPOCH });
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
