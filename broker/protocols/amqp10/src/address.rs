//! RabbitMQ's address formats. Version 2 is percent-encoded and declares nothing; version 1 is the older format.

use percent_encoding::percent_decode_str;
use warren_amqp10::condition;
use warren_fields::ShortStr;

use crate::fault::Fault;

pub(crate) const TOPIC_EXCHANGE: ShortStr = ShortStr::from_static(warren_catalog::jms::TOPIC_EXCHANGE);

/// The node that an address names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    Queue {
        name: ShortStr,
        /// Whether attaching a link declares the queue if it is missing.
        is_declared: bool,
    },
    Exchange {
        name: ShortStr,
        /// `None` if each message's subject is the routing key.
        key: Option<ShortStr>,
        /// Whether a consumer may subscribe to it with a queue of its own.
        is_source: bool,
    },
}

impl Address {
    /// Parses an address of either version.
    pub(crate) fn parse(address: &str) -> Result<Self, Fault> {
        Self::parse_v2(address)
            .or_else(|| Self::parse_v1(address))
            .ok_or_else(|| Fault::link(condition::INVALID_FIELD, format_args!("invalid address '{address}'")))
    }

    /// Whether this is a valid address of version 2.
    pub(crate) fn is_v2(address: &str) -> bool {
        Self::parse_v2(address).is_some()
    }

    /// A routing key of the topic exchange.
    pub(crate) fn topic(key: ShortStr) -> Self {
        Self::Exchange { name: TOPIC_EXCHANGE, key: Some(key), is_source: true }
    }

    fn parse_v2(address: &str) -> Option<Self> {
        let segment = |text: &str| short(percent_decode_str(text).decode_utf8().ok().filter(|_| !text.contains('/'))?);
        if let Some(name) = address.strip_prefix("/queues/") {
            return Some(Self::Queue { name: segment(name).filter(|name| !name.is_empty())?, is_declared: false });
        }
        let path = address.strip_prefix("/exchanges/")?;
        let (name, key) = path.split_once('/').unwrap_or((path, ""));
        // The default exchange is addressed through its queues.
        let name = segment(name).filter(|name| !name.is_empty() && name.as_str() != "amq.default")?;
        Some(Self::Exchange { name, key: Some(segment(key)?), is_source: false })
    }

    fn parse_v1(address: &str) -> Option<Self> {
        let segment = |text: &str| short(text.replace("%2F", "/"));
        let queue = |name: &str, is_declared| {
            Some(Self::Queue { name: segment(name).filter(|it| !it.is_empty())?, is_declared })
        };
        let exchange = |name, key| Some(Self::Exchange { name, key, is_source: true });
        let Some(path) = address.strip_prefix('/') else { return queue(address, true) };
        match path.split('/').collect::<Vec<_>>()[..] {
            ["queue", name] => queue(name, true),
            ["amq", "queue", name] => queue(name, false),
            ["queue"] => exchange(ShortStr::default(), None),
            ["topic", key] => segment(key).map(Self::topic),
            ["exchange", name] => exchange(segment(name)?, None),
            ["exchange", name, key] => exchange(segment(name)?, Some(segment(key)?)),
            _ => None,
        }
    }
}

/// `None` if the text is longer than 255 bytes.
pub(crate) fn short(text: impl AsRef<str>) -> Option<ShortStr> {
    let text = text.as_ref();
    (text.len() <= usize::from(u8::MAX)).then(|| ShortStr::truncated(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_are_parsed() {
        let queue = |name, is_declared| Some(Address::Queue { name: ShortStr::from_static(name), is_declared });
        let exchange = |name, key: Option<&'static str>, is_source| {
            Some(Address::Exchange {
                name: ShortStr::from_static(name),
                key: key.map(ShortStr::from_static),
                is_source,
            })
        };
        for (address, expected) in [
            ("/queues/a%2Fb%20%C3%A9", queue("a/b é", false)),
            ("/exchanges/x", exchange("x", Some(""), false)),
            ("/exchanges/x/a%2Fb", exchange("x", Some("a/b"), false)),
            ("orders%20", queue("orders%20", true)),
            ("/queue/a%2Fb", queue("a/b", true)),
            ("/amq/queue/q", queue("q", false)),
            ("/queue", exchange("", None, true)),
            ("/topic/a.#", exchange("amq.topic", Some("a.#"), true)),
            ("/exchange/x", exchange("x", None, true)),
        ] {
            assert_eq!(Address::parse(address).ok(), expected, "{address}");
        }
        let long = format!("/queues/{}", "q".repeat(256));
        for invalid in ["", "/", "/queues/", "/queues/a/b", "/queues/%FF", "/exchanges//k", "/exchanges/x/a/b", &long] {
            assert!(Address::parse(invalid).is_err(), "{invalid}");
        }
    }
}
