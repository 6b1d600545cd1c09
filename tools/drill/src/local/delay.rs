//! Delays packets. Linux has netem for this, but many kernels are built without it. So netfilter
//! hands the packets to a thread of the drill, which releases them when they are due.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nfq::{Message, Queue, Verdict};
use rustix::thread::gettid;

use super::command::run;
use super::network::enter;
use crate::FaultError;

/// The number of netfilter's queue; each namespace has its own.
pub(super) const QUEUE: u16 = 0;
/// Limit of delayed packets; further ones are lost.
const MAX_DELAYED: u32 = 100_000;
/// How often packets are received and released. This must be short, for exact delays, and because
/// the kernel hands over only some two hundred packets at a time and loses the rest.
const POLL_INTERVAL: Duration = Duration::from_micros(250);

/// Delays packets of a network namespace, as long as this value lives.
pub(super) struct Delay {
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Delay {
    /// Starts to delay the packets that netfilter puts into [`QUEUE`].
    ///
    /// # Errors
    /// The system's error.
    pub(super) fn start(namespace: &str, delay: Duration) -> Result<Self, FaultError> {
        let stopped = Arc::new(AtomicBool::new(false));
        let namespace = namespace.to_owned();
        let until = Arc::clone(&stopped);
        let (ready, opened) = std::sync::mpsc::sync_channel(1);
        // Only the calling thread moves into the namespace, so it must be a separate one.
        let thread = std::thread::spawn(move || match open(&namespace) {
            Ok(queue) => {
                let _ = ready.send(Ok(()));
                hold(queue, delay, &until);
            }
            Err(error) => {
                let _ = ready.send(Err(error));
            }
        });
        opened
            .recv()
            .unwrap_or_else(|_| Err(std::io::Error::other("the thread that delays packets exited")))
            .map_err(FaultError::PacketQueue)?;
        Ok(Self { stopped, thread: Some(thread) })
    }
}

impl Drop for Delay {
    /// Releases all packets that are left. The rule that fills the queue must be gone by then.
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn open(namespace: &str) -> std::io::Result<Queue> {
    // Takes precedence over all other programs, so that they do not add to the delay.
    let thread = gettid().as_raw_nonzero().to_string();
    run("chrt", &["--rr", "--pid", "1", &thread]).map_err(std::io::Error::other)?;
    enter(namespace)?;
    let mut queue = Queue::open()?;
    queue.bind(QUEUE)?;
    // The packets' contents are not needed, and large packets are not to be split.
    queue.set_copy_range(QUEUE, 0)?;
    queue.set_recv_gso(QUEUE, true)?;
    queue.set_queue_max_len(QUEUE, MAX_DELAYED)?;
    queue.set_nonblocking(true);
    Ok(queue)
}

fn hold(mut queue: Queue, delay: Duration, stopped: &AtomicBool) {
    let mut held: VecDeque<(Instant, Message)> = VecDeque::new();
    loop {
        let last = stopped.load(Ordering::Relaxed);
        loop {
            match queue.recv() {
                Ok(packet) => held.push_back((Instant::now() + delay, packet)),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // No more packets for now. If it is another error, the next verdict fails, too.
                Err(_) => break,
            }
        }
        while let Some((due, mut packet)) = held.pop_front() {
            if due > Instant::now() && !last {
                held.push_front((due, packet));
                break;
            }
            packet.set_verdict(Verdict::Accept);
            if queue.verdict(packet).is_err() {
                // The namespace is gone, with all its packets.
                return;
            }
        }
        if last {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
