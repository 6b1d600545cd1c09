//! Collects a leader's messages to each entry node, so that a turn sends at most a few of each kind
//! and not one for every published message.

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue_messages::{ConsumerKey, Delivery, ToEntry};
use warren_types::{Confirm, Offset, Process, Session};

/// One outbox for each process with messages to send, ascending. Between turns it takes no memory.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outboxes(Vec<(Process, Outbox)>);

impl Outboxes {
    /// The outbox of this process.
    pub(crate) fn to(&mut self, process: Process) -> &mut Outbox {
        let place = self.0.binary_search_by_key(&process, |(known, _)| *known).unwrap_or_else(|place| {
            self.0.insert(place, (process, Outbox::default()));
            place
        });
        &mut self.0[place].1
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sends the messages for connected processes; the others will repeat their requests. Returns whether any message
    /// needs the lease.
    pub(crate) fn flush(
        &mut self,
        is_linked: impl Fn(Process) -> bool,
        mut send: impl FnMut(Process, ToEntry),
    ) -> bool {
        let mut leased = false;
        for (process, outbox) in std::mem::take(&mut self.0) {
            if is_linked(process) {
                leased |= outbox.is_leased();
                outbox.drain(|message| send(process, message));
            }
        }
        leased
    }
}

type Messages = Vec<(Offset, Message)>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outbox {
    confirmed: Vec<(Session, Vec<Confirm>)>,
    refused: Vec<(Session, Vec<(u64, u64)>)>,
    again: Vec<(Session, u64)>,
    pub(crate) settled: Vec<Offset>,
    pub(crate) returned: Vec<Offset>,
    /// Results of `basic.consume`, sent before the deliveries.
    pub(crate) consuming: Vec<ToEntry>,
    pub(crate) deliveries: Vec<Delivery>,
    /// Sent with the deliveries: no message below this offset is left in the queue.
    pub(crate) floor: Offset,
    /// Messages for readers of a stream.
    reads: Vec<(ConsumerKey, Offset, Messages)>,
    /// Answers about names and to fetches, which need no lease.
    pub(crate) named: Vec<ToEntry>,
    /// Answers to get, purge and count.
    pub(crate) answers: Vec<ToEntry>,
}

fn merge(into: &mut Vec<(Session, Vec<(u64, u64)>)>, session: Session, ranges: Vec<(u64, u64)>) {
    if ranges.is_empty() {
        return;
    }
    let Some((_, known)) = into.last_mut().filter(|(last, _)| *last == session) else {
        into.push((session, ranges));
        return;
    };
    for (first, end) in ranges {
        match known.last_mut() {
            Some((_, upto)) if *upto + 1 == first => *upto = end,
            _ => known.push((first, end)),
        }
    }
}

impl Outbox {
    pub(crate) fn confirm(&mut self, session: Session, confirms: Vec<Confirm>) {
        match self.confirmed.last_mut().filter(|(last, _)| *last == session) {
            Some((_, known)) => confirms.into_iter().for_each(|confirm| confirm.append_to(known)),
            None if confirms.is_empty() => {}
            None => self.confirmed.push((session, confirms)),
        }
    }

    pub(crate) fn refuse(&mut self, session: Session, ranges: Vec<(u64, u64)>) {
        merge(&mut self.refused, session, ranges);
    }

    pub(crate) fn again(&mut self, session: Session, from: u64) {
        self.again.push((session, from));
    }

    /// Sends messages to a stream's reader or a browser, which continues at `next`. Returns all its messages so far.
    pub(crate) fn read(&mut self, consumer: ConsumerKey, next: u64, mut messages: Messages) -> &mut Messages {
        match self.reads.last_mut().filter(|(last, ..)| *last == consumer) {
            Some((_, position, earlier)) => {
                earlier.append(&mut messages);
                *position = Offset(next);
            }
            None => self.reads.push((consumer, Offset(next), messages)),
        }
        let last = self.reads.len() - 1;
        &mut self.reads[last].2
    }

    /// Whether anything in it needs the lease (§6.7).
    fn is_leased(&self) -> bool {
        !self.deliveries.is_empty() || !self.answers.is_empty()
    }

    /// Sends everything in causal order: settles and returns, which end a hold, come before
    /// deliveries, which begin one.
    fn drain(self, mut send: impl FnMut(ToEntry)) {
        for (session, confirms) in self.confirmed {
            send(ToEntry::Confirmed { session, confirms });
        }
        for (session, ranges) in self.refused {
            send(ToEntry::Refused { session, ranges, partitions: 1 });
        }
        for (session, from) in self.again {
            send(ToEntry::Again { session, from });
        }
        if !self.settled.is_empty() {
            send(ToEntry::Settled { offsets: self.settled });
        }
        if !self.returned.is_empty() {
            send(ToEntry::Returned { offsets: self.returned });
        }
        self.consuming.into_iter().for_each(&mut send);
        self.named.into_iter().for_each(&mut send);
        self.reads.into_iter().for_each(|(consumer, next, messages)| send(ToEntry::Read { consumer, next, messages }));
        if !self.deliveries.is_empty() {
            send(ToEntry::Deliver { deliveries: self.deliveries, floor: self.floor });
        }
        self.answers.into_iter().for_each(&mut send);
    }
}
