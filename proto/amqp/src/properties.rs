//! A message's content header and its properties. The header keeps the properties as received.
//! [`Properties`] finds each of them in one pass, without copying.

use bytes::{BufMut, Bytes, BytesMut};

use crate::table::{self, FieldTable};
use crate::wire::{self, Cursor, WireError};

/// Class `basic`, the only one with content.
pub const BASIC: u16 = 60;

/// A content header frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentHeader {
    /// The class number, which is [`BASIC`].
    pub class: u16,
    /// Bytes of the body that follows.
    pub body_size: u64,
    /// The flags and the property list in wire form, as a broker keeps them and passes them on.
    pub properties: Bytes,
}

impl ContentHeader {
    /// Reads the payload of a header frame, without checking the properties.
    ///
    /// # Errors
    /// If it is too short.
    #[inline]
    pub fn decode(payload: &Bytes) -> Result<Self, WireError> {
        ContentHeader::read(&mut Cursor::new(payload))
    }

    #[inline]
    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, WireError> {
        // The weight has no use, and RabbitMQ ignores it as well.
        let class = from.u16()?;
        let _weight = from.u16()?;
        let body_size = from.u64()?;
        if from.remaining() < 2 {
            return Err(WireError::Truncated);
        }
        Ok(ContentHeader { class, body_size, properties: from.rest() })
    }

    /// Writes the payload of a header frame.
    pub fn encode(&self, to: &mut BytesMut) {
        to.put_u16(self.class);
        to.put_u16(0);
        to.put_u64(self.body_size);
        to.put_slice(&self.properties);
    }
}

/// A property, by its position in the list (bit 15 is the flag of the first one).
#[derive(Clone, Copy)]
#[repr(u8)]
enum Slot {
    ContentType,
    ContentEncoding,
    Headers,
    DeliveryMode,
    Priority,
    CorrelationId,
    ReplyTo,
    Expiration,
    MessageId,
    Timestamp,
    Kind,
    UserId,
    AppId,
    ClusterId,
}

const SLOTS: usize = 14;

impl Slot {
    const ALL: [Slot; SLOTS] = [
        Slot::ContentType,
        Slot::ContentEncoding,
        Slot::Headers,
        Slot::DeliveryMode,
        Slot::Priority,
        Slot::CorrelationId,
        Slot::ReplyTo,
        Slot::Expiration,
        Slot::MessageId,
        Slot::Timestamp,
        Slot::Kind,
        Slot::UserId,
        Slot::AppId,
        Slot::ClusterId,
    ];

    const fn flag(self) -> u16 {
        0x8000 >> self as u8
    }
}

/// Validated properties in wire form, with the offset of each. Strings may have
/// any bytes, as RabbitMQ does not require UTF-8 here either.
#[derive(Clone, Debug)]
pub struct Properties {
    wire: Bytes,
    flags: u16,
    at: [u32; SLOTS],
}

impl Properties {
    /// Finds the properties in `wire` (as in [`ContentHeader::properties`]) and checks all of
    /// them, including the headers' table. Flags without a property are ignored, as by RabbitMQ.
    ///
    /// # Errors
    /// If they are malformed.
    pub fn parse(wire: &Bytes) -> Result<Self, WireError> {
        let mut from = Cursor::new(wire);
        let flags = from.u16()?;
        let mut at = [0; SLOTS];
        for (slot, offset) in Slot::ALL.into_iter().zip(&mut at) {
            if flags & slot.flag() == 0 {
                continue;
            }
            *offset = u32::try_from(from.position()).map_err(|_| WireError::Truncated)?;
            match slot {
                Slot::Headers => drop(from.table()?),
                Slot::DeliveryMode | Slot::Priority => from.skip(1)?,
                Slot::Timestamp => from.skip(8)?,
                _ => {
                    let length = from.u8()?;
                    from.skip(usize::from(length))?;
                }
            }
        }
        from.finish()?;
        Ok(Properties { wire: wire.clone(), flags, at })
    }

    /// The properties in wire form.
    pub fn as_bytes(&self) -> &Bytes {
        &self.wire
    }

    fn cursor(&self, slot: Slot) -> Option<Cursor<'_>> {
        if self.flags & slot.flag() == 0 {
            return None;
        }
        let mut from = Cursor::new(&self.wire);
        from.skip(usize::try_from(*self.at.get(slot as usize)?).ok()?).ok()?;
        Some(from)
    }

    fn string(&self, slot: Slot) -> Option<Bytes> {
        let mut from = self.cursor(slot)?;
        let length = from.u8().ok()?;
        from.take(usize::from(length)).ok()
    }

    /// The MIME type of the body.
    pub fn content_type(&self) -> Option<Bytes> {
        self.string(Slot::ContentType)
    }

    /// The MIME encoding of the body.
    pub fn content_encoding(&self) -> Option<Bytes> {
        self.string(Slot::ContentEncoding)
    }

    /// The application's headers.
    pub fn headers(&self) -> Option<FieldTable> {
        self.cursor(Slot::Headers)?.table().ok()
    }

    /// 2 is persistent, anything else is not.
    pub fn delivery_mode(&self) -> Option<u8> {
        self.cursor(Slot::DeliveryMode)?.u8().ok()
    }

    /// Whether the message is persistent.
    pub fn is_persistent(&self) -> bool {
        self.delivery_mode() == Some(2)
    }

    /// The priority, from 0 to 255; higher values are delivered first.
    pub fn priority(&self) -> Option<u8> {
        self.cursor(Slot::Priority)?.u8().ok()
    }

    /// Chosen by the application.
    pub fn correlation_id(&self) -> Option<Bytes> {
        self.string(Slot::CorrelationId)
    }

    /// Where to send replies.
    pub fn reply_to(&self) -> Option<Bytes> {
        self.string(Slot::ReplyTo)
    }

    /// The time to live in milliseconds, as decimal digits.
    pub fn expiration(&self) -> Option<Bytes> {
        self.string(Slot::Expiration)
    }

    /// Chosen by the application.
    pub fn message_id(&self) -> Option<Bytes> {
        self.string(Slot::MessageId)
    }

    /// Seconds since 1970.
    pub fn timestamp(&self) -> Option<u64> {
        self.cursor(Slot::Timestamp)?.u64().ok()
    }

    /// The property `type`, which the application chooses.
    pub fn kind(&self) -> Option<Bytes> {
        self.string(Slot::Kind)
    }

    /// The publisher's user. If present, it must be the connection's user.
    pub fn user_id(&self) -> Option<Bytes> {
        self.string(Slot::UserId)
    }

    /// Chosen by the application.
    pub fn app_id(&self) -> Option<Bytes> {
        self.string(Slot::AppId)
    }

    /// Unused.
    pub fn cluster_id(&self) -> Option<Bytes> {
        self.string(Slot::ClusterId)
    }

    /// A builder with all properties, to change some and encode them again.
    pub fn to_builder(&self) -> PropertiesBuilder {
        PropertiesBuilder {
            content_type: self.content_type(),
            content_encoding: self.content_encoding(),
            headers: self.headers(),
            delivery_mode: self.delivery_mode(),
            priority: self.priority(),
            correlation_id: self.correlation_id(),
            reply_to: self.reply_to(),
            expiration: self.expiration(),
            message_id: self.message_id(),
            timestamp: self.timestamp(),
            kind: self.kind(),
            user_id: self.user_id(),
            app_id: self.app_id(),
            cluster_id: self.cluster_id(),
        }
    }
}

/// Properties in wire form, split at their headers, so that one header can be changed while
/// everything else is copied unread.
pub(crate) struct Split<'a> {
    flags: u16,
    before: &'a [u8],
    headers: &'a [u8],
    after: &'a [u8],
}

impl<'a> Split<'a> {
    /// `None` if the properties end too early.
    pub(crate) fn of(wire: &'a [u8]) -> Option<Self> {
        let (flags, list) = wire.split_first_chunk()?;
        let flags = u16::from_be_bytes(*flags);
        let mut begin = 0;
        for slot in [Slot::ContentType, Slot::ContentEncoding] {
            if flags & slot.flag() != 0 {
                begin += 1 + usize::from(*list.get(begin)?);
            }
        }
        let (before, rest) = list.split_at_checked(begin)?;
        if flags & Slot::Headers.flag() == 0 {
            return Some(Self { flags, before, headers: &[], after: rest });
        }
        let (length, rest) = rest.split_first_chunk()?;
        let (headers, after) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        Some(Self { flags, before, headers, after })
    }

    /// The value of a header in wire form, beginning with the letter of its type.
    pub(crate) fn header(&self, name: &str) -> Option<&'a [u8]> {
        self.headers.get(table::find(self.headers, name)?)?.get(1 + name.len()..)
    }

    /// The properties without any header of this name, or with this value in wire form for it. They
    /// are written into `scratch`, so that many messages share an allocation.
    pub(crate) fn with(&self, name: &str, value: Option<&[u8]>, scratch: &mut BytesMut) -> Bytes {
        let added = value.map_or(0, |value| 1 + name.len() + value.len());
        scratch.reserve(2 + self.before.len() + 4 + self.headers.len() + added + self.after.len());
        scratch.put_u16(self.flags | Slot::Headers.flag());
        scratch.put_slice(self.before);
        let table = scratch.len();
        scratch.put_u32(0);
        let mut rest = self.headers;
        while let Some(field) = table::find(rest, name) {
            scratch.put_slice(&rest[..field.start]);
            rest = &rest[field.end..];
        }
        scratch.put_slice(rest);
        if let Some(value) = value {
            wire::put_short_bytes(scratch, name.as_bytes());
            scratch.put_slice(value);
        }
        match u32::try_from(scratch.len() - table - 4).unwrap_or(u32::MAX) {
            0 => {
                scratch.truncate(table);
                scratch[..2].copy_from_slice(&(self.flags & !Slot::Headers.flag()).to_be_bytes());
            }
            length => scratch[table..table + 4].copy_from_slice(&length.to_be_bytes()),
        }
        scratch.put_slice(self.after);
        scratch.split().freeze()
    }
}

/// Whether properties in wire form have a header of this name. Later headers are not read.
#[must_use]
pub fn has_header(wire: &[u8], name: &str) -> bool {
    encoded_header(wire, name).is_some()
}

/// The value of a header in encoded properties, beginning with the letter of its type. Nothing is copied.
#[must_use]
pub fn encoded_header<'a>(wire: &'a [u8], name: &str) -> Option<&'a [u8]> {
    Split::of(wire)?.header(name)
}

/// Adds a header with a long value to properties in wire form (as in
/// [`ContentHeader::properties`]), in place of any header of that name. Everything else is copied
/// unchanged. The result is written into `scratch`, so that many messages share an allocation.
///
/// # Errors
/// If the properties end before their headers do.
pub fn with_long_header(wire: &Bytes, name: &str, number: i64, scratch: &mut BytesMut) -> Result<Bytes, WireError> {
    let mut value = [b'l'; 9];
    value[1..].copy_from_slice(&number.to_be_bytes());
    Ok(Split::of(wire).ok_or(WireError::Truncated)?.with(name, Some(&value), scratch))
}

/// Properties to be encoded. Strings are truncated to 255 bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "named as in Properties")]
pub struct PropertiesBuilder {
    pub content_type: Option<Bytes>,
    pub content_encoding: Option<Bytes>,
    pub headers: Option<FieldTable>,
    pub delivery_mode: Option<u8>,
    pub priority: Option<u8>,
    pub correlation_id: Option<Bytes>,
    pub reply_to: Option<Bytes>,
    pub expiration: Option<Bytes>,
    pub message_id: Option<Bytes>,
    pub timestamp: Option<u64>,
    pub kind: Option<Bytes>,
    pub user_id: Option<Bytes>,
    pub app_id: Option<Bytes>,
    pub cluster_id: Option<Bytes>,
}

impl PropertiesBuilder {
    /// Encodes the flags and the property list.
    pub fn encode(&self) -> Bytes {
        let mut to = BytesMut::with_capacity(96 + self.headers.as_ref().map_or(0, |headers| headers.as_bytes().len()));
        to.put_u16(0);
        let mut flags = 0;
        for slot in Slot::ALL {
            let string = match slot {
                Slot::ContentType => &self.content_type,
                Slot::ContentEncoding => &self.content_encoding,
                Slot::CorrelationId => &self.correlation_id,
                Slot::ReplyTo => &self.reply_to,
                Slot::Expiration => &self.expiration,
                Slot::MessageId => &self.message_id,
                Slot::Kind => &self.kind,
                Slot::UserId => &self.user_id,
                Slot::AppId => &self.app_id,
                Slot::ClusterId => &self.cluster_id,
                Slot::Headers => {
                    if let Some(headers) = &self.headers {
                        flags |= slot.flag();
                        wire::put_long_str(&mut to, headers.as_bytes());
                    }
                    continue;
                }
                Slot::DeliveryMode | Slot::Priority => {
                    let byte = if matches!(slot, Slot::Priority) { self.priority } else { self.delivery_mode };
                    if let Some(byte) = byte {
                        flags |= slot.flag();
                        to.put_u8(byte);
                    }
                    continue;
                }
                Slot::Timestamp => {
                    if let Some(seconds) = self.timestamp {
                        flags |= slot.flag();
                        to.put_u64(seconds);
                    }
                    continue;
                }
            };
            if let Some(string) = string {
                flags |= slot.flag();
                wire::put_short_bytes(&mut to, string);
            }
        }
        if let Some(head) = to.first_chunk_mut::<2>() {
            *head = flags.to_be_bytes();
        }
        to.freeze()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use super::*;
    use crate::table::Value;

    #[test]
    fn adding_a_long_header_preserves_all_other_properties() {
        let mut scratch = BytesMut::new();
        let name = "x-stream-offset";
        let all = PropertiesBuilder {
            content_type: Some("text/plain".into()),
            content_encoding: Some("gzip".into()),
            delivery_mode: Some(2),
            timestamp: Some(7),
            app_id: Some("warren".into()),
            ..PropertiesBuilder::default()
        };
        let tables = [
            None,
            Some(FieldTable::default()),
            Some(FieldTable::from([("a", Value::from(1))])),
            Some(FieldTable::from([("a", Value::from(1)), (name, Value::from("mine")), ("b", Value::from(true))])),
        ];
        for headers in tables {
            for builder in [PropertiesBuilder::default(), all.clone()] {
                let builder = PropertiesBuilder { headers: headers.clone(), ..builder };
                let found = with_long_header(&builder.encode(), name, 5_000_000_000, &mut scratch).unwrap();
                let kept = headers.iter().flat_map(|table| table.iter().collect::<Vec<_>>());
                let expected = kept
                    .filter(|(key, _)| key != name)
                    .chain([(Bytes::from(name), Value::from(5_000_000_000i64))])
                    .collect();
                assert_eq!(
                    Properties::parse(&found).unwrap().to_builder(),
                    PropertiesBuilder { headers: Some(expected), ..builder }
                );
            }
        }
        assert!(with_long_header(&Bytes::from_static(&[0x80]), name, 1, &mut scratch).is_err());
    }
}
