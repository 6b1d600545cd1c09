//! Topics, cluster-wide: one row for each stream or super stream, with the lag of its consumer groups. A node that does
//! not answer affects only the partitions that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use axum::extract::Path;
use serde::Serialize;
use serde_json::json;
use warren_catalog::{Queue, State, retention, streams};
use warren_http_client::model::{ConsumerGroup, QueueRow, Rates};
use warren_types::QueueId;

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::consumer_groups;
use crate::handlers::queues::Shown;
use crate::handlers::queues::partitions::{add_rates, severity};
use crate::listing::Listing;
use crate::state::Api;

/// A stream or super stream.
#[derive(Debug, Serialize)]
struct Topic {
    vhost: String,
    name: String,
    is_super_stream: bool,
    partition_count: usize,
    /// The worst state of its partitions.
    state: String,
    /// The number of partitions without an answer from a leader. The size and the rates lack their share.
    unavailable: usize,
    /// The number of retained offsets.
    records: u64,
    bytes: u64,
    rates: Rates,
    /// That of partition 0.
    retention: Retention,
    groups: Vec<Group>,
    /// The highest lag of its groups.
    max_lag: Option<u64>,
    /// Left out in lists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    partitions: Vec<Partition>,
}

#[derive(Debug, Serialize)]
struct Partition {
    partition: usize,
    /// The offsets of its oldest and its next record; `None` while no replica reports them.
    start: Option<u64>,
    end: Option<u64>,
    retention: Retention,
    /// Its stream.
    #[serde(flatten)]
    row: QueueRow,
}

/// The limits of one partition that are in effect, from its arguments and its policy.
#[derive(Debug, Serialize)]
struct Retention {
    max_age_ms: Option<u64>,
    max_bytes: Option<u64>,
    compacted: bool,
}

impl Retention {
    fn of(catalog: &State, queue: &Queue) -> Self {
        Self {
            max_age_ms: retention::max_age(&queue.arguments, catalog.policies().max_age(queue)),
            max_bytes: retention::max_bytes(&queue.arguments, queue.plan.limits.max_length_bytes),
            compacted: streams::is_compacted(&queue.arguments),
        }
    }
}

/// A consumer group's progress in one topic.
#[derive(Debug, Serialize)]
struct Group {
    name: String,
    /// The number of members that read the topic.
    members: usize,
    lag: u64,
    /// The number of partitions whose lag is unknown, and is missing from `lag`.
    unknown: usize,
}

/// The groups of each topic, by its virtual host and name.
type Groups = BTreeMap<(String, String), Vec<Group>>;

fn by_topic(groups: &[ConsumerGroup]) -> Groups {
    let mut topics = Groups::new();
    for group in groups {
        for rows in group.partitions.chunk_by(|one, other| one.topic == other.topic) {
            let streams: BTreeSet<&String> = rows.iter().map(|row| &row.stream).collect();
            let members = group.members.iter().filter(|member| member.streams.iter().any(|it| streams.contains(it)));
            topics.entry((group.vhost.clone(), rows[0].topic.clone())).or_default().push(Group {
                name: group.name.clone(),
                members: members.count(),
                lag: rows.iter().filter_map(|row| row.lag).fold(0, u64::saturating_add),
                unknown: rows.iter().filter(|row| row.lag.is_none()).count(),
            });
        }
    }
    topics
}

/// The reports of all nodes about some topics.
struct Reports {
    queues: Shown,
    bounds: BTreeMap<QueueId, Range<u64>>,
    groups: Groups,
}

impl Reports {
    async fn gather(api: &Api, user: &User, vhost: Option<&str>, streams: &[QueueId]) -> Self {
        let (queues, responses) =
            tokio::join!(Shown::of(api, user, streams), consumer_groups::ask(api, user, vhost, None));
        let reports: Vec<_> = responses.into_values().flatten().collect();
        let bounds = crate::consumer_groups::bounds(&reports);
        let groups = crate::consumer_groups::assemble(&api.cluster.catalog(), &reports);
        Self { queues, bounds, groups: by_topic(&groups) }
    }

    /// `None` if there is no such topic.
    fn topic(&mut self, catalog: &State, key: (String, String), with_partitions: bool) -> Option<Topic> {
        let groups = self.groups.remove(&key).unwrap_or_default();
        let (vhost, name) = key;
        let streams = catalog.topic(&vhost, &name);
        let (first_id, first) = *streams.iter().flatten().next()?;
        let missing = streams.iter().filter(|stream| stream.is_none()).count();
        let mut topic = Topic {
            vhost,
            name,
            is_super_stream: catalog.super_stream_of(first_id).is_some(),
            partition_count: streams.len(),
            state: if missing > 0 { "down" } else { "running" }.to_owned(),
            unavailable: missing,
            records: 0,
            bytes: 0,
            rates: Rates::default(),
            retention: Retention::of(catalog, first),
            max_lag: groups.iter().map(|group| group.lag).max(),
            groups,
            partitions: Vec::new(),
        };
        for (partition, stream) in streams.into_iter().enumerate() {
            let Some((id, queue)) = stream else { continue };
            let row = self.queues.replicated(catalog, id, queue);
            let bounds = self.bounds.get(&id);
            if severity(&row.state) > severity(&topic.state) {
                topic.state.clone_from(&row.state);
            }
            topic.unavailable += usize::from(["down", "unknown"].contains(&row.state.as_str()));
            let records = bounds.map_or(row.ready, |bounds| bounds.end.saturating_sub(bounds.start));
            topic.records = topic.records.saturating_add(records);
            topic.bytes += row.bytes;
            topic.rates = add_rates(topic.rates, row.rates);
            if with_partitions {
                let start = bounds.map(|it| it.start);
                let end = bounds.map(|it| it.end);
                topic.partitions.push(Partition {
                    partition,
                    start,
                    end,
                    retention: Retention::of(catalog, queue),
                    row,
                });
            }
        }
        Some(topic)
    }
}

/// The error for a topic that does not exist.
pub(crate) fn missing(vhost: &str, name: &str) -> ApiError {
    ApiError::missing(format!("no stream or super stream '{name}' in vhost '{vhost}'"))
}

async fn answer(api: &Api, user: &User, only: Option<&str>, list: &Listing) -> ApiResult {
    let mut names = Vec::new();
    let mut streams = Vec::new();
    {
        let catalog = api.cluster.catalog();
        let vhosts = catalog.vhosts().map(|(vhost, _)| vhost).filter(|vhost| only.is_none_or(|only| only == *vhost));
        for vhost in vhosts.filter(|vhost| user.sees(&catalog, vhost)) {
            for name in catalog.topic_names(vhost) {
                streams.extend(catalog.numbered_partitions(vhost, name).map(|(_, id, _)| id));
                names.push((vhost.to_owned(), name.to_owned()));
            }
        }
    }
    let mut reports = Reports::gather(api, user, only, &streams).await;
    // Changes to the catalog wait while it is locked, so it is locked for one topic at a time.
    let topics = names.into_iter().filter_map(|key| reports.topic(&api.cluster.catalog(), key, false));
    list.answer(topics.map(|topic| json!(topic)).collect())
}

/// `GET /api/streams`.
pub(crate) async fn list(user: User, api: Api, list: Listing) -> ApiResult {
    answer(&api, &user, None, &list).await
}

/// `GET /api/streams/{vhost}`.
pub(crate) async fn of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    answer(&api, &user, Some(&vhost), &list).await
}

/// `GET /api/streams/{vhost}/{name}`: a topic with its partitions.
pub(crate) async fn one(user: User, api: Api, Path((vhost, name)): Path<(String, String)>, list: Listing) -> ApiResult {
    let streams: Vec<QueueId> = api.cluster.catalog().numbered_partitions(&vhost, &name).map(|(_, id, _)| id).collect();
    let missing = missing(&vhost, &name);
    if streams.is_empty() {
        return Err(missing);
    }
    let mut reports = Reports::gather(&api, &user, Some(&vhost), &streams).await;
    let topic = reports.topic(&api.cluster.catalog(), (vhost, name), true).ok_or(missing)?;
    Ok(list.one(json!(topic)))
}
