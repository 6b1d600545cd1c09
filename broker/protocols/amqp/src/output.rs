//! The frames that wait to be written to one client.

use warren_amqp::{Arguments, OutBuffer};

/// A connection's output buffer, with the negotiated parameters that affect encoding.
#[derive(Debug, Default)]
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

    /// Frees the buffer if it is empty.
    pub(crate) fn shrink(&mut self) {
        if self.frames.is_empty() {
            self.frames = OutBuffer::new();
        }
    }
}
