//! Queues of a standby site. Each is a copy of a queue of the active site, and has its messages at the
//! same offsets. So two sets of offsets say all that the copy lacks, and the active site keeps nothing
//! for its standby.

use warren_queue::Rules;
use warren_ranges::RangeSet;
use warren_replication::message::{Message, SettleReason};
use warren_replication::replica::Replica;
use warren_replication::step::{Origin, Proposal, Terms};
use warren_replication::types::{Index, Offset, Process, RESTORES, RemoteQueue, Session};

use crate::leader::Log;
use crate::{dedup_keys, origin};

/// What is committed of a queue, as its leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The offset of the next message.
    pub next: u64,
    /// The offsets of the messages that are not settled.
    pub live: RangeSet,
    /// Where to read the log for the live messages from the requested offset on.
    pub entry: Index,
    /// At a standby site: the queue that this is a copy of, once it has had a message.
    pub source: Option<RemoteQueue>,
    /// Whether something is proposed and not committed yet.
    pub is_changing: bool,
}

impl Contents {
    /// `None` until the leader has committed the log that it inherited.
    pub(crate) fn of(replica: &Replica, from: u64) -> Option<Self> {
        let state = replica.queue_state();
        (state.applied().epoch == replica.last().epoch).then(|| Self {
            next: state.next_offset().0,
            live: state.live().clone(),
            entry: replica.locate(Offset(state.live().first_from(from).unwrap_or(from))),
            source: state.sessions().origins().find(|queue| !origin::is_publisher(queue)).copied(),
            is_changing: replica.has_uncommitted(),
        })
    }
}

/// What has happened to a queue of the active site. Applying it twice, or late, does no harm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// The queue there.
    pub source: RemoteQueue,
    /// Its first live messages from where the committed copy ended, by ascending offset.
    pub messages: Vec<(Offset, Message)>,
    /// Messages of the copy that are settled there.
    pub settled: RangeSet,
}

impl Update {
    /// Proposes what the copy lacks of it.
    pub(crate) fn propose(self, me: Process, rules: &Rules, log: &mut Log<'_>) {
        let Self { source, messages, settled } = self;
        log.propose(Proposal::SettleRanges { ranges: settled.iter().collect(), reason: SettleReason::Dropped });
        let session = Session { process: me, connection: RESTORES, channel: 0, opened: 0 };
        let end = log.replica.next_offset();
        // Sequences count from 1.
        let new = messages.into_iter().filter(|(offset, _)| *offset >= end);
        let new: Vec<(u64, Message)> = new.map(|(offset, message)| (offset.0 + 1, message)).collect();
        for run in new.chunk_by(|(before, _), (after, _)| before + 1 == *after) {
            let floor = run[0].0;
            let mut terms = Box::<Terms>::default();
            if dedup_keys::asks(rules) {
                dedup_keys::terms(rules, run, &mut terms);
            }
            // By these, a site that comes back after a takeover hands over only what the copy never had.
            terms.origins = run.iter().map(|&(sequence, _)| Some(Origin { queue: source, sequence, floor })).collect();
            log.propose(Proposal::SkipTo(Offset(floor - 1)));
            // Consumers of the active site may have had them.
            log.propose(Proposal::Watermark(Offset(floor - 1 + run.len() as u64)));
            log.propose(Proposal::Publish { session, floor, prev: 0, messages: run.to_vec(), terms: Some(terms) });
        }
    }
}

/// The terms for all other publishes. They would take the offsets of the active site's messages.
pub(crate) fn refusal() -> Box<Terms> {
    Box::new(Terms { room: Some((0, 0)), ..Terms::default() })
}
