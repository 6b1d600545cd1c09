//! A leader's answers about named consumers and producers (§4.10). Queues and streams share this.
//!
//! Every request adds a record to the log and is answered when that is committed. The answer is therefore
//! current without a lease.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_queue::Rules;
use warren_queue_messages::{NamedAnswer, NamedRequest, ToEntry};
use warren_replication::notes::Note;
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_replication::types::{Index, NodeId, Process};

use crate::leader::Log;
use crate::outbox::Outboxes;

/// The most positions that a queue stores.
const MAX_POSITIONS: usize = 65_536;
/// The longest name of a position, in bytes.
const MAX_NAME: usize = 512;

#[derive(Debug, Serialize, Deserialize)]
struct Pending {
    from: Process,
    number: u64,
    request: NamedRequest,
    entry: Index,
}

/// Requests whose entries are not committed yet. Entry nodes send each once per link, which bounds them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NamedRequests(VecDeque<Pending>);

impl NamedRequests {
    pub(crate) fn request(
        &mut self,
        (from, number, request): (Process, u64, NamedRequest),
        rules: &Rules,
        log: &mut Log<'_>,
        outboxes: &mut Outboxes,
    ) {
        let proposal = match &request {
            NamedRequest::StorePosition(name, offset) => {
                let positions = log.queue_state().notes().map(|notes| notes.positions());
                let is_new = offset.is_some() && positions.is_none_or(|positions| !positions.contains_key(name));
                let is_full = positions.map_or(0, |positions| positions.len()) + self.0.len() >= MAX_POSITIONS;
                if !rules.format_3 || rules.standby || name.len() > MAX_NAME || is_new && is_full {
                    let answer = NamedAnswer::Refused;
                    return outboxes.to(from).named.push(ToEntry::Named { request: number, answer });
                }
                // Copied, because a slice would keep its whole buffer in memory.
                Proposal::Note(Note::Position { name: Bytes::copy_from_slice(name), offset: *offset })
            }
            NamedRequest::Position(_) | NamedRequest::Producer(_) => Proposal::Flush,
        };
        self.0.push_back(Pending { from, number, request, entry: log.propose(proposal) });
    }

    /// Answers the requests whose entries are committed.
    pub(crate) fn committed(&mut self, state: &QueueState, outboxes: &mut Outboxes) {
        while let Some(pending) = self.0.pop_front_if(|pending| pending.entry <= state.applied().index) {
            let found = match &pending.request {
                NamedRequest::StorePosition(..) => Some(NamedAnswer::Stored),
                NamedRequest::Position(name) => {
                    state.notes().and_then(|notes| notes.positions().get(name)).copied().map(NamedAnswer::Position)
                }
                NamedRequest::Producer(name) => {
                    let producer = state.notes().and_then(|notes| notes.producers().get(name));
                    producer.map(|it| NamedAnswer::Producer { epoch: it.epoch, last_sequence: it.last_sequence() })
                }
            };
            let answer = found.unwrap_or(NamedAnswer::Unknown);
            outboxes.to(pending.from).named.push(ToEntry::Named { request: pending.number, answer });
        }
    }

    /// The link to this node broke, so it will repeat its requests.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.0.retain(|pending| pending.from.node != node);
    }
}
