//! Sends `PUBLISH` packets, and tracks those that the client has not acknowledged.
//!
//! The packet identifier of a message from the session's queue derives from its offset. A resend therefore keeps it on any
//! node, although it is never stored. Other messages take their identifiers from a separate range.

use std::sync::Arc;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_broker::storage::spool::{Spool, Spooled};
use warren_client_layer::streams::Offset;
use warren_convert::mqtt::Publication;
use warren_mqtt::{Ack, Packet, PublishHead, QoS, Reason};

use crate::aliases::OutboundAliases;
use crate::echoes::Echoes;
use crate::fault::Fault;
use crate::replays::Unacknowledged;
use crate::subscriptions::{Path, Selection};
use crate::wire::Output;
use crate::{now_millis, portable};

/// The identifiers up to this one belong to the session's queue.
const QUEUE_IDS: u16 = 49_152;
/// The maximum number of unacknowledged messages, so that one of the other identifiers is always free.
pub(crate) const MAX_IN_FLIGHT: u16 = u16::MAX - QUEUE_IDS;

/// Where a message comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The tag is missing if an earlier connection has sent the message.
    Session {
        tag: Option<u64>,
        offset: Offset,
    },
    Group {
        tag: u64,
    },
    Retained(Box<Unacknowledged>),
}

impl Source {
    pub(crate) fn retained(topic: Arc<str>, publication: Bytes, selection: &Selection) -> Self {
        Self::Retained(Box::new(Unacknowledged {
            id: None,
            topic,
            qos: selection.qos as u8,
            identifier: selection.identifiers.first().copied(),
            is_released: false,
            publication: Some(publication),
        }))
    }

    fn tag(&self) -> Option<u64> {
        match self {
            Self::Session { tag, .. } => *tag,
            Self::Group { tag } => Some(*tag),
            Self::Retained(_) => None,
        }
    }
}

/// A message to send.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) source: Source,
    /// An encoded [`Publication`]; `None` if the client has the message and needs only `PUBREL`.
    pub(crate) publication: Option<Bytes>,
    pub(crate) selection: Selection,
    pub(crate) dup: bool,
}

/// The packet that completes or advances a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    Ack,
    Rec,
    Comp,
}

#[derive(Debug)]
struct Flight {
    source: Source,
    awaited: Awaited,
    /// Orders the retained messages for a resend.
    number: u64,
}

/// How far the session's connections have got in its queue.
///
/// After a restart or a failover, a queue marks thousands of messages as redelivered that it merely could have delivered.
/// Only the connections know which of them have reached the client.
#[derive(Debug)]
struct Frontier {
    /// The offset after the highest one that was sent.
    next: Offset,
    /// Whether that includes the earlier connections.
    is_complete: bool,
}

#[derive(Debug)]
pub(crate) struct Outbound {
    in_flight: FxHashMap<u16, Flight>,
    quota: u16,
    last_id: u16,
    sent: u64,
    /// The message that waits for the quota, for its identifier, or for the answer to its publish.
    blocked: Option<Box<Outgoing>>,
    /// The publication of that message, after it has moved to the spool.
    spooled: Option<Box<Spooled>>,
    aliases: OutboundAliases,
    frontier: Frontier,
    pub(crate) echoes: Echoes,
    /// The delivery tags to acknowledge.
    pub(crate) finished: Vec<u64>,
}

impl Outbound {
    /// `quota` must be between 1 and [`MAX_IN_FLIGHT`]. `first_unsent` is the previous connection's [`Self::first_unsent`].
    pub(crate) fn new(quota: u16, alias_maximum: u16, publisher: u64, first_unsent: Option<Offset>) -> Self {
        // After a crash, the client may still hold identifiers of retained messages that nothing has stored.
        let last_id = rand::random_range(QUEUE_IDS..u16::MAX);
        let in_flight = FxHashMap::default();
        let aliases = OutboundAliases::new(alias_maximum);
        let frontier = Frontier { next: first_unsent.unwrap_or(Offset(0)), is_complete: first_unsent.is_some() };
        let echoes = Echoes::new(publisher);
        Self {
            in_flight,
            quota,
            last_id,
            sent: 0,
            blocked: None,
            spooled: None,
            aliases,
            frontier,
            echoes,
            finished: Vec::new(),
        }
    }

    /// The offset in the session's queue from which no connection has sent a message, if it is known.
    #[inline]
    pub(crate) fn first_unsent(&self) -> Option<Offset> {
        self.frontier.is_complete.then_some(self.frontier.next)
    }

    /// Like [`Self::first_unsent`], but the blocked message counts as sent, because its selection is final.
    pub(crate) fn first_untaken(&self) -> Option<Offset> {
        let Some(Outgoing { source: Source::Session { offset, .. }, dup, .. }) = self.blocked.as_deref() else {
            return self.first_unsent();
        };
        let is_known = self.frontier.is_complete || !dup;
        is_known.then_some(self.frontier.next.max(Offset(offset.0 + 1)))
    }

    /// Whether a message from the session's queue is in flight or blocked.
    pub(crate) fn has_session_messages(&self) -> bool {
        let in_flight = self.in_flight.values().map(|flight| &flight.source);
        let blocked = self.blocked.iter().map(|message| &message.source);
        in_flight.chain(blocked).any(|source| matches!(source, Source::Session { .. }))
    }

    pub(crate) fn quota(&self) -> u16 {
        self.quota
    }

    #[inline]
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    /// Sends a message, or keeps it for [`Self::unblock`]. No other message may be blocked.
    #[inline]
    pub(crate) fn send(&mut self, out: &mut Output, message: Outgoing) {
        let qos = message.selection.qos;
        let Some(id) = (if qos == QoS::AtMostOnce { Some(0) } else { self.free_id(&message.source) }) else {
            return self.blocked = Some(Box::new(message));
        };
        let publication = message.publication.as_deref().and_then(Publication::parse);
        if let Source::Session { offset, .. } = message.source {
            if !self.echoes.admit(Path::Queue, publication.into_iter()) {
                return self.blocked = Some(Box::new(message));
            }
            self.frontier.next = self.frontier.next.max(Offset(offset.0 + 1));
            // A queue delivers in order, so no connection has got beyond a message that is delivered for the first time.
            self.frontier.is_complete |= !message.dup;
        }
        let awaited = match &message.publication {
            None => {
                out.send(&Packet::PubRel(Ack::new(id, Reason::SUCCESS)));
                Some(Awaited::Comp)
            }
            Some(_) => publication
                .filter(|publication| self.write(out, publication, &message.selection, id, message.dup))
                .and([None, Some(Awaited::Ack), Some(Awaited::Rec)][qos as usize]),
        };
        let Some(awaited) = awaited else { return self.finished.extend(message.source.tag()) };
        self.sent += 1;
        self.in_flight.insert(id, Flight { source: message.source, awaited, number: self.sent });
    }

    /// Retries the blocked message. It is dropped if it is a redelivery of one that the client has received meanwhile.
    #[inline]
    pub(crate) fn unblock(&mut self, out: &mut Output, is_released: impl FnOnce(Offset) -> bool) {
        let Some(mut message) = self.blocked.take() else { return };
        let spooled = self.spooled.take();
        match message.source {
            Source::Session { tag: Some(tag), offset } if is_released(offset) => self.finished.push(tag),
            _ if spooled.is_some()
                && message.selection.qos != QoS::AtMostOnce
                && self.free_id(&message.source).is_none() =>
            {
                self.blocked = Some(message);
                self.spooled = spooled;
            }
            _ => {
                if let Some(spooled) = spooled {
                    message.publication = Some(spooled.load());
                }
                self.send(out, *message);
            }
        }
    }

    /// Moves the blocked message to the spool, because the client may never acknowledge. A retained message is in memory anyway.
    #[inline]
    pub(crate) fn spool_blocked<'a>(&mut self, spool: impl FnOnce() -> &'a Spool) {
        if let Some(message) = &mut self.blocked
            && !matches!(message.source, Source::Retained(_))
            && let Some(publication) = message.publication.take()
        {
            self.spooled = Some(Box::new(spool().store(publication)));
        }
    }

    #[inline]
    fn free_id(&mut self, source: &Source) -> Option<u16> {
        if self.in_flight.len() >= usize::from(self.quota) {
            return None;
        }
        let fixed = match source {
            Source::Session { offset, .. } => Some((offset.0 % u64::from(QUEUE_IDS)) as u16 + 1),
            Source::Retained(retained) => retained.id,
            Source::Group { .. } => None,
        };
        if let Some(id) = fixed {
            return (!self.in_flight.contains_key(&id)).then_some(id);
        }
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(QUEUE_IDS + 1);
            if !self.in_flight.contains_key(&self.last_id) {
                return Some(self.last_id);
            }
        }
    }

    /// Encodes a client's message. Returns false if it has expired, or if the subscriber would not accept it.
    #[inline]
    pub(crate) fn write(
        &mut self,
        out: &mut Output,
        publication: &Publication<'_>,
        selection: &Selection,
        id: u16,
        dup: bool,
    ) -> bool {
        portable::properties(publication).is_some_and(|properties| {
            self.write_unchecked(out, &Publication { properties: &properties, ..*publication }, selection, id, dup)
        })
    }

    /// Encodes a message whose text is valid. Returns false if it has expired or is too large for the client.
    #[inline]
    pub(crate) fn write_unchecked(
        &mut self,
        out: &mut Output,
        publication: &Publication<'_>,
        selection: &Selection,
        id: u16,
        dup: bool,
    ) -> bool {
        let message_expiry = match publication.expiry.map(|expiry| expiry.remaining(now_millis())) {
            // A delivery that has begun is completed.
            Some(None) if !dup => return false,
            remaining => remaining.map(Option::unwrap_or_default),
        };
        let topic = publication.topic.as_bytes();
        let Selection { qos, retain, identifiers } = selection;
        let plain = PublishHead {
            dup,
            qos: *qos,
            retain: *retain,
            id,
            topic,
            topic_alias: None,
            message_expiry,
            subscription_ids: identifiers,
            properties: publication.properties,
        };
        let version = out.version;
        let payload = publication.payload;
        let fits = |head: &PublishHead<'_>| head.packet_size(version, payload.len()) <= out.max_packet_size;
        let aliased = match self.aliases.get(topic) {
            Some(alias) => Some(PublishHead { topic: &[], topic_alias: Some(alias), ..plain }),
            None => self.aliases.unused().map(|alias| PublishHead { topic_alias: Some(alias), ..plain }),
        };
        let Some(head) = aliased.into_iter().chain([plain]).find(fits) else { return false };
        if head.topic_alias.is_some() && !head.topic.is_empty() {
            self.aliases.assign(topic);
        }
        head.encode(version, payload.len(), &mut out.buffer.tail);
        out.buffer.tail.extend_from_slice(payload);
        out.sent.publishes += 1;
        true
    }

    /// Ends a delivery with `PUBACK`, `PUBCOMP`, or a `PUBREC` that reports an error. An unknown identifier is ignored,
    /// because it may be that of an earlier connection. Returns the delivery's source.
    #[inline]
    pub(crate) fn complete(&mut self, id: u16, packet: Awaited) -> Result<Option<Source>, Fault> {
        let Some(flight) = self.in_flight.remove(&id) else { return Ok(None) };
        if flight.awaited != packet {
            self.in_flight.insert(id, flight);
            return Err(mismatch(id));
        }
        self.finished.extend(flight.source.tag());
        Ok(Some(flight.source))
    }

    /// Handles a successful `PUBREC`, which the client may repeat. Returns the delivery's source, if it is known.
    pub(crate) fn on_received(&mut self, id: u16) -> Result<Option<&Source>, Fault> {
        let Some(flight) = self.in_flight.get_mut(&id) else { return Ok(None) };
        if flight.awaited == Awaited::Ack {
            return Err(mismatch(id));
        }
        flight.awaited = Awaited::Comp;
        Ok(Some(&flight.source))
    }

    /// The retained messages that are in flight or blocked, in the order in which they were taken.
    ///
    /// A first delivery has its publication only if the connection `is_closing`. Most are acknowledged within moments, so
    /// storing them would only enlarge each write.
    pub(crate) fn unacknowledged_retained(&self, is_closing: bool) -> Vec<Unacknowledged> {
        let in_flight = self.in_flight.iter().filter(|(id, _)| **id > QUEUE_IDS).filter_map(|(id, flight)| {
            let Source::Retained(retained) = &flight.source else { return None };
            let is_released = flight.awaited == Awaited::Comp;
            let mut message = Unacknowledged { id: Some(*id), is_released, ..(**retained).clone() };
            if is_released || (retained.id.is_none() && !is_closing) {
                message.publication = None;
            }
            Some((flight.number, message))
        });
        let mut all: Vec<_> = in_flight.collect();
        all.sort_unstable_by_key(|(number, _)| *number);
        if let Some(Outgoing { source: Source::Retained(blocked), .. }) = self.blocked.as_deref() {
            let mut message = (**blocked).clone();
            // A delivery that has not begun takes the topic's value when it does.
            if message.id.is_none() {
                message.publication = None;
            }
            all.push((0, message));
        }
        all.into_iter().map(|(_, retained)| retained).collect()
    }

    pub(crate) fn shrink(&mut self) {
        self.in_flight.shrink_to_fit();
        self.finished.shrink_to_fit();
    }
}

fn mismatch(id: u16) -> Fault {
    Fault::protocol(format_args!("the acknowledgement of packet {id} does not fit its QoS or its state"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use warren_mqtt::{MAX_PACKET_SIZE, PacketReader, Publish, Version};

    use super::*;

    fn message(offset: u64, topic: &str) -> Outgoing {
        let publication = Some(Publication { topic, qos: 1, ..Publication::default() }.encode());
        let selection = Selection { qos: QoS::AtLeastOnce, ..Selection::default() };
        Outgoing {
            source: Source::Session { tag: Some(offset), offset: Offset(offset) },
            publication,
            selection,
            dup: false,
        }
    }

    fn sent(out: &mut Output) -> Vec<Publish> {
        let mut reader = PacketReader::client(out.version, MAX_PACKET_SIZE);
        reader.buffer().extend_from_slice(&out.buffer.tail.split());
        let publish = |packet| if let Packet::Publish(publish) = packet { publish } else { panic!("{packet:?}") };
        std::iter::from_fn(|| reader.next_packet().unwrap()).map(publish).collect()
    }

    #[test]
    fn a_message_waits_for_its_identifier_and_for_the_quota() {
        let mut outbound = Outbound::new(2, 0, 1, None);
        let mut out = Output::new(Version::V3_1_1);
        let wrapped = 5 + u64::from(QUEUE_IDS);
        outbound.send(&mut out, message(5, "a"));
        outbound.send(&mut out, message(wrapped, "b"));
        assert!(outbound.is_blocked() && outbound.complete(6, Awaited::Comp).is_err());
        outbound.complete(6, Awaited::Ack).unwrap();
        outbound.unblock(&mut out, |_| false);
        (1..=2).for_each(|later| outbound.send(&mut out, message(wrapped + later, "c")));
        assert!(outbound.is_blocked());
        assert_eq!(sent(&mut out).iter().map(|publish| publish.id).collect::<Vec<_>>(), [6, 6, 7]);
        assert_eq!(outbound.finished, [5]);
    }

    #[test]
    fn an_oversized_message_is_skipped_without_using_an_alias() {
        let mut outbound = Outbound::new(9, 1, 1, None);
        let mut out = Output::new(Version::V5);
        out.max_packet_size = 16;
        for (offset, topic) in (0..).zip(["much/too/long/for/the/client", "a", "b", "a"]) {
            outbound.send(&mut out, message(offset, topic));
        }
        let packets = sent(&mut out);
        let aliases: Vec<_> = packets.iter().map(|it| (it.topic_str(), it.properties.topic_alias())).collect();
        assert_eq!(aliases, [("a", Some(1)), ("b", None), ("", Some(1))]);
        assert_eq!(outbound.finished, [0]);
    }
}
