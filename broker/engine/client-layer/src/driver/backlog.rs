//! Keeps the output of all connections within the node's memory budget.
//!
//! A task never yields with output that is not accounted for. The output stays in the protocol's buffer if the pool has
//! room, and the client reads it within a [`PERIOD`] or two. Otherwise it moves to the [`Spool`], and is written from there.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;
use tokio::time::Instant;
use warren_broker::storage::spool::{PINNED_BYTES, Spool, Spooled};
use warren_memory::Reservation;

use super::{Buffers, Lost};
use crate::wake::DeadlineTimer;

/// An empty buffer that has never held more bytes than this is not charged.
pub(super) const FREE_BYTES: usize = 64 << 10;
/// Output behind spooled output is collected up to this size, because each part of the file takes a whole block.
const MIN_APPEND: usize = 4 << 10;
/// The spooled bytes that stay loaded while the task waits. Writing them reveals whether the socket has room.
const PROBE_BYTES: usize = 2 << 10;
/// The interval at which the client's progress is checked.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a client may read nothing while its output fits neither the pool nor the disk.
const OVERDRAFT_TIMEOUT: Duration = Duration::from_secs(5);

/// The output of a connection that has more than a little, or whose socket is full.
pub(super) struct Backlog {
    spool: Spool,
    /// The charge for the protocol's buffer.
    charge: Reservation,
    /// Precedes the protocol's buffer. None of the parts is empty.
    spooled: VecDeque<Spooled>,
    spooled_bytes: usize,
    /// The first spooled bytes.
    loaded: Bytes,
    /// See [`Buffers::keeps_chunks`]. Each chunk is then a part of its own.
    keeps_chunks: bool,
    /// Whether the socket has been offered the whole first part, and so knows its length.
    is_announced: bool,
    timer: DeadlineTimer,
    check_at: Instant,
    /// The bytes that had been written at the last check, and that must be written at the next.
    sent: u64,
    due: u64,
    /// The last check that found progress.
    progress_at: Instant,
}

impl Backlog {
    pub(super) fn new(spool: &Spool, buffers: &mut impl Buffers, sent: u64) -> Self {
        let now = Instant::now();
        Self {
            spool: spool.clone(),
            charge: spool.pool().charge(0),
            spooled: VecDeque::new(),
            spooled_bytes: 0,
            loaded: Bytes::new(),
            keeps_chunks: buffers.keeps_chunks(),
            is_announced: false,
            timer: DeadlineTimer::default(),
            check_at: now + PERIOD,
            sent,
            due: sent + buffers.output().remaining() as u64,
            progress_at: now,
        }
    }

    #[inline]
    pub(super) fn spooled_bytes(&self) -> usize {
        self.spooled_bytes
    }

    pub(super) fn is_unused(&self) -> bool {
        self.spooled_bytes == 0 && self.charge.bytes() == 0
    }

    /// Charges the protocol's buffer, which has held up to `peak` bytes, or empties and frees it. `sent` is the number of
    /// bytes that the socket has accepted.
    pub(super) fn limit(
        &mut self,
        cx: &mut Context<'_>,
        buffers: &mut impl Buffers,
        peak: &mut usize,
        sent: u64,
    ) -> Result<(), Lost> {
        if self.loaded.len() > PROBE_BYTES {
            self.loaded = Bytes::copy_from_slice(&self.loaded[..PROBE_BYTES]);
        }
        let buffered = buffers.output().remaining();
        let mut is_stale = false;
        while self.timer.poll(cx, Some(self.check_at)).is_ready() {
            is_stale = buffered == 0 || sent < self.due;
            self.check_progress(sent, buffered)?;
        }
        if self.spooled_bytes > 0 && *peak < MIN_APPEND {
            return Ok(());
        }
        let cost = *peak + if buffered > 0 { PINNED_BYTES } else { 0 };
        self.charge.resize(cost.min(self.charge.bytes()));
        let growth = cost - self.charge.bytes();
        let fits =
            if buffered > 0 { growth == 0 || self.spool.pool().has_room() } else { self.spool.can_spare(growth) };
        if fits && !is_stale {
            self.charge.resize(cost);
            return Ok(());
        }
        self.charge.resize(0);
        if buffered > 0 && self.spool.is_exhausted() {
            return Err(Lost::OutputOverflow);
        }
        self.store(buffers.output());
        buffers.shrink_output();
        *peak = 0;
        Ok(())
    }

    fn check_progress(&mut self, sent: u64, buffered: usize) -> Result<(), Lost> {
        let now = Instant::now();
        if std::mem::replace(&mut self.sent, sent) < sent {
            self.progress_at = now;
        }
        self.check_at = now + PERIOD;
        self.due = sent + (self.spooled_bytes + buffered) as u64;
        let has_stalled = now >= self.progress_at + OVERDRAFT_TIMEOUT;
        if has_stalled && !self.spool.pool().has_room() && self.spooled.iter().any(Spooled::is_overdraft) {
            return Err(Lost::OutputOverflow);
        }
        Ok(())
    }

    fn store(&mut self, output: &mut impl Buf) {
        self.spooled_bytes += output.remaining();
        while output.has_remaining() {
            let length = if self.keeps_chunks { output.chunk().len() } else { output.remaining() };
            self.spooled.push_back(self.spool.store(Buf::take(&mut *output, length)));
        }
    }

    /// Writes spooled bytes once, and returns their number.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        mut socket: Pin<&mut (dyn AsyncWrite + Send + Unpin)>,
    ) -> Poll<io::Result<usize>> {
        let Some(first) = self.spooled.front_mut() else { return Poll::Ready(Ok(0)) };
        if self.keeps_chunks && !self.is_announced {
            // A flushed WebSocket begins its next message with the next write, even if that accepts nothing.
            ready!(socket.as_mut().poll_flush(cx))?;
            self.loaded = first.load();
            self.is_announced = true;
        } else if self.loaded.is_empty() {
            self.loaded = first.peek(1);
        }
        let written = ready!(socket.poll_write(cx, &self.loaded))?;
        self.loaded = match &self.loaded[written..] {
            // A short rest must not keep a large buffer.
            rest if rest.len() <= PROBE_BYTES => Bytes::copy_from_slice(rest),
            _ => self.loaded.slice(written..),
        };
        self.spooled_bytes -= written;
        first.advance(written);
        if first.remaining() == 0 {
            self.spooled.pop_front();
            self.is_announced = false;
        }
        Poll::Ready(if written == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(written) })
    }
}
