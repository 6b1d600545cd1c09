//! The bytes of a stream client, and a stored message of that protocol. Nothing may panic or need unbounded memory, and
//! a message must always convert to valid AMQP 0-9-1 properties.

#![no_main]

use bytes::{BufMut, Bytes, BytesMut};
use cap::Cap;
use libfuzzer_sys::fuzz_target;
use std::alloc::System;
use warren_amqp::Properties;
use warren_convert::{amqp10, amqp091, batch, stream};
use warren_message::{Envelope, Format, Message};
use warren_stream::{Command, FrameReader};

/// The memory limit: no input may need this much.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, 512 << 20);

fn stored(format: Format, batch: Option<u32>, body: &[u8]) -> Message {
    let envelope = Envelope { format, batch, ..Envelope::default() }.encode();
    Message { envelope, body: Bytes::copy_from_slice(body), ..Message::default() }
}

fn convert(message: Message) {
    let converted = amqp091::converted(message);
    assert!(Properties::parse(&converted.properties).is_ok());
    amqp10::encode_from_091(&converted, &mut BytesMut::new());
}

fuzz_target!(|bytes: &[u8]| {
    convert(stored(Format::AMQP_10, None, bytes));
    let mut reader = FrameReader::new(1 << 20);
    reader.buffer().put_slice(bytes);
    while let Ok(Some(frame)) = reader.next_frame() {
        let Ok(Command::Publish(publish)) = Command::decode(&frame) else { continue };
        assert_eq!(publish.entries().count(), publish.count());
        for entry in publish.entries().map(|published| published.entry).filter(|entry| stream::check(entry).is_ok()) {
            let messages = batch::messages(&stored(Format::STREAM_BATCH, Some(entry.messages()), entry.encoded));
            messages.flatten().for_each(|(_, message)| convert(message));
        }
    }
});
