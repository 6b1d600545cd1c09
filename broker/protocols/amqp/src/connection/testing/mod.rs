//! A node with an in-memory broker, and clients that tests control frame by frame.

mod client;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use warren_amqp::ShortStr;
use warren_broker::ports::Broker;
use warren_client_layer::handshake::Handshake;
use warren_client_layer::listener::Handler;
use warren_client_layer::net::{Peer, Socket};
use warren_client_layer::{Clients, Registry, Settings};
pub(super) use warren_fake_broker::{FakeBroker, token};

use super::AmqpServer;
pub(super) use client::Client;

/// A node that serves AMQP.
pub(super) struct Node {
    pub(super) broker: Arc<FakeBroker>,
    pub(super) registry: Arc<Registry>,
    pub(super) stop: CancellationToken,
    clients: Arc<Clients>,
    handler: Arc<dyn Handler>,
}

impl Node {
    pub(super) fn new() -> Self {
        Self::with(Settings { close_timeout: Duration::from_millis(500), ..Settings::default() })
    }

    pub(super) fn with(settings: Settings) -> Self {
        let broker = FakeBroker::new();
        let registry = Arc::<Registry>::default();
        let clients = Clients::new(Arc::clone(&broker) as Arc<dyn Broker>, Arc::clone(&registry), settings);
        let handler = AmqpServer::handler(&registry, super::Settings::default());
        Self { broker, registry, stop: CancellationToken::new(), clients, handler }
    }

    fn serve(&self, socket: Socket, from: IpAddr) -> JoinHandle<()> {
        let peer = Peer::plain(SocketAddr::new(from, 50_001), SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 5672));
        let handshake = Handshake::for_client(Arc::clone(&self.clients), peer, self.stop.clone());
        tokio::spawn(Arc::clone(&self.handler).serve(socket, handshake))
    }

    /// A client that has not sent anything yet.
    pub(super) fn raw(&self) -> Client {
        self.raw_from(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    pub(super) fn raw_from(&self, peer: IpAddr) -> Client {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let served = self.serve(far.into(), peer);
        Client { stream: near, input: BytesMut::new(), served }
    }

    /// The same over TCP, where the operating system reports a closed connection.
    pub(super) async fn raw_over_tcp(&self) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let served = self.serve(listener.accept().await.unwrap().0.into(), Ipv4Addr::LOCALHOST.into());
        let (near, mut far) = tokio::io::duplex(64 * 1024);
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut far, &mut socket).await });
        Client { stream: near, input: BytesMut::new(), served }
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
