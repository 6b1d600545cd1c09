//! AMQP 0-9-1.

use std::ops::RangeInclusive;

use bytes::Bytes;
use warren_amqp::{FieldTable, Method, Payload, PropertiesBuilder, Value, basic, confirm};
use warren_amqp_client::{CHANNEL, Client, ClientError, Connection, Event};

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
    /// The delivery tag of the last message that was counted.
    last_tag: u64,
    acknowledged: u64,
}

impl Consuming {
    pub(super) async fn open(mut client: Client, plan: &ConsumerPlan) -> Result<Self, ClientError> {
        let qos = basic::Qos { prefetch_count: plan.prefetch, ..Default::default() };
        let Method::BasicQosOk(_) = client.call(CHANNEL, &qos).await? else {
            return Err(client.unexpected("reply to basic.qos"));
        };
        let queue = plan.queue.clone();
        let no_ack = plan.no_ack;
        let start = plan.is_stream.then(|| FieldTable::from([("x-stream-offset", Value::from("first"))]));
        let consume = basic::Consume { queue, no_ack, arguments: start.unwrap_or_default(), ..Default::default() };
        let Method::BasicConsumeOk(_) = client.call(CHANNEL, &consume).await? else {
            return Err(client.unexpected("reply to basic.consume"));
        };
        // Only the stamp is needed. A message counts with its first body frame, even if the rest never arrives.
        client.truncate_bodies();
        Ok(Self { client, no_ack, single_acks: plan.single_acks, last_tag: 0, acknowledged: 0 })
    }
}

impl Receiver for Consuming {
    fn connection(&mut self) -> &mut dyn Connection {
        &mut self.client
    }

    fn next(&mut self) -> Result<Option<Received>, ClientError> {
        while let Some(event) = self.client.next_event()? {
            match event {
                Event::Delivery(deliver, content) => {
                    self.last_tag = deliver.delivery_tag;
                    if !content.body.is_empty() {
                        let stamp = Stamp::read(&content.body);
                        return Ok(Some(Received::Message { stamp, redelivered: deliver.redelivered }));
                    }
                }
                Event::Method(Method::BasicCancel(_)) => return Ok(Some(Received::Cancellation)),
                _ => {}
            }
        }
        Ok(None)
    }

    fn acknowledge(&mut self) -> bool {
        // Only complete messages are acknowledged.
        let last = self.last_tag.saturating_sub(self.client.is_discarding_body().into());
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
#[allow(clippy::unwrap_used)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use bytes::Buf;
    use tokio::io::AsyncWriteExt;
    use tokio::net::UnixStream;
    use warren_amqp::{OutBuffer, channel, connection};
    use warren_amqp_client::{ConnectOptions, Transport};

    use super::*;
    use crate::Bodies;

    #[tokio::test]
    async fn a_message_counts_with_its_first_part_and_is_acknowledged_after_its_last() {
        let mut frames = OutBuffer::new();
        let stamp = Stamp { run: 7, publisher: 0, sequence: 0, intended: 0 };
        frames.arguments(0, &connection::Start::default());
        frames.arguments(0, &connection::Tune::default());
        frames.arguments(0, &connection::OpenOk::default());
        frames.arguments(CHANNEL, &channel::OpenOk::default());
        let properties = PropertiesBuilder::default().encode();
        let body = Bodies::new(5_000).stamped(&stamp);
        frames.content(CHANNEL, &basic::Deliver { delivery_tag: 1, ..Default::default() }, &properties, &body, 4_096);
        let (socket, mut broker) = UnixStream::pair().unwrap();
        broker.write_all(&frames.copy_to_bytes(frames.len() - 1)).await.unwrap();

        let options = ConnectOptions { product: "test", name: None, heartbeat: 0, timeout: Duration::from_secs(60) };
        let mut client = Client::over(Transport::Local(socket), &"amqp://".parse().unwrap(), &options).await.unwrap();
        client.truncate_bodies();
        let mut consumer = Consuming { client, no_ack: false, single_acks: false, last_tag: 0, acknowledged: 0 };
        let received = loop {
            match consumer.next().unwrap() {
                Some(received) => break received,
                None => consumer.client.turn(pending()).await.unwrap(),
            }
        };
        assert_eq!(received, Received::Message { stamp: Some(stamp), redelivered: false });
        assert!(!consumer.acknowledge());

        broker.write_all_buf(&mut frames).await.unwrap();
        while consumer.client.is_discarding_body() {
            consumer.client.turn(pending()).await.unwrap();
            assert_eq!(consumer.next().unwrap(), None);
        }
        assert_eq!((consumer.acknowledge(), consumer.acknowledged), (true, 1));
    }
}
