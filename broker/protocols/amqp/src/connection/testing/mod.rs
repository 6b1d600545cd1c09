//! What connections are tested with: a node whose broker is in memory, with the real catalog and
//! very simple queues (`broker`), clients that use our own codec (`client`), and access tokens for
//! them (`tokens`).

mod broker;
mod client;
mod tokens;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use warren_amqp::ShortStr;
use warren_replication::types::{Boot, Incarnation, NodeId, Process};

pub(super) use broker::FakeBroker;
pub(super) use client::Client;
pub(super) use tokens::token;

use warren_broker::ports::Broker;

use super::{AmqpServer, Caller, Settings};

/// A test fails if a step takes longer than this.
const PATIENCE: Duration = Duration::from_secs(30);

pub(super) const ME: Process = Process { node: NodeId(7), incarnation: Incarnation(1), boot: Boot(1) };

/// A node's AMQP server with a broker in memory, and the means to stop it.
pub(super) struct Node {
    pub(super) broker: Arc<FakeBroker>,
    pub(super) server: Arc<AmqpServer>,
    pub(super) stop: CancellationToken,
}

impl Node {
    pub(super) fn new() -> Self {
        Self::with(Settings { close_timeout: Duration::from_millis(500), ..Settings::default() })
    }

    pub(super) fn with(settings: Settings) -> Self {
        let broker = FakeBroker::new();
        let server = Arc::new(AmqpServer::new(Arc::clone(&broker) as Arc<dyn Broker>, settings));
        Self { broker, server, stop: CancellationToken::new() }
    }

    /// A client that has not sent anything yet.
    pub(super) fn raw(&self) -> Client {
        self.raw_from(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    pub(super) fn raw_from(&self, peer: IpAddr) -> Client {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let (reader, writer) = tokio::io::split(far);
        let (server, stop) = (Arc::clone(&self.server), self.stop.clone());
        let served = tokio::spawn(async move {
            let _open = server.open_socket();
            Arc::clone(&server).serve(reader, writer, caller(peer), stop).await;
        });
        Client { stream: near, input: BytesMut::new(), served }
    }

    /// The same over TCP, where the operating system reports a closed connection.
    pub(super) async fn raw_over_tcp(&self) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (reader, writer) = listener.accept().await.unwrap().0.into_split();
        let (near, mut far) = tokio::io::duplex(64 * 1024);
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut far, &mut socket).await });
        let (server, stop) = (Arc::clone(&self.server), self.stop.clone());
        let caller = caller(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let served = tokio::spawn(async move { server.serve(reader, writer, caller, stop).await });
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

/// A client that connects from this address.
fn caller(from: IpAddr) -> Caller {
    Caller::plain(SocketAddr::new(from, 50_001), SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 5672))
}
