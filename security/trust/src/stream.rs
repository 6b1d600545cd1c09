//! A connection between two nodes.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;

use crate::revocation::Revocation;
use crate::{Keys, Trust};

/// A connection between two nodes.
#[derive(Debug)]
pub enum Stream {
    /// Without a secret.
    Plain(TcpStream),
    /// With both nodes' certificates checked.
    Sealed(Box<Sealed>),
}

/// An encrypted connection, which fails once the peer's secret is removed.
#[derive(Debug)]
pub struct Sealed {
    tls: TlsStream<BufReader<TcpStream>>,
    revocation: Revocation,
}

/// The buffer size of an encrypted connection. Without a buffer, TLS would read at most one record per
/// system call.
const AT_ONCE: usize = 256 << 10;

/// A socket for TLS.
pub(crate) fn buffered(stream: TcpStream) -> BufReader<TcpStream> {
    BufReader::with_capacity(AT_ONCE, stream)
}

impl Stream {
    /// Waits for the next byte and leaves it unread. `None` if the connection ends first.
    pub async fn peek(&mut self) -> Option<u8> {
        match self {
            Self::Plain(stream) => {
                let mut first = [0];
                (stream.peek(&mut first).await.ok()? > 0).then_some(first[0])
            }
            Self::Sealed(stream) => stream.tls.fill_buf().await.ok()?.first().copied(),
        }
    }

    /// A connection whose handshake with these keys is complete.
    pub(crate) fn sealed(mut stream: TlsStream<BufReader<TcpStream>>, trust: &Trust, keys: &Arc<Keys>) -> Self {
        match &mut stream {
            TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(Some(AT_ONCE)),
            TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(Some(AT_ONCE)),
        }
        let revocation = trust.admit(stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()), keys);
        Self::Sealed(Box::new(Sealed { tls: stream, revocation }))
    }
}

/// The peer of a connection. Requests carry it in their extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The address.
    pub address: SocketAddr,
    /// Whether it has shown that it knows the cluster's secret.
    pub is_trusted: bool,
}

impl Connected for Stream {
    type ConnectInfo = Option<Peer>;

    fn connect_info(&self) -> Option<Peer> {
        let (stream, is_trusted) = match self {
            Self::Plain(stream) => (stream, false),
            Self::Sealed(stream) => (stream.tls.get_ref().0.get_ref(), true),
        };
        // There is no address if it is gone already.
        stream.peer_addr().ok().map(|address| Peer { address, is_trusted })
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Sealed(stream) => {
                stream.revocation.watch(context)?;
                Pin::new(&mut stream.tls).poll_read(context, buffer)
            }
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Sealed(stream) => {
                stream.revocation.check()?;
                Pin::new(&mut stream.tls).poll_write(context, bytes)
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Sealed(stream) => Pin::new(&mut stream.tls).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Sealed(stream) => Pin::new(&mut stream.tls).poll_shutdown(context),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, bytes),
            Self::Sealed(stream) => {
                stream.revocation.check()?;
                Pin::new(&mut stream.tls).poll_write_vectored(context, bytes)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Sealed(stream) => stream.tls.is_write_vectored(),
        }
    }
}
