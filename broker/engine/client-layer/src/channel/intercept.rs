//! Applies the node's [interceptors](warren_convert::intercept) to publishes and deliveries.

use warren_broker::operations::OperationError;
use warren_convert::{Incoming, intercept};
use warren_message::Message;
use warren_types::SessionKind;

use super::{Channel, Sink};
use crate::context::Context;
use crate::settings::Settings;

/// The value of [`Channel::sent_time_limit`]. The node's own links only move messages, so they are not recipients.
pub(super) fn sent_time_limit(ctx: &Context) -> Option<usize> {
    let settings = ctx.settings();
    (settings.interceptors.sent_time && !ctx.access.is_link()).then_some(settings.max_properties_size)
}

impl Channel {
    /// Adds the headers of a publish. A message from another multi-active site has those of its origin.
    #[cold]
    pub(super) fn intercept(&self, ctx: &Context, message: &mut dyn Incoming) -> Result<(), OperationError> {
        if self.session.kind == SessionKind::SiteLink {
            return Ok(());
        }
        let settings = ctx.settings();
        match settings.interceptors.apply(message, settings.reception(ctx.access.client_id())) {
            // A link moves messages that are already confirmed, so it continues without the headers.
            Err(error) if !ctx.access.is_link() => Err(OperationError::PreconditionFailed(error.to_string())),
            _ => Ok(()),
        }
    }

    /// Adds the time to a prepared message that is about to be delivered. The links of other sites get exact copies.
    #[inline]
    pub(super) fn add_sent_time(&mut self, sink: &impl Sink, message: &mut Message) {
        if let Some(max_size) = self.sent_time_limit
            && !self.marks_origins
            && sink.delivers_properties()
        {
            intercept::add_sent_time(
                &mut message.properties,
                Settings::interceptor_time(),
                max_size,
                &mut self.scratch,
            );
        }
    }
}
