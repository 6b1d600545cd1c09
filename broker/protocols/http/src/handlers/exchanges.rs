//! Exchanges: what was declared, and how many messages go through each.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use warren_broker::operations::{Operations, exchange_name};
use warren_catalog::{Command, DeclareExchange, Exchange, ExchangeKind, Refusal, State};
use warren_definitions::arguments::to_json;
use warren_definitions::fields::{Body, Field, Kind, optional};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::queues::change::{arguments_of, check_node};
use crate::handlers::stats::counted;
use crate::listing::Listing;
use crate::request::Query;
use crate::state::Api;

/// The path at which a node reports what its clients published to exchanges.
pub(crate) const LOCAL: &str = "/api/local/exchanges";

/// Fields of the body that declares an exchange.
pub(crate) const DECLARE: &[Field] = &[
    optional("type", Kind::Text, "default: direct"),
    optional("durable", Kind::Flag, "whether it survives restarts"),
    optional("auto_delete", Kind::Flag, "whether it is deleted when its last binding is removed"),
    optional("internal", Kind::Flag, "whether only other exchanges may publish to it"),
    optional("arguments", Kind::Object, "such as alternate-exchange"),
    optional("node", Kind::Text, "a node of the cluster"),
];

/// The condition for the deletion of an exchange, as a query parameter.
pub(crate) const DELETE: &[Field] = &[optional("if-unused", Kind::Flag, "only if it has no bindings")];

/// RabbitMQ's name for the default exchange in paths.
const DEFAULT: &str = "amq.default";

/// The name of the exchange in a path.
pub(crate) fn name_of(path: &str) -> &str {
    if path == DEFAULT { "" } else { path }
}

/// How many messages went into an exchange and out of it, and the rates of both.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Traffic {
    vhost: String,
    name: String,
    counts: [u64; 2],
    rates: [f64; 2],
}

impl Traffic {
    fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(sum, count)| *sum += count);
        self.rates.iter_mut().zip(other.rates).for_each(|(sum, rate)| *sum += rate);
    }
}

pub(crate) async fn local(user: User, api: Api) -> Json<Vec<Traffic>> {
    let mut traffic = here(&api);
    let catalog = api.cluster.catalog();
    traffic.retain(|exchange| user.sees(&catalog, &exchange.vhost));
    Json(traffic)
}

fn here(api: &Api) -> Vec<Traffic> {
    let sums = {
        let stats = api.cluster.exchange_stats();
        let catalog = api.cluster.catalog();
        stats.sums(|vhost, name| catalog.exchange(vhost, name).is_ok())
    };
    let rated = sums.into_iter().map(|(vhost, name, published, routed)| {
        let rates = api.metrics.sampler.exchange_rates(&vhost, &name);
        Traffic { vhost, name, counts: [published, routed], rates }
    });
    rated.collect()
}

/// The traffic of each exchange on all nodes, by vhost and name.
async fn traffic(api: &Api, user: &User) -> BTreeMap<(String, String), Traffic> {
    let responses = api.peers.get_all(&user.authorization, LOCAL, async { here(api) }).await;
    let mut sums = BTreeMap::<_, Traffic>::new();
    for exchange in responses.into_values().filter_map(Result::ok).flatten() {
        sums.entry((exchange.vhost.clone(), exchange.name.clone())).or_default().add(&exchange);
    }
    sums
}

fn row(catalog: &State, vhost: &str, name: &str, exchange: &Exchange) -> Map<String, Value> {
    let mut row = json!({
        "name": name, "vhost": vhost, "type": exchange.kind.name(), "durable": exchange.durable,
        "auto_delete": exchange.auto_delete, "internal": exchange.internal, "arguments": to_json(&exchange.arguments),
        "user_who_performed_action": "rmq-internal",
    });
    if let Some(policy) = catalog.policies().of_exchange(vhost, name) {
        row["policy"] = policy.name.as_str().into();
    }
    if let Value::Object(row) = row { row } else { Map::new() }
}

async fn rows(api: &Api, user: &User, vhost: Option<&str>, with_stats: bool) -> Vec<Value> {
    let traffic = if with_stats { traffic(api, user).await } else { BTreeMap::new() };
    let catalog = api.cluster.catalog();
    let vhosts = catalog.vhosts().filter(|(name, _)| vhost.is_none_or(|vhost| vhost == *name));
    let mut rows = Vec::new();
    for (vhost, known) in vhosts.filter(|(name, _)| user.sees(&catalog, name)) {
        for (name, exchange) in &known.exchanges {
            let mut row = row(&catalog, vhost, name, exchange);
            if let Some(Traffic { counts: [published, routed], rates, .. }) =
                traffic.get(&(vhost.to_owned(), name.clone()))
            {
                let stats = counted([("publish_in", *published), ("publish_out", *routed)], |_| rates.to_vec());
                row.insert("message_stats".to_owned(), stats);
            }
            rows.push(Value::Object(row));
        }
    }
    rows
}

pub(crate) async fn list(user: User, api: Api, uri: Uri, list: Listing) -> ApiResult {
    let with_stats = !Query::parse(uri.query()).flag("disable_stats");
    list.answer(rows(&api, &user, None, with_stats).await)
}

pub(crate) async fn of_vhost(user: User, api: Api, Path(vhost): Path<String>, uri: Uri, list: Listing) -> ApiResult {
    let with_stats = !Query::parse(uri.query()).flag("disable_stats");
    list.answer(rows(&api, &user, Some(&vhost), with_stats).await)
}

pub(crate) async fn one(user: User, api: Api, Path((vhost, path)): Path<(String, String)>, list: Listing) -> ApiResult {
    let name = name_of(&path);
    let found = rows(&api, &user, Some(&vhost), true).await.into_iter().find(|row| row["name"] == name);
    let mut row = found.ok_or_else(|| ApiError::missing(format!("no exchange '{name}' in vhost '{vhost}'")))?;
    row["incoming"] = json!([]);
    row["outgoing"] = json!([]);
    Ok(list.one(row))
}

pub(crate) async fn declare(
    user: User,
    api: Api,
    Path((vhost, path)): Path<(String, String)>,
    bytes: Bytes,
) -> ApiResult<StatusCode> {
    let body = Body::read(&bytes, DECLARE)?;
    check_node(&api, &body)?;
    let is_new = make(&api, &user, &vhost, name_of(&path), &body).await?;
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

/// Declares an exchange as the user, and returns whether it is new.
pub(crate) async fn make(api: &Api, user: &User, vhost: &str, name: &str, body: &Body) -> ApiResult<bool> {
    let wanted = body.text("type").unwrap_or("direct");
    let kind = ExchangeKind::parse(wanted).ok_or_else(|| Refusal::UnknownExchangeType(wanted.to_owned()))?;
    let access = user.access(vhost);
    let owner = User::owner(api);
    let declare = DeclareExchange {
        vhost: vhost.to_owned(),
        name: exchange_name(name)?,
        kind,
        durable: body.flag("durable"),
        auto_delete: body.flag("auto_delete"),
        internal: body.flag("internal"),
        arguments: arguments_of(body)?,
        owner,
        live: api.cluster.live(),
    };
    let check = || {
        let catalog = api.cluster.catalog();
        let was_there = catalog.exchange(vhost, name).is_ok();
        (Operations { catalog: &catalog, access: &access, owner }.declare_exchange(declare.clone()), was_there)
    };
    let (change, was_there) = user.resolve(check).await;
    if let Some(command) = change? {
        api.cluster.propose(&user.name, command).await?;
    }
    Ok(!was_there)
}

pub(crate) async fn delete(
    user: User,
    api: Api,
    Path((vhost, path)): Path<(String, String)>,
    uri: Uri,
) -> ApiResult<StatusCode> {
    let name = name_of(&path);
    let check = || -> ApiResult<Option<Command>> {
        let catalog = api.cluster.catalog();
        catalog.exchange(&vhost, name).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
        let access = user.access(&vhost);
        let operations = Operations { catalog: &catalog, access: &access, owner: User::owner(&api) };
        Ok(operations.delete_exchange(&exchange_name(name)?, Query::parse(uri.query()).flag("if-unused"))?)
    };
    if let Some(command) = user.resolve(check).await? {
        api.cluster.propose(&user.name, command).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Messages published to the exchanges of each vhost, on all nodes, and their rate.
pub(crate) async fn published(api: &Api, user: &User) -> BTreeMap<String, (u64, f64)> {
    let mut sums = BTreeMap::<_, (u64, f64)>::new();
    for Traffic { vhost, counts, rates, .. } in traffic(api, user).await.into_values() {
        let sum = sums.entry(vhost).or_default();
        *sum = (sum.0 + counts[0], sum.1 + rates[0]);
    }
    sums
}
