//! Compares the direct codec of frequent messages with the one that prost generates.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use warren_peer::link as wire;
use warren_peer::messages;
use warren_peer::turns::{Decoder, Encoder, Frame, MIN_ATTACHMENT};
use warren_queue_messages::QueueMessage;
use warren_types::QueueId;

use crate::strategies::turn;
use crate::{append, send};

/// Checks that the direct and the generated decoder accept the same input, and returns their result.
fn decode_both_ways(turn: Bytes) -> Option<Vec<(QueueId, QueueMessage)>> {
    let generated = <wire::Turn as prost::Message>::decode(turn.clone()).map(Frame::from);
    let [direct, generated] =
        [Frame::parse(turn), generated].map(|frame| Decoder::default().decode(frame.ok()?, Vec::new()).ok());
    assert_eq!(direct, generated);
    direct
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_direct_and_the_generated_codec_read_each_other(sent in turn()) {
        let mut direct = Vec::new();
        Encoder::default().encode(sent.clone(), Vec::new(), &mut direct);
        for turn in [direct.into(), send(sent.clone())] {
            prop_assert_eq!(&decode_both_ways(turn).unwrap(), &sent);
        }
    }

    #[test]
    fn both_decoders_agree_on_damaged_turns(sent in turn(), damage in vec(any::<(usize, u8)>(), 20)) {
        for turn in sent.into_iter().map(|message| send(vec![message])) {
            for (at, byte) in damage.iter().map(|(at, byte)| (at % turn.len(), *byte)) {
                for replacement in [byte, turn[at] ^ (1 << (byte % 8))] {
                    decode_both_ways([&turn[..at], &[replacement], &turn[at + 1..]].concat().into());
                }
                decode_both_ways(turn.slice(..at));
            }
        }
    }
}

#[test]
fn unknown_and_repeated_fields_are_decoded_as_protobuf_specifies() {
    let (queue, message) = append(Bytes::from_static(b"entry"));
    let usual = prost::Message::encode_to_vec(&messages::encode(queue, message));
    let unknown = [0xf8, 0x07, 1];
    // An unknown field, another queue, and a second `append` that is merged into the first.
    for extra in [&unknown[..], &[0x08, 9], &[0x1a, 2, 0x18, 7]] {
        let field = [&[0x12, (usual.len() + extra.len()) as u8], &usual[..], extra].concat();
        assert_eq!(decode_both_ways([&field[..], &unknown, &field].concat().into()).unwrap().len(), 2);
    }
}

#[test]
fn lengths_are_correct_where_their_varints_grow() {
    for length in (0..200).chain(MIN_ATTACHMENT - 100..MIN_ATTACHMENT) {
        let sent = vec![append(vec![7; length].into())];
        let mut direct = Vec::new();
        Encoder::default().encode(sent.clone(), Vec::new(), &mut direct);
        assert!(direct == send(sent), "an entry of {length} bytes");
    }
}
