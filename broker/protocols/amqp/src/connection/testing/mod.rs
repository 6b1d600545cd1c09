//! A node with an in-memory broker, and clients that tests control frame by frame.

mod client;

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Deref;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::{TcpListener, TcpStream};
use warren_amqp::ShortStr;
use warren_client_layer::Settings;
use warren_fake_broker::Pipe;
pub(super) use warren_fake_broker::{FakeBroker, token};

use super::AmqpServer;
pub(super) use client::Client;

/// A node that serves AMQP.
pub(super) struct Node(warren_fake_broker::Node);

impl Deref for Node {
    type Target = warren_fake_broker::Node;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Node {
    pub(super) fn new() -> Self {
        Self::with(Settings { close_timeout: Duration::from_millis(500), ..Settings::default() })
    }

    pub(super) fn with(settings: Settings) -> Self {
        Self(warren_fake_broker::Node::new(settings, |_, clients| {
            AmqpServer::handler(clients.registry(), super::Settings::default())
        }))
    }

    /// A client that has not sent anything yet.
    pub(super) fn raw(&self) -> Client {
        self.raw_from(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    pub(super) fn raw_from(&self, peer: IpAddr) -> Client {
        Client { pipe: self.pipe_from(peer), input: BytesMut::new() }
    }

    /// The same over TCP, where the operating system reports a closed connection.
    pub(super) async fn raw_over_tcp(&self) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let served = self.serve(listener.accept().await.unwrap().0, Ipv4Addr::LOCALHOST.into());
        let (near, mut far) = tokio::io::duplex(64 * 1024);
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut far, &mut socket).await });
        Client { pipe: Pipe { stream: near, served }, input: BytesMut::new() }
    }

    /// A client with an open vhost.
    pub(super) async fn connect(&self) -> Client {
        let mut client = self.raw();
        client.open("guest", "/").await;
        client
    }

    /// A client with an open channel 1.
    pub(super) async fn channel(&self) -> Client {
        let mut client = self.connect().await;
        client.open_channel(1).await;
        client
    }
}

pub(super) fn short(text: &str) -> ShortStr {
    ShortStr::try_from(text).unwrap()
}
