//! Federation: reads RabbitMQ's parameters for upstreams and upstream sets, and plans the links
//! of federated exchanges and queues.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value as Json};
use warren_amqp::uri::Uri;
use warren_amqp::{FieldTable, Value};
use warren_broker::authorization::Principal;
use warren_broker::authorization::owned::Owned;
use warren_broker::catalog::arguments::to_wire;
use warren_catalog::links::PURPOSE;
use warren_catalog::{self as catalog, Exchange, Pattern, Queue, State};

use super::buffer;
use super::error::PlanError;
use super::headers::{Hops, Marks, RECEIVED_FROM};
use super::json::{self, OneOrMany};
use super::plan::{
    AckMode, Authority, Extent, Federated, Flags, From, Kind, LinkKey, LinkPlan, Origin, QueuePlan, SourcePlan,
    TargetPlan, To,
};
use super::subscription::{Subscription, TapKind};

/// The component name of upstreams.
pub const UPSTREAM: &str = "federation-upstream";
/// The component name of upstream sets.
pub(super) const UPSTREAM_SET: &str = "federation-upstream-set";
/// The set of all upstreams of a vhost, which always exists.
const ALL: &str = "all";

/// The default prefetch.
const PREFETCH: u16 = 1000;
/// By default, how many seconds pass before a link reconnects.
const RECONNECT: f64 = 5.0;
/// By default, how many times a message is passed on.
const MAX_HOPS: u32 = 1;

/// The value of a `federation-upstream` parameter, with RabbitMQ's names.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct Upstream {
    uri: OneOrMany,
    #[serde(default)]
    exchange: Option<String>,
    #[serde(default)]
    queue: Option<String>,
    #[serde(default, deserialize_with = "json::prefetch")]
    prefetch_count: Option<u16>,
    #[serde(default)]
    reconnect_delay: Option<f64>,
    #[serde(default)]
    ack_mode: Option<String>,
    #[serde(default)]
    trust_user_id: bool,
    #[serde(default)]
    max_hops: Option<u32>,
    #[serde(default)]
    expires: Option<i64>,
    #[serde(default)]
    message_ttl: Option<i64>,
    #[serde(default)]
    queue_type: Option<String>,
    #[serde(default)]
    consumer_tag: Option<String>,
    #[serde(default)]
    resource_cleanup_mode: CleanUp,
    /// RabbitMQ knows these keys. They have no meaning here, so they are accepted and ignored.
    #[serde(default, rename = "ha-policy")]
    _ha_policy: Option<Json>,
    #[serde(default, rename = "bind-nowait")]
    _bind_nowait: Option<Json>,
    #[serde(default, rename = "channel-use-mode")]
    _channel_use_mode: Option<Json>,
    /// The owner of the upstream, and that of the set if it overrides settings.
    #[serde(skip)]
    owners: Vec<Principal>,
}

/// The fate of a link's queue at the upstream when the link is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum CleanUp {
    /// The queue is emptied and deleted.
    #[default]
    Default,
    /// The queue is kept.
    Never,
}

impl Upstream {
    /// Reads and checks the value of a parameter.
    pub(super) fn read(value: &Json, vhost: &str) -> Result<Self, PlanError> {
        check_numbers(value)?;
        let upstream: Self = serde_json::from_value(value.clone())?;
        json::uris("uri", &upstream.uri, vhost)?;
        ack(upstream.ack_mode.as_deref())?;
        Ok(upstream)
    }
}

/// Checks the numbers of an upstream, or of an entry in a set.
fn check_numbers(settings: &Json) -> Result<(), PlanError> {
    json::check_integer(settings, "prefetch-count", json::PREFETCH_COUNTS)?;
    json::check_integer(settings, "max-hops", 1..=u32::MAX.into())?;
    for key in ["expires", "message-ttl"] {
        json::check_integer(settings, key, i64::MIN.into()..=i64::MAX.into())?;
    }
    delay(settings.get("reconnect-delay").and_then(Json::as_f64)).map(drop)
}

fn ack(mode: Option<&str>) -> Result<AckMode, PlanError> {
    match mode {
        None | Some("on-confirm") => Ok(AckMode::OnConfirm),
        Some("on-publish") => Ok(AckMode::OnPublish),
        Some("no-ack") => Ok(AckMode::NoAck),
        Some(other) => Err(PlanError::AckMode(other.to_owned())),
    }
}

fn delay(seconds: Option<f64>) -> Result<Duration, PlanError> {
    json::seconds("reconnect-delay", seconds.unwrap_or(RECONNECT))
}

/// Checks the value of a `federation-upstream-set` parameter.
pub(super) fn check_set(value: &Json) -> Result<(), PlanError> {
    let entries = value.as_array().ok_or(PlanError::SetNotAList)?;
    for entry in entries {
        entry.get("upstream").and_then(Json::as_str).ok_or(PlanError::SetEntry)?;
        check_numbers(entry)?;
    }
    Ok(())
}

/// The upstreams that an exchange or queue is federated with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Upstreams<'a> {
    /// One.
    One(&'a str),
    /// Those in a set.
    Set(&'a str),
    /// Those whose names match.
    Matching(Pattern),
}

/// Reads the wanted upstreams of a vhost, by name. Settings in a set's entry override those of
/// the upstream.
pub(super) fn upstreams(
    catalog: &State,
    vhost: &str,
    wanted: &Upstreams<'_>,
) -> Vec<(String, Result<Upstream, PlanError>)> {
    let parameter = |component: &'static str, name: &str| {
        let key =
            catalog::ParameterKey { component: component.to_owned(), vhost: vhost.to_owned(), name: name.to_owned() };
        let text =
            catalog.parameters().get(&key).ok_or_else(|| PlanError::MissingParameter(component, name.to_owned()))?;
        Ok::<_, PlanError>(Owned::parse(text))
    };
    let all = |are_meant: &dyn Fn(&str) -> bool| {
        let of_vhost = catalog.parameters().of(UPSTREAM).filter(|(key, _)| key.vhost == vhost && are_meant(&key.name));
        of_vhost.map(|(key, _)| (key.name.clone(), Map::new())).collect()
    };
    let mut set_owner = None;
    let entries: Vec<(String, Map<String, Json>)> = match wanted {
        Upstreams::One(name) => vec![((*name).to_owned(), Map::new())],
        Upstreams::Set(ALL) => all(&|_| true),
        Upstreams::Matching(pattern) => all(&|name| pattern.is_match(name)),
        Upstreams::Set(name) => match parameter(UPSTREAM_SET, name) {
            Ok(Owned { owner, value: Json::Array(entries) }) => {
                set_owner = owner;
                let named = |entry| {
                    let Json::Object(mut entry) = entry else { return None };
                    let name = entry.remove("upstream")?.as_str()?.to_owned();
                    Some((name, entry))
                };
                entries.into_iter().filter_map(named).collect()
            }
            Ok(_) => vec![((*name).to_owned(), Map::new())],
            Err(error) => return vec![((*name).to_owned(), Err(error))],
        },
    };
    let read = |name: &str, overrides: Map<String, Json>| {
        let Owned { owner, mut value } = parameter(UPSTREAM, name)?;
        let owners = owner.into_iter().chain(set_owner.clone().filter(|_| !overrides.is_empty())).collect();
        if let Json::Object(object) = &mut value {
            object.extend(overrides);
        }
        Upstream::read(&value, vhost).map(|upstream| Upstream { owners, ..upstream })
    };
    entries.into_iter().map(|(name, overrides)| (name.clone(), read(&name, overrides))).collect()
}

/// This cluster, as its links name it to others.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalSite<'a> {
    pub(super) cluster: &'a str,
    pub(super) vhost: &'a str,
}

/// The link that copies messages routed by the upstream's exchange to an exchange here.
pub(super) fn exchange_link(
    here: LocalSite<'_>,
    catalog: &State,
    exchange: &str,
    name: &str,
    upstream: &Upstream,
) -> Result<LinkPlan, PlanError> {
    let theirs = upstream.exchange.clone().unwrap_or_else(|| exchange.to_owned());
    let uris = json::uris("uri", &upstream.uri, here.vhost)?;
    let max_hops = upstream.max_hops.unwrap_or(MAX_HOPS);
    let mut arguments = vec![(PURPOSE.0, Value::from(PURPOSE.1))];
    // The upstream would refuse a queue with any other time, so such a time means no limit.
    let expires = upstream.expires.filter(|millis| (1..=catalog::MAX_TIME).contains(millis));
    let message_ttl = upstream.message_ttl.filter(|millis| (0..=catalog::MAX_TIME).contains(millis));
    arguments.extend(expires.map(|millis| ("x-expires", Value::I64(millis))));
    arguments.extend(message_ttl.map(|millis| ("x-message-ttl", Value::I64(millis))));
    // RabbitMQ 4 names the type whatever the upstream's default is, and cannot take over a buffer of another type.
    arguments.push(("x-queue-type", Value::text(upstream.queue_type.as_deref().unwrap_or("classic").to_owned())));
    let (queue, naming) = buffer::plan(catalog, (&uris, &theirs), (here, exchange), fields(arguments))?;
    let found = catalog.exchange(here.vhost, exchange)?;
    // As in RabbitMQ, the link binds to the upstream's exchange, unless a binding cannot express what it needs.
    let tap = (found.picks_one_binding() || found.history().is_some()).then_some(TapKind::Fanout);
    let subscription = Subscription::of(here, (exchange, found), max_hops, tap);
    let kind = found.kind.name().to_owned();
    let arguments = to_wire(&found.arguments);
    let hop_filter = Some(fields(vec![
        ("x-max-hops", Value::I64(max_hops.into())),
        ("x-downstream-name", Value::text(here.cluster.to_owned())),
        ("x-downstream-vhost", Value::text(here.vhost.to_owned())),
    ]));
    let marks = Marks {
        passed: Some((RECEIVED_FROM, received_from(&uris, "exchange", &theirs))),
        drop_user: !upstream.trust_user_id,
        hops: Some(Hops {
            max: usize::try_from(max_hops).unwrap_or(usize::MAX),
            here: (here.cluster.to_owned(), here.vhost.to_owned()),
            direct: Vec::new(),
        }),
        ..Marks::default()
    };
    let stays = upstream.resource_cleanup_mode == CleanUp::Never;
    let from = From::Federated(Federated {
        exchange: theirs,
        kind,
        arguments,
        flags: flags_of(found),
        queue,
        naming,
        hop_filter,
        subscription,
        stays,
    });
    plan(
        here,
        Kind::ExchangeFederation,
        exchange,
        name,
        upstream,
        from,
        To::Exchange { name: Some(exchange.to_owned()), key: None },
        marks,
    )
}

/// The link that moves messages from the upstream's queue to consumers that wait here.
pub(super) fn queue_link(
    here: LocalSite<'_>,
    queue: &Queue,
    name: &str,
    upstream: &Upstream,
) -> Result<LinkPlan, PlanError> {
    let theirs = upstream.queue.clone().unwrap_or_else(|| queue.name.clone());
    let uris = json::uris("uri", &upstream.uri, here.vhost)?;
    let marks = Marks {
        passed: Some((RECEIVED_FROM, received_from(&uris, "queue", &theirs))),
        drop_user: !upstream.trust_user_id,
        here: Some((here.cluster.to_owned(), here.vhost.to_owned())),
        ..Marks::default()
    };
    // The same application may start at the upstream later, and declares the queue as it did here.
    let flags = Flags { durable: queue.durable, auto_delete: queue.auto_delete };
    let from = From::Queue(QueuePlan { name: theirs, arguments: Some(to_wire(&queue.arguments)), flags });
    let to = To::Queue(QueuePlan::existing(&queue.name));
    let mut plan = plan(here, Kind::QueueFederation, &queue.name, name, upstream, from, to, marks)?;
    plan.source.tag.get_or_insert_with(|| format!("federation-link-{name}"));
    Ok(plan)
}

#[allow(clippy::too_many_arguments, reason = "the parts of a plan")]
fn plan(
    here: LocalSite<'_>,
    kind: Kind,
    name: &str,
    upstream_name: &str,
    upstream: &Upstream,
    from: From,
    to: To,
    marks: Marks,
) -> Result<LinkPlan, PlanError> {
    let key = LinkKey { kind, vhost: here.vhost.to_owned(), name: name.to_owned(), upstream: upstream_name.to_owned() };
    // The upstream's own consumers come first, so that messages stay where they can be consumed.
    let consumer = FieldTable::from([("x-priority", Value::I32(-1))]);
    Ok(LinkPlan {
        key,
        origin: Origin::Policy,
        source: SourcePlan {
            uris: json::uris("uri", &upstream.uri, here.vhost)?,
            address: None,
            from,
            prefetch: upstream.prefetch_count.unwrap_or(PREFETCH),
            consumer,
            tag: upstream.consumer_tag.clone(),
            site: None,
        },
        target: TargetPlan { uris: vec![Uri::local(here.vhost)], address: None, to },
        ack: ack(upstream.ack_mode.as_deref())?,
        extent: Extent::Forever,
        lifetime: None,
        marks,
        reconnect: Some(delay(upstream.reconnect_delay)?),
        authority: Authority { owners: upstream.owners.clone(), ..Authority::default() },
    })
}

/// The entry of `x-received-from` for messages from an upstream's `exchange` or `queue`. Once connected,
/// `Marks::of_source` adds the cluster's name.
pub(super) fn received_from(uris: &[Uri], what: &'static str, theirs: &str) -> FieldTable {
    let redacted = uris.first().map(|uri| Uri { username: String::new(), password: String::new(), ..uri.clone() });
    fields(vec![
        ("uri", Value::text(redacted.map(|uri| uri.to_string()).unwrap_or_default())),
        (what, Value::text(theirs)),
        ("vhost", Value::text(uris.first().map(|uri| uri.vhost.clone()).unwrap_or_default())),
    ])
}

fn fields(fields: Vec<(&'static str, Value)>) -> FieldTable {
    fields.into_iter().map(|(name, value)| (Bytes::from_static(name.as_bytes()), value)).collect()
}

/// The flags with which a link declares an exchange at an upstream that lacks it.
pub(super) const fn flags_of(exchange: &Exchange) -> Flags {
    Flags { durable: exchange.durable, auto_delete: exchange.auto_delete }
}
