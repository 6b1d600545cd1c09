mod s3;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use tempfile::TempDir;
use tokio::time::Instant;
use warren_memory::Budget;
use warren_message::Message;
use warren_replication::archive::{ArchivedCheckpoint, Run, WriterId};
use warren_replication::record::{Entry, Layout};
use warren_types::{Epoch, Index, Offset, Position, QueueId};

use crate::BucketError::{Damaged, Missing, Unavailable};
use crate::{Backend, Bucket, BucketError, BucketSettings, CheckpointKey, EntriesKey, ObjectBuilder, cache};

const QUEUE: QueueId = QueueId(7);
const WRITER: WriterId = WriterId { cluster: 0xc1, nonce: 0xab };

fn entry(index: u64, size: usize) -> Bytes {
    let message = Message { body: vec![index as u8; size].into(), ..Message::default() };
    Entry::encode(
        Layout::Block,
        Position { epoch: Epoch(1), index: Index(index) },
        Offset(index),
        index,
        &[],
        &[message],
    )
}

async fn upload(bucket: &Bucket, entries: RangeInclusive<u64>, size: usize) -> String {
    let mut builder = ObjectBuilder::new(QUEUE, WRITER, Index(*entries.start()));
    entries.for_each(|index| builder.push_verified(&entry(index, size)).unwrap());
    let object = builder.finish().unwrap();
    let key = object.key.to_string();
    bucket.put_entries(object).await.unwrap();
    key
}

/// Reads a run from its start to its end, and compares the entries.
async fn read(bucket: &Bucket, entries: RangeInclusive<u64>, size: usize, max_bytes: usize) -> Result<(), BucketError> {
    let run = Run { writer: WRITER, first: Index(*entries.start()), last: Index(*entries.end()) };
    let mut next = run.first;
    while next <= run.last {
        for found in bucket.read_entries(QUEUE, run, next, max_bytes).await? {
            assert!(next <= run.last && found == entry(next.0, size), "entry {next}");
            next = next.next();
        }
        assert!(bucket.0.reader.cache.lock().bytes() <= cache::MAX_BYTES);
        // Reads from memory may never yield, and the read-ahead shares this thread.
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn in_directory(path: &std::path::Path) -> Bucket {
    in_directory_with(path, &Budget::default())
}

fn in_directory_with(path: &std::path::Path, memory: &Budget) -> Bucket {
    let settings = BucketSettings { url: format!("file://{}", path.display()), ..BucketSettings::default() };
    Bucket::open(&settings, memory).unwrap()
}

#[tokio::test]
async fn keys_round_trip_and_foreign_keys_are_ignored() {
    let bucket = Bucket::in_memory();
    let key = upload(&bucket, 5..=9, 1).await;
    let directory = "00000000000000c1/queues/00000000000000000007/00000000000000ab/entries";
    assert!(key.starts_with(&format!("{directory}/00000000000000000009-00000000000000000005-")), "{key}");
    bucket.put(&format!("{directory}/00000000000000000008.tmp"), "a".into()).await.unwrap();
    assert_eq!(bucket.objects(QUEUE, WRITER, Index(5), 1).await.unwrap(), [EntriesKey::parse(&key).unwrap()]);
    assert_eq!(bucket.objects(QUEUE, WRITER, Index(10), 1).await.unwrap(), []);
    assert_eq!(bucket.writers(WRITER.cluster, QUEUE).await.unwrap(), [WRITER]);
    assert_eq!(CheckpointKey::parse(&key), None);

    let checkpoint = ArchivedCheckpoint { at: Position::default(), time: 3, needed: Index(1) };
    let key = bucket.put_checkpoint(QUEUE, WRITER, checkpoint, "state".into()).await.unwrap();
    assert_eq!(bucket.checkpoints(QUEUE, WRITER).await.unwrap(), [key]);
    assert_eq!(bucket.get_checkpoint(&key).await.unwrap(), "state");
    bucket.put(&key.to_string(), "stale".into()).await.unwrap();
    assert!(matches!(bucket.get_checkpoint(&key).await, Err(Damaged(_))));
}

#[tokio::test]
async fn uncached_reads_share_a_listing_but_notice_a_lost_object() {
    let bucket = Bucket::in_memory();
    let mut keys = Vec::new();
    for index in 1..=20 {
        keys.push(upload(&bucket, index..=index, 1).await);
    }
    let run = Run { writer: WRITER, first: Index(1), last: Index(20) };
    for index in 1..=20 {
        assert_eq!(bucket.read_uncached(QUEUE, run, Index(index)).await.unwrap(), [entry(index, 1)]);
    }
    assert_eq!(bucket.counters().lists, 1);
    read(&bucket, 1..=20, 1, 1).await.unwrap();
    bucket.delete(keys).await.unwrap();
    assert!(matches!(bucket.read_uncached(QUEUE, run, Index(20)).await, Err(Missing(_))));
}

#[tokio::test]
async fn probes_are_small_and_sequential_reads_use_few_requests() {
    let bucket = Bucket::in_memory();
    for first in [1, 1001, 2001] {
        upload(&bucket, first..=first + 999, 16_000).await;
    }
    read(&bucket, 2990..=2990, 16_000, 1).await.unwrap();
    assert!(bucket.counters().read_bytes < 70_000, "{:?}", bucket.counters());
    read(&bucket, 1..=2950, 16_000, 100_000).await.unwrap();
    let counters = bucket.counters();
    assert!(counters.gets < 50 && counters.lists <= 3 && counters.read_bytes < 50_000_000, "{counters:?}");
}

#[tokio::test(start_paused = true)]
async fn small_objects_take_two_requests_each_and_share_round_trips() {
    const OBJECTS: u32 = 200;
    let round_trip = Duration::from_millis(100);
    let store =
        ThrottledStore::new(InMemory::new(), ThrottleConfig { wait_get_per_call: round_trip, ..Default::default() });
    let backend = Backend::Memory { is_reachable: Box::new(|| true) };
    let bucket = Bucket::new("memory://", backend, store, &Budget::default());
    let last = u64::from(OBJECTS);
    for index in 1..=last {
        upload(&bucket, index..=index, 1_000).await;
    }
    let gets = bucket.counters().gets;
    let began = Instant::now();
    read(&bucket, 1..=last, 1_000, usize::MAX).await.unwrap();
    assert_eq!(bucket.counters().gets - gets, 2 * last);
    assert!(began.elapsed() < round_trip * OBJECTS / 2, "{:?} of virtual time", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_header_is_requested_again_after_an_outage() {
    let is_up = Arc::new(AtomicBool::new(true));
    let bucket = Bucket::in_memory_with({
        let is_up = Arc::clone(&is_up);
        move || is_up.load(Ordering::Relaxed)
    });
    for index in 1..=2 {
        upload(&bucket, index..=index, 1).await;
    }
    // This lists both objects, so the next request is for the second header.
    read(&bucket, 1..=1, 1, usize::MAX).await.unwrap();
    let lists = bucket.counters().lists;
    is_up.store(false, Ordering::Relaxed);
    assert!(matches!(read(&bucket, 2..=2, 1, usize::MAX).await, Err(Unavailable(_))));
    assert_eq!(bucket.counters().lists, lists);
    is_up.store(true, Ordering::Relaxed);
    read(&bucket, 2..=2, 1, usize::MAX).await.unwrap();
}

#[tokio::test]
async fn headers_that_are_read_ahead_do_not_evict_each_other() {
    let bucket = Bucket::in_memory();
    let mut keys = Vec::new();
    for index in 1..=300 {
        keys.push(EntriesKey::parse(&upload(&bucket, index..=index, 1).await).unwrap());
    }
    let mut cache = cache::Cache::new(cache::MAX_BYTES);
    cache.add_keys(&keys);
    let mut ahead = Vec::new();
    // The positions of 50 readers.
    for key in keys.iter().step_by(6) {
        ahead.extend(cache.add_tables_ahead(key, Index(300), 5));
    }
    assert!(ahead.len() > 5);
    assert!(ahead.iter().all(|(key, table)| Arc::ptr_eq(&cache.table(*key), table)));
    assert_eq!(cache.add_tables_ahead(&keys[294], Index(300), 5).len(), 5, "the used tables have made room");
}

#[tokio::test]
async fn large_entries_share_their_buffers_with_the_object_and_the_cache() {
    let sizes = [1, 20_000, 1, 1, 20_000, 200_000, 200_000, 1, 40_000, 1];
    let entries = Vec::from_iter((1..).zip(sizes).map(|(index, size)| entry(index, size)));
    let mut builder = ObjectBuilder::new(QUEUE, WRITER, Index(1));
    builder.push_verified(&entries[1]).unwrap_err();
    entries.iter().for_each(|entry| builder.push_verified(entry).unwrap());
    let object = builder.finish().unwrap();
    let directory = TempDir::new().unwrap();
    assert!(object.parts.iter().any(|part| part.as_ptr() == entries[5].as_ptr()));
    for bucket in [Bucket::in_memory(), in_directory(directory.path())] {
        bucket.put_entries(object.clone()).await.unwrap();
        let run = Run { writer: WRITER, first: Index(1), last: object.key.last };
        let read = async || bucket.read_entries(QUEUE, run, run.first, usize::MAX).await.unwrap();
        let first = read().await;
        let second = read().await;
        assert!(first == entries);
        assert_eq!([0, 5].map(|nth| first[nth].as_ptr() == second[nth].as_ptr()), [false, true]);
    }
}

#[tokio::test]
async fn reads_use_at_most_half_of_a_small_pool() {
    let directory = TempDir::new().unwrap();
    let bucket = in_directory_with(directory.path(), &Budget::new(0));
    upload(&bucket, 1..=200, 40_000).await;
    read(&bucket, 1..=200, 40_000, 1 << 20).await.unwrap();
    let pool = bucket.memory();
    assert!((1..=pool.limit() / 2).contains(&pool.used()), "{pool:?}");
}

#[tokio::test]
async fn an_entry_may_exceed_the_cache() {
    let bucket = Bucket::in_memory();
    let size = cache::MAX_BYTES as usize + 1;
    upload(&bucket, 1..=1, size).await;
    read(&bucket, 1..=1, size, 1).await.unwrap();
}

#[tokio::test]
async fn every_changed_byte_and_truncation_is_damage_and_is_not_cached() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join(upload(&in_directory(directory.path()), 1..=2, 3).await);
    let intact = std::fs::read(&path).unwrap();
    for nth in 0..intact.len() {
        let bucket = in_directory(directory.path());
        let mut changed = intact.clone();
        changed[nth] ^= 1;
        for contents in [&changed, &intact[..nth]] {
            std::fs::write(&path, contents).unwrap();
            let result = read(&bucket, 1..=2, 3, 1).await;
            assert!(matches!(result, Err(Damaged(_))), "byte {nth}: {result:?}");
        }
        std::fs::write(&path, &intact).unwrap();
        read(&bucket, 1..=2, 3, 1).await.unwrap();
    }
}

#[tokio::test]
async fn an_overlapping_object_replaces_a_damaged_or_missing_one() {
    let bucket = Bucket::in_memory();
    let size = 40_000;
    let short = upload(&bucket, 1..=4, size).await;
    bucket.put(&short, bucket.get(&short).await.unwrap().slice(..100_000)).await.unwrap();
    read(&bucket, 1..=2, size, usize::MAX).await.unwrap();
    assert!(matches!(read(&bucket, 3..=4, size, 1).await, Err(Damaged(_))));
    let long = upload(&bucket, 1..=6, size).await;
    read(&bucket, 3..=4, size, 1).await.unwrap();
    bucket.delete(vec![short.clone()]).await.unwrap();
    read(&bucket, 3..=4, size, 1).await.unwrap();
    bucket.delete(vec![short, long]).await.unwrap();
    upload(&bucket, 7..=8, size).await;
    assert!(matches!(read(&bucket, 3..=8, size, 1).await, Err(Missing(_))));
}

#[tokio::test]
async fn an_absent_or_unmounted_directory_is_not_empty() {
    let parent = TempDir::new().unwrap();
    let root = parent.path().join("my bücket");
    let bucket = in_directory(&root);
    let assert_unavailable = async || {
        assert!(matches!(bucket.list("").await, Err(Unavailable(_))));
        assert!(matches!(bucket.get("a/1").await, Err(Unavailable(_))));
        assert!(matches!(bucket.put("a/1", "x".into()).await, Err(Unavailable(_))));
    };
    assert_unavailable().await;
    std::fs::create_dir(&root).unwrap();
    let keys = ["a/3", "a/1", "a/4", "a/2"].map(str::to_owned);
    for key in &keys {
        bucket.put(key, "x".into()).await.unwrap();
    }
    let listed = bucket.list_after("a", "a/1", 2).await.unwrap();
    assert_eq!(Vec::from_iter(listed.iter().map(|object| &object.key)), ["a/2", "a/3"]);
    assert_eq!(bucket.directories("").await.unwrap(), ["a"]);
    for _ in 0..2 {
        bucket.delete(keys.to_vec()).await.unwrap();
    }
    assert_eq!(bucket.list("").await.unwrap(), []);
    std::fs::rename(&root, parent.path().join("unmounted")).unwrap();
    std::fs::create_dir(&root).unwrap();
    assert_unavailable().await;
}

#[tokio::test]
async fn message_indexes_are_read_without_entries_up_to_the_first_unusable_one() {
    let bucket = Bucket::in_memory();
    let mut keys = Vec::new();
    for (number, index) in (1..).zip([Some("a"), Some("b"), Some("c"), None, Some("e"), Some("f")]) {
        let mut builder = ObjectBuilder::new(QUEUE, WRITER, Index(number));
        builder.push_verified(&entry(number, 10_000)).unwrap();
        let object = builder.finish_with_index(index.map(Bytes::from)).unwrap();
        keys.push(object.key.to_string());
        bucket.put_entries(object).await.unwrap();
    }
    let run = Run { writer: WRITER, first: Index(1), last: Index(5) };
    let indexes = |first, max_bytes| bucket.read_message_indexes(QUEUE, run, Index(first), max_bytes);
    for (first, max_bytes, expected) in [(1, 100, "abc"), (1, 2, "ab"), (4, 100, ""), (5, 100, "e")] {
        assert_eq!(indexes(first, max_bytes).await.unwrap().concat(), expected.as_bytes());
    }
    assert!(bucket.counters().read_bytes < 1_000);

    let mut damaged = bucket.get(&keys[1]).await.unwrap().to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    bucket.put(&keys[1], damaged.into()).await.unwrap();
    assert_eq!(indexes(1, 100).await.unwrap(), ["a"]);
    assert!(matches!(indexes(2, 100).await, Err(Damaged(_))));
    read(&bucket, 1..=6, 10_000, 1).await.unwrap();
}
