use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;

fn sample(compression: Compression) -> Batch {
    let mut builder = Builder::new(0).producer(7, 1, 40, false);
    builder.push(0, 1_000, Some(b"a"), Some(b"one"), &[(b"h", Some(b"1")), (b"h", None)]);
    builder.push(1, 3_000, None, Some(b""), &[]);
    builder.push(2, 500, Some(b""), None, &[]);
    builder.finish(compression)
}

/// Changes an uncompressed batch and corrects its checksum.
fn edited(edit: impl FnOnce(&mut Vec<u8>)) -> Batch {
    let mut bytes = sample(Compression::None).0.to_vec();
    edit(&mut bytes);
    build::seal(bytes, Compression::None)
}

#[test]
fn records_keep_nulls_repeated_headers_and_unordered_timestamps() {
    for codec in Compression::ALL {
        let batch = Batch::parse(sample(codec).0).unwrap();
        let size = sample(Compression::None).0.len() - HEADER_SIZE;
        let summary = Summary { max_timestamp: 3_000, min_timestamp: Some(500), lacks_key: true, size };
        assert_eq!(batch.validate(), Ok(summary));
        assert_eq!((batch.compression(), batch.producer_id(), batch.base_sequence()), (Some(codec), 7, 40));
        let set = batch.records().unwrap();
        let records: Vec<_> = set.iter().map(Result::unwrap).collect();
        let fields: Vec<_> = records.iter().map(|record| (record.timestamp, record.key, record.value)).collect();
        let a = Some(&b"a"[..]);
        let one = Some(&b"one"[..]);
        let empty = Some(&b""[..]);
        assert_eq!(fields, [(1_000, a, one), (3_000, None, empty), (500, empty, None)]);
        assert_eq!(records[0].headers.clone().collect::<Vec<_>>(), [(&b"h"[..], Some(&b"1"[..])), (b"h", None)]);
    }
}

#[test]
fn a_served_batch_has_its_offset_and_a_valid_checksum() {
    let served = Batch::parse(sample(Compression::Lz4).at_offset(90, &mut BytesMut::new()).concat().into()).unwrap();
    assert_eq!((served.base_offset(), served.validate().is_ok()), (90, true));
}

#[test]
fn compaction_keeps_offsets_and_the_producer() {
    for codec in Compression::ALL {
        let batch = sample(codec).retain(|record| record.offset_delta == 1).unwrap().unwrap();
        assert_eq!((batch.count(), batch.last_offset_delta(), batch.producer_id()), (1, 2, 7));
        assert_eq!(warren_buffer::crc32c(&batch.0[at::ATTRIBUTES..]).to_be_bytes(), batch.field(at::CRC));
        let set = Batch::parse(batch.0).unwrap().records().unwrap();
        let left: Vec<_> =
            set.iter().map(Result::unwrap).map(|record| (record.offset_delta, record.timestamp)).collect();
        assert_eq!(left, [(1, 3_000)]);
        assert_eq!(sample(codec).retain(|_| false), Ok(None));
    }
}

#[test]
fn another_codec_changes_neither_the_records_nor_the_producer() {
    for (from, to) in Compression::ALL.into_iter().flat_map(|from| Compression::ALL.map(|to| (from, to))) {
        for level in [-1, 1, 9] {
            let converted = sample(from).recompress(to, level).unwrap();
            assert_eq!((converted.compression(), converted.validate()), (Some(to), sample(from).validate()));
            assert_eq!(converted.recompress(Compression::None, 0), Ok(sample(Compression::None)));
        }
    }
}

#[test]
fn a_higher_level_makes_a_batch_smaller() {
    let mut builder = Builder::new(0);
    let mut random = SmallRng::seed_from_u64(1);
    for delta in 0..2_000 {
        let value = format!("customer {} has ordered item {}", random.random_range(0..50), random.random_range(0..50));
        builder.push(delta, 0, None, Some(value.as_bytes()), &[]);
    }
    let batch = builder.finish(Compression::None);
    let size = |codec, level| batch.recompress(codec, level).unwrap().0.len();
    assert!(size(Compression::Gzip, 9) < size(Compression::Gzip, 1));
    assert!(size(Compression::Zstd, 9) < size(Compression::Zstd, -5));
}

#[test]
fn the_log_append_time_replaces_all_timestamps_and_survives_compaction() {
    for codec in Compression::ALL {
        let stamped = sample(codec).with_log_append_time(77);
        assert_eq!(warren_buffer::crc32c(&stamped.0[at::ATTRIBUTES..]).to_be_bytes(), stamped.field(at::CRC));
        let compacted = stamped.retain(|record| record.offset_delta > 0).unwrap().unwrap();
        let times = |batch: &Batch| batch.records().unwrap().iter().map(|it| it.unwrap().timestamp).collect::<Vec<_>>();
        assert_eq!((times(&stamped), times(&compacted)), (vec![77; 3], vec![77; 2]));
    }
}

#[test]
fn invalid_batches_are_rejected() {
    let good = sample(Compression::None).0;
    let parse = |bytes: Vec<u8>| Batch::parse(bytes.into()).and_then(|batch| batch.validate());
    assert!(matches!(parse(good[..70].to_vec()), Err(BatchError::Corrupt(_))));
    assert!(matches!(parse([&good[..good.len() - 1], &[9]].concat()), Err(BatchError::Corrupt(_))));
    assert!(matches!(parse(good.repeat(2)), Err(BatchError::Invalid(_))));
    let invalid = [
        marker(7, 1, true, 0),
        Builder::new(0).finish(Compression::None),
        edited(|bytes| bytes[at::LAST_OFFSET_DELTA + 3] = 9),
        edited(|bytes| bytes[at::BASE_SEQUENCE] = 0xff),
        edited(|bytes| bytes.push(0)),
        edited(|bytes| {
            bytes[at::LAST_OFFSET_DELTA + 3] = 3;
            bytes[at::COUNT + 3] = 4;
        }),
    ];
    for batch in invalid {
        assert!(matches!(batch.validate(), Err(BatchError::Invalid(_))), "{batch:?}");
    }
}

#[test]
fn mutated_batches_never_panic_and_valid_ones_can_be_rewritten() {
    let mut random = SmallRng::seed_from_u64(1);
    let samples = Compression::ALL.map(sample);
    let mut valid = 0;
    for round in 0..3_000 {
        let mut bytes = samples[round % samples.len()].0.to_vec();
        for _ in 0..random.random_range(1..4) {
            let position = random.random_range(0..bytes.len());
            bytes[position] = random.random();
        }
        let checksum = warren_buffer::crc32c(&bytes[at::ATTRIBUTES..]);
        bytes[at::CRC..at::ATTRIBUTES].copy_from_slice(&checksum.to_be_bytes());
        if let Ok(batch) = Batch::parse(bytes.into())
            && batch.validate().is_ok()
        {
            assert_eq!(batch.retain(|record| record.offset_delta > 0).unwrap().unwrap().count(), 2);
            valid += 1;
        }
    }
    assert!((100..2_900).contains(&valid), "{valid}");
}
