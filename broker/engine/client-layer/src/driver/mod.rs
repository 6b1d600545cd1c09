//! The connection driver, which does the socket I/O of every protocol.
//!
//! A protocol decodes from and encodes into its own [`Buffers`]. The [`Driver`] moves their bytes in three phases:
//!
//! 1. During the handshake, the protocol calls [`Driver::exchange`] whenever it needs more input.
//! 2. The open connection is a [`StateMachine`], which [`serve`] runs in *turns*. A turn waits for one [`Input`], passes it
//!    to the machine, lets the machine advance, and sends one batch of requests to the shards.
//! 3. The machine's `finish` adds the last frames to the output, and calls [`Driver::close`].
//!
//! The driver is generic over the machine, so each protocol's loop is compiled in its own crate without dynamic calls.

mod backlog;
mod heartbeat;
pub(crate) mod login;
mod machine;
mod turns;

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tracing::{debug, warn};

use crate::connection::Connection;
use crate::intake::{InputPools, Intake};
use crate::net::Socket;
use backlog::{Backlog, FREE_BYTES};
pub use heartbeat::HeartbeatIntervals;
use login::{LoginMemory, LoginPools};
pub use machine::{Input, Priority, StateMachine};
pub use turns::serve;

/// The maximum number of slices in one vectored write.
const MAX_SLICES: usize = 256;

/// The input and output buffers of a protocol's codec.
pub trait Buffers: Send {
    /// The buffer to read into. Its spare capacity limits the size of the read.
    fn input(&mut self) -> &mut BytesMut;

    /// The same buffer without added capacity. When memory is scarce, the driver sizes it, and may replace it with a copy.
    fn unread(&mut self) -> &mut BytesMut;

    /// The bytes that wait to be written. Over WebSocket, each of its chunks becomes one message.
    fn output(&mut self) -> &mut impl Buf;

    /// Frees the memory of the output buffer, which is empty.
    fn shrink_output(&mut self);

    /// Whether the client depends on the boundaries of the output's chunks.
    fn keeps_chunks(&self) -> bool {
        false
    }

    /// Called when a read finds no input. A protocol with many quiet clients can free its input buffer here.
    fn on_no_input(&mut self) {}
}

/// Why a client can no longer be reached.
#[derive(Debug, thiserror::Error)]
pub enum Lost {
    /// The input has ended.
    #[error("client unexpectedly closed TCP connection")]
    Closed,
    /// A read has failed.
    #[error(transparent)]
    Read(io::Error),
    /// A write has failed. If the connection continues, the driver discards its output.
    #[error(transparent)]
    Write(io::Error),
    /// The client has disconnected while it was blocked. Its remaining input is not read, so that short connections
    /// cannot bypass an alarm.
    #[error("client disconnected while an alarm or a quota blocked it; its unread publishes are discarded")]
    WhileBlocked,
    /// The client has been silent for two heartbeat intervals.
    #[error("missed heartbeats from client")]
    MissedHeartbeats,
    /// The client does not accept its output, and the node cannot keep it.
    #[error("the client's output fits neither in memory nor on disk")]
    OutputOverflow,
    /// The client holds memory that other publishers wait for; see [`crate::intake`].
    #[error("client stalled with an unfinished publish while other publishers waited for its memory")]
    StalledPublish,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteState {
    Flushed,
    /// TLS and WebSocket may hold back bytes that they have accepted.
    Unflushed,
    Failed,
}

/// The owner of a client's socket. Dropping it closes the socket without waiting for the client.
pub struct Driver {
    socket: Socket,
    write_state: WriteState,
    /// The largest size of the protocol's output buffer since it was freed, in bytes.
    peak_output: usize,
    backlog: Option<Box<Backlog>>,
    /// The memory for the input of the handshake.
    login: Option<Box<LoginMemory>>,
}

impl Driver {
    /// Takes over a socket whose TLS and WebSocket handshakes are complete.
    pub fn new(socket: impl Into<Socket>) -> Self {
        Self { socket: socket.into(), write_state: WriteState::Flushed, peak_output: 0, backlog: None, login: None }
    }

    /// Makes a handshake with large frames wait for room in these pools.
    pub(crate) fn with_login_pools(self, pools: &LoginPools) -> Self {
        Self { login: Some(Box::new(LoginMemory::new(pools))), ..self }
    }

    /// Reads just enough to decide whether the input begins with one of these protocol headers, without consuming it.
    ///
    /// # Errors
    /// The read fails, or the input ends first.
    pub async fn begins_with(self, headers: &[&[u8; 8]]) -> Result<(Self, bool), Lost> {
        let (socket, matches) = self.socket.begins_with(headers).await.map_err(Lost::Read)?;
        Ok((Self { socket, ..self }, matches))
    }

    /// Writes and flushes all output. Cancel safe.
    ///
    /// # Errors
    /// A write fails.
    pub async fn flush(&mut self, buffers: &mut impl Buffers) -> Result<(), Lost> {
        while poll_fn(|cx| self.poll_write(cx, buffers.output())).await? > 0 {}
        Ok(())
    }

    /// Writes and flushes all output, and then waits for more input. Cancel safe.
    ///
    /// # Errors
    /// A write or the read fails, or the input has ended.
    pub async fn exchange(&mut self, buffers: &mut impl Buffers) -> Result<(), Lost> {
        self.flush(buffers).await?;
        let max_bytes = match &mut self.login {
            Some(login) => login.admit(buffers.unread().len()).await,
            None => usize::MAX,
        };
        poll_fn(|cx| self.poll_read(cx, buffers, max_bytes)).await.map(drop)
    }

    /// Writes the remaining output, ends it, and discards input until the client closes the socket, all within `timeout`.
    /// Closing a socket with unread input resets it, which can discard the last frames before the client reads them.
    pub async fn close(self, buffers: &mut impl Buffers, timeout: Duration) {
        self.close_after(buffers, timeout, |_| true).await;
    }

    /// Like [`Driver::close`], but the output stays open until `is_acknowledged` finds the client's reply in the input.
    pub async fn close_after<B: Buffers>(
        mut self,
        buffers: &mut B,
        timeout: Duration,
        mut is_acknowledged: impl FnMut(&mut B) -> bool,
    ) {
        let steps = async {
            while !is_acknowledged(buffers) {
                match self.exchange(buffers).await {
                    Err(Lost::Closed) => break,
                    result => result?,
                }
            }
            self.flush(buffers).await?;
            self.socket.writer.shutdown().await.map_err(Lost::Write)?;
            tokio::io::copy(&mut self.socket.reader, &mut tokio::io::sink()).await.map_err(Lost::Read)
        };
        match tokio::time::timeout(timeout, steps).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => debug!(%error, "closed by the client"),
            Err(_) => debug!("the client did not close in time"),
        }
    }

    /// Reads as much as the node's memory allows, and returns the number of bytes.
    #[inline]
    fn poll_admitted(
        &mut self,
        cx: &mut Context<'_>,
        buffers: &mut impl Buffers,
        intake: &mut Intake,
        pools: &InputPools,
    ) -> Poll<Result<usize, Lost>> {
        let Some(admitted) = intake.admit(cx, pools) else { return Poll::Pending };
        let read = if admitted.is_frugal {
            self.poll_read_frugally(cx, buffers.unread(), admitted.max_bytes)
        } else {
            self.poll_read(cx, buffers, admitted.max_bytes)
        };
        let bytes = if let Poll::Ready(Ok(bytes)) = read { bytes } else { 0 };
        intake.on_read(bytes, buffers.unread().capacity());
        read
    }

    /// Reads once into a buffer that its codec has sized.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffers: &mut impl Buffers,
        max_bytes: usize,
    ) -> Poll<Result<usize, Lost>> {
        let read = self.poll_read_into(cx, buffers.input(), max_bytes);
        if read.is_pending() {
            buffers.on_no_input();
        }
        read
    }

    /// Reads once, and leaves a quiet connection without a buffer.
    fn poll_read_frugally(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut BytesMut,
        max_bytes: usize,
    ) -> Poll<Result<usize, Lost>> {
        if buffer.capacity() == buffer.len() {
            buffer.reserve(max_bytes);
        }
        let read = self.poll_read_into(cx, buffer, max_bytes);
        if read.is_pending() && buffer.is_empty() {
            *buffer = BytesMut::new();
        }
        read
    }

    #[inline]
    fn poll_read_into(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut BytesMut,
        max_bytes: usize,
    ) -> Poll<Result<usize, Lost>> {
        let read = pin!(self.socket.reader.read_buf(&mut buffer.limit(max_bytes))).poll(cx);
        read.map(|read| match read {
            Ok(0) => Err(Lost::Closed),
            read => read.map_err(Lost::Read),
        })
    }

    #[inline]
    fn spooled_bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.spooled_bytes())
    }

    /// Accounts for the output, or moves it to the spool. After an error, all output is discarded.
    #[inline]
    fn limit_output(
        &mut self,
        cx: &mut Context<'_>,
        connection: &mut Connection,
        buffers: &mut impl Buffers,
    ) -> Result<(), Lost> {
        let is_small = self.peak_output <= FREE_BYTES && self.backlog.is_none() && !buffers.output().has_remaining();
        if is_small && !connection.context.has_overflowed {
            Ok(())
        } else {
            self.limit_backlog(cx, connection, buffers)
        }
    }

    #[inline(never)]
    fn limit_backlog(
        &mut self,
        cx: &mut Context<'_>,
        connection: &mut Connection,
        buffers: &mut impl Buffers,
    ) -> Result<(), Lost> {
        let sent = connection.bytes_sent();
        let context = &mut connection.context;
        let backlog =
            self.backlog.get_or_insert_with(|| Box::new(Backlog::new(&context.settings().spool, buffers, sent)));
        let result = match std::mem::take(&mut context.has_overflowed) {
            true => Err(Lost::OutputOverflow),
            false => backlog.limit(cx, buffers, &mut self.peak_output, sent),
        };
        self.backlog.take_if(|backlog| backlog.is_unused());
        if let Err(reason) = &result {
            warn!(%reason, "closing the connection of a slow client; its unacknowledged messages are requeued");
            self.write_state = WriteState::Failed;
            self.discard_output(buffers);
        }
        connection.spooled = self.spooled_bytes();
        result
    }

    #[cold]
    fn discard_output(&mut self, buffers: &mut impl Buffers) {
        let output = buffers.output();
        output.advance(output.remaining());
        buffers.shrink_output();
        self.peak_output = 0;
        self.backlog = None;
    }

    /// Writes once, and returns the number of bytes. If `output` is empty, it flushes instead and returns 0.
    #[inline]
    fn poll_write(&mut self, cx: &mut Context<'_>, output: &mut impl Buf) -> Poll<Result<usize, Lost>> {
        let backlog = self.backlog.as_mut().filter(|backlog| backlog.spooled_bytes() > 0);
        let result = match (self.write_state, backlog) {
            (WriteState::Failed, _) => return Poll::Ready(Ok(0)),
            (_, Some(backlog)) => ready!(backlog.poll_write(cx, Pin::new(&mut *self.socket.writer))),
            _ if output.has_remaining() => {
                let written = match output.chunk() {
                    // `send` takes a shorter path through the kernel than `writev`.
                    all if all.len() == output.remaining() => Pin::new(&mut self.socket.writer).poll_write(cx, all),
                    _ => self.poll_write_vectored(cx, output),
                };
                match ready!(written) {
                    Ok(0) => Err(io::ErrorKind::WriteZero.into()),
                    written => written.inspect(|bytes| output.advance(*bytes)),
                }
            }
            (WriteState::Unflushed, None) => ready!(Pin::new(&mut self.socket.writer).poll_flush(cx)).map(|()| 0),
            (WriteState::Flushed, None) => return Poll::Ready(Ok(0)),
        };
        self.write_state = match result {
            Ok(0) => WriteState::Flushed,
            Ok(_) => WriteState::Unflushed,
            Err(_) => WriteState::Failed,
        };
        Poll::Ready(result.map_err(Lost::Write))
    }

    /// Not inlined, because the slices take a page of the stack.
    #[inline(never)]
    fn poll_write_vectored(&mut self, cx: &mut Context<'_>, output: &dyn Buf) -> Poll<io::Result<usize>> {
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let count = output.chunks_vectored(&mut slices);
        Pin::new(&mut self.socket.writer).poll_write_vectored(cx, &slices[..count])
    }
}
