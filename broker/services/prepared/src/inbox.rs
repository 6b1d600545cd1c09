//! Puts together what the broker sends to a coordinator.

use bytes::{Bytes, BytesMut};
use warren_amqp::{Method, Payload, Properties, basic};
use warren_amqp_client::Client;

use super::error::Failure;
use super::message::Identity;
use super::publisher::Address;

/// The maximum memory reserved for a body before it has arrived.
const AHEAD: u64 = 1 << 20;

/// An event from the broker for a coordinator.
#[derive(Debug)]
pub(crate) enum Event {
    /// A message from the queue.
    Delivery { tag: u64, properties: Bytes, body: Bytes },
    /// No queue gets a message that was published there.
    Returned(Address),
    /// An answer to one publish, or to all up to it.
    Answer { sequence: u64, multiple: bool, taken: bool },
    /// The number of ready messages.
    Length(u64),
}

/// A message of which not everything has arrived.
#[derive(Debug)]
struct Partial {
    kind: Kind,
    properties: Bytes,
    missing: u64,
    body: BytesMut,
}

#[derive(Debug)]
enum Kind {
    Delivery(u64),
    Return(basic::Return),
}

/// Reads a connection's frames.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    partial: Option<Partial>,
}

impl Inbox {
    /// The next event among the frames that were read.
    pub(crate) fn next(&mut self, client: &mut Client) -> Result<Option<Event>, Failure> {
        while let Some(frame) = client.next_frame()? {
            match frame.payload {
                Payload::Method(Method::BasicDeliver(deliver)) => self.begin(Kind::Delivery(deliver.delivery_tag)),
                Payload::Method(Method::BasicReturn(returned)) => self.begin(Kind::Return(returned)),
                Payload::Method(Method::BasicAck(ack)) => {
                    return Ok(Some(Event::Answer { sequence: ack.delivery_tag, multiple: ack.multiple, taken: true }));
                }
                Payload::Method(Method::BasicNack(nack)) => {
                    let (sequence, multiple) = (nack.delivery_tag, nack.multiple);
                    return Ok(Some(Event::Answer { sequence, multiple, taken: false }));
                }
                Payload::Method(Method::QueueDeclareOk(ok)) => return Ok(Some(Event::Length(ok.message_count.into()))),
                Payload::Method(Method::BasicCancel(_)) => return Err(Failure::Cancelled),
                Payload::Header(header) => {
                    if let Some(partial) = &mut self.partial {
                        (partial.properties, partial.missing) = (header.properties, header.body_size);
                    }
                }
                Payload::Body(part) => {
                    if let Some(partial) = &mut self.partial {
                        partial.add(&part);
                    }
                }
                _ => continue,
            }
            if let Some(whole) = self.partial.take_if(|partial| partial.missing == 0) {
                return Ok(Some(whole.into_event()));
            }
        }
        Ok(None)
    }

    fn begin(&mut self, kind: Kind) {
        // The header says how much is missing.
        self.partial = Some(Partial { kind, properties: Bytes::new(), missing: u64::MAX, body: BytesMut::new() });
    }
}

impl Partial {
    fn add(&mut self, part: &[u8]) {
        if self.body.is_empty() {
            self.body.reserve(usize::try_from(self.missing.min(AHEAD)).unwrap_or(0));
        }
        self.body.extend_from_slice(part);
        self.missing = self.missing.saturating_sub(part.len() as u64);
    }

    fn into_event(self) -> Event {
        let Self { kind, properties, body, .. } = self;
        match kind {
            Kind::Delivery(tag) => Event::Delivery { tag, properties, body: body.freeze() },
            Kind::Return(returned) => {
                let id = Properties::parse(&properties).map(|properties| Identity::of(&properties));
                let (exchange, key) = (returned.exchange, returned.routing_key);
                Event::Returned(Address { exchange, key, id: id.unwrap_or_default() })
            }
        }
    }
}
