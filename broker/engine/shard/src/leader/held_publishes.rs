//! Publishes that wait because the leader cannot decide on them yet. A new leader does not know which
//! messages are ready before the other nodes have claimed theirs, and would refuse a publish or take it
//! for a duplicate although its predecessor would not (§6.10).

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue_messages::ToLeader;
use warren_replication::mutation::{self, Mutation};
use warren_replication::types::{Process, Session, SessionKind};

use super::{Leader, Log};
use crate::cluster_view::ClusterView;

/// The publishes, and the ends of sessions behind them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct HeldPublishes {
    messages: VecDeque<(Process, ToLeader)>,
    /// The sessions that have publishes here and no end behind them.
    sessions: BTreeSet<Session>,
    bytes: usize,
}

impl HeldPublishes {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

impl Leader {
    pub(super) fn can_decide_all(&self) -> bool {
        self.has_served && !(self.rules.releases_keys && self.intake.has_more())
    }

    fn can_decide(&self, session: &Session, messages: &[(u64, Message)], log: &Log<'_>) -> bool {
        // A restored message must not be delivered before its notes are applied.
        self.can_decide_all()
            || !self.rules.releases_keys
                && session.kind != SessionKind::Restore
                && (self.certainly_fit(messages, log) || mutation::on(Mutation::RefuseEarly))
    }

    /// Returns the message if it can be handled now, and holds it back otherwise. Publishes beyond
    /// `limit` bytes are dropped, and their entry nodes send them again.
    pub(super) fn hold_publish(
        &mut self,
        from: Process,
        message: ToLeader,
        log: &Log<'_>,
        limit: usize,
    ) -> Option<ToLeader> {
        let is_first = self.held_publishes.is_empty();
        match &message {
            ToLeader::Publish { session, messages, .. } if is_first && self.can_decide(session, messages, log) => {
                return Some(message);
            }
            ToLeader::Publish { .. } if self.held_publishes.bytes >= limit => return None,
            ToLeader::Publish { session, messages, .. } => {
                self.held_publishes.sessions.insert(*session);
                self.held_publishes.bytes +=
                    messages.iter().map(|(_, message)| size_of::<Message>() + message.weight()).sum::<usize>();
            }
            // A session that ends before its held publishes would not recognize them as repeated.
            ToLeader::EndSession { session } if self.held_publishes.sessions.remove(session) => {}
            _ => return Some(message),
        }
        self.held_publishes.messages.push_back((from, message));
        None
    }

    /// Handles the held publishes as soon as that is possible.
    pub(super) fn resume_publishes(&mut self, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        if !self.held_publishes.is_empty() && self.can_decide_all() {
            for (from, message) in std::mem::take(&mut self.held_publishes).messages {
                self.message(from, message, log, cluster);
            }
        }
    }
}
