//! Accepts clients on the configured addresses, starts a task for each connection, and closes them
//! properly when the node stops.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};
use warren_broker::refused;

use crate::connection::{AmqpServer, Caller, Settings};
use crate::proxied::{self, ProxyError};
use crate::tls;

/// TCP keep-alive: after this time of silence, a client's machine is probed four times within the same time again.
const KEEP_ALIVE: Duration = Duration::from_secs(60);
/// The pause after a failed accept, for example if too many files are open.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);
/// How many clients may wait to be accepted, if the system allows as many. Others get no answer and
/// try again after a second or more. This matters after a failover, when all clients connect at
/// once.
const BACKLOG: u32 = 4096;

/// The listening sockets, before they accept clients.
#[derive(Debug)]
pub struct Listener {
    plain: TcpListener,
    address: SocketAddr,
    secured: Option<(TcpListener, Arc<tls::Server>)>,
}

impl Listener {
    /// Listens on the plain address and, if given, on the one for TLS. Port 0 chooses a free port.
    ///
    /// # Errors
    /// An address cannot be listened on; the error says which.
    pub fn bind(plain: SocketAddr, secured: Option<(SocketAddr, tls::Server)>) -> io::Result<Self> {
        let plain = bind(plain)?;
        let address = plain.local_addr()?;
        let secured = match secured {
            Some((address, tls)) => Some((bind(address)?, Arc::new(tls))),
            None => None,
        };
        Ok(Self { plain, address, secured })
    }

    /// The address for clients without TLS.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves clients until `stop`, then closes their connections (320) and
    /// returns when the last is closed.
    pub async fn run(self, server: Arc<AmqpServer>, stop: CancellationToken) {
        let connections = TaskTracker::new();
        info!(address = %self.address, "listening for AMQP connections");
        let plain = accept(self.plain, None, Arc::clone(&server), connections.clone(), stop.clone());
        let secured = async {
            let Some((socket, tls)) = self.secured else { return };
            match socket.local_addr() {
                Ok(address) => info!(%address, "listening for AMQP connections with TLS"),
                Err(error) => warn!(%error, "the TLS listener has no address"),
            }
            let accepting = accept(socket, Some(Arc::clone(&tls)), server, connections.clone(), stop);
            tokio::select! {
                () = accepting => {}
                () = tls.follow() => {}
            }
        };
        tokio::join!(plain, secured);
        connections.close();
        connections.wait().await;
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        // This allows the port to be used again right after another process has ended.
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    listen().map_err(|error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}")))
}

async fn accept(
    socket: TcpListener,
    tls: Option<Arc<tls::Server>>,
    server: Arc<AmqpServer>,
    connections: TaskTracker,
    stop: CancellationToken,
) {
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            () = stop.cancelled() => return,
        };
        match accepted {
            Ok((_, peer)) if server.open_sockets() >= server.settings.max_sockets() => {
                refused::log(None, peer.ip().to_canonical(), "too many pending handshakes");
            }
            Ok((stream, peer)) => {
                // Counted here, because the next client may be accepted before the task runs.
                let (server, open, stop) = (Arc::clone(&server), server.open_socket(), stop.clone());
                let tls = tls.clone();
                connections.spawn(async move {
                    match tls {
                        None => serve(stream, peer, server, stop).await,
                        // Boxed, or plain connections would have room for TLS, too.
                        Some(tls) => Box::pin(serve_secured(stream, peer, tls, server, stop)).await,
                    }
                    drop(open);
                });
            }
            Err(error) => {
                // The error may concern one client, or the whole process if too many files are open.
                warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_AGAIN).await;
            }
        }
    }
}

async fn serve(mut stream: TcpStream, peer: SocketAddr, server: Arc<AmqpServer>, stop: CancellationToken) {
    prepare(&stream);
    let Some(peer) = whom(&mut stream, peer, &server.settings, &stop).await else { return };
    // There is no address if the client is already gone.
    let Ok(local) = stream.local_addr() else { return };
    let (reader, writer) = stream.into_split();
    Arc::clone(&server).serve(reader, writer, Caller::plain(peer, local), stop).await;
}

async fn serve_secured(
    mut stream: TcpStream,
    peer: SocketAddr,
    tls: Arc<tls::Server>,
    server: Arc<AmqpServer>,
    stop: CancellationToken,
) {
    prepare(&stream);
    let Some(peer) = whom(&mut stream, peer, &server.settings, &stop).await else { return };
    let Ok(local) = stream.local_addr() else { return };
    let secured = tokio::select! {
        secured = tokio::time::timeout(server.settings.handshake_timeout, tls.accept(stream)) => secured,
        () = stop.cancelled() => return,
    };
    match secured {
        Ok(Ok(tls::Secured { stream, certified, encryption })) => {
            let (reader, writer) = stream.into_split();
            let caller = Caller { address: peer, local, tls: Some(encryption), certified };
            Arc::clone(&server).serve(reader, writer, caller, stop).await;
        }
        Ok(Err(error)) => warn!(%peer, %error, "TLS handshake failed"),
        Err(_) => debug!(%peer, "the TLS handshake timed out"),
    }
}

/// The client's address. Behind a proxy it is the one that the proxy reports. `None` means that the
/// connection has to be closed.
async fn whom(
    stream: &mut TcpStream,
    peer: SocketAddr,
    settings: &Settings,
    stop: &CancellationToken,
) -> Option<SocketAddr> {
    if !settings.proxy_protocol {
        return Some(peer);
    }
    let said = tokio::select! {
        said = tokio::time::timeout(settings.handshake_timeout, proxied::client(stream)) => said,
        () = stop.cancelled() => return None,
    };
    match said {
        Ok(Ok(client)) => return Some(client.unwrap_or(peer)),
        Ok(Err(ProxyError::Silent)) => debug!(%peer, "connection closed without sending data"),
        Ok(Err(error)) => warn!(%peer, %error, "closed"),
        Err(_) => warn!(%peer, "closed: timed out waiting for the PROXY protocol header"),
    }
    None
}

/// Sends answers without delay, and turns on keep-alive. So a client whose machine is gone is
/// noticed even if it wanted no heartbeats or is not being read.
fn prepare(stream: &TcpStream) {
    send_at_once(stream);
    let probes = sockopt::set_socket_keepalive(stream, true)
        .and_then(|()| sockopt::set_tcp_keepidle(stream, KEEP_ALIVE))
        .and_then(|()| sockopt::set_tcp_keepintvl(stream, KEEP_ALIVE / 4))
        .and_then(|()| sockopt::set_tcp_keepcnt(stream, 4));
    if let Err(error) = probes {
        debug!(%error, "cannot enable TCP keepalive");
    }
}

/// Sends answers at once, instead of waiting for more octets to fill a packet.
fn send_at_once(stream: &TcpStream) {
    if let Err(error) = stream.set_nodelay(true) {
        debug!(%error, "cannot set TCP_NODELAY");
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    async fn whom_behind_a_proxy(said: &[u8], proxy_protocol: bool) -> (Option<SocketAddr>, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut proxy = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, peer) = listener.accept().await.unwrap();
        proxy.write_all(said).await.unwrap();
        let settings = Settings { proxy_protocol, handshake_timeout: Duration::from_millis(50), ..Settings::default() };
        (whom(&mut stream, peer, &settings, &CancellationToken::new()).await, peer)
    }

    #[tokio::test]
    async fn a_client_behind_a_proxy_has_its_own_address() {
        let header = b"PROXY TCP4 203.0.113.7 10.0.0.1 4711 5672\r\n";
        assert_eq!(whom_behind_a_proxy(header, true).await.0, "203.0.113.7:4711".parse().ok());
        let (found, peer) = whom_behind_a_proxy(header, false).await;
        assert_eq!(found, Some(peer), "without the option a header is not believed");
        let (found, peer) = whom_behind_a_proxy(b"PROXY UNKNOWN\r\n", true).await;
        assert_eq!(found, Some(peer));
    }

    #[tokio::test]
    async fn who_sends_no_header_is_not_served_and_not_waited_for() {
        assert_eq!(whom_behind_a_proxy(b"AMQP\x00\x00\x09\x01........", true).await.0, None);
        assert_eq!(whom_behind_a_proxy(b"PRO", true).await.0, None);
    }
}
