//! Generates stored messages. Names and texts favour those with a meaning in some protocol, so that they collide.

use bytes::{Bytes, BytesMut};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use warren_amqp::{FieldTable, PropertiesBuilder, ShortStr, Value as Field};
use warren_amqp10::{Encode, Encoded, Sections, Value, encode, section};
use warren_kafka::batch::Builder;
use warren_kafka::compression::Compression;
use warren_message::{Envelope, Format, Message, Sender};
use warren_mqtt::Property;

use crate::amqp10::Amqp10Publish;
use crate::mqtt::{MqttPublish, Publication};
use crate::{Incoming, batch, kafka};

const WORDS: &str = "a b CC BCC x-cc x-a x-é é x-death x-opt-deaths x-basic-type x-exchange x-routing-key x-message-id \
    x-correlation-id x-reply-to-topic x-delivery-count x-stream-offset x-kafka-key x-kafka-tombstone content-type type \
    content-length destination reply-to amqp-1.0 a:b a\\b a\nb a\rb a\0b \u{ffff} a.# a/+ /queues/%FF /queues/a%20b \
    /exchanges/amq.topic/a.b /exchanges/amq.topic/%23 urn:uuid:0123abcd-0000-4000-8000-00000000ffff ";

/// Texts of up to 255 bytes.
fn word() -> impl Strategy<Value = String> {
    prop_oneof![
        12 => select(WORDS.split(' ').collect::<Vec<_>>()).prop_map(str::to_owned),
        1 => vec(any::<char>(), 0..5).prop_map(String::from_iter),
    ]
}

/// Texts of up to 65,535 bytes.
fn text() -> impl Strategy<Value = String> {
    prop_oneof![30 => word(), 1 => select(vec![127, 128, 32_767]).prop_map(|count| "é".repeat(count))]
}

fn ascii() -> impl Strategy<Value = String> {
    text().prop_map(|text| text.replace(|it: char| !it.is_ascii(), "e"))
}

/// AMQP 0-9-1 clients put any bytes into strings, and brokers accept that.
fn short_bytes() -> impl Strategy<Value = Bytes> {
    let invalid = select(vec![&b"\xff"[..], b"\xfe", b"x-\xff"]).prop_map(Bytes::from);
    prop_oneof![6 => word().prop_map(Bytes::from), 1 => invalid]
}

fn bytes() -> impl Strategy<Value = Bytes> {
    prop_oneof![short_bytes(), text().prop_map(Bytes::from)]
}

fn table(field: impl Strategy<Value = Field>) -> impl Strategy<Value = FieldTable> {
    vec((short_bytes(), field), 0..8).prop_map(FieldTable::from_iter)
}

fn field() -> BoxedStrategy<Field> {
    let number = (any::<u64>(), 0..10usize).prop_map(|(bits, kind)| {
        let all = [
            Field::Void,
            Field::Bool(bits & 1 == 1),
            Field::I8(bits as i8),
            Field::U16(bits as u16),
            Field::U32(bits as u32),
            Field::I64(bits.cast_signed()),
            Field::F32(f32::from_bits(bits as u32)),
            Field::F64(f64::from_bits(bits)),
            Field::Decimal { scale: (bits >> 32) as u8, value: bits as u32 },
            Field::Timestamp(bits),
        ];
        all[kind].clone()
    });
    let simple = prop_oneof![number, bytes().prop_map(Field::LongStr), bytes().prop_map(Field::Octets)];
    let compound = |inner: BoxedStrategy<Field>| {
        let array = vec(inner.clone(), 0..3).prop_map(|items| Field::Array(items.into_iter().collect()));
        prop_oneof![array, table(inner).prop_map(Field::Table)]
    };
    simple.prop_recursive(2, 8, 3, compound).boxed()
}

/// Values of `x-death` with the broker's names, but any types.
pub(super) fn deaths() -> impl Strategy<Value = Field> {
    let names = vec!["reason", "count", "time", "first-time", "ttl", "original-expiration", "routing-keys", "é"];
    let death = vec((select(names).prop_map(Bytes::from), field()), 0..5).prop_map(FieldTable::from_iter);
    vec(death.prop_map(Field::Table), 0..3).prop_map(|deaths| Field::Array(deaths.into_iter().collect()))
}

/// This also covers STOMP, whose messages are stored in this format.
fn amqp091() -> impl Strategy<Value = Message> {
    let parts = (vec(option::of(short_bytes()), 8), table(field()), any::<(Option<u8>, Option<u64>, Option<u64>)>());
    // The type says that the body consists of sections, which need not be true.
    let encoded_body = option::weighted(0.3, vec(prop_oneof![body(), damaged()], 0..3));
    (parts, short_bytes(), encoded_body).prop_map(|((mut strings, headers, (priority, timestamp, ttl)), key, body)| {
        let mut next = || strings.pop().flatten();
        let properties = PropertiesBuilder {
            content_type: next(),
            content_encoding: next(),
            correlation_id: next(),
            reply_to: next(),
            message_id: next(),
            user_id: next(),
            app_id: next(),
            kind: if body.is_some() { Some("amqp-1.0".into()) } else { next() },
            headers: Some(headers),
            expiration: ttl.map(|ttl| ttl.to_string().into()),
            priority,
            timestamp,
            ..PropertiesBuilder::default()
        };
        Message::bare("amq.topic".into(), key, properties.encode(), body.unwrap_or_default().concat().into())
    })
}

fn string(text: impl Strategy<Value = String>) -> impl Strategy<Value = Encoded> {
    text.prop_map(|text| Encoded::new(&text))
}

fn symbol() -> impl Strategy<Value = Encoded> {
    ascii().prop_map(|name| Encoded::new(&Value::Symbol(name.as_bytes())))
}

fn binary() -> impl Strategy<Value = Encoded> {
    bytes().prop_map(|bytes| Encoded::new(&bytes))
}

fn simple() -> BoxedStrategy<Encoded> {
    let number = (any::<u64>(), any::<char>(), 0..10usize).prop_map(|(bits, letter, kind)| {
        let all = [
            Value::Null,
            Value::Bool(bits & 1 == 1),
            Value::U8(bits as u8),
            Value::I32(bits as i32),
            Value::U64(bits),
            Value::F64(f64::from_bits(bits)),
            Value::Decimal(b"1234"),
            Value::Char(letter.into()),
            Value::Timestamp(bits.cast_signed()),
            Value::Uuid(bits.into()),
        ];
        Encoded::new(&all[kind])
    });
    prop_oneof![number, string(text()), symbol(), binary()].boxed()
}

fn list(items: &[Encoded]) -> Encoded {
    Encoded::with(|out| _ = encode::list(out, |out| items.iter().map(|item| item.encode(out)).count()))
}

fn map(key: impl Strategy<Value = Encoded>, value: impl Strategy<Value = Encoded>) -> impl Strategy<Value = Encoded> {
    btree_map(key.prop_map(Bytes::from), value, 0..6).prop_map(|entries| {
        let write = |out: &mut BytesMut| {
            entries.iter().map(|(key, value)| encode::entry(out, Value::take(&mut &key[..]).unwrap(), value)).sum()
        };
        Encoded::with(|out| _ = encode::map(out, write))
    })
}

fn value() -> BoxedStrategy<Encoded> {
    let compound = |inner: BoxedStrategy<Encoded>| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(|items| list(&items)),
            map(prop_oneof![string(word()), symbol()], inner.clone()),
            vec(word(), 0..3).prop_map(|all| Encoded::with(|out| encode::strings(out, all.iter()))),
            inner.prop_map(|inner| Encoded::with(|out| out.extend_from_slice(&described(1, &inner)))),
        ]
    };
    simple().prop_recursive(2, 8, 3, compound).boxed()
}

fn described(code: u64, value: &Encoded) -> Vec<u8> {
    let mut out = BytesMut::new();
    encode::descriptor(&mut out, code);
    value.encode(&mut out);
    out.to_vec()
}

fn body() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        vec(binary(), 1..3).prop_map(|all| all.iter().flat_map(|data| described(section::DATA, data)).collect()),
        vec(value(), 0..3).prop_map(|items| described(section::SEQUENCE, &list(&items))),
        value().prop_map(|value| described(section::VALUE, &value)),
    ]
}

/// Bytes that are not a valid message, although some begin like one.
fn damaged() -> impl Strategy<Value = Vec<u8>> {
    let all: Vec<&[u8]> = vec![
        b"",
        b"text",
        b"\0\x53\x75\xa0\x09a",
        b"\0\x53\x73\x45\xff",
        b"\0\x53\x73\xc0\x02\x01\xff\0\x53\x75\xa0\0",
        b"\0\x53\x74\xc1\x02\x01\x40\0\x53\x75\xa0\0",
        b"\0\x53\x77\xc0\x02\x01\xff\xff",
    ];
    select(all).prop_map(<[u8]>::to_vec)
}

/// A stream client's message, which the broker has not examined.
pub(super) fn unchecked() -> impl Strategy<Value = Message> {
    let envelope = Envelope { format: Format::AMQP_10, ..Envelope::default() }.encode();
    damaged().prop_map(move |body| Message { envelope: envelope.clone(), body: body.into(), ..Message::default() })
}

fn nullable(value: impl Strategy<Value = Encoded> + 'static) -> BoxedStrategy<Encoded> {
    option::of(value).prop_map(|value| Encoded::new(&value)).boxed()
}

fn amqp10() -> impl Strategy<Value = Message> {
    let id = || {
        let number = any::<u64>().prop_map(|id| Encoded::new(&id));
        let uuid = any::<u128>().prop_map(|id| Encoded::new(&Value::Uuid(id)));
        nullable(prop_oneof![string(text()), binary(), number, uuid])
    };
    let time = || nullable(any::<i64>().prop_map(|time| Encoded::new(&Value::Timestamp(time))));
    let name = || nullable(string(text()));
    let kind = || nullable(symbol());
    let properties =
        vec![id(), nullable(binary()), name(), name(), name(), id(), kind(), kind(), time(), time(), name()];
    let header = any::<(Option<bool>, Option<u8>, Option<u32>)>()
        .prop_map(|(durable, priority, ttl)| Encoded::with(|out| encode::fields(out, &[&durable, &priority, &ttl])));
    let parts = (header, map(symbol(), value()), properties, map(string(text()), simple()), body());
    (parts, word()).prop_map(|((header, annotations, properties, application, body), key)| {
        let sections = [
            described(section::HEADER, &header),
            described(section::MESSAGE_ANNOTATIONS, &annotations),
            described(section::PROPERTIES, &list(&properties)),
            described(section::APPLICATION_PROPERTIES, &application),
            body,
        ];
        let source = Bytes::from(sections.concat());
        let address = (ShortStr::from_static("amq.topic"), ShortStr::truncated(&key));
        Amqp10Publish::new(address, &source, &Sections::parse(&source).unwrap(), None)
            .into_message(&mut BytesMut::new())
    })
}

fn mqtt() -> impl Strategy<Value = Message> {
    let string = || text().prop_map(|text| text.replace('\0', ""));
    let topic = || string().prop_map(|text| format!("t{}", text.replace(['+', '#'], "")));
    let parts = (option::of(string()), option::of(topic()), option::of(bytes()), vec((string(), string()), 0..6));
    (topic(), parts).prop_map(|(topic, (kind, response, correlation, user))| {
        let single = [
            kind.as_deref().map(Property::ContentType),
            response.as_deref().map(Property::ResponseTopic),
            correlation.as_deref().map(Property::CorrelationData),
        ];
        let all = single.into_iter().flatten().chain(user.iter().map(|(name, value)| Property::User(name, value)));
        let properties: warren_mqtt::Properties = all.collect();
        let publication = Publication { topic: &topic, properties: properties.as_bytes(), ..Publication::default() };
        let exchange = ShortStr::from_static("amq.topic");
        MqttPublish::new(&exchange, publication, Sender::default(), false).into_message(&mut BytesMut::new())
    })
}

/// One record, as the readers of other protocols take it from its batch.
pub(super) fn kafka() -> impl Strategy<Value = Message> {
    let parts = (-1..i64::MAX, option::of(bytes()), option::of(bytes()), vec((text(), option::of(bytes())), 0..8));
    parts.prop_map(|(time, key, value, headers)| {
        let headers: Vec<_> = headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref())).collect();
        let mut builder = Builder::new(0);
        builder.push(0, time, key.as_deref(), value.as_deref(), &headers);
        batch::messages(&kafka::message(&builder.finish(Compression::None), time, "stream")).next().unwrap().unwrap().1
    })
}

pub(super) fn any_format() -> impl Strategy<Value = Message> {
    prop_oneof![3 => amqp091(), 3 => amqp10(), 1 => mqtt(), 1 => kafka()]
}
