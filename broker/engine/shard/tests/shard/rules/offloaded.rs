//! Archived queues: the archiver's view, and backlogs that are only in the bucket.

use warren_message::GroupKey;
use warren_queue::{ArchiveRules, Priorities};
use warren_replication::record::{Entry, Layout};
use warren_shard::message_index::IndexRequest;
use warren_types::{Index, Position};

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
    node.rules.archive = None;
    node.rules.message_ttl = Some(1);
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

fn ranked(priority: u8, group: &'static str) -> Bytes {
    let headers = Some(FieldTable::from([("x-group-id", Value::from(group))]));
    PropertiesBuilder { priority: Some(priority), headers, ..Default::default() }.encode()
}

/// A new leader of a queue with all rules that need metadata. Four messages are offloaded, and `e` is local.
fn ranked_backlog() -> Node {
    let mut node = Node::new(Rules {
        priorities: Priorities::UpTo(9),
        groups: Some(GroupKey::Id.into()),
        message_ttl: Some(60_000),
        max_bytes: Some(1_000),
        ..offloading()
    });
    for (body, priority, group) in [("a", 1, "x"), ("b", 9, "x"), ("c", 5, "y"), ("d", 0, "z")] {
        node.publish(body, &ranked(priority, group));
    }
    node.offload();
    node.publish("e", &ranked(9, "y"));
    node.elect();
    node
}

fn purged(node: &mut Node) -> Option<u64> {
    let replies = node.request(Local::Purge { connection: 1, channel: 1, request: 1 });
    replies.iter().find_map(|reply| if let ToChannel::Purged { messages, .. } = reply { Some(*messages) } else { None })
}

#[test]
fn a_new_leader_takes_priorities_and_groups_from_the_message_index() {
    let mut node = ranked_backlog();
    assert_eq!(node.status().ready, 5);
    while node.status().state.0 != "running" {
        assert!(matches!(node.bucket_reads[..], [ReadRequest { index: Some(_), .. }]));
        node.reads.append(&mut node.bucket_reads);
        node.run_until_idle();
    }
    node.consume();
    node.serve_bucket_reads();
    assert_eq!(received(&node.replies), "cad");
}

#[test]
fn only_deliveries_wait_for_the_message_index() {
    let mut node = ranked_backlog();
    node.fail_bucket_reads(&[]);
    node.consume();
    assert!(matches!(node.publish("f", &ranked(3, "w"))[..], [ToChannel::Confirmed { .. }]));
    assert_eq!(node.ready(), 6);
    assert!(node.status().state.1.contains("bucket"));
    node.serve_bucket_reads();
    assert_eq!(received(&node.replies), "cfad");
    assert_eq!(node.shard.check_invariants(), Ok(()));
}

#[test]
fn a_slow_bucket_does_not_delay_a_purge() {
    let mut node = ranked_backlog();
    for _ in 0..2 {
        node.reads.append(&mut node.bucket_reads);
        node.pass(2_500);
    }
    assert_eq!(purged(&mut node), Some(5));
    node.consume();
    assert_eq!(received(&node.publish("f", &ranked(0, "x"))), "f");
}

#[test]
fn a_count_or_a_purge_needs_no_answer_of_the_bucket() {
    let mut node = ranked_backlog();
    assert_eq!(node.ready(), 5);
    node.consume();
    node.serve_bucket_reads();
    assert_eq!(received(&node.replies), "cad");
    assert_eq!(purged(&mut ranked_backlog()), Some(5));
}

#[test]
fn a_publish_under_a_byte_limit_needs_no_answer_of_the_bucket() {
    let mut node = Node::new(Rules { max_bytes: Some(5), overflow: Overflow::RejectPublish, ..offloading() });
    node.publish_all(&["a", "b"]);
    node.offload();
    node.elect();
    assert!(matches!(node.publish("c", &plain())[..], [ToChannel::Confirmed { .. }]));
    node.consume();
    node.serve_bucket_reads();
    assert_eq!(received(&node.replies), "abc");
}

#[test]
fn a_purge_after_a_new_rule_needs_no_answer_of_the_bucket() {
    let mut node = Node::new(offloading());
    node.publish_all(&["a", "b"]);
    node.offload();
    node.rules.message_ttl = Some(60_000);
    node.catalog();
    assert_eq!(purged(&mut node), Some(2));
}

#[test]
fn a_rule_that_is_added_during_an_outage_applies_when_the_bucket_is_back() {
    let mut node = Node::dead_lettering(offloading());
    node.publish_all(&["a", "b"]);
    node.offload();
    node.rules.message_ttl = Some(500);
    node.catalog();
    node.publish_all(&["c"]);
    assert_eq!(node.ready(), 3);
    node.fail_bucket_reads(&[]);
    node.pass(1_000);
    assert_eq!(node.ready(), 3);
    node.serve_bucket_reads();
    assert_eq!(node.moved(), moves(Reason::Expired, &["a", "b", "c"]));
}

#[test]
fn a_message_with_a_notification_stays_local_and_is_notified_of_a_purge_without_the_bucket() {
    let mut node = Node::new(offloading());
    node.publish("a", &expiring("60000"));
    node.offload();
    node.publish("b", &watched(None));
    node.offload();
    assert!(node.status().archive.unwrap().is_pinned);
    node.elect();
    node.fail_bucket_reads(&[]);
    assert_eq!(purged(&mut node), Some(2));
    assert_eq!(node.moved(), moves(Reason::Purged, &["b"]));
}

#[test]
fn special_messages_stay_local_until_the_upgrade() {
    let archive = Some(ArchiveRules { local_bytes: Some(0), is_indexed: false });
    let mut node = Node::new(Rules { archive, ..Rules::default() });
    node.publish("a", &priority(5));
    node.turn([uploaded(&node.shard)]);
    node.pass(100);
    let status = node.status().archive.unwrap();
    assert!(status.is_pinned && status.offloaded_bytes == 0);
    assert_eq!(node.shard.archive_index(QUEUE), None);
    node.rules = offloading();
    node.catalog();
    assert!(node.shard.archive_progress(QUEUE).unwrap().can_offload);
}

#[test]
fn the_encoding_of_a_message_index_never_changes() {
    let message = Message::bare(Bytes::new(), Bytes::new(), ranked(6, "g"), "body".into());
    let weight = message.weight() as u8;
    let position = Position { epoch: Epoch(2), index: Index(3) };
    let mut builder = IndexBuilder::new(&IndexRequest::default(), &crate::codec::TestCodec);
    builder.push(&Entry::encode(Layout::Table, position, Offset(7), 9, &[], &[message])).unwrap();
    let index = builder.finish();
    assert_eq!(index[..], [1, 0, 2, 3, 9, 7, 8, 0, 1, 0, weight, 4, 6, 0, 0, 0, 0, 1, 0, 1, b'g']);
    let found = |key, index: &[u8]| IndexRequest { group_key: Some(key) }.position(index, Index(3));
    assert_eq!(found(GroupKey::Id, &index), Some(position));
    assert_eq!(found(GroupKey::RoutingKey, &index), None);
    assert!((0..index.len()).all(|end| found(GroupKey::Id, &index[..end]).is_none()));
}
