//! Receives the output of a connection's channels.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Buf;
use warren_client_layer::channel::{Confirm, Delivery, Reply, Sink};
use warren_fields::ShortStr;
use warren_message::Message;
use warren_stomp::{Command, Output};

use super::steps::Step;
use crate::StompServer;
use crate::fault::Fault;
use crate::receipts::Receipts;
use crate::subscriptions::Subscriptions;

/// The part of a session that the output of its channels changes.
pub(super) struct State {
    pub(super) server: Arc<StompServer>,
    pub(super) subscriptions: Subscriptions,
    pub(super) receipts: Receipts,
    /// The steps that have yet to run.
    pub(super) steps: VecDeque<Step>,
    /// The name of the last declared queue.
    pub(super) declared: String,
    /// The receipt of the `SUBSCRIBE` whose consumer is being attached. All earlier receipts are written.
    pub(super) attach_receipt: Option<Vec<u8>>,
    /// Set while a commit waits for its queues, if receipts will follow it.
    pub(super) is_committing: bool,
}

impl State {
    /// Whether deliveries must wait for the receipt of a frame that may have caused them.
    #[inline]
    pub(super) fn holds_deliveries(&self) -> bool {
        self.is_committing || self.receipts.holds_deliveries()
    }
}

/// The [`Sink`] of a session's channels.
pub(super) struct Encoder<'a> {
    pub(super) out: &'a mut Output,
    pub(super) state: &'a mut State,
}

impl Sink for Encoder<'_> {
    fn reply(&mut self, reply: Reply<'_>) {
        match reply {
            Reply::QueueDeclared { name, .. } => name.clone_into(&mut self.state.declared),
            Reply::Consuming(_) => {
                if let Some(id) = self.state.attach_receipt.take() {
                    self.out.frame(Command::Receipt, &[("receipt-id", &id)], b"");
                }
            }
            _ => {}
        }
    }

    #[inline]
    fn is_ready(&self) -> bool {
        !self.state.holds_deliveries()
    }

    #[inline]
    fn buffered_bytes(&self) -> Option<usize> {
        Some(self.out.remaining())
    }

    #[inline]
    fn deliver(&mut self, delivery: Delivery<'_>) {
        self.state.subscriptions.deliver(self.out, &delivery, &self.state.server.config.topic_exchange);
    }

    fn confirm(&mut self, confirm: Confirm) {
        self.state.receipts.on_confirm(confirm);
    }

    /// STOMP has no mandatory publishes.
    fn return_unroutable(&mut self, _: Message) {}

    fn consumer_cancelled(&mut self, tag: ShortStr) {
        let Some(subscription) = self.state.subscriptions.get(&tag) else { return };
        let detail = format_args!("the queue '{}' was deleted or is no longer available", subscription.queue);
        let id = subscription.id.as_deref().map(|id| ("subscription", id));
        Fault::new("Server cancelled subscription", detail).write_with(self.out, id);
        self.state.steps.push_back(Step::Forget(tag));
    }
}
