//! The bytes of an MQTT peer. Nothing may panic or need unbounded memory, the result may not depend on how the input is
//! split, each accepted packet must survive a round trip, and each accepted message must convert to valid 0-9-1 properties.

#![no_main]

use bytes::{BufMut, Bytes, BytesMut};
use cap::Cap;
use libfuzzer_sys::fuzz_target;
use std::alloc::System;
use warren_convert::mqtt::{Publication, from_091, view};
use warren_message::Message;
use warren_mqtt::{Connect, MAX_PACKET_SIZE, Packet, PacketReader, Publish, PublishHead, Version, topic};

/// The memory limit: no input may need this much.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, 512 << 20);

#[derive(Clone, Copy)]
enum Role {
    NewServer,
    Server(Version),
    Client(Version),
}

/// The packets before the first error, and their version.
fn packets(role: Role, input: &[u8], step: usize) -> (Vec<Packet>, Option<Version>) {
    let mut reader = match role {
        Role::Client(version) => PacketReader::client(version, MAX_PACKET_SIZE),
        _ => PacketReader::server(MAX_PACKET_SIZE),
    };
    if let Role::Server(version) = role {
        Packet::Connect(Connect::new(version, "c").into()).encode(version, reader.buffer());
        reader.next_packet().unwrap();
    }
    let mut packets = Vec::new();
    'input: for piece in input.chunks(step) {
        reader.buffer().put_slice(piece);
        while let Some(result) = reader.next_packet().transpose() {
            let Ok(packet) = result else { break 'input };
            packets.push(packet);
        }
    }
    (packets, reader.version())
}

/// Converts a message to 0-9-1 and back. A subscriber must be able to decode the result.
fn convert(publish: &Publish) {
    let name = publish.topic_str();
    let properties = publish.properties.forwarded();
    if topic::check_name(name).is_err() {
        return;
    }
    let publication = Publication { topic: name, properties: &properties, ..Publication::default() };
    let converted = view(&publication);
    assert!(warren_amqp::Properties::parse(&converted).is_ok());
    deliver(topic::to_short_key(name).into(), converted);
}

fn deliver(routing_key: Bytes, properties: Bytes) {
    let Some(encoded) = from_091(&Message::bare(Bytes::new(), routing_key, properties, Bytes::new())) else { return };
    let Publication { topic, properties, .. } = Publication::parse(&encoded).unwrap();
    let mut out = Vec::new();
    PublishHead { topic: topic.as_bytes(), properties, ..PublishHead::default() }.encode(Version::V5, 0, &mut out);
    assert_eq!(packets(Role::Client(Version::V5), &out, usize::MAX).0.len(), 1);
}

fuzz_target!(|bytes: &[u8]| {
    deliver("key".into(), Bytes::copy_from_slice(bytes));
    for role in [Role::NewServer, Role::Server(Version::V3_1_1), Role::Server(Version::V5), Role::Client(Version::V5)] {
        let (whole, version) = packets(role, bytes, usize::MAX);
        assert_eq!(whole, packets(role, bytes, 3).0);
        let mut encoded = BytesMut::new();
        for packet in &whole {
            packet.encode(version.unwrap(), &mut encoded);
            match packet {
                Packet::Publish(publish) => convert(publish),
                Packet::Subscribe(it) => it.filters.iter().for_each(|(filter, _)| _ = topic::split_shared(filter)),
                _ => {}
            }
        }
        assert_eq!(whole, packets(role, &encoded, usize::MAX).0);
    }
});
