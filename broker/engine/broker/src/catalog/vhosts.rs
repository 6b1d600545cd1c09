//! A virtual host's metadata, with RabbitMQ's fields. The catalog stores it in a runtime parameter, which is deleted
//! with the virtual host.

use serde::{Deserialize, Serialize};
use warren_catalog::{Arguments, Command, DeclareQueue, ParameterKey, State, Subject, Value};

/// The component of this parameter.
pub const COMPONENT: &str = "vhost-metadata";

/// The global parameter with the default queue type of virtual hosts that have none of their own.
pub const DEFAULT_QUEUE_TYPE: &str = "default_queue_type";

/// The argument that sets a queue's type.
const QUEUE_TYPE: &str = "x-queue-type";

/// The metadata of a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    /// A free-form description.
    pub description: String,
    /// Free-form tags.
    pub tags: Vec<String>,
    /// The type of queues that are declared without `x-queue-type`; `None` means classic.
    pub default_queue_type: Option<String>,
    /// Whether copies of all messages go to `amq.rabbitmq.trace`.
    pub tracing: bool,
    /// Whether the virtual host is protected from deletion.
    pub protected: bool,
}

impl Metadata {
    /// Reads the metadata of a virtual host.
    #[must_use]
    pub fn of(catalog: &State, vhost: &str) -> Self {
        // Parameters are checked to be JSON when they are set.
        let stored = catalog.parameters().get(&key(vhost)).and_then(|text| serde_json::from_str(text).ok());
        let mut metadata: Self = stored.unwrap_or_default();
        metadata.default_queue_type = metadata.default_queue_type.or_else(|| cluster_default_type(catalog));
        metadata
    }

    /// The part of the catalog that holds the metadata.
    #[must_use]
    pub fn subject(vhost: &str) -> Subject {
        Subject::Parameter(key(vhost))
    }

    /// The command that stores the metadata.
    #[must_use]
    pub fn keep(&self, vhost: &str) -> Command {
        // Serializing strings and booleans cannot fail.
        Command::SetParameter { key: key(vhost), value: serde_json::to_string(self).unwrap_or_default() }
    }
}

fn cluster_default_type(catalog: &State) -> Option<String> {
    let key =
        ParameterKey { component: "global".to_owned(), vhost: String::new(), name: DEFAULT_QUEUE_TYPE.to_owned() };
    let kind: String = serde_json::from_str(catalog.parameters().get(&key)?).ok()?;
    // Administrators can set a global parameter to anything.
    ["quorum", "stream"].contains(&kind.as_str()).then_some(kind)
}

fn key(vhost: &str) -> ParameterKey {
    ParameterKey { component: COMPONENT.to_owned(), vhost: vhost.to_owned(), name: "metadata".to_owned() }
}

/// Adds the virtual host's default queue type to a declaration that names none. As in RabbitMQ,
/// only durable queues that are neither exclusive nor auto-delete get it.
#[must_use]
pub fn with_default_type(catalog: &State, mut declare: DeclareQueue) -> DeclareQueue {
    // Some versions of RabbitMQ export this word for a queue without a type.
    if declare.arguments.get(QUEUE_TYPE).and_then(Value::as_str) == Some("undefined") {
        declare.arguments.remove(QUEUE_TYPE);
    }
    let is_permanent = declare.durable && !declare.exclusive && !declare.auto_delete;
    if is_permanent && !declare.arguments.contains_key(QUEUE_TYPE) {
        let kind = Metadata::of(catalog, &declare.vhost).default_queue_type;
        // A link acknowledges the messages of its buffer, which a stream would keep.
        let is_buffer = warren_catalog::links::buffered_exchange(&declare.name, &declare.arguments).is_some();
        if let Some(kind) = kind.filter(|kind| kind != "classic" && !(is_buffer && kind == "stream")) {
            let arguments: &mut Arguments = &mut declare.arguments;
            arguments.insert(QUEUE_TYPE.to_owned(), Value::text(&kind));
        }
    }
    declare
}
