//! AMQP 0-9-1.

use std::ops::RangeInclusive;

use bytes::Bytes;
use warren_amqp::{FieldTable, Method, Payload, PropertiesBuilder, Value, basic, confirm};
use warren_amqp_client::{CHANNEL, Client, ClientError, Connection};

use super::{Closing, Received, Receiver, Sender};
use crate::{ConsumerPlan, Groups, PublisherPlan, Stamp};

pub(super) struct Publishing {
    client: Client,
    publish: basic::Publish,
    /// Messages take these in turn: one for each group, or only one.
    properties: Vec<Bytes>,
}

impl Publishing {
    pub(super) async fn open(
        mut client: Client,
        plan: &PublisherPlan,
        groups: Option<&Groups>,
    ) -> Result<Self, ClientError> {
        if plan.window > 0 {
            let Method::ConfirmSelectOk(_) = client.call(CHANNEL, &confirm::Select::default()).await? else {
                return Err(client.unexpected("reply to confirm.select"));
            };
        }
        let plain =
            PropertiesBuilder { delivery_mode: Some(if plan.persistent { 2 } else { 1 }), ..Default::default() };
        let properties = groups.map_or_else(|| vec![plain.encode()], |groups| groups.properties(&plain));
        Ok(Self {
            client,
            publish: basic::Publish {
                exchange: plan.exchange.clone(),
                routing_key: plan.queue.clone(),
                ..Default::default()
            },
            properties,
        })
    }
}

impl Sender for Publishing {
    fn connection(&mut self) -> &mut dyn Connection {
        &mut self.client
    }

    fn unsent(&self) -> usize {
        self.client.out.len()
    }

    fn send(&mut self, sequence: u64, body: Bytes) -> Result<(), ClientError> {
        let frame_max = self.client.frame_max();
        let properties = &self.properties[(sequence % self.properties.len() as u64) as usize];
        self.client.out.publish(CHANNEL, &self.publish, properties, &body, frame_max);
        Ok(())
    }

    fn next_answer(&mut self) -> Result<Option<(RangeInclusive<u64>, bool)>, ClientError> {
        while let Some(frame) = self.client.next_frame()? {
            let (tag, multiple, is_confirm) = match frame.payload {
                Payload::Method(Method::BasicAck(ack)) => (ack.delivery_tag, ack.multiple, true),
                Payload::Method(Method::BasicNack(nack)) => (nack.delivery_tag, nack.multiple, false),
                _ => continue,
            };
            return Ok(Some(((if multiple { 0 } else { tag })..=tag, is_confirm)));
        }
        Ok(None)
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.client.close())
    }
}

pub(super) struct Consuming {
    client: Client,
    no_ack: bool,
    single_acks: bool,
    assembly: Assembly,
    acknowledged: u64,
}

/// Follows the frames of deliveries. A message counts with the first part of its body, even if the rest never arrives.
#[derive(Default)]
struct Assembly {
    /// The delivery whose body is incomplete, and how many bytes are missing.
    current: Option<basic::Deliver>,
    missing: u64,
    is_counted: bool,
    /// The delivery tag of the last complete message.
    last_tag: u64,
}

impl Assembly {
    #[inline]
    fn add(&mut self, payload: Payload) -> Option<Received> {
        let mut received = None;
        match payload {
            Payload::Body(body) => {
                let redelivered = self.current.as_ref()?.redelivered;
                if !std::mem::replace(&mut self.is_counted, true) {
                    received = Some(Received::Message { stamp: Stamp::read(&body), redelivered });
                }
                self.missing = self.missing.saturating_sub(body.len() as u64);
            }
            Payload::Header(header) => (self.missing, self.is_counted) = (header.body_size, false),
            Payload::Method(Method::BasicDeliver(deliver)) => (self.current, self.missing) = (Some(deliver), u64::MAX),
            Payload::Method(Method::BasicCancel(_)) => return Some(Received::Cancellation),
            _ => {}
        }
        if let Some(deliver) = self.current.take_if(|_| self.missing == 0) {
            self.last_tag = deliver.delivery_tag;
        }
        received
    }
}

impl Consuming {
    pub(super) async fn open(mut client: Client, plan: &ConsumerPlan) -> Result<Self, ClientError> {
        let qos = basic::Qos { prefetch_count: plan.prefetch, ..Default::default() };
        let Method::BasicQosOk(_) = client.call(CHANNEL, &qos).await? else {
            return Err(client.unexpected("reply to basic.qos"));
        };
        let (queue, no_ack) = (plan.queue.clone(), plan.no_ack);
        let start = plan.is_stream.then(|| FieldTable::from([("x-stream-offset", Value::from("first"))]));
        let consume = basic::Consume { queue, no_ack, arguments: start.unwrap_or_default(), ..Default::default() };
        let Method::BasicConsumeOk(_) = client.call(CHANNEL, &consume).await? else {
            return Err(client.unexpected("reply to basic.consume"));
        };
        Ok(Self { client, no_ack, single_acks: plan.single_acks, assembly: Assembly::default(), acknowledged: 0 })
    }
}

impl Receiver for Consuming {
    fn connection(&mut self) -> &mut dyn Connection {
        &mut self.client
    }

    fn next(&mut self) -> Result<Option<Received>, ClientError> {
        while let Some(frame) = self.client.next_frame()? {
            if let Some(received) = self.assembly.add(frame.payload) {
                return Ok(Some(received));
            }
        }
        Ok(None)
    }

    fn acknowledge(&mut self) -> bool {
        let last = self.assembly.last_tag;
        let before = std::mem::replace(&mut self.acknowledged, last);
        if before < last && !self.no_ack {
            let first = if self.single_acks { before + 1 } else { last };
            (first..=last).for_each(|tag| self.client.out.ack(CHANNEL, tag, !self.single_acks));
        }
        before < last
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.client.close())
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::ContentHeader;

    use super::*;
    use crate::{Bodies, STAMP_SIZE};

    #[test]
    fn a_message_counts_with_its_first_part_and_is_acknowledged_after_its_last() {
        let (mut assembly, stamp) = (Assembly::default(), Stamp { run: 7, publisher: 0, sequence: 0, intended: 0 });
        let body = Bodies::new(STAMP_SIZE + 10).stamped(&stamp);
        assembly.add(Payload::Method(Method::BasicDeliver(basic::Deliver { delivery_tag: 1, ..Default::default() })));
        assembly.add(Payload::Header(ContentHeader {
            class: 60,
            body_size: body.len() as u64,
            properties: Bytes::new(),
        }));
        let message = Received::Message { stamp: Some(stamp), redelivered: false };
        assert_eq!((assembly.add(Payload::Body(body.slice(..STAMP_SIZE))), assembly.last_tag), (Some(message), 0));
        assert_eq!((assembly.add(Payload::Body(body.slice(STAMP_SIZE..))), assembly.last_tag), (None, 1));
    }
}
