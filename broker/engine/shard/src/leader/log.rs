//! A leader's access to the log during a turn.

use warren_replication::queue_state::QueueState;
use warren_replication::replica::Replica;
use warren_replication::step::{Action, Proposal};
use warren_types::{Clock, Index, Session};

/// The replica whose log the leader writes.
pub(crate) struct Log<'a> {
    pub(crate) clock: Clock,
    pub(crate) replica: &'a mut Replica,
    pub(crate) actions: &'a mut Vec<Action>,
}

impl Log<'_> {
    /// Adds a proposal to the log. Returns the index of the entry that will hold it.
    pub(crate) fn propose(&mut self, proposal: Proposal) -> Index {
        let before = self.replica.last();
        self.replica.propose(self.clock, proposal, self.actions);
        let last = self.replica.last();
        // If the proposal has filled the entry, that is sealed already.
        if last == before { last.index.next() } else { last.index }
    }

    /// Ends a session, if the log has it.
    pub(crate) fn end_session(&mut self, session: Session) {
        if self.queue_state().sessions().get(&session).is_some() {
            self.propose(Proposal::EndSession(session));
        }
    }

    /// The time against which deadlines pass, in milliseconds since 1970. It ignores the log's timestamps, which a wrong
    /// clock may have written (§6.12).
    pub(crate) fn time(&self) -> u64 {
        self.clock.wall
    }

    pub(crate) fn queue_state(&self) -> &QueueState {
        self.replica.queue_state()
    }
}
