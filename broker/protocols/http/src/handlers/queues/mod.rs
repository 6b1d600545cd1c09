//! Queues, cluster-wide: the catalog's entry of each queue combined with its leader's report. Every
//! node reports the queues that it leads at [`LOCAL`]; the node that handles a request merges these
//! reports. For one page it asks only for the queues on that page.
//!
//! - `row.rs`: a queue with Warren's own fields; `rabbitmq.rs`: RabbitMQ's fields; `partitions.rs`: sums
//! - `reports.rs`: the reports of leaders; `change.rs`: declares, deletes and purges queues
//! - `groups.rs`: the deepest and the oldest message groups
//! - `explain.rs`: why a queue backs up, with `cause.rs`, `diagnosis.rs`, `findings.rs` and `forecast.rs`
//! - `pause.rs`: pauses deliveries
//! - `contents.rs`: browses, deletes and moves chosen messages; `moves.rs`: moves or redrives the ready ones
//! - `leader.rs`: carries out the orders of these two on the queue's leader, with `removal.rs`

mod cause;
pub(crate) mod change;
pub(crate) mod contents;
mod diagnosis;
pub(crate) mod explain;
mod findings;
mod forecast;
pub(crate) mod groups;
pub(crate) mod leader;
pub(crate) mod moves;
pub(crate) mod partitions;
pub(crate) mod pause;
mod rabbitmq;
mod removal;
pub(crate) mod reports;
mod row;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::Path;
use axum::http::Uri;
use axum::response::IntoResponse;
use bytes::Bytes;
use serde_json::{Map, Value, json};
use warren_catalog::{Queue, State};
use warren_definitions::fields::{Field, Kind, optional};
use warren_definitions::policies::PolicyIndex;
use warren_http_client::model::{LocalQueue, LocalQueues, QueueRow};
use warren_metrics::history::{self, Samples, Span};
use warren_service::node_name;
use warren_types::{Process, QueueId};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::queues::reports::{LOCAL, Measures, PART, ask_led, measured_here, statuses};
use crate::handlers::{clients, spans};
use crate::listing::{Extent, Listing, Page, document};
use crate::peers::Responses;
use crate::request::Query;
use crate::state::Api;

pub(crate) use row::{row, says};

/// Query parameters of lists of queues, besides those of all lists.
pub(crate) const FILTER: &[Field] = &[
    optional("vhost", Kind::Text, "only queues of this virtual host"),
    optional("disable_stats", Kind::Flag, "omit statistics"),
    optional("enable_queue_totals", Kind::Flag, "with disable_stats: include message counts"),
    optional(EXCLUDE_STREAMS, Kind::Flag, "omit streams, including the partitions of super streams"),
];

/// The query parameter that leaves streams out of lists and backlogs.
pub(crate) const EXCLUDE_STREAMS: &str = "exclude_streams";

/// The queues that a list is about.
#[derive(Clone, Copy, Debug, Default)]
struct Selection<'a> {
    vhost: Option<&'a str>,
    /// Only the queues that this user has created.
    declarer: Option<&'a str>,
    excludes_streams: bool,
}

impl<'a> Selection<'a> {
    fn of(vhost: Option<&'a str>, query: &Query) -> Self {
        Self { vhost, declarer: None, excludes_streams: query.flag(EXCLUDE_STREAMS) }
    }

    fn includes(self, catalog: &State, id: QueueId) -> bool {
        (!self.excludes_streams || catalog.queue(id).is_some_and(|queue| !queue.is_stream()))
            && self.declarer.is_none_or(|user| catalog.declarer(id) == Some(user))
    }
}

/// How much is shown of each queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Detail {
    /// `disable_stats`: only what was declared.
    no_stats: bool,
    /// `enable_queue_totals`: the numbers of messages nevertheless.
    totals: bool,
}

impl Detail {
    fn of(query: &Query) -> Self {
        let no_stats = query.flag("disable_stats");
        Self { no_stats, totals: no_stats && query.flag("enable_queue_totals") }
    }
}

/// Everything that is needed to show queues.
pub(crate) struct Shown {
    responses: Arc<Responses<LocalQueues>>,
    /// Ready messages in this node's copies, by queue id, for queues whose leader does not answer.
    copies: BTreeMap<u64, u64>,
    outage: Option<String>,
    live: Vec<Process>,
    policies: PolicyIndex,
    detail: Detail,
}

impl Shown {
    async fn new(api: &Api, user: &User, only: Option<&[QueueId]>, detail: Detail) -> Self {
        let only: Option<Vec<QueueId>> = only.map(|only| {
            let catalog = api.cluster.catalog();
            only.iter().flat_map(|queue| catalog.partitions(*queue)).map(|(id, _)| id).collect()
        });
        let only = only.as_deref();
        let responses = match detail.no_stats && !detail.totals {
            true => Arc::default(),
            false => ask_led(api, &user.authorization, only).await,
        };
        let outage = api.cluster.outage();
        let is_complete = outage.is_none() && responses.values().all(Result::is_ok);
        let copies = if is_complete { Vec::new() } else { statuses(api, only).await };
        let copies = copies.into_iter().map(|status| (status.queue.0, status.ready)).collect();
        let policies = PolicyIndex::of(&api.cluster.catalog());
        Self { responses, copies, outage, live: api.cluster.live(), policies, detail }
    }

    /// Asks the leaders of these queues.
    pub(crate) async fn of(api: &Api, user: &User, queues: &[QueueId]) -> Self {
        Self::new(api, user, Some(queues), Detail::default()).await
    }

    /// One separately replicated queue or partition, with Warren's own fields.
    pub(crate) fn replicated(&self, catalog: &State, id: QueueId, queue: &Queue) -> QueueRow {
        let down = self.responses.iter().filter(|(_, responses)| responses.is_err());
        let down: BTreeSet<String> = down.map(|(node, _)| node_name(catalog, *node)).collect();
        row::unserved(row(catalog, id, queue, &self.responses), &self.copies, self.outage.as_deref(), &down)
    }

    /// One queue with all its partitions, and Warren's own fields.
    fn whole(&self, catalog: &State, id: QueueId) -> Option<QueueRow> {
        let rows = catalog.partitions(id).map(|(id, partition)| self.replicated(catalog, id, partition));
        partitions::combine_rows(catalog, id, rows.collect())
    }

    /// The reports of the leaders of a queue's partitions.
    fn reports(&self, catalog: &State, id: QueueId) -> impl Iterator<Item = &LocalQueue> {
        let leaders: Vec<_> = catalog.partitions(id).filter_map(|(id, it)| Some((id, it.assignment.leader?))).collect();
        leaders.into_iter().filter_map(|(id, leader)| self.responses.get(&leader.node)?.as_ref().ok()?.get(&id.0))
    }

    /// One queue with Warren's own fields and RabbitMQ's.
    fn show(&self, catalog: &State, id: QueueId, queue: &Queue) -> Map<String, Value> {
        let Some(row) = self.whole(catalog, id) else { return Map::new() };
        let mut shown = rabbitmq::declared(catalog, queue, &row, &self.live, &self.policies);
        if self.detail.no_stats {
            let keep = ["type", "durable", "auto_delete", "exclusive", "arguments", "node", "policy", "slave_nodes"];
            let more = ["synchronised_slave_nodes", "members", "online", "leader"];
            shown.retain(|key, value| {
                (keep.contains(&key.as_str()) || more.contains(&key.as_str())) && !value.is_null()
            });
            let own = json!({"name": row.name, "vhost": row.vhost, "state": "running"});
            extend(&mut shown, own);
            if self.detail.totals {
                let messages = row.ready + row.unacked;
                extend(
                    &mut shown,
                    json!({"messages": messages, "messages_ready": row.ready, "messages_unacknowledged": row.unacked}),
                );
            }
            return shown;
        }
        shown.extend(rabbitmq::counts(&row, &partitions::combine_reports(self.reports(catalog, id))));
        // Text and numbers can always be written as JSON.
        extend(&mut shown, serde_json::to_value(&row).unwrap_or_default());
        shown
    }
}

fn extend(map: &mut Map<String, Value>, with: Value) {
    if let Value::Object(with) = with {
        map.extend(with);
    }
}

/// `GET /api/queues`. With `name` and without `page`, returns the queue of that name in each vhost,
/// including delay queues: the internal queues that hold delayed messages.
pub(crate) async fn list(user: User, api: Api, uri: Uri, list: Listing) -> ApiResult {
    let query = Query::parse(uri.query());
    let vhost = query.text("vhost").map(str::to_owned);
    let selection = Selection::of(vhost.as_deref(), &query);
    if let (Some(name), None) = (query.text("name"), &list.page) {
        let ids: Vec<QueueId> = {
            let catalog = api.cluster.catalog();
            let seen = |id: &QueueId| catalog.queue(*id).is_some_and(|queue| user.sees(&catalog, &queue.vhost));
            let named = named(&catalog, vhost.as_ref(), name).into_iter();
            named.filter(seen).filter(|id| selection.includes(&catalog, *id)).collect()
        };
        return Ok(list.whole(rows(&api, &user, &ids, Detail::of(&query)).await));
    }
    if uri.query().is_none() && user.is_monitor() {
        let whole = async { everything(&api, &user, selection, Detail::default(), &list).await };
        return Ok(document(api.listings.all.get(whole).await));
    }
    answer(&api, &user, selection, &query, &list).await
}

/// `GET /api/queues/{vhost}`.
pub(crate) async fn of_vhost(user: User, api: Api, Path(vhost): Path<String>, uri: Uri, list: Listing) -> ApiResult {
    let query = Query::parse(uri.query());
    answer(&api, &user, Selection::of(Some(&vhost), &query), &query, &list).await
}

/// `GET /api/users/{name}/queues`. As in RabbitMQ, the user need not exist.
pub(crate) async fn of_user(user: User, api: Api, Path(name): Path<String>, uri: Uri, list: Listing) -> ApiResult {
    let query = Query::parse(uri.query());
    let selection = Selection { declarer: Some(&name), ..Selection::of(query.text("vhost"), &query) };
    answer(&api, &user, selection, &query, &list).await
}

async fn answer(api: &Api, user: &User, selection: Selection<'_>, query: &Query, list: &Listing) -> ApiResult {
    let detail = Detail::of(query);
    match &list.page {
        Some(page) => on_page(api, user, selection, detail, list, page).await,
        None if list.sort.is_some() || list.reverse => {
            let ids = seen(api, user, selection, |_| true);
            list.answer(rows(api, user, &ids, detail).await)
        }
        None => Ok(document(everything(api, user, selection, detail, list).await)),
    }
}

/// The queues that the user may see, sorted by vhost and name, including delay queues of delayed
/// messages.
fn seen(api: &Api, user: &User, selection: Selection<'_>, is_wanted: impl Fn(&str) -> bool) -> Vec<QueueId> {
    let catalog = api.cluster.catalog();
    let vhosts = catalog.vhosts().filter(|(name, _)| selection.vhost.is_none_or(|vhost| vhost == *name));
    let mut ids = Vec::new();
    for (_, vhost) in vhosts.filter(|(name, _)| user.sees(&catalog, name)) {
        let rooms = vhost.exchanges.values().filter_map(|exchange| exchange.hidden_queue);
        let rooms = rooms.filter_map(|id| Some((catalog.queue(id)?.name.as_str(), id)));
        let queues = vhost.queues.iter().map(|(name, id)| (name.as_str(), *id)).chain(rooms);
        let found = queues.filter(|(name, id)| is_wanted(name) && selection.includes(&catalog, *id));
        let mut found: Vec<(&str, QueueId)> = found.collect();
        found.sort_unstable();
        ids.extend(found.into_iter().map(|(_, id)| id));
    }
    ids
}

/// Returns one page. Leaders are asked only for the sort key of all queues, and for full details of
/// the queues on the page.
async fn on_page(
    api: &Api,
    user: &User,
    selection: Selection<'_>,
    detail: Detail,
    list: &Listing,
    page: &Page,
) -> ApiResult {
    let total = seen(api, user, selection, |_| true).len();
    let mut ids = seen(api, user, selection, |name| page.is_for(name));
    let is_natural = |key: &str| ["name", "vhost"].contains(&key);
    if let Some(key) = list.sort.as_deref().filter(|key| !is_natural(key)) {
        // Sorting by any other key needs the full details of all queues.
        let Some(measure) = rabbitmq::measure(key) else {
            return list.answer(rows(api, user, &ids, detail).await);
        };
        let path = format!("{LOCAL}?measure={key}");
        let responses = api.peers.get_all(&user.authorization, &path, measured_here(api, measure)).await;
        let mut measures = Measures::new();
        for (id, value) in responses.into_values().filter_map(Result::ok).flatten() {
            *measures.entry(QueueId(id).base().0).or_default() += value;
        }
        let of = |id: &QueueId| measures.get(&id.0).copied().unwrap_or_default();
        ids.sort_by(|a, b| of(a).partial_cmp(&of(b)).unwrap_or(Ordering::Equal));
    } else if list.sort.as_deref() == Some("name") {
        let catalog = api.cluster.catalog();
        ids.sort_by_key(|id| catalog.queue(*id).map(|queue| queue.name.clone()));
    }
    if list.reverse {
        ids.reverse();
    }
    let Extent { from, to } = page.extent(ids.len())?;
    let rows = rows(api, user, &ids[from..to], detail).await;
    Ok(list.paged(page, total, ids.len(), rows))
}

/// The rows of these queues, in this order.
async fn rows(api: &Api, user: &User, ids: &[QueueId], detail: Detail) -> Vec<Value> {
    let shown = Shown::new(api, user, Some(ids), detail).await;
    let catalog = api.cluster.catalog();
    let known = ids.iter().filter_map(|id| Some((*id, catalog.queue(*id)?)));
    known.map(|(id, queue)| Value::Object(shown.show(&catalog, id, queue))).collect()
}

/// All queues that the user may see, sorted by vhost and name, as JSON. The catalog is locked for
/// [`PART`] queues at a time.
async fn everything(api: &Api, user: &User, selection: Selection<'_>, detail: Detail, list: &Listing) -> Bytes {
    let shown = Shown::new(api, user, None, detail).await;
    let ids = seen(api, user, selection, |_| true);
    let mut text = b"[".to_vec();
    for part in ids.chunks(PART) {
        {
            let catalog = api.cluster.catalog();
            for (id, queue) in part.iter().filter_map(|id| Some((*id, catalog.queue(*id)?))) {
                if text.len() > 1 {
                    text.push(b',');
                }
                list.write(&mut text, Value::Object(shown.show(&catalog, id, queue)));
            }
        }
        tokio::task::yield_now().await;
    }
    text.push(b']');
    text.into()
}

/// The queues with this name, by vhost, including delay queues of delayed messages.
fn named(catalog: &State, vhost: Option<&String>, name: &str) -> Vec<QueueId> {
    let mut found = Vec::new();
    for (vhost, of_vhost) in catalog.vhosts().filter(|(known, _)| vhost.is_none_or(|vhost| vhost == known)) {
        found.extend(catalog.queue_named(vhost, name).map(|(id, _)| id));
        let rooms = of_vhost.exchanges.values().filter_map(|exchange| exchange.hidden_queue);
        found.extend(rooms.filter(|room| catalog.queue(*room).is_some_and(|queue| queue.name == name)));
    }
    found
}

/// Samples of a queue's counters, over all its partitions.
async fn samples(api: &Api, user: &User, queue: QueueId, span: Span) -> Samples {
    let ids: Vec<QueueId> = api.cluster.catalog().partitions(queue).map(|(id, _)| id).collect();
    let mut all = Vec::with_capacity(ids.len());
    for id in ids {
        all.push(samples_of_partition(api, user, id, span).await);
    }
    partitions::combine_samples(all)
}

/// Asks a partition's replicas for samples of its counters. Those of mirrors fill the gaps in the leader's.
async fn samples_of_partition(api: &Api, user: &User, queue: QueueId, span: Span) -> Samples {
    let Some(assignment) = api.cluster.catalog().queue(queue).map(|queue| Arc::clone(&queue.assignment)) else {
        return Samples::new();
    };
    let leader = assignment.leader.map(|leader| leader.node);
    let path = format!("{LOCAL}?samples={}&samples_age={}&samples_incr={}", queue.0, span.age, span.incr);
    // A mirror that is not in sync has outdated counters, and may not answer.
    let paths = assignment.isr.iter().map(|member| member.node).chain(leader).map(|node| (node, path.clone()));
    let here = async { api.metrics.sampler.samples(queue, span) };
    let mut responses = api.peers.get_each(&user.authorization, paths.collect(), here).await;
    let own = leader.and_then(|leader| responses.remove(&leader));
    let until = own.iter().flatten().filter_map(|own| own.keys().next_back().copied()).next().unwrap_or(u64::MAX);
    let all = responses.into_values().chain(own).filter_map(Result::ok).flatten();
    all.filter(|(at, _)| *at <= until).collect()
}

/// Adds samples to the fields that have them in RabbitMQ. Their counters are in the sampler's
/// order.
fn sampled(row: &mut Map<String, Value>, samples: &Samples, is_lengths: bool) {
    if is_lengths {
        for (nth, name) in ["messages_ready_details", "messages_unacknowledged_details"].into_iter().enumerate() {
            row.get_mut(name).into_iter().for_each(|details| history::add_details(details, samples, nth));
        }
        let whole = samples.iter().map(|(at, counts)| (*at, vec![counts.iter().take(2).sum()])).collect();
        row.get_mut("messages_details").into_iter().for_each(|details| history::add_details(details, &whole, 0));
    } else if let Some(stats) = row.get_mut("message_stats") {
        for (nth, name) in [(2, "publish"), (3, "deliver_get"), (6, "get"), (8, "redeliver"), (9, "ack")] {
            history::add_details(&mut stats[format!("{name}_details")], samples, nth);
        }
    }
}

/// `GET /api/queues/{vhost}/{name}`: a queue with its consumers.
pub(crate) async fn one(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    uri: Uri,
    list: Listing,
) -> ApiResult {
    let id = {
        let catalog = api.cluster.catalog();
        catalog.queue_named(&vhost, &name).map_err(|refusal| ApiError::missing(refusal.to_string()))?.0
    };
    let detail = Detail::of(&Query::parse(uri.query()));
    let row = rows(&api, &user, &[id], detail).await.pop();
    let Some(Value::Object(mut row)) = row else {
        return Err(ApiError::missing(format!("no queue '{name}' in vhost '{vhost}'")));
    };
    let query = Query::parse(uri.query());
    for (name, is_lengths) in [("lengths", true), ("msg_rates", false)] {
        if let Some(span) = spans::parse(&query, name)? {
            sampled(&mut row, &samples(&api, &user, id, span).await, is_lengths);
        }
    }
    if !detail.no_stats {
        let consumers = clients::consumers_of(&api, &user, id).await;
        extend(&mut row, json!({"consumer_details": consumers, "incoming": [], "deliveries": []}));
    }
    Ok(list.one(Value::Object(row)).into_response())
}
