//! The reason codes of MQTT 5, and their equivalents in MQTT 3.

use std::fmt;

use crate::QoS;
use crate::packet::Kind;

/// A reason code of MQTT 5. The codec translates it to and from the return codes of MQTT 3.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Reason(pub u8);

macro_rules! reasons {
    ($($code:literal $name:ident $text:literal,)*) => {
        impl Reason {
            $(#[doc = concat!($text, ".")] pub const $name: Self = Self($code);)*

            fn text(self) -> &'static str {
                match self.0 {
                    $($code => $text,)*
                    _ => "Unknown reason",
                }
            }
        }
    };
}

reasons! {
    0x00 SUCCESS "Success",
    0x01 GRANTED_QOS_1 "Granted QoS 1",
    0x02 GRANTED_QOS_2 "Granted QoS 2",
    0x04 DISCONNECT_WITH_WILL "Disconnect with will message",
    0x10 NO_MATCHING_SUBSCRIBERS "No matching subscribers",
    0x11 NO_SUBSCRIPTION_EXISTED "No subscription existed",
    0x18 CONTINUE_AUTHENTICATION "Continue authentication",
    0x19 REAUTHENTICATE "Re-authenticate",
    0x80 UNSPECIFIED_ERROR "Unspecified error",
    0x81 MALFORMED_PACKET "Malformed packet",
    0x82 PROTOCOL_ERROR "Protocol error",
    0x83 IMPLEMENTATION_SPECIFIC_ERROR "Implementation specific error",
    0x84 UNSUPPORTED_PROTOCOL_VERSION "Unsupported protocol version",
    0x85 CLIENT_ID_NOT_VALID "Client identifier not valid",
    0x86 BAD_USER_NAME_OR_PASSWORD "Bad user name or password",
    0x87 NOT_AUTHORIZED "Not authorized",
    0x88 SERVER_UNAVAILABLE "Server unavailable",
    0x89 SERVER_BUSY "Server busy",
    0x8a BANNED "Banned",
    0x8b SERVER_SHUTTING_DOWN "Server shutting down",
    0x8c BAD_AUTHENTICATION_METHOD "Bad authentication method",
    0x8d KEEP_ALIVE_TIMEOUT "Keep alive timeout",
    0x8e SESSION_TAKEN_OVER "Session taken over",
    0x8f TOPIC_FILTER_INVALID "Topic filter invalid",
    0x90 TOPIC_NAME_INVALID "Topic name invalid",
    0x91 PACKET_ID_IN_USE "Packet identifier in use",
    0x92 PACKET_ID_NOT_FOUND "Packet identifier not found",
    0x93 RECEIVE_MAXIMUM_EXCEEDED "Receive maximum exceeded",
    0x94 TOPIC_ALIAS_INVALID "Topic alias invalid",
    0x95 PACKET_TOO_LARGE "Packet too large",
    0x96 MESSAGE_RATE_TOO_HIGH "Message rate too high",
    0x97 QUOTA_EXCEEDED "Quota exceeded",
    0x98 ADMINISTRATIVE_ACTION "Administrative action",
    0x99 PAYLOAD_FORMAT_INVALID "Payload format invalid",
    0x9a RETAIN_NOT_SUPPORTED "Retain not supported",
    0x9b QOS_NOT_SUPPORTED "QoS not supported",
    0x9c USE_ANOTHER_SERVER "Use another server",
    0x9d SERVER_MOVED "Server moved",
    0x9e SHARED_SUBSCRIPTIONS_NOT_SUPPORTED "Shared subscriptions not supported",
    0x9f CONNECTION_RATE_EXCEEDED "Connection rate exceeded",
    0xa0 MAXIMUM_CONNECT_TIME "Maximum connect time",
    0xa1 SUBSCRIPTION_IDS_NOT_SUPPORTED "Subscription identifiers not supported",
    0xa2 WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED "Wildcard subscriptions not supported",
}

impl Reason {
    /// The code with which `SUBACK` grants `qos`.
    #[must_use]
    pub fn granted(qos: QoS) -> Self {
        Self(qos as u8)
    }

    /// Whether the code reports a failure.
    #[must_use]
    pub fn is_error(self) -> bool {
        self.0 >= 0x80
    }

    /// The closest return code of an MQTT 3 `CONNACK`.
    pub(crate) fn to_return_code(self) -> u8 {
        match self {
            Self::SUCCESS => 0,
            Self::UNSUPPORTED_PROTOCOL_VERSION => 1,
            Self::CLIENT_ID_NOT_VALID => 2,
            Self::BAD_USER_NAME_OR_PASSWORD => 4,
            Self::NOT_AUTHORIZED | Self::BANNED | Self::BAD_AUTHENTICATION_METHOD => 5,
            _ => 3,
        }
    }

    pub(crate) fn from_return_code(code: u8) -> Option<Self> {
        let reasons = [
            Self::SUCCESS,
            Self::UNSUPPORTED_PROTOCOL_VERSION,
            Self::CLIENT_ID_NOT_VALID,
            Self::SERVER_UNAVAILABLE,
            Self::BAD_USER_NAME_OR_PASSWORD,
            Self::NOT_AUTHORIZED,
        ];
        reasons.get(usize::from(code)).copied()
    }

    /// Whether MQTT 5 defines the code for this type of packet.
    pub(crate) fn is_valid_in(self, kind: Kind) -> bool {
        let code = self.0;
        match kind {
            Kind::ConnAck => matches!(code, 0 | 0x80..=0x8a | 0x8c | 0x90 | 0x95 | 0x97 | 0x99..=0x9d | 0x9f),
            Kind::PubAck | Kind::PubRec => matches!(code, 0 | 0x10 | 0x80 | 0x83 | 0x87 | 0x90 | 0x91 | 0x97 | 0x99),
            Kind::PubRel | Kind::PubComp => matches!(code, 0 | 0x92),
            Kind::SubAck => matches!(code, 0..=2 | 0x80 | 0x83 | 0x87 | 0x8f | 0x91 | 0x97 | 0x9e | 0xa1 | 0xa2),
            Kind::UnsubAck => matches!(code, 0 | 0x11 | 0x80 | 0x83 | 0x87 | 0x8f | 0x91),
            Kind::Disconnect => matches!(code, 0 | 4 | 0x80..=0x83 | 0x87 | 0x89 | 0x8b..=0x90 | 0x93..=0xa2),
            Kind::Auth => matches!(code, 0 | 0x18 | 0x19),
            _ => false,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:#04x})", self.text(), self.0)
    }
}
