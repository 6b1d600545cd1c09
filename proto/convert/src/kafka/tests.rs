use bytes::BytesMut;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};
use warren_kafka::Records;
use warren_kafka::batch::{Builder, marker};
use warren_kafka::compression::Compression;

use super::*;

/// A record's offset, key, value and headers.
type Seen = (i64, Option<Vec<u8>>, Option<Vec<u8>>, Vec<(Vec<u8>, Option<Vec<u8>>)>);

fn read(records: &Records) -> Vec<Seen> {
    let mut bytes = Bytes::from(records.0.concat());
    let mut seen = Vec::new();
    let own = |part: Option<&[u8]>| part.map(<[u8]>::to_vec);
    while !bytes.is_empty() {
        let batch = Batch::split(&mut bytes).unwrap();
        for record in batch.records().unwrap().iter().map(Result::unwrap) {
            let headers = record.headers.map(|(name, value)| (name.to_vec(), own(value))).collect();
            seen.push((
                batch.base_offset() + i64::from(record.offset_delta),
                own(record.key),
                own(record.value),
                headers,
            ));
        }
    }
    seen
}

fn serve(messages: impl IntoIterator<Item = (u64, Message)>) -> Vec<Seen> {
    let mut served = Served::new(0);
    for (offset, message) in messages {
        assert_eq!(served.push(offset, 0, message, &mut BytesMut::new()), Ok(None));
    }
    read(&served.finish(0))
}

fn stored() -> Message {
    let mut builder = Builder::new(0);
    let headers = [(&b"type"[..], Some(&b"paid"[..])), (b"h", Some(b"\xff")), (b"h", None)];
    builder.push(0, 5_999, Some(b"k"), Some(b"v"), &headers);
    builder.push(1, -1, Some(b""), None, &[]);
    builder.push(2, 0, None, Some(b""), &[]);
    message(&builder.finish(Compression::Gzip), 5_999, "orders")
}

#[test]
fn records_survive_a_round_trip_through_amqp() {
    let singles = split(&stored()).unwrap();
    let first = Properties::parse(&singles[0].1.properties).unwrap();
    assert_eq!((first.kind(), first.timestamp()), (Some("paid".into()), Some(5)));
    assert_eq!(
        serve(singles.into_iter().map(|(delta, single)| (10 + u64::from(delta), single))),
        serve([(10, stored())])
    );
}

#[test]
fn other_messages_keep_their_offsets_between_stored_batches() {
    let headers = FieldTable::from([("n", Value::I8(-3)), ("nested", Value::Table(FieldTable::default()))]);
    let properties = PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode();
    let routed =
        |exchange: &'static str| Message::bare(exchange.into(), "key".into(), properties.clone(), "body".into());
    let seen = serve([(0, routed("events")), (2, routed("")), (3, stored()), (6, routed(""))]);
    assert_eq!(seen.iter().map(|record| record.0).collect::<Vec<_>>(), [0, 2, 3, 4, 5, 6]);
    assert_eq!(seen[0], (0, Some(b"key".into()), Some(b"body".into()), vec![(b"n".into(), Some(b"-3".into()))]));
    assert_eq!(seen[1].1, None);
}

#[test]
fn offsets_without_records_are_covered_by_an_empty_batch() {
    let empty = Batch::parse(Served::new(7).finish(20).0.concat().into()).unwrap();
    assert_eq!((empty.base_offset(), empty.last_offset_delta(), empty.count()), (7, 12, 0));
    assert_eq!(Served::new(7).finish(7).size(), 0);
}

#[test]
fn markers_are_not_data_and_oversized_headers_are_counted() {
    assert_eq!(split(&Message { body: marker(1, 0, true, 0).as_bytes().clone(), ..stored() }), Ok(Vec::new()));
    let mut builder = Builder::new(0);
    builder.push(0, 0, None, Some(b""), &[(&[b'n'; 256], None), (b"large", Some(&[0; 200_000])), (b"small", None)]);
    let (_, single) = split(&message(&builder.finish(Compression::None), 0, "s")).unwrap().remove(0);
    let expected = FieldTable::from([("small", Value::Void), ("x-kafka-dropped-headers", Value::I32(2))]);
    assert_eq!(Properties::parse(&single.properties).unwrap().headers(), Some(expected));
}

#[test]
fn compaction_sees_keys_and_tombstones() {
    let mut seen = Vec::new();
    let compacted = Message { body: retain(&stored(), &|delta| delta > 0).unwrap(), ..stored() };
    keys(&compacted, |delta, key, is_tombstone| seen.push((delta, key.map(<[u8]>::len), is_tombstone))).unwrap();
    assert_eq!(seen, [(1, Some(0), true), (2, None, false)]);
}

#[test]
fn an_unreadable_batch_is_an_error_and_is_left_out() {
    let mut served = Served::new(0);
    let broken = Message { body: "not a batch".into(), ..stored() };
    assert!(served.push(0, 0, broken, &mut BytesMut::new()).is_err());
    assert_eq!(served.size(), 0);
}
