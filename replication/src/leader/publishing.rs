//! Decides which publishes a leader accepts and which it refuses (§4.8, §4.10).

use std::collections::BTreeSet;

use bytes::Bytes;
use warren_message::{Message, MessageState, Origin, Producer, Sender};
use warren_types::{Confirm, Offset, Session, SessionKind, mutate};

use super::Leader;
use crate::entry_builder::SequenceRun;
use crate::exit::Exit;
use crate::keys::{self, Key};
use crate::notes::Note;
use crate::producers::Verdict;
use crate::record;
use crate::replica_state::ReplicaState;
use crate::session::{Sequence, Taken};
use crate::step::{Action, PublishedBlock, Terms};

impl Terms {
    /// Reserves room for the `nth` message. If the message is refused, returns whether it is kept for dead-lettering.
    fn refuse(&mut self, nth: usize, message: &Message) -> Option<bool> {
        if self.refuses_batches && message.span() > 1 {
            return Some(false);
        }
        let fits = self.room.as_mut()?.take(self.payload_sizes.get(nth).copied().unwrap_or(0));
        (!fits).then_some(self.keep)
    }
}

/// The fields of a [`crate::step::Proposal::Publish`] that place its messages within their session.
#[derive(Clone, Copy)]
pub(super) struct PublishHeader {
    pub(super) session: Session,
    /// The publisher no longer waits for replies to sequence numbers below this one.
    pub(super) floor: u64,
    /// The sequence number that the publisher sent before the first message.
    pub(super) prev: u64,
}

/// The working state while the publishes of one proposal are processed.
struct Intake {
    session: Session,
    floor: u64,
    terms: Terms,
    /// The session's state. It is moved out of the table, which must stay borrowable for origins.
    taken: Taken,
    keys: Vec<(Key, u64)>,
    /// The origins of accepted messages, each with the last sequence number that its message occupies.
    arrivals: Vec<(Origin, u64)>,
    producers: BTreeSet<Bytes>,
    aborted: Vec<Note>,
    /// The states of copied messages, with their new offsets.
    copied: Vec<(u64, MessageState)>,
}

impl Leader {
    /// Accepts each sequence number once, in the order of sending (§4.8).
    pub(super) fn publish(
        &mut self,
        header: PublishHeader,
        messages: Vec<(u64, Message)>,
        terms: Terms,
        state: &ReplicaState,
        out: &mut Vec<Action>,
    ) {
        let PublishHeader { session, floor, mut prev } = header;
        let taken = std::mem::take(self.appended.enter(session, floor));
        let mut intake = Intake {
            session,
            floor,
            terms,
            taken,
            keys: Vec::new(),
            arrivals: Vec::new(),
            producers: BTreeSet::new(),
            aborted: Vec::new(),
            copied: Vec::new(),
        };
        let mut confirmed = Vec::new();
        let mut refused = Vec::new();
        let mut again = None;
        self.builder.messages.reserve(messages.len());
        for (nth, (sequence, message)) in messages.into_iter().enumerate() {
            let last = sequence.saturating_add(message.span() - 1);
            let is_committed = || {
                let committed = state.queue_state.sessions().get(&session);
                committed.is_some_and(|committed| committed.look_up(sequence) != Sequence::New)
            };
            match intake.taken.look_up(sequence) {
                // Below the floor: the publisher no longer waits for a reply.
                Sequence::Settled => {}
                // The next leader may decide differently, so the answer follows when the entry commits.
                Sequence::Taken | Sequence::Refused if !is_committed() => {}
                Sequence::Taken => {
                    let producer = intake.terms.senders.get(nth).and_then(|sender| sender.producer.as_ref());
                    let offset = match producer.map(|producer| self.judge(producer, &message)) {
                        Some(Verdict::Repeated(offset)) => offset,
                        _ => None,
                    };
                    Confirm { first: sequence, last, offset }.append_to(&mut confirmed);
                }
                Sequence::Refused => record::push_runs(&mut refused, sequence, last),
                Sequence::New => {
                    let lacks_predecessor = prev > intake.taken.highest();
                    mutate!(IgnorePredecessor: let lacks_predecessor = false);
                    if lacks_predecessor {
                        again = Some(intake.taken.highest() + 1);
                        break;
                    }
                    self.builder.await_publisher(floor, prev);
                    self.decide(&mut intake, nth, SequenceRun { first: sequence, last }, message, state);
                }
            }
            prev = last;
        }
        self.record_identities(intake);
        if !confirmed.is_empty() || !refused.is_empty() {
            warren_types::rare::reached("leader-answers-repeated-publish");
            out.push(Action::Repeated { session, confirmed, refused });
        }
        if let Some(from) = again {
            out.push(Action::Again { session, from });
        }
    }

    /// Appends a block without decoding it, if all of its messages are new and none before them is missing.
    pub(super) fn publish_block(&mut self, published: PublishedBlock, state: &ReplicaState, out: &mut Vec<Action>) {
        let PublishedBlock { session, floor, prev, runs, block } = published;
        let taken = self.appended.enter(session, floor);
        let highest = taken.highest();
        // Blocks precede single messages in an entry, so a later block must be unpacked to keep the order.
        if runs.first().is_none_or(|(first, _)| *first <= highest)
            || prev > highest
            || !self.builder.messages.is_empty()
        {
            let header = PublishHeader { session, floor, prev };
            return self.publish(header, block.numbered(&runs), Terms::default(), state, out);
        }
        runs.iter().for_each(|(first, last)| taken.take(*first, *last));
        self.counters.published += block.messages();
        self.builder.await_publisher(floor, prev);
        self.builder.publish_block(session, floor, &runs, block);
    }

    /// Accepts or refuses the `nth` message of a proposal, which this session has not sent before.
    #[inline]
    fn decide(&mut self, intake: &mut Intake, nth: usize, run: SequenceRun, message: Message, state: &ReplicaState) {
        let Intake { session, floor, ref mut terms, ref mut taken, .. } = *intake;
        let span = message.span();
        let time = state.time();
        let keys = terms.keys.get_mut(nth).map(std::mem::take).unwrap_or_default();
        let Sender { origin, producer, history } = terms.senders.get_mut(nth).map(std::mem::take).unwrap_or_default();
        // Restored and moved messages were accepted before, and their source drops them once they are confirmed.
        let is_moved = session.kind != SessionKind::Restore && history.is_some();
        let is_new = session.kind != SessionKind::Restore && !is_moved;
        let is_known = |(nth, (key, window)): (usize, &(Key, u64))| match terms.queued.as_ref().filter(|_| nth == 0) {
            Some(queued) => queued.contains(key) || self.keys.contains(*key),
            None => {
                let holds = |until: u64| time < until && !keys::is_postdated(until, *window, time, state.log.time());
                holds(state.queue_state.keys().until(*key)) || holds(self.keys.until(*key))
            }
        };
        let is_duplicate = is_new && keys.iter().enumerate().any(is_known);
        // The mover's messages are routed by an exchange, so the selector of a subscription applies to them.
        let is_unwanted = (!is_moved || session.is_mover()) && terms.unwanted.contains(&nth);
        let verdict = match &producer {
            _ if is_unwanted => Verdict::Repeated(None),
            _ if origin.is_some_and(|origin| self.has_arrived(&origin)) => Verdict::Repeated(None),
            Some(producer) => self.judge(producer, &message),
            None => Verdict::New,
        };
        let refusal = match verdict {
            Verdict::New if terms.refused_from.is_some_and(|first| nth >= first) => Some(false),
            Verdict::New if !is_duplicate && terms.misrouted.contains(&nth) => Some(false),
            // The source of a move keeps a refused message and retries it, so each dead letter would be another copy.
            Verdict::New if !is_duplicate => {
                terms.refuse(nth, &message).map(|keep| keep && !is_moved && !session.is_mover())
            }
            Verdict::Fenced | Verdict::OutOfOrder | Verdict::NoTransaction => Some(false),
            _ => None,
        };
        if let Some(keep) = refusal {
            if session.kind == SessionKind::Move {
                // A smaller message that still fits would overtake this one.
                terms.refused_from = Some(nth);
            }
            taken.refuse(run.last);
            return self.builder.refuse(session, floor, run, keep.then_some(message));
        }
        taken.take(run.first, run.last);
        if let Verdict::Repeated(offset) = verdict {
            self.counters.exits[Exit::Repeated] += if is_unwanted { 0 } else { span };
            return self.builder.duplicate(session, floor, run, offset);
        }
        self.counters.published += span;
        // A duplicate has arrived too. Its source sends it again while another of its targets is full.
        if let Some(origin) = origin {
            // A copied batch occupies as many positions as offsets, so that the received positions stay one range.
            let last = origin.sequence.saturating_add(if session.kind == SessionKind::Restore { span - 1 } else { 0 });
            self.appended.arrived(origin.queue, origin.floor, &[(origin.sequence, last)]);
            intake.arrivals.push((origin, last));
        }
        if is_duplicate {
            self.counters.exits[Exit::Duplicate] += span;
            return self.builder.duplicate(session, floor, run, None);
        }
        for (key, window) in keys {
            // The window of a copied message began in its original queue.
            let until = match &history {
                Some(history) => history.time.saturating_add(window).max(state.queue_state.keys().until(key)),
                None => time.saturating_add(window),
            };
            self.keys.insert(key, until);
            intake.keys.push((key, until));
        }
        let transaction = message.envelope.transaction();
        let name = producer.as_ref().map(|it| it.name.clone());
        if let Some(name) = name.or_else(|| Some(Producer::name_of(transaction?.producer))) {
            let offset = Offset(state.log.next_offset().0 + self.builder.offsets);
            intake.aborted.extend(self.producers.record(&name, producer.as_ref(), transaction, span, offset));
            intake.producers.insert(name);
        }
        if let Some(history) = history.filter(|history| !history.state.is_new()) {
            intake.copied.push((self.next_offset(state).0, history.state));
        }
        self.builder.publish(session, floor, run, message);
    }

    fn judge(&self, producer: &Producer, message: &Message) -> Verdict {
        self.producers.judge(producer, message.span(), message.envelope.transaction().map(|it| it.part))
    }

    /// Whether the message from this origin was accepted before. A higher sequence proves nothing here: a message that
    /// was first refused or routed elsewhere may arrive after later ones.
    fn has_arrived(&mut self, origin: &Origin) -> bool {
        let known = self.appended.enter_origin(origin.queue, origin.floor).look_up(origin.sequence);
        matches!(known, Sequence::Taken | Sequence::Settled)
    }

    /// Adds origins, keys, producers and copied states to the entry that holds their messages, so that they commit
    /// atomically.
    fn record_identities(&mut self, intake: Intake) {
        let Intake { session, floor, terms, taken, keys, mut arrivals, producers, aborted, copied } = intake;
        *self.appended.enter(session, floor) = taken;
        arrivals.sort_unstable();
        for (Origin { queue, sequence, floor }, last) in arrivals {
            self.builder.arrived(queue, floor, SequenceRun { first: sequence, last });
        }
        if !keys.is_empty() {
            self.builder.keys(keys, terms.max_keys);
        }
        for name in producers {
            let state = self.producers.get(&name).cloned();
            self.builder.note(Note::Producer { name: Bytes::copy_from_slice(&name), state });
        }
        aborted.into_iter().for_each(|note| self.builder.note(note));
        if !copied.is_empty() {
            self.builder.note(Note::Copied(copied));
        }
        self.evict_producers();
    }
}
