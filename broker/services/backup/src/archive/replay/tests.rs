use serde_json::json;
use warren_bucket::ObjectBuilder;
use warren_message::Message;
use warren_replication::archive::WriterId;
use warren_replication::message::SettleReason;
use warren_replication::record::Layout;
use warren_replication::types::{Boot, Epoch, Incarnation, NodeId, Offset, Position, Process, Session, SessionKind};

use super::*;
use crate::archive::manifest::Kind;
use Step::{Ack, Copied, Publish};

const QUEUE: QueueId = QueueId(7);
const WRITER: WriterId = WriterId { cluster: 1, nonce: 2 };
const PROCESS: Process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };

#[derive(Clone, Copy)]
enum Step {
    Publish,
    Copied,
    Ack(u64),
}

/// Entries with their timestamps in seconds.
type Log<'a> = &'a [(u64, Step)];

fn encode(log: Log<'_>) -> Vec<Bytes> {
    let mut entries = Vec::new();
    let mut offset = 0;
    for (&(seconds, step), index) in log.iter().zip(1..) {
        let publish = |kind| {
            let session = Session { kind, ..Session::new(PROCESS, index, 1, 0) };
            (Record::Publish { session, floor: 1, runs: vec![(1, 1)] }, vec![Message::default()])
        };
        let (record, messages) = match step {
            Publish => publish(SessionKind::Client),
            Copied => publish(SessionKind::Restore),
            Ack(acked) => (Record::Settle { reason: SettleReason::Acked, ranges: vec![(acked, acked)] }, Vec::new()),
        };
        let position = Position { epoch: Epoch(1), index: Index(index) };
        entries.push(Entry::encode(Layout::Block, position, Offset(offset), seconds * 1_000, &[record], &messages));
        offset += messages.len() as u64;
    }
    entries
}

/// Restores a log from objects of `per_object` entries each. Times are in seconds.
async fn restore(log: Log<'_>, per_object: usize, time: u64, repeated_until: u64) -> Past {
    let bucket = Bucket::in_memory();
    let mut head = Head::default();
    for entries in encode(log).chunks(per_object) {
        let mut builder = ObjectBuilder::new(QUEUE, WRITER, head.end.next());
        entries.iter().for_each(|entry| builder.push_verified(entry).unwrap());
        head.end = builder.next_index().before();
        bucket.put_entries(builder.finish().unwrap()).await.unwrap();
    }
    head.runs = vec![Run { writer: WRITER, first: Index(1), last: head.end }];
    let request = json!({
        "cluster": 1, "queue": QUEUE, "kind": Kind::Stream,
        "time": time * 1_000, "complete_at": time * 1_000, "repeated_until": repeated_until * 1_000,
    });
    replay(&bucket, &serde_json::from_value(request).unwrap(), &head).await.unwrap()
}

async fn assert_restores(log: Log<'_>, time: u64, offsets: &[u64]) {
    for per_object in 1..=log.len() {
        let past = restore(log, per_object, time, 0).await;
        let live: Vec<u64> = past.replay.state().live().iter_from(0).flatten().collect();
        assert_eq!((&*live, past.ends_at), (offsets, None), "at {time} s, with {per_object} entries per object");
    }
}

#[tokio::test]
async fn a_restore_continues_after_postdated_entries() {
    let log = [
        (10, Publish),
        (15, Publish),
        (110, Publish),
        (111, Ack(0)),
        (120, Publish),
        (31, Publish),
        (40, Ack(1)),
        (50, Publish),
        (108, Ack(2)),
        (130, Publish),
    ];
    assert_restores(&log, 12, &[0]).await;
    assert_restores(&log, 42, &[1, 2, 3, 4]).await;
    assert_restores(&log, 50, &[2, 3, 4, 5]).await;
    assert_restores(&log, 115, &[3, 4, 5]).await;
    // The postdated entries are now within the margin.
    assert_restores(&log, 121, &[3, 4, 5]).await;
}

#[tokio::test]
async fn postdated_entries_that_may_precede_the_time_only_add_messages() {
    assert_restores(&[(10, Publish), (110, Publish), (111, Ack(0)), (60, Publish)], 50, &[0, 1]).await;
    let tomorrow = warren_membership::clock::wall() / 1_000 + 86_400;
    assert_restores(&[(10, Publish), (tomorrow, Publish), (tomorrow, Ack(0))], 50, &[0, 1]).await;
}

#[tokio::test]
async fn a_cut_at_an_entry_that_may_be_postdated_is_reported() {
    let idle = [(10, Publish), (110, Publish)];
    assert_eq!(restore(&idle, 1, 50, 120).await.ends_at, Some(10_000));
    assert_eq!(restore(&idle, 1, 50, 100).await.ends_at, None);
    let corrected = [(10, Publish), (110, Publish), (40, Publish), (60, Publish)];
    assert_eq!(restore(&corrected, 1, 50, 120).await.ends_at, None);
}

#[tokio::test]
async fn the_original_time_of_a_copy_is_no_clock_error() {
    assert_restores(&[(10, Copied), (48, Ack(0)), (11, Copied), (70, Ack(1)), (12, Copied)], 50, &[0, 1]).await;
}

#[test]
fn a_clock_error_before_the_checkpoint_does_not_advance_its_time() {
    let mut replay = Replay::default();
    replay.apply(&Entry::decode(&encode(&[(86_400, Publish)])[0]).unwrap());
    let (at, needed) = Default::default();
    assert_eq!(Past::of_checkpoint(replay, ArchivedCheckpoint { at, time: 10_000, needed }).time, 10_000);
}
