//! Tests that messages round-trip without copies, and that malformed input is an error.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use warren_message::{Envelope, Message};
use warren_peer::link::{self as wire, queue_message::Kind};
use warren_peer::messages;
use warren_peer::turns::{Decoder, Encoder, Frame, MIN_ATTACHMENT};
use warren_queue_messages::{
    Bounds, ClaimedMessage, Closing, ConsumeOutcome, ConsumerKey, ConsumerSpec, Delivery, Expected, Fetch, Fetched,
    Flow, NamedAnswer, NamedRequest, QueueMessage, ReadFrom, Reading, Share, Standing, Start, Stored, StreamFilter,
    Subscriber, ToEntry, ToLeader,
};
use warren_replication::message::{MirrorMessage, SettleReason, UncleanReset};
use warren_replication::reserved::Reservation;
use warren_replication::types::{
    Boot, Confirm, Epoch, Incarnation, Index, NodeId, Offset, Position, Process, QueueId, Session, SessionKind, Version,
};
use warren_selector::Dialect;

fn bytes(max_len: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..max_len).prop_map(Bytes::from)
}

fn message() -> impl Strategy<Value = Message> {
    let route = prop::sample::select(vec!["", "orders"]);
    let properties = prop_oneof![Just(Bytes::from_static(b"\x10\x00\x02")), bytes(8)];
    (route, "[ab]{0,1}", properties, bytes(40), prop::option::of(0..2u8)).prop_map(
        |(exchange, key, properties, body, priority)| Message {
            envelope: priority
                .map(|priority| Envelope { priority, ..Envelope::default() }.encode())
                .unwrap_or_default(),
            ..Message::bare(Bytes::from(exchange), Bytes::from(key), properties, body)
        },
    )
}

fn process() -> impl Strategy<Value = Process> {
    let few = (0..3u64, Just(u64::MAX), 0..3u64);
    prop_oneof![few, any::<(u64, u64, u64)>()].prop_map(|(node, incarnation, boot)| Process {
        node: NodeId(node),
        incarnation: Incarnation(incarnation),
        boot: Boot(boot),
    })
}

fn key() -> impl Strategy<Value = ConsumerKey> {
    (process(), any::<u64>(), any::<u16>(), 0..4u64).prop_map(|(process, connection, channel, number)| ConsumerKey {
        process,
        connection,
        channel,
        number,
    })
}

fn session() -> impl Strategy<Value = Session> {
    let kind = prop::sample::select(vec![SessionKind::Client, SessionKind::SiteLink, SessionKind::Restore]);
    (process(), 0..1u64 << 61, any::<u16>(), any::<u32>(), kind)
        .prop_map(|(process, connection, channel, opened, kind)| Session { process, connection, channel, opened, kind })
}

fn flow() -> impl Strategy<Value = Flow> {
    any::<(u32, u32, bool)>().prop_map(|(number, credit, drain)| Flow { number, credit, drain })
}

fn confirms() -> impl Strategy<Value = Vec<Confirm>> {
    let confirm = (any::<(u64, u64)>(), prop::option::of(0..u64::MAX));
    vec(confirm.prop_map(|((first, last), offset)| Confirm { first, last, offset: offset.map(Offset) }), 0..10)
}

fn named_request() -> impl Strategy<Value = Box<NamedRequest>> {
    let store = |(name, position)| NamedRequest::StorePosition { name, expected: Expected::Absent, position };
    let store = (bytes(9), prop::option::of((offset(), bytes(9)))).prop_map(store);
    prop_oneof![store, bytes(9).prop_map(NamedRequest::Position)].prop_map(Box::new)
}

fn named_answer() -> impl Strategy<Value = NamedAnswer> {
    prop::sample::select(vec![NamedAnswer::Stored, NamedAnswer::Conflict, NamedAnswer::Bounds(Bounds::default())])
}

fn fetched() -> impl Strategy<Value = Box<Fetched>> {
    let stored =
        (offset(), any::<u64>(), message()).prop_map(|(offset, time, message)| Stored { offset, time, message });
    (vec(stored, 0..9), offset(), vec((any::<u64>(), offset()), 0..3))
        .prop_map(|(messages, next, aborted)| Box::new(Fetched { messages, next, aborted, bounds: Bounds::default() }))
}

fn reading() -> impl Strategy<Value = Reading> {
    let from = prop_oneof![
        prop::sample::select(vec![ReadFrom::First, ReadFrom::Last, ReadFrom::Next]),
        offset().prop_map(ReadFrom::Offset),
        any::<u64>().prop_map(ReadFrom::Time),
    ];
    let filter = (prop::collection::btree_set(bytes(10), 0..3), any::<bool>())
        .prop_map(|(values, match_unfiltered)| Box::new(StreamFilter { values, match_unfiltered }));
    let subscriber = (bytes(10), any::<u32>()).prop_map(|(group, partition)| Box::new(Subscriber { group, partition }));
    (from, any::<u32>(), prop::option::of(filter), prop::option::of(subscriber))
        .prop_map(|(from, unacked, filter, subscriber)| Reading { from, unacked, filter, subscriber })
}

fn standing() -> impl Strategy<Value = Standing> {
    any::<(u64, u64, u64)>().prop_map(|(attached, activated, turn)| Standing { attached, activated, turn })
}

fn share() -> impl Strategy<Value = Option<Share>> {
    prop::option::of((0..3_u32, any::<bool>()).prop_map(|(limit, is_contended)| Share { limit, is_contended }))
}

fn spec() -> impl Strategy<Value = ConsumerSpec> {
    let condition = prop::sample::select(vec![(Dialect::Jms, "a".to_owned()), (Dialect::Sql, "p.to = ''".to_owned())]);
    let selector = vec(condition, 1..3).prop_filter_map("valid", |conditions| conditions.try_into().ok());
    let flags = (any::<bool>(), any::<bool>());
    let more =
        (prop::option::of(reading()), prop::option::of(bytes(10)), standing(), share(), prop::option::of(flow()));
    (key(), bytes(10), any::<u32>(), flags, (any::<i32>(), prop::option::of(selector)), more).prop_map(
        |(key, tag, prefetch, (no_ack, exclusive), (priority, selector), (reading, site, standing, share, flow))| {
            ConsumerSpec {
                key,
                tag,
                prefetch,
                no_ack,
                exclusive,
                priority,
                reading,
                site,
                standing,
                share,
                flow,
                selector,
            }
        },
    )
}

fn declined() -> impl Strategy<Value = warren_queue_messages::Declined> {
    (key(), vec(offset(), 0..10)).prop_map(|(consumer, offsets)| warren_queue_messages::Declined { consumer, offsets })
}

fn offset() -> impl Strategy<Value = Offset> {
    prop_oneof![0..1000u64, any::<u64>()].prop_map(Offset)
}

fn position() -> impl Strategy<Value = Position> {
    any::<(u64, u64)>().prop_map(|(epoch, index)| Position { epoch: Epoch(epoch), index: Index(index) })
}

fn delivery() -> impl Strategy<Value = Delivery> {
    let reservation = any::<(u64, u64)>().prop_map(|(number, floor)| Reservation { number, floor });
    (key(), offset(), any::<u32>(), any::<bool>(), prop::option::of(reservation), message()).prop_map(
        |(consumer, offset, count, redelivered, reservation, message)| Delivery {
            consumer,
            offset,
            count,
            redelivered,
            reservation,
            message,
        },
    )
}

/// Deliveries, most of them to the same consumer.
fn deliveries() -> impl Strategy<Value = Vec<Delivery>> {
    (key(), vec((delivery(), 0..4u8), 0..20)).prop_map(|(consumer, rows)| {
        rows.into_iter()
            .map(|(delivery, other)| if other == 0 { delivery } else { Delivery { consumer, ..delivery } })
            .collect()
    })
}

fn ranges() -> impl Strategy<Value = Vec<(u64, u64)>> {
    vec(any::<(u64, u64)>(), 0..10)
}

fn reason() -> impl Strategy<Value = SettleReason> {
    prop::sample::select(vec![
        SettleReason::Acked,
        SettleReason::Expired,
        SettleReason::Dropped,
        SettleReason::DeadLettered,
        SettleReason::Purged,
        SettleReason::Rejected,
    ])
}

fn mirror() -> impl Strategy<Value = MirrorMessage> {
    let epoch = || any::<u64>().prop_map(Epoch);
    let index = || any::<u64>().prop_map(Index);
    prop_oneof![
        (epoch(), any::<u64>(), position(), index(), position(), any::<Option<bool>>(), vec(bytes(50), 0..5)).prop_map(
            |(epoch, version, prev, commit, unclean, proven, entries)| {
                let version = Version(version);
                MirrorMessage::Append { epoch, version, prev, commit, unclean, proven, entries }
            }
        ),
        (epoch(), any::<u64>(), bytes(50), prop::option::of((position(), index()))).prop_map(
            |(epoch, version, checkpoint, reset)| {
                let reset = reset.map(|(unclean, common)| UncleanReset { unclean, common });
                MirrorMessage::Install { epoch, version: Version(version), checkpoint, reset }
            }
        ),
        (epoch(), any::<u64>(), index(), any::<bool>()).prop_map(|(epoch, version, index, received)| {
            MirrorMessage::Durable { epoch, version: Version(version), index, received }
        }),
        (epoch(), position(), index(), position(), any::<bool>(), vec(position(), 0..5)).prop_map(
            |(epoch, last, base, committed, left_behind, history)| MirrorMessage::Diverged {
                epoch,
                last,
                base,
                committed,
                left_behind,
                history
            }
        ),
        epoch().prop_map(|epoch| MirrorMessage::Fenced { epoch }),
        (position(), index()).prop_map(|(first, last)| MirrorMessage::Fetch { first, last }),
        vec(bytes(50), 0..5).prop_map(|entries| MirrorMessage::Fetched { entries }),
    ]
}

fn to_leader() -> impl Strategy<Value = ToLeader> {
    prop_oneof![
        (key(), any::<u32>(), flow()).prop_map(|(consumer, received, flow)| ToLeader::Flow {
            consumer,
            received,
            flow
        }),
        (any::<u64>(), prop::option::of(offset()))
            .prop_map(|(request, from)| ToLeader::Fetch { request, fetch: from.map(Start::Offset).map(Fetch::new) }),
        (any::<u64>(), named_request()).prop_map(|(request, named)| ToLeader::Named { request, named }),
        (session(), any::<u64>(), any::<u64>(), vec((any::<u64>(), message()), 0..20))
            .prop_map(|(session, floor, prev, messages)| ToLeader::Publish { session, floor, prev, messages }),
        session().prop_map(|session| ToLeader::EndSession { session }),
        (any::<u64>(), vec(spec(), 0..4), vec((offset(), any::<u32>(), key()), 0..10), vec(declined(), 0..3)).prop_map(
            |(node, consumers, held, declined)| ToLeader::Claim {
                declined,
                node: NodeId(node),
                consumers,
                held: held
                    .into_iter()
                    .map(|(offset, count, consumer)| ClaimedMessage { offset, count, consumer })
                    .collect(),
            }
        ),
        spec().prop_map(|spec| ToLeader::Consume { spec: Box::new(spec) }),
        (key(), proptest::option::of(vec(offset(), 0..10)))
            .prop_map(|(consumer, arrived)| ToLeader::Cancel { consumer, arrived }),
        (key(), any::<u32>()).prop_map(|(consumer, messages)| ToLeader::Written { consumer, messages }),
        (key(), any::<u32>()).prop_map(|(consumer, messages)| ToLeader::Acknowledged { consumer, messages }),
        (vec(offset(), 0..30), reason()).prop_map(|(offsets, reason)| ToLeader::Settle { offsets, reason }),
        (vec((offset(), any::<u32>()), 0..30), any::<bool>()).prop_map(|(offsets, unused)| ToLeader::Return {
            is_excusable: offsets.len() % 2 == 1,
            offsets,
            unused
        }),
        vec((offset(), any::<u32>()), 0..30).prop_map(|offsets| ToLeader::Release { offsets }),
        (key(), share()).prop_map(|(consumer, share)| ToLeader::Share { consumer, share }),
        key().prop_map(|key| ToLeader::Get { key }),
        declined().prop_map(ToLeader::Decline),
        any::<u64>().prop_map(|request| ToLeader::Purge { request }),
        any::<u64>().prop_map(|request| ToLeader::Count { request }),
        any::<(u64, bool, bool)>().prop_map(|(request, if_unused, if_empty)| ToLeader::Close {
            request,
            if_unused,
            if_empty
        }),
    ]
}

fn closing() -> impl Strategy<Value = Closing> {
    prop_oneof![
        Just(Closing::InUse),
        Just(Closing::NotEmpty),
        any::<(u64, u64, u64)>()
            .prop_map(|(epoch, version, messages)| Closing::Closed { at: (Epoch(epoch), Version(version)), messages }),
    ]
}

fn to_entry() -> impl Strategy<Value = ToEntry> {
    prop_oneof![
        (session(), confirms()).prop_map(|(session, confirms)| ToEntry::Confirmed { session, confirms }),
        (key(), any::<u32>()).prop_map(|(consumer, flow)| ToEntry::Drained { consumer, flow }),
        (any::<u64>(), fetched()).prop_map(|(request, fetched)| ToEntry::Fetched { request, fetched }),
        (any::<u64>(), named_answer()).prop_map(|(request, answer)| ToEntry::Named { request, answer }),
        (session(), ranges(), 1..=256_u16).prop_map(|(session, ranges, partitions)| ToEntry::Refused {
            session,
            ranges,
            partitions
        }),
        (session(), any::<u64>()).prop_map(|(session, from)| ToEntry::Again { session, from }),
        (deliveries(), any::<u64>())
            .prop_map(|(deliveries, floor)| ToEntry::Deliver { deliveries, floor: Offset(floor) }),
        (key(), offset(), vec((offset(), message()), 0..20)).prop_map(|(consumer, next, messages)| ToEntry::Read {
            consumer,
            next,
            messages
        }),
        vec(offset(), 0..30).prop_map(|offsets| ToEntry::Settled { offsets }),
        vec(offset(), 0..30).prop_map(|offsets| ToEntry::Returned { offsets }),
        (key(), any::<bool>()).prop_map(|(consumer, attached)| {
            let outcome = if attached { ConsumeOutcome::Attached } else { ConsumeOutcome::ExclusiveUse };
            ToEntry::Consuming { consumer, outcome }
        }),
        (key(), any::<(u32, bool)>()).prop_map(|(consumer, (limit, has_backlog))| ToEntry::Demand {
            consumer,
            limit,
            has_backlog
        }),
        (key(), standing()).prop_map(|(consumer, standing)| ToEntry::Standing { consumer, standing }),
        (key(), any::<u64>()).prop_map(|(key, ready)| ToEntry::Empty { key, ready }),
        (delivery(), any::<u64>()).prop_map(|(delivery, ready)| ToEntry::Got { delivery: Box::new(delivery), ready }),
        any::<(u64, u64)>().prop_map(|(request, messages)| ToEntry::Purged { request, messages }),
        any::<(u64, u64, u32)>().prop_map(|(request, ready, consumers)| ToEntry::Counted { request, ready, consumers }),
        (any::<u64>(), closing()).prop_map(|(request, closing)| ToEntry::Closed { request, closing }),
    ]
}

fn queue_message() -> impl Strategy<Value = QueueMessage> {
    let epoch = || any::<u64>().prop_map(Epoch);
    prop_oneof![
        mirror().prop_map(QueueMessage::Mirror),
        (epoch(), to_leader()).prop_map(|(epoch, message)| QueueMessage::ToLeader(epoch, message)),
        (epoch(), to_entry()).prop_map(|(epoch, message)| QueueMessage::ToEntry(epoch, message)),
    ]
}

fn send(messages: Vec<(QueueId, QueueMessage)>) -> Bytes {
    let messages = messages.into_iter().map(|(queue, message)| messages::encode(queue, message)).collect();
    Bytes::from(prost::Message::encode_to_vec(&wire::Turn { messages, ..wire::Turn::default() }))
}

fn receive(turn: Bytes) -> Vec<(QueueId, QueueMessage)> {
    let turn: wire::Turn = prost::Message::decode(turn).unwrap();
    turn.messages.into_iter().map(|message| messages::decode(message).unwrap()).collect()
}

fn append(entry: Bytes) -> (QueueId, QueueMessage) {
    let (epoch, version, prev, commit) = (Epoch(1), Version(1), Position::default(), Index(0));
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
        let (table, payload) = (Bytes::from(table), Bytes::from(garbage));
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

fn block() -> impl Strategy<Value = QueueMessage> {
    (session(), any::<u64>(), 0..3u64, vec(message(), 1..6)).prop_map(|(session, floor, prev, messages)| {
        let messages = messages.into_iter().map(|it| Message { envelope: Envelope::default().encode(), ..it });
        let messages = [3, 4, 6, 300, 301].into_iter().zip(messages).collect();
        QueueMessage::ToLeader(Epoch(prev), ToLeader::Publish { session, floor, prev, messages }.packed())
    })
}

fn turn() -> impl Strategy<Value = Vec<(QueueId, QueueMessage)>> {
    let acked = vec(offset(), 0..40).prop_map(|offsets| {
        QueueMessage::ToLeader(Epoch(1), ToLeader::Settle { offsets, reason: SettleReason::Acked })
    });
    let queue = prop_oneof![0..3u64, any::<u64>()].prop_map(QueueId);
    vec((queue, prop_oneof![20 => queue_message(), 1 => block(), 1 => acked]), 1..4)
}

/// Checks that the direct and the generated decoder accept the same input, and returns their result.
fn decode_both_ways(turn: Bytes) -> Option<Vec<(QueueId, QueueMessage)>> {
    let generated = <wire::Turn as prost::Message>::decode(turn.clone()).map(Frame::from);
    let [direct, generated] =
        [Frame::parse(turn), generated].map(|frame| Decoder::default().decode(frame.ok()?, Vec::new()).ok());
    assert_eq!(direct, generated);
    direct
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_direct_and_the_generated_codec_read_each_other(sent in turn()) {
        let mut direct = Vec::new();
        Encoder::default().encode(sent.clone(), Vec::new(), &mut direct);
        for turn in [direct.into(), send(sent.clone())] {
            prop_assert_eq!(&decode_both_ways(turn).unwrap(), &sent);
        }
    }

    #[test]
    fn both_decoders_agree_on_damaged_turns(sent in turn(), damage in vec(any::<(usize, u8)>(), 20)) {
        for turn in sent.into_iter().map(|message| send(vec![message])) {
            for (at, byte) in damage.iter().map(|(at, byte)| (at % turn.len(), *byte)) {
                for replacement in [byte, turn[at] ^ (1 << (byte % 8))] {
                    decode_both_ways([&turn[..at], &[replacement], &turn[at + 1..]].concat().into());
                }
                decode_both_ways(turn.slice(..at));
            }
        }
    }
}

#[test]
fn unknown_and_repeated_fields_are_decoded_as_protobuf_specifies() {
    let (queue, message) = append(Bytes::from_static(b"entry"));
    let usual = prost::Message::encode_to_vec(&messages::encode(queue, message));
    let unknown = [0xf8, 0x07, 1];
    // An unknown field, another queue, and a second `append` that is merged into the first.
    for extra in [&unknown[..], &[0x08, 9], &[0x1a, 2, 0x18, 7]] {
        let field = [&[0x12, (usual.len() + extra.len()) as u8], &usual[..], extra].concat();
        assert_eq!(decode_both_ways([&field[..], &unknown, &field].concat().into()).unwrap().len(), 2);
    }
}

#[test]
fn lengths_are_correct_where_their_varints_grow() {
    for length in (0..200).chain(MIN_ATTACHMENT - 100..MIN_ATTACHMENT) {
        let (sent, mut direct) = (vec![append(vec![7; length].into())], Vec::new());
        Encoder::default().encode(sent.clone(), Vec::new(), &mut direct);
        assert!(direct == send(sent), "an entry of {length} bytes");
    }
}
