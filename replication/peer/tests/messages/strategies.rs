//! Generators of arbitrary messages.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use warren_message::{Envelope, Message};
use warren_queue_messages::{
    Bounds, ClaimedMessage, Closing, ConsumeOutcome, ConsumerKey, ConsumerSpec, Delivery, Expected, Fetch, Fetched,
    Flow, NamedAnswer, NamedRequest, QueueMessage, ReadFrom, Reading, Share, Standing, Start, Stored, StreamFilter,
    Subscriber, ToEntry, ToLeader,
};
use warren_replication::message::{MirrorMessage, SettleReason, UncleanReset};
use warren_replication::reserved::Reservation;
use warren_selector::Dialect;
use warren_types::{
    Boot, Confirm, Epoch, Incarnation, Index, NodeId, Offset, Position, Process, QueueId, Session, SessionKind, Version,
};

fn bytes(max_len: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..max_len).prop_map(Bytes::from)
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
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

pub(crate) fn key() -> impl Strategy<Value = ConsumerKey> {
    (process(), any::<u64>(), any::<u16>(), 0..4u64).prop_map(|(process, connection, channel, number)| ConsumerKey {
        process,
        connection,
        channel,
        number,
    })
}

pub(crate) fn session() -> impl Strategy<Value = Session> {
    let kinds = vec![SessionKind::Client, SessionKind::SiteLink, SessionKind::Restore, SessionKind::Move];
    let kind = prop::sample::select(kinds);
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

pub(crate) fn queue_message() -> impl Strategy<Value = QueueMessage> {
    let epoch = || any::<u64>().prop_map(Epoch);
    prop_oneof![
        mirror().prop_map(QueueMessage::Mirror),
        (epoch(), to_leader()).prop_map(|(epoch, message)| QueueMessage::ToLeader(epoch, message)),
        (epoch(), to_entry()).prop_map(|(epoch, message)| QueueMessage::ToEntry(epoch, message)),
    ]
}

fn block() -> impl Strategy<Value = QueueMessage> {
    (session(), any::<u64>(), 0..3u64, vec(message(), 1..6)).prop_map(|(session, floor, prev, messages)| {
        let messages = messages.into_iter().map(|it| Message { envelope: Envelope::default().encode(), ..it });
        let messages = [3, 4, 6, 300, 301].into_iter().zip(messages).collect();
        QueueMessage::ToLeader(Epoch(prev), ToLeader::Publish { session, floor, prev, messages }.packed())
    })
}

pub(crate) fn turn() -> impl Strategy<Value = Vec<(QueueId, QueueMessage)>> {
    let acked = vec(offset(), 0..40).prop_map(|offsets| {
        QueueMessage::ToLeader(Epoch(1), ToLeader::Settle { offsets, reason: SettleReason::Acked })
    });
    let queue = prop_oneof![0..3u64, any::<u64>()].prop_map(QueueId);
    vec((queue, prop_oneof![20 => queue_message(), 1 => block(), 1 => acked]), 1..4)
}
