//! The packets. One type serves all versions; fields that MQTT 3 lacks have their default values there.

use std::fmt;

use bytes::Bytes;

use crate::{Properties, Reason};

/// The bit of the protocol level that marks a bridge.
pub(crate) const BRIDGE: u8 = 0x80;

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    /// MQTT 3.1, whose protocol name is `MQIsdp`.
    V3_1 = 3,
    /// MQTT 3.1.1.
    V3_1_1 = 4,
    /// MQTT 5.0.
    V5 = 5,
}

impl Version {
    /// The protocol level in `CONNECT`.
    #[must_use]
    pub fn level(self) -> u8 {
        self as u8
    }

    /// The version number, such as `3.1.1`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::V3_1 => "3.1",
            Self::V3_1_1 => "3.1.1",
            Self::V5 => "5.0",
        }
    }

    pub(crate) fn protocol_name(self) -> &'static str {
        if self == Self::V3_1 { "MQIsdp" } else { "MQTT" }
    }
}

/// A quality of service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum QoS {
    /// QoS 0: no acknowledgement.
    #[default]
    AtMostOnce = 0,
    /// QoS 1: acknowledged by `PUBACK`.
    AtLeastOnce = 1,
    /// QoS 2: acknowledged by `PUBREC`, `PUBREL` and `PUBCOMP`.
    ExactlyOnce = 2,
}

impl QoS {
    /// The QoS with this number, if there is one.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<Self> {
        [Self::AtMostOnce, Self::AtLeastOnce, Self::ExactlyOnce].get(usize::from(number)).copied()
    }
}

macro_rules! packets {
    ($($number:literal $kind:ident $(($body:ty))? $name:literal,)*) => {
        /// A control packet.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Packet {
            $(#[doc = concat!("`", $name, "`.")] $kind $(($body))?,)*
        }

        /// A packet's type, with its number in the fixed header.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind {
            $($kind = $number,)*
        }

        impl Packet {
            pub(crate) fn kind(&self) -> Kind {
                match self {
                    $(Self::$kind { .. } => Kind::$kind,)*
                }
            }
        }

        impl Kind {
            /// The type in the first byte of a packet.
            #[inline]
            pub(crate) fn of(first_byte: u8) -> Option<Self> {
                match first_byte >> 4 {
                    $($number => Some(Self::$kind),)*
                    _ => None,
                }
            }

            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

packets! {
    1 Connect(Box<Connect>) "CONNECT",
    2 ConnAck(ConnAck) "CONNACK",
    3 Publish(Publish) "PUBLISH",
    4 PubAck(Ack) "PUBACK",
    5 PubRec(Ack) "PUBREC",
    6 PubRel(Ack) "PUBREL",
    7 PubComp(Ack) "PUBCOMP",
    8 Subscribe(Subscribe) "SUBSCRIBE",
    9 SubAck(SubAck) "SUBACK",
    10 Unsubscribe(Unsubscribe) "UNSUBSCRIBE",
    11 UnsubAck(SubAck) "UNSUBACK",
    12 PingReq "PINGREQ",
    13 PingResp "PINGRESP",
    14 Disconnect(Status) "DISCONNECT",
    15 Auth(Status) "AUTH",
}

impl Packet {
    /// The name of the packet's type, such as `PUBLISH`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.kind().name()
    }
}

impl Kind {
    /// The first byte of a packet of this type. `PUBLISH` adds its flags.
    #[inline]
    pub(crate) fn first_byte(self) -> u8 {
        (self as u8) << 4 | if matches!(self, Self::PubRel | Self::Subscribe | Self::Unsubscribe) { 2 } else { 0 }
    }
}

/// A client's first packet. Its `Debug` output omits the password and the properties, which may hold credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Connect {
    /// The version of all packets on the connection.
    pub version: Version,
    /// Whether the client is a bridge, which Mosquitto marks in the protocol level of MQTT 3. Its subscriptions have the
    /// options No Local and Retain As Published.
    pub is_bridge: bool,
    /// Clean Start, or Clean Session in MQTT 3.
    pub clean_start: bool,
    /// The longest interval between the client's packets, in seconds; 0 for no limit.
    pub keep_alive: u16,
    /// The client identifier, which may be empty.
    pub client_id: String,
    /// The will message.
    pub will: Option<Will>,
    /// The user name.
    pub user: Option<String>,
    /// The password.
    pub password: Option<Bytes>,
    /// The properties.
    pub properties: Properties,
}

impl Connect {
    /// A clean start without keep alive, will or credentials.
    #[must_use]
    pub fn new(version: Version, client_id: impl Into<String>) -> Self {
        Self {
            version,
            is_bridge: false,
            clean_start: true,
            keep_alive: 0,
            client_id: client_id.into(),
            will: None,
            user: None,
            password: None,
            properties: Properties::default(),
        }
    }
}

impl fmt::Debug for Connect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connect")
            .field("version", &self.version)
            .field("is_bridge", &self.is_bridge)
            .field("clean_start", &self.clean_start)
            .field("keep_alive", &self.keep_alive)
            .field("client_id", &self.client_id)
            .field("will", &self.will)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// The message that the server publishes when a connection ends without a normal `DISCONNECT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Will {
    /// The topic name.
    pub topic: String,
    /// The payload.
    pub payload: Bytes,
    /// The QoS.
    pub qos: QoS,
    /// Whether the message is retained.
    pub retain: bool,
    /// The message's properties and the will delay.
    pub properties: Properties,
}

/// The reply to `CONNECT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnAck {
    /// Whether an existing session was resumed. MQTT 3.1 does not transmit it.
    pub session_present: bool,
    /// The result.
    pub reason: Reason,
    /// The properties.
    pub properties: Properties,
}

/// An application message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publish {
    /// Whether the packet may have been sent before.
    pub dup: bool,
    /// The QoS.
    pub qos: QoS,
    /// The retain flag.
    pub retain: bool,
    /// The packet identifier; 0 at QoS 0.
    pub id: u16,
    /// The topic name in UTF-8. It is empty only if the properties have a topic alias. The codec does not check it for
    /// wildcards.
    pub topic: Bytes,
    /// The properties.
    pub properties: Properties,
    /// The payload.
    pub payload: Bytes,
}

impl Publish {
    /// The topic name. It is empty if `topic` is not UTF-8, which cannot happen in a decoded packet.
    #[must_use]
    pub fn topic_str(&self) -> &str {
        str::from_utf8(&self.topic).unwrap_or_default()
    }
}

/// The body of `PUBACK`, `PUBREC`, `PUBREL` and `PUBCOMP`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The packet identifier of the `PUBLISH`.
    pub id: u16,
    /// The result. MQTT 3 does not transmit it, so every acknowledgement means success there.
    pub reason: Reason,
    /// The properties.
    pub properties: Properties,
}

impl Ack {
    /// An acknowledgement without properties.
    #[must_use]
    pub fn new(id: u16, reason: Reason) -> Self {
        Self { id, reason, properties: Properties::default() }
    }
}

/// A request for subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    /// The packet identifier.
    pub id: u16,
    /// At least one topic filter with its options. The codec does not check the filters' syntax.
    pub filters: Vec<(String, SubscriptionOptions)>,
    /// The properties.
    pub properties: Properties,
}

/// The options of a subscription. MQTT 3 has only the QoS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SubscriptionOptions {
    /// The maximum QoS of deliveries.
    pub qos: QoS,
    /// Whether the client's own messages are excluded.
    pub no_local: bool,
    /// Whether forwarded messages keep their retain flag.
    pub retain_as_published: bool,
    /// When retained messages are sent.
    pub retain_handling: RetainHandling,
}

/// When `SUBSCRIBE` causes the retained messages to be sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum RetainHandling {
    /// On every `SUBSCRIBE`.
    #[default]
    Always = 0,
    /// Only if the subscription did not exist.
    IfNew = 1,
    /// Never.
    Never = 2,
}

impl SubscriptionOptions {
    /// The options as MQTT 5 encodes them.
    #[must_use]
    pub fn to_byte(self) -> u8 {
        self.qos as u8
            | u8::from(self.no_local) << 2
            | u8::from(self.retain_as_published) << 3
            | (self.retain_handling as u8) << 4
    }

    /// The inverse of [`Self::to_byte`]; `None` for a reserved bit or value.
    #[must_use]
    pub fn from_byte(byte: u8) -> Option<Self> {
        let handlings = [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never];
        Some(Self {
            qos: QoS::from_u8(byte & 3)?,
            no_local: byte & 4 != 0,
            retain_as_published: byte & 8 != 0,
            retain_handling: *handlings.get(usize::from(byte >> 4))?,
        })
    }
}

/// A request to remove subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsubscribe {
    /// The packet identifier.
    pub id: u16,
    /// At least one topic filter.
    pub filters: Vec<String>,
    /// The properties.
    pub properties: Properties,
}

/// The body of `SUBACK` and `UNSUBACK`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubAck {
    /// The packet identifier of the request.
    pub id: u16,
    /// One result per filter. The `UNSUBACK` of MQTT 3 does not transmit them.
    pub reasons: Vec<Reason>,
    /// The properties.
    pub properties: Properties,
}

impl SubAck {
    /// A reply without properties.
    #[must_use]
    pub fn new(id: u16, reasons: Vec<Reason>) -> Self {
        Self { id, reasons, properties: Properties::default() }
    }
}

/// The body of `DISCONNECT` and `AUTH`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The reason.
    pub reason: Reason,
    /// The properties.
    pub properties: Properties,
}

impl Status {
    /// A status without properties.
    #[must_use]
    pub fn new(reason: Reason) -> Self {
        Self { reason, properties: Properties::default() }
    }
}
