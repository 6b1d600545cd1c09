use std::ops::Range;

use bytes::BytesMut;
use warren_types::{Boot, Epoch, Incarnation, NodeId, Process};

use super::*;
use crate::codec::Reader;
use crate::marks::MAX_MARKS;
use crate::record::Record;

impl Log {
    /// Drops marks, as a long log does, so that simulated replicas locate offsets differently.
    pub(crate) fn thin_marks(&mut self, mut keep: impl FnMut() -> bool) {
        self.marks.marks.retain(|_| keep());
    }
}

fn at(epoch: u64, index: u64) -> Position {
    Position { epoch: Epoch(epoch), index: Index(index) }
}

fn log(positions: &[Position]) -> Log {
    let mut log = Log::default();
    for position in positions {
        let entry = Entry {
            position: *position,
            first_offset: Offset(position.index.0 * 10),
            time: 0,
            messages: 10,
            expiring: false,
            committed: Index(0),
            records: Vec::new(),
        };
        log.push(entry, Bytes::from_static(b"entry"));
    }
    log
}

/// An entry was counted with 5 bytes and then replaced by a larger one.
#[test]
fn no_part_shrinks_by_more_than_it_has() {
    let mut log = log(&[at(1, 1), at(1, 2), at(1, 3), at(1, 4)]);
    while log.pop().is_some() {}
    log.shrink(&[(Index(2), 900), (Index(3), 2), (Index(4), 700)]);
    let bytes: Vec<u64> = log.marks.marks.iter().map(|mark| mark.bytes).collect();
    assert_eq!((bytes, log.applied_bytes), (vec![0, 5, 5, 8], 8));
}

#[test]
fn an_entry_is_held_only_with_its_own_epoch() {
    let log = log(&[at(1, 1), at(1, 2), at(3, 3)]);
    assert!(log.holds(at(1, 2)) && log.holds(at(3, 3)) && log.holds(Position::default()));
    assert!(!log.holds(at(1, 3)) && !log.holds(at(3, 4)) && !log.holds(at(2, 2)));
}

/// §6.3 †: here each log lacks the offsets that the other one has given out.
#[test]
fn logs_with_different_unclean_starts_never_assign_the_same_offsets() {
    let leader = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
    let one = log(&[at(1, 1)]);
    let mut logs = [one.clone(), one];
    let mut given: Vec<Range<u64>> = Vec::new();
    for (nth, epoch) in [(0, 3), (1, 5), (1, 7), (0, 9), (0, 11), (1, 13)] {
        let log = &mut logs[nth];
        log.skip_gap(Epoch(epoch));
        let entry = Entry {
            position: Position { epoch: Epoch(epoch), index: log.last().index.next() },
            first_offset: log.next_offset(),
            time: 0,
            messages: 10,
            expiring: false,
            committed: Index(0),
            records: vec![Record::EpochStart { leader, unclean: true }],
        };
        let offsets = entry.offsets();
        assert!(given.iter().all(|other| other.end <= offsets.start || offsets.end <= other.start), "{given:?}");
        given.push(offsets);
        log.push(entry, Bytes::from_static(b"entry"));
    }
}

/// §5.2: the point of divergence of logs with several unshared epochs.
#[test]
fn the_common_point_is_found_across_unshared_epochs() {
    let leader = log(&[at(1, 1), at(1, 2), at(3, 3), at(5, 4), at(5, 5)]);
    let common = |positions: &[Position]| {
        let mirror = log(positions);
        leader.last_common_index(mirror.history(), mirror.last())
    };
    assert_eq!(common(&[at(1, 1), at(1, 2), at(1, 3), at(4, 4), at(4, 5), at(4, 6)]), Index(2));
    assert_eq!(common(&[at(1, 1), at(1, 2), at(3, 3), at(3, 4)]), Index(3));
    assert_eq!(common(&[at(2, 1), at(2, 2)]), Index(0));
    assert_eq!(common(&[at(1, 1), at(1, 2), at(3, 3), at(5, 4), at(5, 5)]), Index(5));
    assert_eq!(common(&[]), Index(0));
    let nonsense = [at(9, 7), at(8, u64::MAX), at(2, 3)];
    assert!(leader.last_common_index(&nonsense, at(9, u64::MAX)) <= Index(5));
}

#[test]
fn truncation_also_resets_epochs_marks_and_offsets() {
    let mut log = log(&[at(1, 1), at(2, 2), at(3, 3)]);
    log.truncate(Index(2), Offset(0));
    assert_eq!((log.last(), log.next_offset(), log.history().len()), (at(1, 1), Offset(20), 1));
    log.truncate(Index(1), Offset(0));
    assert_eq!((log.last(), log.next_offset(), log.locate(Offset(50))), (at(0, 0), Offset(0), Index(1)));
}

#[test]
fn marks_stay_bounded_and_never_point_past_the_offset() {
    let positions: Vec<_> = (1..=10_000).map(|index| at(1, index)).collect();
    let mut log = log(&positions);
    assert!(log.marks.marks.len() <= MAX_MARKS);
    for offset in [10, 11, 5_000, 77_777, 100_009] {
        let index = log.locate(Offset(offset));
        assert!(index.0 * 10 <= offset && index.0 * 10 + 200 > offset, "{offset} at {index}");
    }
    let released = log.release_before(Offset(50_000), Index(9_000)).map(|index| index.0);
    assert!(released.is_some_and(|index| index < 5_000 && index > 4_900), "{released:?}");
    assert_eq!(log.base().index.0, released.unwrap_or(0));
    assert!(log.locate(Offset(0)) > log.base().index);
    assert_eq!(log.base_offset().0, (log.base().index.0 + 1) * 10);
}

/// Streams use these parts for retention and for reading.
#[test]
fn parts_keep_their_bytes_and_times_across_checkpoints_and_truncations() {
    let entry = |index: u64| Entry {
        position: at(1, index),
        first_offset: Offset(index * 10),
        time: 1_000 * (index / 2),
        messages: 10,
        expiring: false,
        committed: Index(0),
        records: Vec::new(),
    };
    let mut log = Log::default();
    for index in 1..=6 {
        log.push(entry(index), Bytes::from(vec![0; 100]));
    }
    log.truncate(Index(6), Offset(0));
    assert_eq!(
        log.parts(Offset(35)).collect::<Vec<_>>(),
        [(Offset(30), 300, 1_000), (Offset(40), 200, 2_000), (Offset(50), 100, 2_000)]
    );
    assert_eq!((log.around(Offset(35)), log.around(Offset(500))), (Index(3)..Index(4), Index(5)..Index(6)));
    assert_eq!(log.around_time(1_500, 2_000), Index(3)..Index(4));
    assert_eq!((log.around_time(0, 2_000), log.around_time(9_999, 2_000)), (Index(1)..Index(1), Index(5)..Index(6)));
    for _ in 0..3 {
        log.pop();
    }
    // Truncated entries do not affect the times of later marks.
    let mut other = Log::default();
    other.push(entry(1), Bytes::from(vec![0; 100]));
    other.push(Entry { time: 9_000, ..entry(2) }, Bytes::from(vec![0; 100]));
    other.truncate(Index(2), Offset(0));
    other.push(entry(2), Bytes::from(vec![0; 50]));
    assert_eq!(other.parts(Offset(20)).collect::<Vec<_>>(), [(Offset(20), 50, 1_000)]);
    let mut out = BytesMut::new();
    log.marks().up_to(Index(3)).encode(&mut out);
    let marks = Marks::decode(&mut Reader::new(&out)).unwrap_or_default();
    let mut again = Log::from_checkpoint(CheckpointedLog {
        base: Position::default(),
        base_offset: Offset(0),
        last: at(1, 3),
        next_offset: Offset(40),
        time: 1_000,
        bytes: log.applied_bytes(),
        history: log.history().to_vec(),
        unclean: Vec::new(),
        completion: Completion::default(),
        marks,
    });
    for index in 4..=5 {
        again.push(entry(index), Bytes::from(vec![0; 100]));
    }
    assert_eq!(again.parts(Offset(0)).collect::<Vec<_>>(), log.parts(Offset(0)).collect::<Vec<_>>());
}

#[test]
fn trimming_keeps_entries_that_are_not_durable() {
    let mut log = log(&[at(1, 1), at(1, 2), at(1, 3)]);
    log.trim(0, Index(2));
    let whole: Vec<bool> = log.all_pending().map(|pending| pending.bytes().is_some()).collect();
    assert_eq!(whole, [false, false, true]);
}
