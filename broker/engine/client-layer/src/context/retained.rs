//! Limits the memory that all channels of a connection hold on the client's behalf: incomplete messages, the publishes of
//! open transactions, and consumers. Each has a limit per channel at most, and a connection has thousands of channels.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use warren_memory::Reservation;

use super::Context;
use crate::error::ChannelError;
use crate::intake::{ALLOWANCE, Load};
use crate::settings::Settings;
use crate::streams::Streams;

/// The bytes that a shard needs for an unconfirmed publish, beyond those that the publish budget counts.
const SHARD_OVERHEAD: usize = 128;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Kind {
    Incomplete,
    Deferred,
    #[default]
    Other,
}

/// The memory that a connection retains.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// By [`Kind`].
    bytes: [AtomicUsize; 3],
    /// Each open transaction that exceeds the allowance has a clone.
    transactions: Arc<()>,
}

impl Totals {
    #[inline]
    fn of(&self, kind: Kind) -> &AtomicUsize {
        &self.bytes[kind as usize]
    }
}

/// A part of a connection's budget. Dropping it returns the part.
#[derive(Debug, Default)]
pub struct Retained {
    totals: Option<Arc<Totals>>,
    bytes: usize,
    kind: Kind,
}

impl Retained {
    /// A part for a message that lacks frames. It also counts against the node's memory for publishes.
    #[must_use]
    pub fn incomplete() -> Self {
        Self { totals: None, bytes: 0, kind: Kind::Incomplete }
    }

    /// The same for complete messages that have yet to be published.
    #[must_use]
    pub fn deferred() -> Self {
        Self { totals: None, bytes: 0, kind: Kind::Deferred }
    }

    /// Changes the part to this many bytes.
    ///
    /// # Errors
    /// The part grows, and the connection exceeds its budget.
    #[inline]
    pub fn set(&mut self, ctx: &Context, bytes: usize) -> Result<(), ChannelError> {
        if bytes == self.bytes { Ok(()) } else { self.change(ctx, bytes) }
    }

    fn change(&mut self, ctx: &Context, bytes: usize) -> Result<(), ChannelError> {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let totals = self.totals.get_or_insert_with(|| Arc::clone(ctx.retained.get_or_init(Arc::default)));
        totals.of(self.kind).fetch_add(bytes.wrapping_sub(before), Relaxed);
        if bytes < before {
            return Ok(());
        }
        let check = |total, budget| if total > budget { Err(ChannelError::RetainsTooMuch(budget)) } else { Ok(()) };
        if self.kind == Kind::Incomplete {
            // Interleaved messages may overdraw the pool for publishes, but not the whole node.
            let largest = usize::try_from(ctx.settings().max_message_size).unwrap_or(usize::MAX);
            check(totals.of(self.kind).load(Relaxed), ctx.settings().memory.limit().max(largest))?;
        }
        check(totals.bytes.iter().map(|total| total.load(Relaxed)).sum(), budget(ctx.settings()))
    }
}

impl Drop for Retained {
    fn drop(&mut self) {
        self.totals.iter().for_each(|totals| _ = totals.of(self.kind).fetch_sub(self.bytes, Relaxed));
    }
}

/// A transaction's part of the node's memory for open transactions. Dropping it returns the part.
#[derive(Debug, Default)]
pub struct Uncommitted {
    pub(crate) reservation: Option<Reservation>,
    /// See [`Totals::transactions`].
    mark: Option<Arc<()>>,
}

impl Uncommitted {
    /// Extends the part to this many bytes. A transaction within the allowance always fits.
    ///
    /// # Errors
    /// The node's open transactions would exceed their limit.
    pub fn grow_to(&mut self, ctx: &Context, bytes: usize) -> Result<(), ChannelError> {
        let before = self.reservation.as_ref().map_or(0, Reservation::bytes);
        if bytes <= before.max(ALLOWANCE) {
            return Ok(());
        }
        let pool = &ctx.clients.input.transactions;
        let needed = bytes.next_multiple_of(ALLOWANCE);
        if pool.used() + needed - before > pool.limit() {
            return Err(ChannelError::TransactionsExceedMemory(pool.limit()));
        }
        self.mark.get_or_insert_with(|| Arc::clone(&ctx.retained.get_or_init(Arc::default).transactions));
        self.reservation.get_or_insert_with(|| pool.charge(0)).resize(needed);
        Ok(())
    }
}

impl Context {
    /// Whether the connection has one of the open transactions that together take a quarter of the node's budget or more.
    #[cold]
    pub(crate) fn has_costly_transaction(&self) -> bool {
        let pool = &self.clients.input.transactions;
        pool.used() >= pool.limit() / 4
            && self.retained.get().is_some_and(|totals| Arc::strong_count(&totals.transactions) > 1)
    }

    /// The input that the connection's channels and streams hold.
    #[inline]
    pub(crate) fn load(&self) -> Load {
        let totals = self.retained.get();
        let retained = |kind| totals.map_or(0, |totals| totals.of(kind).load(Relaxed));
        let appended = self.streams.as_ref().map_or(0, Streams::unconfirmed_bytes);
        Load {
            incomplete: retained(Kind::Incomplete),
            deferred: retained(Kind::Deferred),
            unconfirmed: self.unconfirmed.bytes + self.unconfirmed.messages * SHARD_OVERHEAD + appended,
        }
    }
}

fn budget(settings: &Settings) -> usize {
    let largest = settings.transaction_budget.max(usize::try_from(settings.max_message_size).unwrap_or(usize::MAX));
    largest.saturating_mul(4).max(256 << 20)
}
