//! Recognizes staging queues, which hold prepared messages, and the decisions that applications publish to them.

use warren_catalog::{Queue, State};
use warren_convert::Metadata;
use warren_policy::{Prepared, QueueType};

/// The header of decisions and check-backs.
pub const HEADER: &str = "x-prepared";
/// The suffix that a staging queue's name gets for the queue where operators find undecided messages.
pub const HELD: &str = ".held";

/// The settings of a staging queue; `None` for any other queue. A policy's pattern may also match the queues that the
/// broker itself publishes to.
#[must_use]
pub fn settings<'a>(catalog: &'a State, queue: &'a Queue) -> Option<&'a Prepared> {
    let settings = catalog.policies().matching(&queue.vhost, &queue.name, queue.kind()).next()?.prepared.as_ref()?;
    let is_permanent =
        queue.durable && !queue.auto_delete && queue.exclusive.is_none() && queue.hidden_queue_of.is_none();
    let is_own = queue.name == settings.check_queue || queue.name.ends_with(HELD);
    (is_permanent && queue.kind() != QueueType::Stream && !is_own).then_some(settings)
}

/// Whether this is the metadata of a commit or a rollback.
pub(crate) fn is_decision(metadata: &Metadata) -> bool {
    let value = metadata.headers.as_ref().and_then(|headers| headers.get(HEADER));
    metadata.message_id.is_some() && value.is_some_and(|it| matches!(it.as_str(), Some("commit" | "rollback")))
}
