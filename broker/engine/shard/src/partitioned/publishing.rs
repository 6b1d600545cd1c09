//! Assigns published messages to partitions.

use std::hash::Hasher;

use fnv::FnvHasher;
use warren_message::{Codec, Message};
use warren_queue::Rules;
use warren_queue::partition::jump_hash;
use warren_types::{Session, SessionKind};

use super::{Context, Partitioned};
use crate::dedup_keys;
use crate::step::Local;

/// How many consecutive messages without a group go to the same partition. Long runs keep log entries large and
/// the leaders' sets of sequence numbers compact.
const RUN: u64 = 256;

/// A partition that is led elsewhere is preferred to a local one that has this many more unanswered publishes.
const REMOTE_PENALTY: u64 = 2 * RUN;

/// The hash that ties a message to one partition, if it has one. Partitions deduplicate separately, so a
/// repeated message must go where the first one went, through whichever node.
fn affinity(rules: &Rules, codec: &dyn Codec, message: &Message) -> Option<u64> {
    if let Some(group) = rules.group_of(codec, message) {
        return Some(group);
    }
    let annotations = message.envelope.decode()?.annotations;
    let mut hash = FnvHasher::default();
    match (annotations.deduplication_value.filter(|_| dedup_keys::is_enabled(rules)), annotations.sender.origin) {
        (Some(value), _) => hash.write(&value),
        (None, Some(origin)) => {
            let parts = [origin.queue.cluster, origin.queue.name, origin.queue.queue, origin.sequence / RUN];
            parts.into_iter().for_each(|part| hash.write(&part.to_le_bytes()));
        }
        (None, None) => return None,
    }
    Some(hash.finish())
}

impl Partitioned {
    pub(super) fn publish(&mut self, session: Session, messages: Vec<(u64, Message)>, ctx: &mut Context<'_>) {
        if let Some(messages) = self.hold_behind_misrouted(session, messages) {
            self.distribute(session, messages, ctx);
        }
    }

    /// Sends each message to its partition, and returns the partitions that were used.
    pub(super) fn distribute(
        &mut self,
        session: Session,
        mut messages: Vec<(u64, Message)>,
        ctx: &mut Context<'_>,
    ) -> Vec<u16> {
        let codec = ctx.settings.codec;
        codec.seal(&mut messages, session.kind != SessionKind::Client);
        let count = self.count();
        let expected = messages.len();
        // Sorted by partition.
        let mut batches: Vec<(u16, Vec<(u64, Message)>)> = Vec::new();
        let mut current = 0;
        let mut left = 0;
        for (sequence, message) in messages {
            let (partition, capacity) = match affinity(&self.rules, codec, &message) {
                Some(hash) => (jump_hash(hash, count.into()) as u16, expected.div_ceil(count.into())),
                None => {
                    if left == 0 {
                        current = self.least_loaded();
                        left = RUN;
                    }
                    left -= 1;
                    (current, expected.min(RUN as usize))
                }
            };
            self.members[usize::from(partition)].unanswered += message.span();
            let place = batches.binary_search_by_key(&partition, |(known, _)| *known).unwrap_or_else(|place| {
                batches.insert(place, (partition, Vec::with_capacity(capacity)));
                place
            });
            batches[place].1.push((sequence, message));
        }
        let send = |(partition, messages)| {
            ctx.request(partition, Local::Publish { session, messages });
            partition
        };
        batches.into_iter().map(send).collect()
    }

    /// The writable partition with the fewest unanswered publishes of this node. Equal ones take turns.
    fn least_loaded(&mut self) -> u16 {
        let count = self.members.len();
        let cost = |partition: &usize| {
            let member = &self.members[*partition];
            (!member.is_writable, member.unanswered + if member.is_led_here { 0 } else { REMOTE_PENALTY })
        };
        let candidates = (1..=count).map(|step| (self.rotation + step) % count);
        self.rotation = candidates.min_by_key(cost).unwrap_or_default();
        self.rotation as u16
    }

    /// A partition has answered the publishes in these inclusive ranges.
    pub(super) fn answered(&mut self, partition: u16, ranges: &[(u64, u64)]) {
        if let Some(member) = self.members.get_mut(usize::from(partition)) {
            let answered = ranges.iter().map(|(first, last)| last - first + 1).sum();
            member.unanswered = member.unanswered.saturating_sub(answered);
        }
    }
}
