//! A virtual host's metadata, as RabbitMQ has them. The catalog stores them in a runtime parameter,
//! which is deleted with the virtual host.

use serde::{Deserialize, Serialize};
use warren_catalog::{Arguments, Command, DeclareQueue, ParameterKey, State, Value};

/// The component of this parameter.
pub const COMPONENT: &str = "vhost-metadata";

/// The argument that sets a queue's type.
const QUEUE_TYPE: &str = "x-queue-type";

/// The metadata of a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    /// A description for people.
    pub description: String,
    /// Tags for people.
    pub tags: Vec<String>,
    /// The type of queues that are declared without `x-queue-type`; `None` means classic.
    pub default_queue_type: Option<String>,
    /// Whether copies of all messages go to `amq.rabbitmq.trace`.
    pub tracing: bool,
    /// Whether it cannot be deleted.
    pub protected: bool,
}

impl Metadata {
    /// Reads the metadata of a virtual host.
    #[must_use]
    pub fn of(catalog: &State, vhost: &str) -> Self {
        // Parameters are checked to be JSON when they are set.
        catalog.parameters().get(&key(vhost)).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// The command that stores the metadata.
    #[must_use]
    pub fn keep(&self, vhost: &str) -> Command {
        // Text always has a JSON form.
        Command::SetParameter { key: key(vhost), value: serde_json::to_string(self).unwrap_or_default() }
    }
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
    let lasts = declare.durable && !declare.exclusive && !declare.auto_delete;
    if lasts && !declare.arguments.contains_key(QUEUE_TYPE) {
        let kind = Metadata::of(catalog, &declare.vhost).default_queue_type;
        if let Some(kind) = kind.filter(|kind| kind != "classic") {
            let arguments: &mut Arguments = &mut declare.arguments;
            arguments.insert(QUEUE_TYPE.to_owned(), Value::text(&kind));
        }
    }
    declare
}
