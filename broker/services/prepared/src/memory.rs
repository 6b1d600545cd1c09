//! Divides memory between the coordinators of a node. They never wait for it, because a decision may follow any number of
//! messages. Messages beyond a coordinator's capacity stay in its queue instead.

use warren_memory::{Pool, Reservation};

/// The capacity that a coordinator has whatever the others hold, in bytes.
const MIN_BYTES: usize = 64 << 10;

/// One coordinator's part of the memory.
pub(crate) struct Share {
    of_coordinators: Reservation,
    of_services: Reservation,
}

impl Share {
    /// The first share. Undecided messages can stay for hours, so all shares together get only a quarter of the pool.
    pub(crate) fn new(services: &Pool) -> Self {
        Self { of_coordinators: Pool::new(services.limit() / 4).charge(0), of_services: services.charge(0) }
    }

    /// An empty share of the same memory.
    pub(crate) fn sibling(&self) -> Self {
        Self { of_coordinators: self.of_coordinators.pool().charge(0), of_services: self.of_services.pool().charge(0) }
    }

    /// Accounts for the bytes that the coordinator holds, and returns its capacity in bytes.
    pub(crate) fn update(&mut self, held: usize) -> usize {
        let pool = self.of_coordinators.pool();
        let available = (pool.limit() + self.of_coordinators.bytes()).saturating_sub(pool.used());
        self.of_coordinators.resize(held.min(available));
        self.of_services.resize(held.min(available));
        available.max(MIN_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coordinators_share_a_quarter_of_the_pool() {
        let services = Pool::new(16 << 20);
        let mut first = Share::new(&services);
        let mut second = first.sibling();
        assert_eq!(first.update(3 << 20), 4 << 20);
        assert_eq!(second.update(20 << 20), 1 << 20);
        assert_eq!(second.sibling().update(0), MIN_BYTES);
        assert_eq!(services.used(), 4 << 20);
        drop(first);
        assert_eq!(second.update(0), 4 << 20);
    }
}
