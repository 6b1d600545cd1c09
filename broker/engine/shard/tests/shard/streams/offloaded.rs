//! Streams whose older entries are only in the bucket.

use super::*;
use crate::{offloading, uploaded};

/// A stream with this many offloaded messages and 20 local ones, each in its own entry, and the bucket's entries.
fn offloaded(count: u64) -> (Node, BTreeMap<u64, Bytes>) {
    let mut node = Node::new(offloading(), small());
    (0..count).for_each(|_| node.publish(1));
    let bucket = node.log.clone();
    node.turns(vec![uploaded(&node.shard)]);
    node.wait(SECOND);
    (0..20).for_each(|_| node.publish(1));
    assert!(bucket.keys().all(|index| !node.log.contains_key(index)));
    (node, bucket)
}

fn answer(node: &mut Node, entries: impl Fn(u64) -> Vec<Bytes>) {
    let reads = node.bucket_reads.split_off(0).into_iter();
    node.turns(reads.map(|read| Input::Read { request: read.request, entries: entries(read.first.0) }).collect());
}

#[test]
fn readers_skip_nothing_although_every_read_fails_first() {
    let (mut node, bucket) = offloaded(100);
    let entry = bucket.values().find(|entry| record::offsets(entry).unwrap().contains(&70)).unwrap();
    let time = record::time(entry).unwrap();
    node.consume(1, ReadFrom::First, 10);
    node.consume(2, ReadFrom::Offset(Offset(33)), 10);
    node.consume(3, ReadFrom::Time(time), 10);
    assert_eq!(node.fetch(Fetch::new(Start::Timestamp(time))), None);
    while !node.bucket_reads.is_empty() {
        answer(&mut node, |_| Vec::new());
        answer(&mut node, |_| vec![Bytes::from_static(b"damaged")]);
        answer(&mut node, |first| vec![bucket[&first].clone()]);
    }
    assert_eq!([1, 2, 3].map(|reader| node.read(reader)), [0, 33, 70].map(|first| Vec::from_iter(first..120)));
    assert_eq!(node.fetched[0].messages[0].offset, Offset(70));
    assert_eq!((node.status().leading, node.status().damage), (true, None));
}

#[test]
fn readers_of_local_entries_continue_while_the_bucket_hangs() {
    // The log's marks are several entries apart, so the search for the first local message begins in the bucket.
    let (mut node, _) = offloaded(4_201);
    (10..20).for_each(|reader| node.consume(reader, ReadFrom::Offset(Offset(reader * 100)), 10));
    node.consume(1, ReadFrom::Offset(Offset(4_201)), 10);
    node.consume(2, ReadFrom::Last, 10);
    let time = node.now.0 / 1_000;
    node.publish(1);
    assert_eq!([node.read(1), node.read(2)], [4_201, 4_220].map(|first| Vec::from_iter(first..4_222)));
    assert_eq!(node.fetch(Fetch::new(Start::Timestamp(time))).unwrap().messages[0].offset, Offset(4_221));
    assert_eq!(node.bucket_reads.len(), 4);

    node.turns((10..20).map(|reader| Input::Local(QUEUE, Local::Cancel(key(reader)))).collect());
    answer(&mut node, |_| Vec::new());
    assert_eq!(node.bucket_reads, []);
}

#[test]
fn compaction_changes_only_archived_entries_and_keeps_them_local() {
    let kind = Kind::Stream(StreamRules { compaction: Some(KeyCompaction::default()), ..StreamRules::default() });
    let archive = Some(warren_queue::ArchiveRules { local_bytes: None, is_indexed: true });
    let mut node =
        Node::new(Rules { kind, archive, ..Rules::default() }, Settings { cleaner_delay: SECOND, ..small() });
    node.publish(100);
    node.wait(5 * SECOND);
    assert_eq!(node.fetch_all(100), Vec::from_iter(0..100));
    node.turns(vec![uploaded(&node.shard)]);
    node.publish(100);
    node.wait(5 * SECOND);
    assert_eq!(node.fetch_all(100), Vec::from_iter(90..200));
}
