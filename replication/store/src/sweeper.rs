//! Frees the space of overwritten entries (§3). RocksDB keeps overwritten values until a compaction
//! meets them, which never happens in a log that nobody writes to any more. So such parts are
//! compacted here, on a thread that starts when it is first needed. Nothing waits for it. If the
//! process ends before a part is done, its space is freed with the next part, or stays in use,
//! which does no harm.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Instant;

use rocksdb::{CompactOptions, DB};

use crate::database::{LOG, column};
use crate::error::StoreError;

/// First and last key of a part of a log.
pub(crate) type Part = ([u8; 16], [u8; 16]);

/// The thread, if it was ever needed.
#[derive(Default)]
pub(crate) struct Sweeper {
    running: Option<(Sender<Part>, JoinHandle<()>)>,
}

impl Sweeper {
    /// Asks the thread to free the space of overwritten entries in these parts.
    pub(crate) fn sweep(&mut self, db: &Arc<DB>, parts: Vec<Part>) -> Result<(), StoreError> {
        let (sender, _) = match &mut self.running {
            Some(running) => running,
            none => {
                let (sender, receiver) = channel();
                let db = Arc::clone(db);
                let thread = std::thread::Builder::new().name("sweeper".to_owned()).spawn(move || run(&db, &receiver));
                let thread = thread.map_err(|source| StoreError::File { path: "sweeper".into(), source })?;
                none.insert((sender, thread))
            }
        };
        for part in parts {
            // The thread ends only with the store.
            let _ = sender.send(part);
        }
        Ok(())
    }

    /// Ends the thread because the store is being closed, even in the middle of a part.
    pub(crate) fn stop(&mut self, db: &DB) {
        if let Some((sender, thread)) = self.running.take() {
            drop(sender);
            db.cancel_all_background_work(true);
            if thread.join().is_err() {
                tracing::warn!("the thread that reclaims disk space has failed");
            }
        }
    }
}

fn run(db: &DB, parts: &Receiver<Part>) {
    while let Ok((first, last)) = parts.recv() {
        let Ok(log) = column(db, LOG) else { return };
        let began = Instant::now();
        let mut options = CompactOptions::default();
        // Other compactions may run at the same time.
        options.set_exclusive_manual_compaction(false);
        db.compact_range_cf_opt(log, Some(first), Some(last), &options);
        let queue = first.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
        tracing::info!(queue, took = ?began.elapsed(), "reclaimed the disk space of settled messages");
    }
}
