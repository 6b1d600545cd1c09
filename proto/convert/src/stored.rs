//! Carries a message of any format over AMQP 0-9-1 as it is stored, for links between Warren clusters. The body stays the
//! body. Everything else is one row of a block, in the only header of the properties.

use bytes::{BufMut, Bytes, BytesMut};
use warren_amqp::ShortStr;
use warren_message::block::{self, Rows};
use warren_message::{Envelope, Format, Message};

use crate::{Incoming, Metadata, amqp091, mqtt};

/// The name of the header, and of the argument by which a consumer requests this form.
pub const HEADER: &str = "x-warren-stored";

/// The property flags that announce only headers.
const FLAGS: u16 = 0x2000;
/// The bytes before the row: the flags, the table's length, the header's name, and its value's type and length.
const PREFIX: usize = 2 + 4 + 1 + HEADER.len() + 1 + 4;

fn put_prefix(out: &mut impl BufMut, row: usize) {
    out.put_u16(FLAGS);
    out.put_u32((PREFIX - 6 + row) as u32);
    out.put_u8(HEADER.len() as u8);
    out.put_slice(HEADER.as_bytes());
    out.put_u8(b'S');
    out.put_u32(row as u32);
}

/// The properties and the body that carry a message.
#[must_use]
pub fn wrap(mut message: Message) -> (Bytes, Bytes) {
    let body = std::mem::take(&mut message.body);
    let mut properties = BytesMut::with_capacity(PREFIX + block::max_size(&message));
    properties.put_bytes(0, PREFIX);
    block::write([&message], &mut properties);
    let row = properties.len() - PREFIX;
    put_prefix(&mut &mut properties[..PREFIX], row);
    (properties.freeze(), body)
}

/// The inverse of [`wrap`]; `None` for any other properties.
#[must_use]
pub fn unwrap(properties: &Bytes, body: &Bytes) -> Option<Message> {
    let (prefix, row) = properties.split_at_checked(PREFIX)?;
    let mut expected = [0; PREFIX];
    put_prefix(&mut &mut expected[..], row.len());
    let row = Rows::new(row).next().filter(|_| prefix == expected)?.ok()?;
    Some(Message { body: body.clone(), ..row.message(properties) })
}

/// A stored message that a link publishes. It is routed by the address of its carrier, but keeps its own exchange and
/// routing key.
#[derive(Debug)]
pub struct StoredPublish {
    address: (ShortStr, ShortStr),
    is_mandatory: bool,
    envelope: Envelope,
    message: Message,
}

impl StoredPublish {
    /// `None` if the carrier is not a result of [`wrap`], or its message has no valid envelope.
    pub fn of(carrier: impl Incoming, scratch: &mut BytesMut) -> Option<Self> {
        let (exchange, routing_key) = carrier.address();
        let address = (exchange.clone(), routing_key.clone());
        let is_mandatory = carrier.is_mandatory();
        let carrier = carrier.into_message(scratch);
        let message = unwrap(&carrier.properties, &carrier.body)?;
        Some(Self { address, is_mandatory, envelope: message.envelope.decode()?, message })
    }
}

impl Incoming for StoredPublish {
    fn address(&self) -> (&ShortStr, &ShortStr) {
        (&self.address.0, &self.address.1)
    }

    fn topic(&self) -> Option<&str> {
        mqtt::topic_of(&self.message)
    }

    fn size(&self) -> usize {
        self.message.body.len()
    }

    fn is_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn properties(&self) -> Option<&Bytes> {
        Some(&self.message.properties).filter(|properties| !properties.is_empty())
    }

    fn set_properties(&mut self, properties: Bytes) {
        self.message.properties = properties;
    }

    fn metadata(&self) -> Metadata {
        Metadata::parse(&self.message.properties).unwrap_or_default()
    }

    fn into_message(self, _: &mut BytesMut) -> Message {
        let Self { mut envelope, message, .. } = self;
        if envelope.format == Format::AMQP_091 {
            // The broker has authorized the properties, and may have changed them.
            let sender = envelope.annotations.sender;
            envelope = amqp091::envelope(&message.properties);
            envelope.annotations.sender = sender;
        }
        Message { envelope: Envelope { batch: None, transaction: None, ..envelope }.encode(), ..message }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_amqp::Properties;

    use super::*;

    #[test]
    fn a_message_survives_and_its_carrier_is_valid_amqp() {
        let message = Message {
            envelope: Envelope { format: Format::MQTT, priority: 3, ..Envelope::default() }.encode(),
            ..Message::bare("exchange".into(), "k".repeat(300).into(), "opaque".into(), "body".into())
        };
        let (properties, body) = wrap(message.clone());
        assert_eq!(unwrap(&properties, &body), Some(message));
        assert!(Properties::parse(&properties).unwrap().headers().unwrap().get(HEADER).is_some());
        assert!((0..properties.len()).all(|end| unwrap(&properties.slice(..end), &body).is_none()));
    }
}
