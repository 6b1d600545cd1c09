//! A connection's buffers.

use bytes::{Buf, BytesMut};
use warren_client_layer::driver::Buffers;
use warren_stomp::{FrameReader, MAX_HEAD_SIZE, Output};

use crate::Transport;

pub(crate) struct Wire {
    pub(crate) frames: FrameReader,
    pub(crate) out: Output,
}

impl Wire {
    /// Until the client has logged in, a body may be no larger than the headers.
    pub(crate) fn new(transport: Transport) -> Self {
        let out = if transport == Transport::WebSocket { Output::with_separate_frames() } else { Output::default() };
        Self { frames: FrameReader::new(MAX_HEAD_SIZE), out }
    }
}

impl Buffers for Wire {
    fn input(&mut self) -> &mut BytesMut {
        self.frames.buffer()
    }

    fn unread(&mut self) -> &mut BytesMut {
        self.frames.unread()
    }

    fn shrink_output(&mut self) {
        self.out.shrink();
    }

    fn keeps_chunks(&self) -> bool {
        self.out.has_separate_frames()
    }

    fn output(&mut self) -> &mut impl Buf {
        &mut self.out
    }
}
