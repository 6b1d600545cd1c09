//! Serves a queue that has consumers with selectors or declined messages, or browsers. Each selection has a cursor per
//! priority in the ready messages. The leader evaluates the message at a cursor, and delivers it or advances the cursor.
//! Nothing of this is logged.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use warren_message::Message;
use warren_queue::{Contender, SelectionId};
use warren_types::Offset;

use super::delivery::Receiver;
use super::scan::Found;
use super::{Context, Dispatch};
use crate::leader::weight;

impl Dispatch {
    /// Serves all consumers, by priority and then round-robin among those that a message matches, and then the
    /// browsers.
    pub(super) fn deliver_selectively(&mut self, cx: &mut Context<'_, '_>) {
        self.scan.get_or_insert_default().begin_turn(&cx.cluster.settings);
        let selections = cx.shared.queue.selections().map(Some).chain([None]);
        let mut contenders: BinaryHeap<Reverse<Contender>> =
            selections.filter_map(|selection| cx.shared.queue.contender(selection)).map(Reverse).collect();
        let mut is_waiting = false;
        while let Some(Reverse(Contender { selection, priority, .. })) = contenders.pop() {
            let delivered = match selection {
                Some(id) => self.deliver_match(id, cx),
                None => cx.deliver_head(),
            };
            if delivered.is_some() {
                contenders.extend(cx.shared.queue.contender(selection).map(Reverse));
            } else if cx.shared.queue.is_pending(selection) && !std::mem::replace(&mut is_waiting, true) {
                // It waits for a read or for the watermark, and lower priorities must not take its messages meanwhile.
                contenders.retain(|other| other.0.priority == priority);
            }
        }
        // A drain ends if nothing matches, which must also be found out for a consumer that has no room.
        let draining = cx.shared.common.drains.consumers().filter_map(|key| cx.shared.queue.selection_of(key));
        for id in draining.collect::<BTreeSet<_>>() {
            self.next_match(id, cx);
        }
        let Some(scan) = &mut self.scan else { return };
        let is_browsing = self.browsers.as_mut().is_some_and(|browsers| browsers.serve(scan, cx));
        if !is_browsing && cx.shared.queue.selections().all(|id| cx.shared.queue.selection_head(id).is_none()) {
            scan.evict(cx.budget);
        }
    }

    /// Advances a selection to the first message that matches its selector. `None` if none is available now.
    fn next_match(&mut self, id: SelectionId, cx: &mut Context<'_, '_>) -> Option<(u64, Message)> {
        let scan = self.scan.as_mut()?;
        scan.allowance.begin_run();
        loop {
            let (offset, selector) = cx.shared.queue.selection_head(id)?;
            if cx.shared.queue.is_declined(id, offset) {
                cx.shared.queue.skip(id, offset);
                continue;
            }
            match scan.find(offset, selector, &cx.shared.bodies, cx.cluster) {
                Found::Match(message) => return Some((offset, message)),
                Found::Other => cx.shared.queue.skip(id, offset),
                Found::Later => return None,
            }
        }
    }

    /// Delivers the first message that matches a selector. `None` if none is available now.
    fn deliver_match(&mut self, id: SelectionId, cx: &mut Context<'_, '_>) -> Option<()> {
        let (offset, message) = self.next_match(id, cx)?;
        self.raise_watermark(Some(offset), cx);
        let count = cx.log.queue_state().count(Offset(offset));
        let to = cx.shared.queue.deliver_selected(id, weight(&message), count)?;
        cx.shared.bodies.forget(offset, cx.budget);
        cx.deliver(Receiver::Consumer, to, count, message);
        Some(())
    }
}
