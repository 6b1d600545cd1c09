//! Runs the replica's actions, and sends the messages for entry nodes and the mover.

use std::sync::Arc;

use warren_queue::{Capability, Kind, StreamRules};
use warren_queue_messages::{QueueMessage, ToEntry};
use warren_replication::step::{Action, Conflict, Proposal};
use warren_types::{Damage, Index, Process};

use super::{LocalQueue, Reader, Turn, needs_lease};
use crate::formats;
use crate::leader::queue::Leader;
use crate::leader::stream::Stream;
use crate::leader::{Common, LeaderSide};
use crate::sleeper::Sleeper;
use crate::step::{AlarmKind, CatalogRequest, CatchUp, IncidentKind, Outlet, ReadRequest, Totals};

/// A list of actions with a larger capacity is not reused.
const MAX_REUSED_ACTIONS: usize = 256;

impl LocalQueue {
    /// Runs the replica's actions, and those that follow from them.
    #[inline]
    pub(crate) fn run_actions(&mut self, turn: &mut Turn<'_>) {
        while !turn.actions.is_empty() {
            self.run_current_actions(turn);
        }
    }

    fn run_current_actions(&mut self, turn: &mut Turn<'_>) {
        let mut actions = std::mem::take(turn.actions);
        for action in actions.drain(..) {
            self.needs_pump |= !matches!(action, Action::Write(_) | Action::Send { .. });
            self.run_action(action, turn);
        }
        // Every step fills such a list, so its memory is reused.
        if turn.actions.is_empty() && actions.capacity() <= MAX_REUSED_ACTIONS {
            *turn.actions = actions;
        }
    }

    fn run_action(&mut self, action: Action, turn: &mut Turn<'_>) {
        let Some(copy) = &mut self.copy else { return };
        match action {
            Action::Write(write) => {
                copy.written += 1;
                turn.effects.expects_reads |= matches!(self.leading, Some(LeaderSide::Stream(_)));
                turn.effects.writes.push((self.queue, Some(write)));
            }
            Action::Send { to, message } => {
                turn.effects.messages.push((to, self.queue, QueueMessage::Mirror(message)));
            }
            Action::Read { reader, first, max_bytes } => {
                let read =
                    turn.reads.start(self.queue, copy.life, &copy.replica, Reader::Replica(reader), first, max_bytes);
                if reader == turn.cluster.me.node {
                    turn.effects.reads.extend(turn.reads.start_background(read));
                } else {
                    let mut mirrors = copy.replica.mirrors(turn.cluster.now).into_iter();
                    let behind = mirrors.find(|mirror| mirror.node == reader && !mirror.in_sync);
                    // An in-sync mirror lacks only paced publishes, and would time out behind those that catch up.
                    let outlet = behind.is_some().then_some(Outlet::Mirrors(reader));
                    let mirror = behind.filter(|mirror| mirror.lag.is_none());
                    let close = turn.cluster.settings.replica.mirror_timeout / 2;
                    let mirror = mirror.map(|mirror| CatchUp { node: reader, is_close: mirror.behind < close });
                    turn.effects.reads.push(ReadRequest { mirror, outlet, ..read });
                }
            }
            Action::ProposeIsr { from, isr, trailing } => {
                turn.effects.requests.push((self.queue, CatalogRequest::Isr { from, isr, trailing }));
            }
            Action::Offer { to, end } => turn.effects.requests.push((self.queue, CatalogRequest::Offer { to, end })),
            Action::Leading => {
                if self.rules.supports(Capability::NumberingByTime) && !self.rules.standby {
                    let proposal = Proposal::NumberByTime { offsets: self.rules.is_link_buffer };
                    copy.replica.propose(turn.cluster.clock(), proposal, turn.actions);
                }
                if let Some(assignment) = &self.assignment {
                    let replica = &*copy.replica;
                    let rules = &self.rules;
                    let common = Common::new(assignment.epoch, Totals::of(replica));
                    self.leading = Some(if let Kind::Stream(StreamRules { max_age, .. }) = rules.kind {
                        LeaderSide::Stream(Box::new(Stream::new(common, replica.last().index, rules, max_age)))
                    } else {
                        let mut leader = Leader::new(common, assignment, rules, replica, turn.cluster);
                        leader.assigned(assignment, self.generation);
                        LeaderSide::Queue(Sleeper::new(leader))
                    });
                }
                self.attach(turn);
            }
            Action::Stepped => {
                self.end_epoch(turn);
                // This process no longer leads, so its client side waits for the next leader.
                if self.attached.is_some_and(|(_, leader)| leader == turn.cluster.me) {
                    self.detach();
                }
            }
            Action::Committed(committed) => {
                if let Some(leading) = &mut self.leading {
                    leading.committed(committed, copy.replica.queue_state(), turn.budget, turn.cluster);
                }
            }
            Action::Repeated { session, confirmed, refused } => {
                if let Some(leading) = &mut self.leading {
                    let outbox = leading.common_mut().outboxes.to(session.process);
                    outbox.confirm(session, confirmed);
                    outbox.refuse(session, refused);
                }
            }
            Action::Again { session, from } => {
                if let Some(leading) = &mut self.leading {
                    leading.common_mut().outboxes.to(session.process).again(session, from);
                }
            }
            Action::Damaged(damage) => {
                if let Some(Damage { entry, .. }) = damage.filter(|new| self.damage != damage && !new.unsynced) {
                    let text = format!("entry {entry} of this node's replica is damaged");
                    turn.effects.alarms.push((self.queue, AlarmKind::Damaged, text));
                }
                self.damage = damage;
                turn.effects.requests.push((self.queue, CatalogRequest::Damaged(damage)));
            }
            Action::Resign => {
                if let Some(assignment) = &self.assignment {
                    turn.effects.requests.push((self.queue, CatalogRequest::Resign(Arc::clone(assignment))));
                }
            }
            Action::Contest(from) => turn.effects.requests.push((self.queue, CatalogRequest::Contest(from))),
            Action::Conflict(from, conflict) => {
                let (kind, text) = describe(from, conflict);
                turn.effects.alarms.push((self.queue, AlarmKind::Incident(kind), text));
            }
        }
    }

    /// Sends the leader's messages to entry nodes. Those for this node are handled immediately.
    pub(super) fn send_to_entry_nodes(&mut self, turn: &mut Turn<'_>) {
        let Some(leading) = self.leading.as_mut().filter(|it| !it.common().outboxes.is_empty()) else { return };
        let epoch = leading.common().epoch;
        let released = leading.is_released();
        let me = turn.cluster.me;
        let mut here = Vec::new();
        let mut kept = Vec::new();
        let messages = &mut turn.effects.messages;
        let queue = self.queue;
        let rules = &*self.rules;
        let send = |to: Process, mut message| {
            formats::to_entry_node(&mut message, rules);
            if let ToEntry::Refused { partitions, .. } = &mut message {
                *partitions = rules.partition.count;
            }
            if released && needs_lease(&message) {
                // It is sent if the handover is cancelled (§6.5).
                kept.push((to.node, message));
            } else if to == me {
                here.push(message);
            } else {
                messages.push((to.node, queue, QueueMessage::ToEntry(epoch, message)));
            }
        };
        let leased = leading.common_mut().outboxes.flush(|process| turn.cluster.linked(process), send);
        turn.effects.leased |= leased && !released;
        for (to, message) in kept {
            self.hold_back(to, message);
        }
        if self.attached == Some((epoch, me)) {
            for message in here {
                self.entry_message(message, turn);
            }
        }
    }

    /// Passes the leader's transfers to the mover.
    pub(super) fn send_transfers(&mut self, turn: &mut Turn<'_>) {
        let (Some(LeaderSide::Queue(leader)), Some(copy)) = (&mut self.leading, &self.copy) else { return };
        let transfers = leader.take_transfers(turn.cluster.me, copy.replica.queue_state(), turn.cluster.settings.codec);
        for mut transfers in transfers {
            formats::to_mover(&mut transfers, &self.rules);
            turn.effects.transfers.push((self.queue, transfers));
        }
    }
}

/// The operator's report of a conflict that begins at this entry (§5.2).
fn describe(from: Index, conflict: Conflict) -> (IncidentKind, String) {
    let replaced = |what| {
        format!("the leader has replaced {what} from {from} on; this node has set them aside for `warren salvage`")
    };
    match conflict {
        Conflict::Kept => (
            IncidentKind::ViolatedInvariant,
            format!("the leader's disk has lost the committed entries from {from} on; this node kept them"),
        ),
        Conflict::Overruled => (IncidentKind::SuspectedLoss, replaced("possibly committed entries")),
        Conflict::Forked => (IncidentKind::SuspectedLoss, replaced("committed entries")),
    }
}
