use bytes::{BufMut, Bytes};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn decode(parts: &[&[u8]]) -> Result<Command, DecodeError> {
    Command::decode(&Bytes::from(parts.concat()))
}

fn frames(bytes: &[u8], piece: usize) -> (Vec<Bytes>, Option<FrameTooLarge>) {
    let mut reader = FrameReader::new(40);
    let mut frames = Vec::new();
    for piece in bytes.chunks(piece) {
        reader.buffer().put_slice(piece);
        loop {
            match reader.next_frame() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

#[test]
fn a_publish_has_messages_sub_batches_and_filter_values() {
    let message = [&7u64.to_be_bytes()[..], b"\0\x03red", b"\0\0\0\x02hi"].concat();
    let batch = [&9u64.to_be_bytes()[..], b"\xff\xff", b"\x90\0\x05\0\0\0\x40\0\0\0\x01z"].concat();
    let Ok(Command::Publish(publish)) = decode(&[b"\0\x02\0\x02\x01\0\0\0\x02", &message, &batch]) else { panic!() };
    let found: Vec<_> =
        publish.entries().map(|it| (it.publishing_id, it.filter_value, it.entry.data, it.entry.messages())).collect();
    assert_eq!(found, [(7, &b"red"[..], &b"hi"[..], 1), (9, b"", b"z", 5)]);
    let problem = |count: &[u8]| decode(&[b"\0\x02\0\x02\x01", count, &message]).unwrap_err().problem;
    assert_eq!((problem(b"\xff\xff\xff\xff"), problem(b"\0\0\0\0")), (Problem::Truncated, Problem::Trailing));
}

#[test]
fn huge_counts_and_unknown_commands_are_rejected() {
    let error = decode(&[b"\0\x0f\0\x01\0\0\0\x01\x7f\xff\xff\xff"]).unwrap_err();
    assert_eq!(error, DecodeError { position: 12, problem: Problem::TooManyItems(0x7fff_ffff) });
    for (key, version) in [(0u16, 1u16), (32, 1), (8, 1), (2, 3), (13, 0), (0x800d, 1)] {
        let error = decode(&[&key.to_be_bytes(), &version.to_be_bytes(), &[0; 20]]).unwrap_err();
        assert_eq!(error.problem, Problem::UnknownCommand { key, version });
    }
}

#[test]
fn a_chunk_has_a_header_of_48_bytes_and_a_crc_32() {
    let mut out = Output::default();
    let header = ChunkHeader { entries: 1, messages: 2, timestamp: 3, first_offset: 5 };
    out.deliver(9, None, header, [ChunkPart::Entries("123456789".into())]);
    let frame = take(&mut out);
    assert_eq!((&frame[..11], frame.len()), (&b"\0\0\0\x3e\0\x08\0\x01\x09\x50\0"[..], 9 + 48 + 9));
    // The check value of CRC-32/ISO-HDLC.
    assert_eq!(frame[41..49], [0xcb, 0xf4, 0x39, 0x26, 0, 0, 0, 9]);
}

#[test]
fn a_chunk_is_the_same_whether_its_parts_are_shared_or_copied() {
    let header = ChunkHeader { entries: 1, messages: 2, timestamp: 3, first_offset: 5 };
    let bodies = [20_000, 5, 30_000, 40_000, 7].map(|length| Bytes::from_iter((0..length).map(|n: u32| (n / 3) as u8)));
    let encoded = bodies.each_ref().map(|body| [&(body.len() as u32).to_be_bytes(), &body[..]].concat()).concat();
    let mut shared = Output::default();
    let mut copied = Output::default();
    for _ in 0..2 {
        shared.deliver(9, Some(1), header, bodies.clone().map(ChunkPart::Message));
        copied.deliver(9, Some(1), header, encoded.chunks(100).map(|part| ChunkPart::Entries(part.to_vec().into())));
    }
    assert_eq!(take(&mut shared), take(&mut copied));
}

fn take(out: &mut Output) -> Bytes {
    let length = out.len();
    bytes::Buf::copy_to_bytes(out.buffer(), length)
}

/// Mostly small numbers, so that lengths and counts are often plausible.
fn plausible_bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(prop_oneof![6 => Just(0), 3 => 0..6u8, 1 => any::<u8>()], 0..80)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn frames_do_not_depend_on_how_the_bytes_arrive(bytes in plausible_bytes(), piece in 1..9usize) {
        prop_assert_eq!(frames(&bytes, piece), frames(&bytes, 100));
    }

    #[test]
    fn any_frame_decodes_or_fails_within_its_bounds(key in 0..33u8, version in 1..3u8, bytes in plausible_bytes()) {
        match decode(&[&[0, key, 0, version], &bytes]) {
            Ok(Command::Publish(publish)) => prop_assert_eq!(publish.entries().count(), publish.count()),
            Ok(_) => {}
            Err(error) => prop_assert!(error.position <= bytes.len() + 4),
        }
        let entries: Vec<u8> = entry::entries(&bytes).flatten().flat_map(|entry| entry.encoded).copied().collect();
        prop_assert!(bytes.starts_with(&entries));
    }
}
