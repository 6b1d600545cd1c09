//! The progress of a session's QoS 2 exchanges, which a persistent session stores in a position of its queue.
//!
//! | Packet | Stored before the next step | Next step |
//! | --- | --- | --- |
//! | `PUBLISH` from the client | Its identifier, with a sequence number by which queues drop a repeat | Routing, then `PUBREC` |
//! | `PUBREL` from the client | The identifier's removal | `PUBCOMP` |
//! | `PUBREC` from the client | The message's offset, so that a later connection resends only `PUBREL` | `PUBREL` |
//!
//! The position also holds the [`History`] of the subscriptions, and the retained messages that are [`Unfinished`].
//!
//! One write is under way at a time, and covers all changes before it. Each write expects the version that the connection
//! has read or written last, so two connections never both act on the same state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_client_layer::channel::{PositionAnswer, PositionRequest};
use warren_client_layer::streams::{Expected, Offset, StoredPosition};
use warren_convert::mqtt::Publication;
use warren_message::{Origin, RemoteQueue};
use warren_ranges::RangeSet;

use crate::fault::Fault;
use crate::history::History;
use crate::replays::Unfinished;
use crate::subscriptions::{Selection, Subscriptions};

/// The name of the position.
pub(crate) const POSITION: Bytes = Bytes::from_static(b"mqtt-session");

/// Identifies a change. The default ticket is always stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// The position's metadata is this record, [`Unfinished`] and an optional [`Appendix`], in postcard's encoding. Later
/// versions may append to it.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    /// The session's identity as a publisher; 0 until it needs one.
    origin: u128,
    last_sequence: u64,
    /// The client's publishes that it has not released, by packet identifier.
    received: BTreeMap<u16, Received>,
    /// The offsets of the deliveries that the client has received, until they have left the queue.
    released: RangeSet,
    /// The offsets of the deliveries that wait for `PUBCOMP`, even if their messages have expired.
    incomplete: RangeSet,
    /// The sequence numbers in `received`.
    #[serde(skip)]
    sequences: BTreeSet<u64>,
    /// Stored in the [`Appendix`].
    #[serde(skip)]
    history: History,
}

/// The part of a position that is omitted if it is empty. Releases before 0.6.0 ignore it, and drop it when they write.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Appendix {
    history: History,
    /// The publications of [`Unfinished::messages`], by index.
    publications: BTreeMap<usize, Bytes>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Received {
    sequence: u64,
    /// Whether all queues have confirmed it.
    is_routed: bool,
    /// Whether this connection routes it.
    #[serde(skip)]
    is_pending: bool,
}

/// The treatment of a received QoS 2 publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Receipt {
    /// Route it once this change is stored.
    New(Ticket),
    /// An earlier connection may have routed it. Route it again with the same origin.
    Uncertain,
    /// Only answer it.
    Duplicate,
}

/// The request that is under way.
#[derive(Debug)]
enum Request {
    Load,
    Write(Ticket, Bytes),
    /// Reads the position after a conflict, which may be with the write's own first attempt.
    Verify(Ticket, Bytes),
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Created for the first QoS 2 message, or the first change in the history.
    record: Option<Box<Record>>,
    is_persistent: bool,
    /// The position's version and metadata, if it exists.
    position: Option<Box<(u64, Bytes)>>,
    wanted: Ticket,
    stored: Ticket,
    request: Option<Request>,
}

impl Progress {
    pub(crate) fn new(is_persistent: bool) -> Self {
        Self { is_persistent, ..Self::default() }
    }

    /// The last change that is stored.
    #[inline]
    pub(crate) fn stored(&self) -> Ticket {
        self.stored
    }

    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        matches!(self.request, Some(Request::Load))
    }

    /// Whether all changes are stored.
    pub(crate) fn is_idle(&self) -> bool {
        self.request.is_none() && self.wanted == self.stored
    }

    /// Asks for a write of the current state.
    pub(crate) fn require(&mut self) -> Ticket {
        self.wanted.0 += u64::from(self.is_persistent);
        self.wanted
    }

    /// Records a QoS 2 publish of the client.
    pub(crate) fn on_publish(&mut self, id: u16) -> Receipt {
        let record = self.record.get_or_insert_default();
        if let Some(known) = record.received.get_mut(&id) {
            let is_handled = known.is_routed || std::mem::replace(&mut known.is_pending, true);
            return if is_handled { Receipt::Duplicate } else { Receipt::Uncertain };
        }
        if self.is_persistent && record.origin == 0 {
            record.origin = rand::random::<u128>() | 1;
        }
        record.last_sequence += 1;
        record.received.insert(id, Received { sequence: record.last_sequence, is_routed: false, is_pending: true });
        record.sequences.insert(record.last_sequence);
        Receipt::New(self.require())
    }

    /// The origin by which queues recognize a repeat of this publish. A clean session repeats none.
    pub(crate) fn origin(&self, id: u16) -> Option<Origin> {
        let record = self.record.as_ref().filter(|record| record.origin != 0)?;
        let sequence = record.received.get(&id)?.sequence;
        let floor = *record.sequences.first()?;
        Some(Origin { queue: RemoteQueue::session(record.origin), sequence, floor })
    }

    /// Records that all queues have a publish. This is stored with the next write, and matters only if the client
    /// repeats the publish after the queues have forgotten its origin.
    pub(crate) fn on_routed(&mut self, id: u16) {
        self.record.get_or_insert_default().received.entry(id).and_modify(|received| received.is_routed = true);
    }

    /// Frees the identifier of a publish, if it is in use. The client must not learn that before the change is stored,
    /// or its next message with this identifier could be taken for a repeat.
    pub(crate) fn forget(&mut self, id: u16) -> Option<Ticket> {
        let record = self.record.as_mut()?;
        record.sequences.remove(&record.received.remove(&id)?.sequence);
        Some(self.require())
    }

    /// Records that the client has received the delivery at this offset.
    pub(crate) fn release(&mut self, offset: Offset) -> Ticket {
        if self.is_persistent {
            let record = self.record.get_or_insert_default();
            record.released.insert_one(offset.0);
            record.incomplete.insert_one(offset.0);
        }
        self.require()
    }

    /// Records the `PUBCOMP` for this offset. Nothing waits for the write, but it must not be left for later: a
    /// repeated `PUBREL` could then release another message with the same identifier.
    pub(crate) fn complete(&mut self, offset: Offset) {
        if self.record.as_mut().is_some_and(|record| record.incomplete.remove_one(offset.0)) {
            self.require();
        }
    }

    /// The offsets for which `PUBREL` must be sent again.
    pub(crate) fn incomplete(&self) -> impl Iterator<Item = Offset> {
        self.record.iter().flat_map(|record| record.incomplete.iter()).flatten().map(Offset)
    }

    /// Whether the client has received the delivery at this offset before.
    #[inline]
    pub(crate) fn is_released(&self, offset: Offset) -> bool {
        self.record.as_ref().is_some_and(|record| record.released.contains(offset.0))
    }

    /// Forgets the offsets below `floor`, which have left the queue.
    #[inline]
    pub(crate) fn advance(&mut self, floor: Offset) {
        let Some(record) = &mut self.record else { return };
        if record.released.first().is_some_and(|first| first < floor.0) {
            record.released.remove(0..floor.0);
        }
        record.history.advance(floor);
    }

    /// See [`History::record`]. Returns a ticket if the history has changed.
    pub(crate) fn record_history(
        &mut self,
        filters: &[String],
        subscriptions: &Subscriptions,
        end: Option<Offset>,
    ) -> Option<Ticket> {
        let has_changed = self.record.get_or_insert_default().history.record(filters, subscriptions, end);
        has_changed.then(|| self.require())
    }

    /// See [`History::forget_ended`].
    pub(crate) fn forget_ended(&mut self, subscriptions: &Subscriptions) {
        if let Some(record) = &mut self.record {
            record.history.forget_ended(subscriptions);
        }
    }

    /// See [`History::select`]. A message that is not a `dup` first closes the history.
    #[inline]
    pub(crate) fn select_earlier(
        &mut self,
        publication: &Publication<'_>,
        offset: Offset,
        dup: bool,
        subscriptions: &Subscriptions,
    ) -> Option<Selection> {
        let history = &mut self.record.as_mut().filter(|record| !record.history.is_empty())?.history;
        let has_closed = !dup && history.close(offset);
        let selection = history.select(publication, offset, subscriptions);
        if has_closed {
            self.require();
        }
        selection
    }

    /// The request that reads the stored state.
    pub(crate) fn load(&mut self) -> PositionRequest {
        self.request = Some(Request::Load);
        PositionRequest::Read
    }

    /// Whether [`Self::write`] is due.
    #[inline]
    pub(crate) fn needs_write(&self) -> bool {
        self.request.is_none() && self.wanted > self.stored
    }

    /// The request that stores all changes so far, unless the position is up to date.
    pub(crate) fn write(&mut self, unfinished: &Unfinished) -> Option<PositionRequest> {
        let empty = Record::default();
        let metadata = encode(self.record.as_deref().unwrap_or(&empty), unfinished);
        let (expected, is_current) = match self.position.as_deref() {
            Some((version, stored)) => (Expected::Offset(Offset(*version)), *stored == metadata),
            None => (Expected::Absent, metadata == encode(&empty, &Unfinished::default())),
        };
        if is_current {
            self.stored = self.wanted;
            return None;
        }
        self.request = Some(Request::Write(self.wanted, metadata.clone()));
        Some(PositionRequest::Write(expected, Offset(self.next_version()), metadata))
    }

    fn next_version(&self) -> u64 {
        self.position.as_deref().map_or(1, |(version, _)| version + 1)
    }

    /// Handles the queue's answer.
    ///
    /// # Errors
    /// Another connection has written, or the position cannot be used.
    pub(crate) fn on_answer(&mut self, answer: PositionAnswer) -> Result<Next, Fault> {
        let (ticket, metadata) = match (self.request.take(), answer) {
            (Some(Request::Load), PositionAnswer::Found(None)) => return Ok(Next::Continue),
            (Some(Request::Load), PositionAnswer::Found(Some(position))) => return self.restore(position),
            (Some(Request::Write(ticket, metadata)), PositionAnswer::Stored) => (ticket, metadata),
            (Some(Request::Write(ticket, metadata)), PositionAnswer::Conflict) => {
                self.request = Some(Request::Verify(ticket, metadata));
                return Ok(Next::Read);
            }
            (Some(Request::Verify(ticket, metadata)), PositionAnswer::Found(found)) => {
                if found.is_none_or(|found| found.offset.0 != self.next_version() || found.metadata != metadata) {
                    return Err(Fault::unavailable("another connection has changed the session"));
                }
                (ticket, metadata)
            }
            _ => return Err(Fault::unavailable("the session's queue cannot store the QoS 2 state")),
        };
        self.position = Some(Box::new((self.next_version(), metadata)));
        self.stored = ticket;
        Ok(Next::Continue)
    }

    fn restore(&mut self, position: StoredPosition) -> Result<Next, Fault> {
        let (record, unfinished) = decode(&position.metadata).map_err(|error| {
            let text = format_args!("cannot read the session's QoS 2 state ({error}): connect with a clean start");
            Fault::unavailable(text)
        })?;
        // Copied, because a slice would keep a whole log entry alive.
        self.position = Some(Box::new((position.offset.0, Bytes::copy_from_slice(&position.metadata))));
        self.record = Some(Box::new(record));
        Ok(Next::Resume(unfinished))
    }
}

/// The connection's next action after an answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Continue,
    /// Sends [`PositionRequest::Read`].
    Read,
    /// Completes the deliveries that the previous connection has left.
    Resume(Unfinished),
}

fn encode(record: &Record, unfinished: &Unfinished) -> Bytes {
    let messages = unfinished.messages.iter().enumerate();
    let publications = messages.filter_map(|(index, message)| Some((index, message.publication.clone()?))).collect();
    let appendix = Appendix { history: record.history.clone(), publications };
    let encoded = if appendix.history.is_empty() && appendix.publications.is_empty() {
        postcard::to_stdvec(&(record, unfinished))
    } else {
        postcard::to_stdvec(&(record, unfinished, appendix))
    };
    // These types contain nothing that postcard rejects.
    encoded.unwrap_or_default().into()
}

fn decode(metadata: &[u8]) -> postcard::Result<(Record, Unfinished)> {
    let (mut record, rest) = postcard::take_from_bytes::<Record>(metadata)?;
    let (mut unfinished, rest) = postcard::take_from_bytes::<Unfinished>(rest)?;
    let mut appendix = if rest.is_empty() { Appendix::default() } else { postcard::from_bytes(rest)? };
    for (index, message) in unfinished.messages.iter_mut().enumerate() {
        message.publication = appendix.publications.remove(&index);
    }
    record.history = appendix.history;
    record.sequences = record.received.values().map(|received| received.sequence).collect();
    Ok((record, unfinished))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Queue(Option<StoredPosition>);

    impl Queue {
        fn answer(&mut self, request: PositionRequest) -> PositionAnswer {
            let PositionRequest::Write(expected, offset, metadata) = request else {
                return PositionAnswer::Found(self.0.clone());
            };
            if expected != self.0.as_ref().map_or(Expected::Absent, |stored| Expected::Offset(stored.offset)) {
                return PositionAnswer::Conflict;
            }
            self.0 = Some(StoredPosition { offset, metadata, ..Default::default() });
            PositionAnswer::Stored
        }

        fn connect(&mut self) -> Progress {
            let mut progress = Progress::new(true);
            let answer = self.answer(progress.load());
            progress.on_answer(answer).unwrap();
            progress
        }

        /// Sends the write this many times, as failovers do.
        fn store(&mut self, progress: &mut Progress, attempts: usize) -> Result<Next, Fault> {
            let write = progress.write(&Unfinished::default()).unwrap();
            let answer = (0..attempts).fold(PositionAnswer::Refused, |_, _| self.answer(write.clone()));
            match progress.on_answer(answer)? {
                Next::Read => progress.on_answer(self.answer(PositionRequest::Read)),
                next => Ok(next),
            }
        }
    }

    #[test]
    fn a_repeated_publish_keeps_its_origin_until_it_is_released() {
        let mut queue = Queue::default();
        let mut first = queue.connect();
        assert!(matches!(first.on_publish(7), Receipt::New(ticket) if ticket > first.stored()));
        first.on_publish(8);
        first.on_routed(8);
        queue.store(&mut first, 1).unwrap();
        assert!(first.is_idle());

        let mut second = queue.connect();
        let receipts = [7, 7, 8].map(|id| second.on_publish(id));
        assert_eq!(receipts, [Receipt::Uncertain, Receipt::Duplicate, Receipt::Duplicate]);
        assert_eq!(second.origin(7).unwrap(), first.origin(7).unwrap());
        assert!(second.forget(7).is_some() && second.forget(7).is_none());
        queue.store(&mut second, 1).unwrap();

        let mut third = queue.connect();
        assert!(matches!(third.on_publish(7), Receipt::New(_)));
        assert_eq!(third.origin(7).map(|origin| (origin.sequence, origin.floor)), Some((3, 2)));
    }

    #[test]
    fn a_conflict_fences_a_connection_unless_it_is_with_its_own_write() {
        let mut queue = Queue::default();
        let mut old = queue.connect();
        let mut new = queue.connect();
        old.on_publish(1);
        new.on_publish(2);
        assert_eq!(queue.store(&mut new, 2), Ok(Next::Continue));
        assert!(new.is_idle());
        assert!(queue.store(&mut old, 1).is_err() && old.stored() == Ticket::default());
    }

    #[test]
    fn released_offsets_are_kept_until_they_leave_the_queue() {
        let mut queue = Queue::default();
        let mut first = queue.connect();
        first.require();
        assert!(first.write(&Unfinished::default()).is_none(), "an empty state is not written");
        first.release(Offset(4));
        first.release(Offset(6));
        first.complete(Offset(4));
        queue.store(&mut first, 1).unwrap();
        let mut second = queue.connect();
        assert_eq!([4, 5, 6].map(|offset| second.is_released(Offset(offset))), [true, false, true]);
        second.advance(Offset(7));
        assert!(!second.is_released(Offset(6)));
        assert_eq!(second.incomplete().collect::<Vec<_>>(), [Offset(6)]);
    }
}
