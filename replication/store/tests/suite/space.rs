//! The disk space of entries in RocksDB is reclaimed without further writes, even on a full disk.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use rocksdb::Env;
use rocksdb::properties::IS_WRITE_STOPPED;
use warren_replication::step::Write;
use warren_store::{Database, DiskSpace, LogStore, Options, is_shortage, open};
use warren_types::{Index, QueueId};

use crate::mounts::{MOUNTS, mount, unshared};
use crate::segments::{append, files};
use crate::{all, eventually};

const MIB: u64 = 1 << 20;
/// The entries per MiB.
const PER_MIB: u64 = 512;

fn options() -> Options {
    Options { memtable_bytes: 4 << 20, keeps_reserve: true, ..Options::new("a") }
}

fn start(data: &Path) -> Arc<Database> {
    let store = open(data, &options()).unwrap();
    store.allow_format_4();
    store
}

/// Appends this many MiB of incompressible entries to each queue, in turns.
fn fill(store: &Database, queues: std::ops::Range<u64>, mib: u64) {
    fill_part(store, queues, 0..mib);
}

/// Like [`fill`], for logs that already have `mib.start` MiB.
fn fill_part(store: &Database, queues: std::ops::Range<u64>, mib: std::ops::Range<u64>) {
    let noise: Vec<Bytes> = (0..64).map(|_| (0..MIB / PER_MIB).map(|_| rand::random::<u8>()).collect()).collect();
    for first in (mib.start * PER_MIB + 1..=mib.end * PER_MIB).step_by(noise.len()) {
        let append = |queue| (QueueId(queue), Some(Write::Append { first: Index(first), entries: noise.clone() }));
        store.write(&queues.clone().map(append).collect::<Vec<_>>()).unwrap();
    }
    store.sync().unwrap();
}

fn release(queue: u64, mib: u64) -> (QueueId, Option<Write>) {
    (QueueId(queue), Some(Write::Checkpoint { checkpoint: "c".into(), release: Index(mib * PER_MIB) }))
}

fn table_bytes(data: &Path) -> u64 {
    let tables = files(&data.join("db")).into_iter().filter(|file| file.extension() == Some("sst".as_ref()));
    tables.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

/// The disk space of the write-ahead log, including its preallocated and recycled files.
fn allocated_log_bytes(data: &Path) -> u64 {
    let logs = files(&data.join("db")).into_iter().filter(|file| file.extension() == Some("log".as_ref()));
    logs.map(|file| file.metadata().unwrap().blocks() * 512).sum()
}

fn intact(store: &Database, queue: u64) -> u64 {
    all(store, QueueId(queue)).iter().filter(|(_, entry)| !entry.is_empty()).count() as u64
}

/// Takes all free space, as another process might.
fn fill_disk(file: &Path) {
    let mut file = fs::File::options().append(true).create(true).open(file).unwrap();
    let full = std::iter::repeat_with(|| file.write_all(&[0; 64 << 10])).find_map(Result::err);
    assert_eq!(full.unwrap().kind(), ErrorKind::StorageFull);
}

#[test]
fn deleted_drained_and_shortened_logs_free_their_space() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    fill(&store, 1..21, 2);
    // Up to 12 MiB are in memtables until the flushes have caught up.
    eventually("the flushes", || table_bytes(dir.path()) > 30 * MIB);
    let snapshot = store.snapshot(Duration::ZERO, || {});
    let writes = (1..20).map(|queue| match queue % 4 {
        0 => release(queue, 1),
        1 => release(queue, 2),
        _ => (QueueId(queue), None),
    });
    store.commit(&writes.collect::<Vec<_>>()).unwrap();
    let mut kept = 0;
    let count = |_, entry: Bytes| {
        kept += u64::from(!entry.is_empty());
        true
    };
    snapshot.entries(QueueId(2), Index(1), count).unwrap();
    assert_eq!(kept, 2 * PER_MIB);
    drop(snapshot);
    eventually("smaller tables", || table_bytes(dir.path()) < 10 * MIB);
    assert_eq!([1, 2, 4, 20].map(|queue| intact(&store, queue)), [0, 0, PER_MIB, 2 * PER_MIB]);
}

#[test]
fn a_full_disk_is_opened_and_drained_with_the_reserve() {
    unshared(MOUNTS, |disk| {
        assert!(mount(&["-t", "tmpfs", "-o", "size=128m", "tmpfs"], disk));
        let data = disk.join("data");
        let available = || DiskSpace::of(&disk.join("data")).unwrap().available();
        // Overlapping tables would be compacted, which can need more space than the disk has.
        [1..2, 2..3].into_iter().for_each(|queue| fill(&start(&data), queue, 30));
        fill_disk(&disk.join("ballast"));

        // The start deletes the write-ahead log, whose size depends on how far the flushes had lagged.
        let freed = allocated_log_bytes(&data);
        let store = start(&data);
        assert!(available() < freed + MIB, "the reserve is not for new messages");
        store.commit(&[release(1, 30), (QueueId(2), None)]).unwrap();
        eventually("free space", || available() > 48 * MIB && data.join("reserve").exists());
    });
}

/// A compaction would have to rewrite more live entries than the disk has room for.
#[test]
fn tables_without_live_entries_are_deleted_from_a_full_disk() {
    unshared(MOUNTS, |disk| {
        assert!(mount(&["-t", "tmpfs", "-o", "size=160m", "tmpfs"], disk));
        let data = disk.join("data");
        let store = start(&data);
        let db = store.rocksdb();
        let log = db.cf_handle("log").unwrap();
        // The part that will be released gets its own tables, however automatic compactions have merged the flushes.
        for (queue, mib) in [(1, 0..15), (1, 15..16), (2, 0..24), (3, 0..24)] {
            fill_part(&store, queue..queue + 1, mib);
            let keys = [queue, queue + 1].map(|queue| (u128::from(queue) << 64).to_be_bytes());
            db.compact_range_cf(log, Some(keys[0]), Some(keys[1]));
        }
        fs::write(disk.join("commit"), [0; 64 << 10]).unwrap();
        fill_disk(&disk.join("ballast"));
        fs::remove_file(disk.join("commit")).unwrap();
        store.commit(&[release(1, 15)]).unwrap();
        eventually("smaller tables", || table_bytes(&data) < 56 * MIB);
        drop(store);
        let store = start(&data);
        assert_eq!([1, 2, 3].map(|queue| intact(&store, queue)), [PER_MIB, 24 * PER_MIB, 24 * PER_MIB]);
    });
}

#[test]
fn a_stalled_write_fails_when_the_flush_finds_the_disk_full() {
    unshared(MOUNTS, |disk| {
        assert!(mount(&["-t", "tmpfs", "-o", "size=128m", "tmpfs"], disk));
        let data = disk.join("data");
        let store = start(&data);
        // Without background threads, flushes are only queued. This test has the process to itself.
        let mut env = Env::new().unwrap();
        env.set_high_priority_background_threads(0);
        env.set_low_priority_background_threads(0);
        let shared = Arc::clone(&store);
        let writer = thread::spawn(move || {
            let entry = Bytes::from(vec![7; (MIB / PER_MIB) as usize]);
            let mut writes = (1..).map(|index| (index, shared.write(&append(QueueId(1), index, entry.clone()))));
            writes.find_map(|(index, result)| Some((index - 1, result.err()?))).unwrap()
        });
        eventually("a stall", || store.rocksdb().property_int_value(IS_WRITE_STOPPED).unwrap() == Some(1));
        // This closes the older logs. The flush would otherwise do that, and use the space allocated for them.
        store.sync().unwrap();
        fill_disk(&disk.join("ballast"));
        env.set_low_priority_background_threads(1);
        eventually("the end of the write", || writer.is_finished());
        let (written, error) = writer.join().unwrap();
        assert!(is_shortage(&error) && error.to_string().contains(".sst"), "{error}");
        drop(store);
        assert_eq!(intact(&start(&data), 1), written);
    });
}

#[test]
fn a_full_disk_without_a_reserve_is_a_shortage() {
    unshared(MOUNTS, |disk| {
        assert!(mount(&["-t", "tmpfs", "-o", "size=64m", "tmpfs"], disk));
        let data = disk.join("data");
        fill(&open(&data, &Options { keeps_reserve: false, ..options() }).unwrap(), 1..2, 1);
        fill_disk(&disk.join("ballast"));
        let error = open(&data, &options()).err().unwrap();
        assert!(is_shortage(&error), "{error}");
        fs::remove_file(disk.join("ballast")).unwrap();
        assert_eq!(intact(&start(&data), 1), PER_MIB);
    });
}
