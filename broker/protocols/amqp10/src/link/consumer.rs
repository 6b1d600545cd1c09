//! A link on which the node sends.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use warren_amqp10::transport::{Attach, Flow, sender_settle_mode};
use warren_amqp10::{FrameWriter, condition};
use warren_client_layer::Settings;
use warren_client_layer::channel::Delivery;
use warren_client_layer::report::LinkReport;
use warren_convert::amqp10::{Delivered, encode_for_delivery};
use warren_convert::intercept::{self, Interceptors};
use warren_convert::view::counts::Counts;
use warren_message::Format;

use super::Turn;
use crate::connection::Shared;
use crate::fault::Fault;
use crate::session::{LinkFlow, Transport};

/// Direct replies and management responses may wait for the session's window up to this many bytes.
const MAX_BACKLOG: usize = 4 << 20;

/// Where a link's messages come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A queue or stream. The channel enforces the credit.
    Queue,
    /// Direct replies, which are dropped if the link has no credit.
    Replies,
    /// The other link of a management pair.
    Responses,
}

#[derive(Debug)]
pub(crate) struct Consumer {
    handle: u32,
    pub(super) kind: Kind,
    /// The queue's name, once the consumer has started.
    pub(super) queue: Option<String>,
    /// Whether messages are sent settled, which is at-most-once delivery.
    pub(super) is_settled: bool,
    /// Whether it receives copies, which need no acknowledgement.
    pub(super) is_browser: bool,
    /// Whether its source is a stream.
    pub(super) reads_stream: bool,
    /// Whether the client uses JMS, which has only the delivery count to recognize a redelivery.
    pub(super) is_jms: bool,
    /// Whether converted messages get the time of their publish as an annotation. The others are stored with it.
    adds_received_time: bool,
    adds_sent_time: bool,
    /// The largest message that the client accepts, in bytes.
    max_size: u64,
    delivery_count: u32,
    credit: u32,
    /// Whether the client has sent a flow. The node sends none before that.
    has_flow: bool,
    /// Whether this is the queue's single active consumer, if the queue reports that.
    is_active: Option<bool>,
    /// The position of the last delivery in the session.
    pub(super) last_delivery: u64,
    /// The tag of the last message that was sent settled, until it is acknowledged.
    pub(super) sent_settled: Option<u64>,
    /// The counts of the unsettled deliveries that have any, by tag.
    counts: BTreeMap<u64, Counts>,
    /// Set by the sink if the link must be detached.
    pub(super) fault: Option<Fault>,
}

pub(super) fn deleted(queue: impl Display) -> Fault {
    Fault::link(condition::RESOURCE_DELETED, format_args!("{queue} was deleted"))
}

impl Consumer {
    pub(super) fn new(attach: &Attach, kind: Kind) -> Self {
        Self {
            handle: attach.handle,
            kind,
            queue: None,
            is_settled: kind != Kind::Queue || attach.snd_settle_mode == Some(sender_settle_mode::SETTLED),
            max_size: attach.max_message_size.filter(|size| *size > 0).unwrap_or(u64::MAX),
            is_browser: false,
            reads_stream: false,
            is_jms: false,
            adds_received_time: false,
            adds_sent_time: false,
            delivery_count: 0,
            credit: 0,
            has_flow: false,
            is_active: None,
            last_delivery: 0,
            sent_settled: None,
            counts: BTreeMap::new(),
            fault: None,
        }
    }

    pub(super) fn report(&self, report: &mut LinkReport) {
        report.delivery_count = self.delivery_count;
        report.credit = self.credit;
        report.max_message_size = Some(self.max_size).filter(|size| *size < u64::MAX);
        report.queue = self.queue.clone().unwrap_or_default();
    }

    /// Applies the client's flow. Returns the new credit if the channel must be given it.
    pub(super) fn on_flow(&mut self, turn: &mut Turn<'_>, flow: &Flow) -> Option<u32> {
        if let Some(credit) = flow.link_credit {
            let in_flight = self.delivery_count.wrapping_sub(flow.delivery_count.unwrap_or(0));
            self.credit = credit.saturating_sub(in_flight);
        }
        let owes_activity = !std::mem::replace(&mut self.has_flow, true) && self.is_active.is_some();
        // The end of a drain also answers an echo.
        if flow.drain && self.kind != Kind::Queue {
            self.drained(turn.transport, &mut turn.shared.frames);
        } else if (flow.echo || owes_activity) && !flow.drain {
            self.send_flow(turn.transport, &mut turn.shared.frames, false);
        }
        (self.kind == Kind::Queue).then_some(self.credit)
    }

    /// Uses up the remaining credit (part 2.6.7).
    pub(super) fn drained(&mut self, transport: &mut Transport, out: &mut FrameWriter) {
        self.delivery_count = self.delivery_count.wrapping_add(std::mem::take(&mut self.credit));
        self.send_flow(transport, out, true);
    }

    fn send_flow(&self, transport: &mut Transport, out: &mut FrameWriter, drain: bool) {
        let Self { handle, delivery_count, credit, is_active, .. } = *self;
        transport.flow_in_order(out, LinkFlow { handle, delivery_count, credit, drain, is_active });
    }

    /// Notifies the client if the link has become the single active consumer, or has ceased to be.
    pub(super) fn set_active(&mut self, transport: &mut Transport, out: &mut FrameWriter, is_active: bool) {
        if self.is_active.replace(is_active) != Some(is_active) && self.has_flow {
            self.send_flow(transport, out, false);
        }
    }

    /// Enables the annotations of the node's interceptors.
    pub(super) fn intercept(&mut self, interceptors: &Interceptors) {
        self.adds_received_time = interceptors.timestamp.is_some();
        self.adds_sent_time = interceptors.sent_time;
    }

    #[inline]
    pub(super) fn deliver(&mut self, transport: &mut Transport, shared: &mut Shared, delivery: Delivery<'_>) {
        if self.kind == Kind::Replies && !self.has_room(transport) {
            return;
        }
        let Delivery { tag, redelivered, count, stream_offset, mut message, .. } = delivery;
        let counts = Counts::of(&message.properties);
        if counts != Counts::default() && !self.is_settled {
            self.counts.insert(tag, counts);
        }
        let mut received_time = None;
        if message.envelope.format() != Format::AMQP_10 {
            warren_convert::view::delivery::prepare(&mut message, None, &mut shared.head);
            if self.adds_received_time {
                received_time = intercept::received_time(&message.properties);
            }
        }
        let earlier = counts.report(count.unwrap_or(0));
        let count = counts.failed_of(count.unwrap_or(0)).max((redelivered && (self.is_jms || count.is_none())).into());
        // A JMS client would apply its redelivery limit to the failures in other queues, and so reject a dead letter.
        let count = count.saturating_add(if self.is_jms { 0 } else { counts.failures });
        let sent_time = self.adds_sent_time.then(Settings::interceptor_time);
        let delivered = Delivered { redelivered, count, earlier, offset: stream_offset, received_time, sent_time };
        shared.head.clear();
        let rest = encode_for_delivery(message, delivered, &mut shared.head);
        let size = shared.head.len() + rest.len();
        if size as u64 > self.max_size {
            let text = format_args!("message size ({size} bytes) > maximum message size ({} bytes)", self.max_size);
            self.fault = Some(Fault::link(condition::MESSAGE_SIZE_EXCEEDED, text));
            return;
        }
        if self.is_settled && self.kind == Kind::Queue && !self.is_browser {
            self.sent_settled = Some(tag);
        }
        self.count(transport);
        transport.deliver(&mut shared.frames, self.handle, (!self.is_settled).then_some(tag), &shared.head, rest);
        shared.has_new_backlog |= transport.backlog_bytes() > 0;
    }

    /// The counts of a delivery after the client has released it. `None` for JMS clients, which release the messages that
    /// they have only prefetched, and for a stream, whose messages never change.
    pub(super) fn released(&self, tag: u64) -> Option<Counts> {
        let counts = self.counts.get(&tag).copied().unwrap_or_default();
        let is_counted = !self.is_jms && !self.reads_stream;
        is_counted.then_some(Counts { releases: counts.releases.saturating_add(1), ..counts })
    }

    /// Forgets a delivery, and with `multiple` all earlier ones.
    #[inline]
    pub(super) fn settled(&mut self, tag: u64, multiple: bool) {
        self.counts.remove(&tag);
        while let Some(first) = self.counts.first_entry().filter(|first| multiple && *first.key() < tag) {
            first.remove();
        }
    }

    pub(super) fn respond(&mut self, turn: &mut Turn<'_>, response: Bytes) -> Result<(), Fault> {
        if !self.has_room(turn.transport) {
            return Err(Fault::session(
                condition::PRECONDITION_FAILED,
                "the client has no credit for a management response",
            ));
        }
        self.count(turn.transport);
        turn.transport.deliver(&mut turn.shared.frames, self.handle, None, &[], response);
        Ok(())
    }

    fn has_room(&self, transport: &Transport) -> bool {
        self.credit > 0 && transport.backlog_bytes() < MAX_BACKLOG
    }

    #[inline]
    fn count(&mut self, transport: &Transport) {
        self.credit = self.credit.saturating_sub(1);
        self.delivery_count = self.delivery_count.wrapping_add(1);
        self.last_delivery = transport.deliveries() + 1;
    }
}
