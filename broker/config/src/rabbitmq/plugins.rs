//! RabbitMQ's plugins. Warren loads none: a plugin's features are either built in or missing. Built-in features are
//! always on, except that the plugins of protocols open their ports.

use std::collections::BTreeSet;

use super::erlang::Term;
use super::sources::read_term;
use super::translation::{Entry, Translation};
use super::{Environment, Loaded, Note, websocket};
use crate::error::Origin;
use crate::source::place;
use crate::{ConfigError, ProtocolListener, SourceError};

/// How Warren handles a plugin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// Warren has the plugin's features.
    BuiltIn,
    /// Warren lacks the named feature. The node starts with a warning.
    Unsupported(&'static str),
    /// Warren lacks the named security feature. The node does not start.
    Refused(&'static str),
}

use Support::{BuiltIn, Refused, Unsupported};

/// The plugins of RabbitMQ 3.10 and 4.2 and the common community plugins, sorted by name.
pub const PLUGINS: &[(&str, Support)] = &[
    ("prometheus_rabbitmq_exporter", Unsupported("this exporter's metrics (rabbitmq_prometheus works)")),
    ("rabbitmq_amqp1_0", BuiltIn),
    ("rabbitmq_auth_backend_cache", BuiltIn),
    ("rabbitmq_auth_backend_http", BuiltIn),
    ("rabbitmq_auth_backend_internal_loopback", Unsupported("the loopback authentication backend")),
    ("rabbitmq_auth_backend_ip_range", Unsupported("authorization by address ranges")),
    ("rabbitmq_auth_backend_ldap", BuiltIn),
    ("rabbitmq_auth_backend_oauth2", BuiltIn),
    ("rabbitmq_auth_mechanism_ssl", BuiltIn),
    ("rabbitmq_consistent_hash_exchange", BuiltIn),
    ("rabbitmq_delayed_message_exchange", BuiltIn),
    ("rabbitmq_event_exchange", BuiltIn),
    ("rabbitmq_exchange_federation", BuiltIn),
    ("rabbitmq_federation", BuiltIn),
    ("rabbitmq_federation_common", BuiltIn),
    ("rabbitmq_federation_management", BuiltIn),
    ("rabbitmq_federation_prometheus", BuiltIn),
    ("rabbitmq_jms_topic_exchange", BuiltIn),
    ("rabbitmq_lvc_exchange", Unsupported("last-value exchanges (x-recent-history works)")),
    ("rabbitmq_management", BuiltIn),
    ("rabbitmq_management_agent", BuiltIn),
    ("rabbitmq_management_exchange", Unsupported("management requests over AMQP 0-9-1")),
    ("rabbitmq_message_deduplication", BuiltIn),
    ("rabbitmq_message_timestamp", Unsupported("adding timestamps to published messages")),
    ("rabbitmq_mqtt", BuiltIn),
    ("rabbitmq_peer_discovery_aws", Unsupported("peer discovery through AWS")),
    ("rabbitmq_peer_discovery_common", BuiltIn),
    ("rabbitmq_peer_discovery_consul", Unsupported("peer discovery through Consul")),
    ("rabbitmq_peer_discovery_etcd", Unsupported("peer discovery through etcd")),
    ("rabbitmq_peer_discovery_k8s", BuiltIn),
    ("rabbitmq_prometheus", BuiltIn),
    ("rabbitmq_queue_federation", BuiltIn),
    ("rabbitmq_random_exchange", BuiltIn),
    ("rabbitmq_recent_history_exchange", BuiltIn),
    ("rabbitmq_routing_node_stamp", Unsupported("adding the node's name to published messages")),
    ("rabbitmq_rtopic_exchange", Unsupported("reverse topic exchanges")),
    ("rabbitmq_sharding", Unsupported("sharding policies")),
    ("rabbitmq_shovel", BuiltIn),
    ("rabbitmq_shovel_management", BuiltIn),
    ("rabbitmq_shovel_prometheus", BuiltIn),
    ("rabbitmq_stomp", BuiltIn),
    ("rabbitmq_stream", BuiltIn),
    ("rabbitmq_stream_management", BuiltIn),
    ("rabbitmq_top", Unsupported("the list of Erlang processes")),
    ("rabbitmq_tracing", Unsupported("trace files (the firehose works)")),
    ("rabbitmq_trust_store", Refused("a trust store for client certificates")),
    ("rabbitmq_web_amqp", BuiltIn),
    ("rabbitmq_web_dispatch", BuiltIn),
    ("rabbitmq_web_mqtt", BuiltIn),
    ("rabbitmq_web_mqtt_examples", Unsupported("the example pages for MQTT")),
    ("rabbitmq_web_stomp", BuiltIn),
    ("rabbitmq_web_stomp_examples", Unsupported("the example pages for STOMP")),
];

/// The plugins that a plugin enables implicitly, without the prefix `rabbitmq_`.
const DEPENDENCIES: [(&str, &str); 16] = [
    ("management", "management_agent web_dispatch"),
    ("management_agent", "web_dispatch"),
    ("prometheus", "management_agent"),
    ("federation", "exchange_federation queue_federation"),
    ("exchange_federation", "federation_common"),
    ("queue_federation", "federation_common"),
    ("federation_management", "federation management"),
    ("federation_prometheus", "federation prometheus"),
    ("shovel_management", "shovel management"),
    ("shovel_prometheus", "shovel prometheus"),
    ("stream_management", "stream management"),
    ("web_mqtt", "mqtt"),
    ("web_mqtt_examples", "web_mqtt"),
    ("web_stomp", "stomp"),
    ("web_stomp_examples", "web_stomp"),
    ("peer_discovery_k8s", "peer_discovery_common"),
];

/// The plugins that open the ports of a protocol.
pub const PROTOCOLS: [&str; 6] = [
    "rabbitmq_mqtt",
    "rabbitmq_stomp",
    "rabbitmq_stream",
    "rabbitmq_web_amqp",
    "rabbitmq_web_mqtt",
    "rabbitmq_web_stomp",
];

/// The plugins of a node at its start, and the listeners that each protocol's plugin would open. As in RabbitMQ, a
/// plugin that is enabled later gets the configuration that the node has started with.
#[derive(Clone, Debug, PartialEq)]
pub struct Plugins {
    /// The plugins that are enabled at the start, with their dependencies.
    pub enabled: BTreeSet<String>,
    /// The listeners that Warren's own options open without any plugin.
    fixed: Vec<ProtocolListener>,
    /// The listeners with each of [`PROTOCOLS`] alone, or the error in its configuration.
    by_plugin: [Result<Vec<ProtocolListener>, String>; PROTOCOLS.len()],
}

impl Plugins {
    /// Evaluates the configuration once for each protocol. `load` reads it in an environment, like [`super::load`].
    ///
    /// # Errors
    /// The configuration is invalid even without the protocols.
    pub fn resolve<E: From<ConfigError> + std::fmt::Display>(
        environment: &Environment,
        load: impl Fn(&Environment) -> Result<Loaded, E>,
    ) -> Result<Self, E> {
        let enabled = with_dependencies(&enabled(environment)?);
        let opens_port =
            |name: &&String| with_dependencies([*name]).iter().any(|plugin| PROTOCOLS.contains(&plugin.as_str()));
        let others: Vec<&str> = enabled.iter().filter(|name| !opens_port(name)).map(String::as_str).collect();
        let listeners_with = |plugin: &str| {
            let names = format!("{},{plugin}", others.join(","));
            load(&environment.with("ENABLED_PLUGINS", names)).map(|loaded| loaded.config.protocol_listeners())
        };
        let by_plugin = PROTOCOLS.map(|plugin| listeners_with(plugin).map_err(|error| error.to_string()));
        let fixed = listeners_with("")?;
        Ok(Self { enabled, fixed, by_plugin })
    }

    /// The listeners of the optional protocols while these plugins are enabled. `names` includes the dependencies.
    ///
    /// # Errors
    /// The configuration is invalid for one of the plugins. The text names the plugin and the setting.
    pub fn listeners(&self, names: &BTreeSet<String>) -> Result<Vec<ProtocolListener>, String> {
        let mut all = self.fixed.clone();
        for (plugin, listeners) in PROTOCOLS.iter().zip(&self.by_plugin).filter(|(name, _)| names.contains(**name)) {
            for listener in listeners.as_ref().map_err(|error| format!("{plugin}: {error}"))? {
                if all.iter().all(|known| known.option != listener.option) {
                    all.push(listener.clone());
                }
            }
        }
        Ok(all)
    }
}

/// The built-in plugins among `names` and their dependencies.
pub fn with_dependencies<'a>(names: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    let mut pending = Vec::from_iter(names.into_iter().cloned());
    while let Some(name) = pending.pop() {
        let direct = DEPENDENCIES.iter().filter(|(plugin, _)| name.strip_prefix("rabbitmq_") == Some(plugin));
        pending.extend(direct.flat_map(|(_, needs)| needs.split(' ')).map(|need| format!("rabbitmq_{need}")));
        all.extend((support(&name) == Some(BuiltIn)).then_some(name));
    }
    all
}

/// How Warren handles a plugin; `None` if the name is unknown.
#[must_use]
pub fn support(name: &str) -> Option<Support> {
    PLUGINS.iter().find(|(known, _)| *known == name).map(|(_, support)| *support)
}

/// The plugins in `RABBITMQ_ENABLED_PLUGINS`, or else in the `enabled_plugins` file, which may be missing.
///
/// # Errors
/// The file is unreadable or not a list of names.
pub fn enabled(environment: &Environment) -> Result<Vec<String>, ConfigError> {
    Ok(entries(environment)?.into_iter().map(|entry| entry.key).collect())
}

/// The enabled plugins as settings whose keys are the names.
fn entries(environment: &Environment) -> Result<Vec<Entry>, SourceError> {
    if let Some(variable) = environment.entry("ENABLED_PLUGINS") {
        let names: Vec<&str> = match variable.value.as_str() {
            "ALL" => PLUGINS.iter().filter(|(_, support)| *support == BuiltIn).map(|(name, _)| *name).collect(),
            list => list.split([',', ' ']).filter(|name| !name.is_empty()).collect(),
        };
        return Ok(names.into_iter().map(|name| Entry::new(name, "", variable.origin.clone())).collect());
    }
    let mut entries = entries_of_file(environment)?;
    let added = super::bitnami::plugins(environment).into_iter();
    let added: Vec<Entry> = added.filter(|plugin| entries.iter().all(|known| known.key != plugin.key)).collect();
    entries.extend(added);
    Ok(entries)
}

fn entries_of_file(environment: &Environment) -> Result<Vec<Entry>, SourceError> {
    let file = environment.enabled_plugins_file();
    if !file.is_file() {
        return Ok(Vec::new());
    }
    let (document, text) = read_term(&file)?;
    let entry = |name: &str| Entry::new(name, "", Origin::File(place(&file, &text, text.rfind(name).unwrap_or(0))));
    let entries = match &document.term {
        Term::List(items) => items.iter().map(|item| item.name().map(entry)).collect(),
        _ => None,
    };
    entries.ok_or_else(|| SourceError::Text {
        place: place(&file, &text, 0),
        reason: "expected a list of plugin names, such as [rabbitmq_management].".to_owned(),
    })
}

pub(super) fn translate(t: &mut Translation<'_>) -> Result<(), ConfigError> {
    for entry in entries(t.environment)? {
        match support(&entry.key) {
            Some(BuiltIn) => {}
            Some(Unsupported(feature)) => t.warn(&entry, format!("not started: Warren does not support {feature}")),
            Some(Refused(feature)) => t.refuse(&entry, format!("Warren does not support {feature}; remove the plugin")),
            None => t.warn(&entry, "not started: Warren does not know this plugin and cannot load Erlang code"),
        }
        t.plugins.push(entry.key);
    }
    if !t.plugins.iter().any(|name| name.ends_with("_management")) {
        let text = "the HTTP API and metrics are built in, and are served although rabbitmq_management is not enabled; \
                    restrict them with management.tcp.ip";
        t.notes.push(Note::Info(text.to_owned()));
    }
    let has_web_amqp = t.plugins.iter().any(|name| name == "rabbitmq_web_amqp");
    websocket::translate(t, "web_amqp", [15678, 15677], has_web_amqp);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_built_in_plugins() {
        for (plugin, needs) in DEPENDENCIES {
            assert!(support(&format!("rabbitmq_{plugin}")).is_some(), "{plugin}");
            assert!(needs.split(' ').all(|name| support(&format!("rabbitmq_{name}")) == Some(BuiltIn)), "{plugin}");
        }
        let all = with_dependencies(&["rabbitmq_shovel_management", "rabbitmq_top"].map(str::to_owned));
        assert!(all.contains("rabbitmq_web_dispatch") && !all.contains("rabbitmq_top"));
    }
}
