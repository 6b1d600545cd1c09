//! The compiled exchanges of all vhosts. The table routes a message from exchange to exchange, and applies changes of the
//! catalog incrementally.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use warren_catalog::{Arguments, Change, Destination, Exchange as Declared, ExchangeKind, HashOn, Queue, State};
use warren_catalog::{Capability, links};
use warren_mqtt::topic::{self, TopicTree};
use warren_types::QueueId;

use super::direct::Direct;
use super::fanout::Fanout;
use super::hashed::ConsistentHash;
use super::headers::Headers;
use super::jms_topic::JmsTopic;
use super::locality::Localities;
use super::message::RoutingInput;
use super::one_of::OneOf;
use super::targets::{Found, Targets};
use super::topic::Topic;
use crate::catalog::vhosts::Metadata;
use crate::delivery::mqtt::{Audience, Subscribers, filter_of};
use crate::ports::{Addressed, Route};

/// All vhosts by name.
#[derive(Debug, Default)]
pub(super) struct Table(FxHashMap<Box<str>, Vhost>);

#[derive(Debug, Default)]
struct Vhost {
    /// Whether copies of its messages go to `amq.rabbitmq.trace`.
    is_traced: bool,
    /// The queues by name, for the default exchange.
    queues: FxHashMap<Box<str>, QueueId>,
    exchanges: FxHashMap<Box<str>, Exchange>,
    /// The names of the [taps](links), by the names of their sources.
    taps: FxHashMap<Box<str>, BTreeSet<Box<str>>>,
}

#[derive(Debug)]
struct Exchange {
    kind: Kind,
    /// The bindings that are MQTT subscriptions, by their filters. The kind does not apply to them.
    subscriptions: TopicTree<Targets>,
    /// The exchanges bound to this one, with their number of bindings.
    chains: BTreeMap<Box<str>, usize>,
    /// The alternate exchange, for messages that match no binding.
    alternate: Option<Box<str>>,
    /// The queue in which a delayed-message exchange stores messages until they are due.
    delay_queue: Option<QueueId>,
    /// Whether the cluster supports schedule commands.
    reschedules: bool,
    /// The stream in which a recent-history exchange keeps its messages.
    history: Option<QueueId>,
    /// Its source, if it is a tap.
    tap_of: Option<Box<str>>,
}

#[derive(Debug)]
enum Kind {
    Direct(Direct),
    Fanout(Fanout),
    Topic(Topic),
    Headers(Headers),
    JmsTopic(JmsTopic),
    ConsistentHash(ConsistentHash),
    Random(OneOf),
    LocalRandom(OneOf),
    ModulusHash(OneOf),
}

impl Exchange {
    fn new(state: &State, declared: &Declared, alternate: Option<&str>) -> Self {
        let kind = match declared.routes_as() {
            // `routes_as` never returns `Delayed`.
            ExchangeKind::Direct | ExchangeKind::Delayed => Kind::Direct(Direct::default()),
            // Duplicates are dropped by the queues (§4.8).
            ExchangeKind::Fanout | ExchangeKind::Deduplicating | ExchangeKind::RecentHistory => {
                Kind::Fanout(Fanout::default())
            }
            ExchangeKind::Topic => Kind::Topic(Topic::default()),
            ExchangeKind::Headers => Kind::Headers(Headers::default()),
            ExchangeKind::JmsTopic => Kind::JmsTopic(JmsTopic::default()),
            ExchangeKind::ConsistentHash => Kind::ConsistentHash(ConsistentHash::new(HashOn::of(&declared.arguments))),
            ExchangeKind::Random => Kind::Random(OneOf::default()),
            ExchangeKind::LocalRandom => Kind::LocalRandom(OneOf::default()),
            ExchangeKind::ModulusHash => Kind::ModulusHash(OneOf::default()),
        };
        Self {
            kind,
            tap_of: links::tapped(&declared.arguments).filter(|_| state.supports(Capability::Taps)).map(Into::into),
            subscriptions: TopicTree::default(),
            chains: BTreeMap::new(),
            alternate: alternate.map(Into::into),
            delay_queue: declared.delay_queue(),
            history: declared.history(),
            reschedules: state.supports(Capability::ScheduleCommands),
        }
    }

    fn bind(&mut self, key: &str, arguments: &Arguments, destination: &Destination) {
        if let Destination::Exchange(name) = destination {
            *self.chains.entry(name.as_str().into()).or_default() += 1;
        }
        let destination = destination.clone();
        if let Some(filter) = filter_of(arguments) {
            // The membership in a shared subscription routes nothing: the group's queue has a binding of its own.
            if let Ok((None, _)) = topic::split_shared(filter) {
                self.subscriptions.get_or_default(filter).insert(destination);
            }
            return;
        }
        match &mut self.kind {
            Kind::Direct(direct) => direct.insert(key, destination),
            Kind::Fanout(fanout) => fanout.insert(destination),
            Kind::Topic(topic) => topic.insert(key, destination),
            Kind::Headers(headers) => headers.insert(arguments, destination),
            Kind::JmsTopic(selectors) => selectors.insert(arguments, destination),
            Kind::ConsistentHash(hash) => hash.insert(key, destination),
            Kind::Random(one_of) | Kind::LocalRandom(one_of) | Kind::ModulusHash(one_of) => one_of.insert(destination),
        }
    }

    fn unbind(&mut self, key: &str, arguments: &Arguments, destination: &Destination) {
        if let Destination::Exchange(name) = destination
            && let Some(bindings) = self.chains.get_mut(name.as_str())
        {
            *bindings -= 1;
            if *bindings == 0 {
                self.chains.remove(name.as_str());
            }
        }
        if let Some(filter) = filter_of(arguments) {
            if let Some(targets) = self.subscriptions.get_mut(filter) {
                targets.remove(destination);
                if targets.is_empty() {
                    self.subscriptions.remove(filter);
                }
            }
            return;
        }
        match &mut self.kind {
            Kind::Direct(direct) => direct.remove(key, destination),
            Kind::Fanout(fanout) => fanout.remove(destination),
            Kind::Topic(topic) => topic.remove(key, destination),
            Kind::Headers(headers) => headers.remove(arguments, destination),
            Kind::JmsTopic(selectors) => selectors.remove(arguments, destination),
            Kind::ConsistentHash(hash) => hash.remove(key, destination),
            Kind::Random(one_of) | Kind::LocalRandom(one_of) | Kind::ModulusHash(one_of) => one_of.remove(destination),
        }
    }

    /// Whether this exchange itself reads more than routing keys.
    fn reads_properties(&self) -> bool {
        self.delay_queue.is_some()
            || self.history.is_some()
            || match &self.kind {
                Kind::Headers(_) | Kind::JmsTopic(_) | Kind::Random(_) | Kind::LocalRandom(_) => true,
                Kind::ConsistentHash(hash) => hash.reads_properties(),
                Kind::Direct(_) | Kind::Fanout(_) | Kind::Topic(_) | Kind::ModulusHash(_) => false,
            }
    }

    /// Adds the queues and exchanges that a message reaches from here. `add_direct` adds its direct subscribers, and returns
    /// whether there are any. If the message reaches nothing, it goes to the alternate exchange. Returns false if the
    /// exchange delays the message.
    fn route<'a>(
        &'a self,
        message: &RoutingInput<'_>,
        localities: &RwLock<Localities>,
        found: &mut Found<'a>,
        add_direct: impl FnOnce() -> bool,
    ) -> bool {
        if let Some(queue) =
            self.delay_queue.filter(|_| message.is_delayed() || self.reschedules && message.is_schedule_command())
        {
            found.queues.push(queue);
            return false;
        }
        found.queues.extend(self.history.filter(|_| message.is_for_history()));
        let before = (found.queues.len(), found.exchanges.len());
        match &self.kind {
            Kind::Direct(direct) => message.keys.iter().for_each(|key| direct.route(key, found)),
            Kind::Fanout(fanout) => fanout.route(found),
            Kind::Topic(topic) => message.keys.iter().for_each(|key| topic.route(key, found)),
            Kind::Headers(headers) => headers.route(message.arguments(), found),
            Kind::JmsTopic(selectors) => selectors.route(message.headers(), found),
            Kind::ConsistentHash(hash) => hash.route(message, found),
            Kind::Random(one_of) => one_of.at_random(found),
            Kind::LocalRandom(one_of) => one_of.locally(&localities.read(), found),
            Kind::ModulusHash(one_of) => one_of.by_hash(message.keys.first().unwrap_or(&""), found),
        }
        if !self.subscriptions.is_empty()
            && let Some(topic) = message.topic()
        {
            self.subscriptions.for_matching_filters(topic, |targets| targets.add_to(found));
        }
        // A policy for all exchanges must not collect the messages that a link does not want.
        if !add_direct() && (found.queues.len(), found.exchanges.len()) == before && self.tap_of.is_none() {
            found.exchanges.extend(self.alternate.as_deref());
        }
        true
    }
}

impl Vhost {
    /// Compiles the exchanges of a vhost, without bindings.
    fn with(state: &State, vhost: &str, exchanges: &BTreeMap<String, Declared>) -> Self {
        let mut compiled = Self { is_traced: Metadata::of(state, vhost).tracing, ..Self::default() };
        for (name, declared) in exchanges {
            compiled.insert(name, Exchange::new(state, declared, state.alternate_of(vhost, name, declared)));
        }
        compiled
    }

    fn insert(&mut self, name: &str, exchange: Exchange) {
        self.remove(name);
        if let Some(source) = &exchange.tap_of {
            self.taps.entry(source.clone()).or_default().insert(name.into());
        }
        self.exchanges.insert(name.into(), exchange);
    }

    fn remove(&mut self, name: &str) {
        let Some(source) = self.exchanges.remove(name).and_then(|exchange| exchange.tap_of) else { return };
        if self.taps.get_mut(&source).is_some_and(|taps| taps.remove(name) && taps.is_empty()) {
            self.taps.remove(&source);
        }
    }

    fn taps_of(&self, source: &str) -> impl Iterator<Item = &str> {
        self.taps.get(source).into_iter().flatten().map(|name| &**name)
    }

    fn bind(&mut self, source: &str, key: &str, arguments: &Arguments, destination: &Destination) {
        if let Some(exchange) = self.exchanges.get_mut(source) {
            exchange.bind(key, arguments, destination);
        }
    }

    fn unbind(&mut self, source: &str, key: &str, arguments: &Arguments, destination: &Destination) {
        if let Some(exchange) = self.exchanges.get_mut(source) {
            exchange.unbind(key, arguments, destination);
        }
    }
}

impl Table {
    pub(super) fn of(state: &State) -> Self {
        let mut table = Self::default();
        for (name, vhost) in state.vhosts() {
            let mut compiled = Vhost::with(state, name, &vhost.exchanges);
            compiled.queues = vhost.queues.iter().map(|(name, id)| (name.as_str().into(), *id)).collect();
            for (source, binding) in state.bindings(name) {
                compiled.bind(source, &binding.routing_key, &binding.arguments, &binding.destination);
            }
            table.0.insert(name.into(), compiled);
        }
        table
    }

    /// Whether a change may affect routes or permissions. Connections cache both under a generation.
    pub(super) fn is_affected_by(change: &Change) -> bool {
        match change {
            Change::Vhost(_)
            | Change::VhostDeleted(_)
            | Change::Exchange { .. }
            | Change::ExchangeDeleted { .. }
            | Change::Bound(_)
            | Change::Unbound(_)
            | Change::QueueDeclared(_)
            | Change::QueueDeleted { .. }
            | Change::Policies
            | Change::Parameters
            | Change::Users => true,
            Change::Queue(_)
            | Change::Node(..)
            | Change::NodeForgotten(_)
            | Change::Drained(_)
            | Change::Primaries
            | Change::LeaseExtension
            | Change::Impairments => false,
        }
    }

    /// Applies one change. `state` may already include later changes of the same batch. An object that
    /// they have deleted again is skipped, and so is its deletion.
    pub(super) fn apply(&mut self, state: &State, change: &Change) {
        match change {
            Change::Vhost(name) => {
                // A new vhost's default exchanges have no changes of their own.
                if let Ok(declared) = state.vhost(name) {
                    self.0.insert(name.as_str().into(), Vhost::with(state, name, &declared.exchanges));
                }
            }
            Change::VhostDeleted(name) => {
                self.0.remove(name.as_str());
            }
            Change::Exchange { vhost, name } => {
                if let (Some(table), Ok(declared)) = (self.0.get_mut(vhost.as_str()), state.exchange(vhost, name)) {
                    let alternate = state.alternate_of(vhost, name, declared);
                    table.insert(name, Exchange::new(state, declared, alternate));
                }
            }
            Change::ExchangeDeleted { vhost, name } => {
                if let Some(table) = self.0.get_mut(vhost.as_str()) {
                    table.remove(name);
                }
            }
            Change::Bound(bound) => {
                if let Some(table) = self.0.get_mut(bound.vhost.as_str()) {
                    table.bind(&bound.exchange, &bound.routing_key, &bound.arguments, &bound.destination);
                }
            }
            Change::Unbound(bound) => {
                if let Some(table) = self.0.get_mut(bound.vhost.as_str()) {
                    table.unbind(&bound.exchange, &bound.routing_key, &bound.arguments, &bound.destination);
                }
            }
            Change::QueueDeclared(id) => {
                let declared = state.queue(*id).and_then(|queue| Some((self.0.get_mut(queue.vhost.as_str())?, queue)));
                // Clients cannot address the hidden queue of an exchange, or a single partition.
                let is_listed = |(_, queue): &(_, &Queue)| queue.hidden_queue_of.is_none() && id.partition() == 0;
                if let Some((table, queue)) = declared.filter(is_listed) {
                    table.queues.insert(queue.name.as_str().into(), *id);
                }
            }
            Change::QueueDeleted { queue, vhost, name } => {
                if let Some(table) = self.0.get_mut(vhost.as_str())
                    && table.queues.get(name.as_str()) == Some(queue)
                {
                    table.queues.remove(name.as_str());
                }
            }
            Change::Policies => {
                for (vhost, table) in &mut self.0 {
                    for (name, exchange) in &mut table.exchanges {
                        exchange.reschedules = state.supports(Capability::ScheduleCommands);
                        let declared = state.exchange(vhost, name).ok();
                        exchange.alternate =
                            declared.and_then(|declared| state.alternate_of(vhost, name, declared)).map(Into::into);
                    }
                }
            }
            Change::Parameters => {
                for (vhost, table) in &mut self.0 {
                    table.is_traced = Metadata::of(state, vhost).tracing;
                }
            }
            Change::Queue(_)
            | Change::Node(..)
            | Change::NodeForgotten(_)
            | Change::Drained(_)
            | Change::Impairments
            | Change::LeaseExtension
            | Change::Primaries
            | Change::Users => {}
        }
    }

    pub(super) fn is_traced(&self, vhost: &str) -> bool {
        self.0.get(vhost).is_some_and(|vhost| vhost.is_traced)
    }

    /// Whether a message to this exchange can reach an exchange that reads more than routing keys.
    pub(super) fn reads_properties(&self, vhost: &str, exchange: &str) -> bool {
        let Some(vhost) = self.0.get(vhost) else { return false };
        let mut pending = vec![exchange];
        let mut visited = BTreeSet::new();
        while let Some(name) = pending.pop() {
            let Some(exchange) = vhost.exchanges.get(name).filter(|_| visited.insert(name)) else { continue };
            if exchange.reads_properties() {
                return true;
            }
            pending.extend(exchange.chains.keys().map(|name| &**name).chain(exchange.alternate.as_deref()));
            pending.extend(vhost.taps_of(name));
        }
        false
    }

    /// The destinations of a message.
    pub(super) fn route(
        &self,
        vhost_name: &str,
        exchange: &str,
        message: Addressed<'_>,
        localities: &RwLock<Localities>,
        subscribers: &Subscribers,
    ) -> Option<Route> {
        let vhost = self.0.get(vhost_name)?;
        let mut found = Found::default();
        if exchange.is_empty() {
            found.queues.extend(message.keys.iter().filter_map(|key| vhost.queues.get(*key)));
        } else {
            found.exchanges.push(&**vhost.exchanges.get_key_value(exchange)?.0);
        }
        let message = RoutingInput::new(message);
        let mut visited = BTreeSet::new();
        let mut scopes = Vec::new();
        while let Some(name) = found.exchanges.pop() {
            // Exchanges may be bound in a cycle.
            if let Some(exchange) = vhost.exchanges.get(name).filter(|_| visited.insert(name)) {
                let add_direct =
                    || subscribers.find(vhost_name, name, || message.topic()).map(|it| scopes.push(it)).is_some();
                if exchange.route(&message, localities, &mut found, add_direct) {
                    found.exchanges.extend(vhost.taps_of(name));
                }
            }
        }
        found.queues.sort_unstable();
        found.queues.dedup();
        Some(Route { queues: found.queues, audience: Audience::new(scopes) })
    }
}
