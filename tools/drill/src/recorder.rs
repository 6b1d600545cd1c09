//! Records a drill while it runs: counters several times a second, and when each step was taken.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::time::Duration;

use warren_http_client::model::{Mark, Moment, Watch};
use warren_load::Shared;

use super::Journal;

/// How often counters are read.
const INTERVAL: Duration = Duration::from_millis(50);

/// The journal is updated once per this many samples.
const SAMPLES_PER_UPDATE: usize = 10;

/// A thread that records until [`Recorder::end`].
pub(super) struct Recorder {
    shared: Arc<Shared>,
    samples: Arc<RwLock<Watch>>,
    stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Recorder {
    pub(super) fn begin(shared: &Arc<Shared>, journal: Option<Arc<Journal>>) -> Self {
        let samples = Arc::<RwLock<Watch>>::default();
        let stopped = Arc::<AtomicBool>::default();
        let thread = std::thread::spawn({
            let shared = Arc::clone(shared);
            let samples = Arc::clone(&samples);
            let stopped = Arc::clone(&stopped);
            move || {
                while !stopped.load(Ordering::Relaxed) {
                    let counts = shared.counts();
                    let moment =
                        Moment { at: millis(counts.at), confirmed: counts.confirmed, delivered: counts.delivered };
                    let mut samples = samples.write().unwrap_or_else(PoisonError::into_inner);
                    samples.moments.push(moment);
                    let update = journal.as_ref().filter(|_| samples.moments.len().is_multiple_of(SAMPLES_PER_UPDATE));
                    let update = update.map(|journal| (journal, samples.clone()));
                    // The lock must not be held during disk IO.
                    drop(samples);
                    if let Some((journal, watch)) = update {
                        journal.record_samples(watch);
                    }
                    std::thread::sleep(INTERVAL);
                }
            }
        });
        Self { shared: Arc::clone(shared), samples, stopped, thread }
    }

    pub(super) fn mark(&self, what: &str) {
        let mark = Mark { at: millis(self.shared.now()), what: what.to_owned() };
        self.samples.write().unwrap_or_else(PoisonError::into_inner).marks.push(mark);
    }

    pub(super) fn end(self) -> Watch {
        self.stopped.store(true, Ordering::Relaxed);
        // The thread returns nothing, so there is nothing to check.
        let _ = self.thread.join();
        std::mem::take(&mut self.samples.write().unwrap_or_else(PoisonError::into_inner))
    }
}

fn millis(nanos: u64) -> u64 {
    nanos / 1_000_000
}
