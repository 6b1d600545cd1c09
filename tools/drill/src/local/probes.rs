//! Sends datagrams through a drill's network, to observe its faults.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

/// How many datagrams a probe sends. With several, random loss is unlikely to look like a cut.
pub(super) const DATAGRAMS: usize = 20;

/// A socket that sends and receives probes. It stays in the network namespace in which it was created.
pub(super) struct Probe(UdpSocket);

/// The result of [`Probe::send`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Arrival {
    /// How many of the [`DATAGRAMS`] arrived before the control datagram.
    pub(super) count: usize,
    /// The time that the control datagram took.
    pub(super) latency: Duration,
}

impl Probe {
    pub(super) fn bind(address: IpAddr) -> io::Result<Self> {
        UdpSocket::bind((address, 0)).map(Self)
    }

    /// Sends datagrams to `receiver`, followed by one from `control`, whose path is never cut. Its arrival shows that
    /// missing datagrams are lost and not merely late. Returns `None` if it does not arrive within `timeout`.
    pub(super) fn send(&self, receiver: &Self, control: &Self, timeout: Duration) -> io::Result<Option<Arrival>> {
        let target = receiver.0.local_addr()?;
        let [datagram, last] = rand::random::<[[u8; 8]; 2]>();
        for _ in 0..DATAGRAMS {
            self.0.send_to(&datagram, target)?;
        }
        let sent = Instant::now();
        let mut count = 0;
        let mut received = [0; 8];
        control.0.send_to(&last, target)?;
        receiver.0.set_read_timeout(Some(timeout))?;
        loop {
            match receiver.0.recv(&mut received) {
                Ok(_) if received == last => return Ok(Some(Arrival { count, latency: sent.elapsed() })),
                // Other datagrams are left from earlier probes.
                Ok(_) => count += usize::from(received == datagram),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_probe_tells_an_open_path_from_a_cut_one() {
        let [sender, receiver, control] = [(); 3].map(|()| Probe::bind(Ipv4Addr::LOCALHOST.into()).unwrap());
        let count = || sender.send(&receiver, &control, Duration::from_secs(60)).unwrap().unwrap().count;
        assert!(count() > 0);
        // A connected socket drops the datagrams of all other senders.
        receiver.0.connect(control.0.local_addr().unwrap()).unwrap();
        assert_eq!(count(), 0);
    }
}
