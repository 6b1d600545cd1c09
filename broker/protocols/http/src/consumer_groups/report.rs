//! Lists groups. Each node reports the streams that it leads, and the node that handles the request merges the reports.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use warren_broker::shard::StreamPositions;
use warren_catalog::{Queue, State};
use warren_client_layer::Registry;
use warren_client_layer::report::ConnectionReport;
use warren_coordinator::stored_group;
use warren_http_client::model::{ConsumerGroup, GroupMember, GroupPartition};
use warren_service::{Cluster, Queues};
use warren_types::QueueId;

/// The name of RabbitMQ's stream protocol.
const STREAM: &str = "stream";

/// The groups that a listing is about.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filter {
    /// The virtual hosts.
    pub(crate) vhosts: BTreeSet<String>,
    /// Only the group with this name.
    pub(crate) name: Option<String>,
}

impl Filter {
    fn has(&self, group: &str) -> bool {
        self.name.as_ref().is_none_or(|name| name == group)
    }
}

/// One node's part of a listing.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    streams: Vec<StreamReport>,
    /// With the virtual host and the name of their groups.
    members: Vec<(String, String, GroupMember)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StreamReport {
    stream: QueueId,
    start: u64,
    end: u64,
    offsets: BTreeMap<String, StoredOffset>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct StoredOffset {
    offset: u64,
    time: u64,
    lag: u64,
}

impl Report {
    /// Reports this node's stream consumers, and the streams that it leads. Mirrors stand in for a leader that is down, because lag matters most
    /// during an outage.
    pub(crate) async fn local(
        cluster: &dyn Cluster,
        queues: &dyn Queues,
        registry: &Registry,
        filter: &Filter,
    ) -> Self {
        let connections = registry.reports(&|it| it.protocol.name == STREAM && filter.vhosts.contains(&it.vhost));
        let me = cluster.process();
        let live = cluster.live();
        let is_reported = |queue: &Queue| {
            let leader = queue.assignment.leader.filter(|leader| live.contains(leader));
            queue.is_stream() && filter.vhosts.contains(&queue.vhost) && leader.is_none_or(|leader| leader == me)
        };
        let streams = cluster.catalog().queues().filter(|(_, queue)| is_reported(queue)).map(|(id, _)| id).collect();
        let mut report = Self::default();
        let streams = queues.positions(streams).await;
        connections.await.iter().for_each(|connection| report.add_stream_members(connection, filter));
        let catalog = cluster.catalog();
        for stream in &streams {
            match catalog.queue(stream.stream) {
                Some(queue) if queue.is_coordinator_stream() => {
                    report.add_kafka_members(&catalog, queue, stream, filter)
                }
                _ => report.add_stream(stream, filter),
            }
        }
        report
    }

    /// The virtual host, topic and group for each topic in which a group has an offset or an assigned partition.
    #[must_use]
    pub(crate) fn topics(&self, catalog: &State) -> BTreeSet<(String, String, String)> {
        let stored = self.streams.iter().flat_map(|it| it.offsets.keys().map(|group| (it.stream, group)));
        let assigned = self.members.iter().flat_map(|(vhost, group, member)| {
            member.streams.iter().filter_map(move |stream| Some((catalog.queue_named(vhost, stream).ok()?.0, group)))
        });
        let topics = stored.chain(assigned).filter_map(|(id, group)| {
            let queue = catalog.queue(id)?;
            Some((queue.vhost.as_str(), catalog.super_stream_of(id).unwrap_or(&queue.name), group))
        });
        let topics: BTreeSet<_> = topics.collect();
        topics.into_iter().map(|(vhost, topic, group)| (vhost.to_owned(), topic.to_owned(), group.clone())).collect()
    }

    /// A stream consumer is a member of the group with its name.
    fn add_stream_members(&mut self, connection: &ConnectionReport, filter: &Filter) {
        for subscription in connection.streams.iter().flat_map(|streams| &streams.subscriptions) {
            let Some(name) = subscription.name().filter(|name| filter.has(name)) else { continue };
            let streams = subscription.is_active.then(|| subscription.stream.clone()).into_iter().collect();
            let member = GroupMember { protocol: STREAM.to_owned(), id: connection.info.name.clone(), streams };
            self.members.push((connection.info.vhost.clone(), name.to_owned(), member));
        }
    }

    /// The positions of a coordinator stream hold the state of Kafka's groups.
    fn add_kafka_members(&mut self, catalog: &State, queue: &Queue, found: &StreamPositions, filter: &Filter) {
        let groups = found.positions.iter().filter_map(|(name, position)| stored_group(name, &position.metadata));
        let mut topics = BTreeMap::new();
        for group in groups.filter(|group| filter.has(&group.name)) {
            for member in group.members {
                let stream = |(topic, index): (String, i32)| {
                    let topic = topics.entry(topic).or_insert_with_key(|topic| catalog.topic(&queue.vhost, topic));
                    Some(topic.get(usize::try_from(index).ok()?)?.as_ref()?.1.name.clone())
                };
                let streams = member.partitions.into_iter().filter_map(stream).collect();
                let member = GroupMember { protocol: "kafka".to_owned(), id: member.id, streams };
                self.members.push((queue.vhost.clone(), group.name.clone(), member));
            }
        }
    }

    fn add_stream(&mut self, found: &StreamPositions, filter: &Filter) {
        let offsets = found.positions.iter().filter_map(|(name, position)| {
            let name = String::from_utf8_lossy(name);
            let offset = position.offset.0;
            let stored = StoredOffset { offset, time: position.time, lag: found.lag(offset) };
            filter.has(&name).then(|| (name.into_owned(), stored))
        });
        let StreamPositions { stream, start, end, .. } = *found;
        self.streams.push(StreamReport { stream, start, end, offsets: offsets.collect() });
    }
}

/// The partitions of a topic by number, or else the stream of this name.
pub(super) fn partitions<'a>(catalog: &'a State, vhost: &str, topic: &str) -> Vec<Option<(QueueId, &'a Queue)>> {
    let partitions = catalog.topic(vhost, topic);
    if !partitions.is_empty() {
        return partitions;
    }
    catalog.queue_named(vhost, topic).into_iter().filter(|(_, queue)| queue.is_stream()).map(Some).collect()
}

/// A group while the reports are merged.
#[derive(Default)]
struct Found {
    members: Vec<GroupMember>,
    topics: BTreeSet<String>,
}

/// The best report about each stream. Of several replicas, the one with the longest log knows most.
fn best(reports: &[Report]) -> BTreeMap<QueueId, &StreamReport> {
    let mut streams = BTreeMap::<QueueId, &StreamReport>::new();
    for stream in reports.iter().flat_map(|report| &report.streams) {
        if streams.get(&stream.stream).is_none_or(|known| known.end < stream.end) {
            streams.insert(stream.stream, stream);
        }
    }
    streams
}

/// The retained offsets of each stream that a node has reported.
#[must_use]
pub(crate) fn bounds(reports: &[Report]) -> BTreeMap<QueueId, Range<u64>> {
    best(reports).into_iter().map(|(id, stream)| (id, stream.start..stream.end)).collect()
}

/// Merges the reports of all nodes into groups, ordered by virtual host and name.
#[must_use]
pub(crate) fn assemble(catalog: &State, reports: &[Report]) -> Vec<ConsumerGroup> {
    let streams = best(reports);
    let mut groups = BTreeMap::<(String, String), Found>::new();
    for report in reports {
        for (vhost, name, member) in report.members.iter().cloned() {
            let members = &mut groups.entry((vhost, name)).or_default().members;
            match members.iter_mut().find(|known| (&known.protocol, &known.id) == (&member.protocol, &member.id)) {
                Some(known) => known.streams.extend(member.streams),
                None => members.push(member),
            }
        }
        for (vhost, topic, name) in report.topics(catalog) {
            groups.entry((vhost, name)).or_default().topics.insert(topic);
        }
    }
    let group = |((vhost, name), Found { mut members, topics }): ((String, String), Found)| {
        let mut rows = Vec::new();
        for topic in &topics {
            for (partition, found) in partitions(catalog, &vhost, topic).into_iter().enumerate() {
                let Some((id, queue)) = found else { continue };
                let stream = streams.get(&id);
                let stored = stream.and_then(|stream| stream.offsets.get(&name));
                rows.push(GroupPartition {
                    topic: topic.to_owned(),
                    partition,
                    stream: queue.name.clone(),
                    offset: stored.map(|stored| stored.offset),
                    stored_at: stored.map(|stored| stored.time),
                    start: stream.map(|stream| stream.start),
                    end: stream.map(|stream| stream.end),
                    // Without a commit, all retained records are unread. A negative commit leaves no position either.
                    lag: stream.map(|it| stored.map_or(it.end.saturating_sub(it.start), |stored| stored.lag)),
                });
            }
        }
        for member in &mut members {
            member.streams.sort();
            member.streams.dedup();
        }
        let lag = rows.iter().filter_map(|row| row.lag).fold(0, u64::saturating_add);
        ConsumerGroup { vhost, name, lag, members, partitions: rows }
    };
    groups.into_iter().map(group).collect()
}
