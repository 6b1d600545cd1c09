//! Connections to other nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};
use tokio_rustls::{TlsConnector, TlsStream};
use tonic::codegen::http::Uri;
use tower::{Service, service_fn};

use crate::stream::buffered;
use crate::{AuthFailure, Coalescing, Stream, Trust, authority};

/// Timeouts for the responses of a peer's kernel, which do not depend on whether its process runs.
#[derive(Clone, Copy, Debug)]
pub struct TcpTimeouts {
    /// The time for TCP's handshake.
    pub connect: Duration,
    /// How long sent data may stay unacknowledged before the connection fails.
    pub unacknowledged: Duration,
}

/// Connects gRPC clients to the nodes in their addresses.
pub fn dialer(
    trust: &Trust,
) -> impl Service<Uri, Response = TokioIo<Stream>, Error = io::Error, Future: Send> + Clone + Send + use<> {
    dialer_with(trust, None, std::convert::identity)
}

/// Like [`dialer`], for frequent small calls, and with other timeouts than the kernel's defaults.
pub fn coalescing_dialer(
    trust: &Trust,
    timeouts: TcpTimeouts,
) -> impl Service<Uri, Response = TokioIo<Coalescing>, Error = io::Error, Future: Send> + Clone + Send + use<> {
    dialer_with(trust, Some(timeouts), Coalescing::new)
}

fn dialer_with<S>(
    trust: &Trust,
    timeouts: Option<TcpTimeouts>,
    wrap: fn(Stream) -> S,
) -> impl Service<Uri, Response = TokioIo<S>, Error = io::Error, Future: Send> + Clone + Send + use<S> {
    let trust = trust.clone();
    service_fn(move |to: Uri| {
        let trust = trust.clone();
        async move {
            let address = to.authority().ok_or(io::ErrorKind::InvalidInput)?;
            dial_with(address.as_str(), &trust, timeouts).await.map(wrap).map(TokioIo::new)
        }
    })
}

/// Connects to the node at this `host:port`.
///
/// # Errors
/// It cannot be reached, or does not have the same secret.
pub async fn dial(to: &str, trust: &Trust) -> io::Result<Stream> {
    dial_with(to, trust, None).await
}

async fn dial_with(to: &str, trust: &Trust, timeouts: Option<TcpTimeouts>) -> io::Result<Stream> {
    let stream = connect(to, timeouts).await?;
    let Some(keys) = trust.keys() else { return Ok(Stream::Plain(stream)) };
    let at = stream.peer_addr()?;
    match TlsConnector::from(Arc::clone(&keys.client)).connect(authority::name(), buffered(stream)).await {
        Ok(stream) => Ok(Stream::sealed(TlsStream::Client(stream), trust, &keys)),
        // It may be a node that has no secret yet.
        Err(_) if trust.admits_all => connect(to, timeouts).await.map(Stream::Plain),
        Err(error) => {
            let Some(why) = AuthFailure::of_handshake(&error) else { return Err(error) };
            trust.failures.log(at, why);
            Err(io::Error::new(error.kind(), format!("{why}: {error}")))
        }
    }
}

/// An encrypted connection of a program without a runtime.
pub type BlockingStream = StreamOwned<ClientConnection, std::net::TcpStream>;

/// Authenticates both ends of a blocking socket. Unlike [`dial`], it never falls back to a plain connection.
///
/// # Errors
/// There is no secret, the socket fails, or the other end does not have the same secret.
pub fn seal_blocking(mut socket: std::net::TcpStream, trust: &Trust) -> io::Result<BlockingStream> {
    let keys = trust.keys().ok_or_else(|| io::Error::other("there is no cluster secret"))?;
    let mut tls = ClientConnection::new(Arc::clone(&keys.client), authority::name()).map_err(io::Error::other)?;
    while tls.is_handshaking() {
        tls.complete_io(&mut socket)?;
    }
    Ok(StreamOwned::new(tls, socket))
}

async fn connect(to: &str, timeouts: Option<TcpTimeouts>) -> io::Result<TcpStream> {
    let stream = match timeouts {
        None => TcpStream::connect(to).await?,
        Some(timeouts) => {
            let stream = tokio::time::timeout(timeouts.connect, TcpStream::connect(to)).await??;
            let millis = u32::try_from(timeouts.unacknowledged.as_millis()).unwrap_or(u32::MAX);
            rustix::net::sockopt::set_tcp_user_timeout(&stream, millis)?;
            stream
        }
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}
