//! The incoming connections of a node's gRPC servers.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsStream};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use crate::stream::buffered;
use crate::{AuthFailure, Coalescing, Keys, Stream, Trust};

/// How long to wait when the system has no sockets left.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);
/// The timeout of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent handshakes. The oldest one is evicted for a new one, so that idle
/// unauthenticated connections cannot lock nodes out.
const MAX_HANDSHAKES: usize = 256;
/// The idle time before TCP keepalive begins.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// The first byte of a TLS connection: a handshake record.
const TLS: u8 = 22;

/// Like [`connections`], for frequent small calls.
pub fn coalescing_connections(
    listener: TcpListener,
    trust: Trust,
) -> impl tokio_stream::Stream<Item = io::Result<Coalescing>> {
    connections(listener, trust).map(|accepted| accepted.map(Coalescing::new))
}

/// Accepts connections from trusted nodes, with TCP_NODELAY and keepalive, until the server stops. It retries when file
/// descriptors run out, because an error would stop the server.
#[must_use]
pub fn connections(listener: TcpListener, trust: Trust) -> ReceiverStream<io::Result<Stream>> {
    let (taken, connections) = mpsc::channel(1);
    let mut handshakes = VecDeque::<JoinHandle<()>>::new();
    warren_tasks::spawn("peer-listener", async move {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = taken.closed() => return,
            };
            let (stream, from) = match accepted {
                Ok((stream, from)) => (stream, warren_sockets::canonical(from)),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection; retrying");
                    tokio::time::sleep(ACCEPT_AGAIN).await;
                    continue;
                }
            };
            set_options(&stream, from);
            let Some(keys) = trust.keys() else {
                // The connection is dropped if the server has stopped.
                let _ = taken.send(Ok(Stream::Plain(stream))).await;
                continue;
            };
            handshakes.retain(|handshake| !handshake.is_finished());
            if handshakes.len() >= MAX_HANDSHAKES
                && let Some(slowest) = handshakes.pop_front()
            {
                slowest.abort();
                // Its socket is closed then.
                let _ = slowest.await;
            }
            let taken = taken.clone();
            let trust = trust.clone();
            handshakes.push_back(tokio::spawn(warren_tasks::isolated(async move {
                if let Ok(Some(stream)) = timeout(HANDSHAKE_TIMEOUT, authenticate(stream, from, &keys, &trust)).await {
                    let _ = taken.send(Ok(stream)).await;
                }
            })));
        }
    });
    ReceiverStream::new(connections)
}

fn set_options(stream: &TcpStream, from: SocketAddr) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%from, %error, "cannot set TCP_NODELAY");
    }
    // A server that only responds would never notice that a peer has abandoned the connection during a partition.
    if let Err(error) = warren_sockets::enable_keepalive(stream, KEEPALIVE) {
        tracing::debug!(%from, %error, "cannot enable TCP keepalive");
    }
}

/// Finds out whether a trusted node has connected.
async fn authenticate(stream: TcpStream, from: SocketAddr, keys: &Arc<Keys>, trust: &Trust) -> Option<Stream> {
    let mut first = [0];
    // Nodes also connect without sending anything, to check that this one still runs.
    if stream.peek(&mut first).await.ok()? == 0 {
        return None;
    }
    if first == [TLS] {
        match TlsAcceptor::from(Arc::clone(&keys.server)).accept(buffered(stream)).await {
            Ok(stream) => return Some(Stream::sealed(TlsStream::Server(stream), trust, keys)),
            Err(error) => {
                tracing::debug!(%from, %error, "TLS handshake with a peer failed");
                if let Some(why) = AuthFailure::of_handshake(&error) {
                    trust.failures.log(from, why);
                }
                return None;
            }
        }
    }
    if trust.admits_all {
        return Some(Stream::Plain(stream));
    }
    trust.failures.log(from, AuthFailure::NoSecret);
    None
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use rustix::net::sockopt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_stream::StreamExt;
    use tower::ServiceExt;

    use super::*;
    use crate::dialer;

    fn trust(secret: &str, admits_all: bool) -> Trust {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), secret.repeat(32)).unwrap();
        Trust::read(file.path(), admits_all).unwrap()
    }

    /// Whether a message from a node with `theirs` reaches one with `ours`, and whether it was encrypted. It has `wait` to
    /// arrive after the sender has finished.
    async fn reaches(ours: &Trust, theirs: &Trust, wait: Duration) -> Option<bool> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let mut connections = connections(listener, ours.clone());
        let caller = dialer(theirs).oneshot(uri);
        let sending = async {
            let mut stream = caller.await.ok()?.into_inner();
            stream.write_all(b"hello").await.ok()?;
            stream.flush().await.ok()?;
            // Until the other side has read it or closed the connection.
            let _ = stream.read_u8().await;
            Some(())
        };
        let receiving = async {
            loop {
                let mut stream = connections.next().await?.ok()?;
                let mut word = [0; 5];
                stream.read_exact(&mut word).await.ok()?;
                // A node without a secret reads the TLS handshake as a message, and closes the connection.
                if &word == b"hello" {
                    return Some(matches!(stream, Stream::Sealed(_)));
                }
            }
        };
        tokio::select! {
            received = receiving => received,
            _ = async { sending.await; tokio::time::sleep(wait).await } => None,
        }
    }

    #[tokio::test]
    async fn only_trusted_nodes_are_let_in() {
        let none = Trust::everybody();
        let a = trust("a", false);
        let b = trust("b", false);
        let a_or_none = trust("a", true);
        for (ours, theirs, received) in [
            (&none, &none, Some(false)),
            (&a, &a, Some(true)),
            (&a, &b, None),
            (&a, &none, None),
            (&none, &a, None),
            (&a_or_none, &none, Some(false)),
            (&none, &a_or_none, Some(false)),
            (&a_or_none, &a_or_none, Some(true)),
            (&a_or_none, &b, None),
        ] {
            let wait = if received.is_some() { Duration::from_secs(60) } else { Duration::from_millis(50) };
            assert_eq!(reaches(ours, theirs, wait).await, received, "{ours:?} and {theirs:?}");
        }
        assert!(a.failures.contains([127, 0, 0, 1].into(), AuthFailure::DifferentSecret));
        assert!(a.failures.contains([127, 0, 0, 1].into(), AuthFailure::NoSecret));
    }

    #[tokio::test]
    async fn only_the_answer_of_a_peer_is_blamed_on_its_secret() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let logged = |trust: &Trust| {
            let all = [AuthFailure::NoSecret, AuthFailure::DifferentSecret];
            all.into_iter().find(|why| trust.failures.contains(address.ip(), *why))
        };
        // A node without a secret answers with the settings of HTTP/2.
        for (answer, expected) in [(&[][..], None), (&[0, 0, 0, 4, 0, 0, 0, 0, 0], Some(AuthFailure::NoSecret))] {
            let ours = trust("a", false);
            let to = address.to_string();
            let peer = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.read_u8().await.unwrap();
                stream.write_all(answer).await.unwrap();
                // Dropping a socket with unread input resets the connection.
                Some(stream).filter(|_| !answer.is_empty())
            };
            let (dialed, _open) = tokio::join!(crate::dial(&to, &ours), peer);
            assert_eq!(dialed.unwrap_err().to_string().contains("secret"), expected.is_some());
            assert_eq!(logged(&ours), expected);
        }

        let ours = trust("a", false);
        TcpStream::connect(address).await.unwrap().write_all(&[TLS]).await.unwrap();
        let (stream, from) = listener.accept().await.unwrap();
        assert!(authenticate(stream, from, &ours.keys().unwrap(), &ours).await.is_none());
        assert_eq!(logged(&ours), None);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_do_not_lock_out_nodes() {
        // The paused clock stands still while a blocking task runs, so no idle connection times out.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_secs(60)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ours = trust("a", false);
        let address = listener.local_addr().unwrap().to_string();
        let mut connections = connections(listener, ours.clone());
        let mut idle = Vec::new();
        for _ in 0..MAX_HANDSHAKES + 10 {
            idle.push(TcpStream::connect(&address).await.unwrap());
        }
        let _node = timeout(HANDSHAKE_TIMEOUT / 2, crate::dial(&address, &ours)).await.unwrap().unwrap();
        assert!(matches!(connections.next().await, Some(Ok(Stream::Sealed(_)))));
    }

    #[tokio::test]
    async fn accepted_connections_use_tcp_nodelay_and_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut connections = connections(listener, Trust::everybody());
        let _caller = TcpStream::connect(address).await.unwrap();
        let Stream::Plain(stream) = connections.next().await.unwrap().unwrap() else { panic!("it is sealed") };
        assert!(stream.nodelay().unwrap());
        assert!(sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&stream).unwrap(), KEEPALIVE);
        drop(connections);
        // The port is free once the server has ended.
        let free = async {
            while TcpListener::bind(address).await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(60), free).await.unwrap();
    }
}
