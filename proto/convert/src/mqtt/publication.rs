//! The stored form of an MQTT message. Numbers are big-endian.
//!
//! ```text
//! flags        u8: the QoS in bits 0 and 1, then retain, then whether there is an expiry
//! publisher    u64
//! expiry       seconds (u32) and start (u64), if present
//! topic        length (u16) and bytes
//! properties   length (u32) and bytes
//! payload      the rest
//! ```

use bytes::{Buf, BufMut, Bytes};

const QOS: u8 = 3;
const RETAIN: u8 = 4;
const EXPIRES: u8 = 8;
/// The length of all numbers, in bytes.
const NUMBERS: usize = 1 + 8 + 12 + 2 + 4;
/// The longest time to live that queues accept: ten years, in milliseconds.
const MAX_TTL: u64 = 315_360_000_000;

/// An MQTT message, without the parts of its packet that concern only one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Publication<'a> {
    /// A valid topic name.
    pub topic: &'a str,
    /// The publisher's QoS, from 0 to 2.
    pub qos: u8,
    /// The publisher's retain flag.
    pub retain: bool,
    /// The [`publisher_id`] of the client, for the option No Local; 0 if the message comes from another protocol.
    pub publisher: u64,
    /// The Message Expiry Interval.
    pub expiry: Option<Expiry>,
    /// The encoded MQTT 5 properties that subscribers receive unchanged, without their length.
    pub properties: &'a [u8],
    /// The payload.
    pub payload: &'a [u8],
}

/// The lifetime of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The interval that the publisher set.
    pub seconds: u32,
    /// When the interval began, in milliseconds since 1970.
    pub since: u64,
}

impl Expiry {
    /// The interval for a subscriber at `now`, in milliseconds since 1970. `None` if the message has expired.
    #[must_use]
    pub fn remaining(self, now: u64) -> Option<u32> {
        let waited = u32::try_from(now.saturating_sub(self.since) / 1_000).ok()?;
        // An interval of 0 still reaches the subscribers that are connected.
        (waited < self.seconds.max(1)).then(|| self.seconds - waited)
    }

    /// The time to live in a queue, in milliseconds.
    pub(super) fn ttl(self) -> u64 {
        (u64::from(self.seconds) * 1_000).min(MAX_TTL)
    }
}

/// The number that stands for a client ID in its messages. It is never 0, and it is stored, so it must not change.
#[must_use]
pub fn publisher_id(client_id: &str) -> u64 {
    warren_message::group_hash(client_id.as_bytes()).max(1)
}

impl<'a> Publication<'a> {
    /// Encodes the message into an allocation of its own, which keeps no read buffer alive.
    #[inline]
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let Self { topic, qos, retain, publisher, expiry, properties, payload } = *self;
        let mut out = Vec::with_capacity(NUMBERS + topic.len() + properties.len() + payload.len());
        out.put_u8(qos & QOS | (u8::from(retain) * RETAIN) | (u8::from(expiry.is_some()) * EXPIRES));
        out.put_u64(publisher);
        if let Some(Expiry { seconds, since }) = expiry {
            out.put_u32(seconds);
            out.put_u64(since);
        }
        out.put_u16(topic.len() as u16);
        out.put_slice(topic.as_bytes());
        out.put_u32(properties.len() as u32);
        out.put_slice(properties);
        out.put_slice(payload);
        out.into()
    }

    /// Reads the result of [`Self::encode`]; `None` if it is malformed.
    #[inline]
    #[must_use]
    pub fn parse(mut encoded: &'a [u8]) -> Option<Self> {
        let flags = encoded.try_get_u8().ok()?;
        let publisher = encoded.try_get_u64().ok()?;
        let expiry = match flags & EXPIRES {
            0 => None,
            _ => Some(Expiry { seconds: encoded.try_get_u32().ok()?, since: encoded.try_get_u64().ok()? }),
        };
        let length = encoded.try_get_u16().ok()?;
        let topic = std::str::from_utf8(encoded.split_off(..usize::from(length))?).ok()?;
        let length = encoded.try_get_u32().ok()?;
        let properties = encoded.split_off(..length as usize)?;
        let qos = (flags & QOS).min(2);
        let retain = flags & RETAIN != 0;
        Some(Self { topic, qos, retain, publisher, expiry, properties, payload: encoded })
    }
}
