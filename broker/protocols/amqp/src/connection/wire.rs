//! A connection's buffers, and its last frames.

use std::time::Duration;

use bytes::{Buf, BytesMut};
use warren_amqp::{Frame, FrameReader, Method, Payload, connection};
use warren_client_layer::driver::{Buffers, Driver};

use crate::fault::Fault;
use crate::output::Output;

pub(super) struct Wire {
    pub(super) frames: FrameReader,
    pub(super) out: Output,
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
        &mut self.out.frames
    }
}

impl Wire {
    /// Sends `connection.close`, and closes the socket after the client's reply.
    pub(super) async fn close_with(&mut self, driver: Driver, fault: &Fault, timeout: Duration) {
        self.out.send(0, &fault.connection_close());
        driver.close_after(self, timeout, Self::find_close_ok).await;
    }

    /// Discards the buffered frames up to `connection.close-ok`, and returns whether the wait for it is over.
    fn find_close_ok(&mut self) -> bool {
        loop {
            match self.frames.next_frame() {
                Ok(Some(Frame { channel: 0, payload: Payload::Method(Method::ConnectionCloseOk(_)) })) => return true,
                Ok(Some(Frame { channel: 0, payload: Payload::Method(Method::ConnectionClose(_)) })) => {
                    self.out.send(0, &connection::CloseOk);
                }
                Ok(Some(_)) => {}
                Ok(None) => return false,
                // Frame boundaries are lost after corrupt input.
                Err(_) => return true,
            }
        }
    }
}
