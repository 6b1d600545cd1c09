//! Bounds the input of all handshakes. Its size is not known in advance, so a handshake reserves memory in two steps.

use warren_memory::{Pool, Reservation};

use crate::intake::ALLOWANCE;

/// A handshake may have this many bytes of incomplete input without a reservation. That is enough for most tokens.
pub(crate) const FREE_BYTES: usize = 4 << 10;
/// The bytes that a handshake reserves for input up to the [`ALLOWANCE`].
const MEDIUM_BYTES: usize = 2 * ALLOWANCE;
/// The bytes that a handshake reserves for larger input. They cover its frame and its read buffer.
const LARGE_BYTES: usize = 512 << 10;

/// The pools for the two steps. A handshake keeps the first while it waits for the second.
#[derive(Debug)]
pub(crate) struct LoginPools {
    pub(crate) medium: Pool,
    pub(crate) large: Pool,
}

/// The reservations of one handshake.
pub(super) struct LoginMemory {
    medium: Reservation,
    large: Reservation,
}

impl LoginMemory {
    pub(super) fn new(pools: &LoginPools) -> Self {
        Self { medium: pools.medium.charge(0), large: pools.large.charge(0) }
    }

    /// Waits until a handshake with `unread` bytes of input may read more, and returns how many. Cancel safe.
    pub(super) async fn admit(&mut self, unread: usize) -> usize {
        if self.medium.bytes() == 0 {
            if unread < FREE_BYTES {
                return FREE_BYTES - unread;
            }
            self.medium = self.medium.pool().reserve(MEDIUM_BYTES).await;
        }
        if self.large.bytes() == 0 {
            if unread < ALLOWANCE {
                return ALLOWANCE - unread;
            }
            self.large = self.large.pool().reserve(LARGE_BYTES).await;
        }
        usize::MAX
    }
}
