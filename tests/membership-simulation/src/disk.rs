//! A node's disk. Membership writes in Tokio's blocking pool, whose only thread waits here until the simulation lets it run.
//! The main thread waits meanwhile, so the order of all writes is the same in every run.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::Builder;

use crate::kernel::thread;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Worker {
    #[default]
    Absent,
    Waiting,
    /// It runs all queued jobs at this reading of the node's clock.
    Running {
        clock: Duration,
        sync_time: Duration,
    },
}

#[derive(Debug, Default)]
struct Shared {
    worker: Mutex<Worker>,
    changed: Condvar,
}

/// The blocking pool of one process.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk(Arc<Shared>);

impl Disk {
    /// Puts a runtime's blocking pool under the control of this disk.
    pub(crate) fn attach(&self, runtime: &mut Builder) {
        // The thread ends as soon as it is idle, so Tokio starts and names a new one for the next job.
        runtime.max_blocking_threads(1).thread_keep_alive(Duration::ZERO);
        let disk = self.clone();
        runtime.thread_name_fn(move || {
            disk.set(Worker::Waiting);
            "disk".to_owned()
        });
        let disk = self.clone();
        runtime.on_thread_start(move || disk.await_permission());
        let disk = self.clone();
        runtime.on_thread_stop(move || disk.set(Worker::Absent));
    }

    pub(crate) fn has_jobs(&self) -> bool {
        *self.0.worker.lock() == Worker::Waiting
    }

    /// Runs the queued jobs, which have already waited for `sync_time`. A job that times its sync finds that value.
    pub(crate) fn run_jobs(&self, clock: Duration, sync_time: Duration) {
        let mut worker = self.0.worker.lock();
        if *worker == Worker::Waiting {
            *worker = Worker::Running { clock: clock.saturating_sub(sync_time), sync_time };
            self.0.changed.notify_all();
            self.0.changed.wait_while(&mut worker, |worker| *worker != Worker::Absent);
        }
    }

    fn set(&self, worker: Worker) {
        *self.0.worker.lock() = worker;
        self.0.changed.notify_all();
    }

    fn await_permission(&self) {
        let mut worker = self.0.worker.lock();
        self.0.changed.wait_while(&mut worker, |worker| *worker == Worker::Waiting);
        if let Worker::Running { clock, sync_time } = *worker {
            thread::set_clock(clock);
            thread::set_sync_time(sync_time);
        }
    }
}
