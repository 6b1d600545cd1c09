//! Appends the messages that a restore or a standby site copies from another stream. Readers store offsets and search
//! by time, so a message keeps its offset and time unless the log already has later ones.

use bytes::Bytes;
use warren_message::{Message, Sender};
use warren_types::{MAX_CLOCK_SKEW, Moment, Offset, is_ahead};

use super::Leader;
use super::publishing::PublishHeader;
use crate::record::{self, Edit};
use crate::replica_state::ReplicaState;
use crate::step::{Action, Terms};

/// The offset of a message in the original stream.
fn offset_of(sender: &Sender) -> Option<u64> {
    sender.origin?.sequence.checked_sub(1)
}

fn time_of(sender: &Sender) -> Option<u64> {
    sender.history.as_ref().map(|history| history.time)
}

/// Converts an entry with placeholders to a compacted entry (§3), which keeps their offsets but has no rows for them.
pub(super) fn without_placeholders(entry: Bytes, messages: &[Message]) -> Bytes {
    if !messages.iter().any(Message::is_placeholder) {
        return entry;
    }
    let edit = |_, message: &Message| if message.is_placeholder() { Edit::Remove } else { Edit::Keep };
    // The entry has just been encoded, so decoding cannot fail.
    record::edit(&entry, edit).ok().flatten().unwrap_or(entry)
}

impl Leader {
    /// Publishes the messages in runs with consecutive offsets and the same time. Each run that has a time becomes one
    /// entry.
    pub(super) fn publish_copies(
        &mut self,
        mut header: PublishHeader,
        messages: Vec<(u64, Message)>,
        mut terms: Terms,
        state: &mut ReplicaState,
        now: Moment,
        out: &mut Vec<Action>,
    ) {
        let highest = self.appended.enter(header.session, header.floor).highest();
        if header.prev > highest {
            // An earlier publish is missing, and its offsets must stay free.
            return self.publish(header, messages, terms, state, out);
        }
        terms.senders.resize_with(messages.len(), Sender::default);
        terms.keys.resize_with(messages.len(), Vec::new);
        let mut rest = messages.into_iter().zip(terms.senders).zip(terms.keys).enumerate().peekable();
        while let Some((_, ((_, first), _))) = rest.peek() {
            let start = offset_of(first);
            let time = time_of(first);
            self.skip_to(Offset(start.unwrap_or(0)), state, now, out);
            let keeps_offsets = start == Some(self.next_offset(state).0);
            let mut run = Vec::new();
            let mut end = start;
            let mut last = header.prev;
            let mut of_run = Terms { max_keys: terms.max_keys, ..Terms::default() };
            while let Some((nth, (((sequence, message), sender), keys))) =
                rest.next_if(|(_, ((_, sender), _))| (offset_of(sender), time_of(sender)) == (end, time))
            {
                // At any other offset, a placeholder would only move later messages further from their original
                // offsets.
                let is_unwanted = terms.unwanted.contains(&nth) || message.is_placeholder() && !keeps_offsets;
                end = end.map(|end| end + message.span());
                last = sequence + (message.span() - 1);
                of_run.senders.push(sender);
                of_run.keys.push(keys);
                run.push((sequence, message));
                if is_unwanted {
                    of_run.unwanted.insert(run.len() - 1);
                    break;
                }
            }
            if time.is_some() && self.builder.offsets > 0 {
                self.append(state, now, out);
            }
            self.publish(header, run, of_run, state, out);
            header.prev = last;
            if time.is_some() && self.builder.offsets > 0 {
                // Makes the first entry record the highest timestamp, which the times of later entries would overstate.
                self.max_timestamp.get_or_insert(if state.log.marks().marks.is_empty() { 0 } else { state.log.time() });
                self.builder.copied_time = time;
                self.append(state, now, out);
            }
        }
    }

    /// Ensures that the next message gets at least this offset.
    pub(super) fn skip_to(&mut self, offset: Offset, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        if offset > self.next_offset(state) {
            // The messages of an entry have consecutive offsets.
            if self.builder.offsets > 0 {
                self.append(state, now, out);
            }
            state.log.skip_to(offset);
        }
    }

    /// The time of the next entry, which has this many offsets. Expiry and searches depend on it, so it decreases only
    /// after a clock error (§3). As an exception, an entry with copied messages may be earlier than preceding entries that have no
    /// messages.
    pub(super) fn entry_time(&mut self, copied_time: Option<u64>, offsets: u64, state: &ReplicaState) -> u64 {
        let time = match copied_time {
            None => state.time(),
            Some(time) => {
                let inherited = state.log.marks().marks.back().map_or(0, |mark| mark.time);
                // A message that a wrong clock has stamped must not postdate the copies that follow it.
                let credible = |earlier: u64| if is_ahead(earlier, state.wall) { state.wall } else { earlier };
                let earliest = credible(inherited).max(credible(self.message_time));
                time.min(state.wall.saturating_add(MAX_CLOCK_SKEW)).max(earliest)
            }
        };
        if offsets > 0 {
            self.message_time = time;
        }
        time
    }
}
