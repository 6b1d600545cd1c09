//! The operating system of the simulated machines: their clocks, sockets and source of randomness.
//!
//! The linker redirects the program's calls of the C library to `calls`, which passes those of simulated threads to this
//! module. The product therefore runs with its own Tokio, tonic and chitchat. Its sockets exist in the real kernel, but
//! never carry a byte.

#[allow(unsafe_code)]
mod calls;
mod network;
mod sockets;
mod tcp;
pub(crate) mod thread;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::RawFd;
use std::task::Waker;
use std::time::Duration;

use warren_history::Rng;

pub(crate) use network::{Path, Traffic};
pub(crate) use sockets::MAX_POLLS;
use sockets::Socket;
use tcp::{Endpoint, EndpointId, Segment};

/// The number of a simulated machine, from 0.
pub(crate) type HostId = usize;

/// The port at which every simulated node is reached.
const PORT: u16 = 7000;

/// The address of a machine's gossip and catalog. It exists only in the simulated network.
pub(crate) fn address_of(host: HostId) -> SocketAddr {
    (Ipv4Addr::new(127, 0, 1, host as u8 + 1), PORT).into()
}

/// One machine.
#[derive(Debug, Default)]
struct Host {
    /// A machine without power answers nothing, whereas a running one refuses connections to a closed port.
    is_off: bool,
    listener: Option<RawFd>,
    gossip: Option<RawFd>,
    /// The sockets whose readiness has changed since the last `epoll_wait`, in that order.
    changed: Vec<RawFd>,
}

#[derive(Debug, Hash)]
enum Event {
    Datagram { from: HostId, to: HostId, payload: Vec<u8> },
    Segment { from: HostId, to: HostId, endpoint: EndpointId, segment: Segment },
    Retransmit(EndpointId),
}

/// A run of one node's runtime, which lasts until the runtime would block.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    host: HostId,
    /// Ends the runtime's `block_on`.
    pub(crate) waker: Option<Waker>,
    /// Set once the runtime has nothing to do: how long it wants to sleep, by its own clock.
    pub(crate) idle_for: Option<Duration>,
    /// How often the runtime has polled for events without blocking.
    pub(crate) polls: u32,
}

/// The state of all machines and of the network between them.
#[derive(Debug)]
pub(crate) struct Kernel {
    /// The true time since the start of the simulation. No node can read it.
    pub(crate) now: Duration,
    pub(crate) turn: Turn,
    hosts: Vec<Host>,
    /// By sender and receiver.
    paths: Vec<Vec<Path>>,
    sockets: BTreeMap<RawFd, Socket>,
    endpoints: BTreeMap<EndpointId, Endpoint>,
    connections: u64,
    /// By time, and then in the order of scheduling.
    events: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    rng: Rng,
    /// Covers every packet with its time.
    traffic: DefaultHasher,
}

thread_local! {
    /// Only the simulation's main thread has one.
    static KERNEL: RefCell<Option<Kernel>> = const { RefCell::new(None) };
}

/// Makes this thread the simulation's main thread.
pub(crate) fn boot(hosts: usize, jitter: u64) {
    thread::seed(jitter);
    KERNEL.set(Some(Kernel {
        now: Duration::ZERO,
        turn: Turn::default(),
        hosts: (0..hosts).map(|_| Host::default()).collect(),
        paths: vec![vec![Path::default(); hosts]; hosts],
        sockets: BTreeMap::new(),
        endpoints: BTreeMap::new(),
        connections: 0,
        events: BTreeMap::new(),
        scheduled: 0,
        rng: Rng::new(jitter),
        traffic: DefaultHasher::new(),
    }));
}

/// Accesses the kernel.
///
/// # Panics
/// On any other thread than the one that has called [`boot`].
pub(crate) fn with<T>(access: impl FnOnce(&mut Kernel) -> T) -> T {
    try_with(|kernel| Some(access(kernel))).expect("the kernel belongs to the simulation's main thread")
}

/// The true time and the current machine; `None` on other threads than the main one.
pub(crate) fn place() -> Option<(Duration, HostId)> {
    try_with(|kernel| Some((kernel.now, kernel.turn.host)))
}

/// Like [`with`], but `None` on other threads, and for the calls that the kernel makes itself.
fn try_with<T>(access: impl FnOnce(&mut Kernel) -> Option<T>) -> Option<T> {
    KERNEL.try_with(|kernel| access(kernel.try_borrow_mut().ok()?.as_mut()?)).ok().flatten()
}

impl Kernel {
    /// Attributes the following calls to this machine.
    pub(crate) fn begin_turn(&mut self, host: HostId) {
        self.turn = Turn { host, ..Turn::default() };
    }

    /// When the next packet arrives or is sent again.
    pub(crate) fn next_event(&self) -> Option<Duration> {
        self.events.keys().next().map(|(time, _)| *time)
    }

    /// Advances the time, and handles the events up to it.
    pub(crate) fn advance(&mut self, now: Duration) {
        self.now = now;
        while let Some(due) = self.events.first_entry().filter(|first| first.key().0 <= now) {
            let event = due.remove();
            (now, &event).hash(&mut self.traffic);
            match event {
                Event::Datagram { to, .. } | Event::Segment { to, .. } if self.hosts[to].is_off => {}
                Event::Datagram { from, to, payload } => {
                    if let Some(socket) = self.hosts[to].gossip {
                        self.deliver_datagram(socket, address_of(from), payload);
                    }
                }
                Event::Segment { from, to, endpoint, segment } => self.receive_segment(from, to, endpoint, segment),
                Event::Retransmit(endpoint) => self.retransmit(endpoint),
            }
        }
    }

    /// Whether a socket of this machine has news for its runtime.
    pub(crate) fn has_events_for(&self, host: HostId) -> bool {
        !self.hosts[host].changed.is_empty()
    }

    /// Turns a machine's power on or off. Without power, it forgets its connections and tells no peer.
    pub(crate) fn set_power(&mut self, host: HostId, is_on: bool) {
        self.hosts[host].is_off = !is_on;
        if !is_on {
            self.endpoints.retain(|_, endpoint| endpoint.host != host);
        }
    }

    /// A hash of all packets so far. Two runs of one history must have the same.
    pub(crate) fn traffic_digest(&self) -> u64 {
        self.traffic.finish()
    }

    fn host_at(&self, address: SocketAddr) -> Option<HostId> {
        (0..self.hosts.len()).find(|host| address_of(*host) == address)
    }

    fn schedule(&mut self, time: Duration, event: Event) {
        self.scheduled += 1;
        self.events.insert((time, self.scheduled), event);
    }
}
