//! One share of the budget, and the reservations from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tokio::sync::{Mutex, Notify};

/// A shared handle to a number of bytes that holders reserve from.
///
/// A pool has room while less than its limit is reserved. The reservation that exceeds the limit is still granted, so a
/// message of any size eventually passes.
#[derive(Clone, Debug)]
pub struct Pool(Arc<State>);

#[derive(Debug)]
struct State {
    limit: usize,
    used: AtomicUsize,
    /// The number of pending calls of [`Pool::reserve`].
    waiters: AtomicUsize,
    /// Serves those calls in their order of arrival.
    line: Mutex<()>,
    freed: Notify,
}

impl Pool {
    /// An unused pool of this many bytes.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(State {
            limit: limit.max(1),
            used: AtomicUsize::new(0),
            waiters: AtomicUsize::new(0),
            line: Mutex::new(()),
            freed: Notify::new(),
        }))
    }

    /// Its size in bytes.
    #[inline]
    #[must_use]
    pub fn limit(&self) -> usize {
        self.0.limit
    }

    /// The reserved bytes, which may exceed the limit.
    #[inline]
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.used.load(SeqCst)
    }

    /// Whether less than the limit is reserved.
    #[inline]
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.used() < self.0.limit
    }

    /// The number of reservations that wait for room.
    #[inline]
    #[must_use]
    pub fn waiters(&self) -> usize {
        self.0.waiters.load(SeqCst)
    }

    /// Accounts for bytes that are allocated already, whether or not there is room.
    #[inline]
    pub fn charge(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation { pool: self.clone(), bytes: 0 };
        reservation.resize(bytes);
        reservation
    }

    /// Reserves bytes if there is room and no other reservation waits.
    #[inline]
    #[must_use]
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        if self.waiters() > 0 { None } else { self.take(bytes) }
    }

    /// Reserves bytes, after all earlier callers. A cancelled call loses its place.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        if let Some(reservation) = self.try_reserve(bytes) {
            return reservation;
        }
        let _waiter = Waiter::count(&self.0.waiters);
        let _first = self.0.line.lock().await;
        loop {
            self.room().await;
            if let Some(reservation) = self.take(bytes) {
                return reservation;
            }
        }
    }

    /// Waits until there is room, without reserving any. Cancel safe.
    pub async fn room(&self) {
        while !self.has_room() {
            // The future sees every notification after its creation.
            let freed = self.0.freed.notified();
            if !self.has_room() {
                freed.await;
            }
        }
    }

    #[inline]
    fn take(&self, bytes: usize) -> Option<Reservation> {
        let add = |used: usize| used.checked_add(bytes).filter(|_| used < self.0.limit);
        self.0.used.fetch_update(SeqCst, SeqCst, add).ok()?;
        Some(Reservation { pool: self.clone(), bytes })
    }

    #[inline]
    fn release(&self, bytes: usize) {
        let before = self.0.used.fetch_sub(bytes, SeqCst);
        if before >= self.0.limit && before - bytes < self.0.limit {
            self.0.freed.notify_waiters();
        }
    }
}

/// Counts a pending reservation until it is dropped.
struct Waiter<'a>(&'a AtomicUsize);

impl<'a> Waiter<'a> {
    fn count(waiters: &'a AtomicUsize) -> Self {
        waiters.fetch_add(1, SeqCst);
        Self(waiters)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

/// Bytes of a pool. Dropping the reservation returns them.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    pool: Pool,
    bytes: usize,
}

impl Reservation {
    /// The reserved bytes.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The pool that they belong to.
    #[inline]
    #[must_use]
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Sets the reserved bytes, whether or not the pool has room.
    #[inline]
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.pool.0.used.fetch_add(bytes - before, SeqCst);
        } else if bytes < before {
            self.pool.release(before - bytes);
        }
    }
}

impl Drop for Reservation {
    #[inline]
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<T>(future: &mut Pin<Box<impl Future<Output = T>>>) -> Option<T> {
        match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(value) => Some(value),
            Poll::Pending => None,
        }
    }

    #[test]
    fn only_one_reservation_exceeds_the_limit() {
        let pool = Pool::new(10);
        let small = pool.try_reserve(9).unwrap();
        let large = pool.try_reserve(500).unwrap();
        assert!(pool.try_reserve(1).is_none());
        drop(small);
        assert_eq!(pool.used(), 500);
        drop(large);
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn waiters_are_served_in_order_and_a_cancelled_one_blocks_nobody() {
        let pool = Pool::new(10);
        let mut held = pool.charge(30);
        let mut waiting = [10, 11, 12].map(|bytes| Box::pin(pool.reserve(bytes)));
        assert!(waiting.iter_mut().all(|future| poll(future).is_none()));
        let [cancelled, mut first, mut second] = waiting;
        drop(cancelled);
        assert!(poll(&mut first).is_none());
        held.resize(5);
        assert!(pool.try_reserve(1).is_none());
        assert!(poll(&mut second).is_none());
        let granted = poll(&mut first).unwrap();
        assert!(poll(&mut second).is_none());
        drop(granted);
        assert_eq!(poll(&mut second).unwrap().bytes(), 12);
        assert_eq!(pool.waiters(), 0);
    }
}
