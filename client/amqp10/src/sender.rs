//! A link that sends messages.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use warren_amqp_client::{ClientError, Connection};
use warren_amqp10::messaging::DeliveryState;
use warren_amqp10::transport::{Disposition, Flow, Role};
use warren_amqp10::{Body, Outgoing};

use crate::Failure;
use crate::session::{CHANNEL, HANDLE, Session};

/// The broker's verdict on consecutive messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The numbers of the messages, which count from 1 in the order of [`Sender::send`].
    pub numbers: RangeInclusive<u64>,
    /// Only [`DeliveryState::Accepted`] means that the broker has the messages.
    pub state: DeliveryState,
}

/// A link that sends messages to one address.
#[derive(Debug)]
pub struct Sender {
    pub(crate) session: Session,
    settled: bool,
    max_message_size: u64,
    /// The number of deliveries that have begun. The next delivery's ID is its lower half.
    begun: u64,
    /// The link's delivery count, which also includes drained credit.
    delivery_count: u32,
    credit: u32,
    /// Whether the last delivery lacks frames. Its rest is the first of `waiting`.
    is_incomplete: bool,
    /// The messages that wait for credit or for the session's window.
    waiting: VecDeque<Bytes>,
}

impl Sender {
    /// Attaches to an address. With `settled`, the broker reports no outcomes.
    ///
    /// # Errors
    /// The broker has refused the link, or the connection has failed.
    pub async fn attach(mut session: Session, address: &str, settled: bool) -> Result<Self, ClientError> {
        let attach = session.attach(Role::Sender, address, settled, warren_amqp10::Fields::default()).await?;
        let max_message_size = attach.max_message_size.filter(|size| *size > 0).unwrap_or(u64::MAX);
        let waiting = VecDeque::new();
        Ok(Self {
            session,
            settled,
            max_message_size,
            begun: 0,
            delivery_count: 0,
            credit: 0,
            is_incomplete: false,
            waiting,
        })
    }

    /// The connection to drive. Call [`Self::next_outcome`] after each turn, because it also receives credit.
    pub fn connection(&mut self) -> &mut dyn Connection {
        &mut self.session
    }

    /// Whether the broker accepts another message now. Callers that respect this bound the sender's memory.
    #[must_use]
    pub fn has_credit(&self) -> bool {
        self.credit > 0 && self.waiting.is_empty() && self.session.has_window()
    }

    /// The number of bytes that wait for the socket or for the broker's permission.
    #[must_use]
    pub fn unsent(&self) -> usize {
        self.session.unsent() + self.waiting.iter().map(Bytes::len).sum::<usize>()
    }

    /// Sends the message whose sections are `head` followed by `rest`, as soon as the broker allows it.
    ///
    /// # Errors
    /// The message exceeds the broker's limit.
    pub fn send(&mut self, mut head: &[u8], mut rest: Bytes) -> Result<(), ClientError> {
        if (head.len() + rest.len()) as u64 > self.max_message_size {
            return Err(self.session.failed(Failure::TooLarge(self.max_message_size)));
        }
        if !self.waiting.is_empty() || !self.transfer(&mut head, &mut rest) {
            self.waiting.push_back(if head.is_empty() { rest } else { [head, &rest].concat().into() });
        }
        Ok(())
    }

    /// Encodes as many frames of a message as are allowed, and returns whether that was all of it.
    fn transfer(&mut self, head: &mut &[u8], rest: &mut Bytes) -> bool {
        while self.session.has_window() && (self.is_incomplete || self.credit > 0) {
            if !self.is_incomplete {
                self.begun += 1;
                self.credit -= 1;
                self.delivery_count = self.delivery_count.wrapping_add(1);
            }
            let delivery_id = (self.begun - 1) as u32;
            let settled = self.settled;
            let delivery = Outgoing { channel: CHANNEL, handle: HANDLE, delivery_id, settled };
            self.is_incomplete = !self.session.out.transfer(delivery, head, rest);
            self.session.on_transfer_sent();
            if !self.is_incomplete {
                return true;
            }
        }
        false
    }

    /// The next outcome among the frames that were read.
    ///
    /// # Errors
    /// The broker has closed the link or violated the protocol.
    pub fn next_outcome(&mut self) -> Result<Option<Outcome>, ClientError> {
        while let Some(frame) = self.session.next_frame()? {
            match frame {
                Body::Flow(flow) => self.on_flow(&flow),
                Body::Disposition(disposition) if disposition.role == Role::Receiver => {
                    if let Some(outcome) = self.on_disposition(disposition)? {
                        return Ok(Some(outcome));
                    }
                }
                _ => return Err(self.session.unexpected("frame on a sending link")),
            }
        }
        Ok(None)
    }

    fn on_flow(&mut self, flow: &Flow) {
        if let Some(credit) = flow.link_credit {
            self.credit = credit.saturating_sub(self.delivery_count.wrapping_sub(flow.delivery_count.unwrap_or(0)));
        }
        while let Some(mut rest) = self.waiting.pop_front() {
            if !self.transfer(&mut &[][..], &mut rest) {
                self.waiting.push_front(rest);
                break;
            }
        }
        if flow.drain {
            self.delivery_count = self.delivery_count.wrapping_add(std::mem::take(&mut self.credit));
        }
        if flow.drain || flow.echo {
            self.session.flow(self.delivery_count, self.credit, false);
        }
    }

    fn on_disposition(&mut self, disposition: Disposition) -> Result<Option<Outcome>, ClientError> {
        let Disposition { first, last, settled, state, .. } = disposition;
        let state = match state {
            None | Some(DeliveryState::Received(_)) if !settled => return Ok(None),
            // Nothing shows that the broker has a message that it settles without an outcome.
            state => state.unwrap_or(DeliveryState::Released),
        };
        if !settled {
            let settlement = Disposition { role: Role::Sender, first, last, settled: true, ..Disposition::default() };
            self.session.out.frame(CHANNEL, &settlement);
        }
        let number = |id: u32| {
            let later = (self.begun as u32).wrapping_sub(1).wrapping_sub(id);
            self.begun.checked_sub(later.into()).filter(|number| *number > 0)
        };
        match (number(first), number(last.unwrap_or(first))) {
            (Some(first), Some(last)) if first <= last => Ok(Some(Outcome { numbers: first..=last, state })),
            _ => Err(self.session.unexpected("outcome of a message that was not sent")),
        }
    }

    /// Writes the buffered frames and closes the connection.
    ///
    /// # Errors
    /// The broker has not confirmed the close.
    pub async fn close(self) -> Result<(), ClientError> {
        self.session.close().await
    }
}
