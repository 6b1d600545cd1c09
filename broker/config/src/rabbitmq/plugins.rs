//! RabbitMQ's plugins. Warren loads none: a plugin's features are either built in and always on, or missing.

use super::erlang::Term;
use super::sources::read_term;
use super::translation::{Entry, Translation};
use super::{Environment, Note};
use crate::error::Origin;
use crate::source::place;
use crate::{ConfigError, SourceError};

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
    ("rabbitmq_amqp1_0", BuiltIn),
    ("rabbitmq_auth_backend_cache", BuiltIn),
    ("rabbitmq_auth_backend_http", BuiltIn),
    ("rabbitmq_auth_backend_internal_loopback", Unsupported("the loopback authentication backend")),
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
    ("rabbitmq_management", BuiltIn),
    ("rabbitmq_management_agent", BuiltIn),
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
    ("rabbitmq_web_dispatch", BuiltIn),
    ("rabbitmq_web_mqtt", BuiltIn),
    ("rabbitmq_web_mqtt_examples", Unsupported("the example pages for MQTT")),
    ("rabbitmq_web_stomp", BuiltIn),
    ("rabbitmq_web_stomp_examples", Unsupported("the example pages for STOMP")),
];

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
    Ok(())
}
