//! The conditions under which publishes are stored. A publish is refused if the queue is full or the message belongs to
//! another partition. It is confirmed without being stored if it is a duplicate, or if the queue's selector rejects it.

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue::{Overflow, Rules};
use warren_replication::step::Terms;
use warren_replication::types::{Offset, Session, SessionKind};

use super::{Context, resizing};
use crate::leader::Log;
use crate::leader::queue::Stage;
use crate::{dedup_keys, standby};

/// The body bytes of the publishes that are proposed and not committed. They are counted only for a limit on bytes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Uncommitted {
    /// The end offset and the bytes of each batch.
    batches: VecDeque<(Offset, u64)>,
    bytes: u64,
}

pub(super) fn body_bytes(messages: &[(u64, Message)]) -> u64 {
    messages.iter().map(|(_, message)| message.body.len() as u64).sum()
}

impl Uncommitted {
    pub(super) fn proposed(&mut self, end: Offset, bytes: u64) {
        self.batches.push_back((end, bytes));
        self.bytes += bytes;
    }

    pub(super) fn committed(&mut self, next: Offset) {
        while let Some((_, bytes)) = self.batches.pop_front_if(|(end, _)| *end <= next) {
            self.bytes -= bytes;
        }
    }

    /// Whether the limits allow these publishes even if all messages in the log are ready.
    pub(super) fn certainly_fit(&self, messages: &[(u64, Message)], rules: &Rules, log: &Log<'_>) -> bool {
        let state = log.queue_state();
        let length = state.live().len() + (log.replica.next_offset().0 - state.next_offset().0) + messages.len() as u64;
        let bytes = || {
            let first = state.live().first().map_or(state.next_offset(), Offset);
            log.replica.parts(first).next().map_or(0, |(_, bytes, _)| bytes) + self.bytes + body_bytes(messages)
        };
        !rules.refuses_when_full()
            || rules.max_length.is_none_or(|max| length <= max) && rules.max_bytes.is_none_or(|max| bytes() <= max)
    }

    /// The terms for these publishes; `None` if all of them are stored.
    pub(super) fn terms(
        &self,
        session: Session,
        messages: &[(u64, Message)],
        cx: &Context<'_, '_>,
    ) -> Option<Box<Terms>> {
        let (rules, queue, state, codec) =
            (&*cx.shared.rules, &cx.shared.queue, cx.log.queue_state(), cx.settings.codec);
        if rules.standby {
            return Some(standby::refusal());
        }
        // Messages from a backup were accepted before.
        let is_new = session.kind != SessionKind::Restore;
        let (refuses, deduplicates) = (is_new && rules.refuses_when_full(), dedup_keys::is_enabled(rules));
        let refuses_batches = messages.iter().any(|(_, message)| message.span() > 1);
        let (misrouted, mut unwanted) = (resizing::misrouted(messages, rules, codec), BTreeSet::new());
        if let Some(selector) = rules.selector.as_ref().filter(|_| is_new) {
            let is_unwanted = |nth: &usize| !codec.matches(selector, &messages[*nth].1, cx.log.clock.wall, &mut 0);
            unwanted.extend((0..messages.len()).filter(is_unwanted));
        }
        if !refuses && !deduplicates && !refuses_batches && misrouted.is_empty() && unwanted.is_empty() {
            return None;
        }
        let mut terms = Terms { refuses_batches, misrouted, unwanted, ..Terms::default() };
        if refuses {
            let ready = if cx.shared.stage == Stage::Inheriting { state.live().len() } else { queue.counts().ready };
            let proposed = cx.log.replica.next_offset().0 - state.next_offset().0;
            // Dead letters that are kept indefinitely count against the limits, so that they are bounded too.
            let keeps = rules.dead_letter.as_ref().is_some_and(|to| to.at_least_once);
            let kept = if keeps { cx.retirement.transfers.deferred() } else { 0 };
            let bytes = queue.body_bytes() + self.bytes + kept * queue.mean_body_size();
            let room = |max: Option<u64>, used: u64| max.map_or(u64::MAX, |max| max.saturating_sub(used));
            terms.room = Some((room(rules.max_length, ready + proposed + kept), room(rules.max_bytes, bytes)));
            terms.keep = rules.overflow == Overflow::RejectPublishDeadLetter && rules.dead_letter.is_some();
        }
        if deduplicates {
            dedup_keys::terms(rules, messages, &mut terms);
            if rules.releases_keys() {
                // A dead letter releases its key before it is settled, because it may be routed back here first.
                let is_queued = |offset: u64| !queue.is_leaving(offset) && !state.refused().contains(offset);
                let own = terms.keys.iter().filter_map(|keys| keys.first()).map(|(key, _)| *key);
                terms.queued = Some(own.filter(|key| cx.shared.intake.keys.offsets(*key).any(is_queued)).collect());
            }
        }
        Some(Box::new(terms))
    }
}
