use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;

use super::*;
use crate::MovedBack;

pub(crate) fn bytes(max: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..max).prop_map(Bytes::from)
}

prop_compose! {
    fn history()(
        (time, count, paused_until, leaving) in any::<(u64, u32, Option<u64>, Option<u8>)>(),
        moved_back in any::<Option<(u64, u64)>>(), annotations in vec((bytes(5), bytes(5)), 0..3),
    ) -> Box<History> {
        let moved_back = moved_back.map(|(distance, number)| MovedBack { distance, number });
        Box::new(History { time, state: MessageState { count, paused_until, moved_back, leaving, annotations } })
    }
}

prop_compose! {
    fn sender()(
        origin in of(any::<[u64; 5]>()), producer in of((bytes(9), any::<(u64, u64, bool)>())), history in of(history()),
    ) -> Sender {
        Sender {
            history,
            origin: origin.map(|[cluster, name, queue, sequence, floor]| {
                Origin { queue: RemoteQueue { cluster, name, queue }, sequence, floor }
            }),
            producer: producer.map(|(name, (epoch, sequence, allows_gaps))| Producer { name, epoch, sequence, allows_gaps }),
        }
    }
}

prop_compose! {
    pub(crate) fn envelope()(
        (format, priority, ttl, timestamp) in any::<(u8, u8, Option<u64>, Option<u64>)>(),
        (delay, schedule, deduplication_ttl, notify) in any::<(Option<u32>, Option<u32>, Option<u64>, Option<Option<u64>>)>(),
        (id, group, deduplication_value, filter_value) in (of(bytes(200)), of(bytes(9)), of(bytes(9)), of(bytes(9))),
        batch in of(1..=Envelope::MAX_BATCH),
        (sender, (delivery_time, is_late, is_routed), client) in (sender(), any::<(Option<u64>, bool, bool)>(), of(bytes(9))),
        (max_timestamp, transaction) in (any::<Option<u64>>(), of((any::<(u64, u64)>(), 0..3u64))),
    ) -> Envelope {
        let schedule = schedule.map(ScheduleCommand::from_code);
        let notify = notify.map(|check_after| Notify { check_after });
        let annotations = Annotations {
            delay, schedule, deduplication_value, deduplication_ttl, notify, filter_value, delivery_time, client, is_late,
            is_routed, sender,
        };
        let transaction = transaction
            .and_then(|((producer, epoch), part)| Some(Transactional { producer, epoch, part: Part::from_code(part)? }));
        Envelope { format: Format(format), batch, ttl, priority, id, group, timestamp, max_timestamp, transaction, annotations }
    }
}

proptest! {
    #[test]
    fn an_envelope_round_trips_with_and_without_its_sender(mut envelope in envelope()) {
        let mut encoded = envelope.encode();
        prop_assert_eq!(encoded.decode(), Some(envelope.clone()));
        prop_assert_eq!((encoded.format(), encoded.span()), (envelope.format, envelope.batch.unwrap_or(1)));
        prop_assert_eq!((encoded.max_timestamp(), encoded.transaction()), (envelope.max_timestamp, envelope.transaction));
        let sender = std::mem::take(&mut envelope.annotations.sender);
        prop_assert_eq!(encoded.take_sender().unwrap_or_default(), sender);
        prop_assert_eq!(encoded, envelope.encode());
    }

    #[test]
    fn arbitrary_bytes_decode_to_an_envelope_that_round_trips(garbage in bytes(40)) {
        let encoded = EncodedEnvelope::from_bytes(garbage);
        prop_assert!((1..=Envelope::MAX_BATCH).contains(&encoded.span()));
        let decoded = encoded.decode();
        prop_assert_eq!(decoded.is_none(), encoded.is_missing());
        prop_assert_eq!(decoded.as_ref().and_then(|envelope| envelope.encode().decode()), decoded);
    }
}

/// These bytes are part of storage format 3.
#[test]
fn the_encoding_is_stable_and_unknown_fields_are_skipped() {
    let envelope = Envelope { format: Format(7), ttl: Some(300), id: Some("id".into()), ..Envelope::default() };
    assert_eq!(envelope.encode().as_bytes(), [7, 1, 2, 2, 0xac, 2, 4, 2, b'i', b'd']);
    let later = EncodedEnvelope::from_bytes(Bytes::from_static(&[7, 1, 2, 2, 0xac, 2, 99, 1, 0, 4, 2, b'i', b'd']));
    assert_eq!(later.decode(), Some(envelope));
    assert_eq!(Envelope::default().encode().as_bytes(), [0, 0]);
}

#[test]
fn only_envelopes_that_every_leader_must_read_are_special() {
    let is_special = |envelope: Envelope| envelope.encode().is_special();
    let notify = Annotations { notify: Some(Notify { check_after: None }), ..Annotations::default() };
    assert!(is_special(Envelope { ttl: Some(0), ..Envelope::default() }));
    assert!(is_special(Envelope { priority: 5, ..Envelope::default() }));
    assert!(is_special(Envelope { annotations: notify, ..Envelope::default() }));
    assert!(!is_special(Envelope { priority: 4, id: Some("id".into()), ..Envelope::default() }));
}
