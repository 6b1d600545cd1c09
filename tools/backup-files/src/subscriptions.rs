//! Adapts the JMS subscriptions in a backup of release 0.3.0, as the upgrade of a running cluster does.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_catalog::jms::{TOPIC_ARGUMENT, TOPIC_EXCHANGE, strip_topic_prefix};

/// Also binds each subscription whose key has one of ActiveMQ's prefixes without it, because publishers now omit it.
pub(super) fn bind_without_prefix(definitions: &mut Value) {
    let rows = |kind| definitions[kind].as_array().into_iter().flatten();
    let subscriptions: BTreeSet<_> = rows("queues")
        .filter(|queue| queue["arguments"].get(TOPIC_ARGUMENT).is_some())
        .map(|queue| (queue["vhost"].as_str(), queue["name"].as_str()))
        .collect();
    let stripped: Vec<Value> = rows("bindings")
        .filter(|binding| binding["source"] == TOPIC_EXCHANGE && binding["destination_type"] == "queue")
        .filter(|binding| subscriptions.contains(&(binding["vhost"].as_str(), binding["destination"].as_str())))
        .filter_map(|binding| {
            let key = strip_topic_prefix(binding["routing_key"].as_str()?)?;
            let mut binding = binding.clone();
            binding["routing_key"] = key.into();
            Some(binding)
        })
        .collect();
    if let Some(Value::Array(bindings)) = definitions.get_mut("bindings") {
        bindings.extend(stripped);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_subscriptions_are_bound_without_the_prefix() {
        let bound = |queue: &str, key: &str| json!({"vhost": "/", "source": "amq.topic", "destination": queue, "destination_type": "queue", "routing_key": key});
        let mut definitions = json!({
            "queues": [
                {"vhost": "/", "name": "subscription", "arguments": {"x-jms-topic": "amq.topic/topic://a"}},
                {"vhost": "/", "name": "other", "arguments": {}},
            ],
            "bindings": [bound("subscription", "topic://a"), bound("other", "topic://a")],
        });
        bind_without_prefix(&mut definitions);
        let expected = [bound("subscription", "topic://a"), bound("other", "topic://a"), bound("subscription", "a")];
        assert_eq!(definitions["bindings"], json!(expected));
    }
}
