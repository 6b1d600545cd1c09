//! The leader side of a queue or of a stream, behind one interface.

use warren_queue_messages::{ToEntry, ToLeader};
use warren_replication::queue_state::QueueState;
use warren_replication::step::Committed;
use warren_replication::types::{Boot, Clock, Confirm, Epoch, Moment, NodeId, Process, Session, SessionKind};

use crate::bodies::Budget;
use crate::cluster_view::ClusterView;
use crate::leader::{Leader, Log};
use crate::sleeper::Sleeper;
use crate::step::Totals;
use crate::stream::Stream;

/// What this process leads: a queue or a stream.
#[derive(Debug)]
pub(crate) enum Leading {
    Queue(Sleeper<Leader>),
    Stream(Box<Stream>),
}

impl Leading {
    pub(crate) fn epoch(&self) -> Epoch {
        match self {
            Self::Queue(leader) => leader.epoch,
            Self::Stream(stream) => stream.epoch,
        }
    }

    /// The next time at which something is due, if it is known.
    pub(crate) fn due_at(&self, clock: Clock) -> Option<Moment> {
        match self {
            Self::Queue(leader) => leader.due_at(clock),
            Self::Stream(stream) => stream.due_at(clock),
        }
    }

    pub(crate) fn totals(&self) -> &Totals {
        match self {
            Self::Queue(leader) => &leader.totals,
            Self::Stream(stream) => &stream.totals,
        }
    }

    pub(crate) fn wants_ticks(&self) -> bool {
        match self {
            Self::Queue(leader) => leader.wants_ticks(),
            Self::Stream(stream) => stream.wants_ticks(),
        }
    }

    /// Whether another node may lead already (§6.5), so that nothing that needs a lease may be
    /// sent.
    pub(crate) fn is_released(&self) -> bool {
        matches!(self, Self::Queue(leader) if leader.released)
    }

    /// Keeps a message that must not be sent without a lease.
    pub(crate) fn hold_back(&mut self, to: NodeId, message: ToEntry) {
        match self {
            Self::Queue(leader) => leader.hold_back(to, message),
            Self::Stream(stream) => stream.hold_back(to, message),
        }
    }

    /// Sends what was held back, now that there is a lease.
    pub(crate) fn release(&mut self, send: impl FnMut(NodeId, ToEntry)) {
        match self {
            Self::Queue(leader) => leader.release(send),
            Self::Stream(stream) => stream.release(send),
        }
    }

    /// Sends what was gathered for connected entry nodes. True if any of it needs the lease.
    pub(crate) fn flush(&mut self, cluster: &ClusterView<'_>, send: impl FnMut(Process, ToEntry)) -> bool {
        match self {
            Self::Queue(leader) => leader.flush(cluster, send),
            Self::Stream(stream) => stream.flush(cluster, send),
        }
    }

    /// A later boot of a node is registered.
    pub(crate) fn registered(&mut self, node: NodeId, boot: Boot) {
        match self {
            Self::Queue(leader) => leader.registered(node, boot),
            Self::Stream(stream) => stream.registered(),
        }
    }

    /// Some processes may have ended.
    pub(crate) fn look_for_gone(&mut self, cluster: &ClusterView<'_>) {
        match self {
            Self::Queue(leader) => leader.look_for_gone(cluster),
            Self::Stream(stream) => stream.look_for_gone(cluster),
        }
    }

    pub(crate) fn link_down(&mut self, node: NodeId) {
        match self {
            Self::Queue(leader) => leader.link_down(node),
            Self::Stream(stream) => stream.link_down(node),
        }
    }

    /// Handles a message that an entry node has sent to this epoch's leader.
    pub(crate) fn message(
        &mut self,
        from: Process,
        mut message: ToLeader,
        log: &mut Log<'_>,
        cluster: &ClusterView<'_>,
    ) {
        if matches!(message, ToLeader::Block(_)) && !matches!(self, Self::Queue(leader) if leader.accepts_blocks()) {
            message = message.unpacked();
        }
        // Entry nodes send bare messages until all nodes can read envelopes.
        if let ToLeader::Publish { session, messages, .. } = &mut message {
            cluster.settings.codec.seal(messages, session.kind != SessionKind::Client);
        }
        match self {
            Self::Queue(leader) => leader.message(from, message, log, cluster),
            Self::Stream(stream) => stream.message(from, message, log, cluster.settings),
        }
    }

    /// An entry is committed.
    pub(crate) fn committed(
        &mut self,
        committed: Committed,
        queue_state: &QueueState,
        budget: &mut Budget,
        cluster: &ClusterView<'_>,
    ) {
        match self {
            Self::Queue(leader) => leader.committed(committed, queue_state, budget, cluster),
            Self::Stream(stream) => stream.committed(committed, queue_state, budget, cluster.settings),
        }
    }

    /// Publishes that had been received before (§4.8).
    pub(crate) fn repeated(&mut self, session: Session, confirmed: Vec<Confirm>, refused: Vec<(u64, u64)>) {
        match self {
            Self::Queue(leader) => leader.repeated(session, confirmed, refused),
            Self::Stream(stream) => stream.repeated(session, confirmed, refused),
        }
    }

    /// An earlier publish of the session is missing (§4.8).
    pub(crate) fn again(&mut self, session: Session, from: u64) {
        match self {
            Self::Queue(leader) => leader.again(session, from),
            Self::Stream(stream) => stream.again(session, from),
        }
    }

    /// The epoch is over for this process. True if the mover has to be told.
    pub(crate) fn end(self, budget: &mut Budget) -> bool {
        match self {
            Self::Queue(leader) => leader.into_inner().end(budget),
            Self::Stream(stream) => {
                stream.end(budget);
                false
            }
        }
    }
}
