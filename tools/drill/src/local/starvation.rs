//! Lets processes run only now and then, as on an overcommitted host. Unlike busy threads, pauses do not depend on the
//! machine, and do not slow the drill.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::process::{Pid, Signal};
use warren_local_cluster::process;

use super::Local;
use super::processes::count_threads;
use crate::{Evidence, FaultError};

/// How long a node runs between two pauses.
const RUN: Duration = Duration::from_millis(400);

impl Local {
    /// Pauses all nodes repeatedly and independently until `work` returns.
    pub(crate) fn starve_during<T>(
        &self,
        mean_pause: Duration,
        seed: u64,
        work: impl FnOnce() -> T,
    ) -> Result<(T, Evidence), FaultError> {
        let pids: Vec<Pid> = self.layout.nodes.iter().map(|node| self.pid(&node.name)).collect::<Result<_, _>>()?;
        let (result, pauses) = std::thread::scope(|scope| {
            let mut ends = Vec::new();
            let mut threads = Vec::new();
            for (seed, pid) in (seed..).zip(pids) {
                let (end, ended) = mpsc::channel();
                ends.push(end);
                threads.push(scope.spawn(move || starve(pid, mean_pause, seed, &ended)));
            }
            let result = work();
            drop(ends);
            let joined =
                threads.into_iter().map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            (result, joined.collect::<Result<Vec<usize>, FaultError>>())
        });
        let pauses = pauses?;
        let fault = format!("pause all nodes for about {} ms at a time", mean_pause.as_millis());
        let observed = format!("the nodes were found stopped {pauses:?} times");
        if pauses.contains(&0) {
            return Err(FaultError::NoEffect { fault, observed });
        }
        Ok((result, Evidence { fault, observed }))
    }
}

/// Pauses a process until the sender of `ended` is dropped. Returns the number of pauses that had an effect.
fn starve(pid: Pid, mean_pause: Duration, seed: u64, ended: &Receiver<()>) -> Result<usize, FaultError> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut pauses = 0;
    loop {
        process::signal(pid, Signal::STOP, "pause")?;
        std::thread::sleep(mean_pause.mul_f64(random.random_range(0.5..1.5)));
        if count_threads(pid).stopped > 0 {
            pauses += 1;
        }
        process::signal(pid, Signal::CONT, "resume")?;
        if ended.recv_timeout(RUN) != Err(RecvTimeoutError::Timeout) {
            return Ok(pauses);
        }
    }
}
