//! De-duplicating exchanges (`x-message-deduplication`). Such an exchange routes only one message for each value of the
//! `x-deduplication-header` header. Its destination queues store the values in the same logs as the messages, so a
//! leader knows a value if and only if it has the message. This module finds those queues, and the exchanges whose
//! messages they must check. Error texts are those of the RabbitMQ plugin.

use std::collections::BTreeSet;

use warren_types::QueueId;

use super::State;
use super::kinds::ExchangeKind;
use super::outcome::Change;
use super::queues::Queue;
use super::refusal::Refusal;
use super::topology::{Destination, Exchange, Vhost};
use super::value::{Arguments, Value};

const SIZE: &str = "x-cache-size";
const TTL: &str = "x-cache-ttl";
const PERSISTENCE: &str = "x-cache-persistence";

/// Messages that are published to one exchange and reach a queue through a de-duplicating exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeDedup<'a> {
    /// The exchange that they are published to.
    pub exchange: &'a str,
    /// The de-duplicating exchange that they pass.
    pub via: &'a str,
    /// How many values the queue has to remember.
    pub size: u32,
    /// For how many milliseconds it has to remember a value; `None` = without a limit.
    pub ttl: Option<u64>,
}

/// An integer above 0. Clients may send it as text.
fn positive(value: &Value) -> Option<u64> {
    let number = match value {
        Value::Text(_) => value.as_str().and_then(|text| text.parse().ok()),
        other => other.as_integer(),
    };
    number.and_then(|number| u64::try_from(number).ok()).filter(|number| *number > 0)
}

/// Checks the arguments of a new de-duplicating exchange.
pub(super) fn check(arguments: &Arguments) -> Result<(), Refusal> {
    let refused = |text: String| Err(Refusal::Argument(text));
    if arguments.get(SIZE).and_then(positive).is_none() {
        return refused(format!("Missing or invalid argument, '{SIZE}' must be an integer greater than 0"));
    }
    if arguments.get(TTL).is_some_and(|ttl| positive(ttl).is_none()) {
        return refused(format!("Invalid argument, '{TTL}' must be an integer greater than 0"));
    }
    let persistence = arguments.get(PERSISTENCE).map(Value::as_str);
    if !matches!(persistence, None | Some(Some("disk" | "memory"))) {
        return refused(format!("Invalid argument, '{PERSISTENCE}' must be either 'disk' or 'memory'"));
    }
    Ok(())
}

impl Exchange {
    /// Whether it routes only one message for each value.
    #[must_use]
    pub fn deduplicates(&self) -> bool {
        self.routes_as() == ExchangeKind::Deduplicating
    }
}

/// The routing graph of a vhost. Its edges are bindings and alternate exchanges.
struct RoutingGraph<'a> {
    state: &'a State,
    name: &'a str,
    vhost: &'a Vhost,
}

impl<'a> RoutingGraph<'a> {
    /// These exchanges, and all exchanges from which they are reachable.
    fn sources_of(&self, exchanges: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut stack: Vec<&str> = exchanges.into_iter().collect();
        while let Some(name) = stack.pop() {
            let Some(exchange) = self.vhost.exchanges.get(name).filter(|_| found.insert(name)) else { continue };
            stack.extend(exchange.bound_to.iter().map(String::as_str));
            let leads = |(other, exchange): &(&String, &Exchange)| self.alternate(other, exchange) == Some(name);
            stack.extend(self.vhost.exchanges.iter().filter(leads).map(|(other, _)| other.as_str()));
        }
        found
    }

    /// All queues that are reachable from an exchange.
    fn reachable_queues(&self, exchange: &str) -> BTreeSet<QueueId> {
        let mut queues = BTreeSet::new();
        let mut visited = BTreeSet::new();
        let mut stack = vec![exchange];
        while let Some(name) = stack.pop() {
            let Some(exchange) = self.vhost.exchanges.get(name).filter(|_| visited.insert(name)) else { continue };
            stack.extend(self.alternate(name, exchange));
            for binding in &exchange.bindings {
                match &binding.destination {
                    Destination::Queue(queue) => {
                        queues.insert(*queue);
                    }
                    Destination::Exchange(name) => stack.push(name),
                }
            }
        }
        queues
    }

    fn alternate(&self, name: &str, exchange: &'a Exchange) -> Option<&'a str> {
        self.state.alternate_of(self.name, name, exchange)
    }
}

impl State {
    /// The exchanges whose messages the queue has to de-duplicate, each with the de-duplicating
    /// exchange that demands it.
    #[must_use]
    pub fn exchange_dedups<'a>(&'a self, queue: &'a Queue) -> Vec<ExchangeDedup<'a>> {
        let Ok(vhost) = self.vhost(&queue.vhost) else { return Vec::new() };
        if vhost.deduplicating.is_empty() {
            return Vec::new();
        }
        let graph = RoutingGraph { state: self, name: &queue.vhost, vhost };
        let bound = vhost.exchanges.keys().map(String::as_str).filter(|name| queue.bound_to.contains(*name));
        let mut all = Vec::new();
        for via in graph.sources_of(bound) {
            let Some(exchange) = vhost.exchanges.get(via).filter(|exchange| exchange.deduplicates()) else { continue };
            let number = |key: &str| exchange.arguments.get(key).and_then(positive);
            let size = number(SIZE).and_then(|size| u32::try_from(size).ok()).unwrap_or(u32::MAX);
            let sources = graph.sources_of([via]).into_iter();
            all.extend(sources.map(|exchange| ExchangeDedup { exchange, via, size, ttl: number(TTL) }));
        }
        all
    }

    /// Reports the queues that are reachable from these destinations as changed, after a route to them was added or
    /// removed. The set of exchanges whose messages they de-duplicate may have changed.
    pub(super) fn report_deduplication_changes<'a>(
        &self,
        name: &str,
        destinations: impl IntoIterator<Item = &'a Destination>,
        changes: &mut Vec<Change>,
    ) {
        let Some(vhost) = self.vhosts.get(name).filter(|vhost| !vhost.deduplicating.is_empty()) else { return };
        let graph = RoutingGraph { state: self, name, vhost };
        let mut queues = BTreeSet::new();
        for destination in destinations {
            match destination {
                Destination::Queue(queue) => {
                    queues.insert(*queue);
                }
                Destination::Exchange(name) => queues.append(&mut graph.reachable_queues(name)),
            }
        }
        changes.extend(queues.into_iter().filter(|queue| self.queues.contains_key(queue)).map(Change::Queue));
    }
}
