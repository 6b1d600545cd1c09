//! The two halves of a TLS stream.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::net::{ReadHalf, Socket, is_closed};

/// Either half of the stream. The lock is uncontended, because one task owns both halves.
struct Half(Arc<Mutex<TlsStream<TcpStream>>>);

/// Splits a stream. Unlike [`tokio::io::split`], this keeps the TCP socket accessible.
pub(super) fn split(stream: TlsStream<TcpStream>) -> Socket {
    let shared = Arc::new(Mutex::new(stream));
    Socket { reader: Box::new(Half(Arc::clone(&shared))), writer: Box::new(Half(shared)) }
}

impl ReadHalf for Half {
    fn is_disconnected(&self) -> bool {
        is_closed(self.0.lock().get_ref().0)
    }
}

impl AsyncRead for Half {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut stream = self.0.lock();
        // A write succeeds while the socket is full if rustls can buffer it. The driver flushes its own writes, but not
        // the pongs that WebSocket writes during a read. The next write or read reports a failure.
        if stream.get_ref().1.wants_write() {
            let _ = Pin::new(&mut *stream).poll_flush(context);
        }
        Pin::new(&mut *stream).poll_read(context, into)
    }
}

impl AsyncWrite for Half {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(context, slices)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_rustls::rustls::crypto::ring;
    use tokio_rustls::rustls::pki_types::PrivateKeyDer;
    use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    /// The server's socket and the client's stream, after their handshake.
    async fn connect() -> (Socket, tokio_rustls::client::TlsStream<TcpStream>) {
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let certificate = identity.cert.der().clone();
        let provider = Arc::new(ring::default_provider());
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone()).unwrap();
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let server = server.unwrap().with_no_client_auth().with_single_cert(vec![certificate], key).unwrap();
        let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let client = client.unwrap().with_root_certificates(roots).with_no_client_auth();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let outgoing = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, client) = tokio::join!(
            TlsAcceptor::from(Arc::new(server)).accept(listener.accept().await.unwrap().0),
            TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), outgoing),
        );
        (split(accepted.unwrap()), client.unwrap())
    }

    #[tokio::test]
    async fn a_disconnect_is_noticed_behind_unread_data() {
        let (mut socket, mut client) = connect().await;
        client.write_u8(1).await.unwrap();
        client.flush().await.unwrap();
        assert!(!socket.reader.is_disconnected());
        client.shutdown().await.unwrap();
        let noticed = async {
            while !socket.reader.is_disconnected() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), noticed).await.unwrap();
        assert_eq!(socket.reader.read_u8().await.unwrap(), 1);
    }

    #[tokio::test]
    async fn output_that_tls_has_buffered_is_sent_without_a_further_write() {
        let (mut socket, mut client) = connect().await;

        // Writes stop only when both the socket and the buffer of rustls are full.
        let chunk = vec![0; 1 << 16];
        let mut written = 0;
        while let Ok(result) = tokio::time::timeout(Duration::from_millis(50), socket.writer.write(&chunk)).await {
            written += result.unwrap();
        }
        let reply = async {
            client.read_exact(&mut vec![0; written]).await.unwrap();
            client.write_u8(1).await.unwrap();
        };
        let exchange = async { tokio::join!(socket.reader.read_u8(), reply).0.unwrap() };
        assert_eq!(tokio::time::timeout(Duration::from_secs(60), exchange).await, Ok(1));
    }
}
