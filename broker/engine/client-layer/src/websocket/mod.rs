//! WebSocket as a transport: the driver reads and writes a [`Socket`] as it does over TCP.
//!
//! The payloads of a client's messages form one byte stream. In the other direction, each slice of a vectored write
//! becomes one message, so a protocol that wants one frame per message passes one slice per frame. Neither direction is
//! buffered, and backpressure works as it does over TCP.

mod stream;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
pub use warren_websocket::Endpoint;
use warren_websocket::{MAX_REQUEST_SIZE, UpgradeError};

use crate::net::Socket;

/// Why a client did not get a WebSocket connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AcceptError {
    #[error(transparent)]
    Rejected(UpgradeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads the upgrade request and replies to it.
pub(crate) async fn accept(mut socket: Socket, endpoint: &Endpoint) -> Result<Socket, AcceptError> {
    let mut request = Vec::with_capacity(1024);
    let result = loop {
        let room = (MAX_REQUEST_SIZE - request.len()) as u64;
        let read = (&mut socket.reader).take(room).read_buf(&mut request).await?;
        if read == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        // The request is parsed from its start, so parsing after every byte of a long line would take quadratic time.
        let is_worth_parsing = read == request.len() || request[request.len() - read..].contains(&b'\n');
        if (is_worth_parsing || request.len() == MAX_REQUEST_SIZE)
            && let Some(result) = endpoint.accept(&request).transpose()
        {
            break result;
        }
    };
    match result {
        Ok(response) => {
            socket.writer.write_all(response.as_bytes()).await?;
            socket.writer.flush().await?;
            Ok(stream::wrap(socket, endpoint))
        }
        Err(error) => {
            socket.writer.write_all(error.response().as_bytes()).await?;
            socket.writer.shutdown().await?;
            Err(AcceptError::Rejected(error))
        }
    }
}
