//! The thread that breaks a deadlock in RocksDB on a full disk.
//!
//! A write stalls at the head of RocksDB's write queue while all memtables are full. If the flush then fails with
//! `ENOSPC`, the write waits for RocksDB's automatic recovery, and the recovery waits for the write queue. Neither
//! continues, even when space is available again, and the recovery cannot be disabled. This thread cancels RocksDB's
//! background work in that state, so that the write fails with the error of the flush.
//!
//! The sweeper and the reclaimer cannot do this, because they use the write queue themselves.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use rocksdb::DB;
use rocksdb::properties::{IS_WRITE_STOPPED, NUM_RUNNING_COMPACTIONS, NUM_RUNNING_FLUSHES};

use crate::database::background_error;
use crate::error::StoreError;

/// The time between two checks.
const INTERVAL: Duration = Duration::from_millis(500);

/// The handle of the thread. Dropping it stops the thread.
pub(crate) struct Watchdog {
    running: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Watchdog {
    pub(crate) fn start(db: Arc<DB>) -> Result<Self, StoreError> {
        let (stop, stopped) = channel();
        let run = move || {
            let mut was_stuck = false;
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                match stuck_after(&db) {
                    // A single check may fall between two background jobs.
                    Some(error) if was_stuck => {
                        tracing::error!(%error, "writes are stalled after an error in RocksDB; failing them");
                        return db.cancel_all_background_work(false);
                    }
                    error => was_stuck = error.is_some(),
                }
            }
        };
        let thread = warren_tasks::spawn_thread("store-watchdog", run);
        Ok(Self { running: Some((stop, thread.map_err(StoreError::file("store-watchdog".as_ref()))?)) })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            if thread.join().is_err() {
                tracing::warn!("the thread that detects stalled writes has failed");
            }
        }
    }
}

/// RocksDB's background error, if writes are stalled and no flush or compaction is running that could end the stall.
fn stuck_after(db: &DB) -> Option<rocksdb::Error> {
    let is_zero = |property| matches!(db.property_int_value(property), Ok(Some(0)));
    let is_stuck = !is_zero(IS_WRITE_STOPPED) && is_zero(NUM_RUNNING_FLUSHES) && is_zero(NUM_RUNNING_COMPACTIONS);
    is_stuck.then(|| background_error(db)).flatten()
}
