use bytes::{BufMut, Bytes, BytesMut};

use super::Version::{V3_1, V3_1_1, V5};
use super::*;

/// Hexadecimal bytes, and text after an apostrophe.
fn bytes(text: &str) -> Vec<u8> {
    let word = |word: &str| match word.strip_prefix('\'') {
        Some(text) => text.as_bytes().to_vec(),
        None => vec![u8::from_str_radix(word, 16).unwrap()],
    };
    text.split_whitespace().flat_map(word).collect()
}

/// Like [`bytes`], with the remaining length inserted after the first byte.
fn packet(text: &str) -> Vec<u8> {
    let mut packet = bytes(text);
    packet.insert(1, u8::try_from(packet.len() - 1).unwrap());
    packet
}

fn encoded(packet: &Packet, version: Version) -> Vec<u8> {
    let mut out = BytesMut::new();
    packet.encode(version, &mut out);
    out.to_vec()
}

fn read(mut reader: PacketReader, input: &[u8]) -> Result<Option<Packet>, DecodeError> {
    reader.buffer().put_slice(input);
    reader.next_packet()
}

/// A server's reader after `CONNECT`.
fn connected(version: Version) -> PacketReader {
    let mut reader = PacketReader::server(MAX_PACKET_SIZE);
    Packet::Connect(Connect::new(version, "c").into()).encode(version, reader.buffer());
    reader.next_packet().unwrap().unwrap();
    reader
}

fn reader_of(packet: &Packet, version: Version) -> PacketReader {
    match packet {
        Packet::Connect(_) => PacketReader::server(MAX_PACKET_SIZE),
        Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => {
            PacketReader::client(version, MAX_PACKET_SIZE)
        }
        _ => connected(version),
    }
}

fn properties<const N: usize>(properties: [Property<'_>; N]) -> Properties {
    properties.into_iter().collect()
}

fn examples() -> Vec<(Version, Packet, &'static str)> {
    let will = Will { topic: "w".into(), payload: "p".into(), qos: QoS::ExactlyOnce, retain: true, ..Will::default() };
    let login = Connect {
        keep_alive: 10,
        will: Some(will.clone()),
        user: Some("u".into()),
        password: Some("s".into()),
        ..Connect::new(V3_1_1, "c")
    };
    let delayed = Connect {
        clean_start: false,
        will: Some(Will { properties: properties([Property::WillDelay(2)]), ..will }),
        properties: properties([Property::SessionExpiry(3)]),
        ..Connect::new(V5, "")
    };
    let bridge = Connect { is_bridge: true, ..Connect::new(V3_1_1, "c") };
    let plain = Publish { topic: "a/b".into(), payload: "x".into(), ..Publish::default() };
    let flagged = Publish { dup: true, qos: QoS::AtLeastOnce, retain: true, id: 258, ..plain.clone() };
    let aliased = Publish { properties: properties([Property::TopicAlias(1)]), ..Publish::default() };
    let subscribe =
        |options, properties| Packet::Subscribe(Subscribe { id: 1, filters: vec![("#".into(), options)], properties });
    let qos = SubscriptionOptions { qos: QoS::ExactlyOnce, ..SubscriptionOptions::default() };
    let all = SubscriptionOptions {
        no_local: true,
        retain_as_published: true,
        retain_handling: RetainHandling::Never,
        ..qos
    };
    let unsubscribe = Unsubscribe { id: 1, filters: vec!["a".into(), "b".into()], properties: Properties::default() };
    let refused = ConnAck { reason: Reason::NOT_AUTHORIZED, ..ConnAck::default() };
    let method = properties([Property::AuthenticationMethod("m")]);
    vec![
        (V3_1, Packet::Connect(Connect::new(V3_1, "c").into()), "10 0 6 'MQIsdp 3 2 0 0 0 1 'c"),
        (V3_1_1, Packet::Connect(bridge.into()), "10 0 4 'MQTT 84 2 0 0 0 1 'c"),
        (V3_1_1, Packet::Connect(login.into()), "10 0 4 'MQTT 4 f6 0 a 0 1 'c 0 1 'w 0 1 'p 0 1 'u 0 1 's"),
        (V5, Packet::Connect(delayed.into()), "10 0 4 'MQTT 5 34 0 0 5 11 0 0 0 3 0 0 5 18 0 0 0 2 0 1 'w 0 1 'p"),
        (V3_1_1, Packet::ConnAck(ConnAck { session_present: true, ..ConnAck::default() }), "20 1 0"),
        (V3_1_1, Packet::ConnAck(refused.clone()), "20 0 5"),
        (V5, Packet::ConnAck(refused), "20 0 87 0"),
        (V3_1_1, Packet::Publish(plain), "30 0 3 'a/b 'x"),
        (V5, Packet::Publish(flagged), "3b 0 3 'a/b 1 2 0 'x"),
        (V5, Packet::Publish(aliased), "30 0 0 3 23 0 1"),
        (V5, Packet::PubAck(Ack::new(1, Reason::SUCCESS)), "40 0 1"),
        (V5, Packet::PubRec(Ack::new(1, Reason::QUOTA_EXCEEDED)), "50 0 1 97 0"),
        (V3_1_1, Packet::PubRel(Ack::new(1, Reason::SUCCESS)), "62 0 1"),
        (V3_1_1, Packet::PubComp(Ack::new(1, Reason::SUCCESS)), "70 0 1"),
        (V3_1_1, subscribe(qos, Properties::default()), "82 0 1 0 1 '# 2"),
        (V5, subscribe(all, properties([Property::SubscriptionId(128)])), "82 0 1 3 b 80 1 0 1 '# 2e"),
        (V3_1_1, Packet::SubAck(SubAck::new(1, vec![Reason::GRANTED_QOS_1, Reason::UNSPECIFIED_ERROR])), "90 0 1 1 80"),
        (V5, Packet::Unsubscribe(unsubscribe), "a2 0 1 0 0 1 'a 0 1 'b"),
        (V3_1_1, Packet::UnsubAck(SubAck::new(1, Vec::new())), "b0 0 1"),
        (V5, Packet::UnsubAck(SubAck::new(1, vec![Reason::NO_SUBSCRIPTION_EXISTED])), "b0 0 1 0 11"),
        (V5, Packet::PingReq, "c0"),
        (V5, Packet::PingResp, "d0"),
        (V3_1_1, Packet::Disconnect(Status::default()), "e0"),
        (V5, Packet::Disconnect(Status::new(Reason::DISCONNECT_WITH_WILL)), "e0 4 0"),
        (V5, Packet::Auth(Status { reason: Reason::REAUTHENTICATE, properties: method }), "f0 19 4 15 0 1 'm"),
    ]
}

#[test]
fn packets_have_the_specified_encoding_and_may_arrive_byte_by_byte() {
    for (version, example, text) in examples() {
        assert_eq!(encoded(&example, version), packet(text), "{example:?}");
        let mut reader = reader_of(&example, version);
        for byte in packet(text) {
            assert_eq!(reader.next_packet(), Ok(None));
            reader.buffer().put_u8(byte);
        }
        assert_eq!(reader.next_packet(), Ok(Some(example)));
        assert_eq!((reader.version(), reader.buffered()), (Some(version), 0));
    }
}

#[test]
fn a_corrupted_packet_is_rejected_or_survives_a_round_trip() {
    for (version, example, text) in examples() {
        let valid = packet(text);
        for (index, byte) in (0..valid.len()).flat_map(|index| (0..=255).map(move |byte| (index, byte))) {
            let mut corrupted = valid.clone();
            corrupted[index] = byte;
            if let Ok(Some(decoded)) = read(reader_of(&example, version), &corrupted) {
                let again = read(reader_of(&example, version), &encoded(&decoded, version));
                assert_eq!(again, Ok(Some(decoded)), "{corrupted:x?}");
            }
        }
    }
}

#[test]
fn invalid_packets_have_the_specified_reason_codes() {
    for (version, text, code) in [
        (V5, "00", 0x81),
        (V5, "10 0 4 'MQTT 5 2 0 0 0 0 0", 0x82),
        (V5, "20 0 0 0", 0x82),
        (V5, "36 0 1 'a 0 1 0", 0x81),
        (V5, "38 0 1 'a 0", 0x81),
        (V5, "32 0 1 'a 0 0 0", 0x82),
        (V5, "30 0 0 0", 0x82),
        (V5, "30 0 1 0 0", 0x81),
        (V5, "30 0 3 ed a0 80 0", 0x81),
        (V3_1_1, "30 0 2 'a d", 0x81),
        (V5, "30 0 2 c2 85 0", 0x81),
        (V5, "30 0 3 ef bf bf 0", 0x81),
        (V5, "30 0 1 'a 7 26 0 1 'k 0 1 a", 0x81),
        (V5, "30 0 1 'a 80 0", 0x81),
        (V5, "30 0 1 'a 3 23 0 0", 0x94),
        (V5, "30 0 1 'a 2 b 1", 0x82),
        (V5, "30 0 1 'a 2 1 2", 0x82),
        (V5, "30 0 1 'a 4 1 1 1 1", 0x82),
        (V5, "30 0 1 'a 4 8 0 1 '#", 0x82),
        (V5, "30 0 1 'a 2 7f 0", 0x81),
        (V5, "30 0 1 'a 5 11 0 0 0 1", 0x81),
        (V5, "30 0 1 'a 2 2 0 0 0 1", 0x81),
        (V5, "40 0 1 92", 0x82),
        (V3_1_1, "40 0 1 0", 0x81),
        (V3_1_1, "60 0 1", 0x81),
        (V3_1_1, "6a 0 1", 0x81),
        (V3_1_1, "82 0 1", 0x82),
        (V3_1_1, "82 0 1 0 1 'a 4", 0x81),
        (V5, "82 0 1 0 0 1 'a 40", 0x81),
        (V5, "82 0 1 0 0 1 'a 30", 0x82),
        (V5, "82 0 1 4 b 1 b 2 0 1 'a 0", 0x82),
        (V5, "a2 0 1 0", 0x82),
        (V5, "c0 0", 0x81),
        (V3_1_1, "f0", 0x81),
    ] {
        assert_eq!(
            read(connected(version), &packet(text)).map_err(|error| error.reason()),
            Err(Reason(code)),
            "{text}"
        );
    }
    assert!(read(connected(V3_1), &packet("6a 0 1")).is_ok());
    assert!(read(connected(V3_1_1), &bytes("c0 80 0")).is_ok());
    assert!(read(connected(V5), &bytes("c0 80 0")).is_err());
    assert!(read(connected(V3_1_1), &bytes("30 ff ff ff ff")).is_err());
}

#[test]
fn version_3_1_ignores_unused_bits_and_missing_credentials() {
    for (sloppy, exact) in [("80 0 1 0 1 'a f1", "82 0 1 0 1 'a 1"), ("38 0 1 'a", "30 0 1 'a"), ("c2", "c0")] {
        assert_eq!(encoded(&read(connected(V3_1), &packet(sloppy)).unwrap().unwrap(), V3_1), packet(exact));
        assert!(read(connected(V3_1_1), &packet(sloppy)).is_err(), "{sloppy}");
    }
    for flags in ["3", "a", "22", "82", "c2"] {
        let connect = read(PacketReader::server(100), &packet(&format!("10 0 6 'MQIsdp 3 {flags} 0 0 0 1 'c")));
        assert_eq!(connect, Ok(Some(Packet::Connect(Connect::new(V3_1, "c").into()))), "{flags}");
    }
}

#[test]
fn an_invalid_connect_reveals_its_version_if_it_has_one() {
    for (text, code, version) in [
        ("c0", 0x82, None),
        ("10 0 4 'HTTP 4 2 0 0 0 0", 0x81, None),
        ("10 0 4 'MQTT 6 2 0 0 0 0", 0x84, None),
        ("10 0 4 'MQTT 4 3 0 0 0 0", 0x81, Some(V3_1_1)),
        ("10 0 4 'MQTT 4 22 0 0 0 0", 0x81, Some(V3_1_1)),
        ("10 0 4 'MQTT 4 42 0 0 0 0 0 0", 0x81, Some(V3_1_1)),
        ("10 0 4 'MQTT 5 1e 0 0 0 0 0 0 0 1 'w 0 0", 0x81, Some(V5)),
        ("10 0 4 'MQTT 5 2 0 0 3 21 0 0 0 0", 0x82, Some(V5)),
        ("10 0 4 'MQTT 5 2 0 0 3 16 0 0 0 0", 0x82, Some(V5)),
    ] {
        let mut reader = PacketReader::server(100);
        reader.buffer().put_slice(&packet(text));
        assert_eq!((reader.next_packet().unwrap_err().reason(), reader.version()), (Reason(code), version), "{text}");
    }
}

#[test]
fn the_size_limit_applies_before_the_body_arrives() {
    assert_eq!(read(PacketReader::client(V5, 102), &[0x30, 100]), Ok(None));
    let error = read(PacketReader::client(V5, 101), &[0x30, 100]).unwrap_err();
    assert_eq!(error.to_string(), "invalid PUBLISH packet: its 102 bytes exceed the maximum of 101");
}

#[test]
fn lengths_are_correct_at_each_varint_boundary() {
    let stored = properties([Property::User("k", "v")]);
    let head = PublishHead {
        qos: QoS::ExactlyOnce,
        id: 7,
        topic: b"t",
        topic_alias: Some(2),
        message_expiry: Some(9),
        subscription_ids: &[1, 20_000],
        properties: stored.as_bytes(),
        ..PublishHead::default()
    };
    for (version, len) in (90..130).chain(16_350..16_390).flat_map(|len| [(V3_1_1, len), (V5, len)]) {
        let mut out = Vec::new();
        head.encode(version, len, &mut out);
        out.put_bytes(1, len);
        assert_eq!(out.len(), head.packet_size(version, len));
        let decoded = read(PacketReader::client(version, out.len()), &out);
        let is_whole =
            |it: &Publish| it.payload.len() == len && it.properties.iter().count() == usize::from(version == V5) * 5;
        assert!(matches!(&decoded, Ok(Some(Packet::Publish(publish))) if is_whole(publish)), "{version:?} {len}");

        let suback = Packet::SubAck(SubAck::new(1, vec![Reason::GRANTED_QOS_2; len]));
        assert_eq!(read(reader_of(&suback, version), &encoded(&suback, version)), Ok(Some(suback)));
    }
}

#[test]
fn forwarding_drops_only_the_properties_of_one_hop() {
    let kept = [Property::User("b", "1"), Property::ContentType("t"), Property::User("b", "0")];
    let all = properties([Property::TopicAlias(1), kept[0], Property::MessageExpiry(5), kept[1], kept[2]]);
    assert_eq!((all.message_expiry(), all.content_type(), all.will_delay()), (Some(5), Some("t"), None));
    assert_eq!(Properties::from_bytes(all.forwarded()), properties(kept));
    assert_eq!(Properties::from_bytes(Bytes::from_static(&[1, 1, 0xff, 1, 1])).iter().count(), 1);
}

#[test]
fn diagnostics_are_dropped_or_truncated_to_keep_a_packet_valid() {
    let status = Status { reason: Reason::SERVER_BUSY, properties: properties([Property::ReasonString("busy")]) };
    for (max_size, expected) in [(11, "e0 9 89 7 1f 0 4 'busy"), (10, "e0 2 89 0"), (3, "")] {
        let mut out = BytesMut::new();
        assert_eq!(Packet::Disconnect(status.clone()).encode_within(V5, max_size, &mut out), !expected.is_empty());
        assert_eq!(out, bytes(expected));
    }
    assert_eq!(properties([Property::ReasonString("a\0b")]).reason_string(), Some("a"));
    assert_eq!(properties([Property::ReasonString(&"é".repeat(40_000))]).reason_string().map(str::len), Some(65_534));
    assert_eq!(encoded(&Packet::SubAck(SubAck::new(1, vec![Reason::NOT_AUTHORIZED])), V3_1_1), packet("90 0 1 80"));
}
