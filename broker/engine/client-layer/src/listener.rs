//! Accepts clients and starts a task for each connection.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, debug, info, info_span, warn};
use warren_broker::auth::refused;
use warren_broker::authorization::Principal;

use crate::clients::Clients;
use crate::driver::Driver;
use crate::handshake::Handshake;
use crate::net::proxy_protocol::{self, ProxyError};
use crate::net::{Peer, Socket};
use crate::tls;
use crate::websocket::{self, AcceptError, Endpoint};

/// The idle time before TCP keepalive begins.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// The kernel holds as many unsent bytes for this many stalled sockets as the pool for output has.
const STALLED_SOCKETS: usize = 256;
/// The delay after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The future that serves one connection.
pub type ConnectionFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A protocol's entry point.
pub trait Handler: Send + Sync + 'static {
    /// The protocol's name in the log.
    fn name(&self) -> &'static str;

    /// Serves a connection from its first byte until it is closed, usually with [`driver::serve`](crate::driver::serve).
    ///
    /// The future is boxed here because an `async fn` is compiled in the crate that awaits it. The box keeps a
    /// protocol's code in its own crate.
    fn serve(self: Arc<Self>, driver: Driver, handshake: Handshake) -> ConnectionFuture;
}

/// A bound socket that does not accept clients yet.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<Arc<tls::Server>>,
    websocket: Option<Endpoint>,
    proxy_protocol: Option<bool>,
}

/// The address and options of a listener, without its socket.
#[derive(Clone, Debug)]
pub struct Binding {
    address: SocketAddr,
    tls: Option<Arc<tls::Server>>,
    websocket: Option<Endpoint>,
    proxy_protocol: Option<bool>,
}

impl Binding {
    /// Binds the address again, after the listener's socket was closed.
    ///
    /// # Errors
    /// See [`Listener::bind`].
    pub fn bind(&self) -> io::Result<Listener> {
        let Self { address, tls, websocket, proxy_protocol } = self.clone();
        Ok(Listener { tls, websocket, proxy_protocol, ..Listener::bind(address, None)? })
    }
}

/// The state that the connections of a listener share.
struct Acceptor {
    clients: Arc<Clients>,
    handler: Arc<dyn Handler>,
    tls: Option<Arc<tls::Server>>,
    websocket: Option<Endpoint>,
    proxy_protocol: bool,
    stop: CancellationToken,
}

impl Listener {
    /// Binds an address. Port 0 selects a free port. With `tls`, clients must use TLS.
    ///
    /// # Errors
    /// The address cannot be bound. The error names it.
    pub fn bind(address: SocketAddr, tls: Option<tls::Server>) -> io::Result<Self> {
        let socket = warren_sockets::bind_tcp(address)
            .and_then(TcpListener::from_std)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}")))?;
        Ok(Self {
            address: socket.local_addr()?,
            socket,
            tls: tls.map(Arc::new),
            websocket: None,
            proxy_protocol: None,
        })
    }

    /// Overrides [`Settings::proxy_protocol`](crate::Settings::proxy_protocol) for this listener.
    #[must_use]
    pub fn with_proxy_protocol(self, is_expected: bool) -> Self {
        Self { proxy_protocol: Some(is_expected), ..self }
    }

    /// Makes clients open a WebSocket connection, inside TLS if the listener has it.
    #[must_use]
    pub fn with_websocket(self, endpoint: Endpoint) -> Self {
        Self { websocket: Some(endpoint), ..self }
    }

    /// The bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The listener's TLS side, if it has one.
    #[must_use]
    pub fn tls(&self) -> Option<&tls::Server> {
        self.tls.as_deref()
    }

    /// The means to reopen this listener.
    #[must_use]
    pub fn binding(&self) -> Binding {
        let tls = self.tls.clone();
        let websocket = self.websocket.clone();
        Binding { address: self.address, tls, websocket, proxy_protocol: self.proxy_protocol }
    }

    /// Starts to pass clients to `handler`, and adds their tasks to `connections`. `stop` closes the socket and the
    /// connections. Aborting the returned task closes only the socket.
    pub fn spawn(
        self,
        clients: Arc<Clients>,
        handler: Arc<dyn Handler>,
        connections: TaskTracker,
        stop: CancellationToken,
    ) -> JoinHandle<()> {
        let Self { socket, address, tls, websocket, proxy_protocol } = self;
        let proxy_protocol = proxy_protocol.unwrap_or(clients.settings.proxy_protocol);
        let over = if websocket.is_some() { " over WebSocket" } else { "" };
        let with = if tls.is_some() { " with TLS" } else { "" };
        info!(%address, "listening for {} connections{over}{with}", handler.name());
        let acceptor = Arc::new(Acceptor { clients, handler, tls, websocket, proxy_protocol, stop });
        warren_tasks::spawn("listener", async move {
            let reload_certificates = async {
                if let Some(tls) = &acceptor.tls {
                    tls.reload_on_change().await;
                }
                std::future::pending().await
            };
            tokio::select! {
                () = acceptor.accept_all(socket, &connections) => {}
                () = reload_certificates => {}
                () = acceptor.stop.cancelled() => {}
            }
        })
    }
}

/// Starts a task that serves one of the node's own links. See [`Handshake::for_link`] for the arguments.
pub fn spawn_link(
    clients: Arc<Clients>,
    handler: Arc<dyn Handler>,
    stream: UnixStream,
    owner: Principal,
    brings_origins: bool,
    stop: CancellationToken,
) {
    let handshake = Handshake::for_link(clients, owner, brings_origins, stop);
    let span = info_span!("link", number = handshake.id());
    tokio::spawn(warren_tasks::isolated(handler.serve(Driver::new(stream), handshake).instrument(span)));
}

impl Acceptor {
    async fn accept_all(self: &Arc<Self>, socket: TcpListener, connections: &TaskTracker) {
        loop {
            let (stream, address) = match socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let address = warren_sockets::canonical(address);
            // Reserved here, because more clients may be accepted before the task runs.
            let Some(permit) = self.clients.reserve_socket() else {
                refused::log(None, address.ip(), "too many pending handshakes");
                continue;
            };
            let acceptor = Arc::clone(self);
            connections.spawn(warren_tasks::isolated(async move {
                // Boxed so that the state of the TLS handshake is freed when the handshake ends.
                let connection = Box::pin(acceptor.start(stream, address)).await;
                if let Some(connection) = connection {
                    warren_tasks::injection::point("connection");
                    connection.await;
                }
                drop(permit);
            }));
        }
    }

    /// Sets up the transport and hands the socket to the protocol. Returns `None` if the connection must be dropped.
    async fn start(&self, stream: TcpStream, address: SocketAddr) -> Option<impl Future<Output = ()> + use<>> {
        let (socket, peer) = self.stop.run_until_cancelled(self.establish(stream, address)).await??;
        let ip = peer.address.ip();
        let handshake = Handshake::for_client(Arc::clone(&self.clients), peer, self.stop.clone());
        let span = info_span!("connection", number = handshake.id(), peer = %ip);
        let driver = Driver::new(socket).with_login_pools(&self.clients.input.logins);
        Some(Arc::clone(&self.handler).serve(driver, handshake).instrument(span))
    }

    async fn establish(&self, stream: TcpStream, address: SocketAddr) -> Option<(Socket, Peer)> {
        let (socket, peer) = self.secure(stream, address).await?;
        let Some(endpoint) = &self.websocket else { return Some((socket, peer)) };
        match timeout(self.clients.settings.handshake_timeout, websocket::accept(socket, endpoint)).await {
            Ok(Ok(socket)) => return Some((socket, peer)),
            Ok(Err(AcceptError::Rejected(error))) => refused::log(None, peer.address.ip(), &error.to_string()),
            Ok(Err(error)) => debug!(peer = %peer.address, %error, "the WebSocket handshake failed"),
            Err(_) => debug!(peer = %peer.address, "the WebSocket handshake timed out"),
        }
        None
    }

    /// Reads the PROXY protocol header and performs the TLS handshake, where they are configured.
    async fn secure(&self, mut stream: TcpStream, address: SocketAddr) -> Option<(Socket, Peer)> {
        let settings = &self.clients.settings;
        set_options(&stream);
        limit_unsent(&stream, settings.spool.pool().limit() / STALLED_SOCKETS);
        let address =
            client_address(&mut stream, address, self.proxy_protocol.then_some(settings.handshake_timeout)).await?;
        // There is no local address if the client has already disconnected.
        let peer = Peer::plain(address, stream.local_addr().ok()?);
        let Some(tls) = &self.tls else { return Some((stream.into(), peer)) };
        match timeout(settings.handshake_timeout, tls.accept(stream, peer)).await {
            Ok(Ok(established)) => return Some(established),
            // The TCP probes of Kubernetes and of load balancers end like this.
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                debug!(peer = %address, "the client has closed the connection during the TLS handshake");
            }
            Ok(Err(error)) => warn!(peer = %address, error = %warren_tls::explain(error), "TLS handshake failed"),
            Err(_) => debug!(peer = %address, "the TLS handshake timed out"),
        }
        None
    }
}

/// The client's address. With a `header_timeout`, a proxy must report it. Returns `None` if the connection must be dropped.
async fn client_address(
    stream: &mut TcpStream,
    peer: SocketAddr,
    header_timeout: Option<Duration>,
) -> Option<SocketAddr> {
    let Some(header_timeout) = header_timeout else { return Some(peer) };
    match timeout(header_timeout, proxy_protocol::read_header(stream)).await {
        Ok(Ok(client)) => return Some(client.unwrap_or(peer)),
        Ok(Err(ProxyError::NoData)) => debug!(%peer, "connection closed without sending data"),
        Ok(Err(error)) => warn!(%peer, %error, "closed"),
        Err(_) => warn!(%peer, "closed: timed out waiting for the PROXY protocol header"),
    }
    None
}

/// Limits the bytes that the kernel holds for a client that does not read, because they count against the node's memory
/// limit too. Unlike a smaller send buffer, this does not limit the bytes in flight.
pub fn limit_unsent(stream: &TcpStream, bytes: usize) {
    const MIN_BYTES: usize = 32 << 10;
    const MAX_BYTES: usize = 16 << 20;
    let bytes = bytes.clamp(MIN_BYTES, MAX_BYTES);
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes as u32) {
        debug!(%error, "cannot set TCP_NOTSENT_LOWAT");
    }
}

/// Disables Nagle's algorithm and enables keepalive, which detects a dead client that has no heartbeats or is not
/// being read.
fn set_options(stream: &TcpStream) {
    if let Err(error) = stream.set_nodelay(true) {
        debug!(%error, "cannot set TCP_NODELAY");
    }
    if let Err(error) = warren_sockets::enable_keepalive(stream, KEEPALIVE) {
        debug!(%error, "cannot enable TCP keepalive");
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// The address that is used for a client that sends `data`, and the socket's own peer address.
    async fn addresses(data: &[u8], proxy_protocol: bool) -> (Option<SocketAddr>, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut proxy = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, peer) = listener.accept().await.unwrap();
        proxy.write_all(data).await.unwrap();
        (client_address(&mut stream, peer, proxy_protocol.then_some(Duration::from_millis(50))).await, peer)
    }

    #[tokio::test]
    async fn a_client_behind_a_proxy_has_its_own_address() {
        let header = b"PROXY TCP4 203.0.113.7 10.0.0.1 4711 5672\r\n";
        assert_eq!(addresses(header, true).await.0, "203.0.113.7:4711".parse().ok());
        let (found, peer) = addresses(header, false).await;
        assert_eq!(found, Some(peer), "the header is not trusted without the option");
        let (found, peer) = addresses(b"PROXY UNKNOWN\r\n", true).await;
        assert_eq!(found, Some(peer));
    }

    #[tokio::test]
    async fn a_client_without_a_complete_header_is_dropped() {
        assert_eq!(addresses(b"AMQP\x00\x00\x09\x01........", true).await.0, None);
        assert_eq!(addresses(b"PRO", true).await.0, None);
    }
}
