use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};
use warren_kafka::ErrorCode;
use warren_types::QueueId;

use super::cluster::{Node, STREAMS, TABLE, start};
use super::failover::join;
use super::{caller, committed, seeds};
use crate::ports::Position;
use crate::{CommitQueue, Committed, Coordinator};

const UP: QueueId = STREAMS[0];
const DOWN: QueueId = STREAMS[1];

async fn commit(at: &Coordinator, stream: QueueId, offset: i64) -> Result<(), ErrorCode> {
    at.group("/", "g").commit_offsets(caller("", -1), vec![(stream, committed(offset))]).await?[0]
}

async fn fetch(at: &Coordinator, stream: QueueId) -> Result<Option<i64>, ErrorCode> {
    let mut found = at.group("/", "g").fetch_offsets(Some(&BTreeSet::from([stream]))).await?;
    Ok(found.remove(&stream).transpose()?.map(|it| it.offset))
}

fn in_stream(node: &Node, stream: QueueId) -> Option<u64> {
    node.with(stream, |stream| stream.positions.get(&b"g"[..]).map(|it| it.offset))
}

fn store(node: &Node, stream: QueueId, offset: u64) {
    node.with(stream, |stream| stream.positions.insert("g".into(), Position { offset, ..Position::default() }));
}

#[tokio::test(start_paused = true)]
async fn a_stream_without_a_leader_delays_nothing_and_gets_its_offset_from_the_next_coordinator() {
    let (node, [first, second]) = start(0);
    assert_eq!(fetch(&first, DOWN).await, Ok(None));
    node.world.lock().down.insert(DOWN);
    let started = Instant::now();
    let group = first.group("/", "g");
    assert_eq!(fetch(&first, DOWN).await, Ok(None));
    let results = group.commit_offsets(caller("", -1), vec![(DOWN, committed(3)), (UP, committed(4))]).await;
    assert_eq!(results, Ok(vec![Ok(()), Ok(())]));
    assert_eq!((fetch(&second, DOWN).await, in_stream(&node, UP)), (Ok(Some(3)), Some(4)));
    assert!(started.elapsed() < Duration::from_millis(500));

    // Only the table survives.
    let (next, _) = start(1);
    next.with(TABLE, |table| table.positions = node.with(TABLE, |table| table.positions.clone()));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(in_stream(&next, DOWN), Some(3));

    assert_eq!(group.delete(&STREAMS).await, Ok(false));
    assert_eq!(first.names_with_offsets("/").await.unwrap().len(), 0);
    node.world.lock().down.clear();
    sleep(Duration::from_secs(2)).await;
    assert_eq!((STREAMS.map(|it| in_stream(&node, it)), node.with(TABLE, |table| table.entries())), ([None; 2], 0));
}

#[tokio::test(start_paused = true)]
async fn offsets_from_before_the_index_are_found_or_reported_as_unavailable() {
    let (node, [coordinator, _]) = start(0);
    node.world.lock().supports_index = false;
    STREAMS.into_iter().for_each(|stream| store(&node, stream, 7));
    assert_eq!(commit(&coordinator, UP, -2).await, Err(ErrorCode::OFFSET_OUT_OF_RANGE));
    assert_eq!((commit(&coordinator, UP, 8).await, node.with(TABLE, |table| table.positions.len())), (Ok(()), 0));
    node.world.lock().down.insert(DOWN);
    node.world.lock().supports_index = true;
    assert_eq!(fetch(&coordinator, UP).await, Ok(Some(8)));
    assert_eq!(fetch(&coordinator, DOWN).await, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    node.world.lock().down.clear();
    assert_eq!(fetch(&coordinator, DOWN).await, Ok(Some(7)));
    sleep(Duration::from_secs(5)).await;

    node.world.lock().down.extend(STREAMS);
    let requests = node.world.lock().stream_requests;
    assert_eq!(coordinator.group("/", "g").fetch_offsets(None).await.unwrap()[&DOWN], Ok(committed(7)));
    assert_eq!(coordinator.names_with_offsets("/").await.unwrap()["g"], STREAMS);
    assert_eq!(node.world.lock().stream_requests, requests);
}

#[tokio::test(start_paused = true)]
async fn offsets_beyond_a_full_index_are_kept_in_their_streams() {
    let (node, [coordinator, _]) = start(0);
    node.world.lock().max_entries = 1;
    assert_eq!(fetch(&coordinator, UP).await, Ok(None));
    for (stream, offset) in [(UP, 1), (DOWN, 2), (DOWN, 3)] {
        assert_eq!(commit(&coordinator, stream, offset).await, Ok(()));
        sleep(Duration::from_secs(5)).await;
        assert_eq!(fetch(&coordinator, stream).await, Ok(Some(offset)));
    }
    node.world.lock().streams.remove(&UP);
    sleep(Duration::from_secs(700)).await;
    node.world.lock().down.insert(DOWN);
    assert_eq!(fetch(&coordinator, DOWN).await, Ok(Some(3)), "the deleted stream has made room");
}

#[tokio::test(start_paused = true)]
async fn negative_offsets_and_leader_epochs_are_returned() {
    let (node, [coordinator, _]) = start(0);
    let group = coordinator.group("/", "g");
    for (offset, position) in [(5, Some(5)), (-2, None), (-1, None), (0, Some(0))] {
        let offset = Committed { leader_epoch: 4, metadata: "note".into(), ..committed(offset) };
        assert_eq!(Committed::unstaged(&offset.staged()), offset);
        assert_eq!(group.commit_offsets(caller("", -1), vec![(UP, offset.clone())]).await, Ok(vec![Ok(())]));
        assert!(coordinator.index.follow("/", UP, b"g").await);
        assert_eq!((&group.fetch_offsets(None).await.unwrap()[&UP], in_stream(&node, UP)), (&Ok(offset), position));
    }
}

#[tokio::test(start_paused = true)]
async fn commits_keep_a_member_in_its_group() {
    let (_, [coordinator, _]) = start(0);
    let group = coordinator.group("/", "g");
    let member = join(group).await.unwrap();
    for (pause, expected) in [(8, Ok(1)), (8, Ok(1)), (8, Ok(1)), (12, Err(ErrorCode::UNKNOWN_MEMBER_ID))] {
        sleep(Duration::from_secs(pause)).await;
        let results = group.commit_offsets(member.clone(), vec![(UP, committed(1))]).await;
        assert_eq!(results.map(|results| results.len()), expected);
    }
}

#[test]
fn no_reader_gets_an_offset_from_before_an_acknowledged_one_under_faults() {
    for seed in seeds() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let (node, coordinators) = start(seed);
            let mut random = SmallRng::seed_from_u64(seed);
            node.world.lock().faults = 0.05;
            node.world.lock().coordinators = vec![0, 1];
            // The first offset was stored before there was an index.
            store(&node, DOWN, 0);
            let mut acknowledged = Some(0);
            for offset in 1..200 {
                let at = &coordinators[random.random_range(0..2)];
                match random.random_range(0..20) {
                    0 => _ = node.world.lock().down.insert(DOWN),
                    1 | 2 => node.world.lock().down.clear(),
                    3 => sleep(Duration::from_millis(random.random_range(0..5000))).await,
                    // Another protocol stores an offset, as the HTTP API does.
                    4 | 5 => {
                        // It is not fenced against a commit that is still under way.
                        sleep(Duration::from_secs(3)).await;
                        if at.index.follow("/", DOWN, b"g").await {
                            store(&node, DOWN, offset);
                            if at.index.follow("/", DOWN, b"g").await {
                                acknowledged = Some(offset.cast_signed());
                            }
                        }
                    }
                    6..14 if commit(at, DOWN, offset.cast_signed()).await.is_ok() => {
                        acknowledged = Some(offset.cast_signed());
                    }
                    _ => {}
                }
                let found = fetch(&coordinators[random.random_range(0..2)], DOWN).await;
                assert!(!found.is_ok_and(|it| it < acknowledged), "seed {seed}: {found:?} < {acknowledged:?}");
            }
            node.world.lock().faults = 0.0;
            node.world.lock().down.clear();
            sleep(Duration::from_secs(70)).await;
            let stored = in_stream(&node, DOWN).map(u64::cast_signed);
            assert!(stored >= acknowledged && acknowledged > Some(100), "seed {seed}");
            assert_eq!(fetch(&coordinators[1], DOWN).await, Ok(stored), "seed {seed}");
        });
    }
}

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

async fn commit_by(at: &Coordinator, queue: &CommitQueue, offset: i64, deadline: Instant) -> Result<(), ErrorCode> {
    queue.commit(at.group("/", "g"), caller("", -1), vec![(UP, committed(offset))], deadline).await?[0]
}

#[tokio::test(start_paused = true)]
async fn slow_commits_fail_at_their_deadline_and_only_the_started_one_is_written() {
    let (node, [first, _]) = start(0);
    let queue = CommitQueue::default();
    assert_eq!(commit_by(&first, &queue, 1, Instant::now()).await, Ok(()));
    node.world.lock().entry_delay = 4 * COMMIT_TIMEOUT;
    let deadline = Instant::now() + COMMIT_TIMEOUT;
    for offset in 2..10 {
        assert_eq!(commit_by(&first, &queue, offset, deadline).await, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    }
    assert!(deadline.elapsed() < Duration::from_millis(100));
    node.world.lock().entry_delay = Duration::ZERO;
    sleep(4 * COMMIT_TIMEOUT).await;
    assert_eq!(fetch(&first, UP).await, Ok(Some(2)));
    assert_eq!(in_stream(&node, UP), Some(2));
}

#[tokio::test(start_paused = true)]
async fn an_overdue_commit_does_not_replace_one_from_a_new_connection() {
    // The first connection closes before the deadline, or after it.
    for lifetime in [COMMIT_TIMEOUT / 2, COMMIT_TIMEOUT * 2] {
        let (node, [first, _]) = start(0);
        assert_eq!(commit(&first, UP, 1).await, Ok(()));
        node.world.lock().entry_delay = 4 * COMMIT_TIMEOUT;
        let queue = CommitQueue::default();
        let slow = commit_by(&first, &queue, 2, Instant::now() + COMMIT_TIMEOUT);
        assert_ne!(tokio::time::timeout(lifetime, slow).await, Ok(Ok(())));
        node.world.lock().entry_delay = Duration::ZERO;
        assert_eq!(commit_by(&first, &CommitQueue::default(), 3, Instant::now() + COMMIT_TIMEOUT).await, Ok(()));
        sleep(8 * COMMIT_TIMEOUT).await;
        assert_eq!(fetch(&first, UP).await, Ok(Some(3)));
        assert_eq!(in_stream(&node, UP), Some(3));
    }
}
