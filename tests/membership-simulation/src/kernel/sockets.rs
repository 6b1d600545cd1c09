//! The system calls on simulated sockets. Each returns `None` if the descriptor is not one of them.
//!
//! Tokio removes a socket from its `epoll` just before it closes it, so that removal counts as the close.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::time::Duration;

use super::tcp::{EndpointId, Segment, State};
use super::{Event, HostId, Kernel, Traffic, address_of};

/// The datagrams that fit into a socket's buffer with Linux's default size.
const MAX_DATAGRAMS: usize = 96;
/// A turn ends after this many polls, even if the runtime is still busy.
pub(crate) const MAX_POLLS: u32 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Errno(pub(super) i32);

/// The outcome of a call; `None` if the real kernel has to handle it.
pub(super) type Outcome<T> = Option<Result<T, Errno>>;

const WOULD_BLOCK: Errno = Errno(libc::EAGAIN);

/// The type of a socket that the real kernel has created and bound.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bound {
    Listener,
    Datagrams { local: SocketAddr },
}

#[derive(Debug)]
enum Kind {
    Listener { backlog: VecDeque<EndpointId> },
    Stream(EndpointId),
    Datagrams { local: SocketAddr, inbox: VecDeque<(SocketAddr, Vec<u8>)> },
}

#[derive(Debug)]
pub(super) struct Socket {
    host: HostId,
    /// Tokio's name for it, once it is in the `epoll`.
    token: Option<u64>,
    kind: Kind,
}

/// An event of `epoll_wait`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Readiness {
    pub(super) token: u64,
    pub(super) flags: i32,
}

impl Kernel {
    /// Adds a socket to the current machine's `epoll`. `bound` describes it if this is its first simulated call.
    pub(super) fn register(&mut self, fd: RawFd, token: u64, bound: impl FnOnce() -> Option<Bound>) -> Option<()> {
        if !self.sockets.contains_key(&fd) {
            let host = &mut self.hosts[self.turn.host];
            let kind = match bound()? {
                Bound::Listener => {
                    host.listener = Some(fd);
                    Kind::Listener { backlog: VecDeque::new() }
                }
                Bound::Datagrams { local } => {
                    // Gossip opens its own socket first. The later ones only exchange datagrams with each other.
                    host.gossip.get_or_insert(fd);
                    Kind::Datagrams { local, inbox: VecDeque::new() }
                }
            };
            self.add_socket(fd, kind);
        }
        self.sockets.get_mut(&fd)?.token = Some(token);
        self.notify(fd);
        Some(())
    }

    fn add_socket(&mut self, fd: RawFd, kind: Kind) {
        self.sockets.insert(fd, Socket { host: self.turn.host, token: None, kind });
    }

    pub(super) fn close(&mut self, fd: RawFd) -> Option<()> {
        let socket = self.sockets.remove(&fd)?;
        let host = &mut self.hosts[socket.host];
        host.changed.retain(|changed| *changed != fd);
        host.listener.take_if(|listener| *listener == fd);
        host.gossip.take_if(|gossip| *gossip == fd);
        match socket.kind {
            Kind::Listener { backlog } => backlog.into_iter().for_each(|id| self.close_endpoint(id)),
            Kind::Stream(id) => self.close_endpoint(id),
            Kind::Datagrams { .. } => {}
        }
        Some(())
    }

    /// The number of sockets that this machine has open.
    pub(crate) fn open_sockets(&self, host: HostId) -> usize {
        self.sockets.values().filter(|socket| socket.host == host).count()
    }

    /// Reports a socket's readiness with the next `epoll_wait`, which is edge-triggered.
    pub(super) fn notify(&mut self, fd: RawFd) {
        let Some(socket) = self.sockets.get(&fd) else { return };
        let changed = &mut self.hosts[socket.host].changed;
        if !changed.contains(&fd) {
            changed.push(fd);
        }
    }

    /// Returns up to `max` events. If there are none and the runtime would block, its turn ends instead.
    pub(super) fn poll(&mut self, max: usize, timeout: Duration) -> Vec<Readiness> {
        let changed = &mut self.hosts[self.turn.host].changed;
        let changed: Vec<RawFd> = changed.drain(..max.min(changed.len())).collect();
        let events: Vec<Readiness> = changed.into_iter().filter_map(|fd| self.readiness(fd)).collect();
        self.turn.polls += 1;
        if events.is_empty() && !timeout.is_zero() || self.turn.polls >= MAX_POLLS {
            self.turn.idle_for = Some(timeout);
        }
        events
    }

    fn readiness(&self, fd: RawFd) -> Option<Readiness> {
        let socket = self.sockets.get(&fd)?;
        let flag = |flag: i32, is_set: bool| if is_set { flag } else { 0 };
        let flags = match &socket.kind {
            Kind::Listener { backlog } => flag(libc::EPOLLIN, !backlog.is_empty()),
            Kind::Datagrams { inbox, .. } => libc::EPOLLOUT | flag(libc::EPOLLIN, !inbox.is_empty()),
            Kind::Stream(id) => {
                let endpoint = self.endpoints.get(id)?;
                match endpoint.state {
                    State::Connecting | State::Closed => 0,
                    State::Open if endpoint.is_at_end => libc::EPOLLOUT | libc::EPOLLIN | libc::EPOLLRDHUP,
                    State::Open => libc::EPOLLOUT | flag(libc::EPOLLIN, !endpoint.received.is_empty()),
                    State::Failed(_) => libc::EPOLLOUT | libc::EPOLLIN | libc::EPOLLERR | libc::EPOLLHUP,
                }
            }
        };
        (flags != 0).then_some(Readiness { token: socket.token?, flags })
    }

    /// Begins a connection. There is no machine at any other address than those of the simulation.
    pub(super) fn connect(&mut self, fd: RawFd, to: SocketAddr) -> Errno {
        let Some(host) = self.host_at(to) else { return Errno(libc::ENETUNREACH) };
        let id = self.open_connection(fd, host);
        self.add_socket(fd, Kind::Stream(id));
        Errno(libc::EINPROGRESS)
    }

    pub(super) fn add_to_backlog(&mut self, listener: RawFd, id: EndpointId) {
        if let Some(Socket { kind: Kind::Listener { backlog }, .. }) = self.sockets.get_mut(&listener) {
            backlog.push_back(id);
            self.notify(listener);
        }
    }

    /// Returns the new socket, which `create` has made, and the address of its peer.
    pub(super) fn accept(&mut self, listener: RawFd, create: impl FnOnce() -> RawFd) -> Outcome<(RawFd, SocketAddr)> {
        let Kind::Listener { backlog } = &mut self.sockets.get_mut(&listener)?.kind else { return None };
        let Some(id) = backlog.pop_front() else { return Some(Err(WOULD_BLOCK)) };
        let fd = create();
        let endpoint = self.endpoints.get_mut(&id)?;
        endpoint.socket = Some(fd);
        let peer = address_of(endpoint.peer_host);
        self.add_socket(fd, Kind::Stream(id));
        Some(Ok((fd, peer)))
    }

    fn stream(&self, fd: RawFd) -> Option<EndpointId> {
        if let Kind::Stream(id) = self.sockets.get(&fd)?.kind { Some(id) } else { None }
    }

    /// The value of `SO_ERROR`.
    pub(super) fn error(&self, fd: RawFd) -> Option<Errno> {
        Some(match self.endpoints.get(&self.stream(fd)?).map(|endpoint| endpoint.state) {
            Some(State::Failed(error)) => error,
            Some(_) => Errno(0),
            // The machine has lost its power.
            None => Errno(libc::ECONNRESET),
        })
    }

    /// Writes to a connection.
    pub(super) fn write(&mut self, fd: RawFd, data: impl FnOnce() -> Vec<u8>) -> Outcome<usize> {
        let error = self.error(fd)?;
        if error != Errno(0) {
            return Some(Err(error));
        }
        let data = data();
        let length = data.len();
        self.send_segment(self.stream(fd)?, Segment::Data(data));
        Some(Ok(length))
    }

    pub(super) fn shut_down(&mut self, fd: RawFd) -> Option<()> {
        if self.error(fd)? == Errno(0) {
            self.send_segment(self.stream(fd)?, Segment::End);
        }
        Some(())
    }

    /// Reads from a connection.
    pub(super) fn read(&mut self, fd: RawFd, buffer: &mut [u8]) -> Outcome<usize> {
        let error = self.error(fd)?;
        if error != Errno(0) {
            return Some(Err(error));
        }
        let id = self.stream(fd)?;
        let endpoint = self.endpoints.get_mut(&id)?;
        if endpoint.received.is_empty() && !endpoint.is_at_end {
            return Some(Err(WOULD_BLOCK));
        }
        let length = buffer.len().min(endpoint.received.len());
        buffer[..length].copy_from_slice(&endpoint.received.make_contiguous()[..length]);
        endpoint.received.drain(..length);
        Some(Ok(length))
    }

    /// Sends a datagram to another machine, or to a socket of this process.
    pub(super) fn send_datagram(&mut self, fd: RawFd, to: SocketAddr, payload: &[u8]) -> Outcome<usize> {
        let Socket { host: from, kind: Kind::Datagrams { local, .. }, .. } = *self.sockets.get(&fd)? else {
            return None;
        };
        if let Some(to) = self.host_at(to) {
            if self.passes(from, to, Traffic::Gossip, payload.len()) {
                let arrival = self.arrival(from, to);
                self.schedule(arrival, Event::Datagram { from, to, payload: payload.to_vec() });
            }
            return Some(Ok(payload.len()));
        }
        let is_receiver = |socket: &Socket| matches!(socket.kind, Kind::Datagrams { local, .. } if local == to);
        if let Some((&receiver, _)) = self.sockets.iter().find(|(_, socket)| is_receiver(socket)) {
            self.deliver_datagram(receiver, local, payload.to_vec());
        }
        Some(Ok(payload.len()))
    }

    pub(super) fn deliver_datagram(&mut self, fd: RawFd, from: SocketAddr, payload: Vec<u8>) {
        if let Some(Socket { kind: Kind::Datagrams { inbox, .. }, .. }) = self.sockets.get_mut(&fd)
            && inbox.len() < MAX_DATAGRAMS
        {
            inbox.push_back((from, payload));
            self.notify(fd);
        }
    }

    /// Returns the length and the sender of the next datagram.
    pub(super) fn receive_datagram(&mut self, fd: RawFd, buffer: &mut [u8]) -> Outcome<(usize, SocketAddr)> {
        let Kind::Datagrams { inbox, .. } = &mut self.sockets.get_mut(&fd)?.kind else { return None };
        let Some((from, payload)) = inbox.pop_front() else { return Some(Err(WOULD_BLOCK)) };
        let length = buffer.len().min(payload.len());
        buffer[..length].copy_from_slice(&payload[..length]);
        Some(Ok((length, from)))
    }
}
