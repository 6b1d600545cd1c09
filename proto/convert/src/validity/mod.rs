//! Converts arbitrary valid messages of each format for each reader, and checks the results as a strict client would.

mod amqp10;
mod messages;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};
use warren_amqp10::Encoded;
use warren_kafka::batch::Batch;
use warren_message::{Format, Message};
use warren_mqtt::{Property, PropertyIter};
use warren_stomp::Version;

use crate::amqp10::{Delivered, encode_for_delivery};
use crate::amqp091::converted;
use crate::mqtt::Publication;
use crate::view::counts::{self, Counts};
use crate::{CODEC, Original, kafka, mqtt, stomp};

/// The payload of a frame of the usual 128 KiB, without the fixed fields of a content header.
const MAX_PROPERTIES: usize = (128 << 10) - 8 - 12;

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).expect("text is UTF-8")
}

fn check_names(value: &Value) {
    match value {
        Value::Table(table) => table.iter().for_each(|(name, value)| (text(&name), check_names(&value)).1),
        Value::Array(array) => array.iter().for_each(|value| check_names(&value)),
        _ => {}
    }
}

fn read_as_091(message: &Message) {
    let message = converted(message.clone());
    assert!(message.properties.len() <= MAX_PROPERTIES);
    let all = Properties::parse(&message.properties).unwrap().to_builder();
    let strings = [all.content_type, all.content_encoding, all.correlation_id, all.reply_to, all.message_id, all.kind];
    let route = [Some(message.exchange), Some(message.routing_key)];
    for string in strings.into_iter().chain([all.user_id, all.app_id]).chain(route).flatten() {
        assert!(text(&string).len() <= 255);
    }
    assert!(all.expiration.is_none_or(|ttl| text(&ttl).parse::<u64>().is_ok()));
    check_names(&all.headers.unwrap_or_default().into());
}

fn read_as_amqp10(message: &Message, delivered: Delivered) {
    let is_own = message.envelope.format() == Format::AMQP_10;
    let mut payload = BytesMut::new();
    let rest =
        encode_for_delivery(if is_own { message.clone() } else { converted(message.clone()) }, delivered, &mut payload);
    payload.extend_from_slice(&rest);
    amqp10::check_message(&payload);
    assert!(!payload.windows(counts::HEADER.len()).any(|name| name == counts::HEADER.as_bytes()));
}

fn read_as_stomp(message: &Message) {
    for version in [Version::V1_0, Version::V1_1, Version::V1_2] {
        let mut headers = stomp::ToHeaders::default();
        let lines = text(headers.convert(&converted(message.clone()), version, "amq.topic"));
        assert!(lines.starts_with("destination:/") && lines.ends_with('\n') && !lines.contains('\0'));
        assert!(version == Version::V1_1 || !lines.contains('\r'));
        for line in lines.lines() {
            let (name, value) = line.split_once(':').unwrap();
            assert!(!["", "content-length", "subscription", "message-id", "ack"].contains(&name));
            let unescaped =
                || ["\\\\", "\\n", "\\r", "\\c"].iter().fold(value.to_owned(), |rest, it| rest.replace(it, "."));
            assert!(version == Version::V1_0 || !unescaped().contains([':', '\\']), "{line}");
        }
    }
}

fn read_as_mqtt(message: &Message) {
    let Some(encoded) = mqtt::from_091(&converted(message.clone())) else { return };
    let publication = Publication::parse(&encoded).unwrap();
    let string = |text: &str| assert!(!text.chars().any(|it| it.is_control() || it == '\u{ffff}'), "{text:?}");
    let topic = |name: &str| (string(name), assert!(!name.is_empty() && !name.contains(['+', '#']))).0;
    topic(publication.topic);
    let mut again = Vec::new();
    let mut singles = Vec::new();
    for property in PropertyIter::new(publication.properties) {
        property.encode(&mut again);
        match property {
            Property::User(name, value) => {
                [name, value].into_iter().for_each(string);
                continue;
            }
            Property::ContentType(name) => string(name),
            Property::ResponseTopic(name) => topic(name),
            _ => {}
        }
        assert!(!singles.contains(&std::mem::discriminant(&property)), "{property:?} is repeated");
        singles.push(std::mem::discriminant(&property));
    }
    assert_eq!(again, publication.properties);
}

fn read_as_kafka(message: &Message) {
    let mut served = kafka::Served::new(0);
    served.push(0, 0, message.clone(), &mut BytesMut::new()).unwrap();
    let batch = Batch::parse(served.finish(1).0.concat().into()).unwrap();
    batch.validate().unwrap();
    for record in batch.records().unwrap().iter() {
        record.unwrap().headers.for_each(|(name, _)| _ = text(name));
    }
}

/// The message after a death with this `x-death`, which a publisher may have begun.
fn dead(message: &Message, deaths: Value) -> Message {
    let changed = converted(message.clone());
    let properties = Properties::parse(&changed.properties).unwrap().to_builder();
    let old = properties.headers.clone().unwrap_or_default();
    let headers: FieldTable = [(Bytes::from("x-death"), deaths)].into_iter().chain(old.iter()).collect();
    let properties = PropertiesBuilder { headers: Some(headers), ..properties }.encode();
    Original::of(message).restore(Message { properties, ..changed })
}

fn annotated(mut message: Message, counts: Counts) -> Message {
    CODEC.annotate(&mut message, &[counts.to_annotation(), ("x-opt-a".into(), Encoded::new(&true).into())]);
    message
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1), cases: 3000, max_shrink_iters: 2000, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn every_reader_gets_valid_output(
        published in messages::any_format(),
        deaths in messages::deaths(),
        (returns, offset) in (0..2u32, proptest::option::of(0..9u64)),
    ) {
        let counts = Counts { releases: 1, failures: 2, excused: Some(3) };
        let released = annotated(published.clone(), counts);
        prop_assert!(Counts::of(&released.properties) == counts || released.properties.len() > 100_000);
        let is_091 = published.envelope.format() == Format::AMQP_091;
        // AMQP 0-9-1 consumers receive the properties of their own protocol as they are.
        if !is_091 {
            read_as_091(&published);
            read_as_091(&released);
        }
        for message in [dead(&published, deaths), released, published] {
            let earlier = counts::Reported { deliveries: returns, acquisitions: returns };
            read_as_amqp10(&message, Delivered { earlier, offset, ..Delivered::default() });
            read_as_stomp(&message);
            read_as_mqtt(&message);
            read_as_kafka(&message);
        }
    }

    #[test]
    fn kafka_records_are_valid_in_091(record in messages::kafka()) {
        read_as_091(&record);
    }

    #[test]
    fn any_bytes_of_a_stream_client_are_valid_in_other_protocols(message in messages::unchecked()) {
        read_as_091(&message);
        read_as_amqp10(&message, Delivered { offset: Some(0), ..Delivered::default() });
    }
}
