//! The leases that this process has granted as the Raft leader (§6.7).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::rounds::Rounds;
use super::table::LeaseTable;

/// The lease table, a signal that it has changed, and the rounds that confirm its grants.
pub(crate) struct Grants {
    table: Mutex<LeaseTable>,
    changed: watch::Sender<()>,
    rounds: Rounds,
}

impl Grants {
    /// `lease` is the configured duration of a lease.
    pub(crate) fn new(lease: Duration) -> Self {
        let table = LeaseTable::new(lease);
        Self { table: Mutex::new(table), changed: watch::Sender::new(()), rounds: Rounds::default() }
    }

    pub(crate) fn rounds(&self) -> &Rounds {
        &self.rounds
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&LeaseTable) -> T) -> T {
        read(&self.table.lock())
    }

    /// Changes the table and notifies subscribers.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut LeaseTable) -> T) -> T {
        let result = change(&mut self.table.lock());
        self.changed.send_replace(());
        result
    }

    /// Subscribes to changes of the table.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}
