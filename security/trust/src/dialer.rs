//! Connections to other nodes.

use std::io;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};
use tokio_rustls::{TlsConnector, TlsStream};
use tonic::codegen::http::Uri;
use tower::{Service, service_fn};

use crate::stream::buffered;
use crate::{AuthFailure, Stream, Trust, authority};

/// Connects gRPC clients to the nodes in their addresses.
pub fn dialer(
    trust: &Trust,
) -> impl Service<Uri, Response = TokioIo<Stream>, Error = io::Error, Future: Send> + Clone + Send + use<> {
    let trust = trust.clone();
    service_fn(move |to: Uri| {
        let trust = trust.clone();
        async move { dial(to.authority().ok_or(io::ErrorKind::InvalidInput)?.as_str(), &trust).await.map(TokioIo::new) }
    })
}

/// Connects to the node at this `host:port`.
///
/// # Errors
/// It cannot be reached, or does not have the same secret.
pub async fn dial(to: &str, trust: &Trust) -> io::Result<Stream> {
    let stream = connect(to).await?;
    let Some(keys) = trust.keys() else { return Ok(Stream::Plain(stream)) };
    let at = stream.peer_addr()?;
    match TlsConnector::from(Arc::clone(&keys.client)).connect(authority::name(), buffered(stream)).await {
        Ok(stream) => Ok(Stream::sealed(TlsStream::Client(stream), trust, &keys)),
        // It may be a node that has no secret yet.
        Err(_) if trust.admits_all => connect(to).await.map(Stream::Plain),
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

async fn connect(to: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(to).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
