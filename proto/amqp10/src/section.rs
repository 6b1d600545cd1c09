//! The sections of a message (part 3.2).
#![allow(missing_docs, reason = "the constants have the standard's names")]

use bytes::{Bytes, BytesMut};

use crate::{DecodeError, Items, Value};

pub const HEADER: u64 = 0x70;
pub const DELIVERY_ANNOTATIONS: u64 = 0x71;
pub const MESSAGE_ANNOTATIONS: u64 = 0x72;
pub const PROPERTIES: u64 = 0x73;
pub const APPLICATION_PROPERTIES: u64 = 0x74;
pub const DATA: u64 = 0x75;
pub const SEQUENCE: u64 = 0x76;
pub const VALUE: u64 = 0x77;
pub const FOOTER: u64 = 0x78;

/// The symbolic descriptors, in the order of their codes.
const NAMES: [&str; 9] = [
    "amqp:header:list",
    "amqp:delivery-annotations:map",
    "amqp:message-annotations:map",
    "amqp:properties:list",
    "amqp:application-properties:map",
    "amqp:data:binary",
    "amqp:amqp-sequence:list",
    "amqp:amqp-value:*",
    "amqp:footer:map",
];

/// The indexes of the fields in [`Sections::header`].
pub mod header {
    pub const DURABLE: usize = 0;
    pub const PRIORITY: usize = 1;
    pub const TTL: usize = 2;
    pub const FIRST_ACQUIRER: usize = 3;
    pub const DELIVERY_COUNT: usize = 4;
}

/// The indexes of the fields in [`Sections::properties`].
pub mod property {
    pub const MESSAGE_ID: usize = 0;
    pub const USER_ID: usize = 1;
    pub const TO: usize = 2;
    pub const SUBJECT: usize = 3;
    pub const REPLY_TO: usize = 4;
    pub const CORRELATION_ID: usize = 5;
    pub const CONTENT_TYPE: usize = 6;
    pub const CONTENT_ENCODING: usize = 7;
    pub const ABSOLUTE_EXPIRY_TIME: usize = 8;
    pub const CREATION_TIME: usize = 9;
    pub const GROUP_ID: usize = 10;
    pub const GROUP_SEQUENCE: usize = 11;
    pub const REPLY_TO_GROUP_ID: usize = 12;
}

/// The parts of an encoded message. Missing sections have no items.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sections<'a> {
    /// The fields of the header; see [`header`].
    pub header: Items<'a>,
    /// The map of message annotations.
    pub annotations: Items<'a>,
    /// The fields of the properties; see [`property`].
    pub properties: Items<'a>,
    /// The map of application properties.
    pub application_properties: Items<'a>,
    /// The encoded body sections.
    pub body: &'a [u8],
    /// Whether the body has amqp-sequence or amqp-value sections.
    pub has_typed_body: bool,
    /// The encoded bare message and footer, which intermediaries must not change.
    pub bare: &'a [u8],
}

impl<'a> Sections<'a> {
    /// Locates the sections. Their items are not examined; see [`Sections::validate`].
    ///
    /// # Errors
    /// The bytes are not a sequence of sections in the standard's order.
    #[inline]
    pub fn parse(message: &'a [u8]) -> Result<Self, DecodeError> {
        Self::parse_part(message, false)
    }

    /// Like [`Sections::parse`], but accepts the sections in any order, as RabbitMQ does: its Python client sends a null
    /// body first. Also returns the message in the standard's order, which is stored in `sorted` if it differs.
    ///
    /// # Errors
    /// A section is malformed or repeated.
    #[inline]
    pub fn parse_any_order(message: &'a Bytes, sorted: &'a mut Bytes) -> Result<(&'a Bytes, Self), DecodeError> {
        match Self::parse(message) {
            Ok(sections) => Ok((message, sections)),
            Err(error) => {
                *sorted = sort(message).ok_or(error)?;
                let sorted = &*sorted;
                Ok((sorted, Self::parse(sorted)?))
            }
        }
    }

    /// Locates only the header, the annotations and the start of the bare message.
    ///
    /// # Errors
    /// As [`Sections::parse`].
    #[inline]
    pub fn parse_head(message: &'a [u8]) -> Result<Self, DecodeError> {
        Self::parse_part(message, true)
    }

    #[inline]
    fn parse_part(message: &'a [u8], only_head: bool) -> Result<Self, DecodeError> {
        let mut sections = Self::default();
        let mut rest = message;
        let mut previous = 0;
        let mut body = None;
        while !rest.is_empty() {
            let start = rest;
            let (descriptor, value) = Value::take_described(&mut rest).map_err(|error| error.at("message"))?;
            let code = code_of(descriptor);
            if code >= PROPERTIES && previous < PROPERTIES {
                sections.bare = start;
            }
            match (code, value) {
                (PROPERTIES.., _) if only_head => break,
                (HEADER, Value::List(fields)) => sections.header = fields,
                (MESSAGE_ANNOTATIONS, Value::Map(items)) => sections.annotations = items,
                (PROPERTIES, Value::List(fields)) => sections.properties = fields,
                (APPLICATION_PROPERTIES, Value::Map(items)) => sections.application_properties = items,
                (DATA, Value::Binary(_) | Value::Null) | (SEQUENCE | VALUE, _) => {
                    let body: &[u8] = body.get_or_insert(start);
                    sections.body = &body[..body.len() - rest.len()];
                    sections.has_typed_body |= code != DATA;
                }
                (DELIVERY_ANNOTATIONS | FOOTER, Value::Map(_)) | (HEADER..=FOOTER, Value::Null) => {}
                _ => return Err(DecodeError::new("invalid section").at("message")),
            }
            if code < previous || code == previous && !matches!(code, DATA | SEQUENCE) {
                return Err(DecodeError::new("sections are repeated or out of order").at("message"));
            }
            previous = code;
        }
        Ok(sections)
    }

    /// Checks the items of the header, the annotations and both kinds of properties. The body is opaque.
    ///
    /// # Errors
    /// See [`Value::validate`].
    pub fn validate(&self) -> Result<(), DecodeError> {
        Value::List(self.header).validate().map_err(|error| error.at("header"))?;
        Value::Map(self.annotations).validate().map_err(|error| error.at("message-annotations"))?;
        Value::List(self.properties).validate().map_err(|error| error.at("properties"))?;
        Value::Map(self.application_properties).validate().map_err(|error| error.at("application-properties"))
    }

    /// The contents of the body sections: a binary for each data section, or the lists or the value of a typed body.
    pub fn body_values(&self) -> impl Iterator<Item = Value<'a>> + use<'a> {
        let mut rest = self.body;
        std::iter::from_fn(move || Value::take_described(&mut rest).ok().map(|(_, value)| value))
    }
}

/// The code of a section with this descriptor; 0 for an unknown name.
#[inline]
#[must_use]
pub fn code_of(descriptor: Value<'_>) -> u64 {
    match descriptor {
        Value::U64(code) => code,
        name => (HEADER..).zip(NAMES).find(|(code, it)| name.is_descriptor(*code, it)).map_or(0, |it| it.0),
    }
}

/// Copies the sections in the standard's order; `None` if one is malformed or unknown. One pass for each kind needs no
/// memory per section.
#[cold]
fn sort(message: &[u8]) -> Option<Bytes> {
    let mut sorted = BytesMut::new();
    for wanted in HEADER..=FOOTER {
        let mut rest = message;
        while !rest.is_empty() {
            let start = rest;
            if code_of(Value::take_described(&mut rest).ok()?.0) == wanted {
                sorted.extend_from_slice(&start[..start.len() - rest.len()]);
            }
        }
    }
    (sorted.len() == message.len()).then(|| sorted.freeze())
}
