#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use warren_message::{Envelope, RemoteQueue};
use warren_types::{Boot, Incarnation, NodeId, Process, Session};

use super::*;
use crate::message::SettleReason;
use crate::ranges::RangeSet;

fn session(channel: u16) -> Session {
    let process = Process { node: NodeId(1), incarnation: Incarnation(2), boot: Boot(3) };
    Session::new(process, 4, channel, 5)
}

const REMOTE: RemoteQueue = RemoteQueue { cluster: 8, name: 9, queue: 10 };

fn message(text: &str) -> Message {
    Message {
        envelope: Envelope { ttl: Some(5), ..Envelope::default() }.encode(),
        ..Message::bare(
            Bytes::from_static(b"amq.topic"),
            Bytes::from(text.to_owned()),
            Bytes::from_static(&[0x11, 0, 2, 1, b'5']),
            Bytes::from(text.repeat(7)),
        )
    }
}

fn sample() -> (Vec<Record>, Vec<Message>, Bytes) {
    let leader = session(0).process;
    let records = vec![
        Record::EpochStart { leader, unclean: false },
        Record::EpochStart { leader, unclean: true },
        Record::Publish { session: session(1), floor: 3, runs: vec![(3, 4)] },
        Record::Refuse { session: session(1), floor: 3, runs: vec![(9, 9)], kept: true },
        Record::Refuse { session: session(2), floor: 3, runs: vec![(7, 9)], kept: false },
        Record::Duplicate { offset: None, session: session(2), floor: 3, runs: vec![(10, 10)] },
        Record::Duplicate { offset: Some(Offset(0)), session: session(2), floor: 3, runs: vec![(11, 11)] },
        Record::Arrived { queue: REMOTE, floor: 3, runs: vec![(10, 12)] },
        Record::Keys { keys: vec![(u128::MAX - 1, 12), (7, 1_700_000_000_000)], max_keys: 9 },
        Record::Settle { reason: SettleReason::Purged, ranges: vec![(0, 99), (120, 120)] },
        Record::Return { offsets: vec![(Offset(100), 1), (Offset(101), 7)] },
        Record::Reserve { site: Bytes::from_static(b"paris"), first: 1 << 40, runs: vec![(102, 104), (101, 101)] },
        Record::Reclaim { ranges: vec![(103, 103)] },
        Record::Watermark(Offset(130)),
        Record::EndSession(session(2)),
        Record::EndOrigin(REMOTE),
    ];
    let messages: Vec<_> = ["a", "bc", ""].map(message).into();
    let position = Position { epoch: Epoch(7), index: Index(42) };
    let bytes = Entry::encode(Layout::Block, position, Offset(130), 1_700_000_000_000, &records, &messages);
    (records, messages, bytes)
}

#[test]
fn an_entry_round_trips() {
    let (records, written, bytes) = sample();
    let entry = Entry::decode(&bytes).unwrap();
    assert_eq!(entry.position, Position { epoch: Epoch(7), index: Index(42) });
    assert_eq!(entry.position, position(&bytes).unwrap());
    assert_eq!(entry.records, records);
    assert_eq!((entry.time, time(&bytes).unwrap(), entry.expiring), (1_700_000_000_000, 1_700_000_000_000, true));
    assert_eq!((entry.offsets(), offsets(&bytes).unwrap()), (130..133, 130..133));
    let read = messages(&bytes).unwrap();
    assert_eq!(read.iter().map(|(offset, _)| offset.0).collect::<Vec<_>>(), [130, 131, 132]);
    assert_eq!(read.into_iter().map(|(_, message)| message).collect::<Vec<_>>(), written);
    let weights: Vec<usize> = weights(&bytes).unwrap().into_iter().map(|weight| weight as usize).collect();
    assert_eq!(weights, written.iter().map(Message::weight).collect::<Vec<_>>());
}

/// These bytes are part of storage formats 1 and 2.
#[test]
fn a_table_has_the_bytes_of_earlier_releases_and_is_used_only_if_nothing_is_lost() {
    let bare = Message::bare("x".into(), "k".into(), "pp".into(), "b".into());
    let position = Position::default();
    let sealed = Message { envelope: Envelope::default().encode(), ..bare.clone() };
    let bytes = Entry::encode(Layout::Table, position, Offset(0), 0, &[], std::slice::from_ref(&sealed));
    assert_eq!((bytes[KIND], &bytes[FIXED..]), (2, &b"\x01\x01\x02\0\0\0\x01\0\0\0xkppb"[..]));
    assert_eq!(messages(&bytes).unwrap(), [(Offset(0), bare.clone())]);
    let long = Message { routing_key: vec![0; 256].into(), ..bare };
    assert_eq!([Layout::choose(&[sealed], false), Layout::choose(&[long], false)], [Layout::Table, Layout::Block]);
}

#[test]
fn a_batch_occupies_many_offsets_and_stays_while_any_is_live() {
    let batch = |size| Message {
        envelope: Envelope { batch: Some(size), ..Envelope::default() }.encode(),
        ..message(&"x".repeat(50))
    };
    let records = [Record::Publish { session: session(1), floor: 1, runs: vec![(1, 9)] }];
    let bytes =
        Entry::encode(Layout::Block, Position::default(), Offset(10), 0, &records, &[batch(3), batch(4), batch(2)]);
    assert_eq!(Entry::decode(&bytes).unwrap().offsets(), 10..19);
    let compacted = compact(&bytes, &std::iter::once(16..17).collect()).unwrap().unwrap();
    assert_eq!(messages(&compacted).unwrap(), [(Offset(13), batch(4))]);
    assert_eq!(gone(&compacted).unwrap(), [10..13, 17..19]);
    assert_eq!(weights(&compacted).unwrap(), [0, 0, 0, batch(4).weight() as u32, 0, 0, 0, 0, 0]);
}

#[test]
fn messages_are_slices_of_the_entry() {
    let (_, _, bytes) = sample();
    let inside = bytes.as_ptr_range();
    for (_, message) in messages(&bytes).unwrap() {
        assert!(message.body.is_empty() || inside.contains(&message.body.as_ptr()));
    }
}

#[test]
fn any_flipped_bit_fails_the_checksum() {
    let (_, _, bytes) = sample();
    for at in 0..bytes.len() * 8 {
        let mut flipped = bytes.to_vec();
        flipped[at / 8] ^= 1 << (at % 8);
        assert_eq!(Entry::decode(&flipped.into()), Err(RecordError::Checksum), "bit {at}");
    }
}

#[test]
fn an_entry_of_a_later_version_is_rejected_with_its_version() {
    let (_, _, bytes) = sample();
    let mut later = bytes.to_vec();
    later[KIND] = 99;
    let crc = crc_fast::crc32_iscsi(&later[KIND..]).to_le_bytes();
    later[..KIND].copy_from_slice(&crc);
    assert_eq!(Entry::decode(&later.into()), Err(RecordError::Format(99)));
}

#[test]
fn a_torn_entry_is_refused() {
    let (_, _, bytes) = sample();
    for length in 0..bytes.len() {
        assert!(Entry::decode(&bytes.slice(..length)).is_err(), "{length} bytes");
    }
}

proptest! {
    #[test]
    fn garbage_is_an_error_or_consistent(mut bytes in proptest::collection::vec(any::<u8>(), 0..200), valid in any::<bool>()) {
        // A valid checksum and format, so that the rest of the decoder is reached too.
        if valid && bytes.len() > FIXED {
            let records = bytes[33] % 64;
            bytes[4] = 2 + bytes[4] % 4;
            bytes[29..37].copy_from_slice(&[2, 0, 0, 0, records, 0, 0, 0]);
            let crc = crc_fast::crc32_iscsi(&bytes[4..]).to_le_bytes();
            bytes[..4].copy_from_slice(&crc);
        }
        let bytes = Bytes::from(bytes);
        let _ = Entry::decode(&bytes);
        prop_assert_eq!(messages(&bytes).is_ok(), weights(&bytes).is_ok());
        let _ = offsets(&bytes);
        let _ = gone(&bytes);
        let _ = compact(&bytes, &RangeSet::new());
    }
}
