//! Records a drill while it runs: counters several times a second, and when each step was taken.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::time::Duration;

use warren_http_client::model::{Mark, Moment, Watch};

use super::Journal;
use crate::load::Shared;

/// How often counters are read.
const INTERVAL: Duration = Duration::from_millis(50);

/// How many readings pass until the journal is told.
const TOLD: usize = 10;

/// A thread that records until [`Watcher::end`].
pub(super) struct Watcher {
    shared: Arc<Shared>,
    seen: Arc<RwLock<Watch>>,
    over: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Watcher {
    pub(super) fn begin(shared: &Arc<Shared>, journal: Option<Arc<Journal>>) -> Self {
        let (seen, over) = (Arc::<RwLock<Watch>>::default(), Arc::<AtomicBool>::default());
        let thread = std::thread::spawn({
            let (shared, seen, over) = (Arc::clone(shared), Arc::clone(&seen), Arc::clone(&over));
            move || {
                while !over.load(Ordering::Relaxed) {
                    let counts = shared.counts();
                    let moment =
                        Moment { at: millis(counts.at), confirmed: counts.confirmed, delivered: counts.delivered };
                    let mut seen = seen.write().unwrap_or_else(PoisonError::into_inner);
                    seen.moments.push(moment);
                    let told = journal.as_ref().filter(|_| seen.moments.len().is_multiple_of(TOLD));
                    let told = told.map(|journal| (journal, seen.clone()));
                    // Nobody waits for the disk.
                    drop(seen);
                    if let Some((journal, watch)) = told {
                        journal.see(watch);
                    }
                    std::thread::sleep(INTERVAL);
                }
            }
        });
        Self { shared: Arc::clone(shared), seen, over, thread }
    }

    pub(super) fn mark(&self, what: &str) {
        let mark = Mark { at: millis(self.shared.now()), what: what.to_owned() };
        self.seen.write().unwrap_or_else(PoisonError::into_inner).marks.push(mark);
    }

    pub(super) fn end(self) -> Watch {
        self.over.store(true, Ordering::Relaxed);
        // The thread returns nothing, so there is nothing to check.
        let _ = self.thread.join();
        std::mem::take(&mut self.seen.write().unwrap_or_else(PoisonError::into_inner))
    }
}

fn millis(nanos: u64) -> u64 {
    nanos / 1_000_000
}
