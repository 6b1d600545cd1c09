//! De-duplicating exchanges (`x-message-deduplication`). Such an exchange routes only one message
//! for each value of the `x-deduplication-header` header. The queues behind it remember the values
//! in the same logs as the messages. So every leader knows a value if and only if it has the
//! message. This module finds these queues and the exchanges whose messages they have to check.
//! Error texts are those of the RabbitMQ plugin.

use std::collections::BTreeSet;

use warren_replication::types::QueueId;

use super::State;
use super::command::Change;
use super::kinds::ExchangeKind;
use super::queues::Queue;
use super::refusal::Refusal;
use super::topology::{Destination, Exchange, Vhost};
use super::value::{Arguments, Value};

const SIZE: &str = "x-cache-size";
const TTL: &str = "x-cache-ttl";
const PERSISTENCE: &str = "x-cache-persistence";

/// Messages that are published to one exchange and reach a queue through a de-duplicating exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Once<'a> {
    /// The exchange that they are published to.
    pub exchange: &'a str,
    /// The de-duplicating exchange that they pass.
    pub by: &'a str,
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

/// The exchanges of a vhost as a graph. They lead to each other by bindings and as alternate
/// exchanges.
struct Ways<'a> {
    state: &'a State,
    name: &'a str,
    vhost: &'a Vhost,
}

impl<'a> Ways<'a> {
    /// These exchanges and all that lead to them.
    fn leading_to(&self, exchanges: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut ahead: Vec<&str> = exchanges.into_iter().collect();
        while let Some(name) = ahead.pop() {
            let Some(exchange) = self.vhost.exchanges.get(name).filter(|_| found.insert(name)) else { continue };
            ahead.extend(exchange.bound_to.iter().map(String::as_str));
            let leads = |(other, exchange): &(&String, &Exchange)| self.alternate(other, exchange) == Some(name);
            ahead.extend(self.vhost.exchanges.iter().filter(leads).map(|(other, _)| other.as_str()));
        }
        found
    }

    /// All queues that an exchange leads to.
    fn led_to_by(&self, exchange: &str) -> BTreeSet<QueueId> {
        let (mut queues, mut visited) = (BTreeSet::new(), BTreeSet::new());
        let mut ahead = vec![exchange];
        while let Some(name) = ahead.pop() {
            let Some(exchange) = self.vhost.exchanges.get(name).filter(|_| visited.insert(name)) else { continue };
            ahead.extend(self.alternate(name, exchange));
            for binding in &exchange.bindings {
                match &binding.destination {
                    Destination::Queue(queue) => {
                        queues.insert(*queue);
                    }
                    Destination::Exchange(name) => ahead.push(name),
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
    pub fn once<'a>(&'a self, queue: &'a Queue) -> Vec<Once<'a>> {
        let Ok(vhost) = self.vhost(&queue.vhost) else { return Vec::new() };
        if vhost.deduplicating.is_empty() {
            return Vec::new();
        }
        let ways = Ways { state: self, name: &queue.vhost, vhost };
        let bound = vhost.exchanges.keys().map(String::as_str).filter(|name| queue.bound_to.contains(*name));
        let mut all = Vec::new();
        for by in ways.leading_to(bound) {
            let Some(exchange) = vhost.exchanges.get(by).filter(|exchange| exchange.deduplicates()) else { continue };
            let number = |key: &str| exchange.arguments.get(key).and_then(positive);
            let size = number(SIZE).and_then(|size| u32::try_from(size).ok()).unwrap_or(u32::MAX);
            let leading = ways.leading_to([by]).into_iter();
            all.extend(leading.map(|exchange| Once { exchange, by, size, ttl: number(TTL) }));
        }
        all
    }

    /// Reports the queues behind these destinations as changed, after an exchange got or lost a way
    /// to them. They may have to de-duplicate the messages of other exchanges.
    pub(super) fn note_once<'a>(
        &self,
        name: &str,
        destinations: impl IntoIterator<Item = &'a Destination>,
        changes: &mut Vec<Change>,
    ) {
        let Some(vhost) = self.vhosts.get(name).filter(|vhost| !vhost.deduplicating.is_empty()) else { return };
        let ways = Ways { state: self, name, vhost };
        let mut queues = BTreeSet::new();
        for destination in destinations {
            match destination {
                Destination::Queue(queue) => {
                    queues.insert(*queue);
                }
                Destination::Exchange(name) => queues.append(&mut ways.led_to_by(name)),
            }
        }
        changes.extend(queues.into_iter().filter(|queue| self.queues.contains_key(queue)).map(Change::Queue));
    }
}
