//! The listeners of the HTTP API. Each accepts a limited number of connections at a time and lets
//! further ones wait. Connections without requests are closed after a while, and at most half of the limit stays
//! open after a response.
//!
//! If the node has a certificate, a connection may begin with a TLS handshake, which its first byte
//! tells. Without one, other machines only learn whether the node is well, and browsers are sent to
//! the encrypted page ([`admit`]).

pub(crate) mod body_limit;
pub(crate) mod body_memory;
pub(crate) mod browsers;
pub(crate) mod proxies;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, map_response};
use axum::response::{IntoResponse, Response};
use axum::serve::{IncomingStream, Listener};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::server::TlsStream;
use warren_http_client::IDLE_TIMEOUT;

use crate::error::ApiError;

/// The header by which a proxy in front of the node reports whether the browser's connection is encrypted.
pub(crate) const FORWARDED_PROTO: &str = "x-forwarded-proto";

/// How long a client may take for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The bytes that the kernel holds for a client that does not read.
const MAX_UNSENT_BYTES: usize = 128 << 10;
/// The first byte of a TLS connection: a handshake record.
const TLS: u8 = 22;

/// How the API is encrypted.
#[derive(Clone, Debug)]
pub struct Encryption {
    /// The node's certificate.
    pub server: Arc<warren_tls::Server>,
    /// Whether other machines are also answered without TLS.
    pub admits_plain: bool,
}

/// The peer of a connection, and its encryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The client's address. Behind a trusted proxy it is the address that the proxy reports.
    pub(crate) address: SocketAddr,
    /// Whether others can read the connection, and the node answers only those who encrypt.
    pub(crate) is_exposed: bool,
    /// Whether the connection is encrypted.
    pub(crate) is_encrypted: bool,
    /// Whether this is another node, which has shown that it belongs to the cluster.
    pub(crate) is_node: bool,
}

impl Caller {
    /// A client without TLS.
    pub(crate) fn plain(address: SocketAddr) -> Self {
        Self { address, is_exposed: false, is_encrypted: false, is_node: false }
    }
}

/// Accepts at most `most` connections at a time.
pub(crate) fn connections(listener: TcpListener, max_connections: usize, encryption: Option<Encryption>) -> Bounded {
    Bounded {
        listener,
        limit: max_connections,
        places: Arc::new(Semaphore::new(max_connections)),
        encryption,
        arriving: JoinSet::new(),
    }
}

pub(crate) struct Bounded {
    listener: TcpListener,
    limit: usize,
    places: Arc<Semaphore>,
    encryption: Option<Encryption>,
    /// Connections whose first byte or handshake is awaited.
    arriving: JoinSet<Option<(Connection, Caller)>>,
}

impl Bounded {
    /// Closes each connection after its response while more than half of the limit is in use. Clients that keep their
    /// connections open between requests would otherwise lock out all others.
    pub(crate) fn keep_room(&self, router: Router) -> Router {
        let places = Arc::clone(&self.places);
        let reserve = self.limit / 2;
        router.layer(map_response(move |mut response: Response| {
            if places.available_permits() < reserve {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            std::future::ready(response)
        }))
    }
}

impl Listener for Bounded {
    type Io = Connection;
    type Addr = Caller;

    async fn accept(&mut self) -> (Connection, Caller) {
        loop {
            let places = Arc::clone(&self.places);
            let accepted = async {
                // The semaphore is never closed.
                let place = places.acquire_owned().await.ok();
                (Listener::accept(&mut self.listener).await, place)
            };
            tokio::select! {
                ((stream, from), place) = accepted => {
                    let from = warren_sockets::canonical(from);
                    // If this fails, responses are slower, but not wrong.
                    let _ = stream.set_nodelay(true);
                    warren_client_layer::listener::limit_unsent(&stream, MAX_UNSENT_BYTES);
                    let Some(encryption) = self.encryption.clone() else {
                        return (Connection::new(Stream::Plain(stream), place), Caller::plain(from));
                    };
                    self.arriving.spawn(warren_tasks::isolated(async move {
                        let met = timeout(HANDSHAKE_TIMEOUT, meet(stream, from, &encryption)).await.ok().flatten();
                        met.map(|(stream, caller)| (Connection::new(stream, place), caller))
                    }));
                }
                Some(arrived) = self.arriving.join_next() => {
                    if let Ok(Some(arrived)) = arrived {
                        return arrived;
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<Caller> {
        self.listener.local_addr().map(Caller::plain)
    }
}

/// Finds out whether a client encrypts, and does the handshake if it does.
async fn meet(stream: TcpStream, from: SocketAddr, encryption: &Encryption) -> Option<(Stream, Caller)> {
    let mut first = [0];
    if stream.peek(&mut first).await.ok()? == 0 {
        return None;
    }
    let caller = Caller::plain(from);
    if first != [TLS] {
        let is_exposed = !encryption.admits_plain && !from.ip().to_canonical().is_loopback();
        return Some((Stream::Plain(stream), Caller { is_exposed, ..caller }));
    }
    match encryption.server.acceptor().accept(stream).await {
        Ok(stream) => Some((Stream::Encrypted(Box::new(stream)), Caller { is_encrypted: true, ..caller })),
        Err(error) => {
            tracing::debug!(client = %from, error = %warren_tls::explain(error), "TLS handshake failed");
            None
        }
    }
}

impl Connected<IncomingStream<'_, Bounded>> for Caller {
    fn connect_info(stream: IncomingStream<'_, Bounded>) -> Self {
        *stream.remote_addr()
    }
}

/// Applies the rules of every listener: exposed connections get health checks only, and request bodies
/// are limited.
pub(crate) async fn admit(ConnectInfo(caller): ConnectInfo<Caller>, mut request: Request, next: Next) -> Response {
    if caller.is_encrypted {
        // The same header that a TLS-terminating proxy would set.
        request.headers_mut().insert(FORWARDED_PROTO, HeaderValue::from_static("https"));
    }
    let path = request.uri().path();
    if !caller.is_exposed || path.starts_with("/health") {
        return body_limit::enforce(request, next).await;
    }
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let encrypted = host.map(|host| format!("https://{host}{}", request.uri()));
    // Browsers come to the page first. Programs are not sent on, since they would show their password
    // here each time.
    let page = encrypted.as_ref().filter(|_| path == "/" && request.method() == Method::GET);
    if let Some(page) = page.and_then(|page| HeaderValue::from_str(page).ok()) {
        return (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, page)]).into_response();
    }
    let reason = format!("this node requires TLS for remote clients: {}", encrypted.unwrap_or_default());
    ApiError::new(StatusCode::FORBIDDEN, "not_encrypted", reason).into_response()
}

/// A connection with its permit, which counts it against the limit.
pub(crate) struct Connection {
    stream: Stream,
    silent: Pin<Box<Sleep>>,
    _place: Option<OwnedSemaphorePermit>,
}

enum Stream {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
    Unix(UnixStream),
    Sealed(warren_trust::Stream),
}

impl Connection {
    fn new(stream: Stream, place: Option<OwnedSemaphorePermit>) -> Self {
        Self { stream, silent: Box::pin(sleep(IDLE_TIMEOUT)), _place: place }
    }

    /// A connection to the control socket.
    pub(crate) fn unix(stream: UnixStream, place: Option<OwnedSemaphorePermit>) -> Self {
        Self::new(Stream::Unix(stream), place)
    }

    /// A connection to the control port.
    pub(crate) fn sealed(stream: warren_trust::Stream, place: Option<OwnedSemaphorePermit>) -> Self {
        Self::new(Stream::Sealed(stream), place)
    }

    /// A long response may take as long as it wants while its client reads it.
    fn sent(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.silent.as_mut().reset(Instant::now() + IDLE_TIMEOUT);
        }
        written
    }
}

/// The maximum size of a read in bytes. The HTTP library grows its buffer after larger reads, and an idle connection
/// would keep that buffer.
const MAX_READ: u64 = 16 << 10;

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = match &mut self.stream {
            Stream::Plain(stream) => Pin::new(&mut stream.take(MAX_READ)).poll_read(context, into),
            Stream::Encrypted(stream) => Pin::new(&mut stream.take(MAX_READ)).poll_read(context, into),
            Stream::Unix(stream) => Pin::new(&mut stream.take(MAX_READ)).poll_read(context, into),
            Stream::Sealed(stream) => Pin::new(&mut stream.take(MAX_READ)).poll_read(context, into),
        };
        if read.is_ready() {
            self.silent.as_mut().reset(Instant::now() + IDLE_TIMEOUT);
            return read;
        }
        self.silent.as_mut().poll(context).map(|()| Err(ErrorKind::TimedOut.into()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Encrypted(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Sealed(stream) => Pin::new(stream).poll_write(context, bytes),
        };
        self.sent(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Stream::Encrypted(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Stream::Unix(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Stream::Sealed(stream) => Pin::new(stream).poll_write_vectored(context, parts),
        };
        self.sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.stream {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Encrypted(stream) => stream.is_write_vectored(),
            Stream::Unix(stream) => stream.is_write_vectored(),
            Stream::Sealed(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            Stream::Encrypted(stream) => Pin::new(stream).poll_flush(context),
            Stream::Unix(stream) => Pin::new(stream).poll_flush(context),
            Stream::Sealed(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Encrypted(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Unix(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Sealed(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

/// Whether a request comes over TLS, to this node or to a proxy in front of it.
pub(crate) fn is_secure(headers: &HeaderMap) -> bool {
    headers.get(FORWARDED_PROTO).is_some_and(|proto| proto == "https")
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn answers_do_not_wait_for_more_and_further_clients_do() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut connections = connections(listener, 1, None);
        let _first = TcpStream::connect(address).await.unwrap();
        let (taken, _) = connections.accept().await;
        let Stream::Plain(stream) = &taken.stream else { panic!("it is encrypted") };
        assert!(stream.nodelay().unwrap());
        let _second = TcpStream::connect(address).await.unwrap();
        timeout(Duration::from_millis(50), connections.accept()).await.map(drop).unwrap_err();
        drop(taken);
        timeout(Duration::from_secs(60), connections.accept()).await.unwrap();
    }

    #[tokio::test]
    async fn idle_connections_are_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut taken, _) = connections(listener, 1, None).accept().await;
        client.write_all(b"x").await.unwrap();
        assert_eq!(taken.read_u8().await.unwrap(), b'x');
        tokio::time::pause();
        let asked = Instant::now();
        assert_eq!(taken.read_u8().await.unwrap_err().kind(), ErrorKind::TimedOut);
        assert!(asked.elapsed() >= IDLE_TIMEOUT - Duration::from_secs(1));
    }
}
