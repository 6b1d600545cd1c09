//! The meaning of a destination for one connection, which depends on the queues that exist and that it has declared.

use rustc_hash::FxHashMap;
use warren_client_layer::channel::Declare;
use warren_client_layer::context::Context;
use warren_convert::stomp::HeaderError;
use warren_stomp::{Destination, Frame};

use crate::fault::Fault;
use crate::headers;

/// The minimum number of declarations at which those of deleted queues are forgotten.
const MIN_SWEEP: usize = 64;

/// Whether a queue exists and is not another connection's exclusive queue.
pub(super) fn is_usable(ctx: &Context, queue: &str) -> bool {
    ctx.operate(|operations| Ok(operations.queue(queue, None).is_ok())).unwrap_or(false)
}

/// Parses a destination. An existing queue keeps its name, even if that looks like another address.
pub(super) fn parse(ctx: &Context, destination: &[u8]) -> Result<Destination, Fault> {
    match Destination::literal_queue(destination).filter(|name| is_usable(ctx, name)) {
        Some(name) => Ok(Destination::Queue(name)),
        None => Destination::parse(destination).map_err(|error| Fault::of_destination(destination, error)),
    }
}

/// The `/queue/` destinations that a connection has declared. As in RabbitMQ, only the first frame needs their settings.
#[derive(Debug, Default)]
pub(super) struct Declarations {
    by_name: FxHashMap<String, Declare>,
    sweep_at: usize,
}

impl Declarations {
    /// The declaration that must precede the frame's use of a queue, if any. A queue that was deleted gets its earlier
    /// settings again, unless the frame has its own.
    pub(super) fn required(
        &mut self,
        ctx: &Context,
        frame: &Frame,
        name: &str,
    ) -> Result<Option<Declare>, HeaderError> {
        let given = headers::shared_queue(frame, name)?;
        match self.by_name.get(name) {
            Some(_) if is_usable(ctx, name) => return Ok(None),
            Some(earlier) if !headers::configures_queue(frame) => return Ok(Some(earlier.clone())),
            _ => {}
        }
        if self.by_name.len() >= self.sweep_at.max(MIN_SWEEP) {
            self.by_name.retain(|name, _| is_usable(ctx, name));
            self.sweep_at = 2 * self.by_name.len();
        }
        self.by_name.insert(name.to_owned(), given.clone());
        Ok(Some(given))
    }
}
