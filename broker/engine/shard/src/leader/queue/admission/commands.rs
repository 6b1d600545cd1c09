//! Schedule commands: publishes to a delay queue that cancel or move its messages (`crate::schedule`). The leader
//! resolves a command when it proposes it. If no such message is queued, the publish is refused, which is a record like
//! any other (§4.8). Each command therefore applies once, however often it is sent.
//!
//! A command must find the messages that its channel published before it. It waits until they are committed, and blocks
//! the channel's later publishes meanwhile.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use warren_message::{Message, ScheduleCommand};
use warren_queue::Capability;
use warren_queue_messages::ToLeader;
use warren_replication::exit::Exit;
use warren_replication::message::SettleReason;
use warren_replication::room::Room;
use warren_replication::step::{Proposal, Terms};
use warren_types::{NodeId, Offset, Session};

use super::{Admission, Context};
use crate::leader::queue::Shared;
use crate::leader::queue::traces::only;
use crate::leader::{Log, with_senders};
use crate::schedule::StoredCommand;
use crate::step::TraceEvent;

/// A publish with the number of the one before it in this queue.
#[derive(Debug, Serialize, Deserialize)]
struct Publish {
    prev: u64,
    sequence: u64,
    message: Message,
}

/// The publishes of one session, from a command on.
#[derive(Debug, Serialize, Deserialize)]
struct BlockedSession {
    floor: u64,
    publishes: VecDeque<Publish>,
}

impl BlockedSession {
    /// Adds publishes. Repeated ones replace their earlier copies, so the entry node's unanswered publishes bound their
    /// number.
    fn add(&mut self, floor: u64, mut prev: u64, messages: Vec<(u64, Message)>) {
        self.floor = self.floor.max(floor);
        if let Some((first, _)) = messages.first() {
            self.publishes.retain(|publish| publish.sequence < *first);
        }
        for (sequence, message) in messages {
            self.publishes.push_back(Publish { prev, sequence, message });
            prev = sequence;
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Commands {
    held: BTreeMap<Session, BlockedSession>,
}

impl Commands {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Drops the publishes of this node, which will repeat them.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.held.retain(|session, _| session.process.node != node);
    }

    /// Holds commands, and the publishes that follow them in their sessions. Returns the part that can be handled now.
    pub(super) fn hold(&mut self, message: ToLeader) -> Option<ToLeader> {
        if let ToLeader::EndSession { session } = &message {
            // Its channel has an answer to each of them. After the end, a repeated one would be taken for a new one.
            self.held.remove(session);
        }
        let ToLeader::Publish { session, floor, prev, mut messages } = message else { return Some(message) };
        if let Some(held) = self.held.get_mut(&session) {
            held.add(floor, prev, messages);
            return None;
        }
        if let Some(first) = messages.iter().position(|(_, message)| read(message).is_some()) {
            let behind = messages.split_off(first);
            let before = messages.last().map_or(prev, |(sequence, _)| *sequence);
            let mut held = BlockedSession { floor, publishes: VecDeque::new() };
            held.add(floor, before, behind);
            self.held.insert(session, held);
        }
        (!messages.is_empty()).then_some(ToLeader::Publish { session, floor, prev, messages })
    }
}

/// The command in a message, if it is one. Entry nodes refuse incomplete ones.
fn read(message: &Message) -> Option<(ScheduleCommand, bytes::Bytes)> {
    let envelope = message.envelope.decode()?;
    envelope.annotations.schedule.zip(envelope.id)
}

impl Admission {
    /// Settles finished commands, and applies those that no longer have to wait.
    pub(crate) fn apply_commands(&mut self, cx: &mut Context<'_, '_>) {
        if !cx.shared.is_delay_queue() {
            return;
        }
        let finished = cx.shared.intake.schedule.take_finished();
        if !finished.is_empty() {
            let offsets = finished.into_iter().map(Offset).collect();
            cx.log.propose(Proposal::Settle { offsets, exit: Exit::Obsolete });
        }
        // A node that does not support commands could mistake one in the log for a message.
        if self.commands.is_empty()
            || !cx.shared.rules.supports(Capability::ScheduleCommands)
            || cx.shared.intake.has_more()
        {
            return;
        }
        for (session, mut held) in std::mem::take(&mut self.commands.held) {
            while let Some(Publish { prev, sequence, message }) = held.publishes.pop_front() {
                match read(&message) {
                    Some(_) if cx.shared.queries.is_publishing(&session) => {
                        held.publishes.push_front(Publish { prev, sequence, message });
                        break;
                    }
                    Some(command) => {
                        apply((session, held.floor, prev), (sequence, message), command, cx.shared, cx.log)
                    }
                    None => {
                        let messages = vec![(sequence, message)];
                        let publish = ToLeader::Publish { session, floor: held.floor, prev, messages };
                        self.accept(publish, cx);
                    }
                }
            }
            if !held.publishes.is_empty() {
                self.commands.held.insert(session, held);
            }
        }
    }
}

fn apply(
    (session, floor, prev): (Session, u64, u64),
    (sequence, message): (u64, Message),
    (command, id): (ScheduleCommand, bytes::Bytes),
    shared: &mut Shared,
    log: &mut Log<'_>,
) {
    let Shared { queue, intake, common, queries, traces, .. } = shared;
    let targets = intake.schedule.waiting(queue, &id);
    let mut messages = vec![(sequence, message)];
    let senders = common.senders.take(&mut messages, log);
    let refusal = targets.is_empty().then(|| Box::new(Terms { room: Some(Room::default()), ..Terms::default() }));
    if refusal.is_none() {
        messages = vec![(sequence, StoredCommand { command, targets: targets.clone() }.write())];
    }
    let terms = with_senders(refusal, senders);
    let offset = log.replica.next_offset().0;
    let entry = log.propose(Proposal::Publish { session, floor, prev, messages, terms });
    queries.publishing(session, entry);
    if log.replica.next_offset().0 == offset {
        // It was refused, or decided before, or an earlier publish is missing.
        return;
    }
    match command {
        ScheduleCommand::Move(_) => intake.schedule.moving(queue, &targets, offset),
        ScheduleCommand::Cancel => {
            targets.iter().for_each(|target| _ = queue.settle(*target));
            let event = TraceEvent::Leaves(SettleReason::Purged);
            traces.all(targets.iter().copied().map(Offset).map(only), &event);
            log.propose(Proposal::Settle { offsets: targets.into_iter().map(Offset).collect(), exit: Exit::Purged });
            // The command is settled last, because it applies for as long as it is live.
            log.propose(Proposal::Settle { offsets: vec![Offset(offset)], exit: Exit::Obsolete });
        }
    }
}
