//! Requests that concern all partitions and get one answer.
//!
//! Gets and conditional deletions count first. A get then tries the partitions that have messages, in turn. A
//! deletion closes the partitions only if the counts allow it, because a closed partition accepts no publishes.

use std::cmp::Reverse;

use warren_queue_messages::{Closing, ConsumerKey};
use warren_types::{Epoch, Version};

use super::{ChannelKey, Context, Partitioned};
use crate::step::{Local, ToChannel};

/// The kind of a channel's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Count,
    Barrier,
    Purge,
    Get(ConsumerKey),
    Close { if_unused: bool, if_empty: bool },
}

#[derive(Debug)]
pub(super) struct Query {
    goal: Goal,
    /// The number of partitions that have yet to answer.
    awaited: usize,
    /// The ready or purged messages of each partition that has any. A get tries them from the back.
    messages: Vec<(u16, u64)>,
    consumers: u32,
    /// The partitions' answers to a close, combined.
    closing: Closing,
}

impl Query {
    fn total(&self) -> u64 {
        self.messages.iter().map(|(_, messages)| messages).sum()
    }

    fn add(&mut self, partition: u16, messages: u64) {
        self.messages.extend((messages > 0).then_some((partition, messages)));
    }

    /// The catalog compares the sums of epochs and versions, which grow if any partition changes.
    fn add_closing(&mut self, closing: Closing) {
        self.closing = match (self.closing, closing) {
            (Closing::Closed { at: sum, messages: total }, Closing::Closed { at, messages }) => {
                let at = (Epoch(sum.0.0 + at.0.0), Version(sum.1.0 + at.1.0));
                Closing::Closed { at, messages: total + messages }
            }
            (Closing::Closed { .. }, refusal) | (refusal, _) => refusal,
        };
    }
}

impl Partitioned {
    pub(super) fn ask(&mut self, key: ChannelKey, request: u64, goal: Goal, ctx: &mut Context<'_>) {
        if let Some(rerouting) = self.rerouting.get_mut(&key) {
            return rerouting.deferred.push((request, goal));
        }
        let (connection, channel) = key;
        let local = match goal {
            Goal::Count | Goal::Get(_) => Local::Count { connection, channel, request },
            Goal::Barrier | Goal::Close { .. } => Local::Barrier { connection, channel, request },
            Goal::Purge => Local::Purge { connection, channel, request },
        };
        // No client can observe a partition without a leader, so gets and barriers do not wait for it.
        let may_skip = matches!(goal, Goal::Barrier | Goal::Get(_)) && !self.members.iter().all(|m| m.is_leaderless);
        let mut awaited = 0;
        for (partition, _) in (0..).zip(&self.members).filter(|(_, member)| !(may_skip && member.is_leaderless)) {
            ctx.request(partition, local.clone());
            awaited += 1;
        }
        let closing = Closing::Closed { at: Default::default(), messages: 0 };
        self.queries.insert((key, request), Query { goal, awaited, messages: Vec::new(), consumers: 0, closing });
    }

    /// Handles one partition's answer.
    pub(super) fn answer(&mut self, partition: u16, id: (ChannelKey, u64), event: ToChannel, ctx: &mut Context<'_>) {
        let (key, request) = id;
        let Some(mut query) = self.queries.remove(&id) else {
            // The query predates the partitions, or another partition has reported the deletion.
            if partition == 0 {
                ctx.reply(key, event);
            }
            return;
        };
        query.awaited -= 1;
        let is_last = query.awaited == 0;
        let answer = match event {
            ToChannel::Counted { ready, consumers, .. } => {
                query.add(partition, ready);
                query.consumers = query.consumers.max(consumers);
                if is_last { self.counted(id, &mut query, ctx) } else { None }
            }
            ToChannel::Purged { messages, .. } => {
                query.add(partition, messages);
                is_last.then(|| ToChannel::Purged { request, messages: query.total() })
            }
            ToChannel::Closed { closing, .. } => {
                query.add_closing(closing);
                is_last.then_some(ToChannel::Closed { request, closing: query.closing })
            }
            ToChannel::Got { get, queue, count, found: Some((offset, redelivered, message, ready)) } => {
                let found = Some((offset, redelivered, message, ready + query.total()));
                Some(ToChannel::Got { get, queue, count, found })
            }
            ToChannel::Got { found: None, .. } => self.get_next(&mut query, ctx),
            gone => Some(gone),
        };
        match answer {
            Some(answer) => ctx.reply(key, answer),
            None => drop(self.queries.insert(id, query)),
        }
    }

    /// All partitions have reported their counts. Returns the answer, unless a second round is needed.
    fn counted(&mut self, id: (ChannelKey, u64), query: &mut Query, ctx: &mut Context<'_>) -> Option<ToChannel> {
        let ((connection, channel), request) = id;
        let count = self.count();
        let refuse = |closing| Some(ToChannel::Closed { request, closing });
        match query.goal {
            Goal::Get(_) => {
                let last = self.last_get;
                query.messages.sort_unstable_by_key(|(partition, _)| Reverse((*partition <= last, *partition)));
                self.get_next(query, ctx)
            }
            Goal::Close { if_unused: true, .. } if query.consumers > 0 => refuse(Closing::InUse),
            Goal::Close { if_empty: true, .. } if query.total() > 0 => refuse(Closing::NotEmpty),
            Goal::Close { if_unused, if_empty } => {
                let close = Local::Close { connection, channel, request, if_unused, if_empty };
                (0..count).for_each(|partition| ctx.request(partition, close.clone()));
                query.awaited = count.into();
                None
            }
            Goal::Count | Goal::Barrier | Goal::Purge => {
                Some(ToChannel::Counted { request, ready: query.total(), consumers: query.consumers })
            }
        }
    }

    /// Sends a get to the next partition that had messages. Returns the answer if there is none.
    fn get_next(&mut self, query: &mut Query, ctx: &mut Context<'_>) -> Option<ToChannel> {
        let Goal::Get(key) = query.goal else { return None };
        let Some((partition, _)) = query.messages.pop() else {
            return Some(ToChannel::Got { get: key.number, queue: ctx.queue, count: None, found: None });
        };
        self.last_get = partition;
        query.awaited = 1;
        ctx.request(partition, Local::Get(key));
        None
    }
}
