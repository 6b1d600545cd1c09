//! Serves a queue that has consumers with selectors, or browsers. Other queues do not get here.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use warren_queue::{Contender, SelectionId};
use warren_replication::types::Offset;

use super::scan::Found;
use super::{Leader, Log, weight};
use crate::bodies::Budget;
use crate::cluster_view::ClusterView;

impl Leader {
    pub(super) fn is_scanning(&self) -> bool {
        self.browsers.is_some() || self.queue.as_ref().is_some_and(|queue| queue.is_selective())
    }

    /// Whether a browser or a selective consumer may be waiting for the leader.
    pub(super) fn is_scan_pending(&self) -> bool {
        self.browsers.is_some() || self.queue.as_ref().is_some_and(|queue| queue.is_selecting())
    }

    /// Serves all consumers, by priority and then round-robin among those that a message matches, and then the browsers.
    pub(super) fn deliver_selectively(&mut self, log: &mut Log<'_>, budget: &mut Budget, cluster: &ClusterView<'_>) {
        let Some(queue) = &self.queue else { return };
        self.scan.get_or_insert_default().begin_turn(cluster.settings);
        let selections = queue.selections().map(Some).chain([None]);
        let mut contenders: BinaryHeap<Reverse<Contender>> =
            selections.filter_map(|selection| queue.contender(selection)).map(Reverse).collect();
        let mut is_waiting = false;
        while let Some(Reverse(Contender { selection, priority, .. })) = contenders.pop() {
            let delivered = match selection {
                Some(id) => self.deliver_match(id, log, budget, cluster),
                None => self.deliver_head(log, budget, cluster.settings.codec),
            };
            let Some(queue) = &self.queue else { return };
            if delivered.is_some() {
                contenders.extend(queue.contender(selection).map(Reverse));
            } else if queue.is_pending(selection) && !std::mem::replace(&mut is_waiting, true) {
                // It waits for a read or for the watermark, and lower priorities must not take its messages meanwhile.
                contenders.retain(|other| other.0.priority == priority);
            }
        }
        let is_browsing = self.serve_browsers(cluster);
        if let (Some(queue), Some(scan)) = (&self.queue, &mut self.scan)
            && !is_browsing
            && queue.selections().all(|id| queue.selection_head(id).is_none())
        {
            scan.clear(budget);
        }
    }

    /// Delivers the first message that matches a selector. `None` if none is available now.
    fn deliver_match(
        &mut self,
        id: SelectionId,
        log: &mut Log<'_>,
        budget: &mut Budget,
        cluster: &ClusterView<'_>,
    ) -> Option<()> {
        let (queue, scan, settings) = (self.queue.as_mut()?, self.scan.as_mut()?, cluster.settings);
        scan.allowance.begin_run();
        let (offset, message) = loop {
            let (offset, selector) = queue.selection_head(id)?;
            match scan.find(offset, Some(selector), &self.supply.bodies, cluster) {
                Found::Match(message) => break (offset, message),
                Found::Other => queue.skip(id, offset),
                Found::Later => return None,
            }
        };
        self.supply.raise_watermark_above(offset, queue, log, settings);
        let count = log.queue_state().count(Offset(offset));
        let given = queue.deliver_selected(id, weight(&message), count)?;
        self.supply.bodies.forget(offset, budget);
        self.send_delivery(given, count, message, log, settings.codec);
        Some(())
    }
}
