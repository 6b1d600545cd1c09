//! Virtual hosts.

use warren_broker::catalog::vhosts::Metadata;

use crate::error::InputError;
use crate::fields::{Body, Field, Kind, optional};

/// The fields of a virtual host.
pub const FIELDS: &[Field] = &[
    optional("description", Kind::Text, "for people"),
    optional("tags", Kind::Texts, "for people"),
    optional("tracing", Kind::Flag, "whether copies of all messages go to amq.rabbitmq.trace"),
    optional("default_queue_type", Kind::Text, "classic, quorum or stream: for queues declared without a type"),
    optional("protected_from_deletion", Kind::Flag, "whether it cannot be deleted"),
    optional("keep", Kind::Texts, "which of description and tags stay unchanged"),
];

/// RabbitMQ's value for a default queue type that was not set.
pub(crate) const UNDEFINED: &str = "undefined";

/// Parses a default queue type. `None` means that it is not set.
pub(crate) fn queue_type(given: &str) -> Result<Option<&str>, InputError> {
    match given {
        "" | UNDEFINED => Ok(None),
        "classic" | "quorum" | "stream" => Ok(Some(given)),
        unknown => Err(InputError::UnknownQueueType(unknown.to_owned())),
    }
}

/// The metadata in a body, completed with what was set before. As in RabbitMQ, description and tags
/// are cleared if the body lacks them, unless `keep` lists them.
///
/// # Errors
/// The default queue type is unknown.
pub fn read(body: &Body, before: &Metadata) -> Result<Metadata, InputError> {
    let kind = queue_type(body.text_or_empty("default_queue_type"))?;
    let flag = |name: &str, before: bool| if body.has(name) { body.flag(name) } else { before };
    let keeps = |name: &str| body.texts("keep").is_some_and(|kept| kept.iter().any(|kept| kept == name));
    Ok(Metadata {
        description: if keeps("description") { &before.description } else { body.text_or_empty("description") }
            .to_owned(),
        tags: if keeps("tags") { before.tags.clone() } else { body.texts("tags").unwrap_or_default() },
        default_queue_type: match kind {
            // The default, which is not stored.
            Some("classic") => None,
            Some(kind) => Some(kind.to_owned()),
            None => before.default_queue_type.clone(),
        },
        tracing: flag("tracing", before.tracing),
        protected: flag("protected_from_deletion", before.protected),
    })
}
