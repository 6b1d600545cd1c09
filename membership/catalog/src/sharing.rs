//! Shares equal values between queues to save memory. Queues that are created consecutively usually have the same plan
//! and arguments, and one of a few assignments.

use std::sync::Arc;

use warren_types::QueueId;

use super::State;

/// The number of preceding queues to compare with. Three nodes have six permutations.
const NEIGHBOURS: usize = 8;

impl State {
    /// Makes a queue share the plan, arguments and assignment of the preceding queues, where they are equal.
    pub(super) fn share(&mut self, id: QueueId) {
        let mut queues = self.queues.range_mut(..=id).rev().map(|(_, queue)| queue);
        let Some(queue) = queues.next() else { return };
        let mut plan = false;
        let mut arguments = false;
        let mut assignment = false;
        for other in queues.take(NEIGHBOURS) {
            plan = plan || share(&mut queue.plan, &other.plan);
            arguments = arguments || share(&mut queue.arguments, &other.arguments);
            assignment = assignment || share(&mut queue.assignment, &other.assignment);
        }
    }
}

fn share<T: PartialEq>(own: &mut Arc<T>, other: &Arc<T>) -> bool {
    let equal = own == other;
    if equal {
        *own = Arc::clone(other);
    }
    equal
}
