//! MQTT 5 flows: a persistent session, and retained messages.

use std::future::poll_fn;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::timeout;
use warren_amqp_client::{ClientError, Socket, Turn};
use warren_mqtt::{
    Ack, Connect, MAX_PACKET_SIZE, Packet, PacketReader, Properties, Property, PublishHead, QoS, Reason, Subscribe,
    SubscriptionOptions, Version,
};

use super::flow::{Client, Flow, OPTIONS, Reader};
use crate::chaos::ledger::{Delivery, Guarantees};

/// The expiry interval of the persistent session in seconds. It outlasts any run.
const SESSION_EXPIRY: u32 = 86_400;
/// The number of topics with a retained message. A value must survive a fault before the publisher replaces it.
const RETAINED_TOPICS: u64 = 500;
/// The silence after which a client sends a ping. Only a write reveals that the peer has lost the connection.
const PING_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn flows() -> Vec<Flow> {
    let flow = |name, reader| Flow::new(name, "mqtt", |client| Box::pin(publish(client)), &[reader]);
    vec![
        Flow {
            prepare: Some(|client| Box::pin(create_session(client))),
            ..flow("mqtt-session", Reader::live(|client| Box::pin(resume_session(client))))
        },
        Flow {
            guarantees: Guarantees { keys: RETAINED_TOPICS, keeps_latest: true, ..Guarantees::AT_LEAST_ONCE },
            ..flow("mqtt-retained", Reader::late(|client| Box::pin(read_retained(client))))
        },
    ]
}

async fn publish(mut client: Client) -> Result<(), ClientError> {
    let (mut connection, _) = Connection::open(&client, Role::Publisher).await?;
    let retain = client.running.flow.guarantees.keeps_latest;
    loop {
        let batch = client.next_batch().await;
        for (id, message) in (1..).zip(&batch) {
            let topic = format!("{}/{}", client.name(), message.key);
            let head =
                PublishHead { qos: QoS::AtLeastOnce, id, retain, topic: topic.as_bytes(), ..PublishHead::default() };
            head.encode(Version::V5, message.body.len(), &mut connection.output);
            connection.output.extend_from_slice(&message.body);
        }
        for (id, message) in (1..).zip(&batch) {
            match connection.receive().await? {
                Packet::PubAck(ack) if ack.id != id => client.ledger().violate("a PUBACK arrived out of order".into()),
                Packet::PubAck(ack) if !ack.reason.is_error() => client.ledger().confirm(message.sequence),
                other => return Err(connection.unexpected(&other)),
            }
        }
    }
}

async fn create_session(client: Client) -> Result<(), ClientError> {
    let (mut connection, _) = Connection::open(&client, Role::PersistentSubscriber).await?;
    connection.subscribe(&client).await
}

async fn resume_session(client: Client) -> Result<(), ClientError> {
    let (mut connection, has_session) = Connection::open(&client, Role::PersistentSubscriber).await?;
    if !has_session {
        client.ledger().violate("the persistent session was lost".into());
    }
    connection.consume(&client).await
}

async fn read_retained(client: Client) -> Result<(), ClientError> {
    let (mut connection, _) = Connection::open(&client, Role::CleanSubscriber).await?;
    connection.subscribe(&client).await?;
    connection.consume(&client).await
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Publisher,
    CleanSubscriber,
    PersistentSubscriber,
}

struct Connection {
    socket: Socket,
    input: PacketReader,
    output: BytesMut,
}

impl Connection {
    /// Also returns whether the broker has resumed a session.
    async fn open(client: &Client, role: Role) -> Result<(Self, bool), ClientError> {
        let uri = &client.uri;
        let is_persistent = role == Role::PersistentSubscriber;
        let connect = Connect {
            clean_start: !is_persistent,
            keep_alive: 0,
            user: Some(format!("{}:{}", uri.vhost, uri.username)),
            password: Some(Bytes::from(uri.password.clone())),
            properties: is_persistent.then_some(Property::SessionExpiry(SESSION_EXPIRY)).into_iter().collect(),
            ..Connect::new(Version::V5, format!("{}-{role:?}", client.name()))
        };
        let input = PacketReader::client(Version::V5, MAX_PACKET_SIZE);
        let mut connection = Self { socket: client.socket().await?, input, output: BytesMut::new() };
        match connection.call(&Packet::Connect(Box::new(connect))).await? {
            Packet::ConnAck(ack) if !ack.reason.is_error() => Ok((connection, ack.session_present)),
            other => Err(connection.unexpected(&other)),
        }
    }

    async fn subscribe(&mut self, client: &Client) -> Result<(), ClientError> {
        let options = SubscriptionOptions { qos: QoS::AtLeastOnce, ..SubscriptionOptions::default() };
        let filters = vec![(format!("{}/#", client.name()), options)];
        match self.call(&Packet::Subscribe(Subscribe { id: 1, filters, properties: Properties::default() })).await? {
            Packet::SubAck(ack) if ack.reasons == [Reason::granted(QoS::AtLeastOnce)] => Ok(()),
            other => Err(self.unexpected(&other)),
        }
    }

    async fn consume(&mut self, client: &Client) -> Result<(), ClientError> {
        loop {
            let publish = match self.receive().await? {
                Packet::Publish(publish) => publish,
                other => return Err(self.unexpected(&other)),
            };
            client.deliver(&publish.payload, if publish.dup { Delivery::Redelivered } else { Delivery::First });
            Packet::PubAck(Ack::new(publish.id, Reason::SUCCESS)).encode(Version::V5, &mut self.output);
        }
    }

    async fn call(&mut self, request: &Packet) -> Result<Packet, ClientError> {
        request.encode(Version::V5, &mut self.output);
        let reply = timeout(OPTIONS.timeout, self.receive()).await;
        reply.map_err(|_| self.socket.failed(format!("{} timed out", request.name())))?
    }

    /// Writes the output, and waits for the next packet.
    async fn receive(&mut self) -> Result<Packet, ClientError> {
        let Self { socket, input, output } = self;
        loop {
            match input.next_packet().map_err(|error| socket.failed(error))? {
                Some(Packet::PingResp) => continue,
                Some(packet) => return Ok(packet),
                None => {}
            }
            let mut turn = Turn::new(false);
            let exchange = poll_fn(|cx| socket.poll_turn(&mut turn, cx, output, (input, PacketReader::buffer)));
            match timeout(PING_INTERVAL, exchange).await {
                Ok(exchanged) => exchanged?,
                Err(_) => Packet::PingReq.encode(Version::V5, output),
            }
        }
    }

    fn unexpected(&self, packet: &Packet) -> ClientError {
        self.socket.failed(match packet {
            Packet::Publish(_) => "unexpected PUBLISH".to_owned(),
            other => format!("unexpected {other:?}"),
        })
    }
}
