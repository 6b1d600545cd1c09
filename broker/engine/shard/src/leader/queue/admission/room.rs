//! Computes the room for publishes under `reject-publish`. The result is as if each publish were committed and offered
//! to the consumers before the next one arrives: a message that a consumer has room for is never ready.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue::{Rules, Volume};
use warren_replication::room::Room;
use warren_replication::step::Terms;
use warren_types::Offset;

use super::Context;
use crate::leader::Log;
use crate::leader::queue::Stage;

/// The accepted publishes that are not committed yet. They are tracked only while a limit refuses publishes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Uncommitted {
    /// For each message, the offset after its batch, and the value of `total_bytes` before it.
    messages: VecDeque<(Offset, u64)>,
    /// The bytes of the payloads of all messages that were ever tracked.
    total_bytes: u64,
}

/// The payload sizes, in bytes, of the messages that these terms have room for.
pub(super) fn fitting_payloads(terms: Option<&Terms>) -> Vec<u64> {
    let Some(Terms { room: Some(room), payload_sizes, misrouted, unwanted, .. }) = terms else { return Vec::new() };
    let mut room = *room;
    let stored =
        payload_sizes.iter().enumerate().filter(|(nth, _)| !misrouted.contains(nth) && !unwanted.contains(nth));
    stored.map(|(_, size)| *size).filter(|size| room.take(*size)).collect()
}

fn body_bytes(messages: &[(u64, Message)]) -> u64 {
    messages.iter().map(|(_, message)| message.body.len() as u64).sum()
}

impl Uncommitted {
    /// A batch with payloads of these sizes was proposed, and ends before this offset.
    pub(super) fn proposed(&mut self, end: Offset, sizes: impl Iterator<Item = u64>) {
        for size in sizes {
            self.messages.push_back((end, self.total_bytes));
            self.total_bytes += size;
        }
    }

    /// All messages below this offset are committed.
    pub(super) fn committed(&mut self, next: Offset) {
        while self.messages.pop_front_if(|(end, _)| *end <= next).is_some() {}
    }

    /// The messages after the first `skipped` ones.
    fn after(&self, skipped: u64) -> Volume {
        let first = usize::try_from(skipped).ok().and_then(|nth| self.messages.get(nth));
        Volume {
            messages: (self.messages.len() as u64).saturating_sub(skipped),
            bytes: first.map_or(0, |(_, before)| self.total_bytes - before),
        }
    }

    /// Whether the limits allow these publishes even if all messages in the log are ready.
    pub(super) fn certainly_fit(&self, messages: &[(u64, Message)], rules: &Rules, log: &Log<'_>) -> bool {
        let state = log.queue_state();
        let length = state.live().len() + (log.replica.next_offset().0 - state.next_offset().0) + messages.len() as u64;
        let bytes = || {
            let first = state.live().first().map_or(state.next_offset(), Offset);
            let in_log = log.replica.parts(first).next().map_or(0, |(_, bytes, _)| bytes);
            in_log + self.after(0).bytes + body_bytes(messages)
        };
        !rules.refuses_when_full()
            || rules.max_length.is_none_or(|max| length <= max) && rules.max_bytes.is_none_or(|max| bytes() <= max)
    }

    /// The room for publishes whose payloads have these sizes in bytes.
    pub(super) fn room(&self, sizes: &[u64], cx: &Context<'_, '_>) -> Room {
        let rules = &*cx.shared.rules;
        let queue = &cx.shared.queue;
        let ready = ready(cx);
        let withheld = withheld(cx);
        let room = remaining(rules, [ready, withheld, self.after(0)]);
        // Asking the consumers takes time in proportion to their number.
        if room.messages >= sizes.len() as u64 && room.bytes > sizes.iter().sum() {
            return room;
        }
        // A refusal loses nothing, so the consumers of a paused queue admit no further messages.
        if rules.paused {
            return room;
        }
        let unawaited = ready.part(ready.messages.saturating_sub(queue.awaited().messages));
        let uncommitted = self.messages.len() as u64;
        let spare = queue.spare_room(uncommitted + sizes.len() as u64);
        let room = remaining(rules, [unawaited, withheld, self.after(spare)]);
        Room { for_consumers: spare.saturating_sub(uncommitted), ..room }
    }
}

/// The ready messages, apart from refused ones that are about to be dead-lettered.
fn ready(cx: &Context<'_, '_>) -> Volume {
    let queue = &cx.shared.queue;
    let state = cx.log.queue_state();
    if cx.shared.stage == Stage::Inheriting {
        return Volume { messages: state.live().len(), bytes: 0 };
    }
    let all = Volume { messages: cx.shared.counts().ready, bytes: queue.body_bytes() };
    all.part(all.messages.saturating_sub(cx.retirement.unretired_refusals(state)))
}

/// The messages that count towards the limits although they are not ready.
fn withheld(cx: &Context<'_, '_>) -> Volume {
    let rules = &*cx.shared.rules;
    let queue = &cx.shared.queue;
    // Dead letters that are kept indefinitely count, so that they are bounded too.
    let keeps = rules.dead_letter.as_ref().is_some_and(|to| to.at_least_once);
    let deferred = if keeps { cx.retirement.transfers.deferred() } else { 0 };
    let delayed = if rules.follows_4_3() { queue.delayed_count() } else { 0 };
    let messages = deferred + delayed;
    Volume { messages, bytes: messages * queue.mean_body_size() }
}

/// The room that the limits leave beside these messages. As in RabbitMQ, a classic queue refuses the message that would
/// exceed a limit, and a quorum queue refuses messages only while it is above one.
fn remaining(rules: &Rules, used: [Volume; 3]) -> Room {
    let left = |max: Option<u64>, used: u64| match max {
        Some(max) => max.saturating_add(rules.is_quorum.into()).checked_sub(used),
        None => Some(u64::MAX),
    };
    let messages = left(rules.max_length, used.iter().map(|volume| volume.messages).sum());
    let bytes = left(rules.max_bytes, used.iter().map(|volume| volume.bytes).sum());
    match messages.zip(bytes) {
        Some((messages, bytes)) => Room { messages, bytes, for_consumers: 0, admits_oversize: rules.is_quorum },
        None => Room::default(),
    }
}
