//! Properties of the archive's encoding and bounds.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use bytes::BytesMut;
use proptest::collection::vec;
use proptest::prelude::*;
use warren_types::Epoch;

use super::*;
use crate::codec::Reader;

/// An archive, and its uploads with their sizes in bytes.
fn archives() -> impl Strategy<Value = (Archive, Vec<(Run, u64)>)> {
    vec((0u64..2, prop::bool::weighted(0.1), 0u64..4, 1u64..1_000), 0..80).prop_map(|steps| {
        let mut archive = Archive::default();
        let mut uploads = Vec::new();
        for (nonce, has_gap, more, bytes) in steps {
            let first = Index(archive.end.0 + 1 + u64::from(has_gap));
            let run = Run { writer: WriterId { cluster: 1, nonce }, first, last: Index(first.0 + more) };
            archive.extend(run, first.0, bytes);
            uploads.push((run, bytes));
        }
        (archive, uploads)
    })
}

fn encoded(archive: &Archive) -> BytesMut {
    let mut out = BytesMut::new();
    archive.encode(&mut out);
    out
}

fn decoded(bytes: &[u8]) -> Option<Archive> {
    Archive::decode(&mut Reader::new(bytes)).ok()
}

proptest! {
    #[test]
    fn the_encoding_round_trips_and_no_prefix_decodes(
        (mut archive, _) in archives(),
        indexes: [u64; 4],
        version: u64,
        checkpoint: Option<[u32; 4]>,
        cut: prop::sample::Index,
    ) {
        [archive.offloaded, archive.expired, archive.swept, archive.changed] = indexes.map(Index);
        archive.version = version;
        archive.checkpoint = checkpoint.map(|it| it.map(u64::from)).map(|[epoch, index, time, needed]| {
            let at = Position { epoch: Epoch(epoch), index: Index(index) };
            ArchivedCheckpoint { at, time, needed: Index(needed) }
        });
        let bytes = encoded(&archive);
        prop_assert_eq!(decoded(&bytes), Some(archive));
        prop_assert_eq!(decoded(&bytes[..cut.index(bytes.len())]), None);
    }

    #[test]
    fn altered_bytes_yield_ordered_runs_or_an_error((archive, _) in archives(), at: prop::sample::Index, byte: u8) {
        let mut bytes = encoded(&archive);
        *at.get_mut(&mut bytes) = byte;
        if let Some(archive) = decoded(&bytes) {
            prop_assert!(archive.runs.iter().all(|run| archive.run_of(run.first) == Some(*run)));
            prop_assert!(archive.base() <= archive.end);
        }
    }

    #[test]
    fn runs_name_the_writer_of_every_unexpired_entry((mut archive, uploads) in archives(), expired in 0u64..100) {
        let end = archive.end.0;
        let expired = expired.min(archive.end.0);
        archive.expire(Index(expired));
        let entries = uploads.iter().flat_map(|(run, _)| (run.first.0..=run.last.0).map(|index| (index, run.writer)));
        let writers: BTreeMap<_, _> = entries.filter(|(index, _)| *index > expired).collect();
        let base = (0..=end).rfind(|index| !writers.contains_key(index)).unwrap();
        prop_assert_eq!(archive.base(), Index(base));
        for index in 0..=end + 1 {
            prop_assert_eq!(archive.run_of(Index(index)).map(|run| run.writer), writers.get(&index).copied());
            prop_assert_eq!(archive.covers(Index(index)..Index(end + 1)), index > base);
        }
    }

    #[test]
    fn offloading_meets_the_limit_and_exceeds_it_by_one_part_at_most(
        (archive, uploads) in archives(),
        max_bytes in 0u64..30_000,
    ) {
        let point = archive.offload_point(max_bytes, Index(0)..Index(u64::MAX));
        let kept: u64 = uploads.iter().filter(|(run, _)| Some(run.last) > point).map(|(_, bytes)| bytes).sum();
        let largest_part = (2 * archive.uploaded_bytes / MAX_LOCAL_PARTS as u64).max(1_000);
        prop_assert!(kept <= max_bytes && (point.is_none() || kept + largest_part > max_bytes));
    }
}

#[test]
fn the_size_does_not_grow_with_the_number_of_objects() {
    let mut archive = Archive::default();
    let writer = WriterId { cluster: 1, nonce: 2 };
    for index in (1..10_000).map(Index) {
        archive.extend(Run { writer, first: index, last: index }, index.0, 16 << 20);
    }
    assert_eq!((archive.runs.len(), archive.local.len()), (1, MAX_LOCAL_PARTS));
    assert!(encoded(&archive).len() < 400);
}
