//! Passes the output of a channel to its link's role.

use bytes::BytesMut;
use warren_catalog::Bind;
use warren_client_layer::channel::{Confirm, Delivery, Rejection, Reply, Sink};
use warren_client_layer::context::Context;
use warren_fields::ShortStr;
use warren_message::Message;

use super::Turn;
use super::consumer::{Consumer, deleted};
use super::publisher::Confirms;
use crate::connection::Shared;
use crate::session::Transport;

/// The result of a channel's operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Completed {
    Done,
    Declared {
        name: String,
        messages: u64,
        consumers: u32,
    },
    /// This many messages were purged or deleted.
    Removed(u64),
    Bindings(Vec<Bind>),
}

/// The [`Sink`] of a link.
pub(crate) struct Encoder<'a> {
    shared: &'a mut Shared,
    transport: &'a mut Transport,
    pub(crate) completed: &'a mut Option<Completed>,
    pub(super) consumer: Option<&'a mut Consumer>,
    pub(super) confirms: Option<&'a mut Confirms>,
    /// Whether a publish has reached no queue.
    pub(super) is_unroutable: bool,
}

impl<'a> Encoder<'a> {
    /// The arguments for a call of the channel. The sink has no role yet.
    #[inline]
    pub(crate) fn split(turn: &'a mut Turn<'_>, completed: &'a mut Option<Completed>) -> (&'a mut Context, Self) {
        let Turn { ctx, shared, transport } = turn;
        (ctx, Self { shared, transport, completed, consumer: None, confirms: None, is_unroutable: false })
    }
}

impl Sink for Encoder<'_> {
    fn reply(&mut self, reply: Reply<'_>) {
        *self.completed = Some(match reply {
            Reply::QueueDeclared { name, messages, consumers } => {
                Completed::Declared { name: name.to_owned(), messages, consumers }
            }
            Reply::Purged(messages) | Reply::QueueDeleted(messages) => Completed::Removed(messages),
            Reply::Done | Reply::Consuming(_) | Reply::Fetched(_) => Completed::Done,
        });
    }

    /// The consumer needs the stored message, whose hidden header has the counts of earlier deliveries.
    #[inline]
    fn prepare(&self, _: &mut Message, _: Option<u32>, _: &mut BytesMut) {}

    /// The consumer reports releases apart from failed deliveries.
    #[inline]
    fn is_redelivered(&self, _: &Message, is_flagged: bool) -> bool {
        is_flagged
    }

    fn delivers_properties(&self) -> bool {
        false
    }

    /// The consumer encodes the offset from the [`Delivery`].
    #[inline]
    fn add_stream_offset(&self, _: &mut Message, _: u64, _: &mut BytesMut) {}

    #[inline]
    fn deliver(&mut self, delivery: Delivery<'_>) {
        if let Some(consumer) = &mut self.consumer {
            consumer.deliver(self.transport, self.shared, delivery);
        }
    }

    fn confirm(&mut self, confirm: Confirm) {
        if let Some(confirms) = &mut self.confirms {
            confirms.on_confirm(self.transport, &mut self.shared.frames, confirm);
        }
    }

    fn reject(&mut self, tag: u64, cause: Rejection<'_>) {
        if let Some(confirms) = &mut self.confirms {
            confirms.on_rejection(self.transport, &mut self.shared.frames, tag, cause);
        }
    }

    fn activity(&mut self, is_active: bool) {
        if let Some(consumer) = &mut self.consumer {
            consumer.set_active(self.transport, &mut self.shared.frames, is_active);
        }
    }

    fn return_unroutable(&mut self, _: Message) {
        self.is_unroutable = true;
    }

    fn consumer_cancelled(&mut self, _: ShortStr) {
        if let Some(consumer) = &mut self.consumer {
            consumer.fault = Some(deleted(format_args!("queue '{}'", consumer.queue.as_deref().unwrap_or_default())));
        }
    }

    #[inline]
    fn is_ready(&self) -> bool {
        self.transport.is_ready()
            && !self.shared.is_full()
            && self.consumer.as_ref().is_none_or(|consumer| consumer.fault.is_none())
    }

    fn drained(&mut self) {
        if let Some(consumer) = &mut self.consumer {
            consumer.drained(self.transport, &mut self.shared.frames);
        }
    }
}
