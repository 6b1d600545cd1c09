//! Archived queues: the archiver's view, and backlogs that are only in the bucket.

use super::*;
use crate::{offloading, uploaded};

impl Node {
    /// A new leader, which has none of its three messages in memory.
    fn inheriting() -> Self {
        let mut node = Self::new(offloading());
        node.publish_all(&["a", "b", "c"]);
        node.elect();
        node
    }

    fn offload(&mut self) {
        self.turn([uploaded(&self.shard)]);
        self.pass(100);
        assert!(self.status().archive.unwrap().offloaded_bytes > 0);
    }

    fn fail(&mut self, reads: Vec<ReadRequest>, entries: &[Bytes]) {
        assert_ne!(reads, []);
        self.turn(reads.into_iter().map(|read| Input::Read { request: read.request, entries: entries.to_vec() }));
        self.run_until_idle();
    }

    fn fail_bucket_reads(&mut self, entries: &[Bytes]) {
        let reads = self.bucket_reads.split_off(0);
        self.fail(reads, entries);
    }

    fn serve_bucket_reads(&mut self) {
        while !self.bucket_reads.is_empty() {
            self.reads.append(&mut self.bucket_reads);
            self.run_until_idle();
        }
    }
}

/// The bodies that consumers have received.
fn received(replies: &[ToChannel]) -> String {
    let bodies = replies.iter().filter_map(|reply| match reply {
        ToChannel::Deliver { message, .. } => Some(body_text(message)),
        _ => None,
    });
    bodies.collect()
}

#[test]
fn a_new_leader_confirms_without_the_bucket_and_delivers_in_order_once_it_answers() {
    let mut node = Node::inheriting();
    node.offload();
    node.elect();
    node.consume();
    assert!(matches!(node.publish("d", &plain())[..], [ToChannel::Confirmed { .. }]));
    node.fail_bucket_reads(&[]);
    node.fail_bucket_reads(&[Bytes::new()]);
    assert_eq!(received(&node.replies), "");
    node.serve_bucket_reads();
    assert_eq!((received(&node.replies), node.requests), ("abcd".to_owned(), vec![]));
}

#[test]
fn a_local_read_that_an_offload_overtakes_is_repeated_in_the_bucket() {
    let mut node = Node::inheriting();
    let spec = ConsumerSpec::new(node.key());
    node.turn([Input::Local(QUEUE, Local::Consume { spec: Box::new(spec), cancel_on_failover: false })]);
    node.turn([Input::Persisted(node.ticket)]);
    let overtaken = node.reads.split_off(0);
    node.offload();
    node.fail(overtaken, &[Bytes::new()]);
    assert_eq!(received(&node.replies), "");
    node.serve_bucket_reads();
    assert_eq!((received(&node.replies), node.requests), ("abc".to_owned(), vec![]));
}

#[test]
fn a_purge_or_a_cancel_ends_the_retries() {
    let mut node = Node::inheriting();
    node.offload();
    let consumer = node.consume();
    node.request(Local::Cancel(consumer));
    node.fail_bucket_reads(&[]);
    assert_eq!(node.bucket_reads, []);

    node.consume();
    node.request(Local::Purge { connection: 1, channel: 1, request: 1 });
    assert_eq!(received(&node.publish("d", &plain())), "d");
    node.fail_bucket_reads(&[]);
    node.pass(2_000);
    assert_eq!(node.bucket_reads, []);
}

#[test]
fn messages_are_examined_and_dead_lettered_from_the_bucket_after_a_change_of_policy() {
    let mut node = Node::dead_lettering(offloading());
    node.publish_all(&["a", "b"]);
    node.offload();
    (node.rules.archive, node.rules.message_ttl) = (None, Some(1));
    node.elect();
    while !node.bucket_reads.is_empty() {
        node.fail_bucket_reads(&[]);
        node.reads.append(&mut node.bucket_reads);
        node.pass(50);
    }
    assert_eq!(node.moved(), ["a", "b"].map(|body| (Reason::Expired, body.to_owned())));
}

#[test]
fn the_archiver_learns_of_changes_without_waking_idle_queues() {
    let mut node = Node::new(Rules::default());
    node.publish_all(&["a"]);
    assert_eq!((node.shard.take_archive_changes(), node.status().archive), (vec![], None));
    node.rules = offloading();
    node.catalog();
    let outdated = uploaded(&node.shard);
    node.elect();
    node.turn([outdated]);
    node.pass(5_000);
    assert_eq!(node.shard.take_archive_changes(), [QUEUE]);
    let progress = node.shard.archive_progress(QUEUE).unwrap();
    assert_eq!((progress.has_unarchived_changes, progress.archive, node.shard.asleep()), (true, None, 1));
    node.pass(5_000);
    assert_eq!(node.shard.take_archive_changes(), []);
    node.turn([Input::Deleted(QUEUE)]);
    assert_eq!((node.shard.take_archive_changes(), node.shard.archive_progress(QUEUE)), (vec![QUEUE], None));
}
