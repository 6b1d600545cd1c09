//! A background thread that does slow work for the commit thread.

use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use super::Work;

/// Runs jobs in order. Dropping it stops the thread.
pub(super) struct Worker<J> {
    running: Option<(Sender<J>, JoinHandle<()>)>,
}

impl<J: Send + 'static> Worker<J> {
    /// Starts a thread that sends the result of each job to `done`.
    pub(super) fn start(
        name: &'static str,
        done: Sender<Work>,
        mut run: impl FnMut(J) -> Work + Send + 'static,
    ) -> std::io::Result<Self> {
        let (jobs, received) = channel();
        let thread = warren_tasks::spawn_thread(name, move || {
            // Sending fails only after the commit thread has exited.
            let _ = received.iter().try_for_each(|job| {
                warren_tasks::injection::point(name);
                done.send(run(job)).map_err(drop)
            });
        })?;
        Ok(Self { running: Some((jobs, thread)) })
    }

    pub(super) fn submit(&self, job: J) {
        if let Some((jobs, _)) = &self.running {
            // The thread receives jobs for as long as the commit thread runs.
            let _ = jobs.send(job);
        }
    }
}

impl<J> Drop for Worker<J> {
    fn drop(&mut self) {
        if let Some((jobs, thread)) = self.running.take() {
            drop(jobs);
            let _ = thread.join();
        }
    }
}
