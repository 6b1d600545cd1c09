//! Direct reply-to: the channel's consumer of the pseudo-queue, and the replies that it receives.

use bytes::Bytes;
use warren_broker::delivery::direct::{self, Address};
use warren_broker::ports::ProposalError;
use warren_catalog::{Outcome, Refusal};
use warren_fields::ShortStr;
use warren_message::Message;

use super::topology::AfterProposal;
use super::{Channel, Delivery, Pending, Reply, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// The channel's consumer of the pseudo-queue.
#[derive(Debug)]
pub(super) struct Requester {
    tag: ShortStr,
    number: u64,
    pub(super) address: Address,
}

impl Channel {
    pub(super) fn start_requester(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        tag: ShortStr,
        no_ack: bool,
    ) -> Result<(), ChannelError> {
        if self.requester.is_some() {
            return Err(ChannelError::DuplicateReplyConsumer);
        }
        if !no_ack {
            return Err(ChannelError::AcknowledgingReplyConsumer);
        }
        let number = ctx.clients.next_request_id();
        let address = ctx.clients.broker.direct().open(ctx.inbox.get_or_insert_default(), self.number, number);
        sink.reply(Reply::Consuming(&tag));
        self.requester = Some(Requester { tag, number, address });
        Ok(())
    }

    /// Cancels the requester if it has this tag, or unconditionally without a tag.
    pub(super) fn cancel_requester(&mut self, ctx: &Context, tag: Option<&ShortStr>) {
        if let Some(requester) = self.requester.take_if(|requester| tag.is_none_or(|tag| *tag == requester.tag)) {
            ctx.broker().direct().close(requester.address);
        }
    }

    /// Delivers a direct reply. As in RabbitMQ, it shows the next delivery tag without consuming it.
    pub fn on_direct_reply(&mut self, sink: &mut impl Sink, reply: direct::Reply) {
        let mut message = Message { exchange: Bytes::new(), ..reply.message };
        sink.prepare(&mut message, None, &mut self.scratch);
        self.add_sent_time(sink, &mut message);
        let Some(requester) = self.requester.as_ref().filter(|requester| requester.number == reply.consumer) else {
            return;
        };
        let tag = self.unacked.last_tag() + 1;
        sink.deliver(Delivery {
            consumer_tag: &requester.tag,
            tag,
            redelivered: false,
            count: None,
            stream_offset: None,
            place: None,
            message,
        });
    }

    /// The queue name under which the channel receives direct replies, if it consumes them.
    #[must_use]
    pub fn reply_address(&self) -> Option<String> {
        self.requester.as_ref().map(|requester| requester.address.to_string())
    }

    /// Declares the pseudo-queue or a requester's address, which checks whether the requester still exists.
    pub(super) fn declare_address(&mut self, ctx: &mut Context, name: String) {
        let is_present = Address::parse(name.as_bytes()).map(|address| ctx.broker().direct().is_present(address));
        let is_pseudo_queue = name == direct::QUEUE;
        let resource = ctx.access.queue(&name);
        let result = async move {
            let exists = match is_present {
                _ if is_pseudo_queue => true,
                Some(is_present) => is_present.await,
                None => false,
            };
            if exists { Ok(Outcome::Done) } else { Err(ProposalError::Refused(Refusal::NotFound(resource))) }
        };
        let proposal = ctx.spawn_proposal(self.number, result);
        self.pending = Some(Pending::Proposal { proposal, then: AfterProposal::AddressFound(name) });
    }
}
