//! The leader side of a [`queue`] or a [`stream`] behind one interface, and the code that both use.

mod common;
pub(crate) mod copies;
mod drains;
mod exemption;
mod log;
mod moves;
mod named;
mod outbox;
pub(crate) mod queue;
mod senders;
pub(crate) mod stream;

use warren_message::Message;
use warren_queue_messages::{ToEntry, ToLeader};
use warren_replication::queue_state::QueueState;
use warren_replication::step::Committed;
use warren_types::{Boot, Clock, NodeId, Process};

use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::formats;
use crate::sleeper::Sleeper;
use crate::wakeup::Wakeup;
pub(crate) use common::{Common, Disconnect};
pub(crate) use log::Log;
pub(crate) use outbox::Outboxes;
use queue::Leader;
pub(crate) use senders::{Senders, with_senders};
use stream::Stream;

#[derive(Debug)]
pub(crate) enum LeaderSide {
    Queue(Sleeper<Leader>),
    Stream(Box<Stream>),
}

impl LeaderSide {
    pub(crate) fn common(&self) -> &Common {
        match self {
            Self::Queue(leader) => leader.common(),
            Self::Stream(stream) => &stream.common,
        }
    }

    pub(crate) fn common_mut(&mut self) -> &mut Common {
        match self {
            Self::Queue(leader) => leader.common_mut(),
            Self::Stream(stream) => &mut stream.common,
        }
    }

    pub(crate) fn wakeup(&self, clock: Clock) -> Wakeup {
        self.common().wakeup().min(match self {
            Self::Queue(leader) => leader.wakeup(clock),
            Self::Stream(stream) => stream.wakeup(clock),
        })
    }

    /// Whether it keeps bodies that can be evicted.
    pub(crate) fn has_cache(&self) -> bool {
        match self {
            Self::Queue(leader) => leader.has_cache(),
            Self::Stream(stream) => stream.has_cache(),
        }
    }

    /// Whether another node may lead already (§6.5), so that nothing that needs a lease may be sent.
    pub(crate) fn is_released(&self) -> bool {
        matches!(self, Self::Queue(leader) if leader.is_released())
    }

    /// Sends the messages that were held back, now that the node has a lease.
    pub(crate) fn send_held_back(&mut self, mut send: impl FnMut(NodeId, ToEntry)) {
        match self {
            Self::Queue(leader) => leader.send_held_back(send),
            Self::Stream(stream) => stream.common.held_back.drain(..).for_each(|(to, message)| send(to, message)),
        }
    }

    /// The catalog has registered a later boot of a node, so its earlier processes have exited.
    pub(crate) fn registered(&mut self, node: NodeId, boot: Boot) {
        self.common_mut().sessions_checked_at = None;
        if let Self::Queue(leader) = self {
            leader.registered(node, boot);
        }
    }

    pub(crate) fn disconnected(&mut self, disconnect: Disconnect<'_>) {
        self.common_mut().disconnected(disconnect);
        match self {
            Self::Queue(leader) => leader.disconnected(disconnect),
            Self::Stream(stream) => stream.disconnected(disconnect),
        }
    }

    /// Handles a message that an entry node has sent to this epoch's leader.
    pub(crate) fn message(&mut self, from: Process, mut message: ToLeader, log: &mut Log<'_>, cluster: &Cluster) {
        if matches!(message, ToLeader::Block(_)) && !matches!(self, Self::Queue(leader) if leader.accepts_blocks()) {
            message = message.unpacked();
        }
        formats::from_entry_node(&mut message, cluster.settings.codec);
        match self {
            Self::Queue(leader) => leader.message(from, message, log, cluster),
            Self::Stream(stream) => stream.message(from, message, log, &cluster.settings),
        }
    }

    /// Applies a committed entry.
    pub(crate) fn committed(
        &mut self,
        mut committed: Committed,
        state: &QueueState,
        budget: &mut Budget,
        cluster: &Cluster,
    ) {
        formats::from_log(&mut committed.entry, cluster.settings.codec);
        self.common_mut().committed(&mut committed, state);
        match self {
            Self::Queue(leader) => leader.committed(committed, state, budget, cluster),
            Self::Stream(stream) => stream.committed(committed, state, budget, &cluster.settings),
        }
    }

    /// Ends the epoch for this process. Returns whether the mover has to be notified.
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

/// A message's size in delivery windows, in bytes.
pub(crate) fn weight(message: &Message) -> u32 {
    u32::try_from(message.weight()).unwrap_or(u32::MAX)
}
