//! Keeps the order of a publisher's messages when partitions are added (§6.11).
//!
//! A publish in flight may belong to a group that has just moved to a new partition. Its old partition has either
//! stored it already or will refuse it. The session's later publishes wait until that is known, and refused
//! messages are sent to the new partition ahead of them.

use std::collections::BTreeMap;

use warren_message::Message;
use warren_ranges::RangeSet;
use warren_types::{Moment, Session};

use super::queries::Goal;
use super::{ChannelKey, Context, Partitioned};
use crate::client::{ClientRequest, QueueClient};
use crate::step::{Refusal, ToChannel};

/// A channel with publishes at partitions that they no longer belong to. The channel's publish budget bounds it.
#[derive(Debug, Default)]
pub(super) struct Rerouting {
    /// More than one only if the channel's number was reused.
    sessions: BTreeMap<Session, ReroutedSession>,
    /// Requests that must not overtake the publishes, with their numbers.
    pub(super) deferred: Vec<(u64, Goal)>,
}

#[derive(Debug, Default)]
struct ReroutedSession {
    /// Misrouted messages without an answer, by sequence number.
    in_doubt: BTreeMap<u64, Misrouted>,
    /// Those that were refused.
    refused: BTreeMap<u64, Misrouted>,
    /// The highest sequence number of each group that its old partition has stored.
    stored: BTreeMap<u64, u64>,
    /// Later publishes, which are sent once none is in doubt.
    waiting: Vec<(u64, Message)>,
    is_closed: bool,
}

#[derive(Debug)]
struct Misrouted {
    group: u64,
    since: Moment,
    message: Message,
}

impl Partitioned {
    /// Records the unanswered publishes of a partition whose groups now belong to another.
    pub(super) fn find_misrouted(&mut self, partition: u16, client: &QueueClient, ctx: &Context<'_>) {
        for publish in client.unanswered() {
            let group = self.rules.group_of(ctx.settings.codec, publish.message);
            if let Some(group) = group.filter(|group| self.rules.partition.of_group(*group) != partition) {
                let session = publish.session;
                let rerouting = self.rerouting.entry((session.connection, session.channel)).or_default();
                let publisher = rerouting.sessions.entry(session).or_default();
                publisher.is_closed |= publish.is_closed;
                let misrouted = Misrouted { group, since: publish.since, message: publish.message.clone() };
                publisher.in_doubt.insert(publish.sequence, misrouted);
            }
        }
    }

    fn rerouted_session(&mut self, session: Session) -> Option<&mut ReroutedSession> {
        self.rerouting.get_mut(&(session.connection, session.channel))?.sessions.get_mut(&session)
    }

    /// Returns the messages if they can be sent now, and keeps them otherwise.
    pub(super) fn hold_behind_misrouted(
        &mut self,
        session: Session,
        messages: Vec<(u64, Message)>,
    ) -> Option<Vec<(u64, Message)>> {
        match self.rerouted_session(session) {
            Some(publisher) => {
                publisher.waiting.extend(messages);
                None
            }
            None => Some(messages),
        }
    }

    /// The session's channel is closed. Its publishes are still sent.
    pub(super) fn close_rerouting(&mut self, session: Session) {
        if let Some(rerouting) = self.rerouting.get_mut(&(session.connection, session.channel)) {
            rerouting.deferred.clear();
            rerouting.sessions.entry(session).and_modify(|publisher| publisher.is_closed = true);
        }
    }

    pub(super) fn reroute_confirmed(&mut self, channel: ChannelKey, ranges: &[(u64, u64)], ctx: &mut Context<'_>) {
        let Some(rerouting) = self.rerouting.get_mut(&channel) else { return };
        for publisher in rerouting.sessions.values_mut() {
            for (first, last) in ranges {
                let stored = publisher.in_doubt.extract_if(first..=last, |_, _| true);
                publisher.stored.extend(stored.map(|(sequence, misrouted)| (misrouted.group, sequence)));
            }
        }
        self.resume(channel, ctx);
    }

    /// Passes refusals on to the channel, except those of misrouted messages.
    pub(super) fn reroute_refused(
        &mut self,
        channel: ChannelKey,
        ranges: Vec<(u64, u64)>,
        why: Refusal,
        ctx: &mut Context<'_>,
    ) {
        let Some(rerouting) = self.rerouting.get_mut(&channel) else {
            return ctx.reply(channel, ToChannel::Refused(ctx.queue, ranges, why));
        };
        let mut nacked = RangeSet::default();
        for (first, last) in ranges {
            nacked.insert(first..last + 1);
            for ReroutedSession { in_doubt, refused, .. } in rerouting.sessions.values_mut() {
                for (sequence, misrouted) in in_doubt.extract_if(first..=last, |_, _| true) {
                    // After a timeout the old partition may have the message, and only the publisher may repeat it.
                    if ctx.now.micros_since(misrouted.since) < ctx.settings.confirm_timeout {
                        nacked.remove_one(sequence);
                        refused.insert(sequence, misrouted);
                    }
                }
            }
        }
        if !nacked.is_empty() {
            let ranges = nacked.iter().map(|range| (range.start, range.end - 1));
            ctx.reply(channel, ToChannel::Refused(ctx.queue, ranges.collect(), why));
        }
        self.resume(channel, ctx);
    }

    /// Sends the messages of the sessions that have none in doubt, and then the deferred requests.
    fn resume(&mut self, channel: ChannelKey, ctx: &mut Context<'_>) {
        let Some(mut rerouting) = self.rerouting.remove(&channel) else { return };
        for (session, publisher) in rerouting.sessions.extract_if(.., |_, publisher| publisher.in_doubt.is_empty()) {
            let mut messages = Vec::new();
            for (sequence, Misrouted { group, message, .. }) in publisher.refused {
                if publisher.stored.get(&group).is_some_and(|stored| *stored > sequence) {
                    // The partition was full. Sent again, the message would follow a later one.
                    ctx.reply(channel, ToChannel::Refused(ctx.queue, vec![(sequence, sequence)], Refusal::Full));
                } else {
                    messages.push((sequence, message));
                }
            }
            messages.extend(publisher.waiting);
            let partitions = self.distribute(session, messages, ctx);
            if publisher.is_closed {
                partitions.into_iter().for_each(|partition| ctx.send(partition, ClientRequest::EndSession(session)));
            }
        }
        if rerouting.sessions.is_empty() {
            rerouting.deferred.into_iter().for_each(|(request, goal)| self.ask(channel, request, goal, ctx));
        } else {
            self.rerouting.insert(channel, rerouting);
        }
    }
}
