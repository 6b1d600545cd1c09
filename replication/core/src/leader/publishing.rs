//! Which published messages a leader accepts, and which it refuses (§4.8).

use super::Leader;
use crate::message::Message;
use crate::mutation::{self, Mutation};
use crate::record;
use crate::replica_state::ReplicaState;
use crate::session::{Sequence, SessionTable};
use crate::step::{Action, Origin, Terms};
use crate::types::Session;

impl Terms {
    /// Reserves room for the message. If there is none, returns whether the refused message is
    /// kept.
    fn refuse(&mut self, message: &Message) -> Option<bool> {
        let (messages, bytes) = self.room.as_mut()?;
        let body = message.body.len() as u64;
        if *messages > 0 && *bytes >= body {
            *messages -= 1;
            *bytes -= body;
            return None;
        }
        Some(self.keep)
    }
}

/// Whether the message from this place was taken before.
fn has_arrived(origin: &Origin, appended: &mut SessionTable) -> bool {
    // The order says nothing here: a message that was first refused or routed elsewhere may still
    // arrive after later ones.
    let known = appended.enter_origin(origin.queue, origin.floor).look_up(origin.sequence);
    matches!(known, Sequence::Taken | Sequence::Settled)
}

impl Leader {
    /// Takes each sequence number once, in the order in which they were sent (§4.8).
    pub(super) fn publish(
        &mut self,
        (session, floor, prev): (Session, u64, u64),
        messages: Vec<(u64, Message)>,
        mut terms: Option<Terms>,
        state: &ReplicaState,
        out: &mut Vec<Action>,
    ) {
        // Moved out of the table, which is also needed for origins meanwhile, and put back at the
        // end.
        let mut taken = std::mem::take(self.appended.enter(session, floor));
        let mut prev = prev;
        let mut confirmed = Vec::new();
        let mut refused = Vec::new();
        let mut again = None;
        let mut taken_keys = Vec::new();
        let mut arrivals = Vec::new();
        let time = state.wall.max(state.log.time());
        for (nth, (sequence, message)) in messages.into_iter().enumerate() {
            match taken.look_up(sequence) {
                // Below the floor: nobody waits for an answer.
                Sequence::Settled => {}
                Sequence::Taken => {
                    // If it is not committed yet, it is confirmed with its entry.
                    let committed = state.queue_state.sessions().get(&session);
                    if committed.is_some_and(|c| matches!(c.look_up(sequence), Sequence::Taken | Sequence::Settled)) {
                        record::push_run(&mut confirmed, sequence);
                    }
                }
                Sequence::Refused => record::push_run(&mut refused, sequence),
                Sequence::New if prev > taken.highest() && !mutation::on(Mutation::IgnorePredecessor) => {
                    again = Some(taken.highest() + 1);
                    break;
                }
                Sequence::New => {
                    self.builder.await_publisher(floor, prev);
                    let mut terms = terms.as_mut();
                    let keys = terms.as_mut().and_then(|terms| terms.keys.get_mut(nth));
                    let keys = keys.map(std::mem::take).unwrap_or_default();
                    // Messages that come back from a backup were all in the queue, whatever their keys.
                    let known = |(key, _): &(_, u64)| {
                        let is_released = terms.as_ref().is_some_and(|terms| terms.released.contains(key));
                        let is_committed = !is_released && state.queue_state.keys().holds(*key, time);
                        !session.restores() && (is_committed || self.keys.holds(*key, time))
                    };
                    let origin = terms.as_ref().and_then(|terms| terms.origins.get(nth).copied().flatten());
                    let arrived = origin.is_some_and(|origin| has_arrived(&origin, &mut self.appended));
                    if arrived || keys.iter().any(known) {
                        taken.take(sequence, sequence);
                        self.builder.duplicate(session, floor, sequence);
                    } else if let Some(keep) = terms.and_then(|terms| terms.refuse(&message)) {
                        taken.refuse(sequence);
                        self.builder.refuse(session, floor, sequence, keep.then_some(message));
                    } else {
                        taken.take(sequence, sequence);
                        for (key, window) in keys {
                            let until = time.saturating_add(window);
                            self.keys.insert(key, until);
                            taken_keys.push((key, until));
                        }
                        if let Some(Origin { queue, sequence, floor }) = origin {
                            self.appended.arrived(queue, floor, &[(sequence, sequence)]);
                            arrivals.push((queue, sequence, floor));
                        }
                        self.builder.publish(session, floor, sequence, message);
                    }
                }
            }
            prev = sequence;
        }
        *self.appended.enter(session, floor) = taken;
        // These records go into the entry that holds the messages, so that both are kept or neither
        // is.
        arrivals.sort_unstable();
        for (queue, sequence, floor) in arrivals {
            self.builder.arrived(queue, floor, sequence);
        }
        if !taken_keys.is_empty() {
            let most = terms.map_or(0, |terms| terms.most_keys);
            self.builder.keys(taken_keys, most);
        }
        if !confirmed.is_empty() || !refused.is_empty() {
            out.push(Action::Repeated { session, confirmed, refused });
        }
        if let Some(from) = again {
            out.push(Action::Again { session, from });
        }
    }
}
