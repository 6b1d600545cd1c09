//! Queues of a standby site. Each is a copy of a queue of the active site, and has its messages at the
//! same offsets. So two sets of offsets say all that the copy lacks, and the active site keeps nothing
//! for its standby.

use warren_message::{BareFormat, Message, Origin, RemoteQueue, Sender};
use warren_queue::Rules;
use warren_ranges::RangeSet;
use warren_replication::message::SettleReason;
use warren_replication::replica::{Replica, StoredLog};
use warren_replication::step::{Proposal, Terms};
use warren_replication::stream_state::StreamState;
use warren_replication::types::{Index, Offset, Process, Session, SessionKind};

use crate::dedup_keys;
use crate::leader::Log;

/// What is committed of a queue, as its leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The offset of the next message.
    pub next: u64,
    /// The offsets of the messages that are not settled.
    pub live: RangeSet,
    /// Where to read the log for the live messages from the requested offset on.
    pub entry: Index,
    /// What to verify the entries against.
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
            next: state.next_offset().0,
            live: state.live().clone(),
            entry: replica.locate(Offset(state.live().first_from(from).unwrap_or(from))),
            log: replica.stored_log(),
            source: state.sessions().origins().find(|queue| !queue.is_session()).copied(),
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
    /// A stream's state, if it differs from the copy's and `messages` are all that the copy lacks up to that moment.
    pub state: Option<StreamState>,
}

impl Update {
    /// Proposes what the copy lacks of it.
    pub(crate) fn propose(self, me: Process, rules: &Rules, bare: &BareFormat, log: &mut Log<'_>) {
        let Self { source, messages, settled, state } = self;
        log.propose(Proposal::SettleRanges { ranges: settled.iter().collect(), reason: SettleReason::Dropped });
        let session = Session { kind: SessionKind::Restore, ..Session::new(me, 0, 0, 0) };
        let end = log.replica.next_offset();
        // Sequences count from 1.
        let new = messages.into_iter().filter(|(offset, _)| *offset >= end);
        let sealed = |message: Message| match message.envelope.is_missing() {
            true => Message { envelope: bare.envelope_of(&message).encode(), ..message },
            false => message,
        };
        let new: Vec<(u64, Message)> = new.map(|(offset, message)| (offset.0 + 1, sealed(message))).collect();
        for run in new.chunk_by(|(before, message), (after, _)| before + message.span() == *after) {
            let floor = run[0].0;
            let mut terms = Box::<Terms>::default();
            if dedup_keys::asks(rules) {
                dedup_keys::terms(rules, bare, run, &mut terms);
            }
            // By these, a site that comes back after a takeover hands over only what the copy never had.
            let sender = |sequence| Sender { origin: Some(Origin { queue: source, sequence, floor }), producer: None };
            terms.senders = run.iter().map(|(sequence, _)| sender(*sequence)).collect();
            log.propose(Proposal::SkipTo(Offset(floor - 1)));
            // Consumers of the active site may have had them.
            log.propose(Proposal::Watermark(Offset(
                floor - 1 + run.iter().map(|(_, message)| message.span()).sum::<u64>(),
            )));
            log.propose(Proposal::Publish { session, floor, prev: 0, messages: run.to_vec(), terms: Some(terms) });
        }
        let state = state.filter(|_| rules.format_3);
        for proposal in state.map(|state| state.replace(log.replica)).unwrap_or_default() {
            log.propose(proposal);
        }
    }
}

/// The terms for all other publishes. They would take the offsets of the active site's messages.
pub(crate) fn refusal() -> Box<Terms> {
    Box::new(Terms { room: Some((0, 0)), ..Terms::default() })
}
