//! A simulated machine: its clock, its share of the CPU, its data directory, and the process that runs on it.

use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::runtime::{Builder, Runtime};
use warren_history::Rng;
use warren_membership::Membership;
use warren_store::{Database, Options};

use crate::disk::Disk;
use crate::kernel::{self, HostId, thread};
use crate::node::{Node, Surroundings};

/// The range of the time for a write to a healthy disk, in microseconds.
const WRITE_MICROS: (u64, u64) = (100, 3_000);
/// The reading of a clock at the start. Timed waits of the real kernel expire immediately only while simulated clocks are
/// behind the real one, so it is low.
const FIRST_READING: Duration = Duration::from_secs(1);

/// A monotonic clock that runs at a constant rate since it was last adjusted.
#[derive(Clone, Copy, Debug)]
struct Clock {
    adjusted_at: Duration,
    reading: Duration,
    /// Its ticks per thousand true ones.
    rate: u32,
}

impl Clock {
    fn read(self, now: Duration) -> Duration {
        self.reading + (now - self.adjusted_at) * self.rate / 1_000
    }

    /// A true time within which the clock advances by at least `interval`.
    fn true_interval(self, interval: Duration) -> Option<Duration> {
        Some(interval.checked_mul(1_000)? / self.rate + Duration::from_nanos(2))
    }
}

/// Alternating periods in which a process may and may not run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Starvation {
    pub(crate) since: Duration,
    pub(crate) run: Duration,
    pub(crate) pause: Duration,
}

impl Starvation {
    fn next_run(self, time: Duration) -> Duration {
        let period = self.run + self.pause;
        let phase = Duration::from_nanos(((time - self.since).as_nanos() % period.as_nanos()) as u64);
        if phase < self.run { time } else { time + (period - phase) }
    }
}

/// A write to the disk that is in progress.
#[derive(Clone, Copy, Debug)]
struct Write {
    ends_at: Duration,
    duration: Duration,
}

struct Process {
    node: Arc<Node>,
    runtime: Runtime,
    disk: Disk,
    database: Arc<Database>,
    write: Option<Write>,
    /// When its next timer is due, in true time.
    wakes_at: Option<Duration>,
}

pub(crate) struct Machine {
    pub(crate) host: HostId,
    directory: PathBuf,
    clock: Clock,
    pub(crate) frozen_until: Duration,
    pub(crate) starvation: Option<Starvation>,
    /// The time that is added to each write.
    pub(crate) disk_delay: Duration,
    process: Option<Process>,
    rng: Rng,
}

impl Machine {
    pub(crate) fn new(host: HostId, directory: PathBuf, mut rng: Rng) -> Self {
        let reading = FIRST_READING + Duration::from_micros(rng.below(20_000));
        Self {
            host,
            directory,
            clock: Clock { adjusted_at: Duration::ZERO, reading, rate: 1_000 },
            frozen_until: Duration::ZERO,
            starvation: None,
            disk_delay: Duration::ZERO,
            process: None,
            rng,
        }
    }

    /// The node, while its process exists.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.process.as_ref().map(|process| &*process.node)
    }

    /// Makes the current thread read this machine's clock and use its sockets. Returns the true time.
    pub(crate) fn enter(&self) -> Duration {
        let now = kernel::with(|kernel| {
            kernel.begin_turn(self.host);
            kernel.now
        });
        thread::set_clock(self.clock.read(now));
        now
    }

    /// Makes the clock run fast or slow by these thousandths.
    pub(crate) fn set_drift(&mut self, drift: i64) {
        let now = self.enter();
        self.clock = Clock { adjusted_at: now, reading: self.clock.read(now), rate: (1_000 + drift) as u32 };
        self.wake();
    }

    /// Gives the process a turn as soon as it may run, because something other than a socket or a timer has work for it.
    pub(crate) fn wake(&mut self) {
        if let Some(process) = &mut self.process {
            process.wakes_at = Some(Duration::ZERO);
        }
    }

    /// Starts the process, unless it is running.
    pub(crate) fn start(&mut self, surroundings: &Arc<Surroundings>) -> anyhow::Result<()> {
        if self.process.is_some() {
            return Ok(());
        }
        self.enter();
        kernel::with(|kernel| kernel.set_power(self.host, true));
        let config = surroundings.config(self.host);
        // The thread for segments follows the real clock. Its write would make an idle node probe its disk in some runs only.
        let options =
            Options { keeps_reserve: false, maintains_segments: false, ..Options::new(config.node_name.clone()) };
        let database = warren_store::open(&self.directory, &options).context("cannot open the data directory")?;
        let disk = Disk::default();
        let mut builder = Builder::new_current_thread();
        disk.attach(&mut builder);
        let runtime = builder.enable_all().build()?;
        let membership = Membership::open_on(runtime.handle().clone(), config, Arc::clone(&database))?;
        let node = Arc::new(Node::new(self.host, membership, Arc::clone(surroundings)));
        runtime.spawn(Arc::clone(&node).run());
        self.process = Some(Process { node, runtime, disk, database, write: None, wakes_at: Some(Duration::ZERO) });
        self.frozen_until = Duration::ZERO;
        Ok(())
    }

    /// Ends the process immediately. A write in progress reaches the disk, but the process does not learn of that.
    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        let Some(Process { node, runtime, disk, database, .. }) = self.process.take() else { return Ok(()) };
        let now = self.enter();
        disk.run_jobs(self.clock.read(now), Duration::ZERO);
        node.close_links();
        drop(node);
        drop(runtime);
        ensure!(Arc::into_inner(database).is_some(), "the database of an ended process is still in use");
        ensure!(kernel::with(|kernel| kernel.open_sockets(self.host)) == 0, "an ended process has left sockets open");
        Ok(())
    }

    /// The true time of the process's next turn, unless a packet arrives earlier.
    pub(crate) fn next_turn(&self, now: Duration) -> Option<Duration> {
        let process = self.process.as_ref()?;
        let has_events = kernel::with(|kernel| kernel.has_events_for(self.host));
        let times = [has_events.then_some(now), process.wakes_at, process.write.map(|write| write.ends_at)];
        let time = times.into_iter().flatten().min()?.max(now).max(self.frozen_until);
        Some(self.starvation.map_or(time, |starvation| starvation.next_run(time)))
    }

    /// Runs the process until it would block, which takes no simulated time.
    pub(crate) fn take_turn(&mut self) -> anyhow::Result<()> {
        let now = self.enter();
        let Some(process) = &mut self.process else { return Ok(()) };
        if let Some(write) = process.write.take_if(|write| write.ends_at <= now) {
            process.disk.run_jobs(self.clock.read(now), write.duration);
        }
        let idle_for = process.runtime.block_on(poll_fn(|context| {
            kernel::with(|kernel| {
                kernel.turn.waker = Some(context.waker().clone());
                kernel.turn.idle_for.map_or(Poll::Pending, Poll::Ready)
            })
        }));
        let polls = kernel::with(|kernel| {
            kernel.turn.waker = None;
            kernel.turn.polls
        });
        ensure!(polls < kernel::MAX_POLLS, "node {} is in a busy loop", self.host);
        process.wakes_at = self.clock.true_interval(idle_for).map(|interval| now + interval);
        if process.write.is_none() && process.disk.has_jobs() {
            let (low, high) = WRITE_MICROS;
            let duration = self.disk_delay + Duration::from_micros(self.rng.between(low, high));
            process.write = Some(Write { ends_at: now + duration, duration });
        }
        Ok(())
    }
}
