//! Writes packets.

use bytes::{BufMut, BytesMut};

use crate::packet::{BRIDGE, Kind};
use crate::wire::{clamp, put_binary, put_string, put_varint, varint_size};
use crate::{Connect, Packet, Properties, Property, Publish, QoS, Reason, Version};

/// Everything in a `PUBLISH` before the payload, as borrowed parts. MQTT 3 omits the properties, including the alias.
#[derive(Clone, Copy, Debug, Default)]
pub struct PublishHead<'a> {
    /// Whether the packet may have been sent before. It is ignored at QoS 0.
    pub dup: bool,
    /// The QoS.
    pub qos: QoS,
    /// The retain flag.
    pub retain: bool,
    /// The packet identifier. It is ignored at QoS 0.
    pub id: u16,
    /// The topic name in UTF-8.
    pub topic: &'a [u8],
    /// The topic alias.
    pub topic_alias: Option<u16>,
    /// The message's remaining lifetime, in seconds.
    pub message_expiry: Option<u32>,
    /// The identifiers of the matching subscriptions.
    pub subscription_ids: &'a [u32],
    /// Further encoded properties, such as those of [`Properties::forwarded`].
    pub properties: &'a [u8],
}

impl PublishHead<'_> {
    /// The size of the whole packet, in bytes. A packet above [`crate::MAX_PACKET_SIZE`] cannot be encoded.
    #[must_use]
    #[inline]
    pub fn packet_size(&self, version: Version, payload_len: usize) -> usize {
        let remaining = self.remaining_length(version, payload_len);
        1 + varint_size(remaining) + remaining
    }

    /// Appends the packet up to its payload. The caller appends the `payload_len` bytes of payload.
    #[inline]
    pub fn encode(&self, version: Version, payload_len: usize, out: &mut impl BufMut) {
        let has_id = self.qos != QoS::AtMostOnce;
        let flags = u8::from(self.dup && has_id) << 3 | (self.qos as u8) << 1 | u8::from(self.retain);
        out.put_u8(Kind::Publish.first_byte() | flags);
        put_varint(out, self.remaining_length(version, payload_len));
        put_binary(out, self.topic);
        if has_id {
            out.put_u16(self.id);
        }
        if version == Version::V5 {
            put_varint(out, self.properties_len());
            let own = [self.topic_alias.map(Property::TopicAlias), self.message_expiry.map(Property::MessageExpiry)];
            own.iter().flatten().for_each(|property| property.encode(out));
            self.subscription_ids.iter().for_each(|id| Property::SubscriptionId(*id).encode(out));
            out.put_slice(self.properties);
        }
    }

    #[inline]
    fn properties_len(&self) -> usize {
        let ids: usize = self.subscription_ids.iter().map(|id| 1 + varint_size(*id as usize)).sum();
        self.topic_alias.map_or(0, |_| 3) + self.message_expiry.map_or(0, |_| 5) + ids + self.properties.len()
    }

    #[inline]
    fn remaining_length(&self, version: Version, payload_len: usize) -> usize {
        let id = if self.qos == QoS::AtMostOnce { 0 } else { 2 };
        let properties = (version == Version::V5).then(|| self.properties_len());
        2 + clamp(self.topic).len() + id + properties.map_or(0, |len| varint_size(len) + len) + payload_len
    }
}

impl Packet {
    /// Appends the packet, without the fields that `version` lacks. `CONNECT` uses its own version. Strings and binary
    /// fields are truncated at 65,535 bytes.
    pub fn encode(&self, version: Version, out: &mut BytesMut) {
        if let Self::Publish(Publish { dup, qos, retain, id, topic, properties, payload }) = self {
            let dup = *dup;
            let qos = *qos;
            let retain = *retain;
            let id = *id;
            let properties = properties.as_bytes();
            let head = PublishHead { dup, qos, retain, id, topic, properties, ..PublishHead::default() };
            head.encode(version, payload.len(), out);
            return out.put_slice(payload);
        }
        // Nearly all other packets have a one-byte length, so the body is written first and moved if necessary.
        out.put_slice(&[self.kind().first_byte(), 0]);
        let start = out.len();
        self.encode_body(version, out);
        let len = out.len() - start;
        let extra = varint_size(len) - 1;
        if extra > 0 {
            out.put_bytes(0, extra);
            out.copy_within(start..start + len, start + extra);
        }
        put_varint(&mut &mut out[start - 1..], len);
    }

    /// Appends the packet if it has at most `max_size` bytes, and returns whether it did. If necessary, a reply loses
    /// its reason string and user properties, as MQTT 5 requires.
    pub fn encode_within(&self, version: Version, max_size: usize, out: &mut BytesMut) -> bool {
        let mut append = |packet: &Self| {
            let start = out.len();
            packet.encode(version, out);
            let fits = out.len() - start <= max_size;
            if !fits {
                out.truncate(start);
            }
            fits
        };
        append(self) || self.without_diagnostics().is_some_and(|packet| append(&packet))
    }

    fn without_diagnostics(&self) -> Option<Self> {
        let mut packet = self.clone();
        let properties = match &mut packet {
            Self::ConnAck(connack) => &mut connack.properties,
            Self::PubAck(ack) | Self::PubRec(ack) | Self::PubRel(ack) | Self::PubComp(ack) => &mut ack.properties,
            Self::SubAck(ack) | Self::UnsubAck(ack) => &mut ack.properties,
            Self::Disconnect(status) | Self::Auth(status) => &mut status.properties,
            _ => return None,
        };
        *properties =
            properties.iter().filter(|it| !matches!(it, Property::ReasonString(_) | Property::User(..))).collect();
        Some(packet)
    }

    fn encode_body(&self, version: Version, out: &mut BytesMut) {
        let is_v5 = version == Version::V5;
        match self {
            Self::Connect(connect) => put_connect(out, connect),
            Self::ConnAck(connack) => {
                out.put_u8(u8::from(connack.session_present && version != Version::V3_1));
                out.put_u8(if is_v5 { connack.reason.0 } else { connack.reason.to_return_code() });
                put_properties(out, version, &connack.properties);
            }
            Self::PubAck(ack) | Self::PubRec(ack) | Self::PubRel(ack) | Self::PubComp(ack) => {
                out.put_u16(ack.id);
                put_status(out, version, ack.reason, &ack.properties);
            }
            Self::Subscribe(subscribe) => {
                out.put_u16(subscribe.id);
                put_properties(out, version, &subscribe.properties);
                for (filter, options) in &subscribe.filters {
                    put_string(out, filter);
                    out.put_u8(if is_v5 { options.to_byte() } else { options.qos as u8 });
                }
            }
            Self::Unsubscribe(unsubscribe) => {
                out.put_u16(unsubscribe.id);
                put_properties(out, version, &unsubscribe.properties);
                unsubscribe.filters.iter().for_each(|filter| put_string(out, filter));
            }
            Self::UnsubAck(ack) if !is_v5 => out.put_u16(ack.id),
            Self::SubAck(ack) | Self::UnsubAck(ack) => {
                out.put_u16(ack.id);
                put_properties(out, version, &ack.properties);
                out.extend(ack.reasons.iter().map(|reason| if is_v5 { reason.0 } else { reason.0.min(0x80) }));
            }
            Self::Disconnect(status) | Self::Auth(status) => {
                put_status(out, version, status.reason, &status.properties);
            }
            Self::Publish(_) | Self::PingReq | Self::PingResp => {}
        }
    }
}

fn put_properties(out: &mut BytesMut, version: Version, properties: &Properties) {
    if version == Version::V5 {
        put_varint(out, properties.as_bytes().len());
        out.put_slice(properties.as_bytes());
    }
}

/// A success without properties is implied. Otherwise the property length is always written, because `AUTH` needs it
/// and some clients expect it in the other packets.
fn put_status(out: &mut BytesMut, version: Version, reason: Reason, properties: &Properties) {
    if version == Version::V5 && (reason != Reason::SUCCESS || !properties.is_empty()) {
        out.put_u8(reason.0);
        put_properties(out, version, properties);
    }
}

fn put_connect(out: &mut BytesMut, connect: &Connect) {
    let Connect { version, is_bridge, clean_start, keep_alive, client_id, will, user, password, properties } = connect;
    put_string(out, version.protocol_name());
    out.put_u8(version.level() | if *is_bridge { BRIDGE } else { 0 });
    let will_flags = will.as_ref().map_or(0, |will| 4 | (will.qos as u8) << 3 | u8::from(will.retain) << 5);
    let login_flags = u8::from(password.is_some()) << 6 | u8::from(user.is_some()) << 7;
    out.put_u8(u8::from(*clean_start) << 1 | will_flags | login_flags);
    out.put_u16(*keep_alive);
    put_properties(out, *version, properties);
    put_string(out, client_id);
    if let Some(will) = will {
        put_properties(out, *version, &will.properties);
        put_string(out, &will.topic);
        put_binary(out, &will.payload);
    }
    if let Some(user) = user {
        put_string(out, user);
    }
    if let Some(password) = password {
        put_binary(out, password);
    }
}
