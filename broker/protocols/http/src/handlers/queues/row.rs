//! A queue with Warren's own fields: the catalog's entry combined with its leader's report.

use std::collections::{BTreeMap, BTreeSet};

use warren_catalog::{Queue, State, Takeover};
use warren_http_client::model::{
    Backlog, LagRow, LaggingRow, LocalQueue, LocalQueues, PauseRow, QueueArchive, QueueRow, SiteShare, SoleConsumerRow,
    UncleanRow,
};
use warren_policy::{Placement, Replicas};
use warren_replication::exit::Exit;
use warren_service::PeerError;
use warren_service::node_name;
use warren_shard::step::{Lagging, QueueStatus, SiteStatus, SoleConsumer};
use warren_types::{Damage, Lag, Member, NodeId, QueueId};

use super::cause;
use crate::peers::Responses;
use crate::state::Api;

/// This node's report about a queue that it leads. `disk_room` is the free space above the alarm's limit, in bytes.
pub(crate) fn local_row(api: &Api, catalog: &State, status: QueueStatus, disk_room: u64) -> LocalQueue {
    let of = status.log.0;
    let backlog = cause::assess(api, catalog, &status);
    let disk_pins = warren_metrics::pins::of(catalog, &status);
    let share = |SiteStatus { site, reserved, linked, moved }| {
        let rate = api.metrics.sampler.site_rate(status.queue, &site);
        SiteShare { site, consigned: reserved, linked, moved, rate }
    };
    let lagging = status.lagging.into_iter().map(|Lagging { node, state: (state, why), durable }| {
        (node_name(catalog, node), LaggingRow { state: state.to_owned(), why, entry: durable, of })
    });
    let max_lag = catalog.queue(status.queue).and_then(|queue| queue.assignment.max_lag);
    let trailing = status.lags.iter().map(|(node, lag)| (node_name(catalog, *node), lag_row(lag, max_lag.as_ref())));
    let exits = status.totals.exits;
    let named = |(exit, count): (Exit, u64)| (exit.as_str().to_owned(), count);
    // A backlog that is offloaded does not fill the disk.
    let offloads =
        status.archive.filter(|it| !it.is_pinned).and_then(|_| catalog.archiving(status.queue)?.local_bytes).is_some();
    LocalQueue {
        trailing: trailing.collect(),
        state: status.state.0.to_owned(),
        why: status.state.1,
        lagging: lagging.collect(),
        ready: status.ready,
        unacked: status.unacked,
        consumers: status.consumers,
        bytes: status.bytes,
        rates: api.metrics.sampler.rates(status.queue),
        growth: api.metrics.sampler.growth(status.queue),
        stats: api.metrics.sampler.stats(status.queue),
        sole_consumer: status.sole_consumer.map(|sole| {
            let SoleConsumer { key, tag, is_exclusive } = *sole;
            SoleConsumerRow { node: key.process.node.0, number: key.number, tag, is_exclusive }
        }),
        head_timestamp: status.head_timestamp,
        archive: status.archive.map(|archive| QueueArchive {
            unarchived_bytes: archive.unarchived_bytes,
            offloaded_bytes: archive.offloaded_bytes,
            local_bytes: archive.local_bytes,
            kept_local_by: catalog
                .kept_local(status.queue)
                .or_else(|| archive.is_pinned.then(|| catalog.kept_local_by_message()))
                .map(|reason| reason.to_string()),
        }),
        disk_pins,
        backlog: Backlog { disk_room: (backlog.needs_attention && !offloads).then_some(disk_room), ..backlog },
        deferred: status.deferred,
        live: status.live,
        groups: status.groups,
        discarded: exits.taken().filter(|(exit, _)| exit.is_discard()).map(named).collect(),
        removed: exits.taken().map(named).collect(),
        sites: status.sites.into_iter().map(share).collect(),
    }
}

/// Completes the row of a queue that is not served. The copy on this node tells how many messages
/// are ready. During an outage the queue is shown as down, and only nodes that are up as in sync.
pub(crate) fn unserved(
    mut row: QueueRow,
    copies: &BTreeMap<u64, u64>,
    outage: Option<&str>,
    down: &BTreeSet<String>,
) -> QueueRow {
    if let Some(outage) = outage {
        row.state = "down".to_owned();
        row.why = outage.to_owned();
        row.in_sync.retain(|node| !down.contains(node));
    }
    if ["down", "unknown"].contains(&row.state.as_str()) && row.ready == 0 {
        row.ready = copies.get(&row.id).copied().unwrap_or_default();
    }
    row
}

/// Combines the catalog's entry of a queue with the nodes' reports about the queues that they lead.
pub(crate) fn row(catalog: &State, id: QueueId, queue: &Queue, responses: &Responses<LocalQueues>) -> QueueRow {
    let assignment = &queue.assignment;
    let leader = assignment.leader.map(|leader| leader.node);
    let name = |node: NodeId| node_name(catalog, node);
    let local = leader.and_then(|leader| responses.get(&leader)).map(|responses| match responses {
        Ok(queues) => queues.get(&id.0).ok_or("is taking over".to_owned()),
        Err(why) => Err(why.to_string()),
    });
    let (state, mut why) = match (leader, &local) {
        (None, _) => ("down".to_owned(), vec![why_down(catalog, queue)]),
        (Some(_), Some(Ok(local))) => (local.state.clone(), vec![local.why.clone()]),
        (Some(leader), Some(Err(why))) => ("unknown".to_owned(), vec![format!("its leader {} {why}", name(leader))]),
        (Some(leader), None) => {
            ("unknown".to_owned(), vec![format!("its leader {} no longer belongs to the cluster", name(leader))])
        }
    };
    let trailing = match &local {
        Some(Ok(local)) => local.trailing.clone(),
        _ => BTreeMap::new(),
    };
    let mut mirrors = Vec::new();
    let mut in_sync = Vec::new();
    for &node in &assignment.replicas {
        if Some(node) != leader {
            mirrors.push(name(node));
        }
        if assignment.isr.iter().any(|member| member.node == node) {
            in_sync.push(name(node));
        } else if assignment.trailing.iter().any(|member| member.node == node) {
            if trailing.get(&name(node)).is_some_and(|lag| lag.at_limit) {
                why.push(format!("{} is at max-lag: confirms wait for it", name(node)));
            }
        } else {
            let reason = match (&local, responses.get(&node)) {
                // The leader only knows that it cannot reach the node.
                (_, Some(Err(why @ PeerError::Down))) => format!("it {why}"),
                (Some(Ok(local)), _) if local.lagging.contains_key(&name(node)) => {
                    local.lagging[&name(node)].why.clone()
                }
                (_, Some(Err(why))) => format!("it {why}"),
                _ => "it is catching up".to_owned(),
            };
            why.push(format!("{} is not in sync: {reason}", name(node)));
        }
    }
    let waits = |local: &LocalQueue| local.lagging.values().any(|mirror| mirror.state == Lagging::WAITS);
    if let Some(Ok(local)) = &local
        && waits(local)
        && queue.leaving().next().is_some()
    {
        let leaving: Vec<String> = queue.leaving().map(name).collect();
        let leaving = leaving.join(" and ");
        why.push(format!("the queue is moving off {leaving} once its new replicas are in sync"));
    }
    why.extend(stands_in(catalog, queue));
    why.extend(assignment.damaged_replicas().map(|(process, damage)| damaged(*damage, &name(process.node))));
    let blank = LocalQueue::default();
    let local = local.and_then(Result::ok).unwrap_or(&blank);
    why.extend(local.backlog.cause.filter(|_| local.backlog.needs_attention).map(|cause| cause.summary().to_owned()));
    why.retain(|why| !why.is_empty());
    QueueRow {
        name: queue.name.clone(),
        vhost: queue.vhost.clone(),
        id: id.0,
        kind: queue.kind().name().to_owned(),
        mode: queue.plan.mode().to_owned(),
        leader: leader.map(name),
        mirrors,
        in_sync,
        min_in_sync: Some(assignment.min_in_sync),
        leaving: queue.leaving().map(name).collect(),
        trailing,
        lagging: local.lagging.clone(),
        unclean: queue.takeover.as_ref().map(|takeover| unclean(catalog, takeover)),
        unclean_before: queue.earlier_takeovers.iter().map(|takeover| unclean(catalog, takeover)).collect(),
        epoch: assignment.epoch.0,
        state,
        why: why.join("; "),
        paused: catalog.pause(queue).map(|pause| PauseRow { by: pause.by, since: pause.since }),
        archive: local.archive.clone(),
        disk_pins: local.disk_pins.clone(),
        backlog: local.backlog.clone(),
        ready: local.ready,
        unacked: local.unacked,
        consumers: local.consumers,
        bytes: local.bytes,
        rates: local.rates,
        sites: local.sites.clone(),
        partitions: Vec::new(),
    }
}

fn lag_row(lag: &Lag, max: Option<&Lag>) -> LagRow {
    let at_limit = max.is_some_and(|max| lag.is_near(max));
    LagRow { messages: lag.messages, bytes: lag.bytes, seconds: lag.micros as f64 / 1e6, at_limit }
}

fn unclean(catalog: &State, takeover: &Takeover) -> UncleanRow {
    let bound = |n: u64| (n < u64::MAX).then_some(n);
    UncleanRow {
        node: node_name(catalog, takeover.node),
        former: takeover.former.map(|node| node_name(catalog, node)),
        epoch: takeover.epoch.0,
        time: takeover.time,
        kept_below: takeover.kept.0,
        next_from: takeover.next.0,
        at_most: takeover
            .at_most
            .map(|lag| [bound(lag.messages), bound(lag.bytes), bound(lag.micros).map(|n| n / 1_000)]),
        says: says(catalog, takeover),
    }
}

/// Says which messages may be missing after a takeover.
pub(crate) fn says(catalog: &State, takeover: &Takeover) -> String {
    let node = node_name(catalog, takeover.node);
    let former = takeover.former.map_or_else(|| "an unknown node".to_owned(), |node| node_name(catalog, node));
    let missing = match takeover.kept.0 {
        0 => "any previously confirmed message may be missing".to_owned(),
        // `next` is far above every offset that was in use, so it says nothing about their number.
        kept => format!("messages that were confirmed before the takeover may be missing, from offset {kept} on"),
    };
    let bound = takeover.at_most.map_or_else(String::new, |lag| format!(", at most {lag} of them"));
    format!("unclean takeover from {former} to {node}: {missing}{bound}")
}

/// Says which nodes have copies in place of those that the policy names but the cluster does not
/// have.
fn stands_in(catalog: &State, queue: &Queue) -> Option<String> {
    let Placement::Mirrored(Replicas::Nodes(named)) = &queue.plan.placement else { return None };
    let is_known = |name: &String| catalog.listed_node(named, name).is_some();
    let absent: Vec<&str> = named.iter().filter(|name| !is_known(name)).map(String::as_str).collect();
    if absent.is_empty() {
        return None;
    }
    let others = queue.target.iter().filter(|id| catalog.listed_nodes(named).all(|node| node.id() != **id));
    let others: Vec<String> = others.map(|node| node_name(catalog, *node)).collect();
    let instead = match others.len() {
        0 => "no other node is available for the replica".to_owned(),
        1 => format!("using {} instead", others[0]),
        _ => format!("using {} instead", others.join(" and ")),
    };
    let is = if absent.len() == 1 { "is" } else { "are" };
    Some(format!("{} {is} not in the cluster: {instead}", absent.join(" and ")))
}

/// Describes what a node cannot read of its copy, and how the copy is repaired (§5.4).
fn damaged(Damage { entry, lost, unsynced }: Damage, node: &str) -> String {
    match (entry.0, lost) {
        _ if unsynced => format!("{node} crashed with unflushed writes and is catching up"),
        (0, _) => format!("the replica on {node} is damaged (its checkpoint) and is being rebuilt"),
        (entry, true) => {
            format!("the replica on {node} is damaged from entry {entry} on and is being rebuilt from there")
        }
        (entry, false) => {
            format!("entry {entry} of the replica on {node} is damaged and is being fetched from another replica")
        }
    }
}

/// Says why a queue has no leader: it waits for a node that certainly has all of it (§6.3).
fn why_down(catalog: &State, queue: &Queue) -> String {
    let assignment = &queue.assignment;
    let mut damaged = assignment.damaged_replicas().map(|(process, _)| process.member());
    if damaged.any(|member| assignment.isr.contains(&member) || assignment.eligible.contains(&member)) {
        return "the only in-sync replica is damaged on disk: restore its files, or start another node that has \
                a replica"
            .to_owned();
    }
    let (members, replaced): (Vec<_>, Vec<_>) = assignment
        .isr
        .union(&assignment.eligible)
        .partition(|member| catalog.node(member.node).is_none_or(|node| node.process.member() == **member));
    let names = |members: Vec<&Member>| members.iter().map(|it| node_name(catalog, it.node)).collect::<Vec<_>>();
    let members = names(members);
    let replaced = names(replaced);
    if members.is_empty() && !replaced.is_empty() {
        return format!(
            "no in-sync replica is running: the disk of {} was emptied or rolled back; restore it, or accept a loss with \
             `warren queues elect --unclean`",
            replaced.join(" and ")
        );
    }
    format!("no in-sync replica is running: start {}", members.join(" or "))
}
