//! The I/O that clients of all protocols share: turns, in which reading and writing never block each other.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{ClientError, Transport, Uri};

/// The maximum number of reads per turn, so that a fast sender cannot starve writes.
const MAX_READS: usize = 4;

/// One wait for a client's socket.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    only_writes: bool,
    max_read_bytes: usize,
    waited: bool,
}

impl Turn {
    /// Creates a wait. With `only_writes`, nothing is read, for callers that apply backpressure.
    #[must_use]
    pub const fn new(only_writes: bool) -> Self {
        Self { only_writes, max_read_bytes: usize::MAX, waited: false }
    }

    /// Limits the bytes that the turn reads.
    #[must_use]
    pub fn reading_at_most(self, bytes: usize) -> Self {
        Self { max_read_bytes: bytes.max(1), ..self }
    }
}

/// A client of any protocol, as the loop that drives it sees it.
pub trait Connection: Send {
    /// The client's socket.
    fn socket(&mut self) -> &mut Socket;

    /// The number of bytes that wait to be written.
    fn unsent(&self) -> usize;

    /// Frees the unused part of the read buffer.
    fn shrink(&mut self) {}

    /// Writes and reads what is possible. Ready when data was read, or a blocked write made progress.
    ///
    /// # Errors
    /// The network has failed.
    fn poll_turn(&mut self, turn: &mut Turn, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>>;

    /// Sends a heartbeat if one is due. Call it at least twice per heartbeat interval.
    ///
    /// # Errors
    /// Nothing was received for two intervals.
    fn keep_alive(&mut self) -> Result<(), ClientError>;
}

/// Waits until data was read, a blocked write made progress, or `wake` completes.
///
/// # Errors
/// The network has failed.
pub async fn turn<C: Connection + ?Sized>(client: &mut C, wake: impl Future<Output = ()>) -> Result<(), ClientError> {
    let mut turn = Turn::new(false);
    tokio::select! {
        biased;
        moved = poll_fn(|cx| client.poll_turn(&mut turn, cx)) => moved,
        () = wake => Ok(()),
    }
}

/// Writes as much as the socket accepts without blocking. Such a write does not end a turn, so a caller with more to
/// send than it buffers calls this between turns.
///
/// # Errors
/// The network has failed.
pub async fn write_some<C: Connection + ?Sized>(client: &mut C) -> Result<(), ClientError> {
    poll_fn(|cx| match client.poll_turn(&mut Turn::new(true), cx) {
        Poll::Pending => Poll::Ready(Ok(())),
        ready => ready,
    })
    .await
}

/// Runs turns until `take` finds a reply in the client's input.
///
/// # Errors
/// The network or `take` has failed, or the timeout has expired.
pub async fn reply<C: Connection + ?Sized, T>(
    client: &mut C,
    timeout: Duration,
    mut take: impl FnMut(&mut C) -> Result<Option<T>, ClientError>,
) -> Result<T, ClientError> {
    let wait = async {
        loop {
            if let Some(reply) = take(client)? {
                return Ok(reply);
            }
            turn(client, std::future::pending()).await?;
        }
    };
    let replied = tokio::time::timeout(timeout, wait).await;
    replied.unwrap_or_else(|_| Err(client.socket().late("answer", timeout)))
}

/// A transport to a broker, with the times of its last activity.
#[derive(Debug)]
pub struct Socket {
    uri: Uri,
    transport: Transport,
    last_read: Instant,
    last_write: Instant,
}

impl Socket {
    /// Connects over the network.
    ///
    /// # Errors
    /// The connection or its TLS handshake has failed or timed out.
    pub async fn connect(uri: &Uri, timeout: Duration) -> Result<Self, ClientError> {
        match tokio::time::timeout(timeout, Transport::connect(uri)).await {
            Ok(Ok(transport)) => Ok(Self::new(transport, uri)),
            Ok(Err(error)) => Err(ClientError::Io { uri: uri.clone().into(), error }),
            Err(_) => Err(ClientError::Late { uri: uri.clone().into(), what: "connection", silence: timeout }),
        }
    }

    /// Wraps an established transport.
    #[must_use]
    pub fn new(transport: Transport, uri: &Uri) -> Self {
        let now = Instant::now();
        Self { uri: uri.clone(), transport, last_read: now, last_write: now }
    }

    /// The broker's URI.
    #[must_use]
    pub const fn uri(&self) -> &Uri {
        &self.uri
    }

    /// The error of this connection for a cause that a protocol other than AMQP 0-9-1 defines.
    pub fn failed(&self, cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> ClientError {
        ClientError::Io { uri: self.uri.clone().into(), error: io::Error::other(cause) }
    }

    fn late(&self, what: &'static str, silence: Duration) -> ClientError {
        ClientError::Late { uri: self.uri.clone().into(), what, silence }
    }

    /// The time since the last write.
    #[must_use]
    pub fn idle(&self) -> Duration {
        self.last_write.elapsed()
    }

    /// Checks the broker's heartbeats, unless their interval is zero.
    ///
    /// # Errors
    /// Nothing was received for two intervals.
    pub fn check_heartbeat(&self, interval: Duration) -> Result<(), ClientError> {
        match (!interval.is_zero()).then(|| self.last_read.elapsed()) {
            Some(silence) if silence > 2 * interval => Err(self.late("heartbeat", silence)),
            _ => Ok(()),
        }
    }

    /// Resets the heartbeat timeout. Call it while reading is paused, since silence means nothing then.
    pub fn reset_heartbeat_timeout(&mut self) {
        self.last_read = Instant::now();
    }

    /// An alias of [`Self::reset_heartbeat_timeout`].
    #[deprecated(note = "use `reset_heartbeat_timeout`")]
    pub fn pass_over_silence(&mut self) {
        self.reset_heartbeat_timeout();
    }

    /// Implements [`Connection::poll_turn`]. `buffer` returns the reader's buffer with space for a read.
    ///
    /// # Errors
    /// The network has failed.
    pub fn poll_turn<R>(
        &mut self,
        turn: &mut Turn,
        cx: &mut Context<'_>,
        out: &mut impl Buf,
        (reader, buffer): (&mut R, fn(&mut R) -> &mut BytesMut),
    ) -> Poll<Result<(), ClientError>> {
        let exchanged = self.write_now(cx, out).and_then(|wrote| {
            let read = !turn.only_writes && self.read_now(cx, reader, buffer, turn.max_read_bytes)?;
            // Only a write that had been blocked ends the turn, because it frees space that the caller waits for.
            Ok(std::mem::replace(&mut turn.waited, true) && wrote || read)
        });
        match exchanged {
            Ok(true) => Poll::Ready(Ok(())),
            Ok(false) => Poll::Pending,
            Err(error) => Poll::Ready(Err(ClientError::Io { uri: self.uri.clone().into(), error })),
        }
    }

    /// True if anything was written.
    fn write_now(&mut self, cx: &mut Context<'_>, out: &mut impl Buf) -> io::Result<bool> {
        let mut any = false;
        while out.has_remaining() {
            let mut slices = [IoSlice::new(&[]); 64];
            let count = out.chunks_vectored(&mut slices);
            let write = pin!(self.transport.write_vectored(slices.get(..count).unwrap_or_default()));
            match write.poll(cx) {
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(written)) => out.advance(written),
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => break,
            }
            any = true;
        }
        if any {
            self.last_write = Instant::now();
        }
        // TLS buffers records until it is flushed.
        if let Poll::Ready(Err(error)) = pin!(self.transport.flush()).poll(cx) {
            return Err(error);
        }
        Ok(any)
    }

    /// True if anything was read.
    fn read_now<R>(
        &mut self,
        cx: &mut Context<'_>,
        reader: &mut R,
        buffer: fn(&mut R) -> &mut BytesMut,
        mut max_bytes: usize,
    ) -> io::Result<bool> {
        let mut any = false;
        for _ in 0..MAX_READS {
            let mut space = buffer(reader).limit(max_bytes);
            let read = pin!(self.transport.read_buf(&mut space));
            match read.poll(cx) {
                // Data received before the end of the stream is handled first: it may contain the reply.
                Poll::Ready(Ok(0)) if any => break,
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Poll::Ready(Ok(bytes)) => {
                    any = true;
                    max_bytes -= bytes;
                    if max_bytes == 0 {
                        break;
                    }
                }
                Poll::Ready(Err(_)) if any => break,
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => break,
            }
        }
        if any {
            self.last_read = Instant::now();
        }
        Ok(any)
    }
}
