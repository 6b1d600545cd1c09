//! Decides which publishes are refused, because the queue is full, or confirmed without being
//! taken, because their deduplication header is known already or the queue's selector rejects them.
//! The decision is made together with
//! the look-up of sequence numbers, so that it is made only once, and is a record in the log like
//! any other (§4.8).

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue::{Kind, Overflow, Reason, Rules};
use warren_replication::step::Terms;
use warren_replication::types::{Offset, Session, SessionKind};

use super::{Leader, Log};
use crate::settings::Settings;
use crate::{dedup_keys, standby};

/// Publishes that are proposed and not committed yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Gate {
    /// The offset at which each batch of publishes is committed, and the bytes of its bodies.
    bodies: VecDeque<(u64, u64)>,
    bytes: u64,
    /// Refused messages that are to be dead-lettered have been handled below this offset.
    sorted: u64,
}

impl Gate {
    /// Publishes with this many bytes of bodies were proposed. The log now ends at offset `end`.
    pub(super) fn proposed(&mut self, end: u64, bytes: u64) {
        self.bodies.push_back((end, bytes));
        self.bytes += bytes;
    }

    /// Everything below this offset is committed.
    pub(super) fn committed(&mut self, next: u64) {
        while let Some((_, bytes)) = self.bodies.pop_front_if(|(end, _)| *end <= next) {
            self.bytes -= bytes;
        }
    }
}

/// Whether publishes are refused when the queue is full.
fn refuses(rules: &Rules) -> bool {
    rules.overflow != Overflow::DropHead && (rules.max_length.is_some() || rules.max_bytes.is_some())
}

impl Leader {
    /// Whether every new publish is accepted as it is, so that a block need not be decoded.
    pub(crate) fn accepts_blocks(&self) -> bool {
        let rules = &*self.rules;
        let decides =
            refuses(rules) || dedup_keys::is_enabled(rules) || rules.partition.is_partitioned() || rules.standby;
        let waits = !self.can_decide_all() || !self.held_publishes.is_empty() || self.is_closed();
        rules.kind == Kind::Queue && !decides && rules.selector.is_none() && !waits && !self.traces.is_on()
    }

    /// Whether the bytes of uncommitted publishes have to be counted.
    pub(super) fn counts_uncommitted_bytes(&self) -> bool {
        refuses(&self.rules) && self.rules.max_bytes.is_some()
    }

    /// Whether the limits allow these publishes even if all messages in the log are ready.
    pub(super) fn certainly_fit(&self, messages: &[(u64, Message)], log: &Log<'_>) -> bool {
        let state = log.queue_state();
        let length = state.live().len() + (log.replica.next_offset().0 - state.next_offset().0) + messages.len() as u64;
        let bytes = || {
            let first = state.live().first().map_or(state.next_offset(), Offset);
            let logged = log.replica.parts(first).next().map_or(0, |(_, bytes, _)| bytes);
            logged + self.gate.bytes + messages.iter().map(|(_, message)| message.body.len() as u64).sum::<u64>()
        };
        !refuses(&self.rules)
            || self.rules.max_length.is_none_or(|max| length <= max)
                && self.rules.max_bytes.is_none_or(|max| bytes() <= max)
    }

    /// The conditions under which these publishes are taken.
    pub(super) fn terms(
        &self,
        session: Session,
        messages: &[(u64, Message)],
        log: &Log<'_>,
        settings: &Settings,
    ) -> Option<Box<Terms>> {
        if self.rules.standby {
            return Some(standby::refusal());
        }
        // Messages from a backup were in the queue before.
        let is_new = session.kind != SessionKind::Restore;
        let refuses = is_new && refuses(&self.rules);
        let knows = dedup_keys::is_enabled(&self.rules);
        let refuses_batches = messages.iter().any(|(_, message)| message.span() > 1);
        let (codec, mut unwanted) = (settings.codec, BTreeSet::new());
        let misrouted = self.misrouted(messages, codec);
        if let Some(selector) = self.rules.selector.as_ref().filter(|_| is_new) {
            unwanted.extend(
                (0..messages.len())
                    .filter(|nth| !settings.codec.matches(selector, &messages[*nth].1, log.clock.wall, &mut 0)),
            );
        }
        if !refuses && !knows && !refuses_batches && misrouted.is_empty() && unwanted.is_empty() {
            return None;
        }
        let mut terms = Terms { refuses_batches, misrouted, unwanted, ..Terms::default() };
        if refuses {
            let queue_state = log.queue_state();
            let ready = self.queue.as_ref().map_or(queue_state.live().len(), |queue| queue.counts().ready);
            let coming = log.replica.next_offset().0 - queue_state.next_offset().0;
            let bodies = self.queue.as_ref().map_or(0, |queue| queue.body_bytes()) + self.gate.bytes;
            // Dead letters that are kept indefinitely count against the limits, so that they are bounded too.
            let keeps = self.rules.dead_letter.as_ref().is_some_and(|to| to.at_least_once);
            let kept = if keeps { self.transfers.deferred() } else { 0 };
            let bodies = bodies + kept * self.queue.as_ref().map_or(0, |queue| queue.mean_body_size());
            let room = |max: Option<u64>, used: u64| max.map_or(u64::MAX, |max| max.saturating_sub(used));
            terms.room = Some((room(self.rules.max_length, ready + coming + kept), room(self.rules.max_bytes, bodies)));
            terms.keep = self.rules.overflow == Overflow::RejectPublishDeadLetter && self.rules.dead_letter.is_some();
        }
        if knows {
            dedup_keys::terms(&self.rules, messages, &mut terms);
            self.find_queued_keys(&mut terms, log);
        }
        Some(Box::new(terms))
    }

    /// Dead-letters messages that were refused because the queue was full.
    pub(super) fn retire_refused(&mut self, log: &mut Log<'_>) {
        let Some(queue) = &mut self.queue else { return };
        if log.queue_state().refused().is_empty() {
            return;
        }
        let mut dead = Vec::new();
        for offset in log.queue_state().refused().iter_from(self.gate.sorted).flatten() {
            if self.intake.awaits(offset) {
                break;
            }
            self.gate.sorted = offset + 1;
            if queue.retire(offset) {
                dead.push(offset);
            }
        }
        self.discard(dead, Reason::MaxLength, log);
    }
}
