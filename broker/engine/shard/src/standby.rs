//! Queues of a standby site. Each is a copy of a queue of the active site, and has its messages at the same offsets.
//! Two sets of offsets therefore describe all that the copy lacks, and the active site keeps nothing for its standby.

use warren_message::{Message, RemoteQueue};
use warren_queue::{Capability, Rules};
use warren_ranges::RangeSet;
use warren_replication::exit::Exit;
use warren_replication::queue_state::QueueState;
use warren_replication::replica::{Replica, StoredLog};
use warren_replication::room::Room;
use warren_replication::saved_state::SavedState;
use warren_replication::step::{Proposal, Terms};
use warren_replication::stream_state::StreamState;
use warren_types::{Index, Offset, Position, Process, QueueId};

use crate::dedup_keys;
use crate::leader::{Log, copies};

/// The committed contents of a queue on its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The last committed entry.
    pub version: Position,
    /// The offset of the next message.
    pub next: u64,
    /// The offsets of the messages that are not settled.
    pub live: RangeSet,
    /// Where to read the log for the live messages from the requested offset on.
    pub entry: Index,
    /// The expected log, against which the entries are verified.
    pub log: StoredLog,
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
            version: state.applied(),
            next: state.next_offset().0,
            live: state.live().clone(),
            entry: replica.locate(Offset(state.live().first_from(from).unwrap_or(from))),
            log: replica.stored_log(),
            source: state.sessions().origins().find(|queue| !queue.is_session()).copied(),
            is_changing: replica.has_uncommitted(),
        })
    }
}

/// Selects the parts of a [`Snapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Query {
    /// The queue.
    pub queue: QueueId,
    /// The offset from which its messages are wanted.
    pub from: u64,
    /// Whether it is a stream whose [`StreamState`] is wanted.
    pub wants_stream_state: bool,
    /// If set, the [`SavedState`] is wanted unless it has this version.
    pub saved_version: Option<Position>,
}

/// A queue at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// Its messages.
    pub contents: Contents,
    /// A stream's producers and positions, if they were wanted.
    pub state: Option<StreamState>,
    /// The states of its messages and its deduplication keys, if they were wanted.
    pub saved: Option<SavedState>,
}

impl Snapshot {
    /// Adds the wanted parts of the queue's committed state to its contents.
    #[must_use]
    pub fn of(contents: Contents, state: &QueueState, query: Query) -> Self {
        let saved = query.saved_version.filter(|known| *known != contents.version).map(|_| SavedState::of(state));
        Self { contents, state: query.wants_stream_state.then(|| StreamState::of(state)), saved }
    }
}

/// The changes of a queue at the active site. Applying them twice, or late, is harmless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// The queue there.
    pub source: RemoteQueue,
    /// Its first live messages from where the committed copy ended, by ascending offset. Each has the time at which
    /// it was stored there, unless it is to count as stored now. Only messages with a time may be placeholders.
    pub messages: Vec<(Offset, Option<u64>, Message)>,
    /// Messages of the copy that are settled there.
    pub settled: RangeSet,
    /// A stream's state, if it differs from the copy's and `messages` are all that the copy lacks up to that moment.
    pub state: Option<StreamState>,
    /// The states of the messages and the deduplication keys, if `messages` are all that the copy lacks up to that
    /// moment.
    pub saved: Option<SavedState>,
}

impl Update {
    /// Proposes the changes that the copy lacks.
    pub(crate) fn propose(self, me: Process, rules: &Rules, log: &mut Log<'_>) {
        let Self { source, messages, settled, state, saved } = self;
        let end = log.replica.next_offset();
        let new = &messages[messages.partition_point(|(offset, ..)| *offset < end)..];
        for run in new.chunk_by(|(before, _, message), (after, ..)| before.0 + message.span() == after.0) {
            let first = run[0].0;
            log.propose(Proposal::SkipTo(first));
            // Consumers of the active site may have had them. In a stream, the watermark marks the end of the copy.
            log.propose(Proposal::Watermark(Offset(first.0 + run.iter().map(|(.., it)| it.span()).sum::<u64>())));
            let run = run.iter().map(|(offset, time, message)| (*offset, *time, message.clone())).collect();
            // The origins let a site that returns after a takeover hand over only the messages that the copy never had.
            copies::propose_run((me, source, None), run, rules, log);
        }
        // The records of a compacted stream may go only after those that supersede them.
        log.propose(Proposal::SettleRanges { ranges: settled.iter().collect(), exit: Exit::Obsolete });
        if let Some(saved) = saved.filter(|_| rules.supports(Capability::SavedState)) {
            for proposal in saved.replace(log.queue_state(), dedup_keys::max_keys(rules), log.clock.wall) {
                log.propose(proposal);
            }
        }
        let state = state.filter(|_| rules.supports(Capability::StreamState));
        for proposal in state.map(|state| state.replace(log.replica)).unwrap_or_default() {
            log.propose(proposal);
        }
    }
}

/// The terms for all other publishes. They would take the offsets of the active site's messages.
pub(crate) fn refusal() -> Box<Terms> {
    Box::new(Terms { room: Some(Room::default()), ..Terms::default() })
}
