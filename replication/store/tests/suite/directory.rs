//! The safeguards of a data directory against concurrent processes, another node's or cluster's data, and rollbacks.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use warren_replication::step::Write;
use warren_store::{ClusterId, Database, LogStore, Options, StoreError, node_id, open};
use warren_types::{Boot, Index, QueueId};

fn start(dir: &Path) -> Arc<Database> {
    open(dir, &Options::new("a")).unwrap()
}

/// §3: the space of overwritten entries is reclaimed, even in a log that receives no more writes.
#[test]
fn the_space_of_overwritten_entries_is_reclaimed() {
    let dir = tempfile::tempdir().unwrap();
    let tables = || -> u64 {
        let files = fs::read_dir(dir.path().join("db")).unwrap().filter_map(Result::ok);
        let tables = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "sst"));
        tables.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
    };
    let store = open(dir.path(), &Options { memtable_bytes: 1 << 20, ..Options::new("a") }).unwrap();
    let mut noise = 1u64;
    for index in 1..=200 {
        let body: Vec<u8> = (0..64 << 10)
            .map(|_| {
                noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (noise >> 56) as u8
            })
            .collect();
        let write = Write::Append { first: Index(index), entries: vec![Bytes::from(body)] };
        store.commit(&[(QueueId(1), Some(write))]).unwrap();
    }
    let checkpoint = Write::Checkpoint { checkpoint: Bytes::from_static(b"c"), release: Index(0) };
    store.commit(&[(QueueId(1), Some(checkpoint))]).unwrap();
    let entries = (1..=200).map(|index| (Index(index), Bytes::from_static(b"small"))).collect();
    let write = Write::Rewrite { entries, over: Some((Index(1), Index(200))) };
    store.commit(&[(QueueId(1), Some(write))]).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while tables() > 1 << 20 {
        assert!(Instant::now() < deadline, "{} bytes of tables are left", tables());
        std::thread::sleep(Duration::from_millis(20));
    }
    // The store may be closed during a compaction, and reopened immediately.
    let again = Write::Rewrite { entries: Vec::new(), over: Some((Index(1), Index(200))) };
    store.commit(&[(QueueId(1), Some(again))]).unwrap();
    drop(store);
    let store = open(dir.path(), &Options::new("a")).unwrap();
    assert_eq!(store.read(QueueId(1), Index(1), usize::MAX).unwrap().len(), 200);
}

#[test]
fn the_identity_is_created_once_and_boots_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(dir.path());
    let incarnation = first.incarnation();
    assert_eq!(first.node(), node_id("a"));
    assert_eq!(first.next_boot().unwrap(), Boot(1));
    drop(first);

    let second = start(dir.path());
    assert_eq!(second.incarnation(), incarnation);
    assert_eq!(second.next_boot().unwrap(), Boot(2));

    let elsewhere = tempfile::tempdir().unwrap();
    assert_ne!(start(elsewhere.path()).incarnation(), incarnation);
}

/// §5.7 †: only a killed process may have lost received entries. That is still known after later processes have shut
/// down cleanly.
#[test]
fn received_entries_count_as_synced_only_after_a_clean_shutdown() {
    let found = |database: &Database| {
        let stored = database.recover().unwrap().pop().unwrap();
        (stored.received, stored.unsynced)
    };
    let mark_received = |database: &Database| {
        let boot = database.next_boot().unwrap();
        database.write(&[(QueueId(1), Some(Write::Received(Some(boot))))]).unwrap();
    };
    let dir = tempfile::tempdir().unwrap();
    mark_received(&start(dir.path()));
    let second = start(dir.path());
    assert_eq!(found(&second), (Some(Boot(1)), false));
    // A process that writes no marker changes nothing.
    second.next_boot().unwrap();
    drop(second);
    let third = start(dir.path());
    assert_eq!(found(&third), (Some(Boot(1)), false));
    mark_received(&third);
    let killed = tempfile::tempdir().unwrap();
    third.sync().unwrap();
    copy(dir.path(), killed.path());
    for _ in 0..2 {
        let later = start(killed.path());
        assert_eq!(found(&later), (Some(Boot(3)), true));
        later.next_boot().unwrap();
    }
    let fourth = start(killed.path());
    mark_received(&fourth);
    drop(fourth);
    assert!(!found(&start(killed.path())).1);
}

#[test]
fn node_ids_are_the_published_hash() {
    // Test vectors of FNV-1a, 64 bits.
    assert_eq!(node_id("").0, 0xcbf2_9ce4_8422_2325);
    assert_eq!(node_id("a").0, 0xaf63_dc4c_8601_ec8c);
    assert_eq!(node_id("foobar").0, 0x8594_4171_f739_67e8);
}

#[test]
fn a_directory_serves_one_process_node_and_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let database = start(dir.path());
    let again = open(dir.path(), &Options::new("a")).err().unwrap();
    assert!(matches!(again, StoreError::Locked { .. }), "{again}");

    assert_eq!(database.cluster().unwrap(), None);
    database.set_cluster(ClusterId(5)).unwrap();
    database.set_cluster(ClusterId(5)).unwrap();
    let other = database.set_cluster(ClusterId(6)).unwrap_err();
    assert!(matches!(other, StoreError::OtherCluster { stored: ClusterId(5), given: ClusterId(6) }));
    drop(database);

    let error = open(dir.path(), &Options::new("b")).err().unwrap();
    assert!(error.to_string().contains("holds the data of node 'a', but this node is named 'b'"), "{error}");
    assert_eq!(start(dir.path()).cluster().unwrap(), Some(ClusterId(5)));
}

/// Copies a directory as a crash would leave it. An open store flushes and compacts in the background, so the copy is
/// repeated until no file has changed meanwhile.
pub(crate) fn copy(from: &Path, to: &Path) {
    fn list(directory: &Path, files: &mut BTreeSet<(PathBuf, Option<u64>)>) -> io::Result<()> {
        fs::read_dir(directory)?.try_for_each(|file| {
            let (path, metadata) = file.and_then(|file| Ok((file.path(), file.metadata()?)))?;
            files.insert((path.clone(), metadata.is_file().then_some(metadata.len())));
            if metadata.is_dir() { list(&path, files) } else { Ok(()) }
        })
    }
    let mut copied = Vec::new();
    let mut attempt = || -> io::Result<bool> {
        copied.drain(..).for_each(|file| _ = fs::remove_file(file));
        let mut before = BTreeSet::new();
        let mut after = BTreeSet::new();
        list(from, &mut before)?;
        fs::create_dir_all(to)?;
        for (path, length) in &before {
            let copy = to.join(path.strip_prefix(from).unwrap());
            if length.is_some() {
                copied.push(copy.clone());
                fs::copy(path, copy)?;
            } else {
                fs::create_dir_all(copy)?;
            }
        }
        list(from, &mut after)?;
        Ok(before == after)
    };
    loop {
        match attempt() {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => assert!(error.kind() == io::ErrorKind::NotFound && from.exists(), "{error}"),
        }
    }
}

#[test]
fn a_rolled_back_database_is_detected_and_gets_a_new_identity() {
    let dir = tempfile::tempdir().unwrap();
    let older = tempfile::tempdir().unwrap();
    let database = start(dir.path());
    let append = |index: u64| {
        let entries = vec![Bytes::from_static(b"x")];
        let write = Write::Append { first: Index(index), entries };
        database.commit(&[(QueueId(1), Some(write))]).unwrap();
    };
    append(1);
    copy(dir.path(), older.path());
    append(2);
    append(3);
    drop(database);

    // A clean shutdown records the last sequence number, so an older database next to the newer file is detected.
    fs::copy(dir.path().join("vouched"), older.path().join("vouched")).unwrap();
    let database = start(older.path());
    let error = database.check_age(0).unwrap_err();
    assert!(matches!(error, StoreError::RolledBack { .. }), "{error}");
    let before = database.incarnation();
    let boot = database.next_boot().unwrap();
    database.set_cluster(ClusterId(5)).unwrap();
    database.reset_identity().unwrap();
    drop(database);
    let reopened = start(older.path());
    reopened.check_age(0).unwrap();
    assert_ne!(reopened.incarnation(), before);
    assert_eq!((reopened.next_boot().unwrap(), reopened.cluster().unwrap()), (boot, None));
    assert_eq!(reopened.read(QueueId(1), Index(1), usize::MAX).unwrap().len(), 1, "the queues' logs are kept");
    drop(reopened);

    start(dir.path()).check_age(0).unwrap();
}

/// §5.5: the sequence number that other nodes receive is durable, even after a power loss. A directory that was
/// restored from a copy lacks it.
#[test]
fn the_announced_sequence_number_survives_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let older = tempfile::tempdir().unwrap();
    let database = start(dir.path());
    let append = |index: u64| {
        let write = Write::Append { first: Index(index), entries: vec![Bytes::from_static(b"x")] };
        database.commit(&[(QueueId(1), Some(write))]).unwrap();
        database.rocksdb().latest_sequence_number()
    };
    append(1);
    copy(dir.path(), older.path());
    let written = append(2);
    let deadline = Instant::now() + Duration::from_secs(60);
    while database.vouched() < written {
        assert!(Instant::now() < deadline, "the last write is not recorded");
        std::thread::sleep(Duration::from_millis(10));
    }
    let announced = database.vouched();
    // The directory as a kill at this moment would leave it.
    let killed = tempfile::tempdir().unwrap();
    copy(dir.path(), killed.path());
    start(killed.path()).check_age(announced).unwrap();
    assert!(matches!(start(older.path()).check_age(announced), Err(StoreError::RolledBack { .. })));
}

#[test]
fn a_torn_last_write_is_no_rollback() {
    let dir = tempfile::tempdir().unwrap();
    let copied = tempfile::tempdir().unwrap();
    let database = start(dir.path());
    let commit = |index: u64| {
        let entries = vec![Bytes::from(vec![7; 5000])];
        let write = Write::Append { first: Index(index), entries };
        database.commit(&[(QueueId(1), Some(write))]).unwrap();
    };
    commit(1);
    commit(2);
    // A power loss in the middle of a third commit, which was never acknowledged.
    copy(dir.path(), copied.path());
    let before = wal_end(copied.path());
    commit(3);
    fs::remove_dir_all(copied.path()).unwrap();
    copy(dir.path(), copied.path());
    let (wal, end) = wal_end(copied.path());
    assert!(end > before.1 + 2000, "the third commit is in the same file");
    fs::File::options().write(true).open(wal).unwrap().set_len(before.1 + 2000).unwrap();

    let database = start(copied.path());
    let found = database.read(QueueId(1), Index(1), usize::MAX).unwrap();
    assert_eq!(found.len(), 2);
}

/// The newest write-ahead log file and its length.
fn wal_end(dir: &Path) -> (PathBuf, u64) {
    let files = fs::read_dir(dir.join("db")).unwrap().map(|file| file.unwrap().path());
    let newest = files.filter(|path| path.extension().is_some_and(|end| end == "log")).max().unwrap();
    let length = fs::metadata(&newest).unwrap().len();
    (newest, length)
}

/// A backup is consistent across nodes if no write completes on any of them while all take their snapshots.
#[test]
fn a_snapshot_is_immutable_and_blocks_writes_during_its_hold() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    let append = |first: u64| {
        let entries = vec![Bytes::from(format!("entry {first}"))];
        [(QueueId(1), Some(Write::Append { first: Index(first), entries }))]
    };
    store.commit(&append(1)).unwrap();
    let hold = Duration::from_millis(200);
    let mut writing = None;
    let snapshot = store.snapshot(hold, || {
        let begun = Instant::now();
        let store = Arc::clone(&store);
        let write = append(2);
        writing = Some(std::thread::spawn(move || {
            store.commit(&write).unwrap();
            begun.elapsed()
        }));
    });
    assert!(writing.unwrap().join().unwrap() >= hold);
    store.commit(&[(QueueId(1), None)]).unwrap();
    let found = |queue| {
        let first = snapshot.queue(queue).unwrap()?.first;
        let mut entries = Vec::new();
        snapshot
            .entries(queue, first, |index, entry| {
                entries.push((index.0, entry));
                true
            })
            .unwrap();
        Some(entries)
    };
    assert_eq!((found(QueueId(1)), found(QueueId(2))), (Some(vec![(1, Bytes::from_static(b"entry 1"))]), None));
}
