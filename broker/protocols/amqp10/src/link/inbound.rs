//! The receiving end of a link: credit, and the assembly of messages from transfers.

use bytes::{Bytes, BytesMut};
use warren_amqp10::condition;
use warren_amqp10::messaging::DeliveryState;
use warren_amqp10::transport::{Attach, Transfer};
use warren_client_layer::context::{Context, Retained};
use warren_client_layer::report::LinkReport;

use super::Turn;
use crate::fault::Fault;
use crate::session::LinkFlow;

/// A delivery from the client.
#[derive(Clone, Debug)]
pub(crate) struct Received {
    pub(crate) id: u32,
    /// Whether the client expects no outcome.
    pub(crate) is_settled: bool,
    pub(crate) state: Option<DeliveryState>,
    pub(crate) payload: Bytes,
}

#[derive(Debug)]
pub(crate) struct Inbound {
    handle: u32,
    /// The maximum size of a message in bytes.
    pub(crate) max_size: u64,
    delivery_count: u32,
    /// The credit as the client will see it.
    credit: u32,
    /// The deliveries that are still allowed. It exceeds `credit` after that was lowered, because the client may have
    /// used the earlier credit.
    allowed: u32,
    /// A delivery whose last frame is missing, and its payload so far.
    partial: Option<Box<(Received, BytesMut)>>,
    retained: Retained,
}

impl Inbound {
    pub(crate) fn new(attach: &Attach, max_size: u64) -> Self {
        let delivery_count = attach.initial_delivery_count.unwrap_or(0);
        Self {
            handle: attach.handle,
            max_size,
            delivery_count,
            credit: 0,
            allowed: 0,
            partial: None,
            retained: Retained::incomplete(),
        }
    }

    #[inline]
    pub(crate) fn credit(&self) -> u32 {
        self.credit
    }

    pub(super) fn report(&self, report: &mut LinkReport) {
        report.delivery_count = self.delivery_count;
        report.credit = self.credit;
        report.max_message_size = Some(self.max_size);
    }

    /// Replaces the client's credit.
    pub(crate) fn grant(&mut self, turn: &mut Turn<'_>, credit: u32) {
        self.credit = credit;
        self.allowed = self.allowed.max(credit);
        self.send_flow(turn);
    }

    pub(crate) fn send_flow(&self, turn: &mut Turn<'_>) {
        let flow = LinkFlow {
            handle: self.handle,
            delivery_count: self.delivery_count,
            credit: self.credit,
            drain: false,
            is_active: None,
        };
        turn.transport.flow(&mut turn.shared.frames, Some(flow));
    }

    /// Takes a frame, and returns the delivery if it is now complete.
    #[inline]
    pub(crate) fn on_transfer(
        &mut self,
        ctx: &Context,
        transfer: Transfer,
        payload: Bytes,
    ) -> Result<Option<Received>, Fault> {
        let received = self.assemble(transfer, payload)?;
        self.retained.set(ctx, self.partial.as_ref().map_or(0, |partial| partial.1.len()))?;
        Ok(received)
    }

    #[inline]
    fn assemble(&mut self, transfer: Transfer, payload: Bytes) -> Result<Option<Received>, Fault> {
        let Transfer { delivery_id, settled, more, state, aborted, .. } = transfer;
        let Some(mut partial) = self.partial.take() else {
            let id = self.begin(delivery_id, transfer.message_format, payload.len())?;
            let received = Received { id, is_settled: settled, state, payload };
            if more && !aborted {
                let start = BytesMut::from(&received.payload[..]);
                self.partial = Some(Box::new((Received { payload: Bytes::new(), ..received }, start)));
                return Ok(None);
            }
            return Ok((!aborted).then_some(received));
        };
        let (received, body) = &mut *partial;
        if delivery_id.is_some_and(|id| id != received.id) {
            return Err(Fault::link(condition::INVALID_FIELD, "a delivery began before the previous one was complete"));
        }
        self.check_size(body.len() + payload.len())?;
        body.extend_from_slice(&payload);
        received.is_settled |= settled;
        received.state = state.or(received.state.take());
        if more && !aborted {
            self.partial = Some(partial);
            return Ok(None);
        }
        let (received, body) = *partial;
        Ok((!aborted).then(|| Received { payload: body.freeze(), ..received }))
    }

    /// Checks the first frame of a delivery, and returns its ID.
    #[inline]
    fn begin(&mut self, id: Option<u32>, format: Option<u32>, size: usize) -> Result<u32, Fault> {
        let exceeded = || Fault::link(condition::TRANSFER_LIMIT_EXCEEDED, "the link has no credit");
        self.allowed = self.allowed.checked_sub(1).ok_or_else(exceeded)?;
        self.credit = self.credit.saturating_sub(1);
        self.delivery_count = self.delivery_count.wrapping_add(1);
        if let Some(format @ 1..) = format {
            return Err(Fault::link(
                condition::NOT_IMPLEMENTED,
                format_args!("message format {format} is not supported"),
            ));
        }
        self.check_size(size)?;
        id.ok_or_else(|| Fault::link(condition::INVALID_FIELD, "the first transfer of a delivery has no delivery-id"))
    }

    #[inline]
    fn check_size(&self, size: usize) -> Result<(), Fault> {
        if size as u64 <= self.max_size {
            return Ok(());
        }
        let text = format_args!("message size ({size} bytes) > maximum message size ({} bytes)", self.max_size);
        Err(Fault::link(condition::MESSAGE_SIZE_EXCEEDED, text))
    }
}
