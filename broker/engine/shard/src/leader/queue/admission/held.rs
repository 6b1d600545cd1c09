//! Publishes that the leader cannot decide on yet. Until the other nodes have claimed their messages, a new leader does
//! not know which are ready. It could refuse a publish, or take it for a duplicate, where its predecessor would not
//! (§6.10).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue_messages::ToLeader;
use warren_types::{Session, SessionKind, mutate};

use super::{Admission, Context};
use crate::leader::queue::{Shared, Stage};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct HeldPublishes {
    /// The publishes, and the ends of sessions that follow them.
    messages: Vec<ToLeader>,
    /// The sessions that have publishes here and no end after them.
    sessions: BTreeSet<Session>,
    bytes: usize,
}

pub(super) fn can_decide_all(shared: &Shared) -> bool {
    shared.stage == Stage::Serving && !(shared.rules.releases_keys() && shared.intake.has_more())
}

impl Admission {
    pub(crate) fn is_holding(&self) -> bool {
        !self.held.messages.is_empty()
    }

    fn can_decide(&self, session: &Session, messages: &[(u64, Message)], cx: &Context<'_, '_>) -> bool {
        if can_decide_all(cx.shared) {
            return true;
        }
        let rules = &cx.shared.rules;
        // A restored message must not be delivered before its notes are applied.
        if rules.releases_keys() || session.kind == SessionKind::Restore {
            return false;
        }
        mutate!(RefuseEarly: return true);
        self.uncommitted.certainly_fit(messages, rules, cx.log)
    }

    /// Returns the message if it can be handled now, and holds it otherwise. Publishes beyond
    /// [`crate::Settings::early_bytes`] are dropped, and their entry nodes send them again.
    pub(super) fn hold(&mut self, message: ToLeader, cx: &Context<'_, '_>) -> Option<ToLeader> {
        match &message {
            ToLeader::Publish { session, messages, .. }
                if !self.is_holding() && self.can_decide(session, messages, cx) =>
            {
                return Some(message);
            }
            ToLeader::Publish { .. } if self.held.bytes >= cx.settings.early_bytes => return None,
            ToLeader::Publish { session, messages, .. } => {
                warren_types::rare::reached("leader-holds-publish");
                self.held.sessions.insert(*session);
                self.held.bytes += messages.iter().map(|(_, it)| size_of::<Message>() + it.weight()).sum::<usize>();
            }
            // If a session ended before its held publishes, they would not be recognized as repeated.
            ToLeader::EndSession { session } if self.held.sessions.remove(session) => {}
            _ => return Some(message),
        }
        self.held.messages.push(message);
        None
    }

    /// Handles the held publishes, if that has become possible.
    pub(crate) fn resume_held(&mut self, cx: &mut Context<'_, '_>) {
        if self.is_holding() && can_decide_all(cx.shared) {
            std::mem::take(&mut self.held).messages.into_iter().for_each(|message| self.accept(message, cx));
        }
    }
}
