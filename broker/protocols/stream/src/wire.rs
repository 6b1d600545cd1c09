//! A socket with its buffers.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use warren_client_layer::net::Socket;
use warren_stream::{Command, FrameReader, Output};

use crate::fault::End;

pub(crate) struct Wire {
    pub(crate) socket: Socket,
    pub(crate) frames: FrameReader,
    pub(crate) out: Output,
}

impl Wire {
    pub(crate) fn new(socket: Socket, frame_max: u32) -> Self {
        Self { socket, frames: FrameReader::new(frame_max), out: Output::default() }
    }

    /// The next command that has been read completely.
    pub(crate) fn buffered_command(&mut self) -> Result<Option<Command>, End> {
        Ok(self.frames.next_frame()?.map(|frame| Command::decode(&frame)).transpose()?)
    }

    /// Writes the output, and waits for the next command.
    pub(crate) async fn next_command(&mut self) -> Result<Command, End> {
        self.flush().await?;
        loop {
            if let Some(command) = self.buffered_command()? {
                return Ok(command);
            }
            if self.socket.reader.read_buf(self.frames.buffer()).await? == 0 {
                return Err(End::disconnected());
            }
        }
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.socket.writer.write_all_buf(self.out.buffer()).await?;
        self.socket.writer.flush().await
    }

    /// Writes the output, with a `Close` frame for a fault, and closes the socket.
    pub(crate) async fn shut_down(&mut self, end: &End, timeout: Duration) {
        match end {
            End::Lost(_) => return,
            End::Fault(code, reason) => self.out.close(1, *code, reason),
            End::Answered | End::Forced(_) => {}
        }
        let close = async {
            self.flush().await?;
            if matches!(end, End::Fault(..)) {
                // Clients answer a `Close`, and report an error if the socket is closed before that. After a frame that
                // is too large, the frame boundaries are lost.
                while self.next_command().await.is_ok_and(|command| command != Command::CloseResponse) {}
            }
            self.socket.writer.shutdown().await?;
            // Closing a socket with unread data resets it, which can discard the last frame before the client reads it.
            tokio::io::copy(&mut self.socket.reader, &mut tokio::io::sink()).await
        };
        // The connection is over in any case.
        let _ = tokio::time::timeout(timeout, close).await;
    }
}
