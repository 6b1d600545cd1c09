//! Requests of this node's channels that a leader answers once: purges, counts, barriers, conditional
//! deletions, fetches and requests about names. Each is kept until its answer, and repeated to the next leader.

use serde::{Deserialize, Serialize};
use warren_queue_messages::{Fetch, NamedRequest, ONLY_WAITS, ToLeader};
use warren_types::Moment;

use super::{QueueClient, Replies};
use crate::step::ToChannel;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Query {
    pub(super) connection: u64,
    pub(super) channel: u16,
    pub(super) request: u64,
    pub(super) kind: QueryKind,
    /// The value of [`QueueClient::undeliverable`] when the query was sent.
    undeliverable: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum QueryKind {
    Purge,
    Count,
    Barrier,
    Close { if_unused: bool, if_empty: bool },
    Named(Box<NamedRequest>),
    Fetch(Fetch),
}

impl QueryKind {
    /// The message for the leader, with this node's number for the query.
    pub(super) fn message(&self, request: u64) -> ToLeader {
        match *self {
            Self::Purge => ToLeader::Purge { request },
            Self::Count | Self::Barrier => ToLeader::Count { request },
            Self::Close { if_unused, if_empty } => ToLeader::Close { request, if_unused, if_empty },
            Self::Named(ref named) => ToLeader::Named { request, named: named.clone() },
            Self::Fetch(ref fetch) => ToLeader::Fetch { request, fetch: Some(fetch.clone()) },
        }
    }
}

impl QueueClient {
    pub(super) fn ask(&mut self, now: Moment, (connection, channel, request): (u64, u16, u64), kind: QueryKind) {
        // Leaders recognize a repeated purge by its number, which therefore must not restart when an idle
        // client side is dropped.
        self.last_query = (self.last_query + 1).max(now.0 << 10);
        let number = self.last_query | if kind == QueryKind::Barrier { ONLY_WAITS } else { 0 };
        self.send_query(number, Query { connection, channel, request, kind, undeliverable: self.undeliverable });
    }

    pub(super) fn send_query(&mut self, number: u64, query: Query) {
        self.send(query.kind.message(number));
        self.channels.of((query.connection, query.channel)).queries.insert(number);
        self.queries.insert(number, query);
    }

    /// Drops a request that its channel no longer awaits.
    pub(super) fn withdraw(&mut self, channel: (u64, u16), request: u64) {
        let is_it = |number: &u64| self.queries.get(number).is_some_and(|query| query.request == request);
        let number = self.channels.of(channel).queries.iter().copied().find(is_it);
        self.channels.end(channel, |channel| number.iter().for_each(|number| _ = channel.queries.remove(number)));
        number.into_iter().for_each(|number| self.drop_query(number));
    }

    /// Drops a query. The leader is notified if it would otherwise keep waiting for messages.
    pub(super) fn drop_query(&mut self, number: u64) {
        if let Some(Query { kind: QueryKind::Fetch(_), .. }) = self.queries.remove(&number) {
            self.send(ToLeader::Fetch { request: number, fetch: None });
        }
    }

    /// Passes the answer on to the channel that asked.
    pub(super) fn reply(&mut self, number: u64, replies: &mut Replies, event: impl FnOnce(u64) -> ToChannel) {
        let Some(query) = self.queries.remove(&number) else { return };
        let Query { connection, channel, request, .. } = query;
        self.channels.end((connection, channel), |channel| _ = channel.queries.remove(&number));
        // A delivery was returned since and may not have arrived yet, so the barrier is repeated after it.
        if query.kind == QueryKind::Barrier && query.undeliverable != self.undeliverable {
            // The numbers have begun, so they need no time.
            return self.ask(Moment::default(), (connection, channel, request), QueryKind::Barrier);
        }
        self.just_answered.push((number, query));
        replies.push((connection, channel, event(request)));
    }
}
