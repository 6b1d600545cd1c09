use bytes::{Buf, Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::messaging::{DeliveryState, Modified, Source, Target};
use crate::transaction::TransactionalState;
use crate::transport::{Attach, Disposition, Role};
use crate::*;

fn read(mut writer: FrameWriter) -> Vec<Body> {
    let mut reader = FrameReader::new(1 << 20);
    reader.buffer().extend_from_slice(&writer.copy_to_bytes(writer.len()));
    std::iter::from_fn(|| reader.next_frame().unwrap()).map(|frame| frame.body).collect()
}

fn first_frame(bytes: &[u8]) -> Result<Option<Frame>, FrameError> {
    let mut reader = FrameReader::new(4096);
    reader.buffer().extend_from_slice(bytes);
    reader.next_frame()
}

fn attach() -> Attach {
    let modified = Modified { delivery_failed: true, ..Modified::default() };
    let source = Source {
        address: Some("/queues/é".repeat(40)),
        filter: Fields::default().with("offset", &Value::I64(-1)),
        default_outcome: Some(DeliveryState::Modified(modified.into())),
        capabilities: ["queue", "shared"].into_iter().collect(),
        ..Source::default()
    };
    let target = Some(Target::default().into());
    Attach { name: "link".into(), handle: 300, role: Role::Receiver, source: Some(source), target, ..Attach::default() }
}

fn nested(depth: usize) -> Encoded {
    let wrap = |inner: Encoded, _| Encoded::with(|out| encode::fields(out, &[&inner]));
    (0..depth).fold(Encoded::new(&true), wrap)
}

#[test]
fn a_performative_survives_a_round_trip() {
    let mut writer = FrameWriter::default();
    writer.frame(1, &attach());
    writer.heartbeat();
    assert_eq!(read(writer), [Body::Attach(attach().into()), Body::Heartbeat]);
}

#[test]
fn compact_encodings_and_symbolic_descriptors_are_read() {
    let frame =
        b"\0\0\0\x2d\x02\0\0\x07\0\xa3\x15amqp:disposition:list\xc0\x0b\x05\x41\x43\x52\x09\x56\x01\0\x53\x24\x45";
    let state = Some(DeliveryState::Accepted);
    let expected =
        Disposition { role: Role::Receiver, first: 0, last: Some(9), settled: true, state, batchable: false };
    let frame = [&(frame.len() as u32).to_be_bytes(), &frame[4..]].concat();
    assert_eq!(first_frame(&frame), Ok(Some(Frame { channel: 7, body: Body::Disposition(expected) })));
}

#[test]
fn sections_in_another_order_are_sorted_but_not_repeated() {
    let first = &b"\0\x53\x75\xa0\x01a"[..];
    let second = &b"\0\x53\x75\xa0\x01b"[..];
    let properties = &b"\0\x53\x73\x45"[..];
    let sorted = |parts: &[&[u8]]| {
        let message = Bytes::from(parts.concat());
        let mut sorted = Bytes::new();
        Sections::parse_any_order(&message, &mut sorted).ok().map(|(message, _)| message.to_vec())
    };
    assert_eq!(sorted(&[first, properties, second]), Some([properties, first, second].concat()));
    assert_eq!(sorted(&[properties, first, properties]), None);
    assert_eq!(sorted(&[first, properties, b"\0\x53\x01\x45"]), None);
}

#[test]
fn errors_name_their_cause_and_location() {
    assert_eq!(first_frame(b"\0\0\x10\x01\x02\0\0\0"), Err(FrameError::TooLarge { size: 4097, max: 4096 }));
    assert_eq!(first_frame(b"\0\0\0\x08\x03\0\0\0"), Err(FrameError::Header));
    let error = first_frame(b"\0\0\0\x0c\x02\0\0\0\0\x53\x16\x45").unwrap_err();
    assert_eq!(error.to_string(), "Detach.handle: a mandatory field is missing");
}

#[test]
fn nesting_and_empty_elements_are_limited() {
    assert_eq!(nested(MAX_DEPTH).value().validate(), Ok(()));
    assert!(nested(MAX_DEPTH + 1).value().validate().is_err());
    assert!(Value::take(&mut &b"\xf0\0\0\0\x05\xff\xff\xff\xff\x41"[..]).is_err());
    assert!(Value::take(&mut &[&b"\0\x53\x01".repeat(100)[..], b"\x40"].concat()[..]).is_err());
    let wrap = |inner, _| {
        DeliveryState::Transactional(TransactionalState { outcome: Some(inner), ..Default::default() }.into())
    };
    assert!(DeliveryState::decode(Encoded::new(&(0..40).fold(DeliveryState::Accepted, wrap)).value()).is_err());
}

#[test]
fn sections_are_located_and_must_be_in_order() {
    let header = &b"\0\x53\x70\xc0\x02\x01\x41"[..];
    let properties = &b"\0\x53\x73\xc0\x03\x01\x53\x07"[..];
    let body = &b"\0\x53\x75\xa0\x01a\0\x53\x75\xa0\x01b"[..];
    let footer = &b"\0\x53\x78\xc1\x01\0"[..];
    let message = [header, properties, body, footer].concat();
    let sections = Sections::parse(&message).unwrap();
    assert_eq!((sections.bare, sections.body), (&message[header.len()..], body));
    assert_eq!(Sections::parse_head(&message).unwrap().bare, sections.bare);
    assert_eq!(sections.properties.field(section::property::MESSAGE_ID), Value::U64(7));
    assert!(sections.body_values().eq([Value::Binary(b"a"), Value::Binary(b"b")]));
    assert!(Sections::parse(&[properties, header].concat()).is_err());
    assert!(Sections::parse(b"\0\x80\xff\xff\xff\xff\xff\xff\xff\xff\x40").is_err());
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn transfers_split_a_message_at_the_frame_size(head in 0..1500usize, rest in 0..50_000usize, max in 512..40_000u32) {
        let message: Bytes = (0..head + rest).map(|at| at as u8).collect();
        let mut writer = FrameWriter::default();
        let mut rest = message.slice(head..);
        let mut head = &message[..head];
        writer.set_max_frame_size(max);
        let delivery = Outgoing { channel: 1, handle: 2, delivery_id: 3, settled: true };
        let mut before = 0;
        while !writer.transfer(delivery, &mut head, &mut rest) {
            prop_assert_eq!(writer.len() - before, max as usize);
            before = writer.len();
        }
        let frames = read(writer);
        let mut whole = BytesMut::new();
        for (index, frame) in frames.iter().enumerate() {
            let Body::Transfer(transfer, payload) = frame else { panic!("{frame:?}") };
            prop_assert_eq!((transfer.handle, transfer.delivery_id, transfer.settled), (2, Some(3), true));
            prop_assert_eq!(transfer.more, index + 1 < frames.len());
            whole.extend_from_slice(payload);
        }
        prop_assert_eq!(whole, message);
    }

    #[test]
    fn a_damaged_frame_is_rejected_or_can_be_encoded_again(damage in vec((8..600usize, any::<u8>()), 1..4)) {
        let mut writer = FrameWriter::default();
        writer.frame(0, &attach());
        let mut bytes = writer.chunk().to_vec();
        for (position, byte) in damage {
            let position = position % bytes.len();
            bytes[position] = byte;
        }
        if let Ok(Some(Frame { body: Body::Attach(attach), .. })) = first_frame(&bytes) {
            prop_assert_eq!(Attach::decode(Encoded::new(&attach).value()), Ok(*attach));
        }
    }
}
