//! A read returns the entry that was last written under its key, or an empty one, which a rewrite repairs.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::{IndexedMutRandom, IndexedRandom};
use rand::{Rng, SeedableRng};
use rocksdb::{BottommostLevelCompaction, CompactOptions, IteratorMode};
use warren_replication::step::Write;
use warren_store::{Database, LogStore, Options, is_table_damage, open};
use warren_types::{Index, QueueId};

use crate::segments::{OTHER, append, copy, files, large};
use crate::{Q, all, checkpoint, eventually, indices, start, start_in_format_3, truncate};

/// The bytes of a frame with one [`large`] entry.
const FRAME: usize = 20 << 10;

fn segment(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("segments/{number:08}.seg"))
}

fn edit(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    change(&mut bytes);
    fs::write(file, bytes).unwrap();
}

fn copy_frame(dir: &Path, from: usize, to: usize) {
    edit(&segment(dir, 1), |bytes| bytes.copy_within(from * FRAME..(from + 1) * FRAME, to * FRAME));
}

pub(crate) fn position(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

/// The damaged entries of a queue, on which all kinds of reads agree. Every other entry is as `expected`.
fn damaged(store: &Database, queue: QueueId, expected: impl Fn(u64) -> Bytes) -> Vec<u64> {
    let found = all(store, queue);
    let mut kept = Vec::new();
    let first = Index(found[0].0);
    assert!(store.read(queue, first, usize::MAX).unwrap().iter().eq(found.iter().map(|(_, entry)| entry)));
    let keep = |index: Index, entry| {
        kept.push((index.0, entry));
        true
    };
    store.snapshot(Duration::ZERO, || {}).entries(queue, first, keep).unwrap();
    assert!(kept == found);
    assert!(found.iter().all(|(index, entry)| entry.is_empty() || *entry == expected(*index)), "a wrong entry");
    found.into_iter().filter(|(_, entry)| entry.is_empty()).map(|(index, _)| index).collect()
}

fn repair(store: &Database, queue: QueueId, indexes: &[u64], entry: impl Fn(u64) -> Bytes) {
    let entries = indexes.iter().map(|index| (Index(*index), entry(*index))).collect();
    store.commit(&[(queue, Some(Write::Rewrite { entries, over: None }))]).unwrap();
}

/// Alternating frames of two queues, with the same indexes.
fn interleave(store: &Database, count: u64) {
    for index in 1..=count {
        store.commit(&append(Q, index, large(index))).unwrap();
        store.commit(&append(OTHER, index, other(index))).unwrap();
    }
}

fn other(index: u64) -> Bytes {
    large(index + 1_000)
}

fn stored_format(store: &Database) -> u8 {
    let db = store.rocksdb();
    db.get_cf(db.cf_handle("meta").unwrap(), "n/format").unwrap().unwrap()[7]
}

#[test]
fn an_entry_of_another_queue_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    interleave(&start(dir.path()), 3);
    copy_frame(dir.path(), 2, 3);
    let store = start(dir.path());
    assert_eq!((damaged(&store, Q, large), damaged(&store, OTHER, other)), (vec![], vec![2]));
    repair(&store, OTHER, &[2], other);
    assert_eq!(damaged(&store, OTHER, other), []);
}

#[test]
fn an_earlier_form_of_the_same_entry_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    store.commit(&append(Q, 1, other(1))).unwrap();
    repair(&store, Q, &[1], large);
    drop(store);
    copy_frame(dir.path(), 0, 1);
    assert_eq!(damaged(&start(dir.path()), Q, large), [1]);
}

#[test]
fn an_older_database_neither_reads_nor_deletes_newer_segments() {
    let dir = tempfile::tempdir().unwrap();
    let older = tempfile::tempdir().unwrap();
    start(dir.path()).commit(&append(Q, 1, large(1))).unwrap();
    copy(dir.path(), older.path(), "db");
    let store = start(dir.path());
    store.commit(&[(Q, None)]).unwrap();
    eventually("an empty directory", || files(&dir.path().join("segments")).is_empty());
    drop(store);
    // The numbers of the segments begin again.
    let store = start(dir.path());
    (1..=10).for_each(|index| store.commit(&append(OTHER, index, other(index))).unwrap());
    drop(store);
    fs::remove_dir_all(dir.path().join("db")).unwrap();
    copy(older.path(), dir.path(), "db");

    let record = dir.path().join("db/manifest-checksum");
    let store = start(dir.path());
    assert_eq!(damaged(&store, Q, large), [1]);
    // The thread that frees segments records each change of the manifest, so it has completed a pass by the third.
    for _ in 0..3 {
        let before = fs::read(&record).unwrap();
        store.rocksdb().put("key", "value").unwrap();
        store.rocksdb().flush().unwrap();
        eventually("another pass", || fs::read(&record).is_ok_and(|now| !now.is_empty() && now != before));
    }
    assert!(segment(dir.path(), 2).exists());
    store.reset_identity().unwrap();
    eventually("the unused segment is deleted", || !segment(dir.path(), 2).exists());
}

#[test]
fn an_unreadable_segment_is_damage_and_is_freed_after_the_repair() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    (1..=9).for_each(|index| store.commit(&append(Q, index, large(index))).unwrap());
    // Opening it fails with ELOOP.
    fs::remove_file(segment(dir.path(), 1)).unwrap();
    std::os::unix::fs::symlink(segment(dir.path(), 1), segment(dir.path(), 1)).unwrap();
    let lost = damaged(&store, Q, large);
    assert_eq!(lost, [1, 2, 3, 4, 5, 6, 7]);
    repair(&store, Q, &lost, large);
    assert_eq!(damaged(&store, Q, large), []);
    eventually("the segment is freed", || !segment(dir.path(), 1).is_symlink());
}

#[test]
fn a_misplaced_entry_is_not_moved_as_if_it_were_intact() {
    for start in [start, start_in_format_3] {
        let dir = tempfile::tempdir().unwrap();
        interleave(&start(dir.path()), 4);
        copy_frame(dir.path(), 2, 3);
        let store = start(dir.path());
        store.commit(&[(Q, None)]).unwrap();
        let is_moved = |index| {
            let holds = |file: &PathBuf| position(&fs::read(file).unwrap_or_default(), &other(index)[..64]).is_some();
            files(&dir.path().join("segments")).iter().skip(1).any(holds)
        };
        eventually("the intact entries are moved", || is_moved(1) && is_moved(3));
        store.allow_format_4();
        eventually("the damage is reported", || all(&*store, OTHER)[1].1.is_empty());
        assert_eq!(damaged(&store, OTHER, other), [2]);
    }
}

#[test]
fn entries_of_format_3_are_verified_and_then_protected() {
    let dir = tempfile::tempdir().unwrap();
    let store = start_in_format_3(dir.path());
    interleave(&store, 3);
    assert_eq!(stored_format(&store), 3);
    drop(store);
    copy_frame(dir.path(), 0, 1);
    // The padding and the batch of a frame are no part of its entry, which therefore stays readable.
    edit(&segment(dir.path(), 1), |bytes| bytes[4 * FRAME + 17_660] ^= 1);

    let store = start(dir.path());
    let db = store.rocksdb();
    eventually("the upgrade", || db.get_cf(db.cf_handle("meta").unwrap(), "t/fingerprints").unwrap().is_some());
    assert_eq!((damaged(&store, Q, large), damaged(&store, OTHER, other)), (vec![], vec![1]));
    drop(store);
    copy_frame(dir.path(), 3, 2);
    let store = start_in_format_3(dir.path());
    assert_eq!(damaged(&store, Q, large), [2]);
    store.commit(&append(Q, 4, large(4))).unwrap();
    assert_eq!(stored_format(&store), 4);
}

#[test]
fn a_hole_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    fill_table(&store, Q);
    let db = store.rocksdb();
    let key = (u128::from(Q.0) << 64 | 5).to_be_bytes();
    db.delete_cf(db.cf_handle("log").unwrap(), key).unwrap();
    assert_eq!(damaged(&store, Q, small), [5]);
    repair(&store, Q, &[5], small);
    assert_eq!(damaged(&store, Q, small), []);
}

/// An entry that is stored in RocksDB. About sixteen fill a block.
pub(crate) fn small(index: u64) -> Bytes {
    format!("<{index:08}>").repeat(100).into()
}

fn fill_table(store: &Database, queue: QueueId) {
    let entries = (1..=1_000).map(small).collect();
    store.commit(&[(queue, Some(Write::Append { first: Index(1), entries }))]).unwrap();
}

/// A store that compacts only on request. Otherwise a slow test would meet a failed compaction at a random point.
fn start_unswept(dir: &Path) -> Arc<Database> {
    let store = open(dir, &Options { segment_bytes: 128 << 10, sweeps: false, ..Options::new("a") }).unwrap();
    store.allow_format_3();
    store.allow_format_4();
    store
}

/// A directory in which [`Q`] has a thousand entries in a table, and the path of that table.
fn with_table() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    fill_table(&start_unswept(dir.path()), Q);
    start_unswept(dir.path()).commit(&append(OTHER, 1, "newer".into())).unwrap();
    let tables = files(&dir.path().join("db")).into_iter().filter(|file| file.extension() == Some("sst".as_ref()));
    let table = tables.max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    (dir, table)
}

fn flip_entry(table: &Path, index: u64) {
    edit(table, |bytes| {
        let at = position(bytes, &small(index)).unwrap();
        bytes[at] ^= 1;
    });
}

#[test]
fn a_corrupt_block_damages_only_its_entries() {
    // The last block also hides the end of the log, and that of the next queue's.
    for index in [1, 500, 1_000] {
        let (dir, table) = with_table();
        flip_entry(&table, index);
        let store = start_unswept(dir.path());
        let ends: Vec<_> = store.recover().unwrap().iter().map(|stored| stored.log.1.0).collect();
        assert_eq!(ends, [1_001, 2]);
        let lost = damaged(&store, Q, small);
        assert!(lost.contains(&index) && lost.len() < 20, "{lost:?}");
        repair(&store, Q, &lost, small);
        assert_eq!(damaged(&store, Q, small), []);
        drop(store);
        assert_eq!(damaged(&start_unswept(dir.path()), Q, small), []);
    }
}

#[test]
fn a_misplaced_block_of_a_table_is_damage() {
    let (dir, table) = with_table();
    edit(&table, |bytes| {
        // Only the first key of a block is stored in full, after three lengths that take four bytes in total.
        let key = |index: u64| {
            [&[0, 24, 0xe8, 0x07][..], &(u128::from(Q.0) << 64 | u128::from(index)).to_be_bytes()].concat()
        };
        let starts: Vec<_> = (1..70).filter_map(|index| position(&bytes[..80_000], &key(index))).collect();
        assert_eq!(starts[2] - starts[1], starts[3] - starts[2], "blocks of one size");
        bytes.copy_within(starts[1]..starts[2], starts[2]);
    });
    let lost = damaged(&start_unswept(dir.path()), Q, small);
    assert!((1..20).contains(&lost.len()), "{lost:?}");
}

#[test]
fn a_log_whose_end_is_unknown_ends_with_a_damaged_entry() {
    let dir = tempfile::tempdir().unwrap();
    let store = start_unswept(dir.path());
    fill_table(&store, Q);
    store.commit(&append(OTHER, 1, "next".into())).unwrap();
    // As in the tables of earlier releases.
    let db = store.rocksdb();
    let log = db.cf_handle("log").unwrap();
    db.set_options_cf(log, &[("block_based_table_factory", "{filter_policy=nullptr}")]).unwrap();
    db.flush_cf(log).unwrap();
    let table = db.live_files().unwrap().into_iter().find(|table| table.column_family_name == "log").unwrap();
    drop(store);
    flip_entry(&dir.path().join("db").join(&table.name[1..]), 1_000);

    let store = start_unswept(dir.path());
    let (last, entry) = all(&*store, Q).pop().unwrap();
    assert!(entry.is_empty() && (980..1_000).contains(&last), "{last}");
    store.commit(&[truncate(last)]).unwrap();
    store.commit(&append(Q, last, small(last))).unwrap();
    drop(store);
    let store = start_unswept(dir.path());
    assert_eq!((damaged(&store, Q, small), indices(&*store).pop()), (vec![], Some(last)));
}

#[test]
fn a_table_that_stops_a_compaction_is_replaced_at_the_next_start() {
    let (dir, table) = with_table();
    flip_entry(&table, 300);
    flip_entry(&table, 600);
    let store = start_unswept(dir.path());
    store.commit(&append(OTHER, 2, large(2))).unwrap();
    let (repaired, left): (Vec<_>, Vec<_>) = damaged(&store, Q, small).into_iter().partition(|index| *index < 400);
    repair(&store, Q, &repaired, small);
    let db = store.rocksdb();
    db.compact_range_cf(db.cf_handle("log").unwrap(), None::<&[u8]>, None::<&[u8]>);
    let error = store.commit(&[checkpoint("c", 0)]).unwrap_err();
    assert!(is_table_damage(&error), "{error}");
    drop(store);

    let store = start_unswept(dir.path());
    store.check_age(0).unwrap();
    assert_eq!(damaged(&store, Q, small), left);
    assert_eq!(all(&*store, OTHER), [(1, "newer".into()), (2, large(2))]);
    assert!(dir.path().join("aside").join(table.file_name().unwrap()).exists());
    repair(&store, Q, &left, small);
    let db = store.rocksdb();
    db.compact_range_cf(db.cf_handle("log").unwrap(), None::<&[u8]>, None::<&[u8]>);
    store.commit(&[checkpoint("c", 0)]).unwrap();
    drop(store);
    assert_eq!(damaged(&start_unswept(dir.path()), Q, small), []);
}

/// Otherwise the node would fail after its replicas were verified, when another node may have lost its disk.
#[test]
fn damage_that_a_start_tolerates_never_fails_a_later_start() {
    const FAMILIES: [&str; 4] = ["log", "meta", "raft-log", "raft-state"];
    let original = tempfile::tempdir().unwrap();
    let store = start(original.path());
    fill_table(&store, Q);
    let db = store.rocksdb();
    for family in ["raft-log", "raft-state"].map(|name| db.cf_handle(name).unwrap()) {
        let random = &mut SmallRng::seed_from_u64(1);
        let mut value = || (0..1_000).map(|_| random.random()).collect::<Vec<u8>>();
        (0..200u64).for_each(|index| db.put_cf(family, index.to_be_bytes(), value()).unwrap());
        db.flush_cf(family).unwrap();
        db.delete_range_cf(family, 0u64.to_be_bytes(), 150u64.to_be_bytes()).unwrap();
    }
    drop(store);
    let catalog = |store: &Database| {
        let rows = |name| store.rocksdb().iterator_cf(store.rocksdb().cf_handle(name).unwrap(), IteratorMode::Start);
        rows("raft-log").chain(rows("raft-state")).collect::<Result<Vec<_>, _>>().unwrap()
    };
    let rows = catalog(&start(original.path()));

    let mut rebuilt = 0;
    for seed in 0..24 {
        let dir = tempfile::tempdir().unwrap();
        let random = &mut SmallRng::seed_from_u64(seed);
        copy(original.path(), dir.path(), "db");
        let mut tables = files(&dir.path().join("db"));
        tables.retain(|file| file.extension() == Some("sst".as_ref()));
        let table = tables.choose_weighted(random, |table| table.metadata().unwrap().len().min(200_000)).unwrap();
        edit(table, |bytes| *bytes.choose_mut(random).unwrap() ^= 1);
        let Ok(store) = open(dir.path(), &Options::new("a")) else { continue };
        for family in ["raft-log", "raft-state"].map(|name| store.rocksdb().cf_handle(name).unwrap()) {
            let rows = store.rocksdb().iterator_cf(family, IteratorMode::End);
            assert_eq!(rows.map(Result::ok).take_while(Option::is_some).count(), 50, "seed {seed}");
            for index in 0..200u64 {
                let from = IteratorMode::From(&index.to_be_bytes(), rocksdb::Direction::Reverse);
                assert!(store.rocksdb().iterator_cf(family, from).next().transpose().is_ok(), "seed {seed}");
            }
        }
        let compacts = |store: &Database| {
            let db = store.rocksdb();
            let mut options = CompactOptions::default();
            options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
            for family in FAMILIES {
                db.compact_range_cf_opt(db.cf_handle(family).unwrap(), None::<&[u8]>, None::<&[u8]>, &options);
            }
            store.commit(&[checkpoint("c", 0)])
        };
        let is_replaced = !table.exists();
        rebuilt += usize::from(compacts(&store).is_err() || is_replaced);
        drop(store);
        let store = start(dir.path());
        assert!(catalog(&store) == rows && damaged(&store, Q, small).len() < 40, "seed {seed}");
        compacts(&store).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    assert!(rebuilt > 10, "{rebuilt}");
}

/// RocksDB deletes the tables that it has ingested if it cannot sync the manifest that refers to them.
#[test]
fn a_rebuild_is_completed_although_an_ingested_table_is_missing() {
    let (dir, table) = with_table();
    for family in ["log", "raft-log", "raft-state"] {
        fs::create_dir_all(dir.path().join("rebuilt").join(family)).unwrap();
    }
    let options = rocksdb::Options::default();
    let mut rebuilt = rocksdb::SstFileWriter::create(&options);
    rebuilt.open(dir.path().join("rebuilt/log/000001.sst")).unwrap();
    for index in 1..=1_000 {
        rebuilt.put((u128::from(Q.0) << 64 | u128::from(index)).to_be_bytes(), small(index)).unwrap();
    }
    rebuilt.finish().unwrap();
    fs::remove_file(table).unwrap();
    for _ in 0..2 {
        let store = start(dir.path());
        store.check_age(0).unwrap();
        assert_eq!((damaged(&store, Q, small), indices(&*store).len()), (vec![], 1_000));
    }
}
