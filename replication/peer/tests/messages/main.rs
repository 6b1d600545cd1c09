//! Tests that messages round-trip without copies, and that malformed input is an error.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod direct_codec;
mod strategies;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use warren_message::{Envelope, Message};
use warren_peer::link::{self as wire, queue_message::Kind};
use warren_peer::messages;
use warren_peer::turns::{Decoder, Encoder, Frame, MIN_ATTACHMENT};
use warren_queue_messages::{ConsumerKey, Delivery, QueueMessage, ToEntry, ToLeader};
use warren_replication::message::MirrorMessage;
use warren_types::{
    Boot, Epoch, Incarnation, Index, NodeId, Offset, Position, Process, QueueId, Session, SessionKind, Version,
};

use crate::strategies::{key, message, queue_message, session};

fn send(messages: Vec<(QueueId, QueueMessage)>) -> Bytes {
    let messages = messages.into_iter().map(|(queue, message)| messages::encode(queue, message)).collect();
    Bytes::from(prost::Message::encode_to_vec(&wire::Turn { messages, ..wire::Turn::default() }))
}

fn receive(turn: Bytes) -> Vec<(QueueId, QueueMessage)> {
    let turn: wire::Turn = prost::Message::decode(turn).unwrap();
    turn.messages.into_iter().map(|message| messages::decode(message).unwrap()).collect()
}

fn append(entry: Bytes) -> (QueueId, QueueMessage) {
    let epoch = Epoch(1);
    let version = Version(1);
    let prev = Position::default();
    let commit = Index(0);
    let append =
        MirrorMessage::Append { epoch, version, prev, commit, unclean: prev, proven: None, entries: vec![entry] };
    (QueueId(1), QueueMessage::Mirror(append))
}

fn deliver(consumer: ConsumerKey, bodies: impl IntoIterator<Item = Bytes>) -> (QueueId, QueueMessage) {
    let deliveries = bodies.into_iter().map(|body| {
        let message = Message { body, ..Message::default() };
        Delivery { consumer, offset: Offset(1), count: 0, redelivered: false, reservation: None, message }
    });
    (
        QueueId(1),
        QueueMessage::ToEntry(Epoch(1), ToEntry::Deliver { deliveries: deliveries.collect(), floor: Offset(0) }),
    )
}

/// Passes a turn through both ends of a stream, and returns its size on the wire.
fn transmit((encoder, decoder): &mut (Encoder, Decoder), sent: Vec<(QueueId, QueueMessage)>) -> usize {
    let mut turn = Vec::new();
    let attachments = encoder.encode(sent.clone(), Vec::new(), &mut turn);
    let size = turn.len() + attachments.iter().map(Bytes::len).sum::<usize>();
    let attachments = attachments.iter().map(|bytes| Bytes::copy_from_slice(bytes)).collect();
    assert!(decoder.decode(Frame::parse(turn.into()).unwrap(), attachments).unwrap() == sent);
    size
}

#[test]
fn a_delivery_refers_to_a_recent_entry_until_that_is_dropped() {
    let process = Process { node: NodeId(1), incarnation: Incarnation(2), boot: Boot(3) };
    let consumer = ConsumerKey { process, connection: 4, channel: 5, number: 6 };
    let entries: Vec<Bytes> = (0..20).map(|seed| (0..=255 - seed).collect::<Vec<u8>>().repeat(4_500).into()).collect();
    let mut ends = Default::default();
    let refers =
        |ends: &mut _, nth: usize| transmit(ends, vec![deliver(consumer, [entries[nth].slice(7..5_000)])]) < 100;

    transmit(&mut ends, vec![append(entries[0].clone())]);
    assert!(!refers(&mut ends, 0), "the queue had no consumer there");
    for (nth, entry) in entries.iter().enumerate().skip(1) {
        transmit(&mut ends, vec![append(entry.clone())]);
        assert!(refers(&mut ends, nth));
    }
    assert!(refers(&mut ends, 10) && !refers(&mut ends, 1), "the oldest entries make room");
    ends.0.tick();
    assert!(refers(&mut ends, 19));
    ends.0.tick();
    assert!(!refers(&mut ends, 19), "it has expired");
}

proptest! {
    #[test]
    fn any_mix_of_entries_and_deliveries_survives_a_stream(
        consumer in key(),
        turns in vec(vec((0..4usize, vec((0..4usize, 0..9_000usize, 0..9_000usize), 0..4)), 0..4), 0..8),
    ) {
        let entries: Vec<Bytes> = (0..4).map(|seed| (seed..251).collect::<Vec<u8>>().repeat(MIN_ATTACHMENT / 200).into()).collect();
        let mut ends: (Encoder, Decoder) = Default::default();
        for turn in turns {
            if turn.is_empty() {
                ends.0.tick();
            }
            let message = |(entry, bodies): (usize, Vec<(usize, usize, usize)>)| match bodies.len() {
                0 => append(entries[entry].clone()),
                _ => deliver(consumer, bodies.iter().map(|(of, at, length)| entries[*of].slice(*at..at + length))),
            };
            transmit(&mut ends, turn.into_iter().map(message).collect());
        }
    }

    #[test]
    fn a_wrong_reference_is_an_error_or_a_slice(consumer in key(), table in vec(any::<u8>(), 0..12)) {
        let mut ends: (Encoder, Decoder) = Default::default();
        transmit(&mut ends, vec![deliver(consumer, [Bytes::new()]), append(vec![1; MIN_ATTACHMENT].into())]);
        let mut turn = warren_peer::turns::encode_plain([deliver(consumer, [Bytes::new()])]);
        turn.messages[0].bodies = table.into();
        for (_, message) in ends.1.decode(turn.into(), Vec::new()).unwrap_or_default() {
            let QueueMessage::ToEntry(_, ToEntry::Deliver { deliveries, .. }) = message else { panic!() };
            prop_assert!(deliveries[0].message.body.iter().all(|byte| *byte == 1));
        }
    }

    #[test]
    fn a_publish_survives_as_a_block(session in session(), steps in vec((1..3u64, message()), 1..20)) {
        let mut sequence = 0;
        let messages = steps.into_iter().map(|(step, message)| {
            sequence += step;
            (sequence, Message { envelope: Envelope::default().encode(), ..message })
        });
        let publish = ToLeader::Publish { session, floor: 1, prev: 0, messages: messages.collect() };
        let received = receive(send(vec![(QueueId(1), QueueMessage::ToLeader(Epoch(1), publish.clone().packed()))]));
        let QueueMessage::ToLeader(_, block @ ToLeader::Block(_)) = received[0].1.clone() else { panic!("no block") };
        prop_assert_eq!(block.unpacked(), publish);
    }

    #[test]
    fn messages_survive_the_wire(sent in vec((any::<u64>().prop_map(QueueId), queue_message()), 0..6)) {
        let estimated: usize = sent.iter().map(|(_, message)| messages::weight(message)).sum();
        let turn = send(sent.clone());
        prop_assert!(turn.len() <= 4 * estimated + 1024, "{} bytes, estimated {estimated}", turn.len());
        prop_assert_eq!(receive(turn), sent);
    }

    #[test]
    fn garbage_is_an_error_or_a_valid_message(garbage in vec(any::<u8>(), 0..200), table in vec(any::<u8>(), 0..60), session in session()) {
        let turn = <wire::Turn as prost::Message>::decode(Bytes::from(garbage.clone())).unwrap_or_default();
        let table = Bytes::from(table);
        let payload = Bytes::from(garbage);
        let Some(Kind::EndSession(session)) =
            messages::encode(QueueId(1), QueueMessage::ToLeader(Epoch(1), ToLeader::EndSession { session })).kind
        else {
            panic!("no session");
        };
        // No table ends in the middle of a number.
        let cut = Bytes::from([&table[..], &[0x80]].concat());
        let cut = wire::QueueMessage { queue: 1, epoch: 1, kind: Some(Kind::Settled(cut)), bodies: Bytes::new() };
        prop_assert!(messages::decode(cut).is_err());
        let deliveries = wire::Deliveries { table: table.clone(), payload: payload.clone(), floor: 0 };
        let kinds = [
            Kind::Deliver(deliveries.clone()),
            Kind::Read(wire::Read { table: table.clone(), payload: payload.clone(), ..Default::default() }),
            Kind::Got(wire::Got { delivery: Some(deliveries), ready: 0 }),
            Kind::Block(wire::Publish { session: Some(session), table: table.clone(), payload: payload.clone(), ..Default::default() }),
            Kind::Publish(wire::Publish { session: Some(session), table: table.clone(), payload, ..Default::default() }),
            Kind::Settled(table.clone()),
            Kind::Return(wire::Return { table: table.clone(), unused: true, is_excusable: false }),
            Kind::Confirmed(wire::Sequences { session: Some(session), ranges: table.clone(), offsets: table.clone(), further_partitions: 0 }),
            Kind::Claim(wire::Claim { node: 0, consumers: vec![], held: table, declined: vec![] }),
        ];
        let framed = kinds.into_iter().map(|kind| wire::QueueMessage { queue: 1, epoch: 1, kind: Some(kind), bodies: Bytes::new() });
        for (queue, message) in framed.chain(turn.messages).filter_map(|message| messages::decode(message).ok()) {
            prop_assert_eq!(messages::decode(messages::encode(queue, message.clone())), Ok((queue, message)));
        }
    }

    #[test]
    fn a_truncated_turn_is_an_error_or_empty(message in queue_message(), keep in 0.0..1.0f64) {
        let sent = vec![(QueueId(1), message)];
        let turn = send(sent.clone());
        let cut = turn.slice(..(turn.len() as f64 * keep) as usize);
        if let Ok(turn) = <wire::Turn as prost::Message>::decode(cut) {
            prop_assert!(turn.messages.is_empty(), "half a message was taken for a whole one");
        }
    }
}

#[test]
fn decoded_messages_share_the_receive_buffer() {
    let body = Bytes::from(vec![7; 3000]);
    let message = Message { exchange: Bytes::from_static(b"x"), body, ..Message::default() };
    let publish = ToLeader::Publish {
        session: Session {
            process: Process { node: NodeId(1), incarnation: Incarnation(2), boot: Boot(3) },
            connection: 4,
            channel: 5,
            opened: 6,
            kind: SessionKind::Client,
        },
        floor: 0,
        prev: 0,
        messages: (1..=100).map(|sequence| (sequence, message.clone())).collect(),
    };
    let append = MirrorMessage::Append {
        epoch: Epoch(1),
        version: Version(1),
        prev: Position::default(),
        commit: Index(0),
        unclean: Position::default(),
        proven: Some(true),
        entries: vec![Bytes::from(vec![8; 5000])],
    };
    let turn =
        send(vec![(QueueId(1), QueueMessage::ToLeader(Epoch(1), publish)), (QueueId(1), QueueMessage::Mirror(append))]);
    let range = turn.as_ptr_range();
    let found = receive(turn.clone());
    let QueueMessage::ToLeader(_, ToLeader::Publish { messages, .. }) = &found[0].1 else { panic!() };
    for (_, message) in messages {
        assert!(range.contains(&message.body.as_ptr()));
        assert!(range.contains(&message.exchange.as_ptr()));
    }
    let QueueMessage::Mirror(MirrorMessage::Append { entries, .. }) = &found[1].1 else { panic!() };
    assert!(range.contains(&entries[0].as_ptr()));
}

#[test]
fn a_batch_costs_a_few_bytes_per_message() {
    let message = Message::bare(
        Bytes::from_static(b"amq.topic"),
        Bytes::from_static(b"orders.new"),
        Bytes::from(vec![0; 60]),
        Bytes::from(vec![1; 100]),
    );
    let deliveries: Vec<Delivery> = (1000..2000)
        .map(|offset| Delivery {
            consumer: ConsumerKey {
                process: Process { node: NodeId(1), incarnation: Incarnation(2), boot: Boot(3) },
                connection: 4,
                channel: 5,
                number: 6,
            },
            offset: Offset(offset),
            count: 0,
            redelivered: false,
            reservation: None,
            message: message.clone(),
        })
        .collect();
    let turn =
        send(vec![(QueueId(1), QueueMessage::ToEntry(Epoch(1), ToEntry::Deliver { deliveries, floor: Offset(0) }))]);
    assert!(turn.len() < 1000 * 105, "{} bytes", turn.len());
}
