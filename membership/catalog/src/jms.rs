//! The bindings of JMS subscriptions: the selectors of `x-jms-topic` exchanges, and the topics of AMQP 1.0 clients.

use warren_selector::CompiledSelector;

use super::State;
use super::bindings::binding_change;
use super::outcome::Change;
use super::refusal::Refusal;
use super::topology::{Binding, Destination};
use super::value::{Arguments, Value};

/// The exchange whose routing keys are the JMS topics of AMQP 1.0 clients.
pub const TOPIC_EXCHANGE: &str = "amq.topic";
/// The argument of a subscription's queue that records its topic as `EXCHANGE/KEY`.
pub const TOPIC_ARGUMENT: &str = "x-jms-topic";
/// The prefixes that mark an address as a topic. Before version 9, they were part of the routing key.
pub const TOPIC_PREFIXES: [&str; 2] = ["topic://", "multicast://"];
/// The binding argument in which rabbitmq-jms-client sends a selector.
const SELECTOR_ARGUMENT: &str = "rjms_erlang_selector";

/// The selector of a binding to an `x-jms-topic` exchange.
///
/// # Errors
/// The selector is missing or invalid.
pub fn binding_selector(arguments: &Arguments) -> Result<CompiledSelector, Refusal> {
    let missing =
        || Refusal::Argument(format!("a binding to an x-jms-topic exchange needs the string '{SELECTOR_ARGUMENT}'"));
    let text = arguments.get(SELECTOR_ARGUMENT).and_then(Value::as_str).ok_or_else(missing)?;
    CompiledSelector::parse(text).map_err(|error| Refusal::Argument(format!("invalid '{SELECTOR_ARGUMENT}': {error}")))
}

/// The topic of a key that begins with one of the [`TOPIC_PREFIXES`].
#[must_use]
pub fn strip_topic_prefix(key: &str) -> Option<&str> {
    TOPIC_PREFIXES.iter().find_map(|prefix| key.strip_prefix(prefix))
}

impl State {
    /// Also binds each subscription whose key has a prefix without it, because publishers omit it from now on.
    pub(super) fn bind_prefixed_subscriptions(&mut self, changes: &mut Vec<Change>) {
        let is_subscription = |destination: &Destination| {
            let queue = if let Destination::Queue(id) = destination { self.queues.get(id) } else { None };
            queue.is_some_and(|queue| queue.arguments.contains_key(TOPIC_ARGUMENT))
        };
        for (name, vhost) in &mut self.vhosts {
            let Some(exchange) = vhost.exchanges.get_mut(TOPIC_EXCHANGE) else { continue };
            let stripped = exchange.bindings.iter().filter_map(|binding| {
                let key = strip_topic_prefix(&binding.routing_key).filter(|_| is_subscription(&binding.destination))?;
                Some(Binding { routing_key: key.to_owned(), ..binding.clone() })
            });
            for binding in stripped.collect::<Vec<_>>() {
                if exchange.bindings.insert(binding.clone()) {
                    changes.push(Change::Bound(binding_change(name, TOPIC_EXCHANGE, binding)));
                }
            }
        }
    }
}
