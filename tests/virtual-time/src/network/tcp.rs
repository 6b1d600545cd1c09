//! TCP, as far as its users can tell: ordered delivery, a window, retransmissions with backoff, resets and `TCP_USER_TIMEOUT`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;

use rustix::io::Errno;

use super::{Incoming, Network, Socket, SocketId, State};
use crate::simulator::machines::{MachineName, Machines};

/// The most bytes that are in flight in one direction, besides those in the sockets' buffers.
const WINDOW: usize = 1 << 20;
/// Linux's first timeouts for a segment and for a connection request, and its longest one.
const FIRST_RETRANSMISSION: Duration = Duration::from_millis(200);
const FIRST_CONNECT_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRANSMISSION: Duration = Duration::from_secs(120);

/// The attempts to send a packet that was lost.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    since: Duration,
    next: Duration,
    interval: Duration,
}

impl Backoff {
    fn new(now: Duration, interval: Duration) -> Self {
        Self { since: now, next: now + interval, interval }
    }

    pub(super) fn of_connection(now: Duration) -> Self {
        Self::new(now, FIRST_CONNECT_RETRY)
    }

    fn doubled(self, now: Duration) -> Self {
        let interval = MAX_RETRANSMISSION.min(2 * self.interval);
        Self { next: now + interval, interval, ..self }
    }

    pub(super) fn next(self) -> Duration {
        self.next
    }
}

#[derive(Debug)]
struct Segment {
    arrival: Duration,
    /// Empty for the end of the stream.
    bytes: Vec<u8>,
}

/// The sending direction of a connected socket.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) peer: SocketId,
    pub(super) peer_port: u16,
    peer_machine: MachineName,
    in_flight: VecDeque<Segment>,
    bytes_in_flight: usize,
    /// Whether the process has ended this direction.
    has_ended: bool,
    backoff: Option<Backoff>,
}

/// Why a stream delivers nothing more for now.
enum Pause {
    /// Either process has to act.
    Idle,
    Until(Duration),
    TimedOut,
}

/// Whether a packet or its acknowledgement is dropped.
pub(super) fn is_cut(machines: &mut Machines, one: &MachineName, other: &MachineName) -> bool {
    machines.drops(one, other) || machines.drops(other, one)
}

impl Stream {
    fn to(peer: SocketId, peer_port: u16, peer_machine: MachineName) -> Self {
        Self {
            peer,
            peer_port,
            peer_machine,
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            has_ended: false,
            backoff: None,
        }
    }

    /// Takes the bytes that the process has written, as far as the window has room.
    fn take_output(&mut self, outer: &UnixStream, mut arrival: impl FnMut(&MachineName) -> Duration) {
        if self.has_ended || self.bytes_in_flight >= WINDOW {
            return;
        }
        let mut bytes = Vec::new();
        let room = WINDOW - self.bytes_in_flight;
        let is_open =
            outer.take(room as u64).read_to_end(&mut bytes).is_err_and(|it| it.kind() == ErrorKind::WouldBlock);
        self.has_ended = !is_open && bytes.len() < room;
        self.bytes_in_flight += bytes.len();
        let data = Some(bytes).filter(|bytes| !bytes.is_empty());
        for bytes in data.into_iter().chain(self.has_ended.then(Vec::new)) {
            self.in_flight.push_back(Segment { arrival: arrival(&self.peer_machine), bytes });
        }
    }

    /// Passes the first segment to the peer, and returns `None` if it has taken all of it.
    fn deliver_first(&mut self, outer: &UnixStream, peer: Option<&Socket>) -> Option<Pause> {
        let Some(segment) = self.in_flight.front_mut() else { return Some(Pause::Idle) };
        let length = segment.bytes.len();
        let taken = match peer.map(|peer| &peer.outer) {
            // The peer's machine has forgotten the connection, and resets it.
            None => outer.shutdown(Shutdown::Both).map_or(length, |()| length),
            Some(peer) if length == 0 => peer.shutdown(Shutdown::Write).map_or(0, |()| 0),
            Some(mut peer) => match peer.write(&segment.bytes) {
                Ok(written) => written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                // Its process has closed it. Its last bytes may still arrive.
                Err(_) => outer.shutdown(Shutdown::Read).map_or(length, |()| length),
            },
        };
        self.bytes_in_flight -= taken;
        if taken < length {
            segment.bytes.drain(..taken);
            return Some(Pause::Idle);
        }
        self.in_flight.pop_front();
        None
    }
}

impl Socket {
    /// Sends and delivers as much as possible.
    fn carry(&mut self, peer: Option<&Socket>, machines: &mut Machines, now: Duration) -> Pause {
        let Self { outer, machine, state: State::Connected(stream), user_timeout, .. } = self else {
            return Pause::Idle;
        };
        loop {
            stream.take_output(outer, |to| now + machines.draw_latency(machine, to));
            let Some(first) = stream.in_flight.front() else { return Pause::Idle };
            let deadline = stream.backoff.zip(*user_timeout).map(|(backoff, timeout)| backoff.since + timeout);
            if deadline.is_some_and(|deadline| deadline <= now) {
                return Pause::TimedOut;
            }
            let due = stream.backoff.map_or(first.arrival, Backoff::next);
            if due > now {
                return Pause::Until(deadline.map_or(due, |deadline| deadline.min(due)));
            }
            if is_cut(machines, machine, &stream.peer_machine) {
                let first_loss = || Backoff::new(now, FIRST_RETRANSMISSION);
                stream.backoff = Some(stream.backoff.map_or_else(first_loss, |backoff| backoff.doubled(now)));
                continue;
            }
            stream.backoff = None;
            if let Some(pause) = stream.deliver_first(outer, peer) {
                return pause;
            }
        }
    }

    fn has_unsent(&self) -> bool {
        matches!(&self.state, State::Connected(stream) if !stream.has_ended || !stream.in_flight.is_empty())
    }
}

impl Network {
    /// Does all that a socket can do at this time.
    pub(super) fn advance(&mut self, id: SocketId, machines: &mut Machines, now: Duration) -> io::Result<()> {
        let Some(mut socket) = self.sockets.remove(&id) else { return Ok(()) };
        let pause = match &socket.state {
            State::Connected(stream) => socket.carry(self.sockets.get(&stream.peer), machines, now),
            _ => Pause::Idle,
        };
        let is_over = socket.has_hung_up && !socket.has_unsent();
        let retry = match socket.state {
            State::Connecting { port, backoff } if backoff.next <= now => Some((port, backoff)),
            _ => None,
        };
        self.sockets.insert(id, socket);
        match (pause, retry) {
            _ if is_over => self.remove(id),
            (_, Some((port, backoff))) => self.retry_connection(id, port, backoff.doubled(now), machines)?,
            (Pause::TimedOut, _) => self.remove(id),
            (Pause::Until(time), _) => drop(self.timers.insert((time, id))),
            (Pause::Idle, _) => {}
        }
        Ok(())
    }

    fn retry_connection(
        &mut self,
        id: SocketId,
        port: u16,
        backoff: Backoff,
        machines: &mut Machines,
    ) -> io::Result<()> {
        let socket = self.sockets.get_mut(&id).ok_or(Errno::BADF)?;
        if self.owners.get(&port).is_some_and(|owner| is_cut(machines, &socket.machine, owner)) {
            socket.state = State::Connecting { port, backoff };
            self.timers.insert((backoff.next, id));
            return Ok(());
        }
        // This discards the filler, and ends with `WouldBlock`.
        let _ = io::copy(&mut socket.outer, &mut io::sink());
        let inode = socket.inode;
        if !self.establish(id, port)? {
            self.errors.insert(inode, Errno::CONNREFUSED);
            self.remove(id);
        }
        Ok(())
    }

    /// Connects a socket, and returns false if the port has no listener.
    pub(super) fn establish(&mut self, id: SocketId, port: u16) -> io::Result<bool> {
        let is_listener = |socket: &Socket| socket.port == port && matches!(socket.state, State::Listening(_));
        let Some((&listener, server)) = self.sockets.iter().find(|(_, socket)| is_listener(socket)) else {
            return Ok(false);
        };
        let server_machine = Rc::clone(&server.machine);
        let client = &self.sockets[&id];
        let peer_port = client.port;
        let to_client = Stream::to(id, peer_port, Rc::clone(&client.machine));
        let (accepted, inner) = self.create(Rc::clone(&server_machine), port, State::Connected(to_client))?;
        self.sockets.get_mut(&id).ok_or(Errno::BADF)?.state =
            State::Connected(Stream::to(accepted, port, server_machine));
        if let Some(Socket { state: State::Listening(backlog), outer, .. }) = self.sockets.get_mut(&listener) {
            backlog.push_back(Incoming { inner, peer_port });
            outer.write_all(&[0])?;
        }
        Ok(true)
    }
}
