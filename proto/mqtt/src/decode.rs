//! Parses the part of a packet that follows the fixed header.

use bytes::Bytes;

use crate::error::Problem::{self, Malformed, Protocol};
use crate::error::ensure;
use crate::packet::{BRIDGE, Kind};
use crate::property::{self, Place};
use crate::wire::Input;
use crate::{
    Ack, ConnAck, Connect, Packet, Properties, Publish, QoS, Reason, Status, SubAck, Subscribe, SubscriptionOptions,
    Unsubscribe, Version, Will, topic,
};

const INVALID_QOS: Problem = Malformed("the QoS is 3");

/// The version that the body of a `CONNECT` declares.
pub(crate) fn connect_version(body: &[u8]) -> Result<Version, Problem> {
    let mut input = Input(body);
    let name = input.binary()?;
    let level = input.u8()?;
    match (name, level & !BRIDGE) {
        (b"MQIsdp", 3) => Ok(Version::V3_1),
        (b"MQTT", 4) => Ok(Version::V3_1_1),
        (b"MQTT", 5) => Ok(Version::V5),
        (b"MQTT" | b"MQIsdp", _) => Err(Problem::UnsupportedVersion(level)),
        _ => Err(Malformed("the protocol name is not MQTT")),
    }
}

/// The parser of one packet's body.
pub(crate) struct Decoder<'a> {
    body: &'a Bytes,
    input: Input<'a>,
    kind: Kind,
    version: Version,
    is_from_client: bool,
}

impl<'a> Decoder<'a> {
    #[inline]
    pub(crate) fn new(body: &'a Bytes, kind: Kind, version: Version, is_from_client: bool) -> Self {
        Self { body, input: Input(body), kind, version, is_from_client }
    }

    pub(crate) fn packet(mut self, first_byte: u8) -> Result<Packet, Problem> {
        let has_valid_flags = self.kind == Kind::Publish || first_byte == self.kind.first_byte() || self.is_lenient();
        ensure(has_valid_flags, Malformed("the fixed header has invalid flags"))?;
        let packet = match self.kind {
            Kind::Connect => Packet::Connect(Box::new(self.connect()?)),
            Kind::ConnAck => Packet::ConnAck(self.connack()?),
            Kind::Publish => Packet::Publish(self.publish(first_byte)?),
            Kind::PubAck => Packet::PubAck(self.ack()?),
            Kind::PubRec => Packet::PubRec(self.ack()?),
            Kind::PubRel => Packet::PubRel(self.ack()?),
            Kind::PubComp => Packet::PubComp(self.ack()?),
            Kind::Subscribe => {
                let id = self.id()?;
                let properties = self.properties()?;
                let filters = self.list(|it| Ok((it.input.string()?.to_owned(), it.options()?)))?;
                Packet::Subscribe(Subscribe { id, filters, properties })
            }
            Kind::Unsubscribe => {
                let id = self.id()?;
                let properties = self.properties()?;
                let filters = self.list(|it| Ok(it.input.string()?.to_owned()))?;
                Packet::Unsubscribe(Unsubscribe { id, filters, properties })
            }
            Kind::SubAck => Packet::SubAck(self.suback()?),
            Kind::UnsubAck if self.is_v5() => Packet::UnsubAck(self.suback()?),
            Kind::UnsubAck => Packet::UnsubAck(SubAck::new(self.id()?, Vec::new())),
            Kind::PingReq => Packet::PingReq,
            Kind::PingResp => Packet::PingResp,
            Kind::Disconnect => Packet::Disconnect(self.status()?),
            Kind::Auth => Packet::Auth(self.status()?),
        };
        ensure(self.input.is_empty(), Malformed("bytes follow the last field"))?;
        Ok(packet)
    }

    fn is_v5(&self) -> bool {
        self.version == Version::V5
    }

    /// MQTT 3.1 calls bits unused that later versions reserve, and its clients do set them.
    fn is_lenient(&self) -> bool {
        self.version == Version::V3_1
    }

    /// Whether the user name or password that a flag announces is present. MQTT 3.1 allows `CONNECT` to end before it.
    fn has_field(&self, is_announced: bool) -> bool {
        is_announced && !(self.is_lenient() && self.input.is_empty())
    }

    /// The topic of a message, which subscribers will have to accept.
    #[inline]
    fn topic(&mut self) -> Result<&'a str, Problem> {
        let topic = self.input.string()?;
        let is_accepted = !self.is_from_client || topic::is_portable(topic);
        ensure(is_accepted, Malformed("the topic contains a control character or a Unicode noncharacter"))?;
        Ok(topic)
    }

    #[inline]
    fn id(&mut self) -> Result<u16, Problem> {
        let id = self.input.u16()?;
        ensure(id != 0, Protocol("the packet identifier is 0"))?;
        Ok(id)
    }

    fn binary(&mut self) -> Result<Bytes, Problem> {
        Ok(self.body.slice_ref(self.input.binary()?))
    }

    #[inline]
    fn properties(&mut self) -> Result<Properties, Problem> {
        self.properties_of(Place::Packet(self.kind))
    }

    #[inline]
    fn properties_of(&mut self, place: Place) -> Result<Properties, Problem> {
        let len = if self.is_v5() { self.input.varint()? } else { 0 };
        if len == 0 {
            return Ok(Properties::default());
        }
        let encoded = self.input.take(len as usize)?;
        property::validate(encoded, place, self.is_from_client)?;
        Ok(Properties::from_bytes(self.body.slice_ref(encoded)))
    }

    fn reason(&mut self) -> Result<Reason, Problem> {
        let reason = Reason(self.input.u8()?);
        ensure(reason.is_valid_in(self.kind), Protocol("the reason code is not allowed in this packet"))?;
        Ok(reason)
    }

    /// Reads items to the end of the packet. There must be at least one.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, Problem>) -> Result<Vec<T>, Problem> {
        ensure(!self.input.is_empty(), Protocol("the payload is empty"))?;
        let mut items = Vec::new();
        while !self.input.is_empty() {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn connect(&mut self) -> Result<Connect, Problem> {
        self.input.take(2 + self.version.protocol_name().len())?;
        let is_bridge = self.input.u8()? & BRIDGE != 0 && !self.is_v5();
        let flags = self.input.u8()?;
        let is_set = |bit: u8| flags & 1 << bit != 0;
        let has_will = is_set(2);
        let has_password = is_set(6);
        let has_user = is_set(7);
        if !self.is_lenient() {
            ensure(!is_set(0), Malformed("the reserved flag is set"))?;
            ensure(has_will || flags & 0x38 == 0, Malformed("it has a will QoS or will retain flag without a will"))?;
        }
        ensure(has_user || !has_password || self.is_v5(), Malformed("it has a password without a user name"))?;
        Ok(Connect {
            version: self.version,
            is_bridge,
            clean_start: is_set(1),
            keep_alive: self.input.u16()?,
            properties: self.properties()?,
            client_id: self.input.string()?.to_owned(),
            will: has_will.then(|| self.will(flags)).transpose()?,
            user: self.has_field(has_user).then(|| self.input.string().map(str::to_owned)).transpose()?,
            password: self.has_field(has_password).then(|| self.binary()).transpose()?,
        })
    }

    fn will(&mut self, flags: u8) -> Result<Will, Problem> {
        Ok(Will {
            qos: QoS::from_u8(flags >> 3 & 3).ok_or(INVALID_QOS)?,
            retain: flags & 0x20 != 0,
            properties: self.properties_of(Place::Will)?,
            topic: self.topic()?.to_owned(),
            payload: self.binary()?,
        })
    }

    fn connack(&mut self) -> Result<ConnAck, Problem> {
        let flags = self.input.u8()?;
        ensure(flags <= 1, Malformed("a reserved flag is set"))?;
        // A server without MQTT 5 rejects the version in the format of MQTT 3.
        if self.input.0 == [1] {
            self.version = self.version.min(Version::V3_1_1);
        }
        let reason = if self.is_v5() {
            self.reason()?
        } else {
            Reason::from_return_code(self.input.u8()?).ok_or(Protocol("the return code is unknown"))?
        };
        Ok(ConnAck { session_present: flags == 1, reason, properties: self.properties()? })
    }

    #[inline]
    fn publish(&mut self, flags: u8) -> Result<Publish, Problem> {
        let dup = flags & 8 != 0;
        let qos = QoS::from_u8(flags >> 1 & 3).ok_or(INVALID_QOS)?;
        ensure(!dup || qos != QoS::AtMostOnce || self.is_lenient(), Malformed("DUP is set at QoS 0"))?;
        let dup = dup && qos != QoS::AtMostOnce;
        let topic = self.body.slice_ref(self.topic()?.as_bytes());
        let id = if qos == QoS::AtMostOnce { 0 } else { self.id()? };
        let properties = self.properties()?;
        let has_topic = !topic.is_empty() || properties.topic_alias().is_some();
        ensure(has_topic, Protocol("it has neither a topic name nor a topic alias"))?;
        let payload = self.body.slice_ref(std::mem::take(&mut self.input.0));
        Ok(Publish { dup, qos, retain: flags & 1 != 0, id, topic, properties, payload })
    }

    #[inline]
    fn ack(&mut self) -> Result<Ack, Problem> {
        let id = self.id()?;
        let Status { reason, properties } = self.status()?;
        Ok(Ack { id, reason, properties })
    }

    /// A reason code and properties, both of which are optional at the end of a packet.
    #[inline]
    fn status(&mut self) -> Result<Status, Problem> {
        if self.input.is_empty() || !self.is_v5() {
            return Ok(Status::default());
        }
        let reason = self.reason()?;
        Ok(Status {
            reason,
            properties: if self.input.is_empty() { Properties::default() } else { self.properties()? },
        })
    }

    fn options(&mut self) -> Result<SubscriptionOptions, Problem> {
        let byte = self.input.u8()? & if self.is_lenient() { 3 } else { u8::MAX };
        ensure(byte < if self.is_v5() { 0x40 } else { 4 }, Malformed("a subscription option has a reserved bit"))?;
        SubscriptionOptions::from_byte(byte).ok_or(Protocol("a subscription's QoS or retain handling is 3"))
    }

    fn suback(&mut self) -> Result<SubAck, Problem> {
        let id = self.id()?;
        let properties = self.properties()?;
        let reasons = self.list(Self::reason)?;
        ensure(self.is_v5() || reasons.iter().all(|it| it.0 <= 0x80), Protocol("the return code is unknown"))?;
        Ok(SubAck { id, reasons, properties })
    }
}
