//! Accepts, refuses or holds publishes. Accepted publishes become proposals, whose commit confirms them.
//!
//! A publish passes `commands` and `held`, which may delay it, and is then proposed with the conditions from `terms`.
//! The replica applies those together with its check of sequence numbers, so each publish is decided once, however
//! often it is sent (§4.8). A *block* of publishes is appended undecoded if no part of the leader needs to inspect it.

mod commands;
mod held;
mod key_expiry;
mod resizing;
mod room;
mod terms;

use serde::{Deserialize, Serialize};
use warren_queue::{Kind, Rules};
use warren_queue_messages::ToLeader;
use warren_replication::step::Proposal;
use warren_types::{Clock, Offset, SessionKind};

use super::{Lifecycle, Part, Retirement, Shared, Stage, Takeover};
use crate::dedup_keys;
use crate::leader::{Disconnect, Log, moves, with_senders};
use crate::settings::Settings;
use crate::wakeup::Wakeup;
use commands::Commands;
use held::HeldPublishes;
use key_expiry::KeyExpiry;
use resizing::Resizing;
use room::Uncommitted;

/// The state that a step of admission may use.
pub(super) struct Context<'a, 'log> {
    pub(super) shared: &'a mut Shared,
    pub(super) takeover: &'a mut Takeover,
    pub(super) retirement: &'a Retirement,
    pub(super) lifecycle: &'a mut Lifecycle,
    pub(super) log: &'a mut Log<'log>,
    pub(super) settings: &'a Settings,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Admission {
    uncommitted: Uncommitted,
    held: HeldPublishes,
    commands: Commands,
    key_expiry: KeyExpiry,
    pub(super) resizing: Resizing,
}

impl Part for Admission {
    fn wakeup(&self, shared: &Shared, clock: Clock) -> Wakeup {
        // Held publishes wait for the takeover and the intake, which request ticks.
        let Self { uncommitted: _, held: _, commands, key_expiry, resizing: _ } = self;
        Wakeup::ticks_if(!commands.is_empty() || resizing::is_pending(&shared.rules)).or_at_wall(key_expiry.due, clock)
    }

    fn disconnected(&mut self, disconnect: Disconnect<'_>, _: &mut Shared) {
        if let Disconnect::Link(node) = disconnect {
            self.commands.forget(node);
        }
    }

    fn inspects_publishes(&self, shared: &Shared) -> bool {
        let rules = &*shared.rules;
        let has_terms = rules.refuses_when_full()
            || dedup_keys::is_enabled(rules)
            || rules.partition.is_partitioned()
            || rules.selector.is_some()
            || rules.standby;
        has_terms
            || rules.kind != Kind::Queue
            || self.is_holding()
            || !held::can_decide_all(shared)
            || shared.traces.is_on()
    }
}

impl Admission {
    /// Handles a publish, a block of publishes, or the end of a session.
    pub(super) fn accept(&mut self, message: ToLeader, cx: &mut Context<'_, '_>) {
        let message = if cx.shared.is_delay_queue() { self.commands.hold(message) } else { Some(message) };
        match message.and_then(|message| self.hold(message, cx)) {
            // The entry node repeats the publish, or nacks it once the queue is deleted.
            Some(ToLeader::Publish { .. }) if cx.lifecycle.is_closed() => {}
            Some(ToLeader::Publish { session, floor, prev, mut messages }) => {
                cx.shared.traces.received(session, &messages);
                let mut senders = cx.shared.common.senders.take(&mut messages, cx.log);
                if session.kind == SessionKind::Restore {
                    // A long restore must not let the queue expire.
                    cx.lifecycle.touch(cx.log.clock.now);
                    cx.takeover.before_restore(messages.len(), &mut senders, cx.shared, cx.log);
                }
                let mut terms = with_senders(terms::terms(&self.uncommitted, session, &messages, cx), senders);
                if session.kind == SessionKind::Move {
                    let is_examined = cx.shared.stage != Stage::Inheriting && !cx.shared.intake.has_more();
                    let bodies = is_examined.then(|| cx.shared.queue.total_body_bytes());
                    let rules = &cx.shared.rules;
                    let codec = cx.settings.codec;
                    moves::into_queue(terms.get_or_insert_default(), &messages, rules, bodies, codec, cx.log);
                }
                let start = cx.log.replica.next_offset();
                let sizes = room::fitting_payloads(terms.as_deref());
                let entry = cx.log.propose(Proposal::Publish { session, floor, prev, messages, terms });
                cx.shared.queries.publishing(session, entry);
                let end = cx.log.replica.next_offset();
                // Repeated publishes and duplicates get no offset, and use no room.
                self.uncommitted.proposed(end, sizes.into_iter().take((end.0 - start.0) as usize));
                if session.kind == SessionKind::Restore {
                    cx.takeover.after_restore(cx.shared, cx.log);
                }
            }
            Some(ToLeader::Block(block)) if block.session.kind != SessionKind::Client => {
                self.accept(ToLeader::Block(block).unpacked(), cx);
            }
            Some(ToLeader::Block(block)) => {
                let session = block.session;
                cx.shared.queries.publishing(session, cx.log.propose(Proposal::Block(block)));
            }
            Some(ToLeader::EndSession { session }) => cx.log.end_session(session),
            _ => {}
        }
    }

    /// All messages below this offset are committed.
    pub(super) fn committed(&mut self, next: Offset) {
        self.uncommitted.committed(next);
    }

    /// Frees expired deduplication keys, if that is due.
    pub(super) fn expire_keys(&mut self, rules: &Rules, log: &mut Log<'_>) {
        self.key_expiry.run(rules, log.clock.wall, log);
    }
}
