//! Paces publishes that go to several queues. Their body is shared, but each queue needs a request, so one read of small
//! messages could take a thousand times its size. A publish without room stays in its compact form, and pauses its
//! connection. Later requests to queues wait behind it, which keeps their order.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};

use warren_broker::shard::batch::Batch;
use warren_memory::Reservation;
use warren_message::Message;
use warren_shard::step::Local;
use warren_types::{QueueId, Session};

use super::Context;
use crate::intake::ALLOWANCE;

/// The approximate memory for each further queue of a publish, in bytes.
pub(crate) const COPY_SIZE: usize = 512;
/// A reservation grows by this many bytes more than it needs, so that few publishes touch the pool.
const STEP: usize = 64 << 10;

/// A publish to several queues.
pub(crate) struct Fanout {
    pub(crate) queues: Arc<[QueueId]>,
    pub(crate) session: Session,
    pub(crate) sequence: u64,
    pub(crate) message: Message,
}

impl Fanout {
    fn copies(&self) -> usize {
        self.queues.len() - 1
    }

    fn add_to(self, batch: &mut Batch) {
        self.queues.iter().for_each(|queue| batch.publish(*queue, self.session, self.sequence, self.message.clone()));
    }
}

struct Delayed {
    /// The requests between the previous delayed publish and this one.
    earlier: Vec<(QueueId, Local)>,
    fanout: Fanout,
}

/// A connection's share of the pool for fan-outs.
pub(super) struct Fanouts {
    reservation: Reservation,
    delayed: VecDeque<Delayed>,
    delayed_copies: usize,
    request: Option<Pin<Box<dyn Future<Output = Reservation> + Send + Sync>>>,
    /// The room for the first delayed publish.
    granted: Option<Reservation>,
}

fn size_of_copies(copies: usize) -> usize {
    (copies * COPY_SIZE).saturating_sub(ALLOWANCE)
}

impl Fanouts {
    /// Extends the reservation to this many copies, if that needs no wait.
    fn covers(&mut self, copies: usize) -> bool {
        let needed = size_of_copies(copies);
        let granted = self.granted.take();
        let pool = self.reservation.pool();
        if needed > self.reservation.bytes() && (granted.is_some() || pool.has_room() && pool.waiters() == 0) {
            self.reservation.resize(needed + STEP);
        }
        needed <= self.reservation.bytes()
    }
}

impl Context {
    /// Sends or delays a publish that is already counted as unconfirmed.
    pub(crate) fn fan_out(&mut self, fanout: Fanout) {
        let fanouts = self.fanouts.get_or_insert_with(|| {
            let reservation = self.clients.input.fanouts.charge(0);
            Box::new(Fanouts { reservation, delayed: VecDeque::new(), delayed_copies: 0, request: None, granted: None })
        });
        if fanouts.delayed.is_empty() && fanouts.covers(self.unconfirmed.copies) {
            return fanout.add_to(&mut self.batch);
        }
        fanouts.delayed_copies += fanout.copies();
        fanouts.delayed.push_back(Delayed { earlier: self.batch.take(), fanout });
        self.has_delayed_fanout = true;
    }

    /// Sends the delayed publishes that have room, and returns the room of confirmed ones.
    pub(super) fn flush_fanouts(&mut self) {
        let Some(fanouts) = &mut self.fanouts else { return };
        let mut sent = self.unconfirmed.copies.saturating_sub(fanouts.delayed_copies);
        let mut batch = Batch::default();
        while let Some(mut next) = fanouts.delayed.pop_front() {
            next.earlier.drain(..).for_each(|(queue, request)| batch.push(queue, request));
            let copies = next.fanout.copies();
            // A connection that waits must not reuse the room of its confirmed publishes ahead of other connections.
            if !self.is_closing && (fanouts.request.is_some() || !fanouts.covers(sent + copies)) {
                fanouts.delayed.push_front(next);
                break;
            }
            sent += copies;
            fanouts.delayed_copies -= copies;
            fanouts.request = None;
            next.fanout.add_to(&mut batch);
        }
        fanouts.reservation.resize(size_of_copies(sent));
        if !batch.is_empty() {
            self.submit(batch.take());
        }
    }

    /// Whether requests to queues have to stay in the batch.
    #[inline]
    pub(super) fn holds_requests(&self) -> bool {
        self.fanouts.as_ref().is_some_and(|fanouts| !fanouts.delayed.is_empty())
    }

    /// Sends delayed publishes as room becomes available. Is ready once, when the connection's pause ends.
    pub(crate) fn poll_fanouts(&mut self, cx: &mut std::task::Context<'_>) -> Poll<()> {
        while let Some(fanouts) = &mut self.fanouts
            && let Some(next) = fanouts.delayed.front()
        {
            let request = fanouts.request.get_or_insert_with(|| {
                let pool = fanouts.reservation.pool().clone();
                let bytes = next.fanout.copies() * COPY_SIZE;
                Box::pin(async move { pool.reserve(bytes).await })
            });
            fanouts.granted = Some(ready!(request.as_mut().poll(cx)));
            fanouts.request = None;
            self.flush();
            // The flush may have created the receiver of the confirms, which has not been polled yet.
            cx.waker().wake_by_ref();
        }
        if std::mem::take(&mut self.has_delayed_fanout) { Poll::Ready(()) } else { Poll::Pending }
    }
}
