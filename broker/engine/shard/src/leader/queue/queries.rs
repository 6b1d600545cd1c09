//! Requests of entry nodes that wait for an answer: gets, purges, counts, barriers and deletions.
//!
//! A query must observe its client's earlier returns and publishes, so it waits until those of its process are
//! committed. If other messages are ready, a get waits only for the returns and for the publishes of its own channel.
//! Settled messages disappear immediately, so no query waits for settles. With message groups, however, a settle counts
//! as a return, because it unblocks the next message.
//!
//! A *barrier* is a count that does not use the queue. An entry node sends one after it cancels a consumer or closes a
//! channel, and replies to its client only after the answer. By then the requeues, the deliveries to the remaining
//! consumers and the length limits have taken effect on all nodes. Publishes and deliveries never wait for a barrier.
//!
//! While the queue is being deleted, only requests to close it are answered. The others fail with the deletion, so an
//! auto-delete queue is gone before its last consumer's cancel is confirmed.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use warren_queue_messages::{ConsumerKey, ToEntry};
use warren_ranges::RangeSet;
use warren_types::{Index, Moment, Process, Session};

use crate::leader::Outboxes;

/// A process, its connection and its channel.
type Channel = (Process, u64, u16);

/// A request that waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Query {
    Get(ConsumerKey),
    /// The request's number, echoed in the answer.
    Purge(u64),
    /// The request's number, echoed in the answer.
    Count(u64),
    Close(Close),
}

/// A request to close the queue for its deletion, if these conditions hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Close {
    /// Echoed in the answer.
    pub(super) request: u64,
    pub(super) if_unused: bool,
    pub(super) if_empty: bool,
    pub(super) received_at: Moment,
}

/// A query that waits until entry `until` is committed.
#[derive(Debug, Serialize, Deserialize)]
struct Pending {
    from: Process,
    query: Query,
    until: Index,
}

#[derive(Debug, Serialize, Deserialize)]
struct Purge {
    from: Process,
    request: u64,
    messages: u64,
    /// Messages whose settle is not committed yet.
    unsettled: RangeSet,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Queries {
    committed: Index,
    /// For each process, the last uncommitted entry that holds returns of it.
    returns: BTreeMap<Process, Index>,
    /// For each channel, the last uncommitted entry that holds publishes of it.
    publishes: BTreeMap<Channel, Index>,
    /// The last entry that notes a use of the queue or a purge. An answer implies that both are durable.
    noted: Index,
    /// Queries that are not due yet. Entry nodes send each open request only once, which bounds them.
    pending: VecDeque<Pending>,
    /// Gets that may be served.
    gets: VecDeque<ConsumerKey>,
    /// Purges whose settles are not all committed yet.
    purges: VecDeque<Purge>,
}

impl Queries {
    /// Whether any query is unanswered, apart from purges that wait for their commit.
    pub(super) fn is_waiting(&self) -> bool {
        !self.gets.is_empty() || !self.pending.is_empty()
    }

    /// Frees the memory that only a busy queue needs.
    pub(super) fn shrink(&mut self) {
        self.pending.shrink_to_fit();
        if self.publishes.is_empty() {
            self.publishes = BTreeMap::new();
        }
    }

    /// Returns of this process are in this entry.
    pub(super) fn returning(&mut self, by: Process, entry: Index) {
        self.returns.insert(by, entry);
    }

    /// A note that answers depend on is in this entry.
    pub(super) fn noting(&mut self, entry: Index) {
        self.noted = entry;
    }

    /// Publishes of this session are in this entry.
    pub(super) fn publishing(&mut self, by: Session, entry: Index) {
        self.publishes.insert((by.process, by.connection, by.channel), entry);
    }

    /// Whether publishes of this session's channel are not committed yet.
    pub(super) fn is_publishing(&self, by: &Session) -> bool {
        let last = self.publishes.get(&(by.process, by.connection, by.channel));
        last.is_some_and(|entry| *entry > self.committed)
    }

    /// Everything up to this entry is committed.
    pub(super) fn committed(&mut self, index: Index) {
        self.committed = index;
        self.returns.retain(|_, entry| *entry > index);
        self.publishes.retain(|_, entry| *entry > index);
    }

    /// All proposals so far are in entries up to `last`. A proposal that was expected in a later entry was a duplicate.
    pub(super) fn sealed(&mut self, last: Index) {
        let entries = self.returns.values_mut().chain(self.publishes.values_mut()).chain([&mut self.noted]);
        for entry in entries.chain(self.pending.iter_mut().map(|pending| &mut pending.until)) {
            *entry = last.min(*entry);
        }
    }

    /// Keeps a query until it is due. `is_empty` means that no message is ready.
    pub(super) fn push(&mut self, from: Process, query: Query, is_empty: bool) {
        let publishes = match query {
            Query::Get(key) if !is_empty => self.publishes.get(&(from, key.connection, key.channel)).copied(),
            _ => self.publishes.range((from, 0, 0)..=(from, u64::MAX, u16::MAX)).map(|(_, entry)| *entry).max(),
        };
        let until = self.returns.get(&from).copied().max(publishes).unwrap_or_default().max(self.noted);
        self.pending.push_back(Pending { from, query, until });
    }

    /// Removes and returns the queries that are due, in order. While the queue `is_deleting`, only closes are due.
    pub(super) fn due(&mut self, is_deleting: bool) -> Vec<(Process, Query)> {
        let mut due = Vec::new();
        self.pending.retain(|pending| {
            let waits = pending.until > self.committed || is_deleting && !matches!(pending.query, Query::Close(_));
            if !waits {
                due.push((pending.from, pending.query));
            }
            waits
        });
        due
    }

    /// Drops the queries of these processes, which no longer wait for answers.
    pub(super) fn forget(&mut self, is_affected: impl Fn(Process) -> bool) {
        self.pending.retain(|pending| !is_affected(pending.from));
        self.gets.retain(|key| !is_affected(key.process));
        self.purges.retain(|purge| !is_affected(purge.from));
    }

    pub(super) fn get(&mut self, key: ConsumerKey) {
        if !self.gets.contains(&key) {
            self.gets.push_back(key);
        }
    }

    /// Whether there are gets, due or not.
    pub(super) fn has_gets(&self) -> bool {
        !self.gets.is_empty() || self.pending.iter().any(|pending| matches!(pending.query, Query::Get(_)))
    }

    /// Whether a purge, a count or a close is pending.
    pub(super) fn has_non_gets(&self) -> bool {
        self.pending.iter().any(|pending| !matches!(pending.query, Query::Get(_)))
    }

    /// The processes that have gets, due or not.
    pub(super) fn getters(&self) -> impl Iterator<Item = Process> {
        let pending = self.pending.iter().filter(|pending| matches!(pending.query, Query::Get(_)));
        self.gets.iter().map(|key| key.process).chain(pending.map(|pending| pending.from))
    }

    /// The get to serve next.
    pub(super) fn first_get(&self) -> Option<ConsumerKey> {
        self.gets.front().copied()
    }

    pub(super) fn pop_get(&mut self) {
        self.gets.pop_front();
    }

    pub(super) fn is_purging(&self, from: Process, request: u64) -> bool {
        self.purges.iter().any(|purge| purge.from == from && purge.request == request)
    }

    /// Starts a purge of this many messages, which is answered when the `unsettled` ones are settled.
    pub(super) fn purge(&mut self, from: Process, request: u64, messages: u64, unsettled: RangeSet) {
        self.purges.push_back(Purge { from, request, messages, unsettled });
    }

    /// A message without a holder is settled.
    pub(super) fn settled(&mut self, offset: u64) {
        for purge in &mut self.purges {
            if purge.unsettled.remove_one(offset) {
                break;
            }
        }
    }

    /// Answers the purges whose messages are all settled, in order.
    pub(super) fn answer_purges(&mut self, outboxes: &mut Outboxes) {
        while let Some(Purge { from, request, messages, .. }) = self.purges.pop_front_if(|it| it.unsettled.is_empty()) {
            outboxes.to(from).answers.push(ToEntry::Purged { request, messages });
        }
    }
}
