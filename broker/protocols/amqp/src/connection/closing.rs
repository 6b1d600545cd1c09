//! The last frames of a connection.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tracing::debug;
use warren_amqp::{Frame, Method, OutBuffer, Payload, connection};

use super::Wire;
use crate::fault::Fault;

impl Wire {
    /// Writes the remaining output, sends `connection.close` if there is a fault, and waits until the client has closed
    /// the socket. Closing a socket with unread input could make the client lose the last frames.
    pub(super) async fn shut_down(&mut self, out: &mut OutBuffer, fault: Option<&Fault>, timeout: Duration) {
        if let Some(fault) = fault {
            out.arguments(0, &fault.connection_close());
        }
        let steps = async {
            self.socket.writer.write_all_buf(out).await?;
            self.socket.writer.flush().await?;
            if fault.is_some() {
                self.await_close_ok(out).await?;
            }
            self.socket.writer.shutdown().await?;
            while self.socket.reader.read(&mut [0; 4096]).await? > 0 {}
            io::Result::Ok(())
        };
        match tokio::time::timeout(timeout, steps).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => debug!(%error, "closed by the client"),
            Err(_) => debug!("the client did not close in time"),
        }
    }

    /// Discards frames until the client sends `connection.close-ok` or closes the socket.
    async fn await_close_ok(&mut self, out: &mut OutBuffer) -> io::Result<()> {
        loop {
            match self.frames.next_frame() {
                Ok(Some(Frame { channel: 0, payload: Payload::Method(Method::ConnectionCloseOk(_)) })) => return Ok(()),
                Ok(Some(Frame { channel: 0, payload: Payload::Method(Method::ConnectionClose(_)) })) => {
                    out.arguments(0, &connection::CloseOk);
                    self.socket.writer.write_all_buf(out).await?;
                }
                Ok(Some(_)) => {}
                Ok(None) => {
                    if self.socket.reader.read_buf(self.frames.buffer()).await? == 0 {
                        return Ok(());
                    }
                }
                // Frame boundaries are lost after corrupt input.
                Err(_) => return Ok(()),
            }
        }
    }
}
