//! The simulated network. All machines share the address 127.0.0.1, so a port identifies a socket.
//!
//! The kernel's TCP has timers in real time. A process therefore gets one end of a pair of Unix sockets instead, and the
//! simulator carries the bytes between the other ends. Datagram sockets are real, and only their sends are simulated.

mod calls;
mod tcp;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::mem::MaybeUninit;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;

use crate::simulator::machines::{MachineName, Machines};
use tcp::{Backoff, Stream};

/// The number of a TCP socket, in the order of creation.
type SocketId = u64;
/// Identifies the process's end of a socket.
type Inode = u64;

#[derive(Debug)]
enum State {
    Unconnected,
    /// It has one unread byte for each connection in its backlog, which makes it readable.
    Listening(VecDeque<Incoming>),
    /// Its buffer is full of filler bytes, which keeps it from being writable.
    Connecting {
        port: u16,
        backoff: Backoff,
    },
    Connected(Stream),
}

/// A connection that is not accepted yet.
#[derive(Debug)]
struct Incoming {
    inner: UnixStream,
    peer_port: u16,
}

#[derive(Debug)]
struct Socket {
    /// The simulator's end.
    outer: UnixStream,
    inode: Inode,
    machine: MachineName,
    /// 0 until it is bound.
    port: u16,
    state: State,
    /// `TCP_USER_TIMEOUT`.
    user_timeout: Option<Duration>,
    /// Whether its process has closed it, or both directions have ended.
    has_hung_up: bool,
}

#[derive(Debug)]
struct Datagram {
    from: UdpSocket,
    to: SocketAddr,
    payload: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct Network {
    sockets: BTreeMap<SocketId, Socket>,
    by_inode: BTreeMap<Inode, SocketId>,
    /// The values of `SO_ERROR` of the sockets whose connection has failed.
    errors: BTreeMap<Inode, Errno>,
    /// The machine that has last bound each port, of TCP or UDP.
    owners: BTreeMap<u16, MachineName>,
    /// An `epoll` with the simulator's ends of all sockets.
    events: OwnedFd,
    /// When each socket has to be looked at again.
    timers: BTreeSet<(Duration, SocketId)>,
    /// By the time of their arrival.
    datagrams: BTreeMap<(Duration, u64), Datagram>,
    /// Numbers sockets and datagrams.
    counter: u64,
    last_port: u16,
}

impl Network {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            sockets: BTreeMap::new(),
            by_inode: BTreeMap::new(),
            errors: BTreeMap::new(),
            owners: BTreeMap::new(),
            events: epoll::create(CreateFlags::CLOEXEC)?,
            timers: BTreeSet::new(),
            datagrams: BTreeMap::new(),
            counter: 0,
            last_port: 0,
        })
    }

    /// A file that is readable while [`Self::on_events`] has work.
    pub(super) fn events(&self) -> &OwnedFd {
        &self.events
    }

    /// Handles the writes, reads and closes of the processes.
    pub(super) fn on_events(&mut self, machines: &mut Machines, now: Duration) -> io::Result<()> {
        let mut buffer = [MaybeUninit::uninit(); 1_024];
        let (events, _) = epoll::wait(&self.events, &mut buffer, Some(&Timespec::default()))?;
        events.sort_by_key(|event| event.data.u64());
        for event in events {
            let id = event.data.u64();
            let Some(socket) = self.sockets.get_mut(&id) else { continue };
            socket.has_hung_up |= { event.flags }.contains(EventFlags::HUP);
            let peer = if let State::Connected(stream) = &socket.state { Some(stream.peer) } else { None };
            self.advance(id, machines, now)?;
            // The peer's data may have waited for room.
            peer.into_iter().try_for_each(|peer| self.advance(peer, machines, now))?;
        }
        Ok(())
    }

    pub(super) fn next_timer(&self) -> Option<Duration> {
        let datagram = self.datagrams.keys().next();
        self.timers.first().into_iter().chain(datagram).map(|(time, _)| *time).min()
    }

    /// Delivers the packets that are due, and returns whether there were any.
    pub(super) fn fire_timers(&mut self, machines: &mut Machines, now: Duration) -> io::Result<bool> {
        let is_due = self.next_timer().is_some_and(|time| time <= now);
        while let Some((time, id)) = self.timers.first().copied().filter(|(time, _)| *time <= now) {
            self.timers.remove(&(time, id));
            self.advance(id, machines, now)?;
        }
        while let Some(due) = self.datagrams.first_entry().filter(|first| first.key().0 <= now) {
            let Datagram { from, to, payload } = due.remove();
            // Its receiver may be gone.
            let _ = from.send_to(&payload, to);
        }
        Ok(is_due)
    }

    /// Creates a TCP socket, and returns the end for its process.
    fn create(&mut self, machine: MachineName, port: u16, state: State) -> io::Result<(SocketId, UnixStream)> {
        let (inner, outer) = UnixStream::pair()?;
        let inode = inode_of(&inner)?;
        self.counter += 1;
        let id = self.counter;
        outer.set_nonblocking(true)?;
        epoll::add(&self.events, &outer, EventData::new_u64(id), EventFlags::IN | EventFlags::OUT | EventFlags::ET)?;
        self.sockets.insert(id, Socket { outer, inode, machine, port, state, user_timeout: None, has_hung_up: false });
        self.by_inode.insert(inode, id);
        Ok((id, inner))
    }

    /// Ends a socket. If its process still has it, it reads the end of the stream.
    fn remove(&mut self, id: SocketId) {
        if let Some(socket) = self.sockets.remove(&id) {
            self.by_inode.remove(&socket.inode);
        }
    }
}

fn inode_of(file: impl AsFd) -> io::Result<Inode> {
    Ok(rustix::fs::fstat(file)?.st_ino)
}
