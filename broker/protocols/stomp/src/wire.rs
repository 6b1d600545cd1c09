//! A socket with its buffers.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt};
use warren_client_layer::net::Socket;
use warren_stomp::{FrameReader, MAX_HEAD_SIZE, Output};

use crate::Transport;

pub(crate) struct Wire {
    pub(crate) socket: Socket,
    pub(crate) frames: FrameReader,
    pub(crate) out: Output,
}

impl Wire {
    /// Until the client has logged in, a body may be no larger than the headers.
    pub(crate) fn new(socket: Socket, transport: Transport) -> Self {
        let out = if transport == Transport::WebSocket { Output::with_separate_frames() } else { Output::default() };
        Self { socket, frames: FrameReader::new(MAX_HEAD_SIZE), out }
    }

    /// Writes the remaining output and closes the socket.
    pub(crate) async fn shut_down(&mut self, timeout: Duration) {
        let close = async {
            self.socket.writer.write_all_buf(&mut self.out).await?;
            self.socket.writer.shutdown().await?;
            // Closing a socket with unread data resets it, which can discard the last frame before the client reads it.
            tokio::io::copy(&mut self.socket.reader, &mut tokio::io::sink()).await
        };
        // The connection is over in any case.
        let _ = tokio::time::timeout(timeout, close).await;
    }
}

/// Writes as much as the socket accepts, and returns the number of bytes. Cancel safe.
pub(crate) async fn write(writer: &mut (impl AsyncWrite + Unpin), out: &mut Output) -> io::Result<usize> {
    match writer.write_buf(out).await? {
        0 => Err(io::ErrorKind::WriteZero.into()),
        bytes => Ok(bytes),
    }
}
