//! The listener of the control port. It accepts only callers that have proved their knowledge of the cluster secret.
//! Before any HTTP, it sends them the node's name and a line break, because the nodes of a host share a range of ports.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected as _;
use warren_trust::{Stream, Trust};

use crate::listener::{Caller, Connection};

/// The connection limit. It is independent of the socket's, so that remote callers cannot lock the local operator out.
const MAX_CONNECTIONS: usize = 32;

pub(super) struct RemoteOperators {
    address: SocketAddr,
    greeting: String,
    connections: ReceiverStream<io::Result<Stream>>,
    permits: Arc<Semaphore>,
}

impl RemoteOperators {
    pub(super) fn new(listener: TcpListener, trust: Trust, node: &str) -> io::Result<Self> {
        Ok(Self {
            address: listener.local_addr()?,
            greeting: format!("{node}\n"),
            connections: warren_trust::connections(listener, trust),
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
        })
    }
}

impl Listener for RemoteOperators {
    type Io = Connection;
    type Addr = Caller;

    async fn accept(&mut self) -> (Connection, Caller) {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.permits).acquire_owned().await.ok();
        while let Some(stream) = self.connections.next().await {
            let Ok(mut stream) = stream else { continue };
            // A cluster that is adopting a secret admits peers without it. They must not become operators.
            let Some(peer) = stream.connect_info().filter(|peer| peer.is_trusted) else { continue };
            // A new socket has room for one line, so this does not wait for the caller.
            if stream.write_all(self.greeting.as_bytes()).await.is_ok() && stream.flush().await.is_ok() {
                let caller = Caller { is_encrypted: true, ..Caller::plain(warren_sockets::canonical(peer.address)) };
                return (Connection::sealed(stream, permit), caller);
            }
        }
        std::future::pending().await
    }

    fn local_addr(&self) -> io::Result<Caller> {
        Ok(Caller::plain(self.address))
    }
}

impl Connected<IncomingStream<'_, RemoteOperators>> for Caller {
    fn connect_info(stream: IncomingStream<'_, RemoteOperators>) -> Self {
        *stream.remote_addr()
    }
}
