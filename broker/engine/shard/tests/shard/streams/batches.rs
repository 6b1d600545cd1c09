//! Key compaction of the batches of stream clients.

use warren_convert::{CODEC, batch};
use warren_message::{Envelope, Format};
use warren_queue::{FORMAT_3, FORMAT_4, StreamRules};

use super::*;

/// An AMQP 1.0 message with a key of one letter.
fn keyed(key: u8, is_tombstone: bool) -> Vec<u8> {
    // The two codes are those of `true` and `false`.
    let flag = if is_tombstone { 0x41 } else { 0x42 };
    let map = [b"\xa3\x0bx-kafka-key\xa1\x01", &[key][..], b"\xa3\x11x-kafka-tombstone", &[flag]].concat();
    [b"\0\x53\x72\xc1", &[map.len() as u8 + 1, 4][..], &map, b"\0\x53\x75\xa0\0"].concat()
}

fn row(messages: &[(u8, bool)]) -> Vec<u8> {
    let entry = |message: Vec<u8>| [&(message.len() as u32).to_be_bytes()[..], &message].concat();
    messages.iter().flat_map(|(key, is_tombstone)| entry(keyed(*key, *is_tombstone))).collect()
}

fn rules(cluster_version: u32) -> Rules {
    let compaction = Some(KeyCompaction { tombstone_retention: 1_000, ..KeyCompaction::default() });
    Rules {
        kind: Kind::Stream(StreamRules { compaction, ..StreamRules::default() }),
        cluster_version,
        ..Rules::default()
    }
}

/// A stream with a batch of two messages, and then these single ones.
fn stream(cluster_version: u32, batch: Vec<u8>, singles: [(u8, bool); 2]) -> Node {
    let mut node = Node::new(rules(cluster_version), Settings { cleaner_delay: SECOND, ..Settings::new(CODEC) });
    let stored = |format, batch, body: Vec<u8>| Message {
        envelope: Envelope { format, batch, ..Envelope::default() }.encode(),
        body: body.into(),
        ..Message::default()
    };
    let singles = singles.map(|(key, is_tombstone)| stored(Format::AMQP_10, None, keyed(key, is_tombstone)));
    // A batch takes a sequence number for each of its messages.
    let messages = [(1, stored(Format::STREAM_BATCH, Some(2), batch))].into_iter().chain((3..).zip(singles)).collect();
    node.turns(vec![Input::Local(QUEUE, Local::Publish { session: Session::new(ME, 1, 1, 0), messages })]);
    node
}

/// The offsets of the readable messages, after enough time for several passes.
fn remaining(node: &mut Node) -> Vec<u64> {
    node.wait(20 * SECOND);
    let mut offsets = Vec::new();
    for stored in node.fetch(Fetch::new(Start::First)).unwrap().messages {
        if stored.message.envelope.is_batch() {
            offsets.extend(batch::messages(&stored.message).flatten().map(|it| stored.offset.0 + u64::from(it.0)));
        } else {
            offsets.push(stored.offset.0);
        }
    }
    offsets
}

#[test]
fn a_batch_and_the_tombstones_after_it_stay_until_all_nodes_are_upgraded() {
    for (is_tombstone, expected) in [(true, &[1, 3][..]), (false, &[1, 2, 3])] {
        let mut node = stream(FORMAT_3, row(&[(b'a', false), (b'b', false)]), [(b'a', is_tombstone), (b'c', false)]);
        assert_eq!(remaining(&mut node), [0, 1, 2, 3]);
        node.change_rules(rules(FORMAT_4));
        assert_eq!(remaining(&mut node), expected);
    }
}

#[test]
fn a_tombstone_in_a_batch_is_removed_with_its_key() {
    let mut node = stream(FORMAT_4, row(&[(b'a', false), (b'a', true)]), [(b'b', false), (b'c', false)]);
    assert_eq!(remaining(&mut node), [2, 3]);
}

#[test]
fn a_batch_that_cannot_be_read_to_its_end_keeps_the_tombstones_after_it() {
    let mut node = stream(FORMAT_4, row(&[(b'a', false)]), [(b'a', true), (b'c', false)]);
    assert_eq!(remaining(&mut node), [0, 2, 3]);
}
