//! Kafka's requests and record batches. A decoded request is the same after it is encoded and decoded again, and a valid
//! batch can be compacted.

#![no_main]

use bytes::Bytes;
use cap::Cap;
use libfuzzer_sys::fuzz_target;
use std::alloc::System;
use warren_kafka::batch::Batch;
use warren_kafka::frame::Header;
use warren_kafka::{Api, messages as m};

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, 256 << 20);

fn request<A: Api>(header: &Header, rest: &Bytes) {
    if header.key == A::KEY
        && A::VERSIONS.contains(&header.version)
        && let Ok(request) = header.request::<A>(rest.clone())
    {
        let (again, rest) = Header::parse(header.encode_request(&request).slice(4..)).unwrap();
        assert_eq!(again.request::<A>(rest), Ok(request));
    }
}

/// Corrects the length and the checksum, which a fuzzer would not guess.
fn batch(mut bytes: Vec<u8>) {
    let length = bytes.len() as u32 - 12;
    let checksum = crc_fast::crc32_iscsi(&bytes[21..]);
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[17..21].copy_from_slice(&checksum.to_be_bytes());
    if let Ok(batch) = Batch::parse(bytes.into())
        && batch.validate().is_ok()
    {
        assert_eq!(batch.retain(|record| record.offset_delta == 0).unwrap().unwrap().count(), 1);
    }
}

fuzz_target!(|bytes: &[u8]| {
    if bytes.len() > 21 {
        batch(bytes.to_vec());
    }
    let Ok((header, rest)) = Header::parse(Bytes::copy_from_slice(bytes)) else { return };
    macro_rules! requests {
        ($($api:ident)*) => { $(request::<m::$api::Request>(&header, &rest);)* };
    }
    requests! {
        api_versions sasl_handshake sasl_authenticate metadata describe_cluster produce init_producer_id fetch
        list_offsets offset_for_leader_epoch delete_records create_topics create_partitions delete_topics
        describe_configs alter_configs incremental_alter_configs
    }
});
