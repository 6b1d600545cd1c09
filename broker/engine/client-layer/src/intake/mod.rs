//! Bounds the memory that the input of all clients takes, from its first byte until its confirm.
//!
//! After each turn, a connection charges its [`Load`] to the pool for publishes. While less than half of the pool is
//! used, nothing else happens. Beyond that, the pool is *under pressure*:
//!
//! - Read buffers are no larger than their contents need.
//! - A connection whose unconfirmed publishes exceed the free part of the pool waits for its own confirms.
//! - A message is read beyond the [`ALLOWANCE`] only with *credit*, which is reserved in order of arrival. The credit
//!   does not depend on an announced size, because some protocols have none. The unused part is returned.
//! - Incomplete messages can fill the pool, so one connection at a time may *overdraw* it to complete its messages.
//! - While others wait, a slow client loses its credit, and a stalled client is disconnected.
//! - A connection whose confirms are *overdue* moves to another pool, and is not read until it gets one.

mod pools;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use warren_memory::Reservation;

use crate::wake::DeadlineTimer;
use pools::Grant;
pub use pools::InputPools;

/// A connection may have this many bytes of incomplete input, and as many of unconfirmed publishes, whatever the state
/// of the pool. Acknowledgements, heartbeats and light publishers therefore never wait for other clients.
pub const ALLOWANCE: usize = 32 << 10;

/// While others wait, an incomplete message must grow by an eighth within this time. See [`is_stalled`].
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Confirms are overdue when others have waited for their memory for this long.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// The smallest limit of a read, in bytes.
const MIN_READ: usize = 2 << 10;
/// The memory that tiny messages can take, as a multiple of their size on the wire.
const MAX_EXPANSION: usize = 64;
/// More input than this is not copied in order to free the spare capacity behind it.
const MAX_COMPACTED: usize = 1 << 20;
/// How often a connection that holds memory is checked, with and without pressure.
const PRESSURE_CHECK: Duration = Duration::from_millis(250);
const REGULAR_CHECK: Duration = Duration::from_secs(1);
/// A client that sends fewer bytes between two checks keeps no more than the allowance of its credit.
const MIN_PROGRESS: usize = 128 << 10;

/// Whether a client that holds this many bytes has sent too few during the [`STALL_TIMEOUT`].
#[must_use]
pub fn is_stalled(held: usize, received: usize) -> bool {
    received < held / 8
}

/// The memory that a connection's input takes, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    /// Input that is not decoded yet, and messages that lack frames.
    pub(crate) incomplete: usize,
    /// Complete messages that the protocol has not published yet.
    pub(crate) deferred: usize,
    /// Publishes that wait for their queues.
    pub(crate) unconfirmed: usize,
}

impl Load {
    /// The bytes that are freed without further input.
    fn complete(self) -> usize {
        self.deferred + self.unconfirmed
    }
}

/// The permission for one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Read {
    pub(crate) max_bytes: usize,
    /// Whether the buffer may grow only by `max_bytes`, instead of by what its codec prefers.
    pub(crate) is_frugal: bool,
}

/// One connection's use of the pool for publishes.
#[derive(Default)]
pub(crate) struct Intake {
    load: Load,
    /// The largest capacity of the read buffer since it was replaced. A buffer retains the parts that were split off.
    capacity: usize,
    /// Set while the connection exceeds its allowance.
    holding: Option<Box<Holding>>,
}

struct Holding {
    /// Covers the load and the credit.
    reservation: Reservation,
    /// The bytes that may still be read for large messages.
    credit: usize,
    request: Option<Pin<Box<dyn Future<Output = Grant> + Send>>>,
    overdraft: Option<Overdraft>,
    /// Whether the last attempt to read was denied.
    is_waiting: bool,
    timer: DeadlineTimer,
    check_at: Instant,
    /// The bytes that were read since the last check.
    recent: usize,
    /// The time for which others have waited for this client, and the bytes that it has sent meanwhile.
    watched: Duration,
    progress: usize,
    /// The time for which others have waited since the last confirm.
    unanswered: Duration,
    /// Whether `reservation` is from the pool for overdue connections.
    is_overdue: bool,
}

struct Overdraft {
    _permit: OwnedSemaphorePermit,
    /// The incomplete bytes when the overdraft began.
    incomplete: usize,
}

impl Intake {
    /// Charges the load after a turn. `buffer` is the read buffer, which may be replaced by a smaller one.
    #[inline]
    pub(crate) fn settle(&mut self, pools: &InputPools, load: Load, buffer: &mut BytesMut) {
        if let Some(holding) = &mut self.holding
            && load.unconfirmed < self.load.unconfirmed
        {
            holding.resume(pools);
        }
        self.load = load;
        if self.holding.is_some() || !self.is_light() {
            self.settle_excess(pools, buffer);
        }
    }

    #[inline]
    fn is_light(&self) -> bool {
        self.load.incomplete < ALLOWANCE && self.load.complete() < ALLOWANCE && self.capacity <= ALLOWANCE
    }

    fn settle_excess(&mut self, pools: &InputPools, buffer: &mut BytesMut) {
        let load = self.load;
        let holding = self.holding.get_or_insert_with(|| Holding::new(pools));
        let has_pressure = holding.credit > 0 || pools.has_pressure();
        if load.incomplete < ALLOWANCE {
            holding.credit = 0;
            holding.request = None;
        }
        holding.overdraft.take_if(|overdraft| {
            pools.publishes.has_room() || load.incomplete < overdraft.incomplete && load.complete() < ALLOWANCE
        });
        if has_pressure && holding.credit == 0 {
            self.compact(buffer);
        }
        self.charge();
    }

    fn charge(&mut self) {
        let Some(holding) = &mut self.holding else { return };
        let input = self.capacity.max(self.load.incomplete + holding.credit);
        holding.reservation.resize(input.saturating_sub(ALLOWANCE) + self.load.complete().saturating_sub(ALLOWANCE));
    }

    /// Replaces a large read buffer with a copy of its contents.
    pub(crate) fn compact(&mut self, buffer: &mut BytesMut) {
        if self.capacity > ALLOWANCE.max(buffer.len()) && buffer.len() <= MAX_COMPACTED {
            *buffer = BytesMut::from(&buffer[..]);
            self.capacity = buffer.len();
        }
    }

    /// Decides on the next read. After `None`, a confirm or [`Self::poll_check`] causes the next attempt.
    #[inline]
    pub(crate) fn admit(&mut self, cx: &mut Context<'_>, pools: &InputPools) -> Option<Read> {
        let is_unrestricted = self.holding.as_ref().is_none_or(|it| it.credit == 0 && it.request.is_none());
        let read = if self.holding.as_ref().is_some_and(|it| it.is_overdue) {
            None
        } else if is_unrestricted && !pools.has_pressure() {
            Some(Read { max_bytes: pools.publishes.limit() / (2 * MAX_EXPANSION), is_frugal: false })
        } else {
            self.admit_under_pressure(cx, pools).map(|max_bytes| Read { max_bytes, is_frugal: true })
        };
        if let Some(holding) = &mut self.holding {
            holding.is_waiting = read.is_none();
        }
        read
    }

    /// No read exceeds the allowance, so the input behind the end of a message never needs credit.
    #[cold]
    fn admit_under_pressure(&mut self, cx: &mut Context<'_>, pools: &InputPools) -> Option<usize> {
        let free = pools.publishes.limit().saturating_sub(pools.publishes.used());
        // Publishers whose queue is unavailable leave a part of the pool to the others.
        let is_within_share = self.load.complete() < ALLOWANCE.max(free);
        let incomplete = self.load.incomplete;
        if incomplete < ALLOWANCE {
            let wanted = (free / MAX_EXPANSION).max(incomplete).max(MIN_READ);
            return is_within_share.then_some(wanted.min(ALLOWANCE - incomplete));
        }
        let holding = self.holding.as_mut()?;
        if holding.credit == 0 && holding.request.is_none() && is_within_share {
            if holding.overdraft.is_some() {
                holding.credit = pools.credit();
                self.charge();
            } else {
                holding.request = Some(Box::pin(pools.request(incomplete > ALLOWANCE)));
                self.poll_request(cx, pools);
            }
        }
        Some(self.holding.as_ref()?.credit.min(ALLOWANCE)).filter(|bytes| *bytes > 0)
    }

    /// Returns whether credit has been granted.
    fn poll_request(&mut self, cx: &mut Context<'_>, pools: &InputPools) -> bool {
        let Some(holding) = &mut self.holding else { return false };
        let Some(Poll::Ready(grant)) = holding.request.as_mut().map(|it| it.as_mut().poll(cx)) else { return false };
        holding.request = None;
        holding.credit = pools.credit();
        holding.is_waiting = false;
        // The next check may be imminent.
        holding.recent = MIN_PROGRESS;
        holding.overdraft = grant.overdraft.map(|_permit| Overdraft { _permit, incomplete: self.load.incomplete });
        self.charge();
        drop(grant.reservation);
        true
    }

    /// Records an attempt to read, which has added `bytes` to a buffer of this capacity.
    #[inline]
    pub(crate) fn on_read(&mut self, bytes: usize, capacity: usize) {
        self.capacity = self.capacity.max(capacity);
        if let Some(holding) = &mut self.holding {
            holding.credit = holding.credit.saturating_sub(bytes);
            holding.recent += bytes;
            holding.progress += bytes;
        }
    }

    /// Whether reads wait for memory.
    #[inline]
    pub(crate) fn is_waiting(&self) -> bool {
        self.holding.as_ref().is_some_and(|holding| holding.is_waiting)
    }

    /// Is ready when the connection needs a turn, or has to be closed. `depends_on_client` says whether the client
    /// decides how long its input stays in memory, and not a queue or an alarm.
    #[inline]
    pub(crate) fn poll_check(
        &mut self,
        cx: &mut Context<'_>,
        pools: &InputPools,
        depends_on_client: bool,
    ) -> Poll<Result<(), Stalled>> {
        let Some(holding) = &mut self.holding else { return Poll::Pending };
        if holding.timer.poll(cx, Some(holding.check_at)).is_ready() {
            return Poll::Ready(self.check(pools, depends_on_client));
        }
        if holding.request.is_some() && self.poll_request(cx, pools) { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    #[cold]
    fn check(&mut self, pools: &InputPools, depends_on_client: bool) -> Result<(), Stalled> {
        if self.is_light() {
            self.holding = None;
        }
        let Some(holding) = &mut self.holding else { return Ok(()) };
        holding.check_at = Instant::now() + if pools.has_pressure() { PRESSURE_CHECK } else { REGULAR_CHECK };
        if std::mem::take(&mut holding.recent) < MIN_PROGRESS {
            holding.credit = holding.credit.min(ALLOWANCE);
        }
        if self.load.unconfirmed >= ALLOWANCE {
            holding.check_confirms(pools);
        }
        let held = self.load.incomplete + self.load.deferred;
        if held <= ALLOWANCE || pools.publishes.waiters() == 0 || !is_stalled(held, holding.progress) {
            holding.watched = Duration::ZERO;
            holding.progress = 0;
        } else if depends_on_client && !holding.is_waiting {
            // Counting checks instead of reading the clock excludes the time in which the node did not run.
            holding.watched += PRESSURE_CHECK;
        }
        // A wait for confirms is noted again by the next attempt to read, if the protocol still makes one.
        holding.is_waiting = holding.request.is_some();
        if holding.watched < STALL_TIMEOUT { Ok(()) } else { Err(Stalled) }
    }

    /// Ends the reading. The result covers the input that stays in memory until the connection is closed.
    pub(crate) fn close(&mut self) -> Option<Reservation> {
        self.load.unconfirmed = 0;
        self.holding.as_mut()?.credit = 0;
        self.charge();
        self.holding.take().map(|holding| holding.reservation)
    }
}

impl Holding {
    #[cold]
    fn new(pools: &InputPools) -> Box<Self> {
        Box::new(Self {
            reservation: pools.publishes.charge(0),
            credit: 0,
            request: None,
            overdraft: None,
            is_waiting: false,
            timer: DeadlineTimer::default(),
            check_at: Instant::now() + PRESSURE_CHECK,
            recent: 0,
            watched: Duration::ZERO,
            progress: 0,
            unanswered: Duration::ZERO,
            is_overdue: false,
        })
    }

    /// Keeps the publishes to an unavailable queue from blocking those to other queues.
    fn check_confirms(&mut self, pools: &InputPools) {
        let bytes = self.reservation.bytes();
        let do_others_wait = pools.publishes.waiters() > usize::from(self.request.is_some());
        if self.is_overdue {
            if !do_others_wait && pools.publishes.used() + bytes < pools.publishes.limit() / 2 {
                self.resume(pools);
            }
        } else if do_others_wait {
            self.unanswered += PRESSURE_CHECK;
            if self.unanswered >= OVERDUE_AFTER
                && let Some(reservation) = pools.overdue.try_reserve(bytes)
            {
                self.reservation = reservation;
                self.is_overdue = true;
                self.credit = 0;
                self.request = None;
                self.overdraft = None;
            }
        }
    }

    /// Restarts the wait for confirms, and returns to the pool for publishes.
    #[inline]
    fn resume(&mut self, pools: &InputPools) {
        self.unanswered = Duration::ZERO;
        if std::mem::take(&mut self.is_overdue) {
            self.reservation = pools.publishes.charge(self.reservation.bytes());
        }
    }
}

/// The client holds memory that others wait for, and makes no progress.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stalled;
