//! The bytes of a STOMP client, directly and inside WebSocket. Nothing may panic or need unbounded memory, the result may
//! not depend on how the input is split, and each accepted message must be delivered as exactly one valid frame.

#![no_main]

use bytes::{Buf, BufMut, Bytes};
use cap::Cap;
use libfuzzer_sys::fuzz_target;
use std::alloc::System;
use warren_amqp::Properties;
use warren_convert::stomp::{ToHeaders, ToProperties};
use warren_message::Message;
use warren_stomp::{Command, Destination, Frame, FrameReader, Output, Version};
use warren_websocket::{Decoder, Endpoint};

/// The memory limit: no input may need this much.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, 512 << 20);

/// The frames before the first error.
fn frames(input: &[u8], version: Version, step: usize) -> Vec<Frame> {
    let mut reader = FrameReader::new(4096);
    let mut frames = Vec::new();
    reader.version = version;
    for piece in input.chunks(step) {
        reader.buffer().put_slice(piece);
        loop {
            match reader.next_frame() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(_) => return frames,
            }
        }
    }
    frames
}

fn deliver(properties: Bytes, body: Bytes, version: Version) {
    let message = Message::bare(Bytes::new(), "q".into(), properties, body);
    let mut out = Output::default();
    out.frame_with(Command::Message, &message.body, |to| {
        to.put_slice(ToHeaders::default().convert(&message, version, "amq.topic"));
    });
    // Too many headers for a client's frame are still valid in a delivery.
    let delivered = frames(out.chunk(), version, usize::MAX);
    assert!(delivered.len() == 1 || out.len() > warren_stomp::MAX_HEADERS * 2);
    assert!(delivered.iter().all(|frame| frame.body == message.body));
}

fn payloads(input: &[u8], step: usize) -> Vec<u8> {
    let mut decoder = Decoder::new(4096, true);
    let mut payloads = Vec::new();
    for piece in input.to_vec().chunks_mut(step) {
        let decoded = decoder.decode(piece);
        payloads.put_slice(&piece[..decoded.len]);
        if decoded.end.is_some() {
            break;
        }
    }
    payloads
}

fuzz_target!(|bytes: &[u8]| {
    let origins = vec!["https://app.example".to_owned()];
    let endpoint = Endpoint { path: "/ws".to_owned(), subprotocols: &["v12.stomp"], origins, max_frame_size: 0, accepts_text: true, prefers_text: true };
    let _ = endpoint.accept(bytes).map_err(|error| error.response());
    assert_eq!(payloads(bytes, 3), payloads(bytes, usize::MAX));
    for version in [Version::V1_0, Version::V1_2] {
        deliver(Bytes::copy_from_slice(bytes), Bytes::new(), version);
        let whole = frames(bytes, version, usize::MAX);
        let split = frames(bytes, version, 3);
        assert_eq!(whole.len(), split.len());
        for (frame, same) in whole.into_iter().zip(split) {
            assert!(frame.headers().eq(same.headers()) && frame.body == same.body);
            let _ = frame.header("destination").map(Destination::parse);
            if let Ok(properties) = ToProperties::default().convert(&frame, None) {
                assert!(Properties::parse(&properties).is_ok());
                deliver(properties, frame.body, version);
            }
        }
    }
});
