//! The status of a queue for operators. Its state is a word and the reason for it.

use warren_queue::Counts;
use warren_replication::replica::MirrorState;
use warren_replication::types::{Assignment, Offset, QueueId};

use crate::cluster_view::ClusterView;
use crate::local_queue::{Copy, LocalQueue};
use crate::step::{Lagging, QueueStatus, Totals};
use crate::stream::Stream;
use crate::takeover::Waits;

/// The status of a queue; `None` if the applied catalog has not shown it yet.
pub(crate) fn of(queue: QueueId, local: &mut LocalQueue, cluster: &ClusterView<'_>) -> Option<QueueStatus> {
    let assignment = local.assignment()?.clone();
    let leading = local.is_leading();
    let (waits, counts, totals) = match local.stream() {
        Some(stream) => {
            let counts = stream_counts(stream, local.copy());
            (counts.is_none().then_some(Waits::Log), counts, stream.totals)
        }
        None => {
            let waits = local.leader_mut().and_then(|leader| leader.waits(cluster));
            let (counts, totals) = local
                .leader()
                .map_or((None, Totals::default()), |leader| (leader.queue().map(|q| q.counts()), leader.totals));
            (waits, counts, totals)
        }
    };
    let copy = local.copy();
    let live = copy.map_or(0, |copy| copy.replica.queue_state().live().len());
    let sites = local.leader().zip(copy).map(|(leader, copy)| leader.site_statuses(copy.replica.queue_state()));
    let log =
        copy.map_or((0, 0, 0), |copy| (copy.replica.last().index.0, copy.replica.durable().0, copy.replica.commit().0));
    let in_sync = assignment.isr.len();
    let wanted = assignment.min_in_sync as usize;
    let state = if assignment.leader.is_none() {
        ("down", "no node that has all of it is up".to_owned())
    } else if !leading {
        ("running", "led by another node".to_owned())
    } else if in_sync < wanted {
        (
            "short",
            format!(
                "only {in_sync} of the {wanted} nodes that must have everything do: publishers get no confirms until another has caught up"
            ),
        )
    } else {
        match waits {
            None => ("running", alone(&assignment).unwrap_or_default()),
            Some(Waits::Log) => (
                "taking-over",
                "its new leader is making sure that the mirrors have what it has; deliveries begin in a moment"
                    .to_owned(),
            ),
            Some(Waits::Predecessor) => (
                "taking-over",
                "its former leader may still deliver for a moment: deliveries begin when that is over".to_owned(),
            ),
            Some(Waits::Claims) => (
                "taking-over",
                "its new leader asks all nodes what their clients hold; deliveries begin in a moment".to_owned(),
            ),
            Some(Waits::Successor) => ("handing-over", "another node is about to lead it".to_owned()),
            Some(Waits::Lease) => (
                "paused",
                "its leader is out of touch with most nodes: nothing is delivered until that is over".to_owned(),
            ),
        }
    };
    let mut lags = Vec::new();
    let mut lagging = Vec::new();
    for mirror in copy.filter(|_| leading).map(|copy| copy.replica.mirrors(cluster.now)).unwrap_or_default() {
        lags.extend(mirror.lag.map(|lag| (mirror.node, lag)));
        if mirror.in_sync || mirror.lag.is_some() {
            continue;
        }
        let durable = mirror.durable.map_or(0, |index| index.0);
        let state = match mirror.state {
            MirrorState::Unreachable => {
                ("unreachable", "its leader cannot reach it: see to the node and its network".to_owned())
            }
            MirrorState::Waiting => (Lagging::WAITS, "it waits for `warren queues sync`".to_owned()),
            MirrorState::Comparing => ("comparing", "it is back, and is asked what it has".to_owned()),
            MirrorState::Installing => ("syncing", "it gets a new copy".to_owned()),
            MirrorState::CatchingUp => {
                let text = format!("catching up, {} ms behind, entry {durable} of {}", mirror.behind / 1000, log.0);
                ("syncing", text)
            }
            MirrorState::Current => ("syncing", "about to be in sync".to_owned()),
        };
        lagging.push(Lagging { node: mirror.node, state, durable });
    }
    Some(QueueStatus {
        queue,
        leading,
        state,
        ready: counts.map_or(live, |counts| counts.ready),
        unacked: counts.map_or(0, |counts| counts.unacked),
        bytes: counts.map_or(0, |counts| counts.bytes),
        consumers: counts.map_or(0, |counts| counts.consumers),
        wanting: counts.is_some_and(|counts| counts.wanting),
        sole_consumer: local.leader().and_then(|leader| leader.sole_consumer()),
        head_timestamp: local.leader().and_then(|leader| leader.supply.head_timestamp(leader.queue()?)),
        sites: sites.unwrap_or_default(),
        log,
        checkpoint: copy.map_or(0, |copy| copy.replica.base().index.0),
        damage: copy.and_then(|copy| copy.replica.damage()),
        lagging,
        lags,
        totals,
    })
}

/// A warning that the queue would stop if its leader failed, as no mirror is within `max-lag`
/// (§4.2).
fn alone(assignment: &Assignment) -> Option<String> {
    assignment
        .lacks_backup()
        .then(|| "no backup is within max-lag: if its leader failed, nobody would take over".to_owned())
}

/// All messages of a stream count as ready, also those that are delivered and not acknowledged.
fn stream_counts(stream: &Stream, copy: Option<&Copy>) -> Option<Counts> {
    let (consumers, unacked) = stream.counts()?;
    let live = copy?.replica.queue_state().live();
    let bytes =
        live.first().and_then(|first| copy?.replica.parts(Offset(first)).next()).map_or(0, |(_, bytes, _)| bytes);
    Some(Counts { ready: live.len(), unacked, consumers, bytes, wanting: false })
}
