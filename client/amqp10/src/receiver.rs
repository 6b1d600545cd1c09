//! A link that receives messages.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use warren_amqp_client::{ClientError, Connection};
use warren_amqp10::messaging::DeliveryState;
use warren_amqp10::transport::{Disposition, Flow, Role, Transfer};
use warren_amqp10::{Body, Fields};

use crate::Failure;
use crate::session::{CHANNEL, Session};

/// The largest message that a receiver accepts, in bytes.
const MAX_MESSAGE_SIZE: usize = 512 << 20;

/// A received message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Counts from 1 in the order of arrival.
    pub number: u64,
    /// The encoded sections. A message of one frame is a slice of the read buffer.
    pub message: Bytes,
}

/// A delivery whose last frame has not arrived.
#[derive(Debug)]
struct Partial {
    id: u32,
    settled: bool,
    message: BytesMut,
}

/// A link that receives messages from one address.
#[derive(Debug)]
pub struct Receiver {
    pub(crate) session: Session,
    /// The maximum number of unsettled messages, including the credit.
    prefetch: u32,
    /// The maximum number of messages in all.
    limit: u64,
    received: u64,
    /// The messages up to this number do not count against `prefetch`.
    window_start: u64,
    delivery_count: u32,
    credit: u32,
    /// Numbers and delivery IDs, in ascending order.
    unsettled: VecDeque<(u64, u32)>,
    partial: Option<Partial>,
    available: Option<u32>,
}

impl Receiver {
    /// Attaches to an address. With `settled`, the broker removes each message when it sends it. No message arrives
    /// before [`Self::set_prefetch`].
    ///
    /// # Errors
    /// The broker has refused the link, or the connection has failed.
    pub async fn attach(session: Session, address: &str, settled: bool) -> Result<Self, ClientError> {
        Self::attach_filtered(session, address, settled, Fields::default()).await
    }

    /// Like [`Self::attach`], with the source's filters: described values by name.
    ///
    /// # Errors
    /// The broker has refused the link or a filter, or the connection has failed.
    pub async fn attach_filtered(
        mut session: Session,
        address: &str,
        settled: bool,
        filter: Fields,
    ) -> Result<Self, ClientError> {
        let delivery_count =
            session.attach(Role::Receiver, address, settled, filter).await?.initial_delivery_count.unwrap_or(0);
        let (unsettled, partial, available) = Default::default();
        Ok(Self {
            session,
            prefetch: 0,
            limit: 0,
            received: 0,
            window_start: 0,
            delivery_count,
            credit: 0,
            unsettled,
            partial,
            available,
        })
    }

    /// Finds out whether the source has a message for a new link, and closes the connection without settling it.
    ///
    /// # Errors
    /// The broker has closed the link, or the connection has failed.
    pub async fn has_message(mut self) -> Result<bool, ClientError> {
        self.session.out.frame(CHANNEL, &Flow { drain: true, ..self.session.flow_state(self.delivery_count, 1) });
        let has_message = loop {
            match self.session.reply().await? {
                Body::Transfer(..) => break true,
                Body::Flow(flow) if flow.drain && flow.link_credit == Some(0) => break false,
                _ => {}
            }
        };
        // The answer is valid however the connection ends.
        let _ = self.close().await;
        Ok(has_message)
    }

    /// The connection to drive.
    pub fn connection(&mut self) -> &mut dyn Connection {
        &mut self.session
    }

    /// Lets the broker send until `prefetch` messages are unsettled, or the link has received `limit` in all. After a
    /// reduction, messages that are under way still arrive.
    pub fn set_prefetch(&mut self, prefetch: u32, limit: u64) {
        self.prefetch = prefetch;
        self.limit = limit;
        self.renew_credit();
    }

    /// Stops counting the messages that have arrived against the prefetch. They stay unsettled.
    pub fn renew_window(&mut self) {
        self.window_start = self.received;
        self.renew_credit();
    }

    /// Credit is renewed in steps of a quarter, because each step costs the broker a request to its queue.
    fn renew_credit(&mut self) {
        let incomplete = u64::from(self.partial.is_some());
        let uncounted = self.unsettled.partition_point(|(number, _)| *number <= self.window_start);
        let room = u64::from(self.prefetch).saturating_sub((self.unsettled.len() - uncounted) as u64);
        let wanted = room.min(self.limit.saturating_sub(self.received)).saturating_sub(incomplete) as u32;
        if wanted < self.credit || wanted - self.credit > wanted / 4 {
            self.credit = wanted;
            self.session.flow(self.delivery_count, wanted, false);
        }
    }

    /// Asks the broker to report [`Self::available`].
    pub fn request_available(&mut self) {
        self.session.flow(self.delivery_count, self.credit, true);
    }

    /// The number of messages that wait at the broker, if it has reported one.
    #[must_use]
    pub const fn available(&self) -> Option<u32> {
        self.available
    }

    /// The next message among the frames that were read.
    ///
    /// # Errors
    /// The broker has closed the link or violated the protocol.
    pub fn next_delivery(&mut self) -> Result<Option<Delivery>, ClientError> {
        while let Some(frame) = self.session.next_frame()? {
            match frame {
                Body::Transfer(transfer, payload) => {
                    if let Some(delivery) = self.on_transfer(&transfer, payload)? {
                        return Ok(Some(delivery));
                    }
                }
                Body::Flow(flow) => {
                    self.available = flow.available.or(self.available);
                    if flow.echo {
                        self.session.flow(self.delivery_count, self.credit, false);
                    }
                }
                Body::Disposition(_) => {}
                _ => return Err(self.session.unexpected("frame on a receiving link")),
            }
        }
        // Settled and aborted deliveries use credit too.
        self.renew_credit();
        Ok(None)
    }

    /// The received bytes of a message that has arrived in part. The protocol does not announce its size.
    #[must_use]
    pub fn incoming(&self) -> Option<usize> {
        self.partial.as_ref().map(|partial| partial.message.len())
    }

    fn on_transfer(&mut self, transfer: &Transfer, payload: Bytes) -> Result<Option<Delivery>, ClientError> {
        let mut partial = match (self.partial.take(), transfer.delivery_id) {
            (Some(partial), _) => partial,
            (None, Some(id)) => {
                self.delivery_count = self.delivery_count.wrapping_add(1);
                self.credit = self.credit.saturating_sub(1);
                Partial { id, settled: false, message: BytesMut::new() }
            }
            (None, None) => return Err(self.session.unexpected("transfer without a delivery ID")),
        };
        partial.settled |= transfer.settled;
        if transfer.aborted {
            return Ok(None);
        }
        if partial.message.len() + payload.len() > MAX_MESSAGE_SIZE {
            return Err(self.session.failed(Failure::TooLarge(MAX_MESSAGE_SIZE as u64)));
        }
        let message = if !transfer.more && partial.message.is_empty() {
            payload
        } else {
            partial.message.extend_from_slice(&payload);
            if transfer.more {
                self.partial = Some(partial);
                return Ok(None);
            }
            partial.message.freeze()
        };
        self.received += 1;
        if !partial.settled {
            self.unsettled.push_back((self.received, partial.id));
        }
        Ok(Some(Delivery { number: self.received, message }))
    }

    /// Gives an outcome to the messages with these numbers that are still unsettled.
    pub fn settle(&mut self, numbers: RangeInclusive<u64>, outcome: &DeliveryState) {
        let start = self.unsettled.partition_point(|(number, _)| number < numbers.start());
        let end = self.unsettled.partition_point(|(number, _)| number <= numbers.end());
        let mut ids = self.unsettled.drain(start..end.max(start)).map(|(_, id)| id).peekable();
        while let Some(first) = ids.next() {
            let mut last = first;
            while let Some(next) = ids.next_if_eq(&last.wrapping_add(1)) {
                last = next;
            }
            let role = Role::Receiver;
            let last = Some(last);
            let state = Some(outcome.clone());
            self.session.out.frame(CHANNEL, &Disposition { role, first, last, settled: true, state, batchable: false });
        }
        drop(ids);
        self.renew_credit();
    }

    /// Writes the buffered outcomes and closes the connection. The broker requeues the unsettled messages.
    ///
    /// # Errors
    /// The broker has not confirmed the close, so the last outcomes may be lost.
    pub async fn close(self) -> Result<(), ClientError> {
        self.session.close().await
    }
}
