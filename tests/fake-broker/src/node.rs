//! Serves a protocol from the in-memory broker to clients on in-memory pipes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use warren_catalog::{Arguments, Command, DeclareQueue, Owner, VERSION, Value};
use warren_client_layer::driver::Driver;
use warren_client_layer::handshake::Handshake;
use warren_client_layer::listener::Handler;
use warren_client_layer::net::{Peer, Socket};
use warren_client_layer::{Clients, Registry, Settings};

use crate::{FakeBroker, PROCESS, TIMEOUT};

/// A node that serves one protocol.
pub struct Node {
    /// The node's broker.
    pub broker: Arc<FakeBroker>,
    /// The node's open connections.
    pub registry: Arc<Registry>,
    /// Stops the node.
    pub stop: CancellationToken,
    clients: Arc<Clients>,
    handler: Arc<dyn Handler>,
}

impl Node {
    /// Creates a node that serves the result of `handler`.
    pub fn new(settings: Settings, handler: impl FnOnce(&Arc<FakeBroker>, &Arc<Clients>) -> Arc<dyn Handler>) -> Self {
        let broker = FakeBroker::new();
        let registry = Arc::<Registry>::default();
        let clients = Clients::new(broker.clone(), Arc::clone(&registry), settings);
        Self { handler: handler(&broker, &clients), broker, registry, stop: CancellationToken::new(), clients }
    }

    /// Creates a node with the default settings, the current catalog version, the queue `q` and the stream `s`.
    pub fn with_queues(handler: impl FnOnce(&Arc<FakeBroker>, &Arc<Clients>) -> Arc<dyn Handler>) -> Self {
        let node = Self::new(Settings::default(), handler);
        node.broker.agree(Command::RaiseVersion { to: VERSION });
        node.broker.declare("q", Arguments::new());
        node.broker.declare("s", [("x-queue-type".to_owned(), Value::text("stream"))].into());
        node
    }

    /// Starts the task that serves a client with this address. Like TLS on a full socket, the transport holds back
    /// small writes until they are flushed.
    pub fn serve(&self, socket: impl Into<Socket>, from: IpAddr) -> JoinHandle<()> {
        let Socket { reader, writer } = socket.into();
        let driver = Driver::new(Socket { reader, writer: Box::new(BufWriter::new(writer)) });
        let peer = Peer::plain(SocketAddr::new(from, 50_001), SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 5672));
        let handshake = Handshake::for_client(Arc::clone(&self.clients), peer, self.stop.clone());
        tokio::spawn(Arc::clone(&self.handler).serve(driver, handshake))
    }

    /// Connects a client from this address.
    pub fn pipe_from(&self, from: IpAddr) -> Pipe {
        let (stream, far) = tokio::io::duplex(64 << 10);
        Pipe { stream, served: self.serve(far, from) }
    }

    /// Connects a client from the loopback address.
    pub fn pipe(&self) -> Pipe {
        self.pipe_from(Ipv4Addr::LOCALHOST.into())
    }
}

impl FakeBroker {
    /// Declares a durable queue in `/`.
    pub fn declare(&self, name: &str, arguments: Arguments) {
        let owner = Owner { process: PROCESS, connection: 0 };
        self.agree(Command::DeclareQueue(DeclareQueue { arguments, ..DeclareQueue::durable("/", name, owner) }));
    }
}

/// The client's end of a connection. Its methods panic after [`TIMEOUT`].
pub struct Pipe {
    /// The connection.
    pub stream: DuplexStream,
    /// The task that serves it.
    pub served: JoinHandle<()>,
}

impl Pipe {
    /// Writes all of these bytes.
    pub async fn send(&mut self, mut bytes: impl Buf) {
        timeout(TIMEOUT, self.stream.write_all_buf(&mut bytes)).await.expect("the node does not read").unwrap();
    }

    /// Reads once, and returns false at the end of the connection.
    pub async fn read(&mut self, buffer: &mut BytesMut) -> bool {
        timeout(TIMEOUT, self.stream.read_buf(buffer)).await.expect("the node sends nothing").unwrap() > 0
    }

    /// Asserts that the node sends nothing for a second.
    pub async fn expect_silence(&mut self) {
        let read = timeout(std::time::Duration::from_secs(1), self.stream.read_u8()).await;
        assert!(read.is_err(), "{read:?}");
    }

    /// Disconnects, and asserts that the connection's task ends without a panic.
    pub async fn hang_up(self) {
        drop(self.stream);
        timeout(TIMEOUT, self.served).await.expect("the task does not end").expect("the task panicked");
    }
}
