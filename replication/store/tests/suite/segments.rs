//! Large entries in segments: recovery after a power loss, and reclamation of disk space.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use warren_replication::step::Write;
use warren_store::{LogStore, Options, STAGED_BYTES, open};
use warren_types::{Index, QueueId};

use crate::{Q, all, checkpoint, indices, start};

pub(crate) const OTHER: QueueId = QueueId(8);

/// An entry that takes 20 KiB together with its frame.
pub(crate) fn large(index: u64) -> Bytes {
    index.to_le_bytes().repeat(2_200).into()
}

pub(crate) fn append(queue: QueueId, index: u64, entry: Bytes) -> [(QueueId, Option<Write>); 1] {
    [(queue, Some(Write::Append { first: Index(index), entries: vec![entry] }))]
}

pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

pub(crate) fn copy(from: &Path, to: &Path, part: &str) {
    crate::directory::copy(&from.join(part), &to.join(part));
}

fn wait_for_segments(dir: &Path, max: usize, mut meanwhile: impl FnMut()) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while files(&dir.join("segments")).len() > max {
        assert!(Instant::now() < deadline, "{:?}", files(&dir.join("segments")));
        meanwhile();
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// RocksDB is as it was after the first of four frames, as after a power loss. `between` precedes the third.
fn after_power_loss(between: &[(QueueId, Option<Write>)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let lost = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    store.commit(&append(Q, 1, large(1))).unwrap();
    copy(dir.path(), lost.path(), "db");
    store.commit(&[append(Q, 2, large(2)), append(OTHER, 1, "small".into())].concat()).unwrap();
    store.commit(between).unwrap();
    (3..=4).for_each(|index| store.commit(&append(Q, index, large(index))).unwrap());
    copy(dir.path(), lost.path(), "segments");
    lost
}

#[test]
fn commits_that_rocksdb_has_lost_are_replayed_from_their_frames() {
    let lost = after_power_loss(&[]);
    for _ in 0..2 {
        let store = start(lost.path());
        assert_eq!(all(&*store, Q), (1..=4).map(|index| (index, large(index))).collect::<Vec<_>>());
        assert_eq!(all(&*store, OTHER), [(1, "small".into())]);
    }
}

#[test]
fn frames_are_replayed_although_a_rebuild_is_due() {
    let lost = after_power_loss(&[]);
    fs::create_dir(lost.path().join("rebuild")).unwrap();
    for _ in 0..2 {
        assert_eq!(indices(&*start(lost.path())), [1, 2, 3, 4]);
    }
}

#[test]
fn a_torn_frame_is_not_replayed() {
    // In the header, the entry and the batch of the fourth frame.
    for at in [6, 9_000, 17_660] {
        let lost = after_power_loss(&[]);
        let file = fs::File::options().read(true).write(true).open(&files(&lost.path().join("segments"))[0]).unwrap();
        let mut byte = [0];
        let at = 3 * (20 << 10) + at;
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[!byte[0]], at).unwrap();
        let store = start(lost.path());
        assert_eq!(indices(&*store), [1, 2, 3]);
        store.commit(&append(Q, 4, large(40))).unwrap();
        drop(store);
        assert_eq!(all(&*start(lost.path()), Q)[3], (4, large(40)));
    }
}

#[test]
fn no_frame_is_replayed_over_a_commit_that_rocksdb_has_lost() {
    let lost = after_power_loss(&append(OTHER, 2, "lost".into()));
    let store = start(lost.path());
    assert_eq!(indices(&*store), [1, 2]);
    // Nor later, when the sequence numbers have caught up.
    (2..40).for_each(|index| store.commit(&append(OTHER, index, "new".into())).unwrap());
    drop(store);
    assert_eq!(indices(&*start(lost.path())), [1, 2]);
}

#[test]
fn reused_segments_replay_nothing_of_their_previous_use() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    let number = |file: PathBuf| file.file_stem().unwrap().to_str().unwrap().parse::<u64>().unwrap();
    let mut created = 0;
    let mut last = 0;
    // Seven frames fill a segment. This ends in the middle of a reused one.
    while last / 7 < created + 1 || last % 7 != 3 {
        assert!(last < 20_000, "no segment is reused");
        last += 1;
        store.commit(&[append(Q, last, large(last))[0].clone(), checkpoint("c", last - 1)]).unwrap();
        created = files(&dir.path().join("segments")).pop().map_or(0, number).max(created);
        // Fewer segments are created before the first is freed.
        std::thread::sleep(Duration::from_millis(5));
    }
    drop(store);
    assert_eq!(all(&*start(dir.path()), Q), [(last, large(last))]);
}

#[test]
fn spare_segments_of_a_busy_store_hold_its_commits_and_are_deleted_afterwards() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    // Without a release, only a prepared spare can end a segment before its seventh frame, or be left over.
    let mut last = 0;
    while files(&dir.path().join("segments")).len() as u64 <= last / 7 + 1 {
        assert!(last < 5_000, "no segment is prepared");
        last += 1;
        store.commit(&append(Q, last, large(last))).unwrap();
    }
    (last + 1..=last + 20).for_each(|index| store.commit(&append(Q, index, large(index))).unwrap());
    drop(store);
    let store = start(dir.path());
    assert!(all(&*store, Q).into_iter().eq((1..=last + 20).map(|index| (index, large(index)))));
    store.commit(&[(Q, None)]).unwrap();
    wait_for_segments(dir.path(), 0, || {});
}

#[test]
fn a_few_live_entries_are_moved_and_a_reader_keeps_its_segments() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    for index in 1..=60 {
        store.commit(&append(Q, index, large(index))).unwrap();
        if index % 6 == 0 {
            store.commit(&append(OTHER, index / 6, large(index))).unwrap();
        }
    }
    let kept = all(&*store, OTHER);
    assert_eq!(files(&dir.path().join("segments")).len(), 10);

    let snapshot = store.snapshot(Duration::ZERO, || {});
    // One half is released, and the other compacted.
    let entries = (31..=60).map(|index| (Index(index), "compacted".into())).collect();
    store.commit(&[checkpoint("c", 30), (Q, Some(Write::Rewrite { entries, over: None }))]).unwrap();
    // The moves need new segments, because none of the old ones may be reused yet.
    let deadline = Instant::now() + Duration::from_secs(60);
    while files(&dir.path().join("segments")).len() < 12 {
        assert!(Instant::now() < deadline, "nothing is moved");
        std::thread::sleep(Duration::from_millis(20));
    }
    let mut count = 0;
    let check = |index: Index, entry| {
        count += 1;
        entry == large(index.0)
    };
    snapshot.entries(Q, Index(1), check).unwrap();
    assert_eq!(count, 60);
    drop(snapshot);

    wait_for_segments(dir.path(), 3, || assert_eq!(all(&*store, OTHER), kept));
    drop(store);
    let store = start(dir.path());
    assert_eq!(all(&*store, OTHER), kept);
    store.commit(&[(OTHER, None)]).unwrap();
    wait_for_segments(dir.path(), 0, || {});
    assert_eq!(indices(&*store).len(), 30);
}

#[test]
fn a_staged_entry_is_written_once_and_dropped_if_its_commit_never_comes() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    let [entry, abandoned] = [1, 2].map(|byte| Bytes::from(vec![byte; STAGED_BYTES + 1]));
    store.stage(&entry).unwrap();
    store.stage(&abandoned).unwrap();
    store.commit(&append(Q, 1, entry.clone())).unwrap();
    let in_rocksdb: u64 = files(&dir.path().join("db")).iter().map(|file| file.metadata().unwrap().len()).sum();
    assert!(in_rocksdb < 1 << 20);
    drop(store);
    let store = start(dir.path());
    wait_for_segments(dir.path(), 1, || {});
    assert!(all(&*store, Q) == [(1, entry)]);
}

/// §5.5: freeing a segment syncs RocksDB's log, and may precede the rollback check at startup.
#[test]
fn a_segment_that_is_freed_at_the_start_is_no_rollback() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    store.commit(&append(Q, 1, large(1))).unwrap();
    store.commit(&[(Q, None)]).unwrap();
    drop(store);
    let store = start(dir.path());
    store.next_boot().unwrap();
    wait_for_segments(dir.path(), 0, || {});
    store.check_age(0).unwrap();
}

#[test]
fn the_entries_of_a_missing_segment_are_reported_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    (1..=10).for_each(|index| store.commit(&append(Q, index, large(index))).unwrap());
    let lengths_from_9 = |store: &dyn LogStore| {
        let mut lengths = Vec::new();
        let mut visit = |_, entry: Bytes| {
            lengths.push(entry.len());
            Ok(())
        };
        store.entries(Q, Index(9), &mut visit).unwrap();
        lengths
    };
    assert_eq!(lengths_from_9(&*store), [17_600; 2]);
    drop(store);
    fs::remove_file(dir.path().join("segments/00000001.seg")).unwrap();
    assert_eq!(lengths_from_9(&*start(dir.path())), [&[0; 7][..], &[17_600; 3]].concat());
}

#[test]
fn no_segment_is_written_while_a_rollback_is_possible() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), &Options::new("a")).unwrap();
    store.stage(&vec![0; STAGED_BYTES].into()).unwrap();
    store.commit(&append(Q, 1, large(1))).unwrap();
    assert_eq!(files(&dir.path().join("segments")), [] as [PathBuf; 0]);
    store.allow_format_3();
    store.commit(&append(Q, 2, large(2))).unwrap();
    assert_eq!(files(&dir.path().join("segments")).len(), 1);
    assert_eq!(all(&*store, Q), [(1, large(1)), (2, large(2))]);
}

#[test]
fn a_misplaced_frame_is_not_replayed() {
    let lost = after_power_loss(&[]);
    let segment = &files(&lost.path().join("segments"))[0];
    let mut bytes = fs::read(segment).unwrap();
    // The fourth frame in the place of the second would leave a hole.
    bytes.copy_within(3 * (20 << 10)..4 * (20 << 10), 20 << 10);
    fs::write(segment, bytes).unwrap();
    assert_eq!(indices(&*start(lost.path())), [1]);
}
