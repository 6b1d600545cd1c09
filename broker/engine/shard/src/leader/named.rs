//! A leader's answers about named consumers and producers, and about the bounds of a stream (§4.10). Queues and
//! streams share this.
//!
//! Every request adds a record to the log and is answered when that is committed. The answer is therefore
//! current without a lease. The exception is [`NamedRequest::Unlogged`], whose sender has made sure of the leader.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Producer;
use warren_queue::{Capability, Kind, Rules};
use warren_queue_messages::{Expected, Import, NamedAnswer, NamedRequest, ProducerInfo, ToEntry, TransactionId};
use warren_replication::exit::Exit;
use warren_replication::keys::Key;
use warren_replication::notes::{Note, Notes};
use warren_replication::positions::{Author, Role, StoredPosition};
use warren_replication::producers::{MAX_TRANSACTIONS, ProducerState, Verdict};
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_replication::stream_state::StreamState;
use warren_types::{Index, NodeId, Offset, Process};

use crate::dedup_keys;
use crate::leader::stream::bounds;
use crate::leader::{Log, Outboxes, copies};

/// The longest name of a position, in bytes.
const MAX_NAME: usize = 512;
/// The limits on the metadata of one position, and of all positions of a queue, in bytes.
const MAX_METADATA: usize = 1 << 20;
const MAX_TOTAL_METADATA: usize = 64 << 20;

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
        let is_stream = matches!(rules.kind, Kind::Stream(_));
        let is_supported = match request {
            NamedRequest::StorePosition { .. } | NamedRequest::StorePositionAs { .. } => {
                rules.supports(Capability::StreamState) && !rules.standby
            }
            NamedRequest::Begin(_) | NamedRequest::Truncate(_) | NamedRequest::Restore(_) => {
                rules.supports(Capability::StreamState) && !rules.standby && is_stream
            }
            NamedRequest::RestoreKeys(_) => rules.supports(Capability::SavedState) && !rules.standby,
            NamedRequest::Import(_) => rules.supports(Capability::StreamImports) && !rules.standby && is_stream,
            _ => true,
        };
        if !is_supported {
            return outboxes.to(from).named.push(ToEntry::Named { request: number, answer: NamedAnswer::Unsupported });
        }
        let request = match request {
            NamedRequest::Unlogged(query) if is_log_current(log) => {
                let entry = self.pending.back().map_or(Index(0), |earlier| earlier.entry);
                self.pending.push_back(Pending { from, number, outcome: Outcome::Query(*query), entry, metadata: 0 });
                return self.committed(log.queue_state(), outboxes);
            }
            request => request,
        };
        let decided = |answer, note: Result<Note, NamedAnswer>| match note {
            Ok(note) => (Proposal::Note(note), Outcome::Decided(answer)),
            Err(refusal) => (Proposal::Flush, Outcome::Decided(refusal)),
        };
        let (proposal, outcome) = match request {
            NamedRequest::StorePosition { name, expected, position } => {
                decided(NamedAnswer::Stored, self.store((&name, Author::default()), expected, position, rules, log))
            }
            NamedRequest::StorePositionAs { name, expected, position, author } => {
                decided(NamedAnswer::Stored, self.store((&name, author), expected, position, rules, log))
            }
            NamedRequest::Begin(transaction) => decided(NamedAnswer::Verdict(Verdict::New), begin(transaction, log)),
            NamedRequest::Truncate(before) => (truncate(before, log.queue_state()), Outcome::Query(request)),
            NamedRequest::Restore(state) => (Proposal::Flush, Outcome::Decided(restore(&state, log))),
            NamedRequest::RestoreKeys(keys) => (restore_keys(keys, rules, log), Outcome::Decided(NamedAnswer::Stored)),
            NamedRequest::Import(import) => {
                let query = Import { source: import.source.clone(), ..Import::default() };
                copies::import(from, *import, rules, log);
                (Proposal::Flush, Outcome::Query(NamedRequest::Import(Box::new(query))))
            }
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
        (name, author): (&[u8], Author),
        expected: Expected,
        position: Option<(Offset, Bytes)>,
        rules: &Rules,
        log: &Log<'_>,
    ) -> Result<Note, NamedAnswer> {
        let newest = log.replica.newest_position(name);
        let visible = newest.filter(|it| author.role != Role::Group || it.author.role != Role::Reader);
        let author = newest.map_or(Some(author), |it| author.over(it.author)).ok_or(NamedAnswer::Protected)?;
        // The entry node may have learned of the format before this one.
        let author = if rules.supports(Capability::GroupPositions) { author } else { Author::default() };
        match expected {
            Expected::Absent if visible.is_some() => return Err(NamedAnswer::Conflict),
            Expected::Offset(offset) if visible.map(|it| it.offset) != Some(offset) => {
                return Err(NamedAnswer::Conflict);
            }
            _ => {}
        }
        let all = log.queue_state().notes().map(Notes::positions);
        let exceeds = |(_, metadata): &(Offset, Bytes)| {
            let (count, own, bytes) =
                all.map_or((0, 0, 0), |all| (all.iter().len(), all.created_by(author.user), all.metadata_bytes()));
            let grows = metadata.len() > newest.map_or(0, |it| it.metadata.len());
            metadata.len() > MAX_METADATA
                || newest.is_none() && count + own + 2 * self.pending.len() >= log.replica.table_limits().positions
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
            author,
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

/// Whether this epoch has committed an entry. Until then, the committed state may lack what a predecessor has confirmed.
fn is_log_current(log: &Log<'_>) -> bool {
    log.queue_state().applied().epoch == log.replica.last().epoch
}

fn begin(TransactionId { producer, epoch, number }: TransactionId, log: &Log<'_>) -> Result<Note, NamedAnswer> {
    let producers = log.replica.newest_producers().ok_or(NamedAnswer::Unsupported)?;
    let note = producers.begin(Producer::name_of(producer), epoch, number).map_err(NamedAnswer::Verdict)?;
    if producers.open_transactions() >= MAX_TRANSACTIONS { Err(NamedAnswer::LimitReached) } else { Ok(note) }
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
    if keys.is_empty() { Proposal::Flush } else { Proposal::Keys { keys, max_keys: dedup_keys::max_keys(rules) } }
}

fn truncate(before: Offset, state: &QueueState) -> Proposal {
    let removed = bounds(state).first.0..before.0;
    if removed.is_empty() || before > state.next_offset() {
        return Proposal::Flush;
    }
    Proposal::SettleRanges { ranges: vec![removed], exit: Exit::Purged }
}

fn answer(query: NamedRequest, state: &QueueState) -> NamedAnswer {
    let none = Notes::default();
    let notes = state.notes().unwrap_or(&none);
    let positions = notes.positions();
    let producers = notes.producers();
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
        NamedRequest::GroupPosition(name) => {
            let found = positions.get(&name).filter(|it| it.author.role != Role::Reader);
            NamedAnswer::Positions(found.cloned().map(|it| (name, it)).into_iter().collect())
        }
        NamedRequest::PositionTotals => NamedAnswer::PositionTotals {
            count: positions.iter().len() as u64,
            bytes: positions.metadata_bytes() as u64,
        },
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
        NamedRequest::Import(import) if !copies::is_copy_of(&import.source, producers, state.next_offset()) => {
            NamedAnswer::Conflict
        }
        NamedRequest::Bounds | NamedRequest::Truncate(_) | NamedRequest::Import(_) => {
            NamedAnswer::Bounds(bounds(state))
        }
        NamedRequest::Unlogged(query) => answer(*query, state),
        NamedRequest::StorePosition { .. }
        | NamedRequest::StorePositionAs { .. }
        | NamedRequest::Begin(_)
        | NamedRequest::Restore(_)
        | NamedRequest::RestoreKeys(_) => NamedAnswer::Unsupported,
    }
}
