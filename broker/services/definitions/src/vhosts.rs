//! Virtual hosts.

use warren_broker::vhosts::Metadata;

use crate::error::InputError;
use crate::fields::{Body, Field, Kind, optional};

/// The fields of a virtual host.
pub const FIELDS: &[Field] = &[
    optional("description", Kind::Text, "for people"),
    optional("tags", Kind::Texts, "for people"),
    optional("tracing", Kind::Flag, "whether copies of all messages go to amq.rabbitmq.trace"),
    optional("default_queue_type", Kind::Text, "classic, quorum or stream: for queues declared without a type"),
    optional("protected_from_deletion", Kind::Flag, "whether it cannot be deleted"),
];

/// RabbitMQ's value for a default queue type that was not set.
pub(crate) const UNDEFINED: &str = "undefined";

/// The metadata in a body, completed with what was set before. As in RabbitMQ, description and tags
/// are cleared if the body lacks them.
///
/// # Errors
/// The default queue type is unknown.
pub fn read(body: &Body, before: &Metadata) -> Result<Metadata, InputError> {
    let kind = body.text("default_queue_type").filter(|kind| !kind.is_empty() && *kind != UNDEFINED);
    if let Some(unknown) = kind.filter(|kind| !["classic", "quorum", "stream"].contains(kind)) {
        return Err(InputError::UnknownQueueType(unknown.to_owned()));
    }
    let flag = |name: &str, before: bool| if body.has(name) { body.flag(name) } else { before };
    Ok(Metadata {
        description: body.text_or_empty("description").to_owned(),
        tags: body.texts("tags").unwrap_or_default(),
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
