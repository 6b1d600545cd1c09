//! Shovels: checks RabbitMQ's `shovel` parameters and makes link plans of them.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value as Json};
use warren_amqp::uri::Uri;
use warren_amqp::{FieldTable, PropertiesBuilder, Value};

use super::error::PlanError;
use super::headers::{Marks, Overrides};
use super::json::{self, DEFAULT_VHOST, OneOrMany};
use super::plan::{
    AckMode, Authority, Extent, From, Kind, LinkKey, LinkPlan, Origin, QueuePlan, SourcePlan, TargetPlan, To,
};

/// The component name of shovel parameters.
pub const COMPONENT: &str = "shovel";

/// The default prefetch.
const PREFETCH: u16 = 1000;
/// The longest text that a property can hold, in bytes.
const SHORT: usize = 255;
/// By default, how many seconds pass before a shovel reconnects.
const RECONNECT: u64 = 1;
/// The shortest `src-delete-after-duration`: a shorter one counts as this.
const MIN_LIFETIME: Duration = Duration::from_secs(15);

/// The value of a `shovel` parameter, with RabbitMQ's key names. Read it with [`Definition::read`].
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct Definition {
    src_uri: OneOrMany,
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

impl Definition {
    /// Reads the value of a parameter.
    pub(super) fn read(mut value: Json) -> Result<Self, PlanError> {
        if let Json::Object(keys) = &mut value {
            // The protocols come first, because the keys of other protocols are unknown.
            for key in ["src-protocol", "dest-protocol"] {
                let protocol: Option<String> = serde_json::from_value(keys.remove(key).unwrap_or_default())?;
                // A URI without a host already connects within the process.
                if let Some(other) = protocol.filter(|name| name != "amqp091" && name != "local") {
                    return Err(PlanError::Protocol(key, other));
                }
            }
            for (old, current) in OLD_KEYS {
                if let Some(setting) = keys.remove(old) {
                    keys.entry(current).or_insert(setting);
                }
            }
            // RabbitMQ 4.2 uses this key to protect the shovels that its plugins create.
            keys.retain(|key, setting| key != "internal" || *setting != false);
        }
        Ok(serde_json::from_value(value)?)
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
    let source = SourcePlan {
        uris: json::uris("src-uri", &given.src_uri, DEFAULT_VHOST)?,
        from: match (&given.src_queue, &given.src_exchange) {
            (Some(_), Some(_)) => return Err(PlanError::Conflict("'src-exchange'", "'src-queue'")),
            (None, None) => return Err(PlanError::NoSource),
            (Some(queue), None) => From::Queue(queue_plan(queue, &given.src_queue_args, given.src_predeclared)?),
            (None, Some(exchange)) => {
                From::Exchange { name: exchange.clone(), key: given.src_exchange_key.clone().unwrap_or_default() }
            }
        },
        prefetch: given.src_prefetch_count.unwrap_or(PREFETCH),
        consumer: json::table(&given.src_consumer_args)?,
        tag: given.src_consumer_name.clone(),
        site: None,
    };
    let target = TargetPlan {
        uris: json::uris("dest-uri", &given.dest_uri, DEFAULT_VHOST)?,
        to: match (&given.dest_queue, &given.dest_exchange) {
            (Some(_), Some(_)) => return Err(PlanError::Conflict("'dest-exchange'", "'dest-queue'")),
            (Some(queue), None) => To::Queue(queue_plan(queue, &given.dest_queue_args, given.dest_predeclared)?),
            (None, exchange) => To::Exchange { name: exchange.clone(), key: given.dest_exchange_key.clone() },
        },
    };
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
        Some(Json::String(text)) if text == "queue-length" => Extent::QueueLength,
        Some(Json::Number(number)) if ack != AckMode::NoAck => match number.as_u64() {
            Some(messages) => Extent::Messages(messages),
            None => return Err(PlanError::Expected("src-delete-after", "a number of messages")),
        },
        Some(Json::Number(_)) => return Err(PlanError::Conflict("'no-ack'", "numerical 'delete-after'")),
        Some(other) => {
            return Err(PlanError::DeleteAfter(other.clone()));
        }
    };
    let lifetime = given.src_delete_after_duration.map(|seconds| match Duration::try_from_secs_f64(seconds) {
        Ok(lifetime) => Ok(lifetime.max(MIN_LIFETIME)),
        Err(_) => Err(PlanError::Expected("src-delete-after-duration", "a number of seconds")),
    });
    let lifetime = lifetime.transpose()?;
    if extent == Extent::Forever && feeds_itself(&source, &target) {
        return Err(PlanError::Loop);
    }
    let reconnect = match given.reconnect_delay {
        None => Some(Duration::from_secs(RECONNECT)),
        Some(0.0) => None,
        Some(seconds) => match Duration::try_from_secs_f64(seconds) {
            Ok(delay) => Some(delay),
            Err(_) => return Err(PlanError::Expected("reconnect-delay", "a number of seconds, 0 for never")),
        },
    };
    let marks = Marks {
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

/// Whether published messages come back to the source, as far as the plan alone tells.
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
    let arguments = if predeclared { None } else { Some(json::table(arguments)?) };
    Ok(QueuePlan { name: name.to_owned(), arguments })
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
    fields.extend(source.uris.first().map(|uri| ("src-uri", shown(uri))));
    fields.extend(target.uris.first().map(|uri| ("dest-uri", shown(uri))));
    match &source.from {
        From::Queue(queue) | From::Federated { queue, .. } => fields.push(("src-queue", queue.name.clone())),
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

/// A URI without its credentials, which are not for those who receive the messages.
fn shown(uri: &Uri) -> String {
    Uri { username: String::new(), password: String::new(), ..uri.clone() }.to_string()
}

/// Reads `publish-properties`, whose names are those of the AMQP specification.
fn overrides(given: &Map<String, Json>) -> Result<Overrides, PlanError> {
    let mut builder = PropertiesBuilder::default();
    for (name, value) in given {
        let wrong = || PlanError::InvalidProperty(name.clone(), value.clone());
        let text = || {
            let text = value.as_str().filter(|text| text.len() <= SHORT).ok_or_else(wrong)?;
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
mod tests {
    use serde_json::json;

    use super::*;

    fn read(value: Json) -> Result<LinkPlan, PlanError> {
        let definition = Definition::read(value)?;
        plan("here", "v", "s", Origin::Parameter, definition)
    }

    #[test]
    fn rabbitmqs_spellings_are_accepted() {
        let plan = read(json!({
            "src-uri": "amqp://a?locale=en", "src-queue": "q", "dest-uri": "amqp://b", "internal": false,
            "src-queue-args": [], "dest-publish-properties": [], "prefetch-count": 5, "src-prefetch-count": 100_000,
        }));
        assert_eq!(plan.unwrap().source.prefetch, u16::MAX);
        let amqp10 = read(json!({"src-protocol": "amqp10", "src-uri": "amqp://a", "src-address": "q"}));
        assert!(matches!(amqp10, Err(PlanError::Protocol("src-protocol", _))));
    }

    #[test]
    fn rabbitmqs_example_is_a_plan() {
        let plan = read(json!({
            "src-protocol": "amqp091", "src-uri": "amqp:///", "src-queue": "my-queue",
            "dest-protocol": "amqp091", "dest-uri": ["amqp://remote-server", "amqp://other:5673/x"],
            "dest-queue": "another-queue", "dest-queue-args": {"x-queue-type": "quorum"},
        }))
        .unwrap();
        assert_eq!((plan.ack, plan.extent, plan.source.prefetch), (AckMode::OnConfirm, Extent::Forever, 1000));
        assert_eq!(plan.reconnect, Some(Duration::from_secs(1)));
        assert!(plan.source.uris[0].is_local());
        assert_eq!(plan.target.uris[1].vhost, "x");
        assert!(matches!(&plan.target.to, To::Queue(queue) if queue.name == "another-queue"
            && queue.arguments.as_ref().unwrap().get("x-queue-type") == Some(Value::from("quorum"))));
    }

    #[test]
    fn a_uri_without_a_vhost_is_the_default_one_wherever_the_shovel_is() {
        for (uri, vhost) in [("amqp://", "/"), ("amqp://far", "/"), ("amqp:///w", "w"), ("amqp:///v", "v")] {
            let plan = read(json!({"src-uri": uri, "src-queue": "a", "dest-uri": uri, "dest-queue": "b"})).unwrap();
            assert_eq!((plan.source.uris[0].vhost.as_str(), plan.target.uris[0].vhost.as_str()), (vhost, vhost));
        }
    }

    #[test]
    fn rabbitmqs_ways_to_end_and_to_name_a_consumer_are_taken() {
        let with = |more: Json| {
            let mut value = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"});
            value.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            read(value)
        };
        assert_eq!(with(json!({"delete-after": 0})).unwrap().extent, Extent::Messages(0));
        let plan = with(json!({"ack-mode": "no-ack", "src-delete-after": "queue-length"})).unwrap();
        assert_eq!((plan.ack, plan.extent), (AckMode::NoAck, Extent::QueueLength));
        assert!(with(json!({"ack-mode": "no-ack", "src-delete-after": 5})).unwrap_err().to_string().contains("no-ack"));
        assert_eq!(with(json!({"src-consumer-name": "me"})).unwrap().source.tag, Some("me".to_owned()));
        let lifetime =
            |seconds| with(json!({"src-delete-after-duration": seconds})).map(|plan| plan.lifetime).map_err(drop);
        assert_eq!(lifetime(3600), Ok(Some(Duration::from_secs(3600))));
        assert_eq!(lifetime(1), Ok(Some(Duration::from_secs(15))));
        assert!(lifetime(-1).is_err());
    }

    #[test]
    fn a_shovel_that_would_feed_itself_for_ever_is_refused() {
        let plan = |src: &str, dest: &str, more: Json| {
            let mut value = json!({"src-uri": src, "dest-uri": dest});
            value.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            read(value)
        };
        let circles = [
            json!({"src-queue": "a"}),
            json!({"src-queue": "a", "dest-queue": "a"}),
            json!({"src-queue": "a", "dest-exchange": "", "dest-exchange-key": "a"}),
            json!({"src-exchange": "e", "src-exchange-key": "k"}),
            json!({"src-exchange": "e", "src-exchange-key": "k", "dest-exchange": "e", "dest-exchange-key": "k"}),
        ];
        for more in circles {
            for uri in ["amqp://", "amqp://far/v"] {
                assert!(plan(uri, uri, more.clone()).unwrap_err().to_string().contains("loop back"), "{uri} {more}");
            }
            assert!(plan("amqp://", "amqp:///w", more.clone()).is_ok(), "another vhost: {more}");
            let mut ends = more.clone();
            ends["src-delete-after"] = json!("queue-length");
            assert!(plan("amqp://", "amqp://", ends).is_ok(), "once through: {more}");
        }
        assert!(plan("amqp://", "amqp://", json!({"src-queue": "a", "dest-exchange": "e"})).is_ok());
        assert!(plan("amqp://", "amqp://", json!({"src-queue": "a", "dest-exchange-key": "b"})).is_ok());
    }

    #[test]
    fn old_names_of_keys_are_read() {
        let plan = read(json!({
            "src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-exchange": "x",
            "prefetch-count": 7, "delete-after": "queue-length", "add-forward-headers": true, "reconnect-delay": 0,
            "publish-properties": {"delivery_mode": 2, "headers": {"k": 1}},
        }))
        .unwrap();
        assert_eq!((plan.source.prefetch, plan.extent, plan.reconnect), (7, Extent::QueueLength, None));
        assert_eq!(plan.to_exchange(), (Some("x".to_owned()), None));
        assert_eq!(plan.marks.passed.unwrap().1.get("shovelled-by"), Some(Value::from("here")));
        assert_eq!(plan.marks.properties.0.delivery_mode, Some(2));
    }

    impl LinkPlan {
        fn to_exchange(&self) -> (Option<String>, Option<String>) {
            match &self.target.to {
                To::Exchange { name, key } => (name.clone(), key.clone()),
                To::Queue(_) => (None, None),
            }
        }
    }

    #[test]
    fn what_does_not_fit_is_refused_by_name() {
        let good = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://h", "dest-queue": "b"});
        assert!(read(good.clone()).is_ok());
        for (key, value, complaint) in [
            ("src-exchange", json!("e"), "Cannot specify"),
            ("src-uri", json!("http://h"), "src-uri"),
            ("src-uri", json!([]), "src-uri"),
            ("src-protocol", json!("amqp10"), "not supported"),
            ("ack-mode", json!("sometimes"), "ack-mode"),
            ("src-delete-after", json!(-1), "src-delete-after"),
            ("src-delete-after", json!("soon"), "src-delete-after"),
            ("prefetch-count", json!(-1), "invalid value"),
            ("reconnect-delay", json!(-1), "reconnect-delay"),
            ("publish-properties", json!({"colour": 1}), "unknown property"),
            ("publish-properties", json!({"priority": "high"}), "invalid value"),
            ("unheard-of", json!(1), "unknown field"),
        ] {
            let mut bad = good.clone();
            bad[key] = value;
            let error = read(bad).unwrap_err().to_string();
            assert!(error.contains(complaint), "{key}: {error}");
        }
    }
}
