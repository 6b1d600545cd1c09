//! The messages that a link wants from an upstream's exchange.

use std::collections::BTreeMap;

use warren_amqp::FieldTable;
use warren_broker::catalog::arguments::to_wire;
use warren_catalog::links::BOUND_FROM;
use warren_catalog::{Arguments, Exchange, Value};

use super::federation::LocalSite;

/// The part of a link's plan that changes with the bindings of its exchange. A running link follows it without reconnecting.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Subscription {
    /// The bindings' arguments, by routing key and encoded arguments.
    pub(super) bindings: BTreeMap<(String, Vec<u8>), FieldTable>,
    /// The type of the link's tap. `None` if the link binds to the upstream's exchange even where taps are supported.
    pub(super) tap: Option<TapKind>,
    /// Whether the exchange routes each message to only one binding, so that a link without a tap competes with queues.
    pub(super) picks_one_binding: bool,
}

/// The exchange types by which a tap selects messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TapKind {
    /// It takes all messages, whatever the bindings are.
    Fanout,
    Direct,
    Topic,
    Headers,
}

impl TapKind {
    pub(super) const ALL: [Self; 4] = [Self::Fanout, Self::Direct, Self::Topic, Self::Headers];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Fanout => "fanout",
            Self::Direct => "direct",
            Self::Topic => "topic",
            Self::Headers => "headers",
        }
    }

    /// The tap that passes every message that an exchange can route or keep.
    pub(super) fn of(exchange: &Exchange) -> Self {
        Self::ALL.into_iter().find(|kind| kind.name() == exchange.routes_as().name()).unwrap_or(Self::Fanout)
    }
}

impl Subscription {
    /// The subscription for the bindings that an exchange has here. A binding that a link made here for a cluster further
    /// downstream is passed on only while it has hops left. Otherwise clusters in a ring would keep each other's alive.
    pub(super) fn of(
        here: LocalSite<'_>,
        (name, exchange): (&str, &Exchange),
        max_hops: u32,
        tap: Option<TapKind>,
    ) -> Self {
        let bindings = exchange.bindings.iter().filter_map(|binding| {
            let arguments = to_wire(&passed_on(here, name, &binding.arguments, max_hops)?);
            Some(((binding.routing_key.clone(), arguments.as_bytes().to_vec()), arguments))
        });
        Self { bindings: bindings.collect(), tap, picks_one_binding: exchange.picks_one_binding() }
    }
}

/// The arguments of a binding at the upstream; `None` if it is not passed on.
fn passed_on(here: LocalSite<'_>, exchange: &str, arguments: &Arguments, max_hops: u32) -> Option<Arguments> {
    let hops = hops_left(arguments, max_hops)?;
    let mut arguments = arguments.clone();
    let before = match arguments.remove(BOUND_FROM) {
        Some(Value::Array(before)) => before,
        _ => Vec::new(),
    };
    let has_been_here = before.iter().any(|entry| {
        let Value::Table(entry) = entry else { return false };
        let is = |key: &str, wanted: &str| entry.get(key).and_then(Value::as_str) == Some(wanted);
        is("cluster-name", here.cluster) && is("vhost", here.vhost)
    });
    let entry = Arguments::from([
        ("cluster-name".to_owned(), Value::text(here.cluster)),
        ("vhost".to_owned(), Value::text(here.vhost)),
        ("exchange".to_owned(), Value::text(exchange)),
        ("hops".to_owned(), Value::I64(i64::from(hops))),
    ]);
    // A binding that also matches `x-` headers would require this one in every message.
    if !arguments.get("x-match").and_then(Value::as_str).is_some_and(|mode| mode.ends_with("-with-x")) {
        arguments
            .insert(BOUND_FROM.to_owned(), Value::Array([Value::Table(entry)].into_iter().chain(before).collect()));
    }
    (!has_been_here).then_some(arguments)
}

/// How many times messages of a binding may still be passed on; `None`: not at all.
fn hops_left(arguments: &Arguments, max_hops: u32) -> Option<u32> {
    let Some(Value::Array(passed)) = arguments.get(BOUND_FROM) else { return Some(max_hops) };
    let Some(Value::Table(latest)) = passed.first() else { return Some(max_hops) };
    let hops = latest.get("hops").and_then(Value::as_integer).and_then(|hops| u32::try_from(hops).ok())?;
    Some(max_hops.min(hops.saturating_sub(1))).filter(|hops| *hops > 0)
}
