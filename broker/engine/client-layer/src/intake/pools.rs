//! The pools that the input of a node's clients draws on.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use warren_memory::{Budget, Pool, Purpose, Reservation};

use crate::driver::login::LoginPools;

/// The largest credit in bytes.
const MAX_CREDIT: usize = 16 << 20;

/// The pools for input. A publish that holds one of them may wait only for those that are declared after it.
#[derive(Debug)]
pub struct InputPools {
    /// Large frames before the login. They have their own pools, so that unauthenticated clients cannot delay publishers.
    pub(crate) logins: LoginPools,
    /// Input from its first byte until its confirm.
    pub publishes: Pool,
    /// The decompressed contents of batches.
    pub unpacked: Pool,
    /// The bookkeeping for each further queue of a publish.
    pub(crate) fanouts: Pool,
    /// The publishes of open transactions. Only their clients can free them, so nothing waits for this pool.
    pub(crate) transactions: Pool,
    /// The input of connections whose confirms are overdue. Nothing waits for this pool either.
    pub(super) overdue: Pool,
    overdraft: Arc<Semaphore>,
}

/// Credit for a connection.
pub(super) struct Grant {
    pub(super) reservation: Reservation,
    /// Set if the pool had no room.
    pub(super) overdraft: Option<OwnedSemaphorePermit>,
}

impl InputPools {
    pub(crate) fn new(budget: &Budget) -> Self {
        let publishes = budget.pool(Purpose::Publishes).clone();
        Self {
            logins: LoginPools { medium: Pool::new(publishes.limit() / 2), large: Pool::new(publishes.limit() / 4) },
            unpacked: Pool::new(publishes.limit() / 2),
            fanouts: Pool::new(publishes.limit() / 2),
            // Larger transactions would raise the memory alarm, which blocks their commits.
            transactions: Pool::new(budget.limit()),
            overdue: Pool::new(publishes.limit() * 2),
            overdraft: Arc::new(Semaphore::new(1)),
            publishes,
        }
    }

    #[inline]
    pub(super) fn has_pressure(&self) -> bool {
        self.publishes.used() >= self.publishes.limit() / 2 || self.publishes.waiters() > 0
    }

    /// The bytes of one grant.
    pub(super) fn credit(&self) -> usize {
        (self.publishes.limit() / 3).min(MAX_CREDIT)
    }

    /// Waits for credit. A connection whose incomplete input occupies the pool `may_overdraw` it.
    pub(super) fn request(&self, may_overdraw: bool) -> impl Future<Output = Grant> + use<> {
        let pool = self.publishes.clone();
        let overdraft = Arc::clone(&self.overdraft);
        let credit = self.credit();
        async move {
            tokio::select! {
                biased;
                reservation = pool.reserve(credit) => Grant { reservation, overdraft: None },
                Ok(permit) = overdraft.acquire_owned(), if may_overdraw => {
                    Grant { reservation: pool.charge(credit), overdraft: Some(permit) }
                }
            }
        }
    }
}
