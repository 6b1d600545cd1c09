//! The status of a queue for operators. Its state is a word and the reason for it.

use serde::{Deserialize, Serialize};
use warren_queue::{Counts, Queue};
use warren_replication::notes::Notes;
use warren_replication::replica::{MirrorState, MirrorStatus, Replica};
use warren_types::{Assignment, Damage, Offset, QueueId};

use crate::cluster::Cluster;
use crate::leader::queue::{Backlog, Blocker};
use crate::leader::stream::Stream;
use crate::local_queue::{LocalQueue, LocalReplica};
use crate::pins::Pins;
use crate::sleeper::Sleeper;
use crate::step::{ArchiveStatus, Lagging, QueueStatus, SiteStatus, SoleConsumer, Tables, Totals};

/// The part of a status that changes only in a turn. A sleeping queue caches it, because all queues are polled every
/// few seconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Summary {
    counts: Counts,
    live: u64,
    live_log: u64,
    log_bytes: u64,
    archive: Option<ArchiveStatus>,
    pins: Pins,
    awaits_bucket: bool,
    tables: Tables,
    deferred: u64,
    groups: u64,
    totals: Totals,
    inherited: Totals,
    sole_consumer: Option<Box<SoleConsumer>>,
    head_timestamp: Option<u64>,
    backlog: Backlog,
    sites: Vec<SiteStatus>,
    log: (u64, u64, u64),
    checkpoint: u64,
    damage: Option<Damage>,
}

impl Summary {
    fn of(local: &LocalQueue) -> Self {
        let leader = local.leader();
        let replica = local.copy().map(|copy| &*copy.replica);
        let (counts, inherited) = match (local.stream(), leader) {
            (Some(stream), _) => (stream_counts(stream, local.copy()), stream.common.inherited_totals),
            (None, Some(leader)) => (leader.counts(), leader.common().inherited_totals),
            (None, None) => (None, Totals::default()),
        };
        // A restarted leader cannot commit its log while mirrors are missing, and its queue must not look empty.
        let is_inheriting = counts.is_none() && local.is_leading();
        let live =
            replica.map_or(0, |it| if is_inheriting { it.messages_in_log() } else { it.queue_state().live().len() });
        let sites = leader.zip(replica).map(|(leader, replica)| leader.site_statuses(replica.queue_state()));
        let archive = local.archive_status();
        Self {
            counts: counts.unwrap_or(Counts { ready: live, ..Counts::default() }),
            live,
            live_log: replica.map_or(0, live_log),
            log_bytes: replica.map_or(0, log_bytes),
            archive,
            pins: Pins::of(local, archive),
            awaits_bucket: leader.is_some_and(|leader| leader.awaits_bucket()),
            tables: replica.and_then(|replica| replica.queue_state().notes()).map(tables).unwrap_or_default(),
            deferred: leader.map_or(0, |leader| leader.deferred_count()),
            groups: leader.and_then(|leader| leader.queue()).map_or(0, Queue::group_count),
            totals: replica.map(Totals::of).unwrap_or_default(),
            inherited,
            sole_consumer: leader.and_then(|leader| leader.sole_consumer()),
            head_timestamp: leader.and_then(|leader| leader.head_timestamp()),
            backlog: leader.zip(replica).map(|(leader, replica)| leader.backlog(replica)).unwrap_or_default(),
            sites: sites.unwrap_or_default(),
            log: replica.map_or((0, 0, 0), |replica| (replica.last().index.0, replica.durable().0, replica.commit().0)),
            checkpoint: replica.map_or(0, |replica| replica.base().index.0),
            damage: replica.and_then(|replica| replica.damage()),
        }
    }
}

/// A queue's summary, the blocker of its deliveries, and the mirrors that trail or are not in sync.
fn summarize(local: &mut LocalQueue, cluster: &Cluster) -> (Summary, Option<Blocker>, Vec<MirrorStatus>) {
    // Only the lease can end without a turn for the queue.
    if let Some(summary) = local.summary.as_deref().filter(|_| cluster.leased()) {
        return (summary.clone(), None, Vec::new());
    }
    let summary = Summary::of(local);
    let waits = match local.stream() {
        Some(stream) => stream.counts().is_none().then_some(Blocker::Log),
        None => local.leader().and_then(|leader| leader.blocker(cluster)),
    };
    let led = local.copy().filter(|_| local.is_leading());
    let mut mirrors = led.map(|copy| copy.replica.mirrors(cluster.now)).unwrap_or_default();
    mirrors.retain(|mirror| !mirror.in_sync || mirror.lag.is_some());
    if local.used.is_none() && !local.touched && waits.is_none() && mirrors.is_empty() {
        local.summary.insert(Sleeper::new(summary.clone())).sleep();
    }
    (summary, waits, mirrors)
}

/// The status of a queue; `None` if the applied catalog has not shown it yet.
pub(crate) fn of(queue: QueueId, local: &mut LocalQueue, cluster: &Cluster) -> Option<QueueStatus> {
    let (summary, waits, mirrors) = summarize(local, cluster);
    local.sleep_if_unchanged();
    let Counts { ready, unacked, bytes, consumers, wanting } = summary.counts;
    // Every partition has all consumers. Their prefetch may be in use at any partition, so room at this one is
    // meaningless.
    let wanting = if local.is_partition() { consumers > 0 && ready == 0 } else { wanting };
    let consumers = if queue.partition() == 0 { consumers } else { 0 };
    let assignment = local.assignment()?;
    let leading = local.is_leading();
    let is_retained = local.retained_until().is_some();
    let in_sync = assignment.isr.len();
    let wanted = assignment.min_in_sync as usize;
    let state = if assignment.leader.is_none() {
        ("down", "no in-sync replica is running".to_owned())
    } else if !leading {
        ("running", "led by another node".to_owned())
    } else if in_sync < wanted {
        (
            "short",
            format!(
                "only {in_sync} of the required {wanted} replicas in sync: publishers get no confirms until {}",
                match assignment.replicas.len() < wanted {
                    true => "the queue has more nodes, or its policy a lower min-in-sync",
                    false => "another replica is running and has caught up",
                }
            ),
        )
    } else {
        match waits {
            None if summary.awaits_bucket => {
                ("running", "deliveries wait until the leader has read the message index from the bucket".to_owned())
            }
            None => ("running", backup_warning(assignment).unwrap_or_default()),
            Some(Blocker::Log) => {
                ("taking-over", "the new leader is reconciling the mirrors; deliveries resume shortly".to_owned())
            }
            Some(Blocker::Predecessor) => (
                "taking-over",
                "messages that the previous leader may have delivered wait until its lease has expired".to_owned(),
            ),
            Some(Blocker::Claims) => (
                "taking-over",
                "the new leader is collecting unacknowledged deliveries from all nodes; deliveries resume shortly"
                    .to_owned(),
            ),
            Some(Blocker::Successor) => ("handing-over", "leadership is being transferred to another node".to_owned()),
            Some(Blocker::Lease) => {
                ("paused", "the leader cannot reach a majority of the nodes: deliveries are paused".to_owned())
            }
        }
    };
    let mut lags = Vec::new();
    let mut lagging = Vec::new();
    for mirror in mirrors {
        if let Some(lag) = mirror.lag {
            lags.push((mirror.node, lag));
            continue;
        }
        let durable = mirror.durable.map_or(0, |index| index.0);
        // A new leader assumes that its mirrors are linked, and gets no event for a link that was already down.
        let state = if cluster.reaches(mirror.node) { mirror.state } else { MirrorState::Unreachable };
        let state = match state {
            MirrorState::Unreachable => {
                ("unreachable", "the leader cannot reach it: check the node and its network".to_owned())
            }
            MirrorState::Waiting => (Lagging::WAITS, "it is waiting for `warren queues sync`".to_owned()),
            MirrorState::Comparing => ("comparing", "it has reconnected, and its log is being compared".to_owned()),
            MirrorState::Installing => ("syncing", "it is receiving a full copy".to_owned()),
            MirrorState::CatchingUp => {
                let text =
                    format!("catching up, {} ms behind, entry {durable} of {}", mirror.behind / 1000, summary.log.0);
                ("syncing", text)
            }
            MirrorState::Bypassed => {
                (Lagging::BYPASSED, "it is up to date, but bypassed until its node has recovered".to_owned())
            }
            MirrorState::Current => ("syncing", "almost in sync".to_owned()),
        };
        lagging.push(Lagging { node: mirror.node, state, durable });
    }
    Some(QueueStatus {
        queue,
        leading,
        state,
        ready,
        unacked,
        live: summary.live,
        bytes,
        stored: bytes.max(summary.live_log),
        log_bytes: summary.log_bytes,
        archive: summary.archive,
        pins: summary.pins.at(cluster.wall),
        tables: summary.tables,
        deferred: summary.deferred,
        groups: summary.groups,
        consumers,
        wanting,
        sole_consumer: summary.sole_consumer,
        head_timestamp: summary.head_timestamp,
        backlog: summary.backlog.status(local.is_paused(), cluster),
        sites: summary.sites,
        log: summary.log,
        checkpoint: summary.checkpoint,
        damage: summary.damage.filter(|_| !is_retained),
        is_retained,
        lagging,
        lags,
        totals: summary.totals,
        inherited: summary.inherited,
    })
}

/// A warning that the queue would stop if its leader failed, as no mirror is within `max-lag` (§4.2).
fn backup_warning(assignment: &Assignment) -> Option<String> {
    assignment
        .lacks_backup()
        .then(|| "no backup is within max-lag: failover is not possible if the leader fails".to_owned())
}

fn tables(notes: &Notes) -> Tables {
    let rows = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let producers = notes.producers();
    Tables {
        positions: rows(notes.positions().iter().len()),
        numbered_producers: rows(producers.count() - producers.named()),
        named_producers: rows(producers.named()),
        aborted: rows(notes.aborted_transactions()),
    }
}

/// See [`QueueStatus::log_bytes`].
fn log_bytes(replica: &Replica) -> u64 {
    let first = replica.queue_state().live().first();
    first.and_then(|first| replica.parts(Offset(first)).next()).map_or(0, |(_, bytes, _)| bytes)
}

/// Estimates the bytes of log that the live messages occupy, assuming that they are as large as the settled ones.
fn live_log(replica: &Replica) -> u64 {
    let live = replica.queue_state().live();
    let next = replica.queue_state().next_offset();
    let Some((first, bytes, _)) = live.first().and_then(|first| replica.parts(Offset(first)).next()) else { return 0 };
    bytes / next.0.saturating_sub(first.0).max(1) * live.len()
}

/// All messages of a stream count as ready, also those that are delivered and not acknowledged.
fn stream_counts(stream: &Stream, copy: Option<&LocalReplica>) -> Option<Counts> {
    let (consumers, unacked) = stream.counts()?;
    let replica = &copy?.replica;
    let ready = replica.queue_state().live().len();
    let bytes = log_bytes(replica);
    Some(Counts { ready, unacked, consumers, bytes, wanting: false })
}
