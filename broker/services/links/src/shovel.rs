//! Shovels: checks RabbitMQ's `shovel` parameters and makes link plans of them.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value as Json};
use warren_amqp::uri::Uri;
use warren_amqp::{FieldTable, PropertiesBuilder, Value};

use super::amqp10::{self, Additions};
use super::error::PlanError;
use super::headers::{Marks, Overrides};
use super::json::{self, DEFAULT_VHOST, OneOrMany};
use super::plan::{
    AckMode, Authority, Extent, From, Kind, LinkKey, LinkPlan, Origin, QueuePlan, SourcePlan, TargetPlan, To,
};

/// The component name of shovel parameters.
pub const COMPONENT: &str = warren_catalog::links::SHOVEL;

/// The default prefetch.
const PREFETCH: u16 = 1000;
/// The longest text that a property can hold, in bytes.
const MAX_PROPERTY_BYTES: usize = 255;
/// By default, how many seconds pass before a shovel reconnects.
const RECONNECT: u64 = 1;
/// The shortest `src-delete-after-duration`: a shorter one counts as this.
const MIN_LIFETIME: Duration = Duration::from_secs(15);

/// The value of a `shovel` parameter, with RabbitMQ's key names. Read it with [`Definition::read`].
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct Definition {
    src_uri: OneOrMany,
    /// Set exactly if the source speaks AMQP 1.0.
    #[serde(default)]
    src_address: Option<String>,
    #[serde(default)]
    src_queue: Option<String>,
    #[serde(default, deserialize_with = "json::object")]
    src_queue_args: Map<String, Json>,
    #[serde(default)]
    src_exchange: Option<String>,
    #[serde(default)]
    src_exchange_key: Option<String>,
    #[serde(default, deserialize_with = "json::prefetch")]
    src_prefetch_count: Option<u16>,
    #[serde(default)]
    src_delete_after: Option<Json>,
    #[serde(default)]
    src_delete_after_duration: Option<f64>,
    #[serde(default, deserialize_with = "json::object")]
    src_consumer_args: Map<String, Json>,
    #[serde(default)]
    src_consumer_name: Option<String>,
    #[serde(default)]
    src_predeclared: bool,
    dest_uri: OneOrMany,
    /// Set exactly if the destination speaks AMQP 1.0.
    #[serde(default)]
    dest_address: Option<String>,
    #[serde(default, deserialize_with = "json::object")]
    dest_properties: Map<String, Json>,
    #[serde(default, deserialize_with = "json::object")]
    dest_application_properties: Map<String, Json>,
    #[serde(default, deserialize_with = "json::object")]
    dest_message_annotations: Map<String, Json>,
    #[serde(default)]
    dest_queue: Option<String>,
    #[serde(default, deserialize_with = "json::object")]
    dest_queue_args: Map<String, Json>,
    #[serde(default)]
    dest_exchange: Option<String>,
    #[serde(default)]
    dest_exchange_key: Option<String>,
    #[serde(default)]
    dest_add_forward_headers: bool,
    #[serde(default)]
    dest_add_timestamp_header: bool,
    #[serde(default, deserialize_with = "json::object")]
    dest_publish_properties: Map<String, Json>,
    #[serde(default)]
    dest_predeclared: bool,
    #[serde(default)]
    ack_mode: Option<String>,
    #[serde(default)]
    reconnect_delay: Option<f64>,
}

/// The keys of RabbitMQ 3.6 with their current names, which take precedence.
const OLD_KEYS: [(&str, &str); 6] = [
    ("prefetch-count", "src-prefetch-count"),
    ("delete-after", "src-delete-after"),
    ("delete-after-duration", "src-delete-after-duration"),
    ("add-forward-headers", "dest-add-forward-headers"),
    ("add-timestamp-header", "dest-add-timestamp-header"),
    ("publish-properties", "dest-publish-properties"),
];

/// For each end: the key of its protocol, the keys that only AMQP 0-9-1 has, and those that only AMQP 1.0 has. The first
/// of the latter is required.
const PROTOCOL_KEYS: [(&str, &[&str], &[&str]); 2] = [
    (
        "src-protocol",
        &["src-queue", "src-queue-args", "src-exchange", "src-exchange-key", "src-consumer-args", "src-consumer-name"],
        &["src-address"],
    ),
    (
        "dest-protocol",
        &["dest-queue", "dest-queue-args", "dest-exchange", "dest-exchange-key", "dest-publish-properties"],
        &["dest-address", "dest-properties", "dest-application-properties", "dest-message-annotations"],
    ),
];

/// Removes the protocols, after checking that the other keys match them.
fn take_protocols(keys: &mut Map<String, Json>) -> Result<(), PlanError> {
    for (key, only_091, only_10) in PROTOCOL_KEYS {
        let protocol: Option<String> = serde_json::from_value(keys.remove(key).unwrap_or_default())?;
        let is_set = |key: &str| keys.get(key).is_some_and(|setting| !setting.is_null());
        let foreign = match protocol.as_deref() {
            // A URI without a host already connects within the process.
            None | Some("amqp091" | "local") => only_10,
            Some(amqp10::PROTOCOL) if is_set(only_10[0]) => only_091,
            Some(amqp10::PROTOCOL) => return Err(PlanError::Expected(only_10[0], "an address")),
            Some(other) => return Err(PlanError::Protocol(key, other.to_owned())),
        };
        if let Some(foreign) = foreign.iter().find(|key| is_set(key)) {
            return Err(PlanError::OtherProtocol(foreign, key));
        }
    }
    Ok(())
}

impl Definition {
    /// Reads the value of a parameter.
    pub(super) fn read(mut value: Json) -> Result<Self, PlanError> {
        if let Json::Object(keys) = &mut value {
            for (old, current) in OLD_KEYS {
                if let Some(setting) = keys.remove(old) {
                    keys.entry(current).or_insert(setting);
                }
            }
            take_protocols(keys)?;
            // RabbitMQ 4.2 uses this key to protect the shovels that its plugins create.
            keys.retain(|key, setting| key != "internal" || *setting != false);
        }
        json::check_integer(&value, "src-prefetch-count", json::PREFETCH_COUNTS)?;
        Ok(serde_json::from_value(value)?)
    }

    fn source(&self) -> Result<SourcePlan, PlanError> {
        let (uris, from) = if let Some(address) = &self.src_address {
            amqp10::source(&self.src_uri, address)?
        } else {
            let uris = json::uris("src-uri", &self.src_uri, DEFAULT_VHOST)?;
            let from = match (&self.src_queue, &self.src_exchange) {
                (Some(_), Some(_)) => return Err(PlanError::Conflict("'src-exchange'", "'src-queue'")),
                (None, None) => return Err(PlanError::NoSource),
                (Some(queue), None) => From::Queue(queue_plan(queue, &self.src_queue_args, self.src_predeclared)?),
                (None, Some(exchange)) => {
                    From::Exchange { name: exchange.clone(), key: self.src_exchange_key.clone().unwrap_or_default() }
                }
            };
            (uris, from)
        };
        Ok(SourcePlan {
            uris,
            from,
            address: self.src_address.clone(),
            prefetch: self.src_prefetch_count.unwrap_or(PREFETCH),
            consumer: json::table(&self.src_consumer_args)?,
            tag: self.src_consumer_name.clone(),
            site: None,
        })
    }

    fn target(&self) -> Result<TargetPlan, PlanError> {
        if let Some(address) = &self.dest_address {
            return amqp10::target(&self.dest_uri, address);
        }
        let uris = json::uris("dest-uri", &self.dest_uri, DEFAULT_VHOST)?;
        let to = match (&self.dest_queue, &self.dest_exchange) {
            (Some(_), Some(_)) => return Err(PlanError::Conflict("'dest-exchange'", "'dest-queue'")),
            (Some(queue), None) => To::Queue(queue_plan(queue, &self.dest_queue_args, self.dest_predeclared)?),
            (None, None) if self.src_address.is_some() => {
                return Err(PlanError::Expected(
                    "dest-exchange",
                    "a name or 'dest-queue', because the source is an address",
                ));
            }
            (None, exchange) => To::Exchange { name: exchange.clone(), key: self.dest_exchange_key.clone() },
        };
        Ok(TargetPlan { uris, to, address: None })
    }
}

/// The plan of a shovel.
///
/// # Errors
/// The definition is invalid.
pub(super) fn plan(
    cluster: &str,
    vhost: &str,
    name: &str,
    origin: Origin,
    definition: Definition,
) -> Result<LinkPlan, PlanError> {
    let given = definition;
    let source = given.source()?;
    let target = given.target()?;
    let ack = match given.ack_mode.as_deref() {
        None | Some("on-confirm") => AckMode::OnConfirm,
        Some("on-publish") => AckMode::OnPublish,
        Some("no-ack") => AckMode::NoAck,
        Some(other) => {
            return Err(PlanError::AckMode(other.to_owned()));
        }
    };
    let extent = match &given.src_delete_after {
        None => Extent::Forever,
        Some(Json::String(text)) if text == "never" => Extent::Forever,
        Some(Json::String(text)) if text == "queue-length" && source.address.is_some() => {
            return Err(PlanError::OtherProtocol("'queue-length'", "src-protocol"));
        }
        Some(Json::String(text)) if text == "queue-length" => Extent::QueueLength,
        Some(Json::Number(number)) if ack != AckMode::NoAck => match number.as_u64() {
            Some(messages) => Extent::Messages(messages),
            None => return Err(PlanError::Expected("src-delete-after", "a number of messages, at least 0")),
        },
        Some(Json::Number(_)) => return Err(PlanError::Conflict("'no-ack'", "numerical 'delete-after'")),
        Some(other) => {
            return Err(PlanError::DeleteAfter(other.clone()));
        }
    };
    let lifetime = given.src_delete_after_duration.map(|seconds| json::seconds("src-delete-after-duration", seconds));
    let lifetime = lifetime.transpose()?.map(|lifetime| lifetime.max(MIN_LIFETIME));
    if extent == Extent::Forever && feeds_itself(&source, &target) {
        return Err(PlanError::Loop);
    }
    let reconnect = match given.reconnect_delay {
        None => Some(Duration::from_secs(RECONNECT)),
        Some(0.0) => None,
        Some(seconds) => Some(json::seconds("reconnect-delay", seconds)?),
    };
    let mut additions =
        Additions::read(&given.dest_properties, &given.dest_application_properties, &given.dest_message_annotations)?;
    if given.dest_add_forward_headers && target.address.is_some() {
        additions.name_shovel(cluster, origin, name);
    }
    let marks = Marks {
        additions,
        passed: given
            .dest_add_forward_headers
            .then(|| forwarded(cluster, vhost, name, origin, &source, &target))
            .flatten(),
        timestamp: given.dest_add_timestamp_header,
        properties: overrides(&given.dest_publish_properties)?,
        ..Marks::default()
    };
    let key = LinkKey { kind: Kind::Shovel, vhost: vhost.to_owned(), name: name.to_owned(), upstream: String::new() };
    Ok(LinkPlan {
        key,
        origin,
        source,
        target,
        ack,
        extent,
        lifetime,
        marks,
        reconnect,
        authority: Authority::default(),
    })
}

/// Whether the plan itself routes published messages back to the source.
fn feeds_itself(source: &SourcePlan, target: &TargetPlan) -> bool {
    let is_one = |a: &Uri, b: &Uri| (&a.authority, &a.vhost) == (&b.authority, &b.vhost);
    if !source.uris.iter().any(|from| target.uris.iter().any(|to| is_one(from, to))) {
        return false;
    }
    match (&source.from, &target.to) {
        (From::Queue(from), To::Queue(to)) => from.name == to.name,
        // The exchange and key that brought the message to the source queue bring it there again.
        (From::Queue(_), To::Exchange { name: None, key: None }) => true,
        (From::Queue(from), To::Exchange { name, key: Some(key) }) => {
            name.as_deref().is_none_or(str::is_empty) && *key == from.name
        }
        (From::Exchange { name: from, key: by }, To::Exchange { name, key }) => {
            name.as_ref().is_none_or(|name| name == from) && key.as_ref().is_none_or(|key| key == by)
        }
        _ => false,
    }
}

fn queue_plan(name: &str, arguments: &Map<String, Json>, predeclared: bool) -> Result<QueuePlan, PlanError> {
    Ok(if predeclared { QueuePlan::existing(name) } else { QueuePlan::durable(name, json::table(arguments)?) })
}

/// The header entry of `add-forward-headers`, with RabbitMQ's field names.
fn forwarded(
    cluster: &str,
    vhost: &str,
    name: &str,
    origin: Origin,
    source: &SourcePlan,
    target: &TargetPlan,
) -> Option<(&'static str, FieldTable)> {
    let mut fields = vec![
        ("shovelled-by", cluster.to_owned()),
        ("shovel-type", origin.name().to_owned()),
        ("shovel-name", name.to_owned()),
        ("shovel-vhost", vhost.to_owned()),
    ];
    // Which of several URIs is in use is not known here. RabbitMQ's users look at the first.
    fields.extend(source.uris.first().map(|uri| ("src-uri", redacted(uri))));
    fields.extend(target.uris.first().map(|uri| ("dest-uri", redacted(uri))));
    match &source.from {
        From::Queue(queue) | From::Federated(crate::Federated { queue, .. }) => {
            fields.push(("src-queue", queue.name.clone()))
        }
        From::Exchange { name, key } => {
            fields.push(("src-exchange", name.clone()));
            fields.push(("src-exchange-key", key.clone()));
        }
    }
    match &target.to {
        To::Queue(queue) => fields.push(("dest-queue", queue.name.clone())),
        To::Exchange { name, key } => {
            fields.extend(name.clone().map(|name| ("dest-exchange", name)));
            fields.extend(key.clone().map(|key| ("dest-exchange-key", key)));
        }
    }
    let table: FieldTable =
        fields.into_iter().map(|(name, value)| (Bytes::from_static(name.as_bytes()), Value::text(value))).collect();
    Marks::shovelled(table)
}

/// A URI without its credentials, which consumers must not see.
fn redacted(uri: &Uri) -> String {
    Uri { username: String::new(), password: String::new(), ..uri.clone() }.to_string()
}

/// Reads `publish-properties`, whose names are those of the AMQP specification.
fn overrides(given: &Map<String, Json>) -> Result<Overrides, PlanError> {
    let mut builder = PropertiesBuilder::default();
    for (name, value) in given {
        let wrong = || PlanError::InvalidProperty(name.clone(), value.clone());
        let text = || {
            let text = value.as_str().filter(|text| text.len() <= MAX_PROPERTY_BYTES).ok_or_else(wrong)?;
            Ok::<_, PlanError>(Some(Bytes::copy_from_slice(text.as_bytes())))
        };
        let byte = || value.as_u64().and_then(|n| u8::try_from(n).ok()).map(Some).ok_or_else(wrong);
        match name.as_str() {
            "content_type" => builder.content_type = text()?,
            "content_encoding" => builder.content_encoding = text()?,
            "headers" => builder.headers = Some(json::table(value.as_object().ok_or_else(wrong)?)?),
            "delivery_mode" => builder.delivery_mode = byte()?,
            "priority" => builder.priority = byte()?,
            "correlation_id" => builder.correlation_id = text()?,
            "reply_to" => builder.reply_to = text()?,
            "expiration" => builder.expiration = text()?,
            "message_id" => builder.message_id = text()?,
            "timestamp" => builder.timestamp = Some(value.as_u64().ok_or_else(wrong)?),
            "type" => builder.kind = text()?,
            "user_id" => builder.user_id = text()?,
            "app_id" => builder.app_id = text()?,
            "cluster_id" => builder.cluster_id = text()?,
            _ => return Err(PlanError::UnknownProperty(name.clone())),
        }
    }
    Ok(Overrides(builder))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
