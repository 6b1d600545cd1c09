//! The addresses of ActiveMQ Classic and Artemis: type prefixes, fully qualified queue names and virtual topics. Their
//! other forms are refused, because an ordinary queue or topic of such a name would silently miss messages.

use std::fmt::Display;

use warren_amqp10::condition;
use warren_catalog::jms::{TOPIC_EXCHANGE, strip_topic_prefix};
use warren_catalog::{Arguments, Binding, Capability, State};
use warren_fields::ShortStr;

use crate::address::{Address, short};
use crate::fault::Fault;
use crate::jms::{self, Kind};

/// The prefixes other than those of ordinary topics.
const PREFIXES: [(&str, Kind); 4] = [
    ("queue://", Kind::Queue),
    ("anycast://", Kind::Queue),
    ("temp-queue://", Kind::TemporaryQueue),
    ("temp-topic://", Kind::TemporaryTopic),
];
const VIRTUAL_TOPIC: &str = "VirtualTopic.";

/// The meaning of an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    pub(crate) address: Address,
    /// Set if it is a JMS destination.
    pub(crate) kind: Option<Kind>,
    /// The key that a consumer has to bind the queue to the topic exchange with, unless it is bound already.
    pub(crate) missing_binding: Option<ShortStr>,
    /// Whether one of ActiveMQ's forms is taken as an ordinary name, as earlier releases did. That ends when all nodes
    /// are upgraded and no queue has the name.
    pub(crate) is_literal: bool,
}

impl Destination {
    pub(crate) fn new(address: Address, kind: Option<Kind>) -> Self {
        Self { address, kind, missing_binding: None, is_literal: false }
    }
}

/// Resolves addresses in one virtual host.
pub(crate) struct Resolver<'a> {
    pub(crate) catalog: &'a State,
    pub(crate) vhost: &'a str,
}

impl Resolver<'_> {
    /// Resolves an address of any format. `marked` is the kind that a capability or an annotation gives it. A prefix
    /// overrides that.
    pub(crate) fn resolve(&self, text: &str, marked: Option<Kind>) -> Result<Destination, Fault> {
        let (kind, name) = split_prefix(text).map_or((marked, text), |(kind, name)| (Some(kind), name));
        let is_path = name.starts_with('/');
        let unsupported = unsupported(name, kind).filter(|_| !is_path);
        let qualified = name.split_once("::").filter(|_| !is_path);
        if (name != text || unsupported.is_some() || qualified.is_some())
            && let Ok(address) = jms::address(text, marked)
            && (!self.catalog.supports(Capability::ActiveMqAddresses) || self.is_existing_queue(&address))
        {
            return Ok(Destination { is_literal: true, ..Destination::new(address, marked) });
        }
        if let Some(reason) = unsupported {
            return Err(refusal(text, reason));
        }
        if let Some((topic, queue)) = qualified {
            return self.qualified(topic, queue, kind).map_err(|reason| refusal(text, reason));
        }
        let address = jms::address(name, kind)?;
        Ok(match (&address, virtual_topic(name).and_then(short)) {
            (Address::Queue { name, .. }, Some(topic)) => self.subscription(name.clone(), topic),
            _ => Destination::new(address, kind),
        })
    }

    /// Resolves `ADDRESS::QUEUE`. The error is the reason for a refusal.
    fn qualified(&self, address: &str, queue: &str, kind: Option<Kind>) -> Result<Destination, &'static str> {
        let part = |text: &str| short(text).filter(|_| !text.is_empty() && !text.contains("::"));
        let (topic, name) =
            part(address).zip(part(queue)).ok_or("expected ADDRESS::QUEUE, with 1 to 255 bytes each")?;
        let is_topic = kind.is_some_and(Kind::is_topic) || address.starts_with(VIRTUAL_TOPIC);
        if address == queue && !is_topic {
            return Ok(Destination::new(Address::Queue { name, is_declared: true }, Some(Kind::Queue)));
        }
        let destination = self.subscription(name, topic);
        match destination.missing_binding {
            None => Ok(destination),
            Some(_) if self.topics_of(queue).next().is_some() => Err("the queue belongs to another topic"),
            Some(_) if is_topic => Ok(destination),
            Some(_) if kind.is_some() && self.is_existing_queue(&destination.address) => {
                Ok(Destination { missing_binding: None, ..destination })
            }
            // The publishers might send to a queue ADDRESS, whose messages this queue would never receive.
            Some(_) => Err("the queue is not known; to subscribe it to a topic, write topic://ADDRESS::QUEUE"),
        }
    }

    /// A queue that receives the messages of a topic.
    fn subscription(&self, queue: ShortStr, topic: ShortStr) -> Destination {
        let key = jms::binding_key(topic);
        let is_bound = self.topics_of(queue.as_str()).any(|known| known == key.as_str());
        let address = Address::Queue { name: queue, is_declared: true };
        Destination { missing_binding: (!is_bound).then_some(key), ..Destination::new(address, Some(Kind::Queue)) }
    }

    fn is_existing_queue(&self, address: &Address) -> bool {
        matches!(address, Address::Queue { name, .. } if self.catalog.queue_named(self.vhost, name.as_str()).is_ok())
    }

    /// The keys with which a queue is bound to the topic exchange.
    fn topics_of(&self, queue: &str) -> impl Iterator<Item = &str> {
        let id = self.catalog.queue_named(self.vhost, queue).ok().map(|(id, _)| id);
        id.zip(self.catalog.exchange(self.vhost, TOPIC_EXCHANGE).ok()).into_iter().flat_map(|(id, exchange)| {
            let destination = warren_catalog::Destination::Queue(id);
            let first =
                Binding { destination: destination.clone(), routing_key: String::new(), arguments: Arguments::new() };
            let bindings = exchange.bindings.range(first..).take_while(move |it| it.destination == destination);
            bindings.map(|binding| binding.routing_key.as_str())
        })
    }
}

fn refusal(address: &str, reason: impl Display) -> Fault {
    Fault::link(condition::INVALID_FIELD, format_args!("unsupported address '{address}': {reason}"))
}

fn split_prefix(text: &str) -> Option<(Kind, &str)> {
    let other = || PREFIXES.iter().find_map(|(prefix, kind)| Some((*kind, text.strip_prefix(prefix)?)));
    strip_topic_prefix(text).map(|topic| (Kind::Topic, topic)).or_else(other)
}

/// The topic of a queue that is named `Consumer.NAME.VirtualTopic.TOPIC`.
fn virtual_topic(queue: &str) -> Option<&str> {
    let (_, topic) = queue.strip_prefix("Consumer.")?.split_once('.')?;
    topic.starts_with(VIRTUAL_TOPIC).then_some(topic)
}

/// The reason for refusing a name. Without a kind it may be one of RabbitMQ's addresses, which allow any punctuation.
fn unsupported(name: &str, kind: Option<Kind>) -> Option<&'static str> {
    if name.starts_with("ActiveMQ.Advisory.") || ["activemq.management", "activemq.notifications"].contains(&name) {
        return Some("ActiveMQ's management and advisory destinations do not exist");
    }
    let Some(kind) = kind else {
        return name.contains("://").then_some("the prefix must be queue:// or topic://");
    };
    let queue = name.rsplit("::").next().filter(|_| !kind.is_topic() && virtual_topic(name).is_none());
    if name.contains(',') {
        Some("use one link for each destination of a composite destination")
    } else if name.split_once('?').is_some_and(|(_, options)| options.contains('=')) {
        Some("a destination cannot have options; use a policy, or declare the queue")
    } else if queue.is_some_and(|queue| queue.split('.').any(|word| ["*", ">", "#"].contains(&word))) {
        Some("only topics can have wildcards")
    } else {
        None
    }
}
