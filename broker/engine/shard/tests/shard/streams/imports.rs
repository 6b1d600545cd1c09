//! Conditional appends of another system's log.

use warren_message::Envelope;
use warren_queue::{FORMAT_4, RetentionMode, StreamRules};
use warren_queue_messages::{Import, NamedRequest};

use super::*;

/// The timestamp of the message at offset 0, in milliseconds. Each later offset adds a second.
const EPOCH: u64 = 600_000;

fn node(rules: Rules) -> Node {
    Node::new(Rules { cluster_version: FORMAT_4, ..rules }, crate::settings())
}

fn part((expected, first, end): (u64, u64, u64), offsets: impl IntoIterator<Item = u64>) -> Import {
    let message = |offset| {
        let envelope = Envelope { max_timestamp: Some(EPOCH + offset * 1_000 - 1), ..Envelope::default() }.encode();
        (Offset(offset), Message { envelope, body: body(offset), ..Message::default() })
    };
    let messages = offsets.into_iter().map(message).collect();
    Import { source: "old".into(), expected: Offset(expected), first: Offset(first), end: Offset(end), messages }
}

impl Node {
    /// The stream's first offset and its end, or `None` after a conflict.
    fn import(&mut self, import: Import) -> Option<(u64, u64)> {
        let named = Box::new(NamedRequest::Import(Box::new(import)));
        self.turns(vec![Input::Local(QUEUE, Local::Named { connection: 1, channel: 1, request: 1, named })]);
        match self.answers.pop().unwrap() {
            NamedAnswer::Bounds(bounds) => Some((bounds.first.0, bounds.end.0)),
            other => {
                assert_eq!(other, NamedAnswer::Conflict);
                None
            }
        }
    }
}

#[test]
fn an_import_keeps_the_start_the_gaps_and_the_end_across_a_failover() {
    let mut node = node(Rules::default());
    assert_eq!(node.import(part((0, 0, 0), [])), Some((0, 0)));
    assert_eq!(node.import(part((0, 10, 20), [12, 13, 17])), Some((10, 20)));
    let elected = node.elected(2);
    node.turns(vec![elected]);
    assert_eq!(node.import(part((20, 13, 25), [21])), Some((13, 25)));
    assert_eq!(node.fetch_all(1 << 20), [13, 17, 21]);
    let newest = node.fetch(Fetch::new(Start::Timestamp(EPOCH + 21_000 - 1))).unwrap();
    assert_eq!((newest.messages[0].offset.0, newest.bounds.max_timestamp), (21, EPOCH + 21_000 - 1));
}

#[test]
fn an_empty_log_keeps_its_offsets() {
    let mut node = node(Rules::default());
    let far = 1 << 40;
    assert_eq!(node.import(part((0, far, far), [])), Some((far, far)));
    assert_eq!(node.import(part((far, 2 * far, 2 * far + 5), [])), Some((2 * far, 2 * far + 5)));
    assert!(node.fetch_all(1 << 20).is_empty());
}

#[test]
fn a_repeated_early_or_invalid_import_changes_nothing() {
    let mut node = node(Rules::default());
    let too_wide = part((2, 0, 3 + Import::MAX_OFFSETS), []);
    let first = part((0, 0, 2), [0, 1]);
    for import in
        [first.clone(), first, part((0, 1, 3), [1, 2]), part((3, 1, 4), [3]), part((2, 0, 4), [3, 2]), too_wide]
    {
        assert_eq!(node.import(import), Some((0, 2)));
    }
    assert_eq!(node.fetch_all(1 << 20), [0, 1]);
}

#[test]
fn a_stream_with_other_messages_refuses_imports() {
    let mut used = node(Rules::default());
    used.publish(1);
    assert_eq!([used.import(part((0, 0, 0), [])), used.import(part((1, 1, 2), [1]))], [None; 2]);
    assert_eq!(used.fetch_all(1 << 20), [0]);

    let mut copy = node(Rules::default());
    assert_eq!(copy.import(part((0, 0, 1), [0])), Some((0, 1)));
    assert_eq!(copy.import(Import { source: "other".into(), ..part((1, 1, 2), [1]) }), None);
    copy.publish(1);
    assert_eq!(copy.import(part((2, 2, 3), [2])), None);
    assert_eq!(copy.fetch_all(1 << 20), [0, 1]);
}

#[test]
fn imported_messages_age_from_their_timestamps_and_may_exceed_the_size_limit() {
    let mut node = node(Rules { kind: Kind::stream(Some(500_000)), max_bytes: Some(1_000), ..Rules::default() });
    node.import(part((0, 0, 100), 0..100));
    node.wait(3 * SECOND);
    assert_eq!(node.status().ready, 100);
    node.wait(147 * SECOND);
    assert!((48..=52).contains(&node.status().ready));
}

#[test]
fn empty_offsets_at_the_start_of_a_topic_expire_only_with_a_message() {
    let mut node = node(Rules {
        kind: Kind::Stream(StreamRules { max_age: Some(500_000), retention: RetentionMode::Kafka, compaction: None }),
        ..Rules::default()
    });
    node.import(part((0, 0, 100), [10, 99]));
    node.wait(60 * SECOND);
    assert_eq!(node.import(part((0, 0, 0), [])), Some((0, 100)));
    node.wait(70 * SECOND);
    assert_eq!(node.import(part((0, 0, 0), [])), Some((99, 100)));
}
