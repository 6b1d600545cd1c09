//! The frames that wait to be written to one client.

use std::io;

use tokio::io::{AsyncWrite, AsyncWriteExt};
use warren_amqp::{Arguments, OutBuffer};

/// A connection's output buffer, with the negotiated parameters that affect encoding.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) frames: OutBuffer,
    /// The maximum frame size in bytes, including overhead.
    pub(crate) frame_max: u32,
    /// Whether the client accepts `basic.cancel` from the broker.
    pub(crate) notifies_cancel: bool,
}

impl Output {
    pub(crate) fn send(&mut self, channel: u16, method: &impl Arguments) {
        self.frames.arguments(channel, method);
    }

    /// Writes as much as the socket accepts, and returns the number of bytes. Cancel safe.
    pub(crate) async fn write(&mut self, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<usize> {
        match writer.write_buf(&mut self.frames).await? {
            0 => Err(io::ErrorKind::WriteZero.into()),
            bytes => Ok(bytes),
        }
    }

    /// Frees the buffer if it is empty.
    pub(crate) fn shrink(&mut self) {
        if self.frames.is_empty() {
            self.frames = OutBuffer::new();
        }
    }
}
