//! The reports of queue leaders. Every node reports the queues that it leads at [`LOCAL`].

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use warren_catalog::Capability;
use warren_http_client::model::{Cause, LocalQueues};
use warren_metrics::history::Samples;
use warren_shard::step::QueueStatus;
use warren_types::{NodeId, QueueId};

use crate::handlers::queues::{rabbitmq, row};
use crate::handlers::spans;
use crate::listing::document;
use crate::peers;
use crate::peers::Responses;
use crate::request::Query;
use crate::state::Api;

/// The path of a node's report.
pub(crate) const LOCAL: &str = peers::QUEUES;

/// How many queues are read from the catalog under one lock, since changes to it wait for the lock.
pub(crate) const PART: usize = 1_000;

/// One value for each queue, by its id. Zeros are left out.
pub(crate) type Measures = BTreeMap<u64, f64>;

pub(crate) async fn local(api: Api, uri: Uri) -> Response {
    let query = Query::parse(uri.query());
    if let Some(measure) = query.text("measure").and_then(rabbitmq::measure) {
        return document(json_of(measured_here(&api, measure).await).await);
    }
    if query.text("measure") == Some(CAUSES) {
        return document(json_of(causes_here(&api)).await);
    }
    if let Some(queue) = query.text("samples").and_then(|id| id.parse().ok()) {
        let samples = match spans::parse(&query, "samples") {
            Ok(Some(span)) => api.metrics.sampler.samples(QueueId(queue), span),
            _ => Samples::new(),
        };
        return document(json_of(samples).await);
    }
    if let Some(queues) = query.raw("queues") {
        let ids: Vec<QueueId> = queues.split(',').filter_map(|id| id.parse().ok()).map(QueueId).collect();
        return document(json_of(led_here(&api, Some(&ids)).await).await);
    }
    document(api.listings.led_here.get(async { json_of(led_here(&api, None).await).await }).await)
}

/// The status of all copies on this node, or of the copies of these queues. For several queues, as
/// on a page, the last sample is used if they are too busy to respond.
pub(crate) async fn statuses(api: &Api, only: Option<&[QueueId]>) -> Vec<QueueStatus> {
    let Some(queues) = only else { return api.queues.statuses().await };
    let asked: Vec<_> = queues.iter().map(|queue| api.queues.status(*queue)).collect();
    let now = async {
        let mut statuses = Vec::new();
        for answer in asked {
            statuses.extend(answer.await);
        }
        statuses
    };
    let led: Vec<QueueId> = {
        let me = api.cluster.process();
        let catalog = api.cluster.catalog();
        let is_led = |id: &QueueId| catalog.queue(*id).is_some_and(|queue| queue.assignment.leader == Some(me));
        queues.iter().copied().filter(is_led).collect()
    };
    api.metrics.sampler.fresh_or_cached(now, Some(queues), &led).await
}

async fn led_here(api: &Api, only: Option<&[QueueId]>) -> LocalQueues {
    let mut statuses = statuses(api, only).await;
    statuses.retain(|status| status.leading);
    let mut led = LocalQueues::new();
    let resources = api.cluster.stats().resources;
    let disk_room = resources.disk_free.saturating_sub(resources.disk_free_limit);
    while !statuses.is_empty() {
        // Changes to the catalog wait while it is locked.
        let part = statuses.split_off(statuses.len().saturating_sub(PART));
        {
            let catalog = api.cluster.catalog();
            led.extend(
                part.into_iter().map(|status| (status.queue.0, row::local_row(api, &catalog, status, disk_room))),
            );
        }
        tokio::task::yield_now().await;
    }
    led
}

pub(crate) async fn measured_here(api: &Api, measure: rabbitmq::Measure) -> Measures {
    let statuses = api.metrics.sampler.fresh_or_cached(api.queues.statuses(), None, &[]).await;
    let led = statuses.iter().filter(|status| status.leading);
    led.map(|status| (status.queue.0, measure(&api.metrics.sampler, status)))
        .filter(|(_, value)| *value != 0.0)
        .collect()
}

/// The value of `measure` that asks for the causes of backlogs.
const CAUSES: &str = "causes";

/// The queues that were led here at the last reading and whose backlogs need attention, by their id.
fn causes_here(api: &Api) -> BTreeMap<u64, Cause> {
    let cause = |status: &QueueStatus| {
        let backlog = super::cause::assess(api, &api.cluster.catalog(), status);
        Some((status.queue.base().0, backlog.cause.filter(|_| backlog.needs_attention)?))
    };
    let statuses = api.metrics.sampler.last_statuses();
    let waiting = statuses.iter().filter(|it| it.leading && (it.backlog.oldest_age.is_some() || it.backlog.is_paused));
    waiting.filter_map(cause).collect()
}

/// The queues of all nodes whose backlogs need attention, with the causes.
pub(crate) async fn causes(api: &Api, authorization: &str) -> BTreeMap<u64, Cause> {
    // A node of an earlier release would answer with a report of all its queues.
    if !api.cluster.catalog().supports(Capability::Pauses) {
        return BTreeMap::new();
    }
    let path = format!("{LOCAL}?measure={CAUSES}");
    let responses = api.peers.get_all(authorization, &path, async { causes_here(api) }).await;
    responses.into_values().filter_map(Result::ok).flatten().collect()
}

/// Asks every live node for the queues that it leads, or for those of them that are in `only`.
pub(crate) async fn ask_led(api: &Api, authorization: &str, only: Option<&[QueueId]>) -> Arc<Responses<LocalQueues>> {
    // The ids are part of a path, whose length is limited.
    let Some(queues) = only.filter(|queues| queues.len() <= PART) else {
        return api
            .listings
            .led
            .get(async { Arc::new(api.peers.get_all(authorization, LOCAL, led_here(api, None)).await) })
            .await;
    };
    let mut paths: BTreeMap<NodeId, String> = BTreeMap::new();
    {
        // Each node is asked for those of the queues that it leads. Nodes that lead none are asked,
        // too, because the result shows which mirrors are down.
        let catalog = api.cluster.catalog();
        paths.extend(catalog.nodes().map(|node| (node.id(), format!("{LOCAL}?queues="))));
        for queue in queues {
            let leader = catalog.queue(*queue).and_then(|queue| queue.assignment.leader);
            if let Some(path) = leader.and_then(|leader| paths.get_mut(&leader.node)) {
                path.push_str(&format!("{},", queue.0));
            }
        }
    }
    Arc::new(api.peers.get_each(authorization, paths, led_here(api, only)).await)
}

/// Serializes in a thread for blocking work, because the result may be long.
pub(crate) async fn json_of(rows: impl Serialize + Send + 'static) -> Bytes {
    let written = warren_tasks::spawn_blocking(move || serde_json::to_vec(&rows));
    // Text and numbers can always be written as JSON.
    written.await.ok().and_then(Result::ok).unwrap_or_default().into()
}
