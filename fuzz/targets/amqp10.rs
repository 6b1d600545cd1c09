//! The frames of an AMQP 1.0 client, and its messages. Nothing may panic or need unbounded memory. A valid message must
//! convert to valid AMQP 0-9-1 properties, and be delivered with its bare message unchanged.

#![no_main]

use bytes::{BufMut, Bytes, BytesMut};
use cap::Cap;
use libfuzzer_sys::fuzz_target;
use std::alloc::System;
use warren_amqp::Properties;
use warren_amqp10::transport::Attach;
use warren_amqp10::{Body, Decode, Encoded, FrameReader, Sections};
use warren_convert::{amqp10, amqp091};
use warren_message::Message;

/// The memory limit: no input may need this much.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, 512 << 20);

fn publish_and_deliver(body: Bytes) {
    let Some(sections) = Sections::parse(&body).ok().filter(|sections| sections.validate().is_ok()) else { return };
    let properties = if amqp10::needs_view(&sections) { amqp10::view(&body, &sections) } else { Bytes::new() };
    let envelope = amqp10::envelope(&body, &sections, &properties).encode();
    let mut message = Message { envelope, properties, body: body.clone(), ..Message::default() };
    warren_convert::CODEC.annotate(&mut message, &[("x-opt-a".into(), Encoded::new(&true).into())]);
    assert!(Properties::parse(&amqp091::converted(message.clone()).properties).is_ok());
    let mut delivery = BytesMut::new();
    let rest = amqp10::encode_for_delivery(message, amqp10::Delivered::default(), &mut delivery);
    delivery.put_slice(&rest);
    let delivered = Sections::parse(&delivery).unwrap();
    assert_eq!((delivered.validate(), delivered.bare), (Ok(()), sections.bare));
}

fuzz_target!(|bytes: &[u8]| {
    publish_and_deliver(Bytes::copy_from_slice(bytes));
    let mut reader = FrameReader::new(1 << 20);
    reader.buffer().put_slice(bytes);
    while let Ok(Some(frame)) = reader.next_frame() {
        match frame.body {
            // The node repeats the source and the target in its answer.
            Body::Attach(attach) => assert_eq!(Attach::decode(Encoded::new(&attach).value()), Ok(*attach)),
            Body::Transfer(_, payload) => publish_and_deliver(payload),
            _ => {}
        }
    }
});
