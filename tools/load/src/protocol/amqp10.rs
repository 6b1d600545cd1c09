//! AMQP 1.0.

use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use warren_amqp_client::{ClientError, ConnectOptions, Connection, Socket};
use warren_amqp10::messaging::DeliveryState;
use warren_amqp10::section::{self, header};
use warren_amqp10::{Sections, Value, encode};
use warren_amqp10_client::{self as client, Session};

use super::{Closing, Received, Receiver, Sender};
use crate::{ConsumerPlan, PublisherPlan, STAMP_SIZE, Stamp};

/// The credit that stands for an unlimited prefetch.
const UNLIMITED: u32 = 1 << 30;

pub(super) struct Publishing {
    link: client::Sender,
    /// Everything before the bytes of the body.
    head: BytesMut,
}

impl Publishing {
    pub(super) async fn open(
        (socket, options): (Socket, ConnectOptions),
        plan: &PublisherPlan,
    ) -> Result<Self, ClientError> {
        let session = Session::open(socket, &options).await?;
        let link = client::Sender::attach(session, &format!("/queues/{}", plan.queue), plan.window == 0).await?;
        let mut head = BytesMut::new();
        encode::descriptor(&mut head, section::HEADER);
        encode::fields(&mut head, &[&plan.persistent]);
        encode::descriptor(&mut head, section::DATA);
        encode::binary_head(&mut head, plan.size.max(STAMP_SIZE));
        Ok(Self { link, head })
    }
}

impl Sender for Publishing {
    fn connection(&mut self) -> &mut dyn Connection {
        self.link.connection()
    }

    fn unsent(&self) -> usize {
        self.link.unsent()
    }

    fn has_credit(&self) -> bool {
        self.link.has_credit()
    }

    fn send(&mut self, _sequence: u64, body: Bytes) -> Result<(), ClientError> {
        self.link.send(&self.head, body)
    }

    fn next_answer(&mut self) -> Result<Option<(RangeInclusive<u64>, bool)>, ClientError> {
        Ok(self.link.next_outcome()?.map(|outcome| (outcome.numbers, outcome.state == DeliveryState::Accepted)))
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.link.close())
    }
}

pub(super) struct Consuming {
    link: client::Receiver,
    /// The number of the last message, unless it is acknowledged.
    last: Option<u64>,
}

impl Consuming {
    pub(super) async fn open(
        (socket, options): (Socket, ConnectOptions),
        plan: &ConsumerPlan,
    ) -> Result<Self, ClientError> {
        let session = Session::open(socket, &options).await?;
        let mut link = client::Receiver::attach(session, &format!("/queues/{}", plan.queue), plan.no_ack).await?;
        link.set_prefetch(if plan.prefetch == 0 { UNLIMITED } else { plan.prefetch.into() }, u64::MAX);
        Ok(Self { link, last: None })
    }
}

impl Receiver for Consuming {
    fn connection(&mut self) -> &mut dyn Connection {
        self.link.connection()
    }

    fn next(&mut self) -> Result<Option<Received>, ClientError> {
        let Some(delivery) = self.link.next_delivery()? else { return Ok(None) };
        self.last = Some(delivery.number);
        let sections = Sections::parse(&delivery.message).unwrap_or_default();
        let stamp =
            if let Some(Value::Binary(body)) = sections.body_values().next() { Stamp::read(body) } else { None };
        let redelivered = sections.header.field(header::DELIVERY_COUNT).as_i64() > Some(0)
            || matches!(sections.header.field(header::FIRST_ACQUIRER), Value::Bool(false));
        Ok(Some(Received::Message { stamp, redelivered }))
    }

    fn acknowledge(&mut self) -> bool {
        self.last.take().map(|last| self.link.settle(0..=last, &DeliveryState::Accepted)).is_some()
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.link.close())
    }
}
