//! The windows and the delivery IDs that the links of a session share (parts 2.5.6 and 2.6.12). It does no I/O.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use warren_amqp10::messaging::DeliveryState;
use warren_amqp10::transport::{Begin, Disposition, Flow, Role};
use warren_amqp10::{Fields, FrameWriter, Outgoing};
use warren_broker::storage::spool::{Spool, Spooled};
use warren_client_layer::report::SessionReport;

/// The incoming window in frames. It is renewed when half is used, because link credit and the connection's publish
/// budget limit the input.
const INCOMING_WINDOW: u32 = 1 << 20;
/// The outgoing window is informational. Some clients read it as a signed number.
const OUTGOING_WINDOW: u32 = i32::MAX as u32;

/// The flow state of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkFlow {
    pub(crate) handle: u32,
    pub(crate) delivery_count: u32,
    pub(crate) credit: u32,
    pub(crate) drain: bool,
    /// Whether the link is its queue's single active consumer, if the queue reports that.
    pub(crate) is_active: Option<bool>,
}

/// A delivery that the client has not settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unsettled {
    /// The delivery ID, extended so that it does not wrap.
    id: u64,
    pub(crate) handle: u32,
    /// The delivery tag of the link's channel.
    pub(crate) tag: u64,
}

/// A delivery that is being sent. It gets its ID with its first frame.
#[derive(Debug)]
struct Transfer {
    handle: u32,
    tag: Option<u64>,
    started: Option<Outgoing>,
}

/// The unsent bytes of a delivery.
#[derive(Debug)]
enum Payload {
    InMemory { head: Bytes, rest: Bytes },
    Spooled(Spooled),
}

impl Payload {
    fn len(&self) -> usize {
        match self {
            Self::InMemory { head, rest } => head.len() + rest.len(),
            Self::Spooled(spooled) => spooled.remaining(),
        }
    }
}

/// Output that waits for the client's incoming window.
#[derive(Debug)]
enum Queued {
    /// The rest of a delivery.
    Transfer(Transfer, Payload),
    /// A flow that must follow the transfers that it counts.
    Flow(LinkFlow),
}

#[derive(Debug)]
pub(crate) struct Transport {
    pub(crate) channel: u16,
    next_incoming_id: u32,
    incoming_window: u32,
    next_outgoing_id: u32,
    remote_incoming_window: u32,
    /// Only reported to operators.
    remote_outgoing_window: u32,
    next_delivery_id: u64,
    /// By ascending ID.
    unsettled: VecDeque<Unsettled>,
    /// Consumers pause while it is not empty. Only direct replies and management responses are added then.
    backlog: VecDeque<Queued>,
    /// The size of the payloads in `backlog`, in bytes.
    backlog_bytes: usize,
    /// Inclusive ranges of the client's deliveries that were accepted in this turn.
    accepted: Vec<(u32, u32)>,
}

impl Transport {
    /// Answers the client's `begin`.
    pub(super) fn begin(out: &mut FrameWriter, channel: u16, begin: &Begin, handle_max: u32) -> Self {
        let own = Begin {
            remote_channel: Some(channel),
            incoming_window: INCOMING_WINDOW,
            outgoing_window: OUTGOING_WINDOW,
            handle_max: Some(handle_max),
            ..Begin::default()
        };
        out.frame(channel, &own);
        Self {
            channel,
            next_incoming_id: begin.next_outgoing_id,
            incoming_window: INCOMING_WINDOW,
            next_outgoing_id: 0,
            remote_incoming_window: begin.incoming_window,
            remote_outgoing_window: begin.outgoing_window,
            next_delivery_id: 0,
            unsettled: VecDeque::new(),
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            accepted: Vec::new(),
        }
    }

    /// The session's report without its links.
    pub(super) fn report(&self) -> SessionReport {
        SessionReport {
            channel_number: self.channel,
            next_incoming_id: self.next_incoming_id,
            incoming_window: self.incoming_window,
            next_outgoing_id: self.next_outgoing_id,
            remote_incoming_window: self.remote_incoming_window,
            remote_outgoing_window: self.remote_outgoing_window,
            unsettled: self.unsettled.len() as u64,
            ..SessionReport::default()
        }
    }

    /// Counts a transfer frame from the client.
    #[inline]
    pub(super) fn on_transfer(&mut self, out: &mut FrameWriter) {
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);
        self.incoming_window -= 1;
        if self.incoming_window <= INCOMING_WINDOW / 2 {
            self.flow(out, None);
        }
    }

    /// Applies the client's window, and sends as much of the backlog as it allows.
    pub(super) fn on_flow(&mut self, out: &mut FrameWriter, flow: &Flow) {
        let in_flight = self.next_outgoing_id.wrapping_sub(flow.next_incoming_id.unwrap_or(0));
        self.remote_incoming_window = flow.incoming_window.saturating_sub(in_flight);
        self.remote_outgoing_window = flow.outgoing_window;
        self.send_backlog(out);
    }

    fn send_backlog(&mut self, out: &mut FrameWriter) {
        while let Some(queued) = self.backlog.pop_front() {
            match queued {
                Queued::Flow(link) => self.flow(out, Some(link)),
                Queued::Transfer(mut transfer, mut payload) => {
                    self.backlog_bytes -= payload.len();
                    if !self.resume(out, &mut transfer, &mut payload) {
                        self.backlog_bytes += payload.len();
                        return self.backlog.push_front(Queued::Transfer(transfer, payload));
                    }
                }
            }
        }
    }

    /// Like [`Self::transfer`], for a delivery from the backlog.
    fn resume(&mut self, out: &mut FrameWriter, transfer: &mut Transfer, payload: &mut Payload) -> bool {
        match payload {
            _ if self.remote_incoming_window == 0 => false,
            Payload::InMemory { head, rest } => {
                let mut unsent = &head[..];
                let is_complete = self.transfer(out, transfer, &mut unsent, rest);
                head.advance(head.len() - unsent.len());
                is_complete
            }
            Payload::Spooled(spooled) => {
                // One byte more than the window allows, so that a part of the payload is never taken for its end.
                let allowed = out.max_payload().saturating_mul(self.remote_incoming_window as usize);
                let mut part = spooled.peek(allowed.saturating_add(1));
                spooled.advance(allowed);
                self.transfer(out, transfer, &mut &[][..], &mut part)
            }
        }
    }

    /// Moves the payloads of the backlog to the spool, because the client may keep its window closed indefinitely.
    pub(super) fn spool_backlog(&mut self, spool: &Spool) {
        for queued in self.backlog.iter_mut().rev() {
            let Queued::Transfer(_, payload) = queued else { continue };
            let Payload::InMemory { head, rest } = payload else { break };
            *payload = Payload::Spooled(spool.store(head.chain(rest)));
        }
    }

    /// Sends a flow, which also renews the incoming window.
    pub(crate) fn flow(&mut self, out: &mut FrameWriter, link: Option<LinkFlow>) {
        self.incoming_window = INCOMING_WINDOW;
        let flow = Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: self.incoming_window,
            next_outgoing_id: self.next_outgoing_id,
            outgoing_window: OUTGOING_WINDOW,
            handle: link.map(|link| link.handle),
            delivery_count: link.map(|link| link.delivery_count),
            link_credit: link.map(|link| link.credit),
            drain: link.is_some_and(|link| link.drain),
            properties: match link.and_then(|link| link.is_active) {
                Some(is_active) => Fields::default().with("rabbitmq:active", &is_active),
                None => Fields::default(),
            },
            ..Flow::default()
        };
        out.frame(self.channel, &flow);
    }

    /// Sends the flow of a link on which the node sends, after the link's deliveries.
    pub(crate) fn flow_in_order(&mut self, out: &mut FrameWriter, link: LinkFlow) {
        if self.backlog.is_empty() {
            return self.flow(out, Some(link));
        }
        // Only the latest state matters, which bounds the backlog.
        self.backlog.retain(|queued| !matches!(queued, Queued::Flow(other) if other.handle == link.handle));
        self.backlog.push_back(Queued::Flow(link));
    }

    /// Whether a delivery would begin immediately.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        self.remote_incoming_window > 0 && self.backlog.is_empty()
    }

    /// The number of deliveries that have begun.
    #[inline]
    pub(crate) fn deliveries(&self) -> u64 {
        self.next_delivery_id
    }

    /// The bytes of deliveries that wait for the client's window.
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Sends a delivery whose payload is `head` followed by `rest`. It is sent settled if it has no `tag`.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        out: &mut FrameWriter,
        handle: u32,
        tag: Option<u64>,
        mut head: &[u8],
        mut rest: Bytes,
    ) {
        let mut transfer = Transfer { handle, tag, started: None };
        // The backlog is empty unless the window is closed, so this preserves the order.
        if !self.transfer(out, &mut transfer, &mut head, &mut rest) {
            let payload = Payload::InMemory { head: Bytes::copy_from_slice(head), rest };
            self.backlog_bytes += payload.len();
            self.backlog.push_back(Queued::Transfer(transfer, payload));
        }
    }

    /// Sends as many frames of a delivery as the window allows, and returns whether the delivery is complete.
    #[inline]
    fn transfer(&mut self, out: &mut FrameWriter, transfer: &mut Transfer, head: &mut &[u8], rest: &mut Bytes) -> bool {
        while self.remote_incoming_window > 0 {
            self.remote_incoming_window -= 1;
            self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
            let delivery = *transfer.started.get_or_insert_with(|| self.start(transfer.handle, transfer.tag));
            if out.transfer(delivery, head, rest) {
                return true;
            }
        }
        false
    }

    #[inline]
    fn start(&mut self, handle: u32, tag: Option<u64>) -> Outgoing {
        let id = self.next_delivery_id;
        self.next_delivery_id += 1;
        self.unsettled.extend(tag.map(|tag| Unsettled { id, handle, tag }));
        Outgoing { channel: self.channel, handle, delivery_id: id as u32, settled: tag.is_none() }
    }

    /// Removes the unsettled deliveries in an inclusive range of IDs. Also returns whether no earlier delivery remains.
    pub(super) fn take_unsettled(&mut self, first: u32, last: u32) -> (Vec<Unsettled>, bool) {
        // IDs are serial numbers, so each is the nearest one to the next ID.
        let next = self.next_delivery_id;
        let extend = |id: u32| next.saturating_add_signed(id.wrapping_sub(next as u32).cast_signed().into());
        let first = extend(first);
        let last = extend(last);
        let start = self.unsettled.partition_point(|delivery| delivery.id < first);
        let end = self.unsettled.partition_point(|delivery| delivery.id <= last).max(start);
        (self.unsettled.drain(start..end).collect(), start == 0)
    }

    /// Discards the deliveries of a link that is detached.
    pub(super) fn forget(&mut self, out: &mut FrameWriter, link: u32) {
        self.unsettled.retain(|delivery| delivery.handle != link);
        self.backlog.retain(|queued| match queued {
            Queued::Transfer(transfer, payload) if transfer.handle == link => {
                self.backlog_bytes -= payload.len();
                false
            }
            Queued::Transfer(..) => true,
            Queued::Flow(flow) => flow.handle != link,
        });
        self.send_backlog(out);
    }

    /// Accepts a delivery from the client with the next [`Transport::flush`].
    #[inline]
    pub(crate) fn accept(&mut self, id: u32) {
        match self.accepted.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(id) => *last = id,
            _ => self.accepted.push((id, id)),
        }
    }

    /// Sends the accepted deliveries, merging the ranges of different links.
    pub(crate) fn flush(&mut self, out: &mut FrameWriter) {
        self.accepted.sort_unstable();
        self.accepted.dedup_by(|(first, last), (_, end)| {
            let is_adjacent = end.checked_add(1) == Some(*first);
            *end = if is_adjacent { *last } else { *end };
            is_adjacent
        });
        for &range in &self.accepted {
            self.settle_range(out, Role::Receiver, range, Some(DeliveryState::Accepted));
        }
        self.accepted.clear();
    }

    /// Settles one delivery from the client.
    pub(crate) fn settle(&self, out: &mut FrameWriter, id: u32, state: DeliveryState) {
        self.settle_range(out, Role::Receiver, (id, id), Some(state));
    }

    pub(super) fn settle_range(
        &self,
        out: &mut FrameWriter,
        role: Role,
        (first, last): (u32, u32),
        state: Option<DeliveryState>,
    ) {
        let last = (last != first).then_some(last);
        out.frame(self.channel, &Disposition { role, first, last, settled: true, state, batchable: false });
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp10::{Body, FrameReader};

    use super::*;

    fn begin(incoming_window: u32) -> (Transport, FrameWriter) {
        let begin = Begin { incoming_window, ..Begin::default() };
        (Transport::begin(&mut FrameWriter::default(), 0, &begin, 9), FrameWriter::default())
    }

    /// The delivery IDs of transfers, the ranges of dispositions, and the handles of flows.
    fn sent(out: &mut FrameWriter) -> Vec<String> {
        let mut reader = FrameReader::new(512);
        reader.buffer().extend_from_slice(&out.copy_to_bytes(out.len()));
        let describe = |body| match body {
            Body::Transfer(transfer, _) => format!("transfer {}", transfer.delivery_id.unwrap_or_default()),
            Body::Disposition(it) => format!("{}-{}", it.first, it.last.unwrap_or(it.first)),
            Body::Flow(flow) => format!("flow {:?}", flow.handle),
            other => format!("{other:?}"),
        };
        std::iter::from_fn(|| reader.next_frame().ok()?).map(|frame| describe(frame.body)).collect()
    }

    #[test]
    fn delivery_ids_wrap() {
        let (mut transport, mut out) = begin(10);
        transport.next_delivery_id = u64::from(u32::MAX) - 1;
        (1..=4).for_each(|tag| transport.deliver(&mut out, 0, Some(tag), b"m", Bytes::new()));
        let mut take = |first, last| {
            let (taken, is_oldest) = transport.take_unsettled(first, last);
            (taken.iter().map(|it| it.tag).collect::<Vec<_>>(), is_oldest)
        };
        assert_eq!(take(u32::MAX, 0), (vec![2, 3], false));
        assert!(take(1, 0).0.is_empty());
        assert_eq!(take(u32::MAX - 1000, 1000), (vec![1, 4], true));
    }

    #[test]
    fn the_backlog_keeps_its_order_and_a_detached_link_leaves_no_gap_in_the_ids() {
        let (mut transport, mut out) = begin(1);
        for (handle, size) in [(0, 600), (1, 1), (2, 1)] {
            transport.deliver(&mut out, handle, None, b"", vec![0; size].into());
        }
        transport.flow_in_order(
            &mut out,
            LinkFlow { handle: 0, delivery_count: 1, credit: 0, drain: true, is_active: None },
        );
        transport.forget(&mut out, 1);
        assert_eq!((sent(&mut out), transport.is_ready()), (vec!["transfer 0".to_owned()], false));
        transport.on_flow(&mut out, &Flow { next_incoming_id: Some(0), incoming_window: 3, ..Flow::default() });
        assert_eq!(sent(&mut out), ["transfer 0", "transfer 1", "flow Some(0)"]);
        assert_eq!((transport.backlog_bytes(), transport.is_ready()), (0, false));
    }

    #[test]
    fn a_spooled_delivery_has_the_same_frames_and_releases_its_body() {
        let body: Bytes = (0..300_000).map(|index| (index % 251) as u8).collect();
        let (mut open, mut expected) = begin(u32::MAX);
        open.deliver(&mut expected, 0, None, b"head", body.clone());
        let expected = expected.copy_to_bytes(expected.len());
        let (mut transport, mut out) = begin(0);
        transport.deliver(&mut out, 0, None, b"head", body.clone());
        transport.spool_backlog(&Spool::default());
        assert!(body.is_unique());
        for incoming_window in 0..700 {
            transport.on_flow(&mut out, &Flow { incoming_window, ..Flow::default() });
        }
        assert!(out.copy_to_bytes(out.len()) == expected);
        assert_eq!(transport.backlog_bytes(), 0);
    }

    #[test]
    fn accepted_deliveries_of_interleaved_links_share_a_disposition() {
        let (mut transport, mut out) = begin(0);
        [0, 2, 4, u32::MAX, 1, 3, 7, 8].into_iter().for_each(|id| transport.accept(id));
        transport.flush(&mut out);
        assert_eq!(sent(&mut out), ["0-4", "7-8", "4294967295-4294967295"]);
    }

    #[test]
    fn the_incoming_window_is_renewed_before_it_closes() {
        let (mut transport, mut out) = begin(0);
        (0..INCOMING_WINDOW).for_each(|_| transport.on_transfer(&mut out));
        assert_eq!(sent(&mut out), ["flow None", "flow None"]);
    }
}
