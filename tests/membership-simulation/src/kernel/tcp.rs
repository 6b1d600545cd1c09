//! TCP, as far as its users can tell: ordered delivery, retransmissions with backoff, resets and `TCP_USER_TIMEOUT`.
//! Windows and congestion are not simulated, so a write never blocks.

use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::time::Duration;

use super::sockets::Errno;
use super::{Event, HostId, Kernel, Traffic, calls};

/// Linux's first timeouts for a segment and for a connection request, and its longest one.
const FIRST_RETRANSMISSION: Duration = Duration::from_millis(200);
const FIRST_CONNECT_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRANSMISSION: Duration = Duration::from_secs(120);

/// One end of a connection. The two ends differ in the lowest bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct EndpointId(u64);

impl EndpointId {
    fn peer(self) -> Self {
        Self(self.0 ^ 1)
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Segment {
    Request,
    Accepted,
    Data(Vec<u8>),
    End,
    Reset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Connecting,
    Open,
    Failed(Errno),
    /// Its process has closed it, and the kernel still sends the rest.
    Closed,
}

#[derive(Clone, Copy, Debug)]
struct Retransmission {
    since: Duration,
    interval: Duration,
}

#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) host: HostId,
    pub(super) peer_host: HostId,
    /// `None` before it is accepted, and after it is closed.
    pub(super) socket: Option<RawFd>,
    pub(super) state: State,
    pub(super) received: VecDeque<u8>,
    /// Whether the peer has ended its direction.
    pub(super) is_at_end: bool,
    unsent: VecDeque<Segment>,
    retransmission: Option<Retransmission>,
    /// No segment overtakes an earlier one.
    last_arrival: Duration,
}

impl Endpoint {
    fn new(host: HostId, peer_host: HostId, state: State) -> Self {
        Self {
            host,
            peer_host,
            socket: None,
            state,
            received: VecDeque::new(),
            is_at_end: false,
            unsent: VecDeque::new(),
            retransmission: None,
            last_arrival: Duration::ZERO,
        }
    }
}

impl Kernel {
    /// Begins a connection from the current machine.
    pub(super) fn open_connection(&mut self, socket: RawFd, to: HostId) -> EndpointId {
        self.connections += 1;
        let id = EndpointId(2 * self.connections);
        let endpoint = Endpoint::new(self.turn.host, to, State::Connecting);
        self.endpoints.insert(id, Endpoint { socket: Some(socket), ..endpoint });
        self.send_segment(id, Segment::Request);
        id
    }

    pub(super) fn send_segment(&mut self, id: EndpointId, segment: Segment) {
        let Some(endpoint) = self.endpoints.get_mut(&id) else { return };
        endpoint.unsent.push_back(segment);
        if endpoint.retransmission.is_none() {
            self.transmit(id, None);
        }
    }

    pub(super) fn close_endpoint(&mut self, id: EndpointId) {
        let Some(endpoint) = self.endpoints.get_mut(&id) else { return };
        if endpoint.state == State::Open {
            endpoint.state = State::Closed;
            endpoint.socket = None;
            self.send_segment(id, Segment::End);
        } else {
            self.endpoints.remove(&id);
        }
    }

    /// Sends the unsent segments, until one is lost. `earlier` describes the previous attempts to send the first of them.
    fn transmit(&mut self, id: EndpointId, mut earlier: Option<Retransmission>) {
        let Some(mut endpoint) = self.endpoints.remove(&id) else { return };
        let from = endpoint.host;
        let to = endpoint.peer_host;
        while let Some(segment) = endpoint.unsent.pop_front() {
            let bytes = if let Segment::Data(data) = &segment { data.len() } else { 0 };
            if !self.passes_with_ack(from, to, Traffic::Catalog, bytes) {
                endpoint.unsent.push_front(segment);
                self.schedule_retransmission(id, &mut endpoint, earlier);
                break;
            }
            earlier = None;
            endpoint.last_arrival = endpoint.last_arrival.max(self.arrival(from, to));
            self.schedule(endpoint.last_arrival, Event::Segment { from, to, endpoint: id.peer(), segment });
        }
        if endpoint.state != State::Closed || !endpoint.unsent.is_empty() {
            self.endpoints.insert(id, endpoint);
        }
    }

    fn schedule_retransmission(&mut self, id: EndpointId, endpoint: &mut Endpoint, earlier: Option<Retransmission>) {
        let first = if endpoint.state == State::Connecting { FIRST_CONNECT_RETRY } else { FIRST_RETRANSMISSION };
        let since = earlier.map_or(self.now, |earlier| earlier.since);
        let interval = earlier.map_or(first, |earlier| MAX_RETRANSMISSION.min(2 * earlier.interval));
        endpoint.retransmission = Some(Retransmission { since, interval });
        let deadline = endpoint.socket.and_then(calls::user_timeout).map_or(Duration::MAX, |timeout| since + timeout);
        self.schedule(deadline.min(self.now + interval), Event::Retransmit(id));
    }

    pub(super) fn retransmit(&mut self, id: EndpointId) {
        let Some(endpoint) = self.endpoints.get_mut(&id) else { return };
        let Some(earlier) = endpoint.retransmission.take() else { return };
        let timeout = endpoint.socket.and_then(calls::user_timeout);
        if timeout.is_some_and(|timeout| earlier.since + timeout <= self.now) {
            self.fail(id, Errno(libc::ETIMEDOUT));
        } else {
            self.transmit(id, Some(earlier));
        }
    }

    pub(super) fn receive_segment(&mut self, from: HostId, to: HostId, id: EndpointId, segment: Segment) {
        if segment == Segment::Request
            && let Some(listener) = self.hosts[to].listener
        {
            self.endpoints.insert(id, Endpoint::new(to, from, State::Open));
            self.send_segment(id, Segment::Accepted);
            self.add_to_backlog(listener, id);
            return;
        }
        let is_usable = |endpoint: &&mut Endpoint| matches!(endpoint.state, State::Connecting | State::Open);
        let Some(endpoint) = self.endpoints.get_mut(&id).filter(is_usable) else {
            if !matches!(segment, Segment::End | Segment::Reset) && self.passes(to, from, Traffic::Catalog, 0) {
                let arrival = self.arrival(to, from);
                self.schedule(
                    arrival,
                    Event::Segment { from: to, to: from, endpoint: id.peer(), segment: Segment::Reset },
                );
            }
            return;
        };
        match segment {
            Segment::Request | Segment::Accepted => endpoint.state = State::Open,
            Segment::Data(data) => endpoint.received.extend(data),
            Segment::End => endpoint.is_at_end = true,
            Segment::Reset if endpoint.state == State::Connecting => return self.fail(id, Errno(libc::ECONNREFUSED)),
            Segment::Reset => return self.fail(id, Errno(libc::ECONNRESET)),
        }
        if let Some(socket) = endpoint.socket {
            self.notify(socket);
        }
    }

    fn fail(&mut self, id: EndpointId, error: Errno) {
        let Some(endpoint) = self.endpoints.get_mut(&id) else { return };
        endpoint.state = State::Failed(error);
        endpoint.unsent.clear();
        if let Some(socket) = endpoint.socket {
            self.notify(socket);
        }
    }
}
