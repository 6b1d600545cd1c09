//! Vhosts and exchanges; their bindings are in `bindings.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_types::QueueId;

use super::arguments;
use super::command::DeclareExchange;
use super::history;
use super::kinds::{self, ExchangeKind};
use super::limits::VhostLimits;
use super::outcome::{Change, Outcome};
use super::refusal::{Refusal, Resource};
use super::value::{Arguments, Value};
use super::{Capability, State};

/// A vhost and its contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vhost {
    /// Its exchanges by name; the default exchange is `""`.
    pub exchanges: BTreeMap<String, Exchange>,
    /// Its queues by name.
    pub queues: BTreeMap<String, QueueId>,
    /// Its limits.
    pub limits: VhostLimits,
    /// The names of its de-duplicating exchanges.
    pub(super) deduplicating: BTreeSet<String>,
}

/// An exchange and its bindings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// Its type.
    pub kind: ExchangeKind,
    /// Whether it was declared durable.
    pub durable: bool,
    /// Whether it is deleted with its last binding.
    pub auto_delete: bool,
    /// Whether clients are forbidden to publish to it.
    pub internal: bool,
    /// The arguments that it was declared with.
    pub arguments: Arguments,
    /// Its bindings to destinations, ordered by destination.
    pub bindings: BTreeSet<Binding>,
    /// The exchanges that have a binding to this one.
    pub bound_to: BTreeSet<String>,
    /// The hidden queue in which a delayed-message exchange keeps messages until they are due, or a
    /// recent-history exchange its latest messages. MQTT's state stream is one too.
    pub hidden_queue: Option<QueueId>,
}

impl Exchange {
    /// The type by whose rules it routes.
    #[must_use]
    pub fn routes_as(&self) -> ExchangeKind {
        self.kind.routes_as(&self.arguments)
    }

    /// The hidden queue, if this is a delayed-message exchange.
    #[must_use]
    pub fn delay_queue(&self) -> Option<QueueId> {
        self.hidden_queue.filter(|_| self.kind == ExchangeKind::Delayed)
    }

    /// The hidden stream, if this is a recent-history exchange.
    #[must_use]
    pub fn history(&self) -> Option<QueueId> {
        self.hidden_queue.filter(|_| self.kind == ExchangeKind::RecentHistory)
    }

    /// The `alternate-exchange` argument: the exchange that receives the messages that this one cannot route. See also
    /// [`State::alternate_of`].
    #[must_use]
    pub fn alternate(&self) -> Option<&str> {
        self.arguments.get("alternate-exchange").and_then(Value::as_str)
    }
}

/// The destination of a binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Destination {
    /// A queue.
    Queue(QueueId),
    /// An exchange, by name.
    Exchange(String),
}

/// A binding of an exchange to a destination.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Binding {
    /// The queue or exchange that it leads to.
    pub destination: Destination,
    /// The binding key.
    pub routing_key: String,
    /// The arguments that it was declared with.
    pub arguments: Arguments,
}

/// The exchanges that every vhost has, besides the default one.
const PREDECLARED: [(&str, ExchangeKind); 6] = [
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
    ("amq.rabbitmq.trace", ExchangeKind::Topic),
    ("amq.topic", ExchangeKind::Topic),
];

/// The exchange to which the broker publishes its events, in [`State::event_vhost`]. It exists since version 3.
pub const EVENT_EXCHANGE: &str = "amq.rabbitmq.event";
/// The exchange to which the broker publishes its log, in [`DEFAULT_VHOST`]. It exists since version 3.
pub const LOG_EXCHANGE: &str = "amq.rabbitmq.log";
/// The vhost of the broker's log, and by default of its events.
pub const DEFAULT_VHOST: &str = "/";

/// Whether the name is reserved for the broker.
pub(super) fn is_reserved(name: &str) -> bool {
    name.starts_with("amq.")
}

impl Exchange {
    pub(super) fn new(kind: ExchangeKind) -> Self {
        Self {
            kind,
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: Arguments::new(),
            bindings: BTreeSet::new(),
            bound_to: BTreeSet::new(),
            hidden_queue: None,
        }
    }
}

impl State {
    pub(super) fn put_vhost(&mut self, name: &str, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        if self.vhosts.contains_key(name) {
            return Ok(Outcome::Done);
        }
        let mut vhost = Vhost { limits: self.admit_vhost(name)?, ..Vhost::default() };
        vhost.exchanges.insert(String::new(), Exchange::new(ExchangeKind::Direct));
        for (exchange, kind) in PREDECLARED {
            let internal = exchange == "amq.rabbitmq.trace";
            vhost.exchanges.insert(exchange.to_owned(), Exchange { internal, ..Exchange::new(kind) });
        }
        self.vhosts.insert(name.to_owned(), vhost);
        changes.push(Change::Vhost(name.to_owned()));
        self.create_event_exchanges(changes);
        Ok(Outcome::Done)
    }

    /// The vhost in which the broker publishes its events.
    #[must_use]
    pub fn event_vhost(&self) -> String {
        self.topology_rules().event_vhost.unwrap_or_else(|| DEFAULT_VHOST.to_owned())
    }

    /// Creates the exchanges for the broker's events and log if they are missing.
    pub(super) fn create_event_exchanges(&mut self, changes: &mut Vec<Change>) {
        if !self.supports(Capability::EventExchanges) {
            return;
        }
        for (vhost, name) in [(self.event_vhost(), EVENT_EXCHANGE), (DEFAULT_VHOST.to_owned(), LOG_EXCHANGE)] {
            let Some(found) = self.vhosts.get_mut(&vhost) else {
                continue;
            };
            found.exchanges.entry(name.to_owned()).or_insert_with(|| {
                changes.push(Change::Exchange { vhost, name: name.to_owned() });
                Exchange { internal: true, ..Exchange::new(ExchangeKind::Topic) }
            });
        }
    }

    pub(super) fn delete_vhost(&mut self, name: &str, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        let queues: Vec<QueueId> = self.vhost(name)?.queues.values().copied().collect();
        for id in queues {
            self.remove_queue(id, changes);
        }
        let exchanges: Vec<String> = self.vhost(name)?.exchanges.keys().cloned().collect();
        for exchange in exchanges {
            self.remove_exchange(name, &exchange, changes);
        }
        if self.supports(Capability::VhostCleanup) {
            self.remove_policies_of(name, changes);
        }
        // The empty name also marks the parameters of the whole cluster. Earlier versions deleted them.
        if !name.is_empty() || !self.supports(Capability::VhostCleanup) {
            self.clear_parameters_of(name, changes);
        }
        self.balancing.forget_vhost(name);
        self.vhosts.remove(name);
        changes.push(Change::VhostDeleted(name.to_owned()));
        for user in self.users.values_mut() {
            user.permissions.remove(name);
            user.topics.remove(name);
        }
        changes.push(Change::Users);
        Ok(Outcome::Done)
    }

    /// Checks a declaration without applying it. Returns `true` if the exchange exists with the same properties,
    /// `false` if it would be created, or the reason for a refusal. Channels call this on their own node first.
    pub fn check_declare_exchange(&self, declare: &DeclareExchange) -> Result<bool, Refusal> {
        let resource = || Resource::exchange(&declare.vhost, &declare.name);
        if declare.name.is_empty() {
            return Err(Refusal::DefaultExchange);
        }
        let Some(exchange) = self.vhost(&declare.vhost)?.exchanges.get(&declare.name) else {
            if is_reserved(&declare.name) {
                return Err(Refusal::Reserved(resource()));
            }
            kinds::check_exchange(&resource(), declare.kind, &declare.arguments, self.version)?;
            return Ok(false);
        };
        arguments::check_same_property(resource, "type", declare.kind.name(), exchange.kind.name())?;
        arguments::check_same_property(resource, "durable", declare.durable, exchange.durable)?;
        arguments::check_same_property(resource, "auto_delete", declare.auto_delete, exchange.auto_delete)?;
        arguments::check_same_property(resource, "internal", declare.internal, exchange.internal)?;
        arguments::check_same_arguments(
            resource,
            arguments::EXCHANGE_ARGUMENTS,
            &declare.arguments,
            &exchange.arguments,
        )?;
        Ok(true)
    }

    pub(super) fn declare_exchange(
        &mut self,
        declare: &DeclareExchange,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if self.check_declare_exchange(declare)? {
            return Ok(Outcome::Done);
        }
        self.make_exchange(declare, changes)
    }

    /// Creates an exchange that does not exist yet, without checking its name or arguments.
    pub(super) fn make_exchange(
        &mut self,
        declare: &DeclareExchange,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let hidden_queue = match declare.kind {
            ExchangeKind::Delayed => Some(self.make_hidden_queue(declare, Arguments::new(), changes)?),
            ExchangeKind::RecentHistory => {
                Some(self.make_hidden_queue(declare, history::stream_arguments(&declare.arguments), changes)?)
            }
            _ => None,
        };
        let exchange = Exchange {
            hidden_queue,
            durable: declare.durable,
            auto_delete: declare.auto_delete,
            internal: declare.internal,
            arguments: declare.arguments.clone(),
            ..Exchange::new(declare.kind)
        };
        let alternate = self.alternate_of(&declare.vhost, &declare.name, &exchange);
        let alternate = alternate.map(|name| Destination::Exchange(name.to_owned()));
        if let Some(vhost) = self.vhosts.get_mut(&declare.vhost) {
            if exchange.deduplicates() {
                vhost.deduplicating.insert(declare.name.clone());
            }
            vhost.exchanges.insert(declare.name.clone(), exchange);
        }
        changes.push(Change::Exchange { vhost: declare.vhost.clone(), name: declare.name.clone() });
        self.report_deduplication_changes(&declare.vhost, &alternate, changes);
        Ok(Outcome::Done)
    }

    pub(super) fn delete_exchange(
        &mut self,
        vhost: &str,
        name: &str,
        if_unused: bool,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if name.is_empty() {
            return Err(Refusal::DefaultExchange);
        }
        let resource = || Resource::exchange(vhost, name);
        if is_reserved(name) {
            return Err(Refusal::SystemExchange(resource()));
        }
        match self.vhost(vhost)?.exchanges.get(name) {
            Some(exchange) if if_unused && !exchange.bindings.is_empty() => Err(Refusal::InUse(resource())),
            Some(_) => {
                self.remove_exchange(vhost, name, changes);
                Ok(Outcome::Done)
            }
            // As in RabbitMQ, deleting an exchange that does not exist succeeds.
            None => Ok(Outcome::Done),
        }
    }
}
