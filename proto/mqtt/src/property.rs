//! The properties of MQTT 5. They stay encoded, so forwarding them costs no allocation and keeps their order.

use std::fmt;

use bytes::{BufMut, Bytes};

use crate::error::Problem::{self, Malformed, Protocol};
use crate::error::ensure;
use crate::packet::Kind;
use crate::topic::is_portable;
use crate::wire::{Input, put_binary, put_string, put_varint};

const USER: u8 = 0x26;

/// Each row has a property's identifier, variant and type, its getter, and the functions that read and write its value.
macro_rules! properties {
    ($lifetime:lifetime $($(#[$doc:meta])* $id:literal $variant:ident($type:ty) $getter:ident $read:ident $write:ident,)*) => {
        /// One property.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Property<$lifetime> {
            $($(#[$doc])* $variant($type),)*
            /// A user property's name and value. Names may repeat, and the order is significant.
            User(&$lifetime str, &$lifetime str),
        }

        impl<$lifetime> Property<$lifetime> {
            /// Appends the property. A string is truncated at U+0000, and any value at 65,535 bytes.
            pub fn encode(&self, out: &mut impl BufMut) {
                out.put_u8(self.id());
                match *self {
                    $(Self::$variant(value) => $write(out, value),)*
                    Self::User(name, value) => [name, value].into_iter().for_each(|text| put_string(out, text)),
                }
            }

            fn id(&self) -> u8 {
                match self {
                    $(Self::$variant(_) => $id,)*
                    Self::User(..) => USER,
                }
            }

            fn decode(input: &mut Input<$lifetime>) -> Result<Self, Problem> {
                Ok(match input.u8()? {
                    $($id => Self::$variant(input.$read()?),)*
                    USER => Self::User(input.string()?, input.string()?),
                    _ => return Err(Malformed("a property has an unknown identifier")),
                })
            }
        }

        #[allow(clippy::needless_lifetimes)]
        impl Properties {
            $(
                $(#[$doc])*
                #[must_use]
                #[inline]
                pub fn $getter<$lifetime>(&$lifetime self) -> Option<$type> {
                    self.iter().find_map(|found| if let Property::$variant(value) = found { Some(value) } else { None })
                }
            )*
        }
    };
}

properties! { 'a
    /// 1 if the payload is UTF-8, otherwise 0.
    0x01 PayloadFormat(u8) payload_format u8 put_u8,
    /// The message's remaining lifetime, in seconds.
    0x02 MessageExpiry(u32) message_expiry u32 put_u32,
    /// The payload's content type.
    0x03 ContentType(&'a str) content_type string put_string,
    /// The topic name for a response.
    0x08 ResponseTopic(&'a str) response_topic string put_string,
    /// The data that relates a response to its request.
    0x09 CorrelationData(&'a [u8]) correlation_data binary put_binary,
    /// A subscription's identifier. A delivery has one per matching subscription.
    0x0b SubscriptionId(u32) subscription_id varint put_varint_u32,
    /// How long the session outlives the connection, in seconds; `u32::MAX` for no limit.
    0x11 SessionExpiry(u32) session_expiry u32 put_u32,
    /// The client identifier that the server chose.
    0x12 AssignedClientId(&'a str) assigned_client_id string put_string,
    /// The keep alive that replaces the client's, in seconds.
    0x13 ServerKeepAlive(u16) server_keep_alive u16 put_u16,
    /// The method of enhanced authentication.
    0x15 AuthenticationMethod(&'a str) authentication_method string put_string,
    /// The data of enhanced authentication.
    0x16 AuthenticationData(&'a [u8]) authentication_data binary put_binary,
    /// Whether acknowledgements may have reason strings and user properties.
    0x17 RequestProblemInformation(bool) request_problem_information flag put_flag,
    /// The delay before the will is published, in seconds.
    0x18 WillDelay(u32) will_delay u32 put_u32,
    /// Whether the client asks for response information.
    0x19 RequestResponseInformation(bool) request_response_information flag put_flag,
    /// The basis for the client's response topics.
    0x1a ResponseInformation(&'a str) response_information string put_string,
    /// Another server for the client to use.
    0x1c ServerReference(&'a str) server_reference string put_string,
    /// A diagnostic text.
    0x1f ReasonString(&'a str) reason_string string put_string,
    /// The maximum number of unacknowledged QoS 1 and 2 messages that the sender accepts.
    0x21 ReceiveMaximum(u16) receive_maximum u16 put_u16,
    /// The highest topic alias that the sender accepts.
    0x22 TopicAliasMaximum(u16) topic_alias_maximum u16 put_u16,
    /// A number that stands for the topic name on this connection.
    0x23 TopicAlias(u16) topic_alias u16 put_u16,
    /// The highest QoS that the server supports, if that is 0 or 1.
    0x24 MaximumQoS(u8) maximum_qos u8 put_u8,
    /// Whether the server supports retained messages.
    0x25 RetainAvailable(bool) retain_available flag put_flag,
    /// The size of the largest packet that the sender accepts, in bytes.
    0x27 MaximumPacketSize(u32) maximum_packet_size u32 put_u32,
    /// Whether the server supports wildcards.
    0x28 WildcardSubscriptionAvailable(bool) wildcard_subscription_available flag put_flag,
    /// Whether the server supports subscription identifiers.
    0x29 SubscriptionIdsAvailable(bool) subscription_ids_available flag put_flag,
    /// Whether the server supports shared subscriptions.
    0x2a SharedSubscriptionAvailable(bool) shared_subscription_available flag put_flag,
}

impl Property<'_> {
    /// Whether the property's text, if a message can carry it to subscribers, is [portable](is_portable).
    #[must_use]
    pub fn is_portable(&self) -> bool {
        match *self {
            Self::ContentType(text) | Self::ResponseTopic(text) => is_portable(text),
            Self::User(name, value) => is_portable(name) && is_portable(value),
            _ => true,
        }
    }
}

impl Input<'_> {
    fn flag(&mut self) -> Result<bool, Problem> {
        let byte = self.u8()?;
        ensure(byte <= 1, Protocol("a boolean property is neither 0 nor 1"))?;
        Ok(byte == 1)
    }
}

fn put_flag(out: &mut impl BufMut, value: bool) {
    out.put_u8(value.into());
}

fn put_u8(out: &mut impl BufMut, value: u8) {
    out.put_u8(value);
}

fn put_u16(out: &mut impl BufMut, value: u16) {
    out.put_u16(value);
}

fn put_u32(out: &mut impl BufMut, value: u32) {
    out.put_u32(value);
}

fn put_varint_u32(out: &mut impl BufMut, value: u32) {
    put_varint(out, value as usize);
}

/// Encoded properties, without the length that precedes them in a packet. Decoded ones share the read buffer.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Properties(Bytes);

impl Properties {
    /// Wraps encoded properties without checking them.
    #[must_use]
    pub fn from_bytes(encoded: Bytes) -> Self {
        Self(encoded)
    }

    /// The encoded properties.
    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Whether there are no properties.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The properties in their encoded order.
    #[must_use]
    #[inline]
    pub fn iter(&self) -> PropertyIter<'_> {
        PropertyIter::new(&self.0)
    }

    /// The encoded properties that a server forwards unchanged: all but the topic alias, subscription identifiers,
    /// message expiry and will delay. They are copied only if one of these is present.
    #[must_use]
    pub fn forwarded(&self) -> Bytes {
        use Property::{MessageExpiry, SubscriptionId, TopicAlias, WillDelay};
        let is_forwarded =
            |it: &Property<'_>| !matches!(it, TopicAlias(_) | SubscriptionId(_) | MessageExpiry(_) | WillDelay(_));
        if self.iter().all(|property| is_forwarded(&property)) {
            return self.0.clone();
        }
        self.iter().filter(is_forwarded).collect::<Self>().0
    }
}

impl<'a> FromIterator<Property<'a>> for Properties {
    fn from_iter<I: IntoIterator<Item = Property<'a>>>(properties: I) -> Self {
        let mut encoded = Vec::new();
        properties.into_iter().for_each(|property| property.encode(&mut encoded));
        Self(encoded.into())
    }
}

impl fmt::Debug for Properties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// Decodes properties one by one. It ends at the first invalid one.
#[derive(Clone, Debug)]
pub struct PropertyIter<'a>(Input<'a>);

impl<'a> PropertyIter<'a> {
    /// Iterates over `encoded`, which has no length prefix.
    #[must_use]
    #[inline]
    pub fn new(encoded: &'a [u8]) -> Self {
        Self(Input(encoded))
    }
}

impl<'a> Iterator for PropertyIter<'a> {
    type Item = Property<'a>;

    #[inline]
    fn next(&mut self) -> Option<Property<'a>> {
        if self.0.is_empty() {
            return None;
        }
        Property::decode(&mut self.0).inspect_err(|_| self.0 = Input(&[])).ok()
    }
}

/// Where properties occur.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Place {
    Packet(Kind),
    Will,
}

impl Place {
    fn allows(self, id: u8) -> bool {
        let is_of_message = matches!(id, 0x01..=0x09);
        id == USER
            || match self {
                Self::Will => is_of_message || id == 0x18,
                Self::Packet(Kind::Publish) => is_of_message || matches!(id, 0x0b | 0x23),
                Self::Packet(Kind::Connect) => matches!(id, 0x11 | 0x15..=0x17 | 0x19 | 0x21 | 0x22 | 0x27),
                Self::Packet(Kind::ConnAck) => matches!(id, 0x11..=0x16 | 0x1a..=0x22 | 0x24..=0x2a),
                Self::Packet(Kind::Subscribe) => id == 0x0b,
                Self::Packet(Kind::Unsubscribe) => false,
                Self::Packet(Kind::Disconnect) => matches!(id, 0x11 | 0x1c | 0x1f),
                Self::Packet(Kind::Auth) => matches!(id, 0x15 | 0x16 | 0x1f),
                Self::Packet(_) => id == 0x1f,
            }
    }
}

/// Checks that each property is well formed, allowed in `place`, within its range, and not repeated unless it may be.
pub(crate) fn validate(encoded: &[u8], place: Place, is_from_client: bool) -> Result<(), Problem> {
    let is_publish = place == Place::Packet(Kind::Publish);
    let is_forwarded = is_from_client && (is_publish || place == Place::Will);
    let mut input = Input(encoded);
    let mut seen = 0u64;
    while !input.is_empty() {
        let property = Property::decode(&mut input)?;
        let id = property.id();
        ensure(place.allows(id), Malformed("a property is not allowed in this packet"))?;
        ensure(
            !is_forwarded || property.is_portable(),
            Malformed("a property contains a control character or a Unicode noncharacter"),
        )?;
        let may_repeat = id == USER || (is_publish && matches!(property, Property::SubscriptionId(_)));
        ensure(may_repeat || seen & 1 << id == 0, Problem::Property(id, "is repeated"))?;
        seen |= 1 << id;
        let defect = match property {
            Property::TopicAlias(0) => return Err(Problem::TopicAliasZero),
            Property::SubscriptionId(0) | Property::ReceiveMaximum(0) | Property::MaximumPacketSize(0) => "is 0",
            Property::PayloadFormat(2..) | Property::MaximumQoS(2..) => "is neither 0 nor 1",
            Property::SubscriptionId(_) if is_publish && is_from_client => "is not allowed in a client's PUBLISH",
            Property::ResponseTopic(topic) if topic.is_empty() || topic.contains(['+', '#']) => "is not a topic name",
            _ => continue,
        };
        return Err(Problem::Property(id, defect));
    }
    let has_method = seen & 1 << 0x15 != 0;
    let has_data = seen & 1 << 0x16 != 0;
    ensure(has_method || !has_data, Protocol("it has authentication data without an authentication method"))
}
