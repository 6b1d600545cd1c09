//! A connection's buffers, and its last frames.

use std::time::Duration;

use bytes::{Buf, BytesMut};
use warren_client_layer::driver::{Buffers, Driver};
use warren_stream::{Command, FrameReader, Output};

use crate::fault::End;

pub(crate) struct Wire {
    pub(crate) frames: FrameReader,
    pub(crate) out: Output,
    /// The size of the last command, in bytes.
    pub(crate) last_frame_size: usize,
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

    fn output(&mut self) -> &mut impl Buf {
        self.out.buffer()
    }
}

impl Wire {
    pub(crate) fn new(frame_max: u32) -> Self {
        Self { frames: FrameReader::new(frame_max), out: Output::default(), last_frame_size: 0 }
    }

    /// The next command that has been read completely.
    pub(crate) fn next_command(&mut self) -> Result<Option<Command>, End> {
        let Some(frame) = self.frames.next_frame()? else { return Ok(None) };
        self.last_frame_size = frame.len();
        Ok(Some(Command::decode(&frame)?))
    }

    /// Writes the output, with a `Close` frame for a fault, and closes the socket.
    pub(crate) async fn close(&mut self, driver: Driver, end: &End, timeout: Duration) {
        match end {
            End::Lost(_) => {}
            End::Answered | End::Forced(_) => driver.close(self, timeout).await,
            End::Fault(code, reason) => {
                self.out.close(1, *code, reason);
                // Clients answer a `Close`, and report an error if the socket is closed before that.
                driver.close_after(self, timeout, Self::find_close_response).await;
            }
        }
    }

    /// Discards the buffered commands up to the response to `Close`, and returns whether the wait for it is over.
    fn find_close_response(&mut self) -> bool {
        loop {
            match self.next_command() {
                // After a frame that is too large, the frame boundaries are lost.
                Ok(Some(Command::CloseResponse)) | Err(_) => return true,
                Ok(Some(_)) => {}
                Ok(None) => return false,
            }
        }
    }
}
