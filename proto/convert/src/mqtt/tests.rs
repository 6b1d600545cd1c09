use proptest::prelude::*;
use warren_amqp::{FieldTable, PropertiesBuilder, Value};
use warren_amqp10::section::property;
use warren_amqp10::{Sections, Value as Amqp10};
use warren_message::GroupKey;

use super::*;
use crate::CODEC;
use crate::Original;
use crate::amqp091::converted;
use crate::view::delay;

fn encoded(properties: &[Property<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    properties.iter().for_each(|property| property.encode(&mut out));
    out
}

fn stored(publication: &Publication<'_>) -> Message {
    let properties = if needs_view(publication) { view(publication) } else { Bytes::new() };
    let routing_key = topic::to_short_key(publication.topic).into();
    let envelope = envelope(publication, &properties, Sender::default());
    Message { exchange: "amq.topic".into(), routing_key, envelope, properties, body: publication.encode() }
}

fn builder(message: &Message) -> PropertiesBuilder {
    Properties::parse(&converted(message.clone()).properties).unwrap().to_builder()
}

#[test]
fn the_stored_form_never_changes() {
    let expiry = Some(Expiry { seconds: 3, since: 4 });
    let publication =
        Publication { topic: "t", qos: 2, retain: true, publisher: 1, expiry, properties: b"\x01\x01", payload: b"p" };
    let bytes = b"\x0e\0\0\0\0\0\0\0\x01\0\0\0\x03\0\0\0\0\0\0\0\x04\0\x01t\0\0\0\x02\x01\x01p";
    assert_eq!((&publication.encode()[..], Publication::parse(bytes)), (&bytes[..], Some(publication)));
    assert!((0..bytes.len() - 1).all(|end| Publication::parse(&bytes[..end]).is_none()));
}

#[test]
fn the_remaining_expiry_counts_whole_seconds() {
    let remaining = |seconds, now| Expiry { seconds, since: 1_000 }.remaining(now);
    assert_eq!([0, 1_999, 2_000, 3_000].map(|now| remaining(2, now)), [Some(2), Some(2), Some(1), None]);
    assert_eq!([1_001, 2_000].map(|now| remaining(0, now)), [Some(0), None]);
}

#[test]
fn properties_become_those_of_amqp() {
    let long = "n".repeat(256);
    let properties = encoded(&[
        Property::ContentType("text/plain"),
        Property::ResponseTopic("replies/7"),
        Property::CorrelationData(b"\xff"),
        Property::User("b", "first"),
        Property::User("b", "second"),
        Property::User("CC", "key"),
        Property::User(&long, "dropped"),
    ]);
    let expiry = Some(Expiry { seconds: 60, since: 0 });
    let message = stored(&Publication {
        topic: "v1.0/a",
        qos: 2,
        expiry,
        properties: &properties,
        payload: b"p",
        ..Default::default()
    });
    let headers = FieldTable::from([
        ("b", Value::from("first")),
        (CORRELATION, Value::Octets(Bytes::from_static(b"\xff"))),
        (TOPIC, Value::from("v1.0/a")),
        (RESPONSE_TOPIC, Value::from("replies.7")),
    ]);
    let expected = PropertiesBuilder {
        content_type: Some("text/plain".into()),
        delivery_mode: Some(2),
        expiration: Some("60000".into()),
        headers: Some(headers),
        ..Default::default()
    };
    assert_eq!(
        converted(message.clone()),
        Message::bare("amq.topic".into(), "v1.0.a".into(), expected.encode(), "p".into())
    );
    assert_eq!(message.envelope.decode().unwrap().ttl, Some(60_000));
    assert_eq!(CODEC.group_name(&GroupKey::Header("b".into()), &message.row()).as_deref(), Some(&b"first"[..]));
}

#[test]
fn the_view_fits_into_a_frame() {
    let topic = "t".repeat(65_535);
    let value = "v".repeat(65_535);
    let properties = encoded(&[Property::User("a", &value), Property::User("b", "small")]);
    let message = stored(&Publication { topic: &topic, properties: &properties, ..Default::default() });
    assert_eq!(builder(&message).headers.unwrap().names().collect::<Vec<_>>(), [b"b", TOPIC.as_bytes()]);
    assert_eq!(topic_of(&message), Some(&topic[..]));
}

#[test]
fn amqp_properties_become_valid_mqtt_properties() {
    let headers = FieldTable::from([
        (RESPONSE_TOPIC, Value::from("replies.7")),
        (CORRELATION, Value::from("second")),
        ("number", Value::I32(7)),
        ("control", Value::from("a\nb")),
        ("table", Value::Table(FieldTable::default())),
    ]);
    let properties = PropertiesBuilder {
        correlation_id: Some("id".into()),
        delivery_mode: Some(2),
        headers: Some(headers),
        ..Default::default()
    };
    let message = Message::bare("x".into(), "a..b".into(), properties.encode(), "p".into());
    let expected = encoded(&[
        Property::CorrelationData(b"id"),
        Property::ResponseTopic("replies/7"),
        Property::User(CORRELATION, "second"),
        Property::User("number", "7"),
    ]);
    let expected = Publication { topic: "a//b", qos: 1, properties: &expected, payload: b"p", ..Default::default() };
    assert_eq!(from_091(&message), Some(expected.encode()));
    assert_eq!(from_091(&Message { routing_key: "a.#".into(), ..message }), None);
}

#[test]
fn a_dead_letter_loses_its_expiry_and_follows_its_routing_key() {
    let publication =
        Publication { topic: "a.b/c", expiry: Some(Expiry { seconds: 1, since: 0 }), ..Default::default() };
    let message = stored(&publication);
    for (key, topic) in [("a.b.c", "a.b/c"), ("dead.letters", "dead/letters")] {
        let properties = PropertiesBuilder { expiration: None, ..builder(&message) }.encode();
        let dead = Original::of(&message).restore(Message {
            routing_key: key.into(),
            properties,
            ..converted(message.clone())
        });
        assert_eq!(for_delivery(&dead), Some(Publication { topic, expiry: None, ..publication }.encode()));
        assert_eq!(dead.envelope.decode(), Some(Envelope { format: Format::MQTT, ..Envelope::default() }));
    }
}

#[test]
fn user_properties_instruct_the_broker_like_headers() {
    let properties = encoded(&[Property::User("x-delay", "50")]);
    let message = stored(&Publication { topic: "a", properties: &properties, ..Default::default() });
    assert_eq!(delay::of(&message), 50);
    let moved = delay::set(message.clone(), 70);
    assert_eq!((delay::of(&moved), for_delivery(&moved)), (70, Some(message.body)));
}

#[test]
fn a_request_passes_through_amqp_10_and_back() {
    let properties = encoded(&[Property::CorrelationData(b"\xff"), Property::ResponseTopic("replies/a b")]);
    let request = stored(&Publication { topic: "a", properties: &properties, ..Default::default() });
    let mut encoded = BytesMut::new();
    crate::amqp10::encode_from_091(&converted(request.clone()), &mut encoded);
    let fields = Sections::parse(&encoded).unwrap().properties;
    assert_eq!(fields.field(property::REPLY_TO), Amqp10::String(b"/exchanges/amq.topic/replies.a%20b"));
    assert_eq!(fields.field(property::CORRELATION_ID), Amqp10::Binary(b"\xff"));

    let topic = |address: &str| request::response_topic(&request.exchange, address.as_bytes());
    assert_eq!(topic("/exchanges/amq.topic/replies.a%20b").as_deref(), Some("replies/a b"));
    assert_eq!(["/exchanges/other/a", "/exchanges/amq.topic/%23", "queue"].map(topic), [None, None, None]);
}

proptest! {
    #[test]
    fn any_body_converts_to_valid_amqp(body in prop::collection::vec(prop_oneof![Just(0_u8), 0..4_u8, any::<u8>()], 0..48)) {
        let message = Message { body: body.into(), ..stored(&Publication::default()) };
        prop_assert!(Properties::parse(&converted(message).properties).is_ok());
    }
}
