//! A leader's answers about named consumers and producers, and about the bounds of a stream (§4.10). Queues and
//! streams share this.
//!
//! Every request adds a record to the log and is answered when that is committed. The answer is therefore
//! current without a lease.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Producer;
use warren_queue::{Kind, Rules};
use warren_queue_messages::{Expected, NamedAnswer, NamedRequest, ProducerInfo, ToEntry, TransactionId};
use warren_replication::keys::Key;
use warren_replication::message::SettleReason;
use warren_replication::notes::{Note, Notes};
use warren_replication::positions::StoredPosition;
use warren_replication::producers::{MAX_TRANSACTIONS, ProducerState, Verdict};
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_replication::stream_state::StreamState;
use warren_replication::types::{Index, NodeId, Offset, Process};

use crate::dedup_keys;
use crate::leader::Log;
use crate::outbox::Outboxes;
use crate::stream::bounds;

/// The most positions that a queue stores.
const MAX_POSITIONS: usize = 65_536;
/// The longest name of a position, in bytes.
const MAX_NAME: usize = 512;
/// The most metadata of one position, and of all positions of a queue, in bytes.
const MAX_METADATA: usize = 1 << 20;
const MAX_TOTAL_METADATA: usize = 64 << 20;
/// No transaction begins while a stream retains this many aborted ones.
const MAX_ABORTED: usize = 1 << 18;

#[derive(Debug, Serialize, Deserialize)]
struct Pending {
    from: Process,
    number: u64,
    outcome: Outcome,
    entry: Index,
    /// The bytes of metadata that it stores.
    metadata: usize,
}

#[derive(Debug, Serialize, Deserialize)]
enum Outcome {
    Decided(NamedAnswer),
    /// The answer is read from the committed state.
    Query(NamedRequest),
}

/// Requests whose entries are not committed yet. Entry nodes send each once per link, which bounds them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NamedRequests {
    pending: VecDeque<Pending>,
    metadata: usize,
}

impl NamedRequests {
    pub(crate) fn request(
        &mut self,
        (from, number, request): (Process, u64, NamedRequest),
        rules: &Rules,
        log: &mut Log<'_>,
        outboxes: &mut Outboxes,
    ) {
        let is_stream = matches!(rules.kind, Kind::Stream { .. });
        let is_supported = match request {
            NamedRequest::StorePosition { .. } => rules.format_3 && !rules.standby,
            NamedRequest::Begin(_) | NamedRequest::Truncate(_) | NamedRequest::Restore(_) => {
                rules.format_3 && !rules.standby && is_stream
            }
            NamedRequest::RestoreKeys(_) => rules.format_4 && !rules.standby,
            _ => true,
        };
        if !is_supported {
            return outboxes.to(from).named.push(ToEntry::Named { request: number, answer: NamedAnswer::Unsupported });
        }
        let decided = |answer, note: Result<Note, NamedAnswer>| match note {
            Ok(note) => (Proposal::Note(note), Outcome::Decided(answer)),
            Err(refusal) => (Proposal::Flush, Outcome::Decided(refusal)),
        };
        let (proposal, outcome) = match request {
            NamedRequest::StorePosition { name, expected, position } => {
                decided(NamedAnswer::Stored, self.store(&name, expected, position, log))
            }
            NamedRequest::Begin(transaction) => decided(NamedAnswer::Verdict(Verdict::New), begin(transaction, log)),
            NamedRequest::Truncate(before) => (truncate(before, log.queue_state()), Outcome::Query(request)),
            NamedRequest::Restore(state) => (Proposal::Flush, Outcome::Decided(restore(&state, log))),
            NamedRequest::RestoreKeys(keys) => (restore_keys(keys, rules, log), Outcome::Decided(NamedAnswer::Stored)),
            query => (Proposal::Flush, Outcome::Query(query)),
        };
        let metadata = match &proposal {
            Proposal::Note(Note::Position { position: Some(position), .. }) => position.metadata.len(),
            _ => 0,
        };
        self.metadata += metadata;
        self.pending.push_back(Pending { from, number, outcome, entry: log.propose(proposal), metadata });
    }

    fn store(
        &self,
        name: &[u8],
        expected: Expected,
        position: Option<(Offset, Bytes)>,
        log: &Log<'_>,
    ) -> Result<Note, NamedAnswer> {
        let newest = || log.replica.newest_position(name).map(|position| position.offset);
        match expected {
            Expected::Absent if newest().is_some() => return Err(NamedAnswer::Conflict),
            Expected::Offset(offset) if newest() != Some(offset) => return Err(NamedAnswer::Conflict),
            _ => {}
        }
        let all = log.queue_state().notes().map(Notes::positions);
        let exceeds = |(_, metadata): &(Offset, Bytes)| {
            let before = all.and_then(|all| all.get(name)).map(|position| position.metadata.len());
            let (count, bytes) = all.map_or((0, 0), |all| (all.iter().len(), all.metadata_bytes()));
            let grows = metadata.len() > before.unwrap_or(0);
            metadata.len() > MAX_METADATA
                || before.is_none() && count + self.pending.len() >= MAX_POSITIONS
                || grows && bytes + self.metadata + metadata.len() > MAX_TOTAL_METADATA
        };
        if name.len() > MAX_NAME || position.as_ref().is_some_and(exceeds) {
            return Err(NamedAnswer::LimitReached);
        }
        // Copied, because a slice would keep its whole buffer in memory.
        let stored = |(offset, metadata): (Offset, Bytes)| StoredPosition {
            offset,
            metadata: Bytes::copy_from_slice(&metadata),
            time: log.clock.wall,
        };
        Ok(Note::Position { name: Bytes::copy_from_slice(name), position: position.map(stored) })
    }

    /// Answers the requests whose entries are committed.
    pub(crate) fn committed(&mut self, state: &QueueState, outboxes: &mut Outboxes) {
        while let Some(pending) = self.pending.pop_front_if(|pending| pending.entry <= state.applied().index) {
            self.metadata -= pending.metadata;
            let answer = match pending.outcome {
                Outcome::Decided(answer) => answer,
                Outcome::Query(query) => answer(query, state),
            };
            outboxes.to(pending.from).named.push(ToEntry::Named { request: pending.number, answer });
        }
    }

    /// The link to this node broke, so it will repeat its requests.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.pending.retain(|pending| pending.from.node != node);
        self.metadata = self.pending.iter().map(|pending| pending.metadata).sum();
    }
}

fn begin(TransactionId { producer, epoch, number }: TransactionId, log: &Log<'_>) -> Result<Note, NamedAnswer> {
    let producers = log.replica.newest_producers().ok_or(NamedAnswer::Unsupported)?;
    let note = producers.begin(Producer::name_of(producer), epoch, number).map_err(NamedAnswer::Verdict)?;
    let aborted = log.queue_state().notes().map_or(0, Notes::aborted_transactions);
    let is_full = producers.open_transactions() >= MAX_TRANSACTIONS || aborted >= MAX_ABORTED;
    if is_full { Err(NamedAnswer::LimitReached) } else { Ok(note) }
}

fn restore(state: &[u8], log: &mut Log<'_>) -> NamedAnswer {
    let Ok(state) = StreamState::decode(state) else { return NamedAnswer::Unsupported };
    for proposal in state.restore(log.replica) {
        log.propose(proposal);
    }
    NamedAnswer::Stored
}

/// Adds the keys of a backup. The queue may be in use, so no key expires earlier than before.
fn restore_keys(mut keys: Vec<(Key, u64)>, rules: &Rules, log: &Log<'_>) -> Proposal {
    keys.retain(|(key, until)| *until > log.queue_state().keys().until(*key).max(log.clock.wall));
    if keys.is_empty() { Proposal::Flush } else { Proposal::Keys { keys, most: dedup_keys::most(rules) } }
}

fn truncate(before: Offset, state: &QueueState) -> Proposal {
    let removed = bounds(state).first.0..before.0;
    if removed.is_empty() || before > state.next_offset() {
        return Proposal::Flush;
    }
    Proposal::SettleRanges { ranges: vec![removed], reason: SettleReason::Purged }
}

fn answer(query: NamedRequest, state: &QueueState) -> NamedAnswer {
    let none = Notes::default();
    let notes = state.notes().unwrap_or(&none);
    let (positions, producers) = (notes.positions(), notes.producers());
    let info = |(name, state): (&Bytes, &ProducerState)| ProducerInfo {
        name: name.clone(),
        epoch: state.epoch,
        last_sequence: state.last_sequence(),
        open_transaction: state.open.map(|open| open.number),
        open_since: state.open_since(),
    };
    match query {
        NamedRequest::Position(name) => {
            NamedAnswer::Positions(positions.get(&name).cloned().map(|it| (name, it)).into_iter().collect())
        }
        NamedRequest::Positions(prefix) => NamedAnswer::Positions(
            positions.with_prefix(&prefix).map(|(name, it)| (name.clone(), it.clone())).collect(),
        ),
        NamedRequest::Producers(Some(name)) => {
            NamedAnswer::Producers(producers.get(&name).map(|state| info((&name, state))).into_iter().collect())
        }
        NamedRequest::Producers(None) => NamedAnswer::Producers(producers.iter().map(info).collect()),
        NamedRequest::Judge { producer, span, part } => {
            NamedAnswer::Verdict(producers.judge(&producer, span.max(1).into(), part))
        }
        NamedRequest::Bounds | NamedRequest::Truncate(_) => NamedAnswer::Bounds(bounds(state)),
        NamedRequest::StorePosition { .. }
        | NamedRequest::Begin(_)
        | NamedRequest::Restore(_)
        | NamedRequest::RestoreKeys(_) => NamedAnswer::Unsupported,
    }
}
