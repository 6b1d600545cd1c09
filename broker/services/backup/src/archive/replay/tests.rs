use serde_json::json;
use warren_bucket::ObjectBuilder;
use warren_message::Message;
use warren_replication::archive::WriterId;
use warren_replication::message::SettleReason;
use warren_replication::record::{Edit, Layout};
use warren_types::{Boot, Epoch, Incarnation, NodeId, Offset, Position, Process, Session, SessionKind};

use super::*;
use crate::archive::branches::{self, Branches, Cause, Gap};
use crate::archive::manifest::Kind;
use crate::archive::timeline::ClockErrors;
use Step::{Ack, Copied, Elected, Merged, Publish, Removed, Restarted};

const QUEUE: QueueId = QueueId(7);
const PROCESS: Process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };

#[derive(Clone, Copy)]
enum Step {
    Publish,
    Copied,
    Ack(u64),
    /// The start of this epoch after an unclean election.
    Elected(u64),
    /// The start of this epoch without that mark.
    Restarted(u64),
    /// The placeholder of an entry that was merged while archiving was off, with the second of the run's first change.
    Merged(Option<u64>),
    /// A publish whose message key compaction removed before the upload.
    Removed,
}

/// Entries with their timestamps in seconds.
type Log<'a> = &'a [(u64, Step)];

fn ms(millis: u64) -> WallTime {
    WallTime::from_millis(millis)
}

fn encode(log: Log<'_>) -> Vec<Bytes> {
    let mut entries = Vec::new();
    let mut offset = 0;
    let mut epoch = Epoch(1);
    for (&(seconds, step), index) in log.iter().zip(1..) {
        let publish = |kind| {
            let session = Session { kind, ..Session::new(PROCESS, index, 1, 0) };
            (Record::Publish { session, floor: 1, runs: vec![(1, 1)] }, vec![Message::default()])
        };
        let (record, messages) = match step {
            Publish | Removed => publish(SessionKind::Client),
            Copied => publish(SessionKind::Restore),
            Elected(next) | Restarted(next) => {
                epoch = Epoch(next);
                (Record::EpochStart { leader: PROCESS, unclean: matches!(step, Elected(_)) }, Vec::new())
            }
            Merged(changed_at) => {
                let changed_at = changed_at.map(|seconds| seconds * 1_000);
                (Record::Merged { first: Index(index), max_timestamp: 0, changed_at }, Vec::new())
            }
            Ack(acked) => (Record::Settle { reason: SettleReason::Acked, ranges: vec![(acked, acked)] }, Vec::new()),
        };
        let position = Position { epoch, index: Index(index) };
        let entry = Entry::encode(Layout::Block, position, Offset(offset), seconds * 1_000, &[record], &messages);
        let edit = if matches!(step, Removed) { Edit::Remove } else { Edit::Keep };
        entries.push(record::edit(&entry, |_, _| edit.clone()).unwrap().unwrap_or(entry));
        offset += messages.len() as u64;
    }
    entries
}

/// Uploads a log in objects of `per_object` entries each, as the leader of this epoch.
async fn upload(bucket: &Bucket, epoch: u64, log: Log<'_>, per_object: usize) -> Head {
    let writer = WriterId { cluster: 1, nonce: epoch };
    let at = Position { epoch: Epoch(epoch), index: Index(1) };
    let checkpoint = Some(ArchivedCheckpoint { at, time: 0, needed: at.index });
    let mut head = Head { epoch: at.epoch, checkpoint, ..Head::default() };
    for entries in encode(log).chunks(per_object) {
        let mut builder = ObjectBuilder::new(QUEUE, writer, head.end.next());
        entries.iter().for_each(|entry| builder.push_verified(entry).unwrap());
        head.end = builder.next_index().before();
        bucket.put_entries(builder.finish().unwrap()).await.unwrap();
    }
    head.runs = vec![Run { writer, first: Index(1), last: head.end }];
    head
}

/// The live offsets, and the gap.
type Restored = (Vec<u64>, Option<Gap>);

async fn restore_heads(bucket: &Bucket, heads: &[Head], seconds: u64, clock: ClockErrors) -> Restored {
    let time = ms(seconds * 1_000);
    let request = json!({
        "cluster": 1, "queue": QUEUE, "kind": Kind::Stream, "head": heads[0], "branches": Branches::at(time, heads),
        "time": time, "complete_at": time, "clock": clock,
    });
    let (past, gap) = branches::restore(bucket, &serde_json::from_value(request).unwrap()).await.unwrap();
    assert_eq!(past.damage, None);
    (past.replay.state().live().iter_from(0).flatten().collect(), gap)
}

async fn restore(log: Log<'_>, per_object: usize, seconds: u64, clock: ClockErrors) -> Restored {
    let bucket = Bucket::in_memory();
    restore_heads(&bucket, &[upload(&bucket, 1, log, per_object).await], seconds, clock).await
}

async fn assert_restores(log: Log<'_>, time: u64, offsets: &[u64]) {
    for per_object in 1..=log.len() {
        let restored = restore(log, per_object, time, ClockErrors::default()).await;
        assert_eq!(restored, (offsets.to_vec(), None), "at {time} s, with {per_object} entries per object");
    }
}

#[tokio::test]
async fn each_time_is_restored_from_the_branch_that_was_current() {
    for start in [Elected, Restarted] {
        let bucket = Bucket::in_memory();
        // The second branch starts empty, and the third one returns to a part of the first.
        let first = upload(&bucket, 1, &[(10, Publish), (20, Publish), (30, Publish)], 2).await;
        let second = upload(&bucket, 2, &[(60, start(2)), (70, Publish)], 2).await;
        let third = upload(&bucket, 3, &[(10, Publish), (20, Publish), (100, start(3)), (101, Ack(0))], 2).await;
        let heads =
            [third, Head { lacks_after: Some(ms(80_000)), ..second }, Head { lacks_after: Some(ms(40_000)), ..first }];
        let at = async |seconds| restore_heads(&bucket, &heads, seconds, ClockErrors::default()).await;
        let gap = |from| Some(Gap { from, cause: Cause::Discarded });
        assert_eq!(at(15).await, (vec![0], None));
        assert_eq!(at(25).await, (vec![0, 1], None));
        assert_eq!(at(40).await, (vec![0, 1, 2], None));
        assert_eq!(at(50).await, (vec![0, 1, 2], gap(ms(40_000))));
        assert_eq!(at(65).await, (vec![], None));
        assert_eq!(at(90).await, (vec![0], gap(ms(80_000))));
        assert_eq!(at(110).await, (vec![1], None));
    }
}

#[tokio::test]
async fn a_replay_that_no_checkpoint_takes_past_a_merged_entry_keeps_the_earlier_messages() {
    let log = [(10, Publish), (20, Publish), (60, Merged(Some(40))), (70, Publish)];
    assert_restores(&log, 15, &[0]).await;
    assert_restores(&log, 30, &[0, 1]).await;
    let gap = Some(Gap { from: ms(20_000), cause: Cause::NotUploaded });
    for seconds in [50, 90] {
        assert_eq!(restore(&log, 2, seconds, ClockErrors::default()).await, (vec![0, 1], gap));
    }
}

#[tokio::test]
async fn the_head_from_before_a_gap_shows_how_long_the_queue_was_idle() {
    let bucket = Bucket::in_memory();
    let whole = upload(&bucket, 1, &[(10, Publish), (50, Publish), (60, Publish)], 1).await;
    let run = |index| Run { first: Index(index), last: Index(index), ..whole.runs[0] };
    let before = Head { runs: vec![run(1)], end: Index(1), lacks_after: Some(ms(40_000)), ..whole.clone() };
    let heads = [Head { runs: vec![run(1), run(3)], ..whole.clone() }, before];
    let at = async |seconds| restore_heads(&bucket, &heads, seconds, ClockErrors::default()).await;
    assert_eq!(at(30).await, (vec![0], None));
    assert_eq!(at(45).await, (vec![0], Some(Gap { from: ms(10_000), cause: Cause::NotUploaded })));
}

#[tokio::test]
async fn a_merged_run_without_changes_is_no_gap() {
    let log = [(10, Publish), (60, Merged(None)), (70, Publish)];
    assert_restores(&log, 30, &[0]).await;
    assert_restores(&log, 90, &[0, 1]).await;
}

#[tokio::test]
async fn a_time_before_a_stream_was_uploaded_again_is_restored_from_the_earlier_upload() {
    let bucket = Bucket::in_memory();
    let earlier = upload(&bucket, 1, &[(10, Publish), (20, Publish), (30, Publish)], 2).await;
    let earlier = Head { lacks_after: Some(ms(40_000)), ..earlier };
    let again = upload(&bucket, 2, &[(10, Publish), (20, Removed), (30, Publish), (60, Publish)], 2).await;
    let heads = [Head { epoch: earlier.epoch, ..again }, earlier];
    let at = async |heads, seconds| restore_heads(&bucket, heads, seconds, ClockErrors::default()).await;
    assert_eq!(at(&heads, 25).await, (vec![0, 1], None));
    assert_eq!(at(&heads, 35).await, (vec![0, 1, 2], None));
    assert_eq!(at(&heads, 50).await.1.unwrap().from, ms(40_000));
    // The later upload alone lacks a record that was current at that time.
    assert_eq!(at(&heads[..1], 35).await, (vec![0], Some(Gap { from: ms(10_000), cause: Cause::NotUploaded })));
}

#[tokio::test]
async fn a_backdated_settle_does_not_apply_to_an_earlier_time() {
    let clock = || ClockErrors { backdated: vec![ms(20_000)..=ms(30_000)], ..ClockErrors::default() };
    assert_eq!(restore(&[(80, Publish), (25, Ack(0)), (120, Publish)], 1, 90, clock()).await, (vec![0], None));
    let (_, gap) = restore(&[(10, Publish), (25, Ack(0))], 1, 90, clock()).await;
    assert_eq!(gap.unwrap().cause, Cause::Clock);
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
async fn a_postdated_settle_applies_if_its_error_ended_before_the_margin() {
    let clock = |at| ClockErrors {
        postdated: vec![ms(100_000)..=ms(120_000)],
        corrected_at: Some(at),
        ..ClockErrors::default()
    };
    let log = [(10, Publish), (110, Ack(0)), (48, Publish)];
    assert_eq!(restore(&log, 1, 50, clock(ms(40_000))).await, (vec![1], None));
    assert_eq!(restore(&log, 1, 50, clock(ms(47_000))).await, (vec![0, 1], None));
}

#[tokio::test]
async fn entries_of_a_later_error_add_no_messages() {
    let clock = ClockErrors { later: vec![ms(100_000)..=ms(120_000)], ..ClockErrors::default() };
    assert_eq!(restore(&[(10, Publish), (110, Publish), (60, Publish)], 1, 50, clock).await, (vec![0], None));
}

#[tokio::test]
async fn a_cut_at_an_entry_that_may_be_postdated_is_reported() {
    let until = |end| ClockErrors { postdated: vec![ms(0)..=end], ..ClockErrors::default() };
    let idle = [(10, Publish), (110, Publish)];
    assert_eq!(restore(&idle, 1, 50, until(ms(120_000))).await.1, Some(Gap { from: ms(10_000), cause: Cause::Clock }));
    assert_eq!(restore(&idle, 1, 50, until(ms(100_000))).await.1, None);
    let corrected = [(10, Publish), (110, Publish), (40, Publish), (60, Publish)];
    assert_eq!(restore(&corrected, 1, 50, until(ms(120_000))).await.1, None);
}

#[tokio::test]
async fn a_timestamp_that_only_the_corrected_clock_has_shown_ends_the_error() {
    let clock = || ClockErrors {
        postdated: vec![ms(100_000)..=ms(120_000)],
        corrected_above: Some(ms(35_000)),
        ..ClockErrors::default()
    };
    // The log's highest timestamp is from an older error.
    let log = |last| [(90_000, Publish), (10, Publish), (last, Publish), (110, Publish)];
    assert_eq!(restore(&log(40), 1, 50, clock()).await, (vec![0, 1, 2], None));
    assert_eq!(restore(&log(30), 1, 50, clock()).await.1, Some(Gap { from: ms(30_000), cause: Cause::Clock }));
}

#[tokio::test]
async fn the_original_time_of_a_copy_is_no_clock_error() {
    assert_restores(&[(10, Copied), (48, Ack(0)), (11, Copied), (70, Ack(1)), (12, Copied)], 50, &[0, 1]).await;
}

#[test]
fn a_clock_error_before_the_checkpoint_does_not_advance_its_time() {
    let mut replay = Replay::default();
    replay.apply(&Entry::decode(&encode(&[(86_400, Publish)])[0]).unwrap());
    let at = Position::default();
    let needed = Index::default();
    assert_eq!(Past::of_checkpoint(replay, ArchivedCheckpoint { at, time: 10_000, needed }).time, ms(10_000));
}
