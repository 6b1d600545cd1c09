//! The whole service against a faulty bucket in memory, in virtual time.

mod node;

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio_util::task::AbortOnDropHandle;
use warren_bucket::{Bucket, CheckpointKey, EntriesKey, keys};
use warren_replication::archive::{Archive, ArchivedCheckpoint, Run, WriterId};
use warren_types::{Epoch, Index, Position, QueueId, WallTime};

use crate::host::Host;
use crate::{Archiver, Horizon, PartialWindow, Settings, shared_bucket, sweep};
use node::{FakeNode, Log};

const CLUSTER: u64 = 5;
const QUEUE: QueueId = QueueId(1);
const SETTINGS: Settings = Settings {
    interval: Duration::from_secs(2),
    object_size: 500,
    restore_window: Duration::from_secs(20),
    proof_interval: Duration::MAX,
};
/// The seconds after which all pending uploads and deletions are done.
const SETTLED: u64 = 120;

fn no_horizon() -> Horizon {
    Horizon { since: WallTime::MAX, ..Horizon::default() }
}

struct World {
    node: FakeNode,
    bucket: Bucket,
    archiver: Archiver,
    _task: AbortOnDropHandle<()>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self::on(FakeNode::new(seed))
    }

    fn on(node: FakeNode) -> Self {
        let faults = node.clone();
        let bucket = Bucket::in_memory_with(move || !faults.injects_fault());
        Self::with_bucket(node, bucket)
    }

    fn with_bucket(node: FakeNode, bucket: Bucket) -> Self {
        let archiver = Archiver::new(Some(bucket.clone()), SETTINGS);
        archiver.allow_deletion(Duration::from_secs(86_400), no_horizon());
        let _task = AbortOnDropHandle::new(tokio::spawn(archiver.clone().run_on(node.clone(), CLUSTER)));
        Self { node, bucket, archiver, _task }
    }

    async fn objects(&self, queue: QueueId) -> (Vec<EntriesKey>, Vec<CheckpointKey>) {
        let listed = self.bucket.list(&keys::queue_directory(CLUSTER, queue)).await.unwrap();
        let keys = listed.iter().map(|object| object.key.as_str());
        (keys.clone().filter_map(EntriesKey::parse).collect(), keys.filter_map(CheckpointKey::parse).collect())
    }

    /// Asserts that all recorded entries exist, and that the queue can be restored to each of these times.
    async fn assert_restorable(&self, queue: QueueId, times: &[WallTime]) {
        let (objects, checkpoints) = self.objects(queue).await;
        let log = self.node.state.lock().logs[&queue].clone();
        let archive = log.archive.unwrap_or_default();
        for Run { writer, mut first, last } in archive.runs.clone() {
            while first <= last {
                let holds = |key: &&EntriesKey| key.writer == writer && (key.first..=key.last).contains(&first);
                first = objects.iter().find(holds).unwrap().last.next();
            }
        }
        for time in times {
            let Some(&(_, last)) = log.changes.iter().rfind(|change| change.0 < *time) else { continue };
            let is_usable = |it: ArchivedCheckpoint| {
                it.time <= time.as_millis() && archive.covers(it.needed..last.max(it.at.index).next())
            };
            assert!(checkpoints.iter().any(|key| is_usable(key.checkpoint)), "{time:?}: {archive:?} {checkpoints:?}");
        }
    }

    fn assert_current(&self) {
        let status = self.archiver.status();
        assert!(
            status.current_at.plus(Duration::from_secs(1)) > self.node.now() && status.unarchived_bytes == 0,
            "{status:?}"
        );
        assert_eq!(status.error, None);
    }
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn the_window_stays_restorable_under_faults_and_leftovers_are_deleted() {
    for seed in 0..5 {
        println!("seed {seed}");
        let world = World::new(seed);
        let mut random = StdRng::seed_from_u64(seed);
        let node = &world.node;
        let queues = [QUEUE, QUEUE.next()];
        let mut points = Vec::new();
        queues.iter().for_each(|queue| node.change(*queue, |_, _| ()));
        for step in 0..200 {
            node.state.lock().fault_rate = if step % 100 > 90 { 1.0 } else { 0.03 };
            node.change(queues[random.random_range(0..2)], |log, now| match random.random_range(0..10) {
                0 => log.fail_over(now),
                1 => log.purge(now),
                2 => (0..40).for_each(|_| log.publish(now)),
                _ => log.publish(now),
            });
            tokio::time::sleep(Duration::from_millis(random.random_range(1..2000))).await;
            node.state.lock().fault_rate = 0.0;
            points.push(world.archiver.status().current_at);
            points.retain(|time| time.plus(SETTINGS.restore_window) >= node.now());
            world.assert_restorable(queues[step % 2], &points).await;
        }
        let counters = world.bucket.counters();
        assert!(counters.errors > 10 && counters.deletes > 0, "{counters:?}");
        node.change(QUEUE, Log::purge);
        pass(SETTLED).await;
        world.assert_current();
        world.assert_restorable(QUEUE, &[node.now()]).await;
        let (objects, checkpoints) = world.objects(QUEUE).await;
        assert!(objects.len() <= 2 && checkpoints.len() == 1, "{objects:?} {checkpoints:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn idle_queues_cause_no_requests_but_one_shared_listing_after_a_failover() {
    let world = World::new(0);
    world.node.change(QUEUE, Log::publish);
    world.node.change(QueueId(2), Log::purge);
    world.node.change(QueueId(3), |_, _| ());
    pass(SETTLED).await;
    assert_eq!(world.objects(QueueId(3)).await, (vec![], vec![]));
    let mut expected = world.bucket.counters();
    expected.lists += 1;
    (1..=3).for_each(|id| world.node.change(QueueId(id), Log::fail_over));
    pass(SETTLED).await;
    assert_eq!(world.bucket.counters(), expected);
    world.assert_current();
}

#[tokio::test(start_paused = true)]
async fn a_busy_queue_is_uploaded_once_per_interval() {
    let world = World::new(0);
    for second in 0..40 {
        world.node.change(QUEUE, Log::publish);
        pass(1).await;
        assert!(second < 2 || world.archiver.status().current_at.plus(Duration::from_millis(2500)) > world.node.now());
    }
    let (objects, checkpoints) = world.objects(QUEUE).await;
    assert!(objects.len() <= 20 + checkpoints.len() && (7..=8).contains(&checkpoints.len()), "{objects:?}");
}

#[tokio::test(start_paused = true)]
async fn uploads_continue_after_the_clock_is_set_back() {
    let world = World::new(0);
    for _ in 0..5 {
        world.node.change(QUEUE, Log::publish);
        pass(1).await;
    }
    *world.node.setback.lock() = Duration::from_secs(3_600);
    world.node.change(QUEUE, Log::publish);
    pass(10).await;
    world.assert_current();
    assert!(world.archiver.status().current_at <= world.node.now());
    world.assert_restorable(QUEUE, &[world.node.now()]).await;
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_reported_and_its_requests_are_limited() {
    let world = World::new(0);
    pass(5).await;
    world.node.state.lock().fault_rate = 1.0;
    (0..500).for_each(|id| world.node.change(QueueId(id), Log::publish));
    pass(10).await;
    let status = world.archiver.status();
    assert!(
        status.error.is_some() && status.current_at == WallTime::EPOCH && status.counters.errors < 400,
        "{status:?}"
    );
    world.node.state.lock().fault_rate = 0.0;
    pass(4).await;
    world.assert_current();
}

#[tokio::test(start_paused = true)]
async fn an_archive_drains_without_its_policy_and_resumes_after_the_gap() {
    let world = World::new(0);
    world.node.change(QUEUE, Log::publish);
    pass(5).await;
    world.node.change(QUEUE, |log, _| log.is_off = true);
    pass(SETTLED).await;
    assert_eq!(world.objects(QUEUE).await.0[0].first, Index(1));
    world.node.change(QUEUE, Log::purge);
    pass(SETTLED).await;
    assert_eq!(world.objects(QUEUE).await.0, []);
    world.node.change(QUEUE, Log::purge);
    world.node.change(QUEUE, |log, _| log.is_off = false);
    pass(2).await;
    world.assert_current();
    world.assert_restorable(QUEUE, &[world.node.now()]).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_uploaded_again_after_each_pause_in_which_it_was_compacted() {
    let world = World::new(0);
    let mut writers = BTreeSet::new();
    for pauses in 1..=3 {
        // The first pause precedes the archive.
        world.node.change(QUEUE, Log::compact_during_pause);
        pass(5).await;
        world.node.change(QUEUE, Log::publish);
        pass(5).await;
        world.assert_current();
        world.assert_restorable(QUEUE, &[world.node.now()]).await;
        let runs = world.node.state.lock().logs[&QUEUE].archive.clone().unwrap().runs;
        assert_eq!(runs.iter().map(|run| run.first).collect::<Vec<_>>(), [Index(1)]);
        writers.extend(world.objects(QUEUE).await.0.iter().map(|key| key.writer));
        assert_eq!(writers.len(), pauses);
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_needs_the_permission_and_a_lease() {
    let world = World::new(0);
    world.archiver.allow_deletion(Duration::ZERO, no_horizon());
    world.node.change(QUEUE, Log::purge);
    pass(SETTLED).await;
    world.node.state.lock().has_lease = false;
    world.archiver.allow_deletion(Duration::from_secs(2 * SETTLED), no_horizon());
    pass(SETTLED).await;
    assert_eq!(world.bucket.counters().deletes, 0);
    world.node.state.lock().has_lease = true;
    pass(5).await;
    assert_ne!(world.bucket.counters().deletes, 0);
}

#[tokio::test(start_paused = true)]
async fn deletion_does_not_pass_the_earliest_restorable_time() {
    let world = World::new(0);
    let deleted = QUEUE.next();
    world.node.change(QUEUE, Log::publish);
    world.node.change(deleted, Log::publish);
    pass(10).await;
    let since = world.node.now();
    world.archiver.allow_deletion(Duration::from_secs(86_400), Horizon { since, ..Horizon::default() });
    world.node.change(QUEUE, Log::purge);
    world.node.state.lock().logs.remove(&deleted);
    world.node.state.lock().changed.insert(deleted);
    pass(SETTLED).await;
    world.assert_restorable(QUEUE, &[since]).await;
    assert_ne!(world.objects(deleted).await.0, []);
    world.archiver.allow_deletion(Duration::from_secs(86_400), no_horizon());
    pass(SETTLED).await;
    assert!(world.objects(QUEUE).await.0.iter().all(|key| key.first > Index(1)));
    assert_eq!(world.objects(deleted).await.0, []);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_queue_keeps_only_its_own_objects() {
    let world = World::new(0);
    let stalled = QUEUE.next();
    world.node.change(QUEUE, Log::publish);
    world.node.change(stalled, Log::publish);
    pass(10).await;
    let since = world.node.now();
    let partial = PartialWindow::new(WallTime::MAX, vec![stalled]);
    world.archiver.allow_deletion(Duration::from_secs(86_400), Horizon { since, partial, steady_time: since });
    world.node.change(QUEUE, Log::purge);
    world.node.change(stalled, Log::purge);
    pass(SETTLED).await;
    world.assert_restorable(stalled, &[since]).await;
    assert!(world.objects(QUEUE).await.0.iter().all(|key| key.first > Index(1)));
}

#[tokio::test(start_paused = true)]
async fn the_entries_that_another_branch_needs_stay_for_the_window() {
    let world = World::new(0);
    world.node.change(QUEUE, Log::publish);
    pass(3).await;
    world.node.change(QUEUE, Log::purge);
    pass(30).await;
    let at = Position { epoch: Epoch(9), index: Index(2) };
    let branch = ArchivedCheckpoint { at, time: world.node.now().as_millis(), needed: Index(1) };
    let writer = WriterId { cluster: CLUSTER, nonce: 9 };
    world.bucket.put_checkpoint(QUEUE, writer, branch, "state".into()).await.unwrap();
    let has_first_entry = async || world.objects(QUEUE).await.0.iter().any(|key| key.first == Index(1));
    pass(SETTINGS.retention().as_secs() - 1).await;
    assert!(has_first_entry().await);
    pass(SETTLED).await;
    assert!(!has_first_entry().await);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_queue_stays_for_the_window_and_foreign_objects_stay_forever() {
    let world = World::new(0);
    let queues = [QUEUE, QUEUE.with_partition(1)];
    let foreign = [(CLUSTER, QueueId(9)), (CLUSTER + 1, QUEUE)].map(|it| keys::queue_directory(it.0, it.1) + "/a");
    for key in &foreign {
        world.bucket.put(key, "a".into()).await.unwrap();
    }
    queues.iter().for_each(|queue| world.node.change(*queue, Log::publish));
    pass(SETTLED).await;
    let before = world.objects(QUEUE).await;
    world.node.state.lock().logs.clear();
    world.node.state.lock().changed.extend(queues);
    pass(SETTINGS.retention().as_secs() - 1).await;
    assert_eq!(world.objects(QUEUE).await, before);
    pass(SETTLED).await;
    let left = world.bucket.list("").await.unwrap().into_iter().map(|object| object.key);
    assert_eq!(Vec::from_iter(left.filter(|key| !key.contains("/nodes/"))), foreign);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_uploaded_to_the_wrong_bucket() {
    let world = World::new(0);
    let node = world.node.clone();
    node.state.lock().nodes = 2;
    node.change(QUEUE, Log::publish);
    pass(30).await;
    assert!(world.archiver.status().error.unwrap().ends_with("not confirmed by node2"));
    assert_eq!(world.objects(QUEUE).await, (vec![], vec![]));
    let nodes = node.nodes();
    shared_bucket::Handshakes::new(CLUSTER, nodes[1].process).exchange(&world.bucket, &nodes).await.unwrap();
    pass(30).await;
    world.assert_current();

    drop(world);
    node.state.lock().nodes = 1;
    node.change(QUEUE, |log, _| log.archive.iter_mut().for_each(|archive| archive.offloaded = archive.end));
    node.change(QUEUE, Log::publish);
    let restarted = World::on(node);
    pass(30).await;
    assert!(restarted.archiver.status().error.unwrap().contains("lacks offloaded messages"));
    assert_eq!(restarted.objects(QUEUE).await, (vec![], vec![]));

    restarted.node.change(QUEUE, Log::purge);
    pass(60).await;
    assert_eq!(restarted.archiver.status().error, None, "no message depends on the missing objects");
    assert!(!restarted.objects(QUEUE).await.0.is_empty());
}

#[tokio::test(start_paused = true)]
async fn idle_and_busy_queues_are_uploaded_again_to_an_empty_or_outdated_bucket() {
    let node = FakeNode::new(0);
    let queues = [QUEUE, QUEUE.next()];
    let [first, second] = [(); 2].map(|()| Bucket::in_memory_with(|| true));
    node.change(queues[0], Log::publish);
    for bucket in [first.clone(), second, first] {
        queues.iter().for_each(|queue| node.change(*queue, Log::fail_over));
        node.change(queues[1], Log::publish);
        let world = World::with_bucket(node.clone(), bucket);
        for _ in 0..2000 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            if world.archiver.status().current_at > WallTime::EPOCH {
                break;
            }
        }
        world.assert_current();
        for queue in queues {
            world.assert_restorable(queue, &[node.now()]).await;
        }
        pass(SETTLED).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_archived_queue_without_a_bucket_is_an_error() {
    let node = FakeNode::new(0);
    let archiver = Archiver::new(None, SETTINGS);
    tokio::spawn(archiver.clone().run_on(node.clone(), CLUSTER));
    pass(2).await;
    assert_eq!(archiver.status().error, None);
    node.change(QUEUE, Log::publish);
    pass(2).await;
    let status = archiver.status();
    assert!(status.error.unwrap().ends_with("archive.url is not set") && status.current_at == WallTime::EPOCH);
}

#[test]
fn an_anchor_is_old_and_of_this_log() {
    let writer = |nonce| WriterId { cluster: CLUSTER, nonce };
    let key = |nonce, index| {
        let at = Position { epoch: Epoch(1), index: Index(index) };
        let checkpoint = ArchivedCheckpoint { at, time: index, needed: at.index };
        CheckpointKey { queue: QUEUE, writer: writer(nonce), checkpoint, checksum: 0 }
    };
    let listed @ [inherited, _beyond_run, _foreign, own, unreached] =
        [key(1, 5), key(1, 12), key(9, 13), key(2, 15), key(2, 25)];
    let mut archive = Archive::default();
    let run = |nonce, first, last| Run { writer: writer(nonce), first: Index(first), last: Index(last) };
    archive.runs = vec![run(1, 1, 10), run(2, 11, 20)];
    archive.end = Index(20);
    archive.checkpoint = Some(unreached.checkpoint);
    assert_eq!(sweep::anchors(&listed, &archive, writer(2), true, WallTime::from_millis(14)), [inherited]);
    assert_eq!(sweep::anchors(&listed, &archive, writer(2), true, WallTime::from_millis(30)), [own, inherited]);
    assert_eq!(
        sweep::anchors(&listed, &archive, writer(2), false, WallTime::from_millis(30)),
        [unreached, own, inherited]
    );
}
