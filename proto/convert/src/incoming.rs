//! The protocol-neutral view of a message that is being published.

use bytes::{Bytes, BytesMut};
use warren_amqp::wire::WireError;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, ShortStr};
use warren_message::{Message, ScheduleCommand};

use crate::amqp091::converted;
use crate::intercept::TooLarge;
use crate::view::schedule;

/// A published message of any format. The broker authorizes and routes it through this trait, and then stores it.
pub trait Incoming {
    /// The exchange and the routing key. The name of the default exchange is empty.
    fn address(&self) -> (&ShortStr, &ShortStr);

    /// The MQTT topic, if the routing key is the translation of one.
    fn topic(&self) -> Option<&str> {
        None
    }

    /// The number of bytes that count against the maximum message size.
    fn size(&self) -> usize;

    /// Whether the message is returned to its publisher if it has no destination.
    fn is_mandatory(&self) -> bool {
        false
    }

    /// Whether the message may have been published before. Direct subscribers cannot deduplicate, so they are skipped.
    fn is_repeat(&self) -> bool {
        false
    }

    /// The user ID as it was published, if the format allows IDs that [`Metadata::user_id`] omits.
    fn raw_user_id(&self) -> Option<&[u8]> {
        None
    }

    /// The encoded properties that are stored with the message, which the broker must authorize. `None` if the message has
    /// no user ID and no header that the broker acts on.
    fn properties(&self) -> Option<&Bytes>;

    /// Replaces the [properties](Self::properties) after the broker has changed them.
    fn set_properties(&mut self, properties: Bytes);

    /// The message's AMQP 0-9-1 properties, even if it is not stored with them yet.
    fn view(&self) -> Bytes {
        self.properties().cloned().unwrap_or_default()
    }

    /// Adds or replaces message annotations, if the format has them.
    ///
    /// # Errors
    /// The [size](Self::size) would exceed `max_size` bytes. The message is then unchanged.
    fn annotate(
        &mut self,
        _annotations: &[(&[u8], warren_amqp10::Value<'_>)],
        _max_size: usize,
    ) -> Result<(), TooLarge> {
        Ok(())
    }

    /// The metadata for routing. It may allocate, so call it only if an exchange reads more than the routing key.
    fn metadata(&self) -> Metadata;

    /// The message to store. The envelopes of several messages may share an allocation in `scratch`.
    fn into_message(self, scratch: &mut BytesMut) -> Message;
}

/// The parts of a message that exchanges and permission checks read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The headers, annotations or user properties.
    pub headers: Option<FieldTable>,
    /// The application's ID of the message.
    pub message_id: Option<Bytes>,
    /// The ID that relates a reply to its request.
    pub correlation_id: Option<Bytes>,
    /// The creation time, in seconds since 1970.
    pub timestamp: Option<u64>,
    /// The time to live in milliseconds, as unvalidated decimal digits.
    pub expiration: Option<Bytes>,
    /// The queue for replies.
    pub reply_to: Option<Bytes>,
    /// The user that the publisher claims to be.
    pub user_id: Option<Bytes>,
}

impl Metadata {
    /// Reads the stored properties of a message.
    ///
    /// # Errors
    /// The properties are malformed or empty.
    pub fn parse(properties: &Bytes) -> Result<Self, WireError> {
        let parsed = Properties::parse(properties)?;
        Ok(Self {
            headers: parsed.headers(),
            message_id: parsed.message_id(),
            correlation_id: parsed.correlation_id(),
            timestamp: parsed.timestamp(),
            expiration: parsed.expiration(),
            reply_to: parsed.reply_to(),
            user_id: parsed.user_id(),
        })
    }

    /// Reads a stored message of any format, even if it has no [view](crate::view).
    #[must_use]
    pub fn of(message: &Message) -> Option<Self> {
        Self::parse(&converted(message.clone()).properties).ok()
    }

    /// Encodes stored properties again, with this metadata and without the broker's [mark](crate::view::mark).
    #[must_use]
    pub fn rewrite(self, properties: &Bytes) -> Bytes {
        self.encode(Properties::parse(properties).map(|parsed| parsed.to_builder()).unwrap_or_default())
    }

    /// Encodes the metadata together with the remaining properties in `others`.
    pub(crate) fn encode(self, others: PropertiesBuilder) -> Bytes {
        let Self { headers, message_id, correlation_id, timestamp, expiration, reply_to, user_id } = self;
        PropertiesBuilder { headers, message_id, correlation_id, timestamp, expiration, reply_to, user_id, ..others }
            .encode()
    }

    /// The schedule command in the headers, if any.
    ///
    /// # Errors
    /// As [`schedule::read`].
    pub fn schedule_command(&self) -> Result<Option<ScheduleCommand>, &'static str> {
        self.headers.as_ref().map_or(Ok(None), |headers| schedule::read(headers, self.message_id.as_deref()))
    }
}
