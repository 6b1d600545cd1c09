//! Tests of the message codec. Real clients check the declarations themselves in `tests/kafka`.

use bytes::{Bytes, BytesMut};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::frame::{self, Header};
use crate::messages::*;
use crate::{Api, MAX_ELEMENTS, Records, decode, encode};

#[test]
fn a_flexible_request_has_compact_lengths_and_skips_unknown_tags() {
    let frame = Bytes::from_static(b"\0\x12\0\x03\0\0\0\x07\0\x02me\x01\x09\x01x\x04lib\x021\x01\x05\x02ab");
    let (header, rest) = Header::parse(frame).unwrap();
    assert_eq!(header, Header { key: 18, version: 3, correlation_id: 7, client_id: "me".into() });
    let request: api_versions::Request = header.request(rest).unwrap();
    assert_eq!((&*request.client_software_name, &*request.client_software_version), ("lib", "1"));
    let response = api_versions::Response { finalized_features_epoch: 2, ..Default::default() };
    let expected = b"\0\0\0\x16\0\0\0\x07\0\0\x01\0\0\0\0\x01\x01\x08\0\0\0\0\0\0\0\x02";
    assert_eq!(header.response::<api_versions::Request>(&response).concat(), expected);
}

#[test]
fn large_records_are_not_copied() {
    let batch = Bytes::from(vec![1; 10_000]);
    let partition = fetch::PartitionData { records: Some(Records(vec![batch.clone()])), ..Default::default() };
    let responses = vec![fetch::TopicResponse { partitions: vec![partition], ..Default::default() }];
    let response = fetch::Response { responses, ..Default::default() };
    let header = Header { version: 13, ..Header::default() };
    let pieces = header.response::<fetch::Request>(&response);
    assert!(pieces.iter().any(|piece| piece.as_ptr() == batch.as_ptr()));
    let frame = frame::split(&mut BytesMut::from(&pieces.concat()[..]), usize::MAX).unwrap().unwrap();
    assert_eq!(header.decode_response::<fetch::Request>(frame), Ok(response));
}

#[test]
fn claimed_sizes_are_rejected_before_any_allocation() {
    let error = decode::<metadata::Request>(Bytes::from_static(b"\x7f\xff\xff\xff\0\0"), 1, false).unwrap_err();
    assert_eq!(error.to_string(), "Request.topics: a length exceeds the remaining input");
    let request = |count| {
        encode(&metadata::Request { topics: Some(vec![Default::default(); count]), ..Default::default() }, 1, false)
    };
    assert!(decode::<metadata::Request>(request(MAX_ELEMENTS), 1, false).is_ok());
    assert!(decode::<metadata::Request>(request(MAX_ELEMENTS + 1), 1, false).is_err());
    assert_eq!(frame::length(&[0, 0, 4, 0], 1_024), Ok(Some(1_024)));
    assert!(frame::length(&[0, 0, 4, 1], 1_024).is_err() && frame::length(&[0xff; 4], usize::MAX).is_err());
}

/// Decodes random input, which is mostly small numbers so that much of it is valid. Every decoded request must survive
/// encoding and decoding again.
pub(crate) fn check_random_input<A: Api>() {
    let mut random = SmallRng::seed_from_u64(A::KEY as u64);
    for version in A::VERSIONS {
        let flexible = version >= A::FIRST_FLEXIBLE;
        let mut decoded = 0;
        for _ in 0..300 {
            let byte = |_| match random.random_range(0..40) {
                0 => random.random(),
                1..4 => 2,
                4..24 => u8::from(flexible),
                _ => 0,
            };
            if let Ok(request) = decode::<A>((0..300).map(byte).collect(), version, flexible) {
                assert_eq!(decode(encode(&request, version, flexible), version, flexible), Ok(request));
                decoded += 1;
            }
        }
        assert!(decoded > 0, "{} {version}", A::NAME);
    }
}

#[test]
fn random_requests_never_panic_and_survive_a_round_trip() {
    check_random_input::<produce::Request>();
    check_random_input::<fetch::Request>();
    check_random_input::<list_offsets::Request>();
    check_random_input::<metadata::Request>();
    check_random_input::<api_versions::Request>();
    check_random_input::<create_topics::Request>();
    check_random_input::<delete_topics::Request>();
    check_random_input::<describe_topic_partitions::Request>();
    check_random_input::<elect_leaders::Request>();
    check_random_input::<alter_partition_reassignments::Request>();
    check_random_input::<describe_configs::Request>();
    check_random_input::<incremental_alter_configs::Request>();
    check_random_input::<join_group::Request>();
    check_random_input::<sync_group::Request>();
    check_random_input::<offset_commit::Request>();
    check_random_input::<offset_fetch::Request>();
    check_random_input::<consumer_group_heartbeat::Request>();
    check_random_input::<txn_offset_commit::Request>();
    check_random_input::<describe_log_dirs::Request>();
    check_random_input::<describe_client_quotas::Request>();
    check_random_input::<delete_acls::Request>();
}
