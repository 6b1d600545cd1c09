//! MQTT 5, with a topic for each queue name, and `PUBACK` as the confirm.

use std::hash::{BuildHasher, RandomState};
use std::ops::RangeInclusive;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use warren_amqp_client::{ClientError, ConnectOptions, Connection, Socket, Turn, socket};
use warren_mqtt::{
    Ack, Connect, MAX_PACKET_SIZE, Packet, PacketReader, Properties, Property, PublishHead, QoS, Reason, Status,
    Subscribe, SubscriptionOptions, Version,
};

use super::{Closing, Received, Receiver, Sender};
use crate::{ConsumerPlan, PublisherPlan, Stamp};

/// How long the session of an interrupted run remains, in seconds. Brokers store only sessions that outlast their
/// connection.
const SESSION_EXPIRY: u32 = 60;
/// The number of packet identifiers, which count from 1.
const IDENTIFIERS: u64 = u16::MAX as u64;

/// A packet with an error code.
#[derive(Debug, thiserror::Error)]
#[error("{0} from the broker: {1}")]
struct Refusal(&'static str, Reason);

/// A connection with a new session.
pub(crate) struct Client {
    socket: Socket,
    reader: PacketReader,
    out: BytesMut,
    timeout: Duration,
    /// The broker's limit of unacknowledged publishes.
    receive_maximum: u16,
}

/// A client ID that no other run uses.
pub(crate) fn unique_id() -> String {
    format!("bench{:016x}", RandomState::new().hash_one(()))
}

impl Client {
    pub(crate) async fn open(
        socket: Socket,
        timeout: Duration,
        id: &str,
        properties: Properties,
    ) -> Result<Self, ClientError> {
        let uri = socket.uri();
        let user = if uri.vhost == "/" { uri.username.clone() } else { format!("{}:{}", uri.vhost, uri.username) };
        let connect = Connect {
            clean_start: true,
            keep_alive: 0,
            user: Some(user),
            password: Some(Bytes::copy_from_slice(uri.password.as_bytes())),
            properties,
            ..Connect::new(Version::V5, id)
        };
        let reader = PacketReader::client(Version::V5, MAX_PACKET_SIZE);
        let mut client = Self { socket, reader, out: BytesMut::new(), timeout, receive_maximum: u16::MAX };
        match client.call(&Packet::Connect(Box::new(connect))).await? {
            Packet::ConnAck(ack) if ack.reason.is_error() => Err(client.socket.failed(Refusal("CONNACK", ack.reason))),
            Packet::ConnAck(ack) => {
                Ok(Self { receive_maximum: ack.properties.receive_maximum().unwrap_or(u16::MAX), ..client })
            }
            other => Err(client.unexpected(&other)),
        }
    }

    /// Fails unless the broker grants this QoS. Messages that precede its answer are discarded.
    pub(crate) async fn subscribe(&mut self, filter: &str, qos: QoS) -> Result<(), ClientError> {
        let filters = vec![(filter.to_owned(), SubscriptionOptions { qos, ..SubscriptionOptions::default() })];
        match self.call(&Packet::Subscribe(Subscribe { id: 1, filters, properties: Properties::default() })).await? {
            Packet::SubAck(ack) => match ack.reasons.into_iter().find(|reason| *reason != Reason::granted(qos)) {
                Some(reason) => Err(self.socket.failed(Refusal("SUBACK", reason))),
                None => Ok(()),
            },
            other => Err(self.unexpected(&other)),
        }
    }

    async fn call(&mut self, request: &Packet) -> Result<Packet, ClientError> {
        request.encode(Version::V5, &mut self.out);
        socket::reply(self, self.timeout, |client| {
            let mut packets = std::iter::from_fn(|| client.next_packet().transpose());
            packets.find(|packet| !matches!(packet, Ok(Packet::Publish(_)))).transpose()
        })
        .await
    }

    /// Adds a message to the output. It has QoS 1 unless `id` is 0.
    #[inline]
    pub(crate) fn publish(&mut self, topic: &[u8], id: u16, body: &[u8]) {
        let qos = if id == 0 { QoS::AtMostOnce } else { QoS::AtLeastOnce };
        PublishHead { qos, id, topic, ..PublishHead::default() }.encode(Version::V5, body.len(), &mut self.out);
        self.out.extend_from_slice(body);
    }

    /// The next packet that has arrived. A `DISCONNECT` is an error.
    #[inline]
    pub(crate) fn next_packet(&mut self) -> Result<Option<Packet>, ClientError> {
        match self.reader.next_packet().map_err(|error| self.socket.failed(error))? {
            Some(Packet::Disconnect(status)) => Err(self.socket.failed(Refusal("DISCONNECT", status.reason))),
            packet => Ok(packet),
        }
    }

    /// The socket, and the input that has not been decoded.
    pub(crate) fn into_parts(mut self) -> (Socket, BytesMut) {
        (self.socket, self.reader.buffer().split())
    }

    fn unexpected(&self, packet: &Packet) -> ClientError {
        ClientError::Unexpected { uri: self.socket.uri().clone().into(), method: packet.name() }
    }

    /// Ends the session, and waits until the broker has closed the connection.
    async fn close(mut self) -> Result<(), ClientError> {
        let properties = Properties::from_iter([Property::SessionExpiry(0)]);
        Packet::Disconnect(Status { reason: Reason::SUCCESS, properties }).encode(Version::V5, &mut self.out);
        let timeout = self.timeout;
        socket::reply(&mut self, timeout, |_| Ok(None)).await
    }
}

impl Connection for Client {
    fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    fn unsent(&self) -> usize {
        self.out.len()
    }

    fn poll_turn(&mut self, turn: &mut Turn, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        self.socket.poll_turn(turn, cx, &mut self.out, (&mut self.reader, PacketReader::buffer))
    }

    /// The client asks for no keep alive.
    fn keep_alive(&mut self) -> Result<(), ClientError> {
        Ok(())
    }
}

pub(super) struct Publishing {
    client: Client,
    topic: String,
    is_confirmed: bool,
    /// The numbers of messages with QoS 1, and of their answers.
    sent: u64,
    answered: u64,
}

/// The packet identifier of a message, which counts from 1.
fn identifier(number: u64) -> u16 {
    ((number - 1) % IDENTIFIERS + 1) as u16
}

/// The last of `sent` messages that has this identifier.
fn number_of(id: u16, sent: u64) -> u64 {
    sent.saturating_sub((sent + IDENTIFIERS - u64::from(id)) % IDENTIFIERS)
}

impl Publishing {
    pub(super) async fn open(
        (socket, options): (Socket, ConnectOptions),
        plan: &PublisherPlan,
    ) -> Result<Self, ClientError> {
        let client = Client::open(socket, options.timeout, &unique_id(), Properties::default()).await?;
        Ok(Self { client, topic: plan.queue.to_string(), is_confirmed: plan.window > 0, sent: 0, answered: 0 })
    }
}

impl Sender for Publishing {
    fn connection(&mut self) -> &mut dyn Connection {
        &mut self.client
    }

    fn unsent(&self) -> usize {
        self.client.out.len()
    }

    fn has_credit(&self) -> bool {
        self.sent.saturating_sub(self.answered) < self.client.receive_maximum.into()
    }

    fn send(&mut self, _sequence: u64, body: Bytes) -> Result<(), ClientError> {
        self.sent += u64::from(self.is_confirmed);
        self.client.publish(self.topic.as_bytes(), if self.is_confirmed { identifier(self.sent) } else { 0 }, &body);
        Ok(())
    }

    fn next_answer(&mut self) -> Result<Option<(RangeInclusive<u64>, bool)>, ClientError> {
        match self.client.next_packet()? {
            Some(Packet::PubAck(ack)) => {
                self.answered += 1;
                let number = number_of(ack.id, self.sent);
                Ok(Some((number..=number, !ack.reason.is_error())))
            }
            Some(other) => Err(self.client.unexpected(&other)),
            None => Ok(None),
        }
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.client.close())
    }
}

pub(super) struct Consuming {
    client: Client,
    has_received: bool,
}

impl Consuming {
    /// A consumer that acknowledges has QoS 1 and a persistent session.
    pub(super) async fn open(
        (socket, options): (Socket, ConnectOptions),
        plan: &ConsumerPlan,
    ) -> Result<Self, ClientError> {
        let expiry = (!plan.no_ack).then_some(Property::SessionExpiry(SESSION_EXPIRY));
        let properties =
            expiry.into_iter().chain((plan.prefetch > 0).then_some(Property::ReceiveMaximum(plan.prefetch)));
        let mut client = Client::open(socket, options.timeout, &unique_id(), properties.collect()).await?;
        client.subscribe(plan.queue.as_str(), if plan.no_ack { QoS::AtMostOnce } else { QoS::AtLeastOnce }).await?;
        Ok(Self { client, has_received: false })
    }
}

impl Receiver for Consuming {
    fn connection(&mut self) -> &mut dyn Connection {
        &mut self.client
    }

    fn next(&mut self) -> Result<Option<Received>, ClientError> {
        let publish = match self.client.next_packet()? {
            Some(Packet::Publish(publish)) => publish,
            Some(other) => return Err(self.client.unexpected(&other)),
            None => return Ok(None),
        };
        // MQTT has no cumulative acknowledgement. The output is written after the batch.
        if publish.qos != QoS::AtMostOnce {
            Packet::PubAck(Ack::new(publish.id, Reason::SUCCESS)).encode(Version::V5, &mut self.client.out);
        }
        self.has_received = true;
        Ok(Some(Received::Message { stamp: Stamp::read(&publish.payload), redelivered: publish.dup }))
    }

    fn acknowledge(&mut self) -> bool {
        std::mem::take(&mut self.has_received)
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.client.close())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_wrap_and_skip_zero() {
        assert_eq!([1, 65_535, 65_536].map(identifier), [1, 65_535, 1]);
        for (number, sent) in [(1, 1), (1, 65_535), (65_535, 65_540), (65_536, 65_540), (200_000, 200_999)] {
            assert_eq!(number_of(identifier(number), sent), number);
        }
    }
}
