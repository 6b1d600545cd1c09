//! The conditions under which publishes are stored. A publish is refused if the queue is full or the message belongs to
//! another partition. It is confirmed without being stored if it is a duplicate, or if the queue's selector rejects it.

use std::collections::BTreeSet;

use warren_message::Message;
use warren_queue::Overflow;
use warren_replication::step::Terms;
use warren_types::{Session, SessionKind};

use super::room::Uncommitted;
use super::{Context, resizing};
use crate::{dedup_keys, standby};

/// The terms for these publishes; `None` if all of them are stored.
pub(super) fn terms(
    uncommitted: &Uncommitted,
    session: Session,
    messages: &[(u64, Message)],
    cx: &Context<'_, '_>,
) -> Option<Box<Terms>> {
    let rules = &*cx.shared.rules;
    let queue = &cx.shared.queue;
    let state = cx.log.queue_state();
    let codec = cx.settings.codec;
    if rules.standby {
        return Some(standby::refusal());
    }
    // Messages from a backup were accepted before.
    let is_new = session.kind != SessionKind::Restore;
    let refuses = is_new && rules.refuses_when_full();
    let deduplicates = dedup_keys::is_enabled(rules);
    let refuses_batches = messages.iter().any(|(_, message)| message.span() > 1);
    let misrouted = resizing::misrouted(messages, rules, codec);
    let mut unwanted = BTreeSet::new();
    if let Some(selector) = rules.selector.as_ref().filter(|_| is_new) {
        let is_unwanted = |nth: &usize| !codec.matches(selector, &messages[*nth].1, cx.log.clock.wall, &mut 0);
        unwanted.extend((0..messages.len()).filter(is_unwanted));
    }
    if !refuses && !deduplicates && !refuses_batches && misrouted.is_empty() && unwanted.is_empty() {
        return None;
    }
    let mut terms = Terms { refuses_batches, misrouted, unwanted, ..Terms::default() };
    if refuses {
        terms.payload_sizes = messages.iter().map(|(_, message)| codec.payload_size(message)).collect();
        terms.room = Some(uncommitted.room(&terms.payload_sizes, cx));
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
