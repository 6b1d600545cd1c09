use std::time::Duration;

use rand::Rng;
use tokio::time::sleep;
use warren_kafka::ErrorCode;

use super::cluster::{Node, STREAMS, TABLE, start};
use super::{caller, committed, seeds};
use crate::transaction::{Phase, Producer, Transaction};
use crate::{Committed, Coordinator};

const TIMEOUT: i32 = 5000;

fn ongoing(epoch: i16) -> (Transaction, Producer) {
    let mut state = Transaction::new(7, TIMEOUT);
    let producer = Producer { id: 7, epoch };
    state.producer = producer;
    state.add(producer, &STREAMS, 0).unwrap();
    (state, producer)
}

#[test]
fn a_late_end_cannot_end_the_next_transaction_if_each_has_its_own_epoch() {
    let (mut state, first) = ongoing(0);
    state.end(first, true, Some(8)).unwrap();
    let decided = state.clone();
    assert_eq!(state.end(first, true, Some(8)), Ok(()));
    assert_eq!(state.end(first, false, Some(8)), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(state.add(state.producer, &STREAMS, 0), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert_eq!(state, decided);
    state.complete();
    state.add(state.producer, &STREAMS, 0).unwrap();
    assert_eq!(state.end(first, true, Some(8)), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(state.phase, Phase::Ongoing);
}

#[test]
fn a_producer_recovers_from_a_timeout_but_not_from_a_successor() {
    let (mut state, producer) = ongoing(0);
    state.expire(5000, 8);
    assert_eq!(state.phase, Phase::Ongoing);
    state.expire(5001, 8);
    state.complete();
    assert_eq!(state.end(producer, true, None), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(state.init(Some(producer), TIMEOUT, 8), Ok(()));
    let recovered = state.producer;
    state.init(None, TIMEOUT, 8).unwrap();
    assert_eq!(state.init(Some(recovered), TIMEOUT, 8), Err(ErrorCode::PRODUCER_FENCED));
}

#[test]
fn the_last_epoch_fences_the_old_producer_id() {
    let (mut state, producer) = ongoing(i16::MAX - 1);
    state.end(producer, true, Some(8)).unwrap();
    assert_eq!(state.phase, Phase::Ending { commit: true, marker: Producer { id: 7, epoch: i16::MAX } });
    assert_eq!(state.end(producer, true, Some(9)), Ok(()));
    assert_eq!(state.producer, Producer { id: 8, epoch: 0 });
}

#[tokio::test(start_paused = true)]
async fn transactions_that_time_out_or_lose_their_record_are_aborted() {
    let (node, [coordinator, _]) = start(0);
    for (timeout, loses_record) in [(TIMEOUT, false), (900_000, true)] {
        let handle = coordinator.transaction("/", "t");
        let producer = handle.init(None, timeout).await.unwrap();
        handle.add_partitions(producer, &STREAMS).await.unwrap();
        assert!(node.with(STREAMS[0], |stream| stream.append(producer, 1)));
        if loses_record {
            sleep(Duration::from_secs(130)).await;
            assert_eq!(node.with(STREAMS[0], |stream| stream.open_transactions()), [producer]);
            node.with(TABLE, |table| table.positions.clear());
        }
        sleep(Duration::from_secs(if loses_record { 130 } else { 10 })).await;
        assert!(node.with(STREAMS[0], |stream| stream.open_transactions().is_empty() && stream.committed.is_empty()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_transaction_of_a_known_producer_is_aborted_without_fencing_it() {
    let (node, [coordinator, _]) = start(0);
    let [original, restored] = STREAMS;
    let handle = coordinator.transaction("/", "t");
    let producer = handle.init(None, TIMEOUT).await.unwrap();
    handle.add_partitions(producer, &[original]).await.unwrap();
    handle.end(producer, true, false).await.unwrap();
    coordinator.cluster.begin(restored, producer, 1).await.unwrap();
    sleep(Duration::from_secs(130)).await;
    assert_eq!(node.with(restored, |stream| stream.open_transactions()), []);
    assert_eq!(handle.add_partitions(producer, &[restored]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_deposed_coordinator_does_not_end_the_next_transaction_of_the_same_epoch() {
    let (node, [first, second]) = start(0);
    let frozen = first.transaction("/", "t").as_coordinator().unwrap();
    let current = second.transaction("/", "t");
    let producer = frozen.init(None, TIMEOUT).await.unwrap();
    node.world.lock().coordinators = vec![1];
    current.add_partitions(producer, &STREAMS).await.unwrap();
    assert_eq!(frozen.end(producer, true, false).await, Err(ErrorCode::NOT_COORDINATOR));
    assert_eq!(current.describe().await.unwrap().unwrap().state(), "Ongoing");
}

#[tokio::test(start_paused = true)]
async fn stable_offsets_are_fetched_without_listing_the_table_and_across_a_failover() {
    let (node, [first, second]) = start(0);
    let offsets = [(STREAMS[0], Committed { leader_epoch: 3, metadata: "note".into(), ..committed(5) })];
    let fetch = async |at: &Coordinator, group| {
        let found = at.group("/", group).fetch_stable_offsets(None).await?;
        found.get(&STREAMS[0]).cloned().transpose()
    };
    assert_eq!(fetch(&first, "g").await, Ok(None));
    let producer = first.transaction("/", "t").init(None, 900_000).await.unwrap();
    first.group("/", "g").stage_offsets(caller("", -1), ("t", producer), &offsets).await.unwrap();
    let listings = node.world.lock().listings;
    assert_eq!(fetch(&first, "g").await, Err(ErrorCode::UNSTABLE_OFFSET_COMMIT));
    assert_eq!(fetch(&first, "other").await, Ok(None));
    assert_eq!(node.world.lock().listings, listings);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(fetch(&first, "g").await, Err(ErrorCode::UNSTABLE_OFFSET_COMMIT), "after sweeps");

    // The first node does not know yet that it has a successor.
    node.world.lock().coordinators = vec![0, 1];
    assert_eq!(fetch(&second, "g").await, Err(ErrorCode::UNSTABLE_OFFSET_COMMIT));
    let staged = first.group("/", "other").stage_offsets(caller("", -1), ("t", producer), &offsets).await;
    assert_eq!(staged, Err(ErrorCode::NOT_COORDINATOR));
    assert_eq!(fetch(&first, "third").await, Err(ErrorCode::NOT_COORDINATOR));
    second.transaction("/", "t").end(producer, true, true).await.unwrap();
    assert_eq!(fetch(&second, "g").await, Ok(Some(offsets[0].1.clone())));
}

#[tokio::test(start_paused = true)]
async fn the_offsets_of_a_decided_transaction_do_not_wait_for_a_partition_without_a_leader() {
    for commit in [true, false] {
        let (node, [coordinator, _]) = start(0);
        let transaction = coordinator.transaction("/", "t");
        let group = coordinator.group("/", "g");
        assert!(group.fetch_offsets(None).await.unwrap().is_empty());
        let producer = transaction.init(None, TIMEOUT).await.unwrap();
        transaction.add_partitions(producer, &STREAMS).await.unwrap();
        assert!(node.with(STREAMS[1], |stream| stream.append(producer, 1)));
        group.stage_offsets(caller("", -1), ("t", producer), &STREAMS.map(|it| (it, committed(5)))).await.unwrap();
        node.world.lock().down.insert(STREAMS[1]);
        transaction.end(producer, commit, true).await.unwrap();
        let found: Vec<_> = group.fetch_stable_offsets(None).await.unwrap().into_values().collect();
        assert_eq!(found, vec![Ok(committed(5)); 2 * usize::from(commit)]);

        node.world.lock().down.clear();
        sleep(Duration::from_secs(5)).await;
        let state = node.with(STREAMS[1], |stream| (stream.committed.len(), stream.open_transactions().len()));
        assert_eq!(state, (usize::from(commit), 0));
    }
}

/// Repeats a request on random nodes while its outcome is unknown. The client crashes now and then.
async fn retry<'a, T, F: Future<Output = Result<T, ErrorCode>>>(
    (node, coordinators): (&Node, &'a [Coordinator; 2]),
    request: impl Fn(&'a Coordinator) -> F,
) -> Option<T> {
    use ErrorCode as E;
    loop {
        let (nth, crashes) = {
            let random = &mut node.world.lock().random;
            (random.random_range(0..2), random.random_bool(0.01))
        };
        match request(&coordinators[nth]).await {
            _ if crashes => return None,
            Err(E::COORDINATOR_NOT_AVAILABLE | E::CONCURRENT_TRANSACTIONS | E::NOT_COORDINATOR) => {}
            Err(E::UNSTABLE_OFFSET_COMMIT | E::COORDINATOR_LOAD_IN_PROGRESS) => sleep(Duration::from_millis(100)).await,
            other => return other.ok(),
        }
    }
}

/// Copies the numbers from the group's offset on to both streams, until it is fenced or crashes.
async fn copy(cluster: (&Node, &[Coordinator; 2]), acknowledged: &mut u64) -> Option<()> {
    let mut producer = retry(cluster, |at| at.transaction("/", "t").init(None, TIMEOUT)).await?;
    let fetch =
        async |at: &Coordinator| at.group("/", "g").fetch_stable_offsets(None).await?.remove(&STREAMS[0]).transpose();
    let mut next = retry(cluster, fetch).await?.map_or(0, |it| it.offset.cast_unsigned());
    assert!(next >= *acknowledged, "an acknowledged offset is lost");
    for round in 0..8 {
        retry(cluster, |at| at.transaction("/", "t").add_partitions(producer, &STREAMS)).await?;
        STREAMS.iter().try_for_each(|id| cluster.0.with(*id, |stream| stream.append(producer, next)).then_some(()))?;
        let offsets = [(STREAMS[0], committed(next.cast_signed() + 1))];
        retry(cluster, |at| at.group("/", "g").stage_offsets(caller("", -1), ("t", producer), &offsets)).await?;
        let commit = round % 3 != 1;
        producer = retry(cluster, |at| at.transaction("/", "t").end(producer, commit, true)).await?;
        next += u64::from(commit);
        *acknowledged = next;
    }
    Some(())
}

#[test]
fn competing_producers_copy_each_record_exactly_once_under_faults() {
    for seed in seeds() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let (node, coordinators) = start(seed);
            node.world.lock().faults = 0.05;
            node.world.lock().coordinators = vec![0, 1];
            let instance = async |pause| {
                let mut acknowledged = 0;
                for _ in 0..4 {
                    copy((&node, &coordinators), &mut acknowledged).await;
                    sleep(Duration::from_millis(pause)).await;
                }
                acknowledged
            };
            let acknowledged = tokio::join!(instance(700), instance(6000));
            node.world.lock().faults = 0.0;
            sleep(Duration::from_secs(20)).await;
            let offset = node.with(STREAMS[0], |stream| stream.positions.get(&b"g"[..]).map_or(0, |it| it.offset));
            assert!(offset >= acknowledged.0.max(acknowledged.1).max(1), "seed {seed}");
            for id in STREAMS {
                assert_eq!(node.with(id, |stream| stream.committed.clone()), Vec::from_iter(0..offset), "seed {seed}");
                assert_eq!(node.with(id, |stream| stream.open_transactions()), [], "seed {seed}");
            }
        });
    }
}
